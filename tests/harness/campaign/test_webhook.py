"""Chat services get the summary in the form that they accept."""

from typing import Any

import pytest

from sunder.harness.campaign.render import webhook as hooks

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
