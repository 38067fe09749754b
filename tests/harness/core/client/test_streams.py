"""Streams stay open while writes fail, resume after they break, and are judged. The database here is a list in memory."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from queue import SimpleQueue
from typing import Any

import pytest
from building import open_cluster, open_run, run_load
from run_ends import read_final_state
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.running import run_checker
from sunder.harness.core.client.driver import DriverConnection
from sunder.history.journal import read_journal
from sunder.workloads.connection import Delivery


class Log:
    """The changes of all keys. The position of a change is its place in the list, from 1."""

    def __init__(self, defect: str) -> None:
        self.defect = defect
        self.changes: list[tuple[str, int | None]] = []
        self.compacted = 0

    def append(self, key: str, value: int | None) -> sunder.Position:
        self.changes.append((key, value))
        length = len(self.changes)
        if self.defect == "compacts-everything" or (self.defect == "compacts" and length % 40 == 0):
            self.compacted = length - (length % 100 == 0)
        if length % 25 == 0:
            raise ConnectionResetError
        return sunder.Position(length)

    def read(self, key: str, position: int) -> list[Any]:
        if position < self.compacted:
            raise sunder.Compacted(self.compacted)
        return [
            [at, value] for at, (own, value) in enumerate(self.changes, 1) if own == key and at > position
        ]

    def follow(self, key: str, position: int) -> Any:
        for turn in range(6):
            changes, now = self.read(key, position), sunder.Position(len(self.changes))
            match self.defect:
                case "drops-deletes":
                    changes = [each for each in changes if each[1] is not None]
                case "skips-at-the-start" if turn == 0:
                    changes = changes[1:]
                case "repeats" if turn == 3:
                    changes = self.read(key, max(0, position - 20))
                case "starts-before-the-future" if position > now:
                    changes = self.read(key, now - 5)
            yield [now, *changes] if self.defect == "notifies-early" else [*changes, now]
            position = max(position, now)
        raise ConnectionResetError


def run(defect: str, **methods: Any) -> tuple[sunder.Verdict, sunder.History]:
    log = Log(defect)

    class Client(sunder.Client):
        port = 1

        async def open(self, node: sunder.Node) -> None: ...

        async def write(self, key: str, value: int) -> sunder.Position:
            return log.append(key, value)

        async def delete(self, key: str) -> sunder.Position:
            return log.append(key, None)

        async def watch(self, key: str, position: int) -> list[Any]:
            return log.read(key, position)

        async def stream(self, key: str, position: int) -> AsyncIterator[list[Any]]:
            for changes in log.follow(key, position):
                yield changes

    world = VirtualWorld()
    database = type("Toy", (sunder.Database,), {"client": type("Own", (Client,), methods)})()
    parts = open_run(open_cluster(database, world, "watch", time_seconds=10, keys=3, concurrency=3))

    async def phases() -> None:
        parts.session.recorder.begin("safety")
        await run_load(parts)
        parts.session.recorder.begin("final")
        await read_final_state(parts)
        parts.cluster.streams.close()

    world.run(phases())
    history = read_journal(parts.session.journal.bytes())
    return run_checker("watch", history), history


@pytest.mark.slow
def test_streams_outlast_the_processes_of_their_clients_and_resume_where_they_broke() -> None:
    verdict, history = run("none")
    assert verdict.valid == "valid", verdict.reason
    assert verdict.evidence["resumed"] and verdict.evidence["progress_notifications"]
    answers = [op for op in history.select("watch") if op.type == "ok" and op.meta.get("stream")]
    first = {op.meta["stream"]: op.process for op in reversed(answers)}
    assert any(op.process != first[op.meta["stream"]] and not op.meta.get("opened") for op in answers)
    assert any(value is None for op in answers for _, _, value in op.value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("defect", "kind"),
    [
        ("drops-deletes", "lost"),
        ("skips-at-the-start", "late"),
        ("repeats", "repeated"),
        ("notifies-early", "overtaken"),
        ("starts-before-the-future", "reordered"),
    ],
)
def test_a_wrong_stream_is_invalid(defect: str, kind: str) -> None:
    assert kind in run(defect)[0].evidence["kinds"]


@pytest.mark.parametrize("methods", [{}, {"stream": None}])
def test_watches_go_on_after_a_compaction(methods: dict[str, Any]) -> None:
    verdict, history = run("compacts", **methods)
    assert verdict.valid == "valid", verdict.reason
    assert verdict.evidence["compacted"]
    assert all(op.type == "ok" for op in history.select("watch") if op.invoke.meta.get("final"))


def test_a_database_that_compacts_every_change_at_once_proves_nothing() -> None:
    assert run("compacts-everything")[0].valid == "unknown"


@pytest.mark.parametrize(
    ("lists", "reason"), [(0, "only the final watches delivered"), (1, "only when they were opened")]
)
def test_streams_that_deliver_no_new_changes_prove_nothing(lists: int, reason: str) -> None:
    async def stream(self: Any, key: str, position: int) -> AsyncIterator[list[Any]]:
        for _ in range(lists):
            yield await self.watch(key, position)
        while True:
            yield []

    verdict = run("none", stream=stream)[0]
    assert verdict.valid == "unknown" and reason in verdict.reason


def test_a_mistake_in_the_code_of_a_stream_ends_the_run() -> None:
    async def stream(self: Any, key: str, position: int) -> AsyncIterator[list[Any]]:
        yield self.subscribe(key, position)

    with pytest.raises(sunder.UsageError, match="`stream` cannot work: AttributeError"):
        run("none", stream=stream)


def test_a_blocking_stream_is_closed_in_the_thread_of_its_client() -> None:
    # On the event loop, a driver that waits for a paused node would stop all clients and faults.
    threads = SimpleQueue[int]()

    class Client(sunder.Client):
        def open(self, node: sunder.Node) -> None:
            threads.put(threading.get_ident())

        def stream(self, key: str, position: int) -> Iterator[list[Any]]:
            try:
                yield []
            finally:
                threads.put(threading.get_ident())

    async def scene() -> None:
        connection = DriverConnection(Client, lambda _: sunder.Node("n1", "127.0.0.1", 1))
        await connection.read_stream("k", 0, Delivery(stream=1))
        connection.close()

    asyncio.run(scene())
    assert threads.get() == threads.get(timeout=600)


def test_a_stream_must_be_a_generator() -> None:
    with pytest.raises(sunder.UsageError, match="`stream` is no generator"):
        run("none", stream=lambda self, key, position: [])
