"""The plans of dense rounds have the rare events that a database and its world allow, and no others."""

from itertools import pairwise, product
from typing import Any

from sunder.machine.draws import Draws
from sunder.nemeses.dense import CORE, DenseInjections, plan_last_crash
from sunder.nemeses.disk import HANGS, SlowFsync
from sunder.nemeses.failpoint import (
    STOP_HOLD_NS_MIN,
    AtFailpoint,
    ErrorAtFailpoint,
    HoldAtFailpoint,
    KillAtFailpoint,
    StopAtFailpoint,
)
from sunder.nemeses.fault import Disruption, Kill, Partition, Settle, tag_of
from sunder.nemeses.plan import Scope, plan_parts
from sunder.nemeses.rotation import Rotation
from sunder.nemeses.schedule import SERIES_MAX, TimedFault, split_round
from sunder.nemeses.target import RECEIVER, nodes_in

SECOND = 10**9
NODES = ("n1", "n2", "n3")
FAMILIES = ("partition", "kill", "failpoint", "slow-disk", "disk-full")
FAILOVER_NS = 37 * SECOND


def plan(*more: str, **scope: Any) -> list[TimedFault]:
    own = Scope(nodes=NODES, leader=True, **scope)
    injections = DenseInjections(
        (*FAMILIES, *more), own, Draws(1), election_ns=SECOND, failover_ns=FAILOVER_NS
    )
    return plan_parts(injections, [(0, 600 * SECOND)], SECOND)


def list_rare(steps: list[TimedFault]) -> set[str]:
    names = {tag_of(each.fault) for each in steps} | {getattr(each.fault, "mode", "") for each in steps}
    counted = {"counted" for each in steps if each.awaits_messages}
    return names & {"error-at-failpoint", "stop-at-failpoint", "hold"} | counted


def list_failover_tests(steps: list[TimedFault]) -> list[Any]:
    """Returns the faults that begin a round, and last until the others have taken over."""
    found = []
    while steps:
        own, _ = split_round(steps)
        found += [own[0].fault] if own[1:] and own[1].awaits_write_ns == FAILOVER_NS else []
        steps = steps[len(own) + 1 :]
    return found


def test_only_a_world_that_sees_calls_fails_one_or_holds_and_counts_messages() -> None:
    assert list_rare(plan()) == {"stop-at-failpoint"}
    assert list_rare(plan(sees_calls=True)) == {"error-at-failpoint", "stop-at-failpoint", "hold", "counted"}


def test_a_database_that_excludes_a_fault_does_not_get_it_at_a_failpoint() -> None:
    assert list_rare(plan(sees_calls=True, excluded=("disk-full", "stop"))) == {"hold", "counted"}


def test_a_leader_is_half_alive_only_in_the_declared_ways() -> None:
    deaf, hung = (
        Partition("one-way", tuple((each, "leader") for each in NODES)),
        SlowFsync(("leader",), HANGS),
    )
    for states, expected in (((), []), (("deaf",), [deaf]), (("deaf", "hung-disk"), [deaf, hung])):
        tested = list_failover_tests(plan(half_alive_states=states))
        assert [each for each in (deaf, hung) if each in tested] == expected


