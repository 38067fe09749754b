"""Which steps of a plan run beside each other, how long each of them waits, and how the time of the plan passes."""

from itertools import product
from typing import Any

import pytest
from msgspec.structs import replace

from sunder.harness.core.nemesis.lanes import (
    ALL,
    BRIEF_LATENESS_NS_MAX,
    BRIEF_NS,
    Lanes,
    OpenStep,
    list_lanes,
)
from sunder.harness.core.nemesis.plan import Plan
from sunder.history.generator import NEVER, SECOND
from sunder.nemeses import fault as f
from sunder.nemeses.schedule import SERIES_MAX, Lookahead, Schedule, TimedFault

N1, N2 = ("n1",), ("n2",)
KILL, RESTART, PAUSE, RESUME, SETTLE = f.Kill(N1), f.Restart(N1), f.Pause(N2), f.Resume(N2), f.Settle()
CUT, HEAL, SKEW, WIPE = f.Partition("", (("n1", "n2"),)), f.HealPartition(), f.Skew({"n1": 5}), f.Wipe(N1)
END_NS = 60 * SECOND

NEEDS: dict[tuple[str, ...], list[f.Action]] = {
    ("processes", "links", "clocks"): [KILL, f.Stop(N1), f.NewAddress(N1), RESTART],
    ("processes", "clocks"): [PAUSE, f.Throttle(N1, 5), RESUME],
    ("links",): [CUT, HEAL, f.Impair("", ()), f.RestoreLinks()],
    ("clocks",): [SKEW, f.ResetClocks()],
    ("clients",): [f.PauseClients((0,)), f.KillClients((0,)), f.ResumeClients()],
    ALL: [WIPE, f.Restart(N1, upgraded=True), f.Join("n4"), f.Custom(N1, "quota"), f.Quiesce(), SETTLE],
}


def timed(*steps: f.Action, **more: Any) -> list[TimedFault]:
    """Step N, counted from 1, is due after N seconds."""
    return [TimedFault(n * SECOND, step, n, **more) for n, step in enumerate(steps, 1)]


def open_lanes(
    steps: list[TimedFault], *, is_replay: bool = False, overlap: bool = True, alone: f.Action | None = None
) -> Lanes:
    plan = Plan(steps, lambda: 0, Schedule(faults=(*steps,)) if is_replay else None)
    return Lanes(plan, lambda step: step == alone, END_NS, overlap=overlap)


def begin(lanes: Lanes, fault: f.Action, now_ns: int = 0) -> OpenStep:
    """The target `leader` stands for n2."""
    step = lanes.begin(
        fault, now_ns, predict_heal=lambda heal: RESUME if heal == f.Resume(("leader",)) else heal
    )
    lanes.open[str(step.position)] = step
    return step


def test_each_kind_of_step_needs_the_lanes_of_what_it_changes() -> None:
    for needed, steps in NEEDS.items():
        assert {*map(list_lanes, steps)} == {needed}


def test_a_step_begins_beside_another_if_they_share_no_lane_and_a_proof_keeps_only_one() -> None:
    for (held, (first, *_)), (needed, (second, *_)) in product(NEEDS.items(), repeat=2):
        lanes, freed = open_lanes(timed(first, second)), list[bool]()
        lanes.on_free = lambda lanes=lanes, freed=freed: freed.append(lanes.has_room())
        step = begin(lanes, first)
        assert lanes.has_room() is {*held}.isdisjoint(needed)
        lanes.narrow(step)
        assert freed == ([] if held == ALL else [held[0] not in needed])
        begin(lanes, second)
        del lanes.open["0"]
        assert not lanes.is_last_step_done
        lanes.open = {"0": step}
        assert lanes.is_last_step_done and not lanes.has_room()


def test_a_replay_overlaps_only_the_steps_that_did_so_and_none_if_it_has_an_order() -> None:
    for overlap, is_replay, did, order in product((True, False), (True, False), (True, False), ((), (1,))):
        steps = [*timed(CUT), *timed(CUT, SKEW, overlaps=did, after=order)[1:]]
        begin(lanes := open_lanes(steps, is_replay=is_replay, overlap=overlap), CUT)
        assert lanes.has_room() is (overlap and (not is_replay or (did and not order)))
    for alone in (CUT, SKEW):
        begin(lanes := open_lanes(timed(CUT, SKEW), alone=alone), CUT)
        assert not lanes.has_room()


