"""The nemesis finds the primary replicas that a fault is aimed at, and refuses to destroy too many copies."""

from collections.abc import Sequence
from typing import Any, cast

import pytest
from building import open_cluster, open_run
from scenes import scene
from sim_toy import in_simulator, world
from virtual_world import VirtualWorld

import sunder
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.nemesis.targets import Targets
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.history.generator import draws
from sunder.history.journal import MemoryJournal
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.fault import (
    Action,
    Disruption,
    Kill,
    Partition,
    Pause,
    Quiesce,
    Restart,
    Rot,
    Skew,
    SlowFsync,
    Wipe,
)
from sunder.nemeses.partition import block_links
from sunder.nemeses.plan import undo
from sunder.nemeses.schedule import Schedule, TimedFault
from sunder.nemeses.target import LAST, LEADER, nodes_in

K = "primaries of k"


class Toy(sunder.Database):
    """Keeps two copies of each key."""

    client = sunder.Client
    replication = sunder.Replication(converges=True)


def nemesis_of(w: SimWorld, **more: Any) -> Nemesis:
    """The replicas agree only after the second wait."""
    cluster, recorder = open_cluster(Toy(), w, **more), Recorder(MemoryJournal(Header()), w.now_ns)
    nemesis, left = (
        Nemesis(cluster, sunder.Inspector(cluster, recorder), recorder, draws(0), ()),
        [{"ranges": ["0-1"]}, {}],
    )

    async def await_repairs() -> dict[str, Any]:
        return left.pop(0)

    nemesis.await_repairs = await_repairs
    return nemesis


async def done(nemesis: Nemesis, fault: Action) -> tuple[Op, Op]:
    """Injects a fault. Returns its invocation and its completion."""
    asked = nemesis.prepare(Op(NEMESIS, "invoke", "inject", None, fault))
    return asked, await nemesis.invoke(asked)


@scene(in_simulator)
async def test_a_fault_aimed_at_a_key_is_recorded_with_its_nodes_and_healed_there(w: SimWorld) -> None:
    nemesis = nemesis_of(w)
    targets = nemesis.targets
    targets.replicas = {K: ("n1", "n3")}
    asked, hit = await done(nemesis, Kill((K,)))
    assert (asked.f, asked.value.nodes, asked.meta["family"]) == ("kill", ("n1", "n3"), "kill")
    assert hit.value.verified
    targets.replicas[K] = ("n2",)  # the primary replicas change before the heal
    asked, healed = await done(nemesis, Restart((K,)))
    assert (asked.f, asked.value.nodes) == ("restart", ("n1", "n3"))
    assert healed.value.verified
    cut, _ = await done(nemesis, Partition("isolate", block_links("isolate", w.nodes, (K,))))
    assert set(cut.value.blocked) == {("n1", "n2"), ("n2", "n1"), ("n2", "n3"), ("n3", "n2")}


@scene(in_simulator)
async def test_overlapping_faults_aimed_at_one_key_heal_their_own_nodes(w: SimWorld) -> None:
    nemesis = nemesis_of(w)
    targets = nemesis.targets
    targets.replicas = {K: ("n1",)}
    await done(nemesis, Kill((K,)))
    targets.replicas[K] = ("n2",)
    await done(nemesis, Kill((K,)))
    del targets.replicas[K]
    await done(nemesis, Kill((K,)))  # the primary replicas of K are unknown
    healed = [(await done(nemesis, Restart((K,))))[0] for _ in range(3)]
    assert [getattr(op.value, "nodes", None) for op in healed] == [("n1",), ("n2",), (K,)]


@scene(in_simulator)
async def test_a_fault_aimed_at_an_unknown_key_is_refused(w: SimWorld) -> None:
    asked, missed = await done(nemesis_of(w), Kill((K,)))
    assert asked.meta == {"family": "kill"}, "it counts as a kill that did not bite"
    assert missed.type == "fail"
    over, _ = await done(nemesis_of(w), Restart((K,)))
    assert over.meta == {"family": "kill", "heal": True}
    assert missed.error == "no node has reported the primaries of k yet"
    assert (await w.inject(Kill(("n1",)))).verified  # verified only if n1 was still running


