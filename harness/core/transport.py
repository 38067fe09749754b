"""Builds and sends HTTP requests to nodes, and reads the responses."""

from __future__ import annotations

from sunder.harness.core.transport import Refused, Silence, Transport
from sunder.workloads.connection import Definite, Indefinite


def request(method: str, path: str, node: str, body: bytes | None = None, headers: str = "") -> bytes:
    """Returns a request as bytes. Each line of `headers` ends with CRLF."""
    if body is not None:
        headers = f"Content-Length: {len(body)}\r\n{headers}"
    return f"{method} {path} HTTP/1.1\r\nHost: {node}\r\n{headers}\r\n".encode() + (body or b"")


def parts(response: bytes) -> tuple[int, bytes, bytes]:
    """Returns the status, the headers and the body of a response."""
    head, _, body = response.partition(b"\r\n\r\n")
    return int(head[9:12]), head, body


async def send_request(transport: Transport, payload: bytes, timeout_ns: int) -> bytes:
    """Sends a client's request and returns the answer.

    Raises Definite if nothing was sent. Raises Indefinite if no complete answer arrived in time.
    """
    try:
        return await transport.request(payload, timeout_ns)
    except Refused:
        raise Definite("connection refused") from None
    except Silence as silence:
        raise Indefinite(str(silence) or "no answer") from None
