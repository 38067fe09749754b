"""Laws that hold for every plan in rounds, for rotations, and for the maintenance among them."""

from collections.abc import Iterator, Sequence
from itertools import pairwise, product
from typing import Any

import pytest

from sunder.machine.draws import Draws
from sunder.nemeses import custom
from sunder.nemeses import fault as f
from sunder.nemeses.dense import DenseInjections, plan_last_crash
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.maintenance import add_maintenance, choose_operations
from sunder.nemeses.plan import Injections, Scope, continue_plan, divide_into_rounds, parts, plan_parts
from sunder.nemeses.rotation import Rotation
from sunder.nemeses.schedule import SERIES_MAX, TimedFault, split_round
from sunder.nemeses.target import FOLLOWER, LAST, LEADER, VICTIM, is_late, list_victims, nodes_in

MS, SECOND = 10**6, 10**9
FIVE = ("a", "b", "c", "d", "e")
THREE, A = FIVE[:3], FIVE[:1]
FAMILIES = tuple(each for each in f.FAMILIES if each != "membership")
SCOPES = {
    "two nodes": Scope(nodes=FIVE[:2]),
    "no leader": Scope(nodes=FIVE, supporting=("z",), half_alive_states=("deaf", "hung-disk")),
    "leader": Scope(nodes=THREE, leader=True, sees_calls=True, destructible=lambda part: (THREE[part],)),
    "protected": Scope(nodes=FIVE, leader=True, protected=A, half_alive_states=("hung-disk",)),
}


def plan(
    families: Sequence[str], scope: Scope, *, dense: bool, seconds: int = 600, seed: int = 1
) -> list[Any]:
    """Plans a run. It has two parts if it is longer than a second."""
    injections = Injections(families, scope, Draws(seed), in_rounds=True)
    if dense:
        injections = DenseInjections(families, scope, Draws(seed), election_ns=SECOND, failover_ns=9 * SECOND)
    half_ns = seconds * SECOND // 2
    return plan_parts(injections, [(0, half_ns), (half_ns, 2 * half_ns)][:seconds], SECOND)


def list_rounds(steps: Sequence[TimedFault]) -> Iterator[tuple[list[Any], Any]]:
    while steps:
        own, end = split_round(steps)
        yield [each for each in own if each.fault != f.Quiesce()], end
        steps = steps[len(own) + 1 :]


