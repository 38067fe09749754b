"""The HTTP transport for real nodes. It must not confuse "never sent" with "no answer", or one answer with another."""

import asyncio
from collections.abc import Awaitable, Callable
from copy import copy
from weakref import WeakSet

import pytest
import simulated_time

from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.nodes.transport import NodeTransport

ASK = b"GET / HTTP/1.1\r\nHost: node\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
LONG_NS = 600_000_000_000
A_MOMENT_NS = 50_000_000

Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def play(serve: Serve, scene: Callable[[NodeTransport], Awaitable[None]]) -> int:
    """Runs `scene` with a client of a server. `serve` handles each connection to the server. Returns the number of
    connections."""
    connections = 0

    async def main() -> None:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nonlocal connections
            connections += 1
            try:
                await serve(reader, writer)
            except asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError:
                pass  # the client has closed its connection
            finally:
                writer.close()

        server = await asyncio.start_server(accept, "127.0.0.1", 0)
        transport = NodeTransport(server.sockets[0].getsockname)
        try:
            await scene(transport)
        finally:
            transport.close()
            server.close()
            # The server's handlers end when their connections are closed.
            await asyncio.sleep(0)
            others = asyncio.all_tasks() - {asyncio.current_task()}
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

    simulated_time.run(main())
    return connections


def answers(*chunks: bytes, gap_s: float = 0.0) -> Serve:
    """A server that sends the same pieces after every request."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            await reader.readuntil(b"\r\n\r\n")
            for chunk in chunks:
                writer.write(chunk)
                await writer.drain()
                await asyncio.sleep(gap_s)

    return serve


def test_a_forgotten_transport_can_still_be_closed_by_its_world() -> None:
    async def scene(first: NodeTransport) -> None:
        known = WeakSet([forgotten := copy(first)])
        await forgotten.request(ASK, LONG_NS)
        del forgotten
        known.pop().close()

    assert play(answers(OK), scene) == 1


@pytest.mark.parametrize(
    ("pieces", "connections"),
    [
        ([OK[:10], OK[10:-1], OK[-1:]], 1),
        ([b"HTTP/1.1 204 No Content\r\n\r\n"], 1),
        ([b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"], 1),
        ([OK.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n")], 2),
    ],
)
def test_http_decides_where_an_answer_and_a_connection_end(pieces: list[bytes], connections: int) -> None:
    async def scene(transport: NodeTransport) -> None:
        assert [await transport.request(ASK, LONG_NS) for _ in range(2)] == [b"".join(pieces)] * 2

    assert play(answers(*pieces, gap_s=0.01), scene) == connections


def test_a_closed_port_refuses() -> None:
    async def scene(transport: NodeTransport) -> None:
        # No program listens on port 1.
        with pytest.raises(Refused):
            await NodeTransport(lambda: ("127.0.0.1", 1)).request(ASK, LONG_NS)

    assert play(answers(OK), scene) == 0


def test_a_late_answer_is_never_taken_for_the_next_one() -> None:
    count, given_up = 0, asyncio.Event()

    async def late_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal count
        while True:
            await reader.readuntil(b"\r\n\r\n")
            count += 1
            answer = OK.replace(b"ok", b"%02d" % count)
            if count == 1:
                await given_up.wait()
            writer.write(answer)
            await writer.drain()

    async def scene(transport: NodeTransport) -> None:
        with pytest.raises(Silence):
            await transport.request(ASK, A_MOMENT_NS)
        given_up.set()
        await asyncio.sleep(0.1)
        assert (await transport.request(ASK, LONG_NS)).endswith(b"02")

    assert play(late_once, scene) == 2


def test_a_connection_that_breaks_after_the_request_raises_silence() -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK[:-1])

    async def scene(transport: NodeTransport) -> None:
        with pytest.raises(Silence):
            await transport.request(ASK, LONG_NS)

    assert play(hang_up, scene) == 1


def test_a_connection_that_the_node_closed_is_opened_again() -> None:
    async def once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)

    async def scene(transport: NodeTransport) -> None:
        for _ in range(3):
            assert await transport.request(ASK, LONG_NS) == OK
            await asyncio.sleep(0.02)

    assert play(once, scene) == 3


@pytest.mark.parametrize(("answer", "problem"), [(b"SSH-2.0\r\n", "not HTTP"), (OK + OK, "more than one")])
def test_a_malformed_answer_raises_silence(answer: bytes, problem: str) -> None:
    async def scene(transport: NodeTransport) -> None:
        for _ in range(2):
            with pytest.raises(Silence, match=problem):
                await transport.request(ASK, LONG_NS)

    assert play(answers(answer), scene) == 2


def test_unexpected_bytes_close_the_connection() -> None:
    answered, closed = asyncio.Event(), asyncio.Event()

    async def answer_twice(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        await answered.wait()
        writer.write(OK.replace(b"ok", b"no"))
        await reader.read()  # until the client closes the connection
        closed.set()

    async def scene(transport: NodeTransport) -> None:
        assert await transport.request(ASK, LONG_NS) == OK
        answered.set()
        await closed.wait()
        answered.clear()
        assert await transport.request(ASK, LONG_NS) == OK

    assert play(answer_twice, scene) == 2


def test_the_answer_to_a_cancelled_request_is_ignored() -> None:
    async def scene(transport: NodeTransport) -> None:
        asking = asyncio.ensure_future(transport.request(ASK, LONG_NS))
        await asyncio.sleep(0.02)
        asking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asking
        assert await transport.request(ASK, LONG_NS) == OK

    assert play(answers(b"", OK, gap_s=0.05), scene) == 2
