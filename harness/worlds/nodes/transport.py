"""Connects clients to real nodes.

If a request fails, the transport says whether it was sent: a request that was sent may have taken effect.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import httptools

from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.nodes.program import Ready

PING_NS = 1_000_000_000


class NodeTransport:
    """Implements sunder.harness.core.spec.transport.Transport. Keeps the connection open between requests."""

    def __init__(self, where: Callable[[], tuple[str, int]]) -> None:
        """`where` returns the host and the port.

        It is called for each new connection, because the address may still be unknown when this object is created.
        """
        self._where = where
        self._connection: _Connection | None = None
        self._busy = False

    async def request(self, payload: bytes, timeout_ns: int) -> bytes:
        """Sends a request and returns the response. Raises Refused if no connection could be made.

        Raises Silence if there was no complete response in time.
        """
        assert not self._busy, "a transport can handle only one request at a time"
        self._busy = True
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_ns / 1e9
        try:
            connection = self._connection
            if connection is None or connection.closed:
                connection = self._connection = await self._connect(deadline)
            response = connection.ask(payload)
            try:
                async with asyncio.timeout_at(deadline):
                    return await response
            except TimeoutError:
                raise Silence(f"no answer in {timeout_ns / 1e9:g} s") from None
        except BaseException:
            # Close the connection. Otherwise, the next request could receive the late response to this one.
            self.close()
            raise
        finally:
            self._busy = False

    def close(self) -> None:
        if self._connection is not None:
            self._connection.abort()
            self._connection = None

    async def _connect(self, deadline: float) -> _Connection:
        loop = asyncio.get_running_loop()
        host, port = self._where()
        try:
            async with asyncio.timeout_at(deadline):
                _transport, connection = await loop.create_connection(lambda: _Connection(self), host, port)
        except OSError as trouble:  # includes TimeoutError
            raise Refused(f"no connection to {host}:{port}: {trouble or 'timed out'}") from None
        return connection


def read_page(response: bytes) -> bytes | None:
    r"""Returns the body of a whole HTTP response, which may come in chunks. Returns None unless its status is 200.

    >>> read_page(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nup\r\n2\r\n 1\r\n0\r\n\r\n")
    b'up 1'
    >>> read_page(b"HTTP/1.0 200 OK\r\n\r\nup 1"), read_page(b"HTTP/1.1 404 Not Found\r\n\r\n")
    (b'up 1', None)
    """
    parts: list[bytes] = []
    parser = httptools.HttpResponseParser(SimpleNamespace(on_body=parts.append))
    parser.feed_data(response)
    return b"".join(parts) if parser.get_status_code() == 200 else None


class _Connection(asyncio.Protocol):
    """Receives HTTP/1.1 responses, one at a time. HEAD requests are not supported."""

    def __init__(self, owner: NodeTransport) -> None:
        self._owner = owner
        """Keeps the transport alive. The world holds it only weakly, and must still close it."""
        self.closed = False
        self._transport: Any = None
        self._parser: Any = None
        self._received = bytearray()
        self._begun = self._complete = 0
        """How many responses have begun since the last request, and how many are complete."""
        self._response: asyncio.Future[bytes] | None = None

    def ask(self, payload: bytes) -> asyncio.Future[bytes]:
        self._received = bytearray()
        self._begun = self._complete = 0
        self._parser = httptools.HttpResponseParser(self)
        self._response = asyncio.get_running_loop().create_future()
        self._transport.write(payload)
        return self._response

    def abort(self) -> None:
        self.closed = True
        if self._response is not None and not self._response.done():
            self._response.cancel()
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        if self._response is None or self._response.done():
            # No request is waiting for this data. Close the connection, so that the data does not become part of the
            # next response.
            self.abort()
            return
        self._received += data
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError as trouble:
            self._fail(f"the answer is not HTTP: {trouble}")
        if self._begun > 1:
            self._fail("one request got more than one answer")
        elif self._complete and not self._response.done():
            self._response.set_result(bytes(self._received))

    def on_message_begin(self) -> None:
        self._begun += 1

    def on_message_complete(self) -> None:
        # `should_keep_alive` works only inside this callback
        self.closed = self.closed or not self._parser.should_keep_alive()
        self._complete += 1

    def eof_received(self) -> None:
        self.closed = True

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(f"the connection broke before the answer was complete: {exc or 'closed'}")

    def _fail(self, why: str) -> None:
        self.closed = True
        if self._response is not None and not self._response.done():
            self._response.set_exception(Silence(why))


def answers_http(request: bytes) -> Ready:
    """Returns a readiness check: a ready node answers this request with the status 200."""

    async def ready(address: str, port: int) -> str:
        with closing(NodeTransport(lambda: (address, port))) as transport:
            try:
                response = await transport.request(request, PING_NS)
            except (Refused, Silence) as problem:
                return str(problem)
        status = response.split(b" ", 2)[1].decode()
        return "" if status == "200" else f"it answered with status {status}"

    return ready
