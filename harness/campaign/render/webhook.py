"""Posts the summary of a campaign to a URL. A failure of the webhook never changes the campaign's result."""

import urllib.parse
from typing import Any

import msgspec

from sunder.harness.campaign.render.text import inert
from sunder.harness.common import masking
from sunder.harness.common.errors import UsageError
from sunder.harness.common.wording import ELLIPSIS

VARIABLE = "SUNDER_WEBHOOK"

RETRIES = 2
TIMEOUT_SECONDS = 4.0
PAUSE_SECONDS = 1.0
WAIT_SECONDS_MAX = 60
"""The longest wait before one retry, whatever `Retry-After` asks for."""

MESSAGE_UNITS_MAX = 1_900
"""The length of a message in units of UTF-16. Discord has the lowest limit of the chat services: 2,000 characters."""

# How the hosts of some chat services end.
GOOGLE_CHAT = (".chat.googleapis.com",)
TEAMS_CONNECTORS = (".webhook.office.com",)
TEAMS_WORKFLOWS = (".logic.azure.com", ".api.powerplatform.com", ".powerautomate.com", ".flow.microsoft.com")


def address(text: object) -> str:
    """Checks a webhook's URL. Raises UsageError if it is not valid.

    The error message leaves out the URL, because it may contain a secret.
    """
    try:
        parts = urllib.parse.urlsplit(str(text))
        good = parts.scheme in ("http", "https") and parts.hostname is not None and parts.port != 0
    except ValueError:
        good = False
    if not good or any(c.isspace() for c in str(text)):
        raise UsageError("the webhook is not a URL: write one such as https://chat.example.org/hooks/1234")
    masking.add([("webhook", str(text))])  # a suggested command may repeat it
    return str(text)


def host(url: str) -> str:
    """Returns the host of the URL. Messages show only this part, because the path may contain a secret."""
    return urllib.parse.urlsplit(url).hostname or "the webhook"


def make_message(sentences: str, link: str) -> str:
    """Returns a message that every chat service accepts. It ends with the whole link, if there is one."""
    end = f" {link}" if link else ""
    # Masking comes first: it can lengthen the text, and it would miss half of a secret.
    whole = inert(masking.mask(sentences)).encode("utf-16-le", "replace")
    room = 2 * MESSAGE_UNITS_MAX - len(end.encode("utf-16-le", "replace"))
    if len(whole) <= room:
        return whole.decode("utf-16-le") + end
    return whole[: max(0, room - 2)].decode("utf-16-le", "ignore") + ELLIPSIS + end


def adapt(summary: dict[str, Any], hostname: str) -> dict[str, Any]:
    """Returns the body that this host accepts. Most hosts get the whole summary."""
    is_at = f".{hostname}".endswith
    if is_at(GOOGLE_CHAT):  # it refuses unknown fields
        return {"text": summary["text"]}
    if is_at(TEAMS_CONNECTORS):  # it refuses more than 28 KB
        return _wrap_in_card(summary)
    if is_at(TEAMS_WORKFLOWS):  # the usual workflow posts the card, but a user's own may read the summary
        return summary | _wrap_in_card(summary)
    return summary


def _wrap_in_card(summary: dict[str, Any]) -> dict[str, Any]:
    """Returns a message for Microsoft Teams, with one Adaptive Card. A bare address in its text is no link."""
    card: dict[str, Any] = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [{"type": "TextBlock", "text": summary["text"], "wrap": True}],
    }
    if page := summary.get("page"):
        card["actions"] = [{"type": "Action.OpenUrl", "title": "Open the page", "url": page}]
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "attachments": [attachment]}


def post(url: str, summary: dict[str, Any]) -> str | None:
    """Posts JSON, and tries again after temporary errors. Returns None on success, else the reason for the failure."""
    import requests
    from requests.adapters import HTTPAdapter
    from urllib3.exceptions import InvalidHeader
    from urllib3.util import Retry

    class LenientRetry(Retry):
        def parse_retry_after(self, retry_after: str) -> float:
            try:
                return super().parse_retry_after(retry_after)
            except InvalidHeader:  # urllib3 would give up, and the message would be lost
                return PAUSE_SECONDS

    retry = LenientRetry(
        RETRIES,
        read=False,  # do not retry, because the server may have accepted the message without answering
        status_forcelist=(408, 425, 429, 500, 502, 503, 504),
        allowed_methods=None,
        backoff_factor=PAUSE_SECONDS,
        raise_on_status=False,
        retry_after_max=WAIT_SECONDS_MAX,
    )
    content = masking.mask(msgspec.json.encode(adapt(summary, host(url))))
    with requests.Session() as session:
        session.headers.update({"Content-Type": "application/json", "User-Agent": "sunder"})
        session.mount(url, HTTPAdapter(max_retries=retry))
        try:
            # Do not follow redirects, because they would drop the body.
            answer = session.post(url, content, timeout=TIMEOUT_SECONDS, allow_redirects=False)
        except requests.RequestException as problem:
            # The message of this exception contains the URL, which may be secret. Return the message of its innermost
            # cause instead.
            reason: BaseException = problem
            while deeper := reason.__cause__ or reason.__context__:
                reason = deeper
            return str(reason) or type(reason).__name__
    return None if answer.status_code < 300 else f"it answered {answer.status_code}"
