"""Worlds with real nodes, without any machine."""

import asyncio
import signal
from types import SimpleNamespace
from typing import Any, ClassVar, cast

import pytest
import simulated_time
from commands import ROOT, python

from sunder.harness.common import tasks
from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.nodes import node
from sunder.harness.worlds.nodes import running as nodes_world
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.harness.worlds.processes import Processes
from sunder.history.cluster_state import ClusterState
from sunder.nemeses.process import Pause, Restart


class Nowhere:
    """A provider of nodes that has no machines. It is enough for a world that never starts."""

    other_logs: ClassVar[tuple[str, ...]] = ()
    names: ClassVar[dict[str, list[str]]] = {}

    async def check(self, nodes: object) -> None:
        pass

    async def settle(self) -> None:
        pass

    def release(self) -> None:
        pass


def test_logs_are_collected_only_once() -> None:
    """The containers are gone after the logs were collected. If the logs were collected again, empty files would
    replace them."""

    class Once(Nowhere):
        collected: ClassVar[list[str]] = []

        async def collect(self, node: str) -> None:
            self.collected.append(node)

    async def main() -> None:
        await world.stop()

    world = NodesWorld(("n1", "n2"), cast("Any", None), cast("Any", Once()), seed=1)
    world.run(main())
    assert Once.collected == ["n1", "n2"]


def test_the_previous_signal_handlers_are_restored_after_a_run() -> None:
    """The harness still judges the run after the nodes have stopped. During this time, it must handle SIGTERM as
    before."""

    async def nothing() -> None:
        assert signal.getsignal(signal.SIGTERM) is not heard

    def heard(*_: object) -> None:
        pass

    numbers = (signal.SIGTERM, signal.SIGHUP)
    before = {number: signal.signal(number, heard) for number in numbers}
    try:
        world = NodesWorld((), cast("Any", None), cast("Any", Nowhere()), seed=1)
        world.run(nothing())
        assert [signal.getsignal(number) for number in numbers] == [heard, heard]
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def test_after_an_interrupt_no_task_sees_its_machine_go_away() -> None:
    class Watched(Nowhere):
        async def collect(self, node: str) -> None:
            for _ in range(3):
                await asyncio.sleep(0)
            was_cancelled.append(clients[0].cancelled())

    async def main() -> None:
        clients.append(world.spawn(asyncio.sleep(600), name="client"))
        signal.raise_signal(signal.SIGINT)
        await asyncio.sleep(600)

    clients, was_cancelled = list[asyncio.Task[None]](), list[bool]()
    world = NodesWorld(("n1",), cast("Any", None), cast("Any", Watched()), seed=1)
    with pytest.raises(KeyboardInterrupt):
        world.run(main())
    assert was_cancelled == [True]


class FakeNode:
    """A node that only says what the test has set."""

    has_left = lacks_faults = False

    def __init__(self, name: str) -> None:
        self.name = name
        self.endpoint = ("", 0)
        self.program = SimpleNamespace(after=(), start_seconds=5)
        self.remote = SimpleNamespace(close=lambda: None)
        self.problem: NodeProblem | None = None
        self.noticed = 0
        self.is_held_back = False
        self.starting = asyncio.Event()
        self.started = asyncio.Event()
        self.started.set()

    async def unready(self) -> str:
        return "no answer"

    async def launch(self) -> None:
        self.starting.set()
        await self.started.wait()

    async def answers(self, _seconds: float) -> bool:
        return True

    async def is_healthy(self) -> bool:
        return True

    async def state(self) -> str:
        return "dead"

    async def stays_dead(self) -> bool:
        raise NodeProblem("the machine does not answer")

    async def kill_children(self) -> None: ...

    def meet(self, _neighbours: object) -> None: ...

    async def announce_run(self) -> None: ...

    async def notice_exits(self, *, is_last: bool = False) -> None:
        if self.problem:
            raise self.problem
        self.noticed += 1


class FakeNodes(Nowhere):
    async def watch_others(self) -> dict[str, FakeNode]:
        return {}

    async def prepare(self) -> dict[str, str]:
        return {}

    async def machine(self, node: str, _program: object) -> FakeNode:
        return FakeNode(node)

    async def collect(self, node: str) -> None: ...


async def _observed(*_: object) -> ClusterState:
    return ClusterState()


