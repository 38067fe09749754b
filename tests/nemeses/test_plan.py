"""Planned faults have the right shape, are always healed, and depend only on the seed."""

from itertools import pairwise

import pytest
from fault_plans import plan, scheme
from hypothesis import given
from hypothesis import strategies as st

from sunder.machine.draws import Draws
from sunder.nemeses import clock, membership, partition
from sunder.nemeses.fault import (
    FAMILIES,
    Action,
    CutOffClients,
    Disruption,
    Drift,
    FailFsync,
    HealPartition,
    Impair,
    Join,
    Kill,
    KillClients,
    Leave,
    MendDisk,
    Partition,
    PauseClients,
    Quiesce,
    Replace,
    ResetClocks,
    ResetConnections,
    Restart,
    Resume,
    Rollback,
    Rot,
    SettleRing,
    Skew,
    Snapshot,
    Stop,
    Strobe,
    Wipe,
    healers,
    undo,
)
from sunder.nemeses.plan import (
    Scope,
    budget,
    continue_plan,
    creeping,
    parts,
)
from sunder.nemeses.target import is_late, nodes_in

FIVE = ("a", "b", "c", "d", "e")
SECOND = 1_000_000_000


def hears(blocked: set[tuple[str, str]], node: str) -> set[str]:
    """Returns the nodes whose packets still reach `node`, including `node` itself."""
    return {other for other in FIVE if (other, node) not in blocked}


def test_halves_separate_two_nodes_from_three() -> None:
    cut = partition.halves(FIVE)
    assert hears(cut, "a") == {"a", "b"}
    assert hears(cut, "e") == {"c", "d", "e"}


def test_an_isolated_node_has_no_links() -> None:
    cut = partition.isolate(FIVE)
    assert hears(cut, "a") == {"a"}
    assert hears(cut, "b") == {"b", "c", "d", "e"}


def test_a_bridge_reaches_both_sides() -> None:
    cut = partition.bridge(FIVE)
    assert hears(cut, "c") == set(FIVE)
    assert hears(cut, "a") == {"a", "b", "c"}
    assert hears(cut, "e") == {"c", "d", "e"}


def test_in_a_ring_of_majorities_each_node_sees_another_majority() -> None:
    cut = partition.majorities_ring(FIVE)
    majorities = [frozenset(hears(cut, n)) for n in FIVE]
    assert all(len(m) == 3 for m in majorities)
    assert len(set(majorities)) == 5


def test_one_way_blocks_only_one_direction() -> None:
    cut = partition.one_way(FIVE)
    assert ("a", "e") in cut
    assert ("e", "a") not in cut


def test_a_half_healed_partition_opens_one_direction_of_each_link() -> None:
    whole = Partition("halves", tuple(sorted(partition.halves(FIVE))))
    half = partition.half_healed(whole, Draws(1), 1)
    assert len(half.blocked) * 2 == len(whole.blocked)
    assert all((b, a) not in half.blocked for a, b in half.blocked)
    one_way = Partition("one-way", (("a", "c"), ("b", "c")))
    assert partition.half_healed(one_way, Draws(1), 1).blocked == (("c", "a"), ("c", "b"))


