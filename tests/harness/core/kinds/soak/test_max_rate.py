"""At `--rate max`, clients make no pauses. On real nodes, they run in several processes.

The tests that need a certain load in real time run at night.
"""

import asyncio
import ctypes
import json
import math
import os
import signal
import socket
import socketserver
import threading
import time
import uuid
from collections import Counter
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.keys.new_keys import NewKeyProof
from sunder.harness.core.participant import Participant
from sunder.harness.core.spec.running_world import Summary
from sunder.harness.judging import run_files
from sunder.harness.worlds.nodes.client_processes import ClientProcesses
from sunder.harness.worlds.nodes.forked_clients import fork_clients
from sunder.harness.worlds.nodes.pool.placement import needs_processes
from sunder.harness.worlds.nodes.pool.pool import open_pool
from sunder.history.alarms import Processes
from sunder.history.journal import read_journal
from sunder.nemeses.schedule import Schedule, TimedOp
from sunder.timeline.formation import connections_of
from sunder.workloads import WORKLOADS, canaries

CALLS_MAX = 3_000
"""After this many calls, the server becomes slow. This keeps the histories short on fast machines."""


class Server(socketserver.ThreadingTCPServer):
    """A register. It logs each call with the client's PID and the time."""

    daemon_threads = True
    request_queue_size = 100

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.values: dict[str, Any] = {}
        self.calls: list[tuple[str, Any, int, int]] = []
        self.turn = threading.Lock()
        self.zero_ns = 0


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        with suppress(OSError):
            for line in self.rfile:
                f, key, value, pid = json.loads(line)
                time.sleep(0.02 * (len(server.calls) > CALLS_MAX))
                with server.turn:
                    server.calls.append((f, value, pid, time.monotonic_ns() - server.zero_ns))
                    if f == "write":
                        server.values[key] = value
                    answer = server.values.get(key)
                self.wfile.write(json.dumps(answer).encode() + b"\n")


server: Server


