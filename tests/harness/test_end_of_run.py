"""At the end of a run, every node that clients use must serve them again, and shows its data."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
from virtual_world import VirtualWorld

from sunder.harness.run.final_reads import read_final_state
from sunder.harness.run.inspection import Inspector
from sunder.harness.run.recovery import recover
from sunder.harness.worlds.simulator.draws import Draws
from sunder.history.cluster_state import EXITED
from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder
from sunder.workloads import WORKLOADS
from sunder.workloads.workload import Options

SECOND = 1_000_000_000


class SlowWorld(VirtualWorld):
    """A world whose node n2 does not serve clients before the time `back_s`."""

    restart_ns = 60 * SECOND

    def __init__(self, back_s: float, reason: str = "no answer") -> None:
        super().__init__()
        self._back_s = back_s
        self._reason = reason

    async def absent(self) -> dict[str, str]:
        return {"n2": self._reason} if self.now_ns() < self._back_s * SECOND else {}


class UnsteadyWorld(SlowWorld):
    """A world whose node n2 stops serving clients after two seconds."""

    async def absent(self) -> dict[str, str]:
        return {"n2": "no answer"} if self.now_ns() > 2 * SECOND else {}


class Reader:
    """A client whose node n2 refuses the first read of each key."""

    refused: set[str]

    def __init__(self, node: str) -> None:
        self._node = node

    def prepare(self, op: Op) -> Op:
        return op

    async def invoke(self, op: Op, _recorder: Recorder) -> Op:
        if self._node == "n2" and op.key not in self.refused:
            self.refused.add(str(op.key))
            return op.complete_as("fail", error="not now")
        return op.complete_as("ok", 1)

    def close(self) -> None: ...


def session(
    world: VirtualWorld, *, asks_every_node: bool = True, guarantees: dict[str, Any] | None = None
) -> Any:
    async def recovered() -> bool:
        return True

    def client(_process: str, node: str, *_options: Options) -> Reader:
        return Reader(node)

    journal = MemoryJournal(
        Header(system="toy", workload="register", nodes=world.nodes, guarantees=guarantees or {})
    )
    recorder = Recorder(journal, world.now_ns)
    Reader.refused = set()
    return SimpleNamespace(
        world=world,
        recorder=recorder,
        journal=journal,
        inspector=Inspector({}, cast("Any", world), recorder),
        progress=None,
        client=client,
        nemesis=SimpleNamespace(record_state=recovered),
        system=SimpleNamespace(
            expected_exits=(),
            recovered=recovered,
            converges=False,
            asks_every_node=asks_every_node,
            compares_replicas=False,
            last_read_seconds=10,
            repairs_after_reads=False,
            exchange_interval_seconds=None,
        ),
        test=SimpleNamespace(
            recovery_ns=5 * SECOND,
            schedule=SimpleNamespace(keys=("x", "y")),
            workload=SimpleNamespace(final_f="read"),
            settings=SimpleNamespace(world="docker"),
        ),
    )


def recorded(session: Any) -> History:
    return read_journal(session.journal.bytes())


@pytest.mark.parametrize(
    ("back_s", "reason", "waited_s", "away"),
    [(0, "", 3, 0), (40, "no answer", 41, 0), (100, "no answer", 60, 1), (100, EXITED, 3, 1)],
    ids=["there", "late", "too late", "exited"],
)
def test_the_recovery_waits_for_every_node_that_can_come_back(
    back_s: float, reason: str, waited_s: float, away: int
) -> None:
    world = SlowWorld(back_s, reason)
    run = session(world)
    world.run(recover(run))
    assert world.now_ns() / SECOND == pytest.approx(waited_s, abs=1)
    assert [look.value for look in recorded(run).select_observations("absent")] == [{"n2": reason}] * away


def test_the_recovery_does_not_wait_if_all_nodes_have_exited() -> None:
    class Crashed(SlowWorld):
        async def absent(self) -> dict[str, str]:
            return dict.fromkeys(self.nodes, EXITED)

    async def never() -> bool:
        return False

    run = session(Crashed(0))
    run.system.recovered = never
    run.world.run(recover(run))
    assert run.world.now_ns() < 5 * SECOND
    assert [look.value for look in recorded(run).select_observations("absent")] == [
        dict.fromkeys(run.world.nodes, EXITED)
    ]


def test_the_recovery_uses_the_new_key_only_once() -> None:
    run = session(UnsteadyWorld(0))
    run.test.schedule, run.draw = None, Draws(0)
    run.test.workload, run.test.load = WORKLOADS["set"], Options()
    run.world.run(recover(run))
    added = [o.invoke.value for o in recorded(run).client if o.f == "add"]
    assert added
    assert len(added) == len({*added})


def test_a_node_that_answers_no_read_does_not_delay_the_end_for_each_key() -> None:
    world = SlowWorld(0)
    run = session(world)

    class Silent(Reader):
        async def invoke(self, op: Op, _recorder: Recorder) -> Op:
            if op.node != "n2":
                return op.complete_as("ok", 1)
            await world.sleep(5 * SECOND)
            return op.complete_as("info", error="no answer")

    def client(_process: str, node: str) -> Reader:
        return Silent(node)

    run.client = client
    run.test.schedule.keys = tuple(map(str, range(100)))
    world.run(read_final_state(run, ""))
    assert world.now_ns() <= 30 * SECOND
    assert {o.key for o in recorded(run).client if o.type == "ok"} == {*run.test.schedule.keys}


def test_every_key_is_read_through_every_node_that_clients_use() -> None:
    run = session(SlowWorld(0))
    run.world.run(read_final_state(run, ""))
    reads = [(o.key, o.node, o.type) for o in recorded(run).client]
    assert {(key, node) for key, node, _ in reads} == {
        (key, node) for key in "xy" for node in run.world.nodes
    }
    assert [key for key, _, kind in reads if kind == "ok"].count("x") == 3


def test_replicas_that_clients_never_use_are_not_read() -> None:
    run = session(SlowWorld(0), asks_every_node=False)
    run.world.run(read_final_state(run, ""))
    assert len(recorded(run).client) == 2


def test_the_final_reads_of_a_node_run_at_the_same_time() -> None:
    world = VirtualWorld()

    class Slow(Reader):
        async def invoke(self, op: Op, _recorder: Recorder) -> Op:
            await world.sleep(SECOND)
            return op.complete_as("ok", 1)

    run = session(world)
    run.client = lambda _process, node, *_options: Slow(node)
    run.test.schedule.keys = tuple(f"k{i}" for i in range(80))
    world.run(read_final_state(run, ""))
    read = [(o.node, o.key) for o in recorded(run).client if o.type == "ok"]
    assert len(read) == len({*read}) == 240
    assert world.now_ns() <= 12 * SECOND