def list_rounds(steps: list[TimedFault]) -> list[tuple[bool, set[str]]]:
    """Says for each round whether it is a rotation, and which families it has."""
    found = []
    while steps:
        own, _ = split_round(steps)
        is_rotation = len({each.order // SERIES_MAX for each in own}) == 1 and len(own) > 12
        found.append((is_rotation, {each.fault.family for each in own if isinstance(each.fault, Disruption)}))
        steps = steps[len(own) + 1 :]
    return found


def test_the_other_families_come_first_then_a_rotation_and_then_what_it_has_left_out() -> None:
    first, second, third, *later = list_rounds(plan("pause", "power"))
    assert first == (False, {"slow-disk", "disk-full", "failpoint"}) and second[0]
    assert second[1] | third[1] >= {*CORE}
    assert 0.65 < sum(is_rotation for is_rotation, _ in later) / len(later) < 0.85


def test_a_rotation_stops_its_pivot_amid_writes_and_kills_it_at_a_message() -> None:
    steps = plan("power", sees_calls=True)
    assert any(isinstance(each.fault, StopAtFailpoint) and each.fault.during == "writes" for each in steps)
    crashes = {
        each.fault
        for each in steps
        if isinstance(each.fault, Disruption) and RECEIVER in nodes_in(each.fault)
    }
    assert crashes == {Kill((RECEIVER,))}


def test_a_crashed_pivot_returns_before_or_after_the_node_that_was_away() -> None:
    own = Scope(nodes=NODES, leader=True, sees_calls=True)
    rotations = (Rotation(own, ("pause", "kill"), False, Draws(seed), SECOND, SECOND) for seed in range(9))
    tags = [tag_of(step.fault) for each in rotations for step in each.plan(0)]
    assert {("kill", "restart"), ("kill", "resume"), ("pause", "restart")} <= {*pairwise(tags)}


def test_messages_are_counted_at_once_or_after_a_node_has_caught_up() -> None:
    gaps_ns = {b.time - a.time for a, b in pairwise(plan(sees_calls=True)) if b.awaits_messages}
    assert gaps_ns >= {SECOND // 10_000, SECOND // 8}


def test_faults_on_clocks_keep_failpoints_out_of_rotations_only_on_real_nodes() -> None:
    for sees_calls in (True, False):
        activities = {getattr(each.fault, "during", "") for each in plan("clock", sees_calls=sees_calls)}
        assert ("writes" in activities) == sees_calls


def test_most_turns_amid_writes_crash_their_pivot_at_a_failpoint() -> None:
    scope = Scope(nodes=NODES, leader=True)
    rotations = (Rotation(scope, ("pause", "kill"), True, Draws(seed), SECOND, SECOND) for seed in range(100))
    turns = [step.fault for each in rotations for step in each.plan(0)[:-1] if step.awaits_write_ns]
    assert sum(each.family == "failpoint" for each in turns) > 0.6 * len(turns)


def test_after_errors_of_the_disk_every_run_ends_with_a_power_loss() -> None:
    def list_endings(*families: str) -> set[tuple[str, ...]]:
        last = TimedFault(0, Settle())
        rounds = (plan_last_crash(families, NODES, last, Draws(seed), SECOND) for seed in range(20))
        return {tuple(tag_of(step.fault) for step in each) for each in rounds}

    crash = ("power-loss", "restart", "settle")
    assert list_endings("disk-full") == {()}
    assert list_endings("power") == {(), crash}
    assert list_endings("kill", "power", "fsync") == {crash}
    assert list_endings("power", "disk-full") == {("fill-disk", "mend-disk", *crash)}


def test_calls_fail_only_if_the_world_sees_them_and_the_database_survives_errors_of_files() -> None:
    for sees_calls, excluded in product((True, False), ("kill", "disk-full", "error-at-failpoint")):
        scope = Scope(nodes=NODES, sees_calls=sees_calls, excluded=(excluded,))
        assert scope.can_fail_calls is (sees_calls and excluded == "kill")


def test_faults_at_failpoints_take_each_of_their_forms_outside_rotations() -> None:
    scope = Scope(nodes=NODES, sees_calls=True)
    injections = DenseInjections(("failpoint",), scope, Draws(1), election_ns=SECOND, failover_ns=0)
    steps, faults = plan_parts(injections, [(0, 600 * SECOND)], SECOND), list[Any]()
    while steps:
        own, _ = split_round(steps)
        found = [each.fault for each in own if isinstance(each.fault, AtFailpoint)]
        assert [each.during for each in found] == ["", *["faults"] * (len(found) - 1)]
        steps, faults = steps[len(own) + 1 :], faults + found

    def select(kind: type) -> list[Any]:
        return [each for each in faults if isinstance(each, kind)]

    errors = select(ErrorAtFailpoint)
    assert 0.3 < sum(each.kills for each in errors) / len(errors) < 0.7
    assert select(HoldAtFailpoint) and select(KillAtFailpoint)
    assert min(each.hold_ns for each in select(StopAtFailpoint)) > STOP_HOLD_NS_MIN


def test_the_first_rounds_test_the_failover_from_a_leader_that_hangs_or_is_deaf() -> None:
    hung, deaf, *later = list_failover_tests(plan(half_alive_states=("deaf", "hung-disk")))
    assert hung == SlowFsync(("leader",), HANGS) and deaf.shape == "one-way" and deaf not in later


def test_a_rotation_prefers_living_nodes_and_then_crashes_that_need_no_wait() -> None:
    def list_away(*families: str, turn: int) -> set[str]:
        plans = (
            Rotation(Scope(nodes=NODES), families, False, Draws(n), SECOND, SECOND).plan(0) for n in range(60)
        )
        return {each[turn].fault.family for each in plans}

    assert list_away("pause", "kill", "power", turn=0) == {"pause", "kill"}
    assert list_away("pause", "kill", "power", turn=-1) == {"pause"}
    assert list_away("kill", "power", "stop", turn=0) == {"kill"}
    assert list_away("power", "stop", turn=0) == {"power", "stop"}


def test_half_of_the_counted_turns_kill_the_receiver_if_the_run_has_kills() -> None:
    scope = Scope(nodes=NODES, sees_calls=True)
    for families, low, high in ((("pause",), 0, 0), (("pause", "kill"), 0.3, 0.7)):
        plans = (Rotation(scope, families, False, Draws(n), SECOND, SECOND).plan(0) for n in range(40))
        steps = [step for each in plans for step in each]
        kills = sum(step.fault == Kill((RECEIVER,)) for step in steps)
        assert low <= kills / sum(bool(step.awaits_messages) for step in steps) <= high


def plan_without_leader(*families: str) -> list[TimedFault]:
    scope = Scope(nodes=NODES, periods_ns=(20 * SECOND,))
    injections = DenseInjections(families, scope, Draws(1), election_ns=SECOND, failover_ns=0)
    return plan_parts(injections, [(0, 600 * SECOND)], SECOND)


def test_only_without_a_leader_do_faults_outlast_the_periods_of_the_store() -> None:
    def find_longest(steps: list[TimedFault]) -> float:
        return max(later.time - each.time for each, later in pairwise(steps)) / SECOND

    assert find_longest(plan()) < 20 < find_longest(plan_without_leader("pause")) < 83