@pytest.fixture(autouse=True)
def serving(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    # Some of these clients kill their process at a write, so none may write before the load.
    monkeypatch.setattr(NewKeyProof, "set_up", Participant.set_up)
    global server
    with Server() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield
        server.shutdown()


class Running(VirtualWorld):
    """The server as the only node, in real time."""

    cluster: sunder.Cluster
    clients: ClientProcesses | None = None

    def host(self, client: Any, use: Any) -> Any:
        return self.clients.host(client, use) if self.clients else client

    async def stop(self) -> None:
        if self.clients:
            self.clients.close()

    def now_ns(self) -> int:
        return time.monotonic_ns() - server.zero_ns

    async def sleep(self, delay_ns: int) -> None:
        await asyncio.sleep(delay_ns / 1e9)

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> Any:
        return asyncio.create_task(coroutine)

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run(main)

    async def start(self) -> None:
        if self.clients:
            self.clients.launcher.begin()
        await self.cluster.begin()
        server.zero_ns = time.monotonic_ns()

    def endpoint(self, node: str) -> tuple[str, int]:
        return "127.0.0.1", server.server_address[1]

    def open_pool(self, output: Any) -> Any:
        return open_pool(self.cluster, self.clients, self, output)

    async def scrape(self, node: str) -> None: ...

    async def processes(self, *, recovered: bool) -> Processes:
        return Processes((), {})

    def summary(self) -> Summary:
        return Summary()


@dataclass(frozen=True, kw_only=True)
class Loopback(sunder.RealWorld):
    name = "loopback"

    def open(self, cluster: sunder.Cluster, folder: Path | None) -> Any:
        world = Running(("n1",))
        world.cluster, test = cluster, cluster.test
        if needs_processes(test):
            world.clients = fork_clients(type(test.database).client, {}, test.concurrency)
        return world


class Register(sunder.Client):
    timeout_seconds = 60.0

    def open(self, node: sunder.Node) -> None:
        self.socket = socket.create_connection((node.address, node.port))
        self.file = self.socket.makefile("rb")

    def ask(self, f: str, key: str, value: Any = None) -> Any:
        self.socket.sendall(json.dumps([f, key, value, os.getpid()]).encode() + b"\n")
        return json.loads(self.file.readline())

    def read(self, key: str) -> Any:
        return self.ask("read", key)

    def write(self, key: str, value: Any) -> None:
        self.ask("write", key, value)


class Async(sunder.Client):
    timeout_seconds = 60.0

    async def open(self, node: sunder.Node) -> None:
        self.reader, self.writer = await asyncio.open_connection(node.address, node.port)

    async def close(self) -> None:
        self.writer.close()

    async def ask(self, f: str, key: str, value: Any = None) -> Any:
        self.writer.write(json.dumps([f, key, value, os.getpid()]).encode() + b"\n")
        return json.loads(await self.reader.readline())

    async def read(self, key: str) -> Any:
        return await self.ask("read", key)

    async def write(self, key: str, value: Any) -> None:
        await self.ask("write", key, value)


def run(kind: type[sunder.Client], workload: str = "register", **more: Any) -> sunder.Result:
    class Single(sunder.Database):
        client = kind
        port = 1
        tolerance = sunder.Tolerance(value_bytes_max=5_000)
        command = lambda self, node, nodes: "true"  # noqa: E731

    settings: dict[str, Any] = {"rate": math.inf, "time_seconds": 1.5, "concurrency": 4, "lean": True, **more}
    test = sunder.Test(database=Single(), world=Loopback(nodes=1), workload=WORKLOADS[workload], **settings)
    return sunder.run(test, runs="runs")


def read_events(result: sunder.Result) -> list[sunder.Op]:
    """Returns all events, because the result of a long run has only an excerpt."""
    assert result.folder is not None
    return [*read_journal(result.folder / run_files.HISTORY).events]


def of_clients(result: sunder.Result) -> list[sunder.Op]:
    return [op for op in read_events(result) if isinstance(op.process, int)]


@pytest.mark.nightly
@pytest.mark.parametrize("client", [Register, Async])
def test_recorded_intervals_contain_the_calls_of_several_processes(client: type[sunder.Client]) -> None:
    result = run(client, lean=client is Async)
    assert not result.anomalies
    if client is Register:
        assert result.verdict is sunder.Valid.VALID, result
        assert connections_of(result.history).direct
    puts = {(op.type, op.value): op for op in of_clients(result) if op.f == "put"}
    writes = [call for call in server.calls if call[0] == "write" and ("invoke", call[1]) in puts]
    assert len(writes) == len(puts) // 2 > 5
    for _, value, _, at_ns in writes:
        assert puts["invoke", value].time <= at_ns <= puts["ok", value].time
    # Checkers order events by their indexes. No write may be invoked after a later write has completed.
    invoked = -1
    for _, value, _, _ in writes:
        invoked = max(invoked, puts["invoke", value].index)
        assert invoked < puts["ok", value].index
    assert all(a.time <= b.time for a, b in pairwise(read_events(result)))
    pids = {pid for _, _, pid, _ in writes} - {os.getpid()}
    assert len(pids) >= 2
    assert not any(Path(f"/proc/{pid}/fd/0").exists() for pid in pids)


PREFIX = uuid.uuid4().hex
"""Each process that imports this file gets another one."""


class Prefixed(Register):
    def ask(self, f: str, key: str, value: Any = None) -> Any:
        return super().ask(f, f"{PREFIX}/{key}", value)


@pytest.mark.nightly
def test_readers_see_the_keys_of_clients_that_choose_a_prefix_at_import() -> None:
    result = run(Prefixed, lean=False)
    assert result.verdict is sunder.Valid.VALID, result
    assert any(op.meta.get("final") for op in read_events(result))


@pytest.mark.slow
def test_a_replay_runs_its_clients_where_the_run_did() -> None:
    schedule = Schedule(concurrency=4, ops=(TimedOp(0, 2, "put", "k1", 77),))
    run(Register, schedule=schedule)
    [pid] = [pid for f, value, pid, _ in server.calls if (f, value) == ("write", 77)]
    assert pid != os.getpid()


@pytest.mark.slow
def test_clients_in_other_processes_write_and_read_large_values() -> None:
    result = run(Register, large_values=True, time_seconds=0.5, lean=False)
    assert not result.anomalies
    assert any(isinstance(value, str) and pid != os.getpid() for _, value, pid, _ in server.calls)


class Hanging(Register):
    """Client 0 hangs in a write, client 1 in a read, and client 2 while it connects. Each of them wakes up again."""

    timeout_seconds = 0.3

    def open(self, node: sunder.Node) -> None:
        time.sleep(2.0 * (self.number == 2))
        super().open(node)

    def read(self, key: str) -> Any:
        time.sleep(2.0 * (self.number == 1))
        return super().read(key)

    def write(self, key: str, value: Any) -> None:
        time.sleep(2.0 * (self.number == 0))
        super().write(key, value)


def list_outcomes(result: sunder.Result) -> set[tuple[int, str, str, str | None]]:
    """Returns the kinds of completions of each of four clients. Checks that the history has every write."""
    assert not result.anomalies and result.verdict is not sunder.Valid.HARNESS_ERROR, result
    events = of_clients(result)
    done = [op for op in events if op.type != "invoke"]
    assert len(done) * 2 == len(events)
    possible = {op.value for op in done if op.f == "put" and op.type != "fail"}
    assert {
        value
        for f, value, pid, _ in server.calls
        if f == "write" and value < canaries.FIRST and pid != os.getpid()
    } <= possible
    return {(int(op.process) % 4, op.f, op.type, op.error) for op in done}


@pytest.mark.nightly
def test_clients_that_hang_are_replaced_and_do_nothing_unrecorded() -> None:
    result, late = run(Hanging, time_seconds=4), "TimeoutError: no answer in 0.3 s"
    assert list_outcomes(result) >= {(0, "put", "info", late), (1, "get", "fail", late)}
    assert (2, "fail", f"no connection: {late}") in {
        (n, kind, why) for n, _, kind, why in list_outcomes(result)
    }
    assert {4, 5, 6} <= {op.process for op in of_clients(result)}


class Dying(Register):
    def write(self, key: str, value: Any) -> None:
        super().write(key, value)
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.nightly
def test_a_process_that_dies_is_replaced() -> None:
    result = run(Dying, time_seconds=2)
    assert {each[1:] for each in list_outcomes(result)} >= {("put", "info", "the client has exited")}
    assert any(each.name == "errors" and each.status == "open" for each in result.obligations)
    assert any(op.process not in range(4) for op in of_clients(result))


class Stuck(Register):
    timeout_seconds = 0.2

    def write(self, key: str, value: Any) -> None:
        ctypes.PyDLL(None).sleep(1_000)  # keeps the lock of the interpreter


@pytest.mark.nightly
def test_a_process_that_is_stuck_is_killed() -> None:
    outcomes = list_outcomes(run(Stuck, time_seconds=2))
    assert ("put", "info", "TimeoutError: no answer in 0.2 s") in {each[1:] for each in outcomes}


class Large(Register):
    def generate(self) -> str:
        self.ask("read", "")
        time.sleep(0.01)
        return f"{os.getpid()}-{time.monotonic_ns()}-" * 1_000


@pytest.mark.nightly
def test_events_that_exceed_an_atomic_write_arrive_whole() -> None:
    ids = [op.value for op in of_clients(run(Large, "unique-ids")) if op.type == "ok"]
    assert len(ids) > 10
    assert all(each == each[: len(each) // 1_000] * 1_000 for each in ids)


class Mistaken(Register):
    def generate(self) -> Any:
        return 0.5


@pytest.mark.slow
def test_a_mistake_in_a_client_ends_the_run_with_its_message() -> None:
    with pytest.raises(sunder.UsageError, match=r"generate\(\) returned 0.5, but should return the new id"):
        run(Mistaken, "unique-ids", time_seconds=600)


class Classifying(Register):
    def generate(self) -> Any:
        raise RuntimeError("E17")

    def classify(self, error: Exception) -> Any:
        return "unavailable"


@pytest.mark.slow
def test_the_history_has_the_classes_of_errors_in_other_processes() -> None:
    events = of_clients(run(Classifying, "unique-ids", time_seconds=0.5))
    assert {op.error_class for op in events if op.error == "RuntimeError: E17"} == {"unavailable"}


class Broken(Register):
    indefinite = (OSError,)

    def generate(self) -> Any:
        raise KeyError("oops")


@pytest.mark.nightly
def test_an_unlisted_exception_of_a_client_spoils_the_run() -> None:
    result = run(Broken, "unique-ids")
    assert result.verdict is sunder.Valid.HARNESS_ERROR
    assert "KeyError: 'oops'" in result.error


def test_a_client_that_no_other_process_can_import_runs_in_this_one() -> None:
    class Local(Register):
        pass

    result = run(Local, time_seconds=0.5)
    assert {pid for _, _, pid, _ in server.calls} == {os.getpid()}
    [reason] = result.history.select_observations("shared-process")
    assert reason.value == "another process cannot import the client"


def test_the_option_takes_max_and_no_other_word() -> None:
    assert sunder.run(rate="max", time="0.1s", nemesis="none", nodes=3).history.header.config["rate"] == "max"
    with pytest.raises(sunder.UsageError, match="write a number, or max"):
        sunder.run(rate="inf")


@pytest.mark.slow
def test_simulated_time_advances_even_if_all_operations_fail_at_once() -> None:
    faults = "- {at: 0.2s, fault: kill, nodes: [n1, n2, n3]}"
    result = sunder.run(workload="register", nodes=3, faults=faults, rate="max", time=2, seed=1, runs="runs")
    counts = Counter(op.type for op in of_clients(result))
    assert counts["ok"] > 100 < counts["fail"] < 1_000