@pytest.mark.parametrize(
    ("steps", "delays"),
    [
        ([CUT, HEAL, HEAL], [0, 7, 0]),
        ([CUT, CUT, RESUME, HEAL], [0, 0, 0, 7]),
        ([KILL, f.ResetClocks(), RESUME], [0, 0, 7]),
        ([WIPE, RESTART], [0, 0]),
        ([CUT, SETTLE, HEAL], [0, 0, 0]),
    ],
)
def test_the_next_heal_in_the_lane_of_a_late_fault_is_as_late(
    steps: list[f.Action], delays: list[int]
) -> None:
    """Each fault is 10 ns late."""
    for begun_late_ns in (3, 9, 11):
        lanes = open_lanes(planned := timed(*steps, f.ResumeClients()))
        for each, delay_ns in zip(planned, delays, strict=False):
            step = begin(lanes, each.fault, each.time + begun_late_ns)
            left_ns = max(0, 10 - begun_late_ns) if delay_ns else 0
            assert (step.lookahead.delay_ns, step.is_delayed) == (left_ns, left_ns > 0)
            assert not (left_ns and lanes.has_room())
            lanes.open.clear()
            if isinstance(each.fault, f.Disruption):
                lanes.note_injection(each.fault, 10)
            elif each.fault == SETTLE:
                lanes.end_round()


def test_a_step_knows_the_gap_after_it_only_if_steps_may_overlap() -> None:
    for overlap in (True, False):
        lanes = open_lanes(timed(CUT, HEAL), overlap=overlap)
        gaps = [begin(lanes, each).lookahead.gap_ns for each in (CUT, HEAL, HEAL)]
        assert gaps == ([SECOND, END_NS - 2 * SECOND, 0] if overlap else [0, 0, 0])


def test_a_pause_is_brief_if_its_own_heal_follows_at_once() -> None:
    heals = (RESUME, f.Resume(("leader",)), f.Resume(N1))
    for fault, heal, gap_ns, waits_ns in product(
        (PAUSE, f.Throttle(N2, 5)), heals, (BRIEF_NS - 1, BRIEF_NS), (0, 1)
    ):
        steps = [TimedFault(5, fault), TimedFault(5 + gap_ns, heal, awaits_write_ns=waits_ns)]
        is_brief = fault == PAUSE and heal != heals[2] and gap_ns + waits_ns < BRIEF_NS
        assert begin(open_lanes(steps), fault).lookahead.is_brief is is_brief


def test_a_step_keeps_its_recorded_lookahead_unless_a_brief_pause_has_lost_its_end() -> None:
    for is_brief, heal, late_ns in product((True, False), (RESUME, HEAL), (0, 1)):
        recorded = Lookahead(gap_ns=3, is_brief=is_brief)
        steps = [
            TimedFault(5, PAUSE, lookahead=recorded),
            TimedFault(5 + BRIEF_LATENESS_NS_MAX + late_ns, heal),
        ]
        is_kept = not is_brief or (heal == RESUME and not late_ns)
        assert (begin(open_lanes(steps), PAUSE).lookahead == recorded) is is_kept