@pytest.mark.parametrize(
    ("leader", "fault", "hit", "aim"),
    [
        ("n3", Kill(("leader",)), Kill(("n3",)), "leader"),
        ("n3", Kill(("leader", "n1", "n2")), Kill(("n3", "n1", "n2")), "leader"),
        ("n1", Kill(("leader", "n1", "n2")), Kill(("n1", "n3", "n2")), "leader"),
        ("n2", Skew({"leader": 5}), Skew({"n2": 5}), "leader"),
        ("", Kill(("leader", "n1", "n2")), Kill(("n3", "n1", "n2")), "leader, which was unknown"),
        ("n2", Pause(("minority with leader",)), Pause(("n2",)), "minority with leader"),
        ("n2", Pause(("majority without leader",)), Pause(("n1", "n3")), "majority without leader"),
        ("n1", Pause(("majority with leader", "n2")), Pause(("n1", "n2", "n3")), "majority with leader"),
        ("n1", Pause(("majority with leader", "n3")), Pause(("n1", "n2", "n3")), "majority with leader"),
        ("n1", Pause(("majority with leader", "n1")), Pause(("n1", "n2", "n3")), "majority with leader"),
        ("n1", Kill(("follower", "leader")), Kill(("n2", "n1")), "follower, leader"),
        ("n2", Pause(("last to answer",)), Pause(("n1",)), "last to answer"),
    ],
)
def test_a_fault_aimed_at_the_leader_is_recorded_with_its_node(
    leader: str, fault: Disruption, hit: Action, aim: str
) -> None:
    w = world()
    targets = Targets(w, draws(1), cast("Any", None), single={LEADER: lambda: leader, LAST: lambda: "n1"})
    found, said = targets.resolve(fault)
    if isinstance(found, Pause):
        found = Pause(tuple(sorted(found.nodes)))
    assert (found, said) == (hit, aim)
    assert set(nodes_in(targets.resolve(undo(fault))[0])) <= set(nodes_in(found)), "another node was healed"


@scene(in_simulator)
async def test_destructive_faults_beyond_the_budget_wait_until_all_replicas_agree(w: SimWorld) -> None:
    nemesis = nemesis_of(w)
    ended: dict[str, str] = {}
    faults: tuple[tuple[str, Action], ...] = (
        ("first", Wipe(("n1",))),
        ("again", Rot(("n1",), 1)),
        ("slow", SlowFsync(("n2",), 5)),
        ("other", Wipe(("n2",))),
        ("not yet", Quiesce()),
        ("still", Rot(("n2",), 1)),
        ("now", Quiesce()),
        ("then", Wipe(("n2",))),
    )
    for name, fault in faults:
        _, op = await done(nemesis, fault)
        ended[name] = op.type
        if op.type == "fail":
            assert op.error is not None
            assert op.error.startswith(
                "too many nodes could lose acknowledged writes before all replicas agree again (n1, n2;"
            )
        await w.inject(Restart(w.nodes))
    assert {name for name, type in ended.items() if type == "fail"} == {"other", "still"}
    assert (await w.inject(Kill(("n2",)))).verified


@scene(in_simulator)
async def test_without_a_limit_nothing_is_refused(w: SimWorld) -> None:
    nemesis = nemesis_of(w, unrestricted=True)
    for node in w.nodes:
        assert (await done(nemesis, Wipe((node,))))[1].type == "ok"


def test_a_fault_aimed_at_a_key_follows_it_to_its_newest_generation() -> None:
    asked: list[str] = []

    class Finder(sunder.Inspector):
        async def find_replicas(self, keys: Sequence[str]) -> dict[str, list[str]]:
            asked.extend(keys)
            return {key: ["n2"] for key in keys}

    planned = [TimedFault(0, Kill(("primaries of k0", "primaries of k1")))]
    parts = open_run(open_cluster(Toy(), VirtualWorld(), schedule=Schedule()))
    for process, key in enumerate(["k0", "k1-w0", "k1-w1"]):
        parts.session.recorder.invoke(Op(process, "invoke", "put", key, process))
    finder = Finder(parts.cluster, parts.session.recorder)
    targets = Targets(parts.session.world, draws(0), finder, planned, name_key=parts.keys.name_now)
    parts.session.world.run(targets.update())
    assert asked == ["k0", "k1-w1"]
    assert targets.replicas["primaries of k1"] == ("n2",)
