"""At the end of a run, every node that clients use must serve them again, and shows its data."""

from collections.abc import Awaitable, Callable
from typing import Any, ClassVar

import pytest
from building import open_cluster, open_run
from run_ends import read_final_state, recover
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.cluster.patience import CLUSTER
from sunder.history.cluster_state import EXITED
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.nemeses.schedule import Schedule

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


class Client(sunder.Client):
    """Calls `answer` with its node and the key for each read."""

    timeout_seconds = 0
    answer: ClassVar[Callable[[str, str], Awaitable[None]]]

    async def open(self, node: sunder.Node) -> None:
        self.node = node.name

    async def read(self, key: str) -> None:
        await type(self).answer(self.node, key)

    async def cas(self, key: str, old: Any, new: Any) -> None: ...


class Toy(sunder.Database):
    client = Client
    timing = sunder.Timing(last_read_seconds=10)

    async def formed(self, cluster: sunder.Cluster) -> bool:
        return True


def prepare(
    world: VirtualWorld,
    database: type[Toy] = Toy,
    keys: Any = "xy",
    answer: Any = None,
    workload: str = "register",
) -> Any:
    """Returns a run of these keys. By default, n2 refuses the first read of each key."""
    refused = set[str]()

    async def refuse_once(node: str, key: str) -> None:
        if node == "n2" and key not in refused:
            refused.add(key)
            raise sunder.Definite("not now")

    Client.answer = answer or refuse_once
    schedule = Schedule(keys=tuple(keys)) if keys else None
    return open_run(open_cluster(database(), world, workload, schedule=schedule, recovery_time_seconds=5))


class Uncompared(Toy):
    replication = sunder.Replication(read_every_node=False)


def recorded(run: Any) -> History:
    return read_journal(run.session.journal.bytes())


@pytest.mark.parametrize(
    ("back_s", "reason", "waited_s", "away"),
    [(0, "", 3, 0), (40, "no answer", 41, 0), (100, "no answer", 60, 1), (100, EXITED, 3, 1)],
    ids=["there", "late", "too late", "exited"],
)
def test_the_recovery_waits_for_every_node_that_can_come_back(
    back_s: float, reason: str, waited_s: float, away: int
) -> None:
    world = SlowWorld(back_s, reason)
    run = prepare(world, Uncompared)
    world.run(recover(run))
    assert world.now_ns() / SECOND == pytest.approx(waited_s, abs=1)
    assert [each.value for each in recorded(run).select_observations("absent")] == [{"n2": reason}] * away


def test_the_recovery_waits_for_a_supporting_node(monkeypatch: pytest.MonkeyPatch) -> None:
    class Proxied(SlowWorld):
        async def absent(self) -> dict[str, str]:
            return {"proxy": "no answer"} if await super().absent() else {}

    run = prepare(Proxied(40), Uncompared)
    monkeypatch.setattr(sunder.Test, "supporting_nodes", ("proxy",))
    run.session.world.run(recover(run))
    assert run.session.world.now_ns() / SECOND == pytest.approx(41, abs=1)


@pytest.mark.parametrize(("back_s", "end_s"), [(0, 60), (55, 85)])
def test_the_time_for_the_last_reads_counts_from_the_end_of_a_slow_restart(back_s: int, end_s: int) -> None:
    class Usual(Uncompared):
        timing = sunder.Timing(last_read_seconds=30)

    run = prepare(SlowWorld(back_s), Usual)
    run.cluster.patience.give_up(0, CLUSTER)
    run.session.world.run(recover(run))
    limit_ns = run.cluster.patience.find_limit_ns(100 * SECOND, CLUSTER)
    assert (run.session.world.now_ns() + limit_ns) / SECOND == pytest.approx(end_s, abs=1)


def test_the_recovery_does_not_wait_if_all_nodes_have_exited() -> None:
    class Crashed(SlowWorld):
        async def absent(self) -> dict[str, str]:
            return dict.fromkeys(self.nodes, EXITED)

    class Unformed(Uncompared):
        async def formed(self, cluster: sunder.Cluster) -> bool:
            return False

    run = prepare(Crashed(0), Unformed)
    run.session.world.run(recover(run))
    assert run.session.world.now_ns() < 5 * SECOND
    assert [each.value for each in recorded(run).select_observations("absent")] == [
        dict.fromkeys(run.session.world.nodes, EXITED)
    ]


def test_the_recovery_uses_the_new_key_only_once() -> None:
    run = prepare(UnsteadyWorld(0), Uncompared, keys=(), workload="set")
    run.session.world.run(recover(run))
    added = [o.invoke.value for o in recorded(run).client if o.f == "add"]
    assert added
    assert len(added) == len({*added})


def test_a_node_that_answers_no_read_does_not_delay_the_end_for_each_key() -> None:
    world = SlowWorld(0)

    async def silent(node: str, _key: str) -> None:
        if node == "n2":
            await world.sleep(5 * SECOND)
            raise sunder.Indefinite("no answer")

    run = prepare(world, keys=[*map(str, range(100))], answer=silent)
    world.run(read_final_state(run))
    assert world.now_ns() <= 30 * SECOND
    assert {o.key for o in recorded(run).client if o.type == "ok"} == {*run.test.schedule.keys}


def test_every_key_is_read_through_every_node_that_clients_use() -> None:
    run = prepare(SlowWorld(0))
    run.session.world.run(read_final_state(run))
    reads = [(o.key, o.node, o.type) for o in recorded(run).client]
    assert {(key, node) for key, node, _ in reads} == {
        (key, node) for key in "xy" for node in run.session.world.nodes
    }
    assert [key for key, _, kind in reads if kind == "ok"].count("x") == 3


def test_replicas_that_clients_never_use_are_not_read() -> None:
    run = prepare(SlowWorld(0), Uncompared)
    run.session.world.run(read_final_state(run))
    assert len(recorded(run).client) == 2


def test_the_final_reads_of_a_node_run_at_the_same_time() -> None:
    world = VirtualWorld()

    run = prepare(world, keys=[f"k{i}" for i in range(80)], answer=lambda _node, _key: world.sleep(SECOND))
    world.run(read_final_state(run))
    read = [(o.node, o.key) for o in recorded(run).client if o.type == "ok"]
    assert len(read) == len({*read}) == 240
    assert world.now_ns() <= 12 * SECOND
