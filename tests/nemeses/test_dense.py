"""The plans of dense rounds have the rare events that a database and its world allow, and no others."""

from collections import Counter
from typing import Any

from sunder.machine.draws import Draws
from sunder.nemeses.dense import DenseInjections, plan_last_crash
from sunder.nemeses.disk import HANGS, SlowFsync
from sunder.nemeses.failpoint import StopAtFailpoint
from sunder.nemeses.fault import Disruption, Kill, Partition, Settle, tag_of
from sunder.nemeses.plan import Scope, plan_parts
from sunder.nemeses.rotation import Rotation
from sunder.nemeses.schedule import TimedFault, split_round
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


def test_the_families_that_rotations_do_not_use_catch_up() -> None:
    counts = Counter(each.fault.family for each in plan() if isinstance(each.fault, Disruption))
    assert counts["disk-full"] > 0.4 * counts["kill"]  # its share is half of that


def test_a_rotation_stops_its_pivot_amid_writes_and_kills_it_at_a_message() -> None:
    steps = plan("power", sees_calls=True)
    assert any(isinstance(each.fault, StopAtFailpoint) and each.fault.during == "writes" for each in steps)
    crashes = {
        each.fault
        for each in steps
        if isinstance(each.fault, Disruption) and RECEIVER in nodes_in(each.fault)
    }
    assert crashes == {Kill((RECEIVER,))}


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
