"""The HTTP server for clients: order of responses, limits and timeouts."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import simulated_time
import uvloop
from scenes import scene

from sunder.store.api import Request, encode_response
from sunder.store.config import Config
from sunder.store.metrics import Metrics
from sunder.store.server import clients
from sunder.store.server.clients import HttpServer

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Toy:
    """A node that answers requests for `/slow...` only when the test calls `answer`. `asked` lists the requests in order of arrival."""

    def __init__(self, port: int = 0) -> None:
        self.asked: list[str] = []
        self.port = port
        self._waiting: dict[str, asyncio.Future[None]] = {}
        self.metrics = Metrics()
        config = Config(node="a", peers={}, value_bytes_max=1_000, requests_in_flight_max=3)
        self.server = HttpServer(config, self._answer, self.metrics, lambda text: None)

    async def _answer(self, request: Request) -> bytes:
        self.asked.append(f"{request.method} {request.path}")
        if request.path.startswith("/slow"):
            self._waiting[request.path] = asyncio.get_running_loop().create_future()
            await self._waiting[request.path]
        return encode_response(200, request.path.encode())

    async def answer(self, path: str) -> None:
        self._waiting.pop(path).set_result(None)
        await asyncio.sleep(0)

    async def until_asked(self, count: int) -> list[str]:
        while len(self.asked) < count:
            await asyncio.sleep(0.001)
        return self.asked

    async def connect(self, content: str) -> Connection:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(content.encode())
        return reader, writer


def lines(*requests: str, more: str = "") -> str:
    return "".join(f"{request} HTTP/1.1\r\nHost: x\r\n{more}\r\n" for request in requests)


LAST = lines("GET /last", more="Connection: close\r\n")


async def rest(connection: Connection) -> list[str]:
    """Returns the status and the body of each response until the server ends the connection."""
    reader, writer = connection
    text = (await reader.read()).decode()
    writer.close()
    return [f"{part[:3]} {part.rpartition(chr(10))[2]}" for part in text.split("HTTP/1.1 ")[1:]]


def with_toy(
    scene: Callable[[Toy], Coroutine[Any, Any, None]], run: Callable[..., None] = uvloop.run
) -> None:
    problems: list[dict[str, Any]] = []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: problems.append(context))
        toy = Toy()
        listener = await asyncio.start_server(toy.server.accept, "127.0.0.1", 0)
        toy.port = listener.sockets[0].getsockname()[1]
        async with asyncio.timeout(600):
            await scene(toy)
        listener.close()
        await toy.server.drain()
        assert toy.metrics.http_connections == 0

    run(main())
    assert problems == []


@scene(with_toy)
async def test_a_request_waits_for_earlier_ones_on_its_path(toy: Toy) -> None:
    client = await toy.connect(lines("PUT /slow/x", "GET /slow/x", more="Content-Length: 0\r\n") + LAST)
    assert await toy.until_asked(2) == ["PUT /slow/x", "GET /last"]
    await toy.answer("/slow/x")
    assert (await toy.until_asked(3))[2] == "GET /slow/x"
    await toy.answer("/slow/x")
    assert await rest(client) == ["200 /slow/x", "200 /slow/x", "200 /last"]


@scene(with_toy)
async def test_an_overloaded_node_refuses_requests_at_once(toy: Toy) -> None:
    client = await toy.connect(lines("GET /slow/1", "GET /slow/2", "GET /slow/3"))
    await toy.until_asked(3)
    assert (await rest(await toy.connect(LAST)))[0].startswith("503 ")
    for i in (1, 2, 3):
        await toy.answer(f"/slow/{i}")
    client[1].write(LAST.encode())
    assert len(await rest(client)) == 4


@scene(with_toy, run=simulated_time.run)
async def test_a_request_that_arrives_too_slowly_gets_status_408(
    toy: Toy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "REQUEST_SECONDS_MAX", 0.05)
    for begin in ("GET /x HT", lines("PUT /x", more="Content-Length: 10\r\n") + "12345"):
        answers = await rest(await toy.connect(begin))
        assert [answer[:3] for answer in answers] == ["408"]
    assert toy.asked == []


@scene(with_toy, run=simulated_time.run)
async def test_an_idle_connection_is_closed_unless_it_waits_for_an_answer(
    toy: Toy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "IDLE_SECONDS_MAX", 0.25)
    client = await toy.connect(lines("GET /slow/1"))
    await toy.until_asked(1)
    await asyncio.sleep(0.5)
    await toy.answer("/slow/1")
    assert await rest(client) == ["200 /slow/1"]


@scene(with_toy, run=simulated_time.run)
async def test_a_client_that_never_reads_its_responses_is_disconnected(
    toy: Toy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "TAKE_SECONDS_MAX", 0.05)
    monkeypatch.setattr(clients, "LINGER_SECONDS_MAX", 0.05)
    _, writer = await toy.connect("")
    while not writer.is_closing():
        writer.write(lines(*["GET /" + "x" * 900] * 100).encode())
        await asyncio.sleep(0.001)
    assert toy.asked


@scene(with_toy, run=simulated_time.run)
async def test_few_responses_of_a_connection_are_in_memory_at_once(
    toy: Toy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "PIPELINE_MAX", 2)
    client = await toy.connect(lines("GET /slow/1", "GET /slow/2") + LAST)
    await toy.until_asked(2)
    await asyncio.sleep(0.01)
    assert len(toy.asked) == 2
    await toy.answer("/slow/1")
    await toy.answer("/slow/2")
    assert await rest(client) == ["200 /slow/1", "200 /slow/2", "200 /last"]


@scene(with_toy, run=simulated_time.run)
async def test_incomplete_requests_count_towards_the_memory_limit(
    toy: Toy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "BYTES_MAX", 500)
    begin = lines("PUT /x", more="Content-Length: 1000\r\n") + "x" * 300
    first = await toy.connect(begin)
    await asyncio.sleep(0.01)
    assert (await rest(await toy.connect(begin)))[0].startswith("503 ")
    first[1].write(b"x" * 700 + LAST.encode())
    assert len(await rest(first)) == 2


@scene(with_toy)
async def test_a_client_over_the_limit_gets_an_error_and_is_disconnected(toy: Toy) -> None:
    toy.server.connections_max = 1
    client = await toy.connect(lines("GET /slow/1"))
    await toy.until_asked(1)
    assert (await rest(await toy.connect(LAST)))[0].startswith("503 ")
    await toy.answer("/slow/1")
    client[1].write(LAST.encode())
    assert await rest(client) == ["200 /slow/1", "200 /last"]


@scene(with_toy)
async def test_a_half_closed_client_gets_its_response(toy: Toy) -> None:
    client = await toy.connect(lines("GET /slow/1"))
    client[1].write_eof()
    await toy.until_asked(1)
    await toy.answer("/slow/1")
    assert await rest(client) == ["200 /slow/1"]


@scene(with_toy)
async def test_a_stopping_node_answers_open_requests_and_accepts_no_others(toy: Toy) -> None:
    idle, busy = await toy.connect(""), await toy.connect(lines("GET /slow/1"))
    await toy.until_asked(1)
    drain = asyncio.create_task(toy.server.drain())
    assert await rest(idle) == []
    busy[1].write(LAST.encode())
    await toy.answer("/slow/1")
    assert await rest(busy) == ["200 /slow/1"]
    await drain
    assert toy.asked == ["GET /slow/1"]
