"""What a schedule keeps of each step, and when a replay lets each event begin."""

from itertools import product
from typing import Any

import msgspec
import pytest
from generators import simulate
from msgspec.structs import replace

from sunder.history import limits
from sunder.history.history import History, Malformed
from sunder.history.op import NEMESIS, Header, Op
from sunder.nemeses import fault as f
from sunder.nemeses import pacing
from sunder.nemeses.failpoint import ANY_MOMENT, WAIT_NS_MAX
from sunder.nemeses.pins import Pins
from sunder.nemeses.schedule import (
    Lookahead,
    Schedule,
    TimedFault,
    TimedOp,
    aimed_at_leader,
    encode_schedule,
    follow_schedule,
    load_schedule,
    reseeded,
)

A = ("a",)
AT_FAILPOINT = f.KillAtFailpoint(A, wait_ns=100)


def recover(fault: f.Action, seen: object, *, end: Any = "ok", key: Any = None, **meta: Any) -> Schedule:
    """Returns the schedule of a run whose only step has lasted from time 2 to time 9."""
    began = Op(NEMESIS, "invoke", f.tag_of(fault), key, msgspec.to_builtins(fault), time=2, meta=meta)
    ended = replace(began, type=end, value={"after": seen}, time=9)
    events = [Op(NEMESIS, "info", "phase", None, "safety"), began, ended]
    return Schedule.from_history(History(Header(config={"concurrency": 1}, simulated=False), events))


def play(schedule: Schedule, **options: Any) -> History:
    """Each event takes 10 ns."""
    return simulate(
        follow_schedule(schedule, **options), "heal", answer=lambda op: (10, op.complete_as("ok", op.value))
    )


def test_a_step_keeps_all_that_its_run_has_noted() -> None:
    plain = recover(f.Kill(A), {})
    assert (plain.faults, plain.end, plain.fails_fast) == ((TimedFault(2, f.Kill(A), 1),), 9, False)
    noted: Any = {"aim": "leader", "leader": "b", "left_starting": True}
    exact = recover(f.Kill(A), {}, key=0, lookahead={"gap_ns": 3}, **noted)
    assert (exact.faults, exact.end, exact.fails_fast) == (
        (TimedFault(2, f.Kill(A), 1, overlaps=True, lookahead=Lookahead(3), **noted),),
        9,
        True,
    )


@pytest.mark.parametrize(
    ("own", "seen", "loose", "exact"),
    [
        ({}, {"failpoint": "f", "armed": "g"}, ("f", 0, 107), ("f", 0, 107)),
        ({"failpoint": "*"}, {"failpoint": "f"}, ("f", 0, 100), ("f", 0, 100)),
        ({"wait_ns": WAIT_NS_MAX}, {"failpoint": "f"}, ("f", 0, WAIT_NS_MAX), ("f", 0, WAIT_NS_MAX)),
        ({}, {"reached": "f", "armed": "g", "delay_ns": 5}, ("g", 0, 100), ("f", 5, 100)),
        ({"failpoint": "*"}, {"armed": "g", "delay_ns": 5}, ("g", 0, 100), ("g", 5, 0)),
        ({"failpoint": "*"}, {"delay_ns": 0}, ("*", 0, 100), ("*", 0, 100)),
        ({"starting": True}, {"delay_ns": 5}, ("", 0, 100), (ANY_MOMENT, 5, 100)),
    ],
)
def test_a_replay_gets_the_failpoint_its_delay_and_its_wait(
    own: dict[str, Any], seen: object, loose: object, exact: object
) -> None:
    fault = replace(AT_FAILPOINT, **own)
    steps: Any = recover(fault, seen).faults + recover(fault, seen, lookahead={}).faults
    assert [(s.fault.failpoint, s.fault.delay_ns, s.fault.wait_ns) for s in steps] == [loose, exact]
    assert recover(fault, seen, end="info").faults[0].fault == fault


def test_an_error_that_counts_operations_keeps_its_pattern() -> None:
    for skip, name in enumerate(("before read x", "before *")):
        [step] = recover(f.ErrorAtFailpoint(A, "before *", skip=skip), {"failpoint": "before read x"}).faults
        assert step.fault == f.ErrorAtFailpoint(A, name, skip=skip)