@pytest.mark.slow
@given(st.integers(0, 2**32), st.sets(st.sampled_from(FAMILIES), min_size=1), st.integers(0, 20 * SECOND))
def test_faults_are_healed_before_the_family_is_injected_again_and_at_the_end(
    seed: int, chosen: set[str], reseed_ns: int
) -> None:
    families = tuple(sorted(chosen))
    standing: dict[str, object] = {}
    first = plan(families, FIVE, 20 * SECOND, 2 * SECOND, Draws(seed))
    other = plan(families, FIVE, 20 * SECOND, 2 * SECOND, Draws(seed + 1), begin_ns=reseed_ns)
    injected = sum(timed.time <= reseed_ns for timed in first)
    both = continue_plan(first, injected, other, reseed_ns)
    assert both[:injected] == first[:injected]
    for timed in both:
        fault = timed.fault
        if isinstance(fault, Join | Leave | Replace | Snapshot):
            continue  # membership changes are not healed, and snapshots do no harm
        if isinstance(fault, Disruption):
            kind = type(fault).__name__ if isinstance(fault, Partition) else "process"
            if isinstance(fault, Skew | Drift | Strobe):
                kind = "clock"
            if isinstance(fault, Impair | ResetConnections):
                kind = "network"
            if isinstance(fault, PauseClients | KillClients | CutOffClients):
                kind = "client"
            assert kind not in standing or (isinstance(fault, Partition) and fault.shape == "half-healed")
            standing[kind] = fault
        else:
            kind = next(k for k, disruption in standing.items() if undo(disruption) == fault)  # pyright: ignore
            del standing[kind]
    heals = {type(h) for h in healers(families, FIVE)}
    assert {type(undo(disruption)) for disruption in standing.values()} <= heals  # pyright: ignore


@given(st.integers(0, 2**32))
def test_the_plan_depends_only_on_the_seed(seed: int) -> None:
    args = (FAMILIES, FIVE, 10 * SECOND, 2 * SECOND)
    assert plan(*args, Draws(seed)) == plan(*args, Draws(seed))


def test_no_family_means_no_fault() -> None:
    assert plan((), FIVE, 10 * SECOND, 2 * SECOND, Draws(1)) == []
    assert healers((), FIVE) == []


@pytest.mark.parametrize(
    ("families", "expected"),
    [
        (
            ("clock", "kill", "partition", "pause"),
            [HealPartition(), Resume(FIVE), Restart(FIVE), ResetClocks()],
        ),
        (("kill", "power"), [Restart(FIVE)]),
        (("wipe", "rot", "fsync", "partition"), [HealPartition(), MendDisk(FIVE), Restart(FIVE)]),
    ],
)
def test_links_are_healed_first_and_clocks_last(families: tuple[str, ...], expected: list[object]) -> None:
    assert healers(families, FIVE) == expected


@pytest.mark.parametrize("name", FAMILIES)
def test_every_family_is_healed_at_the_end(name: str) -> None:
    heals = healers((name,), FIVE)
    assert len(heals) == (2 if name == "client" else 1)
    assert not any(isinstance(heal, Disruption) for heal in heals)


def test_over_many_seeds_every_shape_and_mode_is_drawn() -> None:
    drawn = [partition.Partition.choose(FIVE, Draws(seed), 1) for seed in range(200)]
    assert {p.shape for p in drawn} == set(partition.SHAPES)
    assert {p.mode for p in drawn} == {"drop", "reject"}
    assert all(isinstance(p, Partition) and p.blocked for p in drawn)


def test_over_many_seeds_clocks_jump_drift_and_strobe_both_ways_on_some_nodes_and_not_on_all() -> None:
    seen: set[tuple[str, bool]] = set()
    for seed in range(300):
        fault = clock.Skew.choose(FIVE, Draws(seed), 1)
        match fault:
            case Skew(sizes) | Drift(sizes):
                hit, amounts = tuple(sizes), list(sizes.values())
            case Strobe(nodes, step_ns, period_ns):
                hit, amounts = nodes, [step_ns]
                assert SECOND // 20 <= period_ns <= SECOND
        assert 0 < len(hit) < len(FIVE)
        assert all(amounts)
        seen |= {(type(fault).__name__, amount > 0) for amount in amounts}
    assert seen == {(kind, ahead) for kind in ("Skew", "Drift", "Strobe") for ahead in (True, False)}


@given(st.integers(0, 2**31), st.booleans())
def test_membership_changes_are_possible_in_order_and_replace_at_most_one_node(
    seed: int, replaces: bool
) -> None:
    inside: set[str] = set(FIVE)
    outside, dead = {"x", "y"}, set[str]()
    for number in range(1, 13):
        change = membership.change(FIVE, ("x", "y"), Draws(seed), number, replaces=replaces)
        match change:
            case Join(node):
                assert node in outside
                inside.add(node)
                outside.discard(node)
            case Leave(node):
                assert node in inside
                inside.discard(node)
                outside.add(node)
            case Replace(gone, node):
                assert replaces
                assert gone in inside
                assert node in outside
                assert not dead
                dead.add(gone)
                inside.discard(gone)
                inside.add(node)
                outside.discard(node)
            case None:
                raise AssertionError("somebody can always join or leave here")
        assert len(inside) >= membership.MEMBERS_MIN


