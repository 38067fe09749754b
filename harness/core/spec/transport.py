"""Sends HTTP requests to a node through the world. Only such requests can reach a node in the simulator."""

from typing import Protocol

from sunder.workloads.connection import Definite, Indefinite


class Refused(Exception):
    """The connection was refused, so the request had no effect."""


class Silence(Exception):
    """No answer arrived. The request may or may not have had an effect."""


class Transport(Protocol):
    """A connection to one node. It can handle only one request at a time."""

    async def request(self, payload: bytes, timeout_ns: int) -> bytes:
        """Sends a complete request and returns the complete response.

        Raises Refused if the connection was refused, and Silence if no answer arrived.
        """
        ...

    def close(self) -> None: ...


def build_request(method: str, path: str, node: str, body: bytes | None = None, headers: str = "") -> bytes:
    """Returns a request as bytes. Each line of `headers` ends with CRLF."""
    if body is not None:
        headers = f"Content-Length: {len(body)}\r\n{headers}"
    return f"{method} {path} HTTP/1.1\r\nHost: {node}\r\n{headers}\r\n".encode() + (body or b"")


def split_response(response: bytes) -> tuple[int, bytes, bytes]:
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
