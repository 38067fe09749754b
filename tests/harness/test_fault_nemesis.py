"""The nemesis finds the home replicas that a fault is aimed at, and refuses to destroy too many copies."""

from __future__ import annotations

from typing import Any, cast

import pytest
from scenes import scene
from sim_toy import in_simulator, world

from sunder.harness.run.nemesis import Budget, FaultNemesis
from sunder.harness.run.targets import Targets
from sunder.harness.worlds.simulator.world import SimWorld
from sunder.history.generator import draws
from sunder.history.journal import MemoryJournal
from sunder.history.op import NEMESIS, Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses.fault import (
    Disruption,
    Fault,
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
from sunder.nemeses.target import LAST, LEADER, nodes_in

K = "primaries of k"


async def done(nemesis: FaultNemesis, fault: Fault) -> tuple[Op, Op]:
    """Injects a fault. Returns its invocation and its completion."""
    asked = nemesis.prepare(Op(NEMESIS, "invoke", "strike", None, fault))
    return asked, await nemesis.invoke(asked)


@scene(in_simulator)
async def test_a_fault_aimed_at_a_key_is_recorded_with_its_nodes_and_healed_there(w: SimWorld) -> None:
    targets = Targets(w, draws(0))
    targets.homes = {K: ("n1", "n3")}
    nemesis = FaultNemesis(w, targets)
    asked, hit = await done(nemesis, Kill((K,)))
    assert (asked.f, asked.value.nodes, asked.meta["family"]) == ("kill", ("n1", "n3"), "kill")
    assert hit.value.verified
    targets.homes[K] = ("n2",)  # the home replicas change before the heal
    asked, healed = await done(nemesis, Restart((K,)))
    assert (asked.f, asked.value.nodes) == ("restart", ("n1", "n3"))
    assert healed.value.verified
    cut, _ = await done(nemesis, Partition("isolate", block_links("isolate", w.nodes, (K,))))
    assert set(cut.value.blocked) == {("n1", "n2"), ("n2", "n1"), ("n2", "n3"), ("n3", "n2")}


@scene(in_simulator)
async def test_overlapping_faults_aimed_at_one_key_heal_their_own_nodes(w: SimWorld) -> None:
    targets = Targets(w, draws(0))
    targets.homes = {K: ("n1",)}
    nemesis = FaultNemesis(w, targets)
    await done(nemesis, Kill((K,)))
    targets.homes[K] = ("n2",)
    await done(nemesis, Kill((K,)))
    del targets.homes[K]
    await done(nemesis, Kill((K,)))  # the home replicas of K are unknown
    healed = [(await done(nemesis, Restart((K,))))[0] for _ in range(3)]
    assert [getattr(op.value, "nodes", None) for op in healed] == [("n1",), ("n2",), (K,)]


@scene(in_simulator)
async def test_a_fault_aimed_at_an_unknown_key_is_refused(w: SimWorld) -> None:
    asked, missed = await done(FaultNemesis(w, Targets(w, draws(0))), Kill((K,)))
    assert asked.meta == {"family": "kill"}, "it counts as a kill that did not bite"
    assert missed.type == "fail"
    over, _ = await done(FaultNemesis(w, Targets(w, draws(0))), Restart((K,)))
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
        ("n1", Kill(("follower", "leader")), Kill(("n2", "n1")), "follower, leader"),
        ("n2", Pause(("last to answer",)), Pause(("n1",)), "last to answer"),
    ],
)
def test_a_fault_aimed_at_the_leader_is_recorded_with_its_node(
    leader: str, fault: Disruption, hit: Fault, aim: str
) -> None:
    w = world()
    targets = Targets(w, draws(1), single={LEADER: lambda: leader, LAST: lambda: "n1"})
    found, said = targets.resolve(fault)
    if isinstance(found, Pause):
        found = Pause(tuple(sorted(found.nodes)))
    assert (found, said) == (hit, aim)
    assert set(nodes_in(targets.resolve(undo(fault))[0])) <= set(nodes_in(found)), "another node was healed"


def test_an_isolated_leader_is_healed_after_another_was_elected() -> None:
    w = world()
    leaders = ["n2", "n1"]
    targets = Targets(w, draws(1), single={LEADER: lambda: leaders.pop(0)})
    cut = Partition("isolate", block_links("isolate", w.nodes, ("leader",)))
    found, _ = targets.resolve(cut)
    assert isinstance(found, Partition)
    assert set(found.blocked) == {("n1", "n2"), ("n2", "n1"), ("n2", "n3"), ("n3", "n2")}
    second, _ = targets.resolve(Kill(("leader",)))
    assert second == Kill(("n1",))
    assert targets.resolve(Restart(("leader",)))[0] == Restart(("n1",))


class Replicas:
    """Answers in turn whether all replicas agree."""

    def __init__(self, *agree: bool) -> None:
        self.answers = list(agree)

    async def outstanding(self, _limit_ns: int) -> dict[str, object]:
        return {"ranges": [] if self.answers.pop(0) else ["0-1"]}


@scene(in_simulator)
async def test_destructive_faults_beyond_the_budget_wait_until_all_replicas_agree(w: SimWorld) -> None:
    nemesis = FaultNemesis(
        w,
        Targets(w, draws(0)),
        recorder=Recorder(MemoryJournal(Header()), w.now_ns),
        budget=Budget(1),
        inspector=cast("Any", Replicas(False, True)),
    )
    ended: dict[str, str] = {}
    faults: tuple[tuple[str, Fault], ...] = (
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
    nemesis = FaultNemesis(w, Targets(w, draws(0)))
    for node in w.nodes:
        assert (await done(nemesis, Wipe((node,))))[1].type == "ok"