def test_the_ring_settles_after_everything_else_is_healed() -> None:
    events = plan(
        ("membership", "kill"), FIVE, 60 * SECOND, 2 * SECOND, Draws(3), spares=("x", "y"), replaces=True
    )
    made = [e.fault for e in events if isinstance(e.fault, Join | Leave | Replace)]
    assert len(made) > 5
    assert not [e for e in events if isinstance(e.fault, SettleRing)]
    assert healers(("membership", "kill", "partition"), FIVE)[-1] == SettleRing()


@pytest.mark.slow
@given(st.integers(0, 2**32), st.integers(1, 3))
def test_destructive_faults_stay_within_the_budget_and_others_do_not(seed: int, w_min: int) -> None:
    draws = Draws(seed)
    may = budget(FIVE, w_min, draws)
    assert len(may) == w_min - 1
    hit: set[str] = set()
    for timed in plan(FAMILIES, FIVE, 60 * SECOND, 2 * SECOND, draws, destructible=may):
        if isinstance(timed.fault, Wipe | Rollback | Rot | FailFsync):
            hit.update(timed.fault.nodes)
    assert hit <= set(may)
    assert bool(hit) == (w_min > 1)


def test_without_a_budget_any_node_may_be_hit() -> None:
    hit: set[str] = set()
    for seed in range(20):
        for timed in plan(("wipe", "rot"), FIVE, 20 * SECOND, 2 * SECOND, Draws(seed)):
            if isinstance(timed.fault, Wipe | Rot):
                hit.update(timed.fault.nodes)
    assert hit == set(FIVE)


@given(st.integers(0, 2**32))
def test_a_rollback_follows_its_snapshot(seed: int) -> None:
    taken: set[tuple[str, ...]] = set()
    for timed in plan(("rollback", "kill"), FIVE, 20 * SECOND, 2 * SECOND, Draws(seed)):
        if isinstance(timed.fault, Snapshot):
            taken.add(timed.fault.nodes)
        if isinstance(timed.fault, Rollback):
            assert timed.fault.nodes in taken


def test_creeping_damage_hits_all_nodes_in_turn_before_they_restart() -> None:
    for seed in range(20):
        planned = creeping(FIVE, 60 * SECOND, 2 * SECOND, Draws(seed))
        rots = [(t.time, t.fault) for t in planned if isinstance(t.fault, Rot)]
        assert sorted(node for _, rot in rots for node in rot.nodes) == sorted(FIVE)
        assert not any(rot.stopped for _, rot in rots)
        assert {later - at for (at, _), (later, _) in pairwise(rots)} == {2 * SECOND}
        assert [t.fault for t in planned[-2:]] == [Kill(FIVE), Restart(FIVE)]
        assert planned[-2].time == rots[-1][0] + 2 * SECOND < 60 * SECOND


def test_a_rolling_restart_stops_every_node_once_and_never_two_at_a_time() -> None:
    seen = 0
    for seed in range(20):
        down: set[str] = set()
        stopped: list[str] = []
        for timed in plan(("stop",), FIVE, 6 * SECOND, 4 * SECOND, Draws(seed)):
            match timed.fault:
                case Stop(nodes):
                    stopped += nodes
                    assert not down
                    down.update(nodes)
                case Restart(nodes):
                    down -= set(nodes)
                case other:
                    raise AssertionError(other)
        seen += sorted(stopped) == sorted(FIVE) and len(set(stopped)) == 5
    assert seen >= 3


