"""Chat services get the summary in the form that they accept."""

from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from types import SimpleNamespace
from typing import Any

import pytest

from sunder.harness.campaign.render import webhook as hooks
from sunder.harness.common import masking

SUMMARY = {"text": "1 bug.", "content": "1 bug.", "bugs": [{"id": "a"}]}
CARD = {
    "type": "message",
    "attachments": [
        {
            "contentType": "application/vnd.microsoft.card.adaptive",
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": [{"type": "TextBlock", "text": "1 bug.", "wrap": True}],
            },
        }
    ],
}


@pytest.mark.parametrize(
    ("host", "body"),
    [
        ("chat.googleapis.com", {"text": "1 bug."}),
        ("acme.webhook.office.com", CARD),
        ("prod-15.uksouth.logic.azure.com", SUMMARY | CARD),
        ("default1.2b.environment.api.powerplatform.com", SUMMARY | CARD),
        ("hooks.slack.com", SUMMARY),
        ("chat.googleapis.com.example.org", SUMMARY),
        ("nologic.azure.com", SUMMARY),
    ],
)
def test_the_host_decides_the_form_of_the_body(host: str, body: dict[str, Any]) -> None:
    assert hooks.adapt(SUMMARY, host) == body


def test_the_adapted_body_is_posted(webhook: tuple[str, list[Any]], monkeypatch: pytest.MonkeyPatch) -> None:
    url, bodies = webhook
    monkeypatch.setattr(hooks, "GOOGLE_CHAT", (".127.0.0.1",))
    assert (hooks.post(url, SUMMARY), bodies) == (None, [{"text": "1 bug."}])


LINK = "https://ci.example.org/night/campaign-7.html"


@pytest.mark.parametrize("letter", ["a", "語", "🔥", "@a"])
@pytest.mark.parametrize("length", [1_855, 1_856, 50_000])
def test_a_long_message_keeps_its_link_within_the_limit_of_discord(letter: str, length: int) -> None:
    message = hooks.make_message(letter * length, LINK)
    assert message.startswith(letter[0]) and message.endswith(f" {LINK}")
    assert 1_890 < len(message.encode("utf-16-le")) // 2 <= 1_900


def test_a_short_message_stays_whole() -> None:
    assert [hooks.make_message("1 bug.", link) for link in (LINK, "")] == [f"1 bug. {LINK}", "1 bug."]


def test_the_cut_leaves_no_part_of_a_secret() -> None:
    masking.add([("PASSWORD", secret := "hush-" + "x7" * 30)])
    assert "hush" not in hooks.make_message("a " * 920 + secret + " b" * 100, LINK)


def test_a_card_has_a_button_for_the_page() -> None:
    card = hooks.adapt(SUMMARY | {"page": LINK}, "acme.webhook.office.com")["attachments"][0]["content"]
    assert [(each["type"], each["url"]) for each in card["actions"]] == [("Action.OpenUrl", LINK)]


NOW = 1_800_000_000


@pytest.mark.parametrize(
    ("statuses", "header", "waits", "problem"),
    [
        ([429, 200], "7", [7], None),
        ([503, 200], formatdate(NOW + 20, usegmt=True), [20], None),
        ([429, 200], formatdate(NOW - 20, usegmt=True), [], None),
        ([429, 200], "soon", [1], None),
        ([429, 429, 429], "86400", [60, 60], "it answered 429"),
        ([403], "7", [], "it answered 403"),
    ],
)
def test_a_retry_waits_as_long_as_the_server_asks(
    monkeypatch: pytest.MonkeyPatch, statuses: list[int], header: str, waits: list[int], problem: str | None
) -> None:
    waited, left = [], [*statuses]

    class Busy(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(left.pop(0))
            self.send_header("Retry-After", header)
            self.end_headers()

    monkeypatch.setattr("urllib3.util.retry.time", SimpleNamespace(time=lambda: NOW, sleep=waited.append))
    with HTTPServer(("127.0.0.1", 0), Busy) as server:
        Thread(target=lambda: [server.handle_request() for _ in statuses], daemon=True).start()
        assert hooks.post(f"http://127.0.0.1:{server.server_port}/", SUMMARY) == problem
    assert (waited, left) == (waits, [])