@pytest.fixture
def fake_world(monkeypatch: pytest.MonkeyPatch) -> NodesWorld:
    def no_mechanisms(_families: object) -> tuple[()]:
        return ()

    monkeypatch.setattr(nodes_world, "select_mechanisms", no_mechanisms)
    monkeypatch.setattr(nodes_world, "observe", _observed)

    def program(_name: str, _addresses: object) -> Any:
        return SimpleNamespace(trees={}, after=(), start_seconds=5)

    return NodesWorld(("n1", "n2"), cast("Any", program), cast("Any", FakeNodes()), seed=1)


def test_the_log_says_why_a_node_never_became_ready(
    fake_world: NodesWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Late(FakeNode):
        obstacle = "port 80 does not accept connections"

        async def answers(self, _seconds: float) -> bool:
            await asyncio.sleep(60)
            return True

        async def log_end(self) -> str:
            return "its log says: etcdctl: command not found"

        def list_gaps(self) -> list[object]:
            return []

    async def machine(_: FakeNodes, node: str, _program: object) -> FakeNode:
        return Late(node)

    async def main() -> None:
        await fake_world.start()

    monkeypatch.setattr(FakeNodes, "machine", machine)
    monkeypatch.setattr(
        fake_world, "_make_program", lambda *_: SimpleNamespace(trees={}, after=(), start_seconds=0.05)
    )
    with pytest.raises(node.NotReady, match=r"n1: port 80 .*; its log says: etcdctl: command not found"):
        fake_world.run(main())


def test_a_silent_machine_hides_no_exit_of_another_node(fake_world: NodesWorld) -> None:
    async def main() -> None:
        await fake_world.start()
        one, two = (cast("Any", fake_world.node(name)) for name in fake_world.nodes)
        one.problem, two.noticed = NodeProblem("no answer"), 0
        await fake_world.cluster_state()
        assert two.noticed == 1
        absent = "no answer; the machine does not answer"
        assert await fake_world.absent() == {"n1": absent, "n2": absent}

    fake_world.run(main())


@pytest.mark.parametrize(("state", "signals"), [("running", ["STOP", "STOP"]), ("dead", [])])
def test_a_pause_continues_in_a_new_process_only_if_it_paused_the_old_one(
    state: str, signals: list[str]
) -> None:
    class Node(FakeNode):
        mechanisms: ClassVar[dict[str, str]] = {"STOP": ""}
        sent: ClassVar[list[str]] = []

        async def state(self) -> Any:
            return "paused" if self.sent else state

        async def signal(self, name: Any) -> None:
            self.sent.append(name)

    async def main() -> None:
        node: Any = Node("n1")
        processes = Processes({"n1": node}, lambda: 0)
        await processes.inject(Pause(("n1",)))
        await processes.put_back(node)
        assert node.sent == signals

    asyncio.run(main())


def test_the_cluster_is_observed_while_a_node_starts(fake_world: NodesWorld) -> None:
    async def main() -> None:
        await fake_world.start()
        node = cast("Any", fake_world.node("n1"))
        node.started.clear()
        node.starting.clear()
        injection = asyncio.ensure_future(fake_world.inject(Restart(("n1",))))
        async with asyncio.timeout(5):
            await node.starting.wait()
            await fake_world.cluster_state()
        assert not injection.done()
        injection.cancel()

    fake_world.run(main())


def test_a_long_wait_is_explained_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def wait(seconds: float) -> None:
        with tasks.explain_delay("n1", lambda: "connection refused"):
            await asyncio.sleep(seconds)

    monkeypatch.setattr(tasks, "WARN_S", 0.05)
    simulated_time.run(wait(0))
    assert not caplog.messages
    simulated_time.run(wait(0.2))
    assert caplog.messages == ["n1 is still not ready after 0.05 s: connection refused"]


def test_a_forgotten_stream_does_not_hang_the_end_of_a_run_if_warnings_are_errors() -> None:
    program = """import asyncio, signal, socket; from sunder.harness.worlds.nodes.host_names import Loop
ours, theirs = socket.socketpair(); signal.alarm(60)
with asyncio.Runner(loop_factory=Loop) as runner: streams = runner.run(asyncio.open_connection(sock=ours))"""
    ended = python("-W", "error", "-c", program, at=ROOT)
    assert ended.returncode == 1 and "ResourceWarning: unclosed resource" in ended.stderr