def varied(seed: int, *families: str, time_s: int = 60) -> list[Action]:
    scope = Scope(nodes=FIVE, keys=("k0", "k1"))
    weights = dict.fromkeys(families, 1)
    return [
        t.fault
        for t in scheme(weights, scope, [(0, time_s * SECOND)], 2 * SECOND, Draws(seed), in_rounds=True)
    ]


def test_only_plans_in_rounds_have_crash_loops_and_partitions_around_primary_replicas() -> None:
    loops = aimed = 0
    for seed in range(5):
        faults = varied(seed, "kill", "partition")
        loops += sum(a == c and isinstance(a, Kill) for a, c in zip(faults, faults[2:], strict=False))
        aimed += sum(any(map(is_late, nodes_in(f))) for f in faults)
        plain = plan(("kill", "partition"), FIVE, 60 * SECOND, 2 * SECOND, Draws(seed))
        assert not [t for t in plain if any(map(is_late, nodes_in(t.fault)))]
    assert loops > 3
    assert aimed > 3


@pytest.mark.slow
@given(st.integers(0, 2**32), st.sets(st.sampled_from(FAMILIES), min_size=1))
def test_all_families_are_injected(seed: int, chosen: set[str]) -> None:
    weights = dict.fromkeys(sorted(chosen), 1)
    events = scheme(weights, Scope(nodes=FIVE, spares=("x",)), [(0, 60 * SECOND)], 2 * SECOND, Draws(seed))
    injected = {e.fault.family for e in events if isinstance(e.fault, Disruption)}
    assert injected == set(weights)


@pytest.mark.slow
@given(st.integers(0, 2**32))
def test_no_other_node_fails_while_a_node_of_a_small_cluster_is_away(seed: int) -> None:
    scope = Scope(nodes=("a", "b", "c"), rejoins=True)
    families = ("partition", "kill", "membership")
    events = scheme(dict.fromkeys(families, 1), scope, [(0, 60 * SECOND)], 10 * SECOND, Draws(seed))
    assert {event.fault.family for event in events if isinstance(event.fault, Disruption)} == set(families)
    active: set[type[Action]] = set()
    for event in events:
        if isinstance(event.fault, Leave):
            assert not active & {HealPartition, Restart}
        if isinstance(event.fault, Disruption):
            assert SettleRing not in active
            active.add(event.fault.heal)
        else:
            active.discard(type(event.fault))
        active -= {SettleRing} if isinstance(event.fault, Replace) else set()  # the node joins again at once


@pytest.mark.slow
@given(st.integers(0, 2**32))
def test_protected_nodes_only_lose_their_links(seed: int) -> None:
    scope = Scope(nodes=FIVE, protected=("a", "b"))
    families = ("partition", "kill", "pause", "clock", "disk-full")
    events = scheme(dict.fromkeys(families, 1), scope, [(0, 60 * SECOND)], 2 * SECOND, Draws(seed))
    disruption = [event.fault for event in events if isinstance(event.fault, Disruption)]
    assert {fault.family for fault in disruption} == set(families)
    for fault in disruption:
        links = isinstance(fault, Partition)
        assert ("'a'" in str(fault)) <= links
        assert ("'b'" in str(fault)) <= links


@pytest.mark.slow
@given(st.integers(0, 2**32))
def test_each_part_of_a_run_has_its_own_budget(seed: int) -> None:
    draws = Draws(seed)
    windows = parts(60 * SECOND, 2 * SECOND)
    assert len(windows) == 5
    scope = Scope(nodes=FIVE, destructible=lambda part: budget(FIVE, 2, draws, part))
    hit: set[str] = set()
    ever: set[str] = set()
    quiesced = 0
    for timed in scheme({"wipe": 1, "partition": 1}, scope, windows, 2 * SECOND, draws):
        match timed.fault:
            case Wipe(nodes):
                hit.update(nodes)
                ever |= hit
                assert len(hit) == 1
            case Quiesce():
                quiesced += 1
                hit.clear()
            case _:
                pass
    assert quiesced == 4
    assert ever


def test_a_short_run_has_one_part() -> None:
    assert parts(10 * SECOND, 2 * SECOND) == [(0, 10 * SECOND)]