@pytest.mark.parametrize(
    ("steps", "seconds"),
    [
        ([RESTART], None),
        ([RESTART, CUT], 1),
        ([RESTART, HEAL], 1),
        ([RESTART, RESTART], 1),
        ([RESTART, SETTLE, CUT], None),
        ([f.Quiesce(), CUT], None),
        ([KILL, RESTART, SKEW], 2),
        ([KILL, PAUSE, RESTART, RESUME], None),
        ([RESTART, PAUSE, RESUME, CUT], 3),
        ([RESTART, KILL, RESUME], 2),
        ([RESTART, KILL, SKEW], 2),
        # Steps in other lanes do not wait for a restart, so only the last of them ends its wait.
        ([RESTART, CUT, HEAL], 2),
        ([RESTART, CUT, HEAL, SKEW, PAUSE], 3),
        ([RESTART, CUT, PAUSE, HEAL], 1),
        ([f.SettleRing(), CUT, HEAL], 1),
    ],
)
def test_a_step_waits_for_nodes_until_a_step_is_due_that_does_not_need_them(
    steps: list[f.Action], seconds: int | None
) -> None:
    for is_replay, left_starting in product((False, True), repeat=2):
        lanes = open_lanes(
            timed(HEAL, *steps, left_starting=left_starting, overlaps=True), is_replay=is_replay
        )
        begin(lanes, HEAL)
        is_limited = seconds and (left_starting or not is_replay)
        assert begin(lanes, steps[0]).lookahead.patience_ns == (
            seconds * SECOND if seconds and is_limited else NEVER
        )


def test_the_waits_of_later_steps_for_writes_add_to_the_wait_for_nodes() -> None:
    lanes = open_lanes(timed(RESTART, PAUSE, CUT, awaits_write_ns=3))
    assert begin(lanes, RESTART).lookahead.patience_ns == 2 * SECOND + 6


def test_the_time_of_a_plan_stands_still_between_rounds_and_never_goes_back_before_them() -> None:
    now = [30]
    plan = Plan([TimedFault(20, SETTLE), TimedFault(40, SETTLE)], lambda: now[0])
    plan.postpone(10, 14)
    plan.postpone(10, 12)
    assert (plan.now_ns, plan.lag_ns) == (26, 4)
    plan.align(10, 12)
    assert plan.now_ns == 28
    assert (plan.begin_settle().time, plan.now_ns, plan.has_more) == (20, 20, True)
    now[0] = 100
    plan.end_settle()
    now[0] = 105
    assert (plan.now_ns, plan.lag_ns) == (25, 80)
    plan.postpone(20, 200)
    assert plan.now_ns == 20


def test_the_last_round_of_a_replay_has_more_only_while_it_settles_and_if_its_original_had() -> None:
    for lookahead in (None, Lookahead(), Lookahead(has_more=True)):
        plan = Plan(timed(SETTLE, lookahead=lookahead), lambda: 0)
        plan.begin_settle()
        assert plan.has_more is (lookahead == Lookahead(has_more=True))
        plan.end_settle()
        assert not plan.has_more


def test_a_replay_sorts_its_steps_by_time_and_then_by_order() -> None:
    steps = [TimedFault(1, CUT, 7), TimedFault(2, HEAL, 3), TimedFault(2, KILL, 4)]
    assert Plan(timed(SKEW), lambda: 0, Schedule(faults=(*steps[::-1],))).steps == steps


@pytest.mark.parametrize(("taken", "end"), [(0, 2), (1, 2), (2, 2), (3, 4), (5, None)])
def test_each_change_of_a_plan_concerns_only_the_rest_of_its_present_round(
    taken: int, end: int | None
) -> None:
    steps = timed(CUT, HEAL, SETTLE, KILL, SETTLE, PAUSE, RESUME)
    stretched, dropped, replaced = plans = [Plan(steps, lambda: 0) for _ in range(3)]
    for plan in plans:
        assert [plan.take() for _ in range(taken)] == [*range(taken)]
    stretched.stretch_round(1.5)
    dropped.drop_later_rounds()
    replaced.replace_next(other := timed(SKEW, WIPE))
    assert stretched.steps == [
        replace(step, time=step.time - (end - n) * SECOND // 2) if end and taken <= n < end else step
        for n, step in enumerate(steps)
    ]
    assert dropped.steps == (steps[: end + 1] if end else steps)
    assert replaced.steps == [*steps[:taken], *other, *steps[taken + 1 :]]


def test_another_plan_takes_over_from_the_present_time_of_the_plan() -> None:
    plan = Plan(own := timed(CUT, HEAL), lambda: 9 * SECOND)
    plan.take()
    plan.align(4 * SECOND, 9 * SECOND)
    plan.replace_rest(other := [TimedFault(n * SECOND, KILL, n * SERIES_MAX) for n in (3, 5)])
    assert plan.steps == [*own, other[1]]