def test_other_gaps_keep_the_time_after_the_last_event_but_nothing_that_needs_exact_times() -> None:
    delayed = replace(AT_FAILPOINT, delay_ns=5)
    steps = TimedFault(3, delayed, lookahead=Lookahead()), TimedFault(13, delayed)
    exact = Schedule(faults=steps, end=20, leader_questions=(1,), fails_fast=True, pins=Pins())
    assert pacing.change_gaps(
        exact, lambda at_ns, gap_ns: gap_ns / 2 if at_ns == 3 else gap_ns * 2
    ) == Schedule(faults=(TimedFault(2, replace(AT_FAILPOINT, wait_ns=105)), TimedFault(22, delayed)), end=29)
    assert pacing.change_gaps(replace(exact, end=0), lambda _at, _gap: 1).end == 0


def test_a_schedule_with_pins_changes_their_attempt_instead_of_its_seed() -> None:
    assert reseeded(Schedule(seed=1), -2) == Schedule(seed=2**63 - 1)
    assert reseeded(Schedule(seed=1, pins=Pins(attempt=3)), 2) == Schedule(seed=1, pins=Pins(attempt=5))


@pytest.mark.parametrize(
    ("faults", "options", "times"),
    [
        ((f.Restart(A), f.Kill(A)), {}, [0, 10, 30, 60]),
        ((f.Restart(A), f.Kill(A)), {"lag_ns": 3}, [3, 13, 33, 63]),
        ((f.Restart(A), f.Kill(A)), {"lateness_max_ns": 2}, [0, 10, 34, 64]),
        ((f.Restart(A), f.Kill(A)), {"unhurried": True}, [0, 14, 40, 70]),
        ((f.Restart(A), f.Kill(A)), {"unhurried": True, "lag_ns": 3}, [3, 17, 43, 73]),
        ((f.Restart(A), f.Skew({})), {"unhurried": True}, [0, 10, 30, 60]),
        ((f.Resume(A), f.Kill(A)), {"unhurried": True}, [0, 10, 30, 60]),
    ],
)
def test_a_slow_step_delays_the_rest_only_as_far_as_the_options_say(
    faults: tuple[f.Action, ...], options: dict[str, Any], times: list[int]
) -> None:
    schedule = Schedule(
        faults=tuple(map(TimedFault, (0, 4), faults, strict=False)), ops=(TimedOp(30, 0, "get"),), end=60
    )
    assert [each.time for each in play(schedule, **options).events if each.type != "ok"] == times


def test_an_operation_waits_for_what_had_completed_on_its_key_and_for_faults_without_a_failpoint() -> None:
    for fault, key, at_ns in product((f.Kill(A), AT_FAILPOINT), "xy", (9, 11)):
        ops = TimedOp(0, 0, "put", "x", order=1), TimedOp(at_ns, 1, "get", key, order=3)
        schedule = Schedule(
            concurrency=2, ops=ops, faults=(TimedFault(0, fault, 2), TimedFault(30, f.Restart(A), 4))
        )
        ordered = pacing.order_schedule(schedule, play(schedule))
        waits = {1: key == "x", 2: fault != AT_FAILPOINT}
        assert [each.after for each in ordered.events] == [
            (),
            tuple(n for n in waits if waits[n] and at_ns > 10),
            (),
            (1, 3),
        ]


def test_only_a_fault_on_a_single_node_is_aimed_at_the_leader_again() -> None:
    steps = (
        TimedFault(0, f.Kill(("a", "b")), aim="leader"),
        TimedFault(1, f.Kill(A), aim="follower"),
        TimedFault(2, f.Restart(A), aim="leader"),
    )
    assert aimed_at_leader(Schedule(faults=steps)).faults == steps


def test_a_saved_schedule_may_reach_each_limit_but_not_exceed_it() -> None:
    def list_schedules(excess: int) -> list[Schedule]:
        return [
            Schedule(concurrency=1 - excess),
            Schedule(concurrency=limits.CLIENTS_MAX + excess),
            Schedule(end=int(limits.RUN_SECONDS_MAX + excess) * 10**9),
            Schedule(ops=(TimedOp(0, excess, "get"),)),
            Schedule(ops=(TimedOp(0, -excess, "get"),)),
            Schedule(ops=(TimedOp(0, 0, "get"), TimedOp(0, 0, "get", order=1, after=(9, excess)))),
        ]

    for valid, invalid in zip(list_schedules(0), list_schedules(1), strict=True):
        assert load_schedule(encode_schedule(valid)) == valid
        with pytest.raises(Malformed):
            load_schedule(encode_schedule(invalid))