def list_injections(steps: Sequence[TimedFault]) -> list[list[Any]]:
    found: dict[int, list[Any]] = {}
    for each in (each for each in steps if each.fault.family):
        found.setdefault(each.order // SERIES_MAX, []).append(each)
    return [*found.values()]


def follow(steps: Sequence[TimedFault]) -> list[set[tuple[type, str]]]:
    """Returns the heals that are owed after each step, each with its node, or with "" if it is for all."""
    owed = [set[tuple[type, str]]()]
    for fault in (each.fault for each in steps):
        heal = f.undo(fault) if isinstance(fault, f.Disruption) else fault
        own = {(type(heal), node) for node in nodes_in(heal) or [""] if not fault.instant}
        owed.append(owed[-1] - own if heal is fault else owed[-1] | own)
    return owed[1:]


@pytest.mark.parametrize(("scope", "dense"), [*product(SCOPES, (False, True))])
def test_a_plan_injects_all_its_families_within_its_scope_and_heals_them_in_each_round(
    scope: str, dense: bool
) -> None:
    own = SCOPES[scope]
    for seed, families in enumerate(
        (FAMILIES, FAMILIES[::2], FAMILIES[1::2], ("failpoint", "kill"), ("stop",))
    ):
        for seconds in (1, 200):
            steps, part = plan(families, own, dense=dense, seconds=seconds, seed=seed), 0
            assert {each.fault.family for each in steps if isinstance(each.fault, f.Disruption)} == {
                *families
            }
            assert len({each.order for each in steps}) == len(steps) and isinstance(steps[-1].fault, f.Settle)
            for step, owed in zip(steps[:-1], follow(steps), strict=False):
                part += step.fault == f.Quiesce()
                assert step.fault.family or not owed, step
                assert "power" in families or not isinstance(step.fault, f.PowerLossAtFailpoint)
                if isinstance(step.fault, f.Disruption):
                    assert_within(step.fault, own, part)
            assert part == (seconds > 1)


def assert_within(fault: f.Disruption, scope: Scope, part: int) -> None:
    targets = {*filter(is_late, nodes_in(fault))}
    nodes = {*nodes_in(fault)} - targets
    assert not fault.problem()
    assert scope.leader or targets <= {LAST, VICTIM}, fault
    assert "z" not in nodes or fault.family in f.SUPPORT_FAMILIES, fault
    if fault.destructive and scope.destructible:
        assert nodes_in(fault) == scope.destructible(part), fault
    if scope.protected and fault.family not in ("partition", "network"):
        assert not targets and nodes.isdisjoint(scope.protected), fault


@pytest.mark.parametrize("dense", [False, True])
def test_two_injections_overlap_only_if_they_affect_different_things(dense: bool) -> None:
    def list_affected(steps: list[Any]) -> set[str]:
        return {f.FAMILY[each.fault.family].affects for each in steps}

    injections = list_injections(
        plan(("kill", "pause", "wipe", "partition", "clock"), Scope(nodes=FIVE), dense=dense)
    )
    for affected in ("processes", "links", "clocks"):
        own = (each for each in injections if affected in list_affected(each))
        assert all(a[-1].time < b[0].time for a, b in pairwise(own))
    assert any(a[-1].time > b[0].time for a, b in pairwise(injections))


@pytest.mark.parametrize("dense", [False, True])
def test_a_few_rounds_are_quiet_once_each_family_has_met_the_clients(dense: bool) -> None:
    quiet = list[bool]()
    for seed in range(8):
        seen = set[str]()
        for steps, end in list_rounds(
            plan(FAMILIES, Scope(nodes=THREE), dense=dense, seconds=120, seed=seed)
        ):
            quiet.append(end.fault.quiet)
            if end.fault.quiet:
                assert seen == {*FAMILIES}
                assert all(isinstance(each.fault, f.Rollback) for each in steps if each.awaits_write_ns)
            seen |= {each.fault.family for each in steps if isinstance(each.fault, f.Disruption)}
    assert 0 < sum(quiet) < len(quiet) / 5


def test_a_timetable_ends_on_time_and_aims_half_of_its_faults_at_the_leader() -> None:
    steps = plan(["pause"], Scope(nodes=THREE, leader=True), dense=False)
    pairs = list_injections(steps)[:-1]
    lengths = sorted(heal.time - fault.time for fault, heal in pairs)
    assert 599 * SECOND < steps[-1].time < 600 * SECOND
    assert SECOND / 5 <= lengths[0] < lengths[len(lengths) * 4 // 5] <= SECOND < lengths[-1] <= 3 * SECOND
    assert sum(fault.fault.nodes == (LEADER,) for fault, _ in pairs) / len(pairs) == pytest.approx(
        1 / 2, abs=0.07
    )
    assert len([*list_rounds(steps)]) / len(pairs) == pytest.approx(2 / 3, abs=0.07)


def test_crashes_in_rounds_come_alone_in_loops_in_stages_and_with_restarts_in_turn() -> None:
    injections = list_injections(plan(["kill", "pause"], Scope(nodes=THREE), dense=False))[:-1]
    shapes = {" ".join(f"{f.tag_of(s.fault)}{len(s.fault.nodes)}" for s in each) for each in injections}
    assert shapes >= {
        "kill1 restart1",
        "kill3 restart3 kill3 restart3",
        "kill3 restart1 restart1 restart3",
        "kill1 kill2 restart1 restart1 restart2",
        "pause1 kill2 resume1 restart1 restart2",
    }


@pytest.mark.parametrize("leader", [False, True])
def test_a_member_that_can_rejoin_is_replaced_by_itself_or_leaves_for_a_while(leader: bool) -> None:
    steps = plan(["membership"], Scope(nodes=THREE, rejoins=True, leader=leader), dense=False, seconds=90)
    nodes = (*THREE, LEADER) if leader else THREE
    expected = {own for n in nodes for own in ((f.Replace(n, n),), (f.Leave(n), f.SettleRing()))}
    assert {tuple(s.fault for s in each) for each in list_injections(steps)[:-1]} == expected


def test_only_the_last_part_goes_on_for_the_families_that_are_still_owed() -> None:
    shared = FAMILIES, Scope(nodes=THREE), Draws(1)
    for each in (
        Injections(*shared, in_rounds=True),
        DenseInjections(*shared, election_ns=SECOND, failover_ns=0),
    ):
        assert each.plan_rounds(0, 0, 0, SECOND, is_last=False) == []
        assert each.plan_rounds(1, 0, 0, SECOND, is_last=True)


def test_a_run_divides_evenly_into_parts_and_rounds() -> None:
    assert (parts(119, 10), parts(180, 10)) == ([(0, 119)], [(0, 60), (80, 120), (140, 180)])
    steps = divide_into_rounds([TimedFault(30, f.Kill(A))], 3, 90)
    assert [(each.time, each.fault) for each in steps] == [
        (30, f.Settle()),
        (30, f.Kill(A)),
        (60, f.Settle()),
    ]


def test_another_plan_continues_once_the_faults_of_the_same_kind_are_healed() -> None:
    def inject(fault: f.Disruption, at_ns: int, number: int) -> list[TimedFault]:
        return [
            TimedFault(at_ns + 4 * n, each, SERIES_MAX * number + n)
            for n, each in enumerate((fault, f.undo(fault)))
        ]

    begun = inject(f.Kill(A), 1, 1)
    for (fault, free_ns), at_ns in product(((f.Pause(A), 5), (f.Skew({"a": 1}), 2)), range(8)):
        other = inject(fault, at_ns, 3)
        expected = sorted(begun + (other if at_ns > free_ns else []), key=lambda each: each.time)
        assert continue_plan(begun + inject(f.Kill(A), 20, 2), 1, other, 2) == expected


@pytest.mark.parametrize("dense", [False, True])
def test_a_family_without_any_node_to_hit_is_left_out(dense: bool) -> None:
    scope = Scope(nodes=THREE, destructible=lambda _: ())
    for families in (["wipe"], ["wipe", "membership"]):
        assert not list_injections(plan(families, scope, dense=dense, seconds=20))


def test_the_heals_of_own_faults_on_links_come_first_and_the_others_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for each in (
        custom.family("jam", "", {}, "links", instant=False),
        custom.family("lock", "", {}, instant=False),
        custom.family("poke", "", {}, instant=True),
    ):
        monkeypatch.setitem(f.FAMILY, each.name, each)
    assert f.healers(("lock", "poke", "kill", "jam"), A) == [
        f.EndCustom(A, "jam"),
        f.Restart(A),
        f.EndCustom(A, "lock"),
    ]


# Dense rounds


@pytest.mark.parametrize("size", [3, 4, 5])
def test_a_dense_step_waits_for_a_write_only_while_a_majority_is_up(size: int) -> None:
    steps = plan(["kill", "pause"], Scope(nodes=FIVE[:size]), dense=True, seconds=1_000)
    away = {
        len({node for _, node in owed})
        for owed, step in zip(follow(steps), steps[1:], strict=False)
        if step.awaits_write_ns
    }
    assert away == {*range((size + 1) // 2)}


@pytest.mark.parametrize("leader", [False, True])
def test_a_mixed_round_aims_at_the_leader_at_the_last_victim_or_at_any_node(leader: bool) -> None:
    injections = list_injections(plan(["throttle"], Scope(nodes=THREE, leader=leader), dense=True))
    hit = {each[0].fault.nodes for each in injections if len(each[0].fault.nodes) == 1}
    assert hit == {(each,) for each in (*THREE, VICTIM, LEADER if leader else LAST)}


@pytest.mark.parametrize("size", [4, 5])
def test_a_cornered_minority_gets_writes_before_it_is_wiped(size: int) -> None:
    injections = list_injections(plan(["wipe", "partition"], Scope(nodes=FIVE[:size]), dense=True))
    corners = [each for each in injections if isinstance(each[1].fault, f.Wipe)]
    for cut, wipe, *heals in corners:
        assert sorted(list_victims(cut.fault)) == [*wipe.fault.nodes]
        assert len(wipe.fault.nodes) == (size - 1) // 2
        assert [type(each.fault) for each in heals] == [f.HealPartition, f.Restart]
    assert any(each[1].awaits_write_ns for each in corners)


def test_a_rollback_waits_until_there_is_a_write_to_undo() -> None:
    injections = list_injections(plan(["rollback"], Scope(nodes=FIVE), dense=True))
    assert {(type(each[1].fault), each[1].awaits_write_ns) for each in injections} == {
        (f.Rollback, 6 * SECOND)
    }


def test_a_database_without_a_leader_gets_mostly_mixed_rounds_that_begin_with_a_partition() -> None:
    _, *rounds = list_rounds(plan(["kill", "partition"], Scope(nodes=FIVE), dense=True))
    mixed = [steps for steps, _ in rounds if len(list_injections(steps)) > 1]
    assert len(mixed) / len(rounds) == pytest.approx(3 / 4, abs=0.1)
    assert {steps[0].fault.family for steps in mixed} == {"partition"}


def test_the_last_crash_follows_the_plan_in_half_of_the_runs() -> None:
    last = TimedFault(7, f.Settle(), 1_500)
    endings = {(*plan_last_crash(["kill"], A, last, Draws(seed), 1),) for seed in range(9)}
    assert endings == {
        (),
        (
            TimedFault(8, f.Kill(A), 2_000),
            TimedFault(9, f.Restart(A), 2_001),
            TimedFault(10, f.Settle(), 2_002),
        ),
    }
    assert (
        plan_last_crash(["fsync"], A, last, Draws(1), 1)
        == plan_last_crash(["fsync", "kill"], (), last, Draws(1), 1)
        == []
    )


def rotate(scope: Scope, *families: str, failpoints: bool = False, failover_ns: int = 0) -> list[list[Any]]:
    return [
        Rotation(scope, families, failpoints, Draws(seed), SECOND, 6).plan(failover_ns) for seed in range(100)
    ]


@pytest.mark.parametrize(("size", "failover_ns"), [*product((3, 4, 5), (0, 9))])
def test_a_rotation_takes_each_node_away_in_turn_and_as_many_as_a_majority_allows(
    size: int, failover_ns: int
) -> None:
    turns, minority = set[int](), (size - 1) // 2
    for steps in rotate(Scope(nodes=FIVE[:size]), "pause", failover_ns=failover_ns):
        first, *later = away = [{*each.fault.nodes} for each in steps if isinstance(each.fault, f.Pause)]
        assert (len(first), {*map(len, later)}) == (1 if failover_ns else minority, {minority})
        assert all(a.isdisjoint(b) for a, b in pairwise(away)) and len(first.union(*later)) == size
        assert [at for at, each in enumerate(steps) if each.awaits_write_ns == 9] == (
            [1] if failover_ns else []
        )
        assert len(steps) == 2 * len(away) and steps[-1].awaits_write_ns
        assert all(a.time < b.time for a, b in pairwise(steps))
        turns.add(len(later))
    assert turns == {*range(6, 15)}


def test_a_turn_of_a_rotation_waits_for_a_write_or_else_for_a_moment_of_the_failover() -> None:
    rotations = rotate(Scope(nodes=FIVE, leader=True, sees_calls=True), "partition", "power", failpoints=True)
    kinds = set[tuple[type, str]]()
    for step, later in (pair for each in rotations for pair in pairwise(each)):
        assert not step.awaits_messages
        if isinstance(fault := step.fault, AtFailpoint):
            kinds.add((type(fault), fault.during))
            assert (fault.during, fault.wait_ns) == (
                ("writes", 300 * MS) if step.awaits_write_ns else ("failover", 2 * SECOND)
            )
            assert fault.during == "writes" or fault.nodes == (FOLLOWER,)
            assert list_victims(later.fault) == ["minority with leader"]
            assert later.time - step.time == 20 * MS
        assert (
            not (
                isinstance(fault, f.Partition)
                and later.fault == f.HealPartition()
                and later.time - step.time < MS
            )
            or later.awaits_write_ns
        )
    crashes = product((f.KillAtFailpoint, f.PowerLossAtFailpoint), ("writes", "failover"))
    assert kinds == {
        *crashes,
        (f.StopAtFailpoint, "writes"),
        (f.ErrorAtFailpoint, "writes"),
    }
    assert {each[0].fault.shape for each in rotations} == {"isolate"}


# Maintenance


def test_a_run_keeps_at_least_two_operations() -> None:
    sizes = {len(choose_operations(dict.fromkeys(FIVE, ""), Draws(seed))) for seed in range(200)}
    assert sizes == {2, 3, 4, 5}


def test_operations_take_turns_on_running_nodes_while_a_majority_is_up() -> None:
    faults = f.Kill(A), f.Pause(("b",)), f.Restart(A), f.Resume(("b",))
    planned = [TimedFault(1_000 * n, each, awaits_messages=1) for n, each in enumerate(faults, 1)]
    steps: list[Any] = add_maintenance(
        planned, {"compact": "", "move": LEADER}, FIVE[:4], (1_000, 5_000), Draws(1), 4
    )
    added = [each for each in steps if each not in planned]
    expected = {(n, node) for n, up in {1: "bcd", 3: "acd", 4: "abcd"}.items() for node in (*up, LEADER)}
    assert {(each.time // 1_000, *each.fault.nodes) for each in added} == expected
    assert all(a.fault.values != b.fault.values for a, b in zip(added[::2], added[1::2], strict=False))
    assert {b.time - a.time for a, b in pairwise(added) if a.time > 3_000} == {*range(1, 9)}
    assert len({each.order for each in added}) == len(added)


def test_no_operation_disturbs_a_test_of_the_failover() -> None:
    steps = f.Settle(), f.Pause(A), f.Resume(A)
    planned = [
        TimedFault(n * SECOND, steps[n % 3], SERIES_MAX * n, awaits_write_ns=SECOND * (n % 3 == 2))
        for n in range(300)
    ]
    added = add_maintenance(planned, {"compact": ""}, THREE, (0, 300 * SECOND), Draws(1))
    assert len(added) > 500
    assert {type(b.fault) for a, b in pairwise(added) if a.fault == f.Settle()} == {f.Pause}


def add_compactions(fault: f.Action, wait_ns: int) -> list[tuple[Any, Any]]:
    """Plans a step 600 times. Returns the operations that come before them, each with its step."""
    planned = [
        TimedFault(100 * MS * n, fault, SERIES_MAX * n, awaits_write_ns=wait_ns) for n in range(1, 601)
    ]
    steps = add_maintenance(planned, {"compact": ""}, THREE, (0, 0), Draws(1))
    pairs = [(a, b) for a, b in pairwise(steps) if isinstance(a.fault, f.Custom)]
    for operation, step in pairs:
        assert (operation.awaits_write_ns, step.awaits_write_ns) == (wait_ns, min(wait_ns, SECOND))
        assert MS <= step.time - operation.time <= 100 * MS and 0 < operation.order - step.order < SERIES_MAX
    return pairs


@pytest.mark.parametrize(
    ("fault", "node"),
    [
        (f.Kill(A), "a"),
        (f.Stop(("minority with leader",)), LEADER),
        (f.PowerLoss(("minority without leader",)), FOLLOWER),
        (f.KillAtFailpoint(A), "a"),
    ],
)
def test_half_of_the_crashes_come_right_after_an_operation_on_their_node(fault: f.Action, node: str) -> None:
    aimed = add_compactions(fault, 0)
    assert len(aimed) == pytest.approx(300, rel=0.2)
    assert {operation.fault.nodes for operation, _ in aimed} == {(node,)}
    assert {getattr(step.fault, "during", "compact") for _, step in aimed} == {"compact"}
    ways = {(v["awaited"], "repeated" in v) for v in (dict(each.fault.values) for each, _ in aimed)}
    assert ways == ({(False, True)} if isinstance(fault, AtFailpoint) else {(False, False), (True, False)})


@pytest.mark.parametrize("fault", [f.Partition("", (("b", "a"),)), f.Restart(A)])
def test_an_operation_follows_each_awaited_write_on_the_node_that_has_answered(fault: f.Action) -> None:
    assert not add_compactions(fault, 0)
    assert [operation.fault.nodes for operation, _ in add_compactions(fault, 9 * SECOND)] == [(LAST,)] * 600


def test_half_of_the_failpoints_stay_amid_writes_although_an_operation_comes_first() -> None:
    pairs = add_compactions(f.KillAtFailpoint(A, during="writes"), 5)
    assert len(pairs) == 600
    assert sum(step.fault.during == "writes" for _, step in pairs) == pytest.approx(300, rel=0.2)
