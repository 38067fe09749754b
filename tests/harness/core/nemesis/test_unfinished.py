"""Restarts and changes of the members may outlast their steps. Later faults wait for them only as long as they must."""

from itertools import product

import pytest
from building import open_cluster
from virtual_world import VirtualWorld

import sunder
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.nemesis.unfinished import SETTLE_NS_MAX, Unfinished
from sunder.harness.core.spec.running_world import Unsupported
from sunder.history.cluster_state import STARTING
from sunder.history.generator import NEVER
from sunder.nemeses import fault as f
from sunder.nemeses.membership import TOO_FEW, RingFault

N1, N2, BOTH = ("n1",), ("n2",), ("n1", "n2")
SETTLE, END, SKEW = f.SettleRing(), f.EndCustom(N1, "quota"), f.Skew({"n1": 5})
CHANGED = f.Evidence(True, "changed", 0, 0)


class Scene(VirtualWorld):
    """The `slow` nodes never finish starting. A change of the members takes 100 ns, and ends with `change`."""

    def __init__(self, change: f.Evidence | None = CHANGED, *, overlaps: bool = True) -> None:
        super().__init__()
        self.slow: tuple[str, ...] | None = ()
        self.patience_ns, self.waits, self.changes = NEVER, list[tuple[list[str], int]](), 0
        scene = self

        class Members(sunder.Membership):
            async def change_members(self, cluster: sunder.Cluster, _: RingFault) -> f.Evidence:
                scene.changes += 1
                await scene.sleep(100)
                if change is None:
                    raise NodeProblem("n1 does not join")
                return change

        class Toy(sunder.Database):
            client, membership = sunder.Client, Members()

        self.work = Unfinished(open_cluster(Toy(), self), lambda: self.patience_ns, lambda: overlaps)

    async def inject(self, fault: f.Action, until_ns: int = 0) -> f.Evidence:
        assert isinstance(fault, f.Restart)
        self.waits.append((sorted(fault.nodes), until_ns))
        if self.slow is None:
            raise NodeProblem("n1 does not start")
        return f.Evidence(
            True, "", 0, 0, after={n: STARTING if n in self.slow else "up" for n in fault.nodes}
        )


def test_a_restart_waits_until_the_earlier_limit_and_remembers_the_nodes_that_are_still_starting() -> None:
    async def check(w: Scene, slow: tuple[str, ...], until_ns: int) -> None:
        w.slow, w.patience_ns = BOTH, 5
        await w.work.restart(f.Restart(BOTH), until_ns)
        w.slow = slow
        await w.work.restart(f.Restart(N1))
        assert w.work and w.work.concerns(f.Pause(N1)) and not w.work.concerns(SKEW)
        w.slow = ()
        await w.work.await_nodes(3)
        await w.work.await_nodes()
        assert w.waits == [([*BOTH], min(5, until_ns)), ([*N1], 5), ([*slow, "n2"], 3)]
        assert not (w.work or w.work.concerns(f.Pause(N1)))

    for slow, until_ns in product(((), N1), (4, 6)):
        (w := Scene()).run(check(w, slow, until_ns))


@pytest.mark.parametrize(("slow", "hit", "is_left"), [(BOTH, N1, True), (N1, N1, False), (None, N1, False)])
def test_a_fault_waits_for_starting_nodes_and_forgets_those_that_it_takes_or_that_fail(
    slow: tuple[str, ...] | None, hit: tuple[str, ...], is_left: bool
) -> None:
    async def check(w: Scene) -> None:
        w.slow = BOTH
        await w.work.restart(f.Restart(BOTH))
        w.slow = slow
        await w.work.make_room_for(f.Kill(hit))
        assert (w.waits, bool(w.work)) == ([([*BOTH], NEVER)] * 2, is_left)

    (w := Scene()).run(check(w))


def test_nodes_come_back_by_themselves_only_after_an_instant_fault_of_their_processes() -> None:
    for family, instant in product(("kill", "clock"), (True, False)):
        (work := Scene().work).expect_restart(f.Custom(N1, family, instant=instant))
        assert bool(work) is (family == "kill" and instant)


@pytest.mark.parametrize("patience_ns", [NEVER, 200, 50])
def test_a_change_is_repeated_if_it_lacked_a_majority_or_another_fault_may_have_spoilt_it(
    patience_ns: int,
) -> None:
    async def check(w: Scene, change: f.Evidence, is_repeated: bool) -> None:
        w.work.repeat_later(SETTLE)
        w.work.repeat_later(END)
        await w.sleep(7)
        w.slow = N1
        await w.work.restart(f.Restart(N1))
        w.slow, w.patience_ns = (), patience_ns
        evidence = await w.work.settle(SETTLE)
        assert w.waits[1:] == [([*N1], min(patience_ns, 7 + SETTLE_NS_MAX))]
        if patience_ns < 100:
            assert (evidence, w.work.take_failed_heals()) == (
                f.Evidence(False, "the changes continue", 7, 50),
                [],
            )
            await w.work.await_changes(NEVER)
        else:
            assert evidence == change
        assert w.now_ns() == 107 and w.work.concerns(SKEW)
        assert w.work.take_failed_heals() == ([END, SETTLE] if is_repeated else [END])
        assert not w.work.concerns(SKEW)

    for verified, refused, overlaps in product((True, False), (TOO_FEW, "busy"), (True, False)):
        change = f.Evidence(verified, "", 0, 0, after={"refused": refused})
        w = Scene(change, overlaps=overlaps)
        w.run(check(w, change, refused == TOO_FEW or (overlaps and not verified)))


@pytest.mark.parametrize("change", [CHANGED, None])
def test_a_change_that_continues_delays_faults_and_keeps_other_changes_out(change: f.Evidence | None) -> None:
    async def check(w: Scene) -> None:
        w.patience_ns = 10
        await w.work.settle(SETTLE)
        assert w.work and w.work.concerns(SKEW)
        w.patience_ns = 20
        assert await w.work.settle(SETTLE) == f.Evidence(False, "the changes continue", 20, 20)
        w.patience_ns = 30
        await w.work.make_room_for(f.Kill(N1))
        w.patience_ns = 5
        with pytest.raises(Unsupported, match="an earlier change"):
            await w.work.make_room_for(f.Leave("n1"))
        assert w.now_ns() == 30
        w.patience_ns = NEVER
        await w.work.make_room_for(f.Leave("n1"))
        assert (w.now_ns(), w.changes, bool(w.work)) == (100, 1, False)

    (w := Scene(change)).run(check(w))
