"""What the nemesis does around each step, and the steps that it adds to its plan. A script stands for the world."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import product
from typing import Any, cast

import pytest
from building import StandIn, open_cluster
from virtual_world import VirtualWorld

import sunder
from sunder.checkers.health.faults import UNAIMED
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.kinds import choose_kind
from sunder.harness.core.nemesis import nemesis as module
from sunder.harness.core.nemesis.survivors import Survivors
from sunder.harness.core.nemesis.targets import UPDATE_EVERY_NS, Targets
from sunder.harness.core.spec.running_world import ON_INJECTED, Unsupported
from sunder.history.cluster_state import EXITED, STARTING
from sunder.history.generator import NEVER, SECOND, draws
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import BACKUP, ENDED_EARLY, LEFT_OUT, MAINTENANCE, NEMESIS, Header, Op
from sunder.history.recorder import Recorder
from sunder.nemeses import custom
from sunder.nemeses import fault as f
from sunder.nemeses.harm import HARM, Harm
from sunder.nemeses.schedule import LEFT_STARTING, LOOKAHEAD, TimedFault
from sunder.nemeses.target import FOLLOWER, LAST, LEADER, RECEIVER, SENDER, VICTIM, nodes_in

NODES = ("n1", "n2", "n3", "n4", "n5")
N1, N2, BOTH = NODES[:1], NODES[1:2], NODES[:2]
CUT, HEAL = f.Partition("", (("n1", "n2"), ("n1", "n3"))), f.HealPartition()
QUOTA, END_QUOTA = f.Custom(BOTH, "quota"), f.EndCustom(BOTH, "quota")


class Scene(VirtualWorld):
    """Each injection takes 10 ns. `answers` has what the next steps of each kind find, or the error that they raise."""

    def __init__(self, *planned: TimedFault, copies: int = 3, **more: Any) -> None:
        super().__init__(NODES)
        self.answers: dict[type, list[dict[str, Any] | Exception]] = {}
        self.calls: list[tuple[f.Action, int, int]] = []
        """Each injected step, its time, and the time until which it may wait."""
        self.away: dict[str, str] = {}
        self.owed: list[str] = []
        scene = self

        class Members(sunder.Membership):
            async def change_members(self, cluster: Any, change: Any) -> f.Evidence:
                evidence = await scene.inject(change)
                cluster.unusable.update(evidence.after.get("lost", ()))
                return evidence

        class Toy(sunder.Database):
            client, membership = sunder.Client, Members()
            replication = sunder.Replication(converges=True, copies_min=copies)
            tolerance = sunder.Tolerance(protected=("n5",), needs_restart=("disk-full",))

        self.journal, self.cluster = MemoryJournal(Header()), open_cluster(Toy(), self, **more)
        self.recorder = Recorder(self.journal, self.now_ns)
        self.nemesis = choose_kind(self.cluster.test).nemesis_class(
            self.cluster, sunder.Inspector(self.cluster, self.recorder), self.recorder, draws(0), planned
        )
        self.nemesis.await_repairs = self.await_repairs

    async def await_repairs(self) -> dict[str, object]:
        return {"ranges": self.owed} if self.owed else {}

    async def absent(self) -> dict[str, str]:
        return self.away

    async def inject(self, fault: f.Action, until_ns: int = NEVER) -> f.Evidence:
        self.calls.append((fault, self.now_ns(), until_ns))
        await self.sleep(10)
        ON_INJECTED.get()()
        after = (self.answers.get(type(fault)) or [{}]).pop(0)
        if isinstance(after, Exception):
            raise after
        return f.Evidence(custom.UNHEALED not in after, "", self.now_ns(), self.now_ns(), {}, after)

    async def perform(self, *steps: f.Action) -> Op:
        """Returns the completion of the last step."""
        for step in steps:
            asked = self.recorder.invoke(self.nemesis.prepare(Op(NEMESIS, "invoke", "inject", None, step)))
            self.recorder.complete(done := await self.nemesis.invoke(asked))
        return done

    def play(self, *steps: f.Action, then: Callable[[], Awaitable[Any]] | None = None) -> Any:
        async def play_all() -> Any:
            done = await self.perform(*steps) if steps else None
            await self.nemesis.probes.idle()
            return await then() if then else done

        return self.run(play_all())

    @property
    def injected(self) -> list[f.Action]:
        return [step for step, _, _ in self.calls]

    @property
    def events(self) -> list[Op]:
        return [*read_journal(self.journal.bytes()).events]


@pytest.fixture(autouse=True)
def _script_custom_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "inject_custom", lambda fault, cluster: cluster.world.inject(fault))
    monkeypatch.setitem(f.FAMILY, "quota", custom.family("quota", "", {}, instant=False))
    monkeypatch.setitem(f.FAMILY, "evict", custom.family("evict", "", {}, "processes", instant=True))


def use_families(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    monkeypatch.setattr(sunder.Test, "families", names)


def unhealed(*nodes: str, **seen: str) -> dict[str, Any]:
    return {custom.UNHEALED: [*nodes], **seen}


@pytest.mark.parametrize("dense", [False, True])
def test_each_target_stands_for_its_own_node_and_a_heal_is_predicted_where_its_fault_was(
    monkeypatch: pytest.MonkeyPatch, dense: bool
) -> None:
    monkeypatch.setattr(RunningCluster, "leader_name", "n1")
    w = Scene(dense=dense)
    nemesis = w.nemesis
    w.play(CUT, f.Pause((FOLLOWER,)), f.Skew({"n2": 5}))
    w.recorder.answered, nemesis.effects.last_message = "n3", ("n4", "n5")
    leader = "" if dense else "n1"  # it is cut off
    meant = {LEADER: leader, VICTIM: "n2", LAST: "n3", SENDER: "n4", RECEIVER: "n5", "n3": "n3", "zk": ""}
    assert {name: nemesis.predict_victim(f.Kill((name,))) for name in meant} == meant
    heals = (HEAL, f.Resume((FOLLOWER,)), f.ResetClocks(), f.RestoreLinks())
    assert [*map(nemesis.predict_victim, heals)] == ["n1", nodes_in(w.injected[1])[0], "n2", ""]
    assert [*nemesis.targets.hit_order()] == (nemesis.effects.hit_order if dense else [])


def test_a_group_hits_the_predicted_node_and_prefers_those_that_no_fault_has_hit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sizes = {FOLLOWER: 1, "minority without leader": 2, "majority without leader": 3}
    sizes |= {"minority with leader": 2, "majority with leader": 3}
    targets = Scene(dense=True).nemesis.targets
    for leader, hit, (group, size) in product(("n1", ""), ([], ["n3", "zk", "n2"]), sizes.items()):
        monkeypatch.setattr(RunningCluster, "leader_name", leader)
        targets.hit_order = lambda hit=hit: hit
        predicted = targets.predict(f.Kill((group,)))
        chosen = nodes_in(targets.resolve(f.Kill((group,)))[0])
        assert (chosen[0], len(chosen)) == (predicted, size)
        assert not leader or (leader in chosen) is (" with " in group)
        if hit:
            assert {*chosen} & {*hit} == ({"n3"} if leader and group == "majority without leader" else set())


def test_a_step_is_recorded_with_its_aim_and_only_some_worlds_record_its_lookahead(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(RunningCluster, "leader_name", "n2")
    for records in (False, True):
        monkeypatch.setattr(StandIn, "pacing", StandIn.pacing._replace(records_timing=records))
        w = Scene(TimedFault(0, kill := f.Kill((LEADER,))), TimedFault(70, f.Settle()), TimedFault(80, CUT))
        w.play(kill)
        settle = w.nemesis.begin_settle()
        more = {LOOKAHEAD: {"gap_ns": 70}, LEADER: "n2"} if records else {}
        assert w.events[0].meta == {"family": "kill", "aim": LEADER, **more}
        assert settle.meta.get(LOOKAHEAD) == ({"has_more": True} if records else None)
        w.nemesis.end_settle(settle, f.Evidence(True, "", 0, 0))
        assert (w.events[-1].type, w.nemesis.effects.victims, w.nemesis.plan.is_settling) == ("ok", [], False)


@pytest.mark.parametrize("is_closed", [False, True])
def test_planned_steps_keep_their_length_and_their_limits_until_the_plan_ends(is_closed: bool) -> None:
    steps = {2: f.Pause(N1), 5: f.Resume(N1), 100: f.Restart(N2), 300: CUT}
    w = Scene(*(TimedFault(*each) for each in steps.items()))
    if is_closed:
        w.nemesis.close()
    w.play(*[*steps.values()][:3])
    # The pause is 8 ns late, and lasts 3 ns. The restart may wait as long as the plan leaves until the partition.
    times = [(0, NEVER), (10, NEVER), (20, NEVER)] if is_closed else [(0, 3), (13, NEVER), (23, 223)]
    assert [call[1:] for call in w.calls] == times


@pytest.mark.parametrize(
    ("step", "waits"),
    [
        (f.Pause(N2), True),
        (f.Leave("n2"), True),
        (END_QUOTA, True),
        (f.SettleRing(), True),
        (CUT, False),
        (QUOTA, False),
    ],
)
@pytest.mark.parametrize("first", [f.Restart(N1), f.Custom(N1, "evict", instant=True)])
def test_only_steps_that_need_the_nodes_wait_for_those_that_start(
    first: f.Action, step: f.Action, waits: bool
) -> None:
    w = Scene()
    w.answers[type(first)] = [{"n1": STARTING}]
    done = w.play(first, step)
    assert w.injected == ([first, f.Restart(N1), step] if waits else [first, step])
    assert done.meta.get(LEFT_STARTING, False) is not waits


def test_only_a_restore_waits_for_a_change_of_the_members() -> None:
    for family in (BACKUP, "quota"):
        w = Scene(TimedFault(0, f.SettleRing()), TimedFault(4, end := f.EndCustom(N1, family)))
        w.play(f.SettleRing(), end)
        assert w.calls[1][:2] == (end, 10 if family == BACKUP else 4)


@pytest.mark.parametrize(
    ("later", "is_repeated"),
    [
        ([HEAL], True),
        ([CUT], False),
        ([f.SettleRing()], False),
        ([f.EndCustom(N1, "other")], False),
        ([f.Custom(N1, "quota"), HEAL], True),
        ([f.Custom(N2, "quota"), HEAL], False),
    ],
)
def test_a_heal_that_failed_is_repeated_after_another_heal_unless_its_fault_is_back(
    later: list[f.Action], is_repeated: bool
) -> None:
    w = Scene()
    w.answers[f.EndCustom] = [unhealed("n2")]
    w.play(QUOTA, END_QUOTA, *later)
    assert w.injected[2:] == ([*later, f.EndCustom(N2, "quota")] if is_repeated else later)


def test_the_final_heals_reach_only_what_is_broken_and_end_the_network_faults_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_families(monkeypatch, "kill", "pause", "partition", "quota")
    w = Scene()
    w.play(QUOTA, f.Kill(("n3", "n2", "n1")), CUT, f.Restart(N2), then=w.nemesis.heal_all)
    assert w.injected[4:] == [HEAL, f.Restart(("n1", "n3")), END_QUOTA]
    for family, restarts in [("kill", True), ("disk-full", True), ("pause", False)]:
        use_families(monkeypatch, family)
        assert w.nemesis.restarts_nodes is restarts


@pytest.mark.parametrize(
    ("answers", "limit_ns", "repeats"),
    [
        ([unhealed(*BOTH), unhealed("n2")], SECOND, [BOTH, N2]),
        ([unhealed(*BOTH, n1=custom.DEAD)], SECOND, [N2]),
        ([unhealed("n1", n1=custom.DEAD)], SECOND, []),
        ([unhealed("n1")] * 9, SECOND + 30, [N1] * 3),
        ([unhealed("n1")] * 9, 0, [N1]),
    ],
)
def test_a_final_heal_is_repeated_on_live_nodes_at_least_once_and_until_its_time_is_up(
    monkeypatch: pytest.MonkeyPatch, answers: list[Any], limit_ns: int, repeats: list[tuple[str, ...]]
) -> None:
    use_families(monkeypatch, "quota")
    monkeypatch.setattr(module, "HEAL_NS_MAX", limit_ns)
    w = Scene()
    w.answers[f.EndCustom] = [*answers]
    w.play(QUOTA, then=w.nemesis.heal_all)
    assert w.injected[1:] == [f.EndCustom(nodes, "quota") for nodes in (BOTH, *repeats)]


def test_nodes_that_have_exited_are_started_like_the_end_of_a_fault() -> None:
    for nodes, injected, ended_ns in [((), [], 0), (N1, [f.Restart(N1)], 10)]:
        w = Scene()
        w.run(w.nemesis.start_again(nodes))
        effects = w.nemesis.effects
        assert (w.injected, effects.ended_ns, effects.completed_ns) == (injected, ended_ns, ended_ns)


@pytest.mark.parametrize(
    ("away", "more", "replaced"),
    [
        ({"n1": EXITED}, {}, N1),
        ({"n2": EXITED, "n1": EXITED}, {}, BOTH),
        ({"n1": STARTING, "n2": EXITED}, {}, N2),
        ({"n5": EXITED}, {}, ()),
        ({"n1": EXITED}, {"unusable": N1}, ()),
        ({"n1": EXITED, "n2": EXITED}, {"copies": 2}, ()),
        ({"n1": EXITED, "n2": EXITED, "n3": STARTING}, {"copies": 5}, ()),
        ({"n1": EXITED, "n2": EXITED}, {"unusable": ("n3",)}, ()),
        ({"n1": EXITED, "n2": EXITED}, {"before": [f.Wipe(("n3",))]}, ()),
    ],
)
@pytest.mark.parametrize("family", ["wipe", "membership", ""])
def test_a_node_that_has_exited_is_replaced_if_the_others_are_a_majority_with_all_data(
    monkeypatch: pytest.MonkeyPatch,
    family: str,
    away: dict[str, str],
    more: dict[str, Any],
    replaced: tuple[str, ...],
) -> None:
    monkeypatch.setattr(sunder.Test, "replacement_family", family)
    w, before = Scene(copies=more.get("copies", 3)), more.get("before", [])
    w.away = away
    w.cluster.unusable.update(more.get("unusable", ()))
    assert w.play(*before, then=w.nemesis.replace_broken_nodes) == ""
    faults = [f.Wipe((n,)) if family == "wipe" else f.Replace(n, n) for n in replaced if family]
    assert w.injected[len(before) :] == [step for fault in faults for step in (fault, f.undo(fault))]


def test_a_refused_replacement_needs_no_heal_and_a_lost_node_ends_the_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sunder.Test, "replacement_family", "membership")
    w = Scene()
    w.away = dict.fromkeys(BOTH, EXITED)
    w.answers = {f.Replace: [Unsupported("no")], f.SettleRing: [{"lost": N2}]}
    assert w.run(w.nemesis.replace_broken_nodes()) == "n2 did not start, and could not be replaced"
    assert w.injected == [f.Replace("n1", "n1"), f.Replace("n2", "n2"), f.SettleRing()]


@pytest.mark.parametrize("owed", [[], ["0-1"]])
def test_quiesce_heals_restarts_rotten_nodes_and_reports_what_is_owed(
    monkeypatch: pytest.MonkeyPatch, owed: list[str]
) -> None:
    use_families(monkeypatch, "rot", "wipe")
    w = Scene()
    w.owed = owed
    done = w.play(f.Wipe(N2), f.Rot(N1, 1), f.Quiesce()).value
    assert w.injected[2:] == [f.MendDisk(N1), f.Restart(N2), f.Kill(N1), f.Restart(N1)]
    assert (done.verified, done.injected_ns, done.verified_ns) == (not owed, 20, 60)
    assert done.after == {"owed": {"ranges": owed} if owed else {}}


@pytest.mark.parametrize(
    ("others", "is_asked"), [([], True), ([CUT], False), ([CUT, HEAL], True), ([f.Restart(N2)], False)]
)
def test_a_survivor_is_asked_only_if_nothing_else_is_broken_and_restarted_only_by_design(
    monkeypatch: pytest.MonkeyPatch, others: list[f.Action], is_asked: bool
) -> None:
    async def ask(_: Survivors, node: str) -> None:
        asked.append(node)

    monkeypatch.setattr(Survivors, "ask", ask)
    for fault in (f.FillDisk(N1), f.ErrorAtFailpoint(N1, kills=False)):
        w, asked = Scene(), list[str]()
        w.answers[f.Restart] = [{"n2": STARTING}] if f.Restart(N2) in others else []
        w.play(fault, *others, f.undo(fault))
        assert (asked, f.Kill(N1) in w.injected) == ([*N1] if is_asked else [], fault == f.FillDisk(N1))


def test_a_step_runs_alone_if_it_may_heal_a_survivor_or_must_wait_for_a_node() -> None:
    for first, second, is_alone in [
        (f.ErrorAtFailpoint(N1, kills=False), f.Restart(N1), True),
        (f.Restart(N1), f.Pause(N2), True),
        (f.Kill(N1), f.Restart(N1), False),
    ]:
        w = Scene()
        w.answers[f.Restart] = [{"n1": STARTING}]
        w.play(first)
        w.nemesis.prepare(Op(NEMESIS, "invoke", "inject", None, second))
        assert ("clients" in w.nemesis.lanes.open[None].lanes) is is_alone


@pytest.mark.parametrize(
    ("step", "notes"),
    [
        (CUT, [True, True, "end"]),
        (HEAL, [True, False, "end"]),
        (f.Custom(N1, MAINTENANCE, instant=True), ["begin"]),
    ],
)
def test_maintenance_hears_of_each_fault_and_heal_but_is_none_itself(
    monkeypatch: pytest.MonkeyPatch, step: f.Action, notes: list[object]
) -> None:
    def note_fault(*, is_active: bool) -> None:
        heard.append(is_active)

    async def begin(_: f.Custom) -> f.Evidence:
        heard.append("begin")
        return f.Evidence(True, "", 0, 0)

    w, heard = Scene(), list[object]()
    monkeypatch.setattr(w.nemesis.administrator, "begin", begin)
    monkeypatch.setattr(w.nemesis.administrator, "note_fault", note_fault)
    monkeypatch.setattr(w.nemesis.administrator, "end_repeats", lambda: heard.append("end"))
    w.play(step)
    assert heard == notes


@pytest.mark.parametrize("reason", ["", "no time"])
def test_the_faults_that_were_never_injected_are_recorded_without_heals_and_maintenance(reason: str) -> None:
    steps = (CUT, HEAL, f.Custom(N1, MAINTENANCE), f.PowerLoss(N1))
    w = Scene(*(TimedFault(*each) for each in enumerate(steps)))
    w.nemesis.plan.take()
    w.nemesis.record_left_out(reason)
    *early, left = w.events
    assert [(op.f, op.error) for op in early] == ([(ENDED_EARLY, reason)] if reason else [])
    assert (left.f, left.meta) == (LEFT_OUT, {"family": "power"})
    assert left.value == {"at_ns": 3, "fault": "power-loss", "nodes": ["n1"]}


def test_a_step_beside_another_has_its_lane_as_its_key_and_frees_the_others_when_it_can() -> None:
    w = Scene(
        TimedFault(0, CUT), TimedFault(1, f.Kill(N1)), TimedFault(5, HEAL), TimedFault(6, f.ResetClocks())
    )
    lanes, freed = w.nemesis.lanes, list[tuple[int, bool]]()
    lanes.on_free = lambda: freed.append((w.now_ns(), lanes.has_room()))
    active = list[bool]()
    w.nemesis.administrator.note_fault = lambda *, is_active: active.append(is_active)

    async def overlap() -> None:
        await w.perform(CUT)
        w.answers[f.Kill] = [Unsupported("no")]
        await w.perform(f.Kill(N1))
        await asyncio.gather(w.perform(HEAL), w.perform(f.ResetClocks()))

    w.play(then=overlap)
    assert [op.key for op in w.events if op.type == "invoke" and op.process == NEMESIS] == [None] * 3 + [
        "clocks"
    ]
    assert (active[-2:], lanes.open) == ([True, False], {})
    assert freed[:2] == [(10, False), (20, True)]


def test_the_next_step_may_begin_once_a_late_heal_has_waited() -> None:
    w = Scene(TimedFault(0, CUT), TimedFault(5, HEAL), TimedFault(6, f.ResetClocks()))
    lanes, freed = w.nemesis.lanes, list[tuple[int, bool]]()
    lanes.on_free = lambda: freed.append((w.now_ns(), lanes.has_room()))
    w.play(CUT, HEAL)
    assert freed == [(10, False), (15, True), (25, True)]


def test_a_late_fault_does_not_delay_a_heal_of_the_next_round() -> None:
    w = Scene(TimedFault(0, CUT), TimedFault(1, f.Settle()), TimedFault(5, HEAL))
    w.play(CUT)
    w.nemesis.end_settle(w.nemesis.begin_settle(), f.Evidence(True, "", 0, 0))
    w.nemesis.prepare(Op(NEMESIS, "invoke", "inject", None, HEAL))
    assert w.nemesis.lanes.open[None].lookahead.delay_ns == 0


def test_only_a_fault_of_the_user_records_the_harm_that_it_declares(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(f.FAMILY, "quota", custom.family("quota", "", {}, harm=Harm.SLOW, instant=False))
    w = Scene()
    w.play(QUOTA, END_QUOTA, f.Custom(N1, "unknown"), CUT, HEAL)
    assert [op.meta for op in w.events if op.type == "invoke"] == [
        {"family": "quota", HARM: ["slow"]},
        {"family": "quota", "heal": True},
        {"family": "unknown"},
        {"family": "partition"},
        {"family": "partition", "heal": True},
    ]
    assert len(w.injected) == 5


def test_the_final_heals_also_reach_supporting_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    use_families(monkeypatch, "kill")
    w = Scene()
    monkeypatch.setattr(sunder.Test, "all_nodes", (*NODES, "zk"))
    w.answers[f.Restart] = [unhealed("zk")]  # only heals of the user's code are repeated
    w.play(f.Kill(("zk", "n1")), then=w.nemesis.heal_all)
    assert w.injected[1:] == [f.Restart(("n1", "zk"))]


def test_only_a_hold_that_lasts_leaves_no_heal_for_its_target() -> None:
    for lasting in (False, True):
        leaders = iter(BOTH)
        targets = Targets(VirtualWorld(), draws(0), cast("Any", None), single={LEADER: leaders.__next__})
        targets.resolve(f.HoldAtFailpoint((LEADER,), lasting=lasting))
        assert targets.resolve(f.Restart((LEADER,)))[0] == f.Restart(N2 if lasting else N1)


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_a_group_has_its_size_in_any_cluster_and_a_named_node_adds_to_it_if_one_is_left(count: int) -> None:
    sizes = {LEADER: 1, FOLLOWER: 1, "minority with leader": 2 if count == 5 else 1}
    sizes["majority with leader"] = count // 2 + 1
    for (target, size), leader, named in product(sizes.items(), ("n1", ""), ((), N1, N2, BOTH)):
        targets = Targets(
            VirtualWorld(NODES[:count]), draws(0), cast("Any", None), single={LEADER: leader.__str__}
        )
        fault, aim = targets.resolve(f.Kill((target, *named)))
        assert aim == (target if leader else f"{target}, {UNAIMED}")
        assert {*named} <= {*nodes_in(fault)}
        if leader or not named:
            assert len(nodes_in(fault)) == min(count, size + len(named)) or target == FOLLOWER


def test_the_replicas_of_a_key_are_updated_regularly_and_kept_while_nobody_knows_them() -> None:
    world, target = VirtualWorld(), "primaries of k"
    answers: list[dict[str, list[str]] | None] = [{"k": ["n1"]}, None, {"k": ["n2"]}]

    class Finder:
        async def find_replicas(self, keys: Sequence[str]) -> dict[str, list[str]] | None:
            return answers.pop(0)

    async def watch() -> list[tuple[f.Action, str]]:
        targets, found = (
            Targets(world, draws(0), cast("Any", Finder()), [TimedFault(0, f.Kill((target,)))]),
            [],
        )
        world.spawn(targets.watch(), name="watch")
        await world.sleep(1)
        for _ in range(4):
            found.append(targets.resolve(f.Kill((target,))))
            await world.sleep(UPDATE_EVERY_NS if answers else 0)
        return found

    assert world.run(watch()) == [(f.Kill((target,)), ""), *((f.Kill(n), target) for n in (N1, N1, N2))]


def test_only_a_run_that_observes_has_probes_and_quiesce_has_none_of_its_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(StandIn, "pacing", StandIn.pacing._replace(overlaps_faults=False))
    for observes, step in product((True, False), (CUT, f.Quiesce())):
        monkeypatch.setattr(sunder.Test, "observes", observes)
        (w := Scene()).play(step)
        probes = [op.meta["when"] for op in w.events if op.f == "cluster-state" and op.type == "ok"]
        assert probes == (["before", "after"] if observes and step == CUT else [])


def test_quiesce_is_refused_if_the_replicas_need_not_converge(monkeypatch: pytest.MonkeyPatch) -> None:
    w = Scene()
    monkeypatch.setattr(sunder.Replication, "of", lambda _: sunder.Replication())
    assert w.play(f.Quiesce()).error == "this database cannot show whether its replicas agree"


def test_a_change_that_has_ended_in_the_background_is_noticed_by_the_next_step() -> None:
    w = Scene(TimedFault(0, f.SettleRing()), TimedFault(4, CUT), TimedFault(50, HEAL))
    w.play(f.SettleRing(), CUT, HEAL)
    assert [op.meta.get(LEFT_STARTING) for op in w.events if op.type == "ok" and op.process == NEMESIS] == [
        True,
        True,
        None,
    ]
