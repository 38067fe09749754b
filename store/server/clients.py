"""The HTTP/1.1 server for clients, with limits on the time and memory that clients can use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from ..api import BadRequest, Request, RequestParser, encode_error
from ..config import Config
from ..metrics import Metrics
from .limited_log import LimitedLog

REQUEST_SECONDS_MAX = 30.0
"""Maximum time from a request's first byte to its last."""
IDLE_SECONDS_MAX = 120.0
"""Maximum pause between two requests."""
TAKE_SECONDS_MAX = 30.0
"""Maximum time that a client may take to read its responses."""
LINGER_SECONDS_MAX = 2.0
"""Maximum time to wait for the client to close the connection. If the server closed it first, the last response
could be lost."""
DRAIN_SECONDS_MAX = 5.0
READ_BYTES = 1 << 18
BYTES_MAX = 256 << 20
"""Maximum total size of all request bodies, including incomplete ones. Further requests are refused."""
PIPELINE_MAX = 64
"""Maximum number of concurrent requests per connection. Their responses are in memory at the same time."""
REFUSED_MAX = 256
"""After the limit for connections is reached, this many further clients get an error response. Connections beyond these
are reset.
"""

BUSY = encode_error(503, "this node is overloaded; nothing was changed, try again later")
FULL = encode_error(503, "this node has too many connections; nothing was changed, try another node")


async def _send(writer: asyncio.StreamWriter, response: bytes) -> None:
    """Waits until everything is sent. Raises OSError if the client has disconnected or is too slow."""
    if writer.is_closing():
        raise ConnectionResetError
    writer.write(response)
    async with asyncio.timeout(TAKE_SECONDS_MAX):
        await writer.drain()


class HttpServer:
    """All client connections of a node."""

    def __init__(
        self,
        config: Config,
        answer: Callable[[Request], Coroutine[Any, Any, bytes]],
        metrics: Metrics,
        log: Callable[[str], None],
    ) -> None:
        self._config = config
        self._answer = answer
        self._metrics = metrics
        self.warn = LimitedLog(log, asyncio.get_running_loop().time)
        self.connections_max = config.http_connections_max
        self._connections: dict[asyncio.StreamReader, bool] = {}
        """All connections, and whether each one is waiting for a request."""
        self._running = 0
        self._body_bytes = 0
        self._stopping = False

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves one client until the connection ends."""
        self._connections[reader] = False
        self._metrics.http_connections += 1
        excess = len(self._connections) - self.connections_max
        try:
            if excess > 0:
                self._metrics.http_refused += 1
                self.warn(
                    f"refused a client: over {self.connections_max} connections (`http_connections_max`)"
                )
            if excess > REFUSED_MAX:
                writer.transport.abort()
                return
            await _send(writer, FULL if excess > 0 else await self._serve(reader, writer))
            writer.write_eof()
            async with asyncio.timeout(LINGER_SECONDS_MAX):
                while await reader.read(READ_BYTES):
                    pass
        except OSError:
            pass  # the client has disconnected, or is too slow
        finally:
            del self._connections[reader]
            self._metrics.http_connections -= 1
            writer.transport.abort()  # `close` would wait until the client has read everything

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        """Answers requests until the connection ends. If an error ends it, returns the error response, which the caller
        must send. Otherwise, returns b""."""
        writer.transport.set_write_buffer_limits(0)  # makes `drain` wait until everything is sent
        parser = RequestParser(self._config.value_bytes_max)
        requests: list[Request] = []
        while not self._stopping and (not requests or requests[-1].keep_alive):
            self._connections[reader] = True
            async with asyncio.timeout(IDLE_SECONDS_MAX if requests else REQUEST_SECONDS_MAX):
                data = await reader.read(READ_BYTES)
            incomplete_bytes = 0
            try:
                async with asyncio.timeout(REQUEST_SECONDS_MAX):
                    while data and not (requests := parser.feed(data)):
                        incomplete_bytes += len(data)
                        self._body_bytes += len(data)
                        if self._body_bytes > BYTES_MAX:
                            return BUSY
                        data = await reader.read(READ_BYTES)
            except (BadRequest, TimeoutError) as problem:
                self._metrics.http_bad_requests += 1
                if isinstance(problem, BadRequest):
                    return encode_error(problem.status, str(problem))
                return encode_error(408, f"the request took more than {REQUEST_SECONDS_MAX:.0f} s to arrive")
            finally:
                self._body_bytes -= incomplete_bytes
            if not data:
                break
            self._connections[reader] = False
            for first in range(0, len(requests), PIPELINE_MAX):
                answers = await self._answers(requests[first : first + PIPELINE_MAX])
                await _send(writer, b"".join(answers))
        return b""

    async def _answers(self, requests: list[Request]) -> list[bytes]:
        """Answers several requests concurrently. Requests for the same path run one after another."""
        latest: dict[str, asyncio.Task[bytes]] = {}
        running: list[asyncio.Task[bytes]] = []
        loop = asyncio.get_running_loop()
        for request in requests:
            task = loop.create_task(self._respond(request, latest.get(request.path)))
            latest[request.path] = task
            running.append(task)
        return [await task for task in running]

    async def _respond(self, request: Request, before: asyncio.Task[bytes] | None) -> bytes:
        """Answers `request` after the earlier request `before`. Refuses `request` if the node is overloaded."""
        if before is not None:
            await before
        if self._running >= self._config.requests_in_flight_max or self._body_bytes > BYTES_MAX:
            self._metrics.http_refused += 1
            return BUSY
        self._running += 1
        self._body_bytes += len(request.body)
        try:
            return await self._answer(request)
        finally:
            self._running -= 1
            self._body_bytes -= len(request.body)

    async def drain(self) -> None:
        """Completes all running requests, then closes every connection."""
        self._stopping = True
        for reader in [reader for reader, idle in self._connections.items() if idle]:
            reader.set_exception(ConnectionAbortedError())
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_SECONDS_MAX):
                while self._connections:
                    await asyncio.sleep(0.01)
