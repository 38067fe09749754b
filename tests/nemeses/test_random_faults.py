"""Each family draws the faults that its description promises, and each fault knows its limits."""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import cache
from itertools import product
from typing import Any

import pytest

from sunder.machine.draws import Draws
from sunder.nemeses import client, failpoint, membership, network, partition, series, target
from sunder.nemeses import fault as f
from sunder.nemeses.draw import between, choose, log_uniform
from sunder.nemeses.failpoint import Catalog
from sunder.nemeses.pins import Pins

MS, SECOND = 10**6, 10**9
NODES = ("a", "b", "c", "d", "e", "f")
A, AB = ("a",), (("a", "b"),)
DRAW, NUMBERS = Draws(1), range(2_000)


@cache
def draw_all(family: str) -> list[Any]:
    if family != "client":
        return [f.FAMILY[family].choose(NODES, DRAW, n) for n in NUMBERS]
    return [client.random_fault(NODES, 5, DRAW, n) for n in NUMBERS]


def assert_odds(values: Iterable[object], weights: dict[Any, float]) -> None:
    """Each count must be within four standard deviations of what its weight says."""
    counts = Counter(values)
    assert counts.keys() == weights.keys()
    for value, weight in weights.items():
        mean = counts.total() * (share := weight / sum(weights.values()))
        assert abs(counts[value] - mean) <= 4 * (mean * (1 - share)) ** 0.5, counts


def test_a_random_number_reaches_both_limits_and_stays_between_them() -> None:
    for low, high in ((1, 1), (1, 2), (2, 7), (3, 12)):
        for pick in (between, log_uniform):
            assert {pick(low, high, DRAW, "x", n) for n in range(200)} == {*range(low, high + 1)}
    assert_odds(
        (log_uniform(2**20, 2**24 - 1, DRAW, "x", n).bit_length() for n in NUMBERS),
        dict.fromkeys(range(21, 25), 1),
    )
    assert_odds((choose("aab", DRAW, "x", n) for n in NUMBERS), {"a": 2, "b": 1})


@pytest.mark.parametrize(
    ("families", "sizes"),
    [
        ("kill stop new-address", {1: 4, 2: 3, 6: 1}),
        ("pause throttle slow-disk disk-full", {1: 1, 2: 1}),
        ("power", {1: 1, 2: 1, 6: 2}),
        ("wipe rollback rot fsync failpoint", {1: 1}),
        ("clock", dict.fromkeys(range(1, 6), 1)),
    ],
)
def test_a_family_hits_one_node_a_minority_or_all(families: str, sizes: dict[int, float]) -> None:
    for family in families.split():
        hit = [target.nodes_in(each) for each in draw_all(family)]
        assert_odds(map(len, hit), sizes)
        assert_odds((node for each in hit for node in each), dict.fromkeys(NODES, 1))
        assert {(each.family, each.problem()) for each in draw_all(family)} == {(family, "")}


@pytest.mark.parametrize(
    ("family", "field", "weights"),
    [
        ("clock", "__class__", {f.Skew: 6, f.Drift: 1, f.Strobe: 1}),
        ("client", "__class__", {f.PauseClients: 2, f.KillClients: 1, f.CutOffClients: 1}),
        ("network", "__class__", {f.Impair: 5, f.ResetConnections: 1}),
        ("network", "kind", dict.fromkeys(network.KINDS, 1)),
        ("failpoint", "__class__", {f.KillAtFailpoint: 3, f.HoldAtFailpoint: 1}),
        ("failpoint", "starting", {False: 5, True: 1}),
        ("partition", "mode", {"drop": 3, "reject": 1}),
        ("rot", "unreadable", {False: 3, True: 1}),
        ("rot", "stopped", {False: 1, True: 1}),
        ("rot", "flips", dict.fromkeys(range(1, 5), 1)),
        ("throttle", "percent", dict.fromkeys(range(5, 51), 1)),
        ("slow-disk", "factor", dict.fromkeys(range(5, 61), 1)),
    ],
)
def test_each_kind_of_fault_has_its_share(family: str, field: str, weights: dict[Any, float]) -> None:
    assert_odds((getattr(each, field) for each in draw_all(family) if hasattr(each, field)), weights)


def test_the_strength_of_a_fault_covers_its_range() -> None:
    for field, least, doublings in (("offsets_ns", 50 * MS, 12), ("rates_ppm", 1_000, 10)):
        drawn = {size for each in draw_all("clock") for size in getattr(each, field, {}).values()}
        assert drawn == {sign * least << n for sign in (1, -1) for n in range(doublings)}
    holds = sorted(each.hold_ns for each in draw_all("failpoint"))
    assert holds[0] == 3 * MS and 280 * MS < holds[-1] <= 300 * MS
    assert {len(getattr(each, "clients", A)) for each in draw_all("client")} == {1, 2}
    assert {client.random_fault(A, 1, DRAW, n) for n in range(30)} == {
        f.PauseClients((0,)),
        f.KillClients((0,)),
    }
    assert not any(each.problem() for each in draw_all("network"))


@pytest.mark.parametrize(
    ("make", "least", "most"),
    [
        (lambda n: f.Throttle(A, n), 1, 90),
        (lambda n: f.Rot(A, n), 1, 100_000),
        (lambda n: f.SlowFsync(A, n), 2, None),
        (lambda n: f.Drift({"a": 1, "b": n}), -999_999, 1_000_000),
        (lambda n: f.Strobe(A, 1, n), MS, 4 * SECOND),
        (lambda n: f.Impair("", AB, loss_percent=n), 1, 100),
        (lambda n: f.Impair("", AB, delay_ms=1, duplicate_percent=n), 0, 100),
        (lambda n: f.Impair("", AB, jitter_ms=1, reorder_percent=n), 0, 100),
        (lambda n: f.Impair("", AB, delay_ms=1, bandwidth_kbit=n), 0, None),
        (lambda n: f.Partition("", (*AB, ("a", "a"))[:n]), 1, 1),
        (lambda n: f.ErrorAtFailpoint(NODES[:n]), 1, 1),
        (lambda n: f.ErrorAtFailpoint(A, "before sync *", skip=n), 0, None),
        (lambda n: f.KillAtFailpoint(A, hold_ns=n), 0, 5 * SECOND),
        (lambda n: f.StopAtFailpoint(A, hold_ns=n), 50 * MS, 5 * SECOND),
        (lambda n: f.HoldAtFailpoint(A, wait_ns=n), 1, 60 * SECOND),
        (lambda n: f.HoldAtFailpoint(A, wait_ns=n, delay_ns=9), 0, 60 * SECOND),
    ],
)
def test_a_fault_is_possible_exactly_within_its_limits(
    make: Callable[[int], f.Action], least: int, most: int | None
) -> None:
    assert make(least - 1).problem() and not make(least).problem()
    assert most is None or (make(most + 1).problem() and not make(most).problem())


def test_the_traits_of_faults_follow_from_their_families() -> None:
    faults = [each for name in f.FAMILIES if name != "membership" for each in draw_all(name)[:50]]
    assert {type(each) for each in faults if each.instant} == {
        f.ResetConnections,
        f.KillClients,
        f.HoldAtFailpoint,
    }
    assert {each.family for each in (*faults, f.Leave("a")) if not f.takes_nodes(each)} == {
        "partition",
        "network",
        "clock",
        "client",
    }
    assert not any(f.takes_nodes(f.undo(each)) for each in faults)
    assert {*f.DESTRUCTIVE} == {"wipe", "rollback", "rot", "fsync"}
    assert f.healers(("kill", "rot"), A, ("z",)) == [f.MendDisk(A), f.Restart(("a", "z"))]


@pytest.mark.parametrize("size", range(2, 10))
def test_each_shape_of_partition_leaves_each_node_the_right_number_of_peers(size: int) -> None:
    nodes, few = tuple("abcdefghi"[:size]), size // 2
    many = size - few

    def reach(shape: str) -> list[int]:
        blocked = partition.block_links(shape, nodes)
        return [sum((a, b) not in blocked for b in nodes) for a in nodes]

    assert reach("halves") == [few] * few + [many] * many
    assert reach("one-way") == [few] * few + [size] * many
    assert reach("isolate") == [1] + [size - 1] * (size - 1)
    assert reach("bridge") == [few + 1] * few + [size] + [many] * (many - 1)
    assert {*reach("majorities-ring")} in ({few + 1}, {few + 2})
    drawn: Any = partition.Partition.choose
    assert len({each.shape for n in range(40) if not (each := drawn(nodes, DRAW, n)).problem()}) == (
        5 if size > 3 else 3
    )


def test_named_nodes_and_places_decide_which_links_fail() -> None:
    def spell(links: Iterable[tuple[str, str]]) -> str:
        return " ".join(map("".join, links))

    three = NODES[:3]
    assert [spell(network.links(each, three)) for each in network.WHERE] == [
        "ab ac ba ca",
        "ab ac",
        "ba ca",
        "ab ba",
        "ab",
        "ab ac ba bc ca cb",
    ]
    assert [
        spell(partition.block_links(each, three, ("b", "c")))
        for each in ("halves", "isolate", "one-way", "bridge")
    ] == ["ab ac ba ca", "ab ac ba ca", "ba ca", "ab ba"]
    assert spell(partition.deafen(three, A).blocked) == "ba ca"


def test_a_target_becomes_its_nodes_in_every_kind_of_field() -> None:
    for fault, resolved in [
        (f.Kill(("x", "b", "c")), f.Kill(("a", "b", "c"))),
        (f.Skew({"x": 1, "c": 2}), f.Skew({"a": 1, "b": 1, "c": 2})),
        (f.Replace("x", "c"), f.Replace("a", "c")),
        (
            f.ResetConnections((("x", "a"), ("b", "x"), ("x", "c"), ("a", "c"))),
            f.ResetConnections((("a", "c"), ("b", "c"))),
        ),
    ]:
        assert target.resolve_targets(fault, {"x": ("a", "b")}) == resolved
        assert target.find_victim(fault) == "x" and "c" in target.nodes_in(fault)
    late = (
        "leader",
        "follower",
        "majority with leader",
        "primaries of k",
        target.LAST,
        target.VICTIM,
        target.SENDER,
        target.RECEIVER,
    )
    assert all(map(target.is_late, late)) and not any(map(target.is_late, ("n1", "minority with leaders")))


def test_a_ring_keeps_four_members_and_lets_one_that_has_left_return() -> None:
    assert membership.change(NODES[:4], (), DRAW, 1, replaces=True) is None
    left, back = (membership.change(NODES[:5], (), DRAW, n, replaces=False) for n in (1, 2))
    assert isinstance(left, f.Leave) and back == f.Join(left.node)


def test_a_series_keeps_its_times_and_its_order() -> None:
    steps = series.rolling_restart(A, 3, 1, upgraded=True, version="2", kills=True)
    assert [(s.time, s.fault) for s in steps] == [
        (0, f.Stop(A)),
        (3, f.Restart(A, True, "2")),
        (4, f.Kill(A)),
        (7, f.Restart(A)),
    ]
    for first in (f.Pause, f.Kill):
        stages: list[Any] = series.crash_in_stages(
            f.FAMILY[first.family], f.FAMILY["power"], NODES[:3], (5, 2), DRAW, 1
        )
        behind, others, back, early, late = (each.fault for each in stages)
        assert (type(behind), back, late) == (first, f.undo(behind), f.undo(others))
        assert {*early.nodes} < {*others.nodes} == {*NODES[:3]} - {*behind.nodes}
        assert [each.time for each in stages[:3]] == [0, 5, 7] and 7 < stages[3].time < stages[4].time
    for family, lengths in (("stop", {0: 2, 12: 1}), ("kill", {0: 9, 4: 1, 6: 1, 8: 1}), ("power", {0: 1})):
        assert_odds((len(series.random_series(family, NODES, 24, DRAW, n)) for n in NUMBERS), {**lengths})


def test_pins_hold_their_choices_from_their_beginning_until_before_their_end() -> None:
    moments: list[Any] = [*product(("disk", "random", "threads"), "ab", range(3))]
    choices: Any = ("disk", "a"), ("random", "")
    assert [each for each in moments if Pins(1, 2, choices, 1).holds(*each)] == [
        ("disk", "a", 1),
        ("random", "a", 1),
        ("random", "b", 1),
    ]
    assert all(Pins(1, 2, choices).holds(*each) for each in moments)
    assert Pins(1, 1).describe() == ["the start of the cluster"]
    assert Pins(SECOND, choices=choices[1:]).describe()[1:] == [
        "from 1.000 s to the end, the random numbers of all nodes"
    ]


# Failpoints


def catalog_of(*names: str, hits: int = 0) -> Catalog:
    """Only the last failpoint has been hit."""
    catalog = Catalog()
    catalog.add_sample(dict.fromkeys(names, ""))
    catalog.hits[names[-1]] = hits
    return catalog


def test_half_of_the_kills_cut_the_power_and_half_of_the_errors_hit_a_recovery() -> None:
    kill = f.KillAtFailpoint(A, "f", starting=True)
    assert_odds(
        (failpoint.add_power_loss(kill, DRAW, n) for n in NUMBERS),
        {kill: 1, f.PowerLossAtFailpoint(A, "f", starting=True): 1},
    )
    errors = [failpoint.vary_error(f.ErrorAtFailpoint(A), DRAW, n) for n in NUMBERS]
    assert_odds((each.starting for each in errors), {False: 1, True: 1})
    assert {each.skip for each in errors if each.failpoint == "before read *"} == {*range(16)}


def test_a_failpoint_comes_first_as_often_as_its_weight_says() -> None:
    def assert_lead(catalog: Catalog, odds: float, **more: Any) -> None:
        assert_odds((catalog.choose(DRAW, n, **more)[0] == "a.f" for n in range(600)), {True: odds, False: 1})

    assert_lead(catalog_of("a.f", "a.g", hits=2), 3)
    assert_lead(catalog_of("a.f", "a.g"), 20, usual=["a.g"])
    assert_lead(catalog_of("a.f", "a.g"), 50, preferred=["a.f"])
    assert_lead(catalog_of("a.f", "a.Marshal"), 50)
    assert_lead(catalog_of("a.f", "b.f", "b.g", "b.h", "b.i"), 1 / 2)
    assert_lead(catalog_of("a.f", "log started"), 3)
    assert_lead(catalog_of("a.f", "log a", "log b", "log c"), 3 / 2)
    (frequent := catalog_of("a.f", "a.g")).seen["a.g"] = 3
    assert_lead(frequent, 7 / 3)  # 1 to 1 in half of the cases, and else 9 to 1
    (library := Catalog()).add({"a.f": "other", "a.g": "own", "a.h": "own"})
    assert_lead(library, 1 / 40)


def test_one_known_moment_is_armed_with_the_rare_kinds_that_nobody_has_seen() -> None:
    catalog = catalog_of("log a", "log b", "after write x")
    chosen = [catalog.choose_moments(DRAW, n) for n in range(600)]
    assert_odds((each[0] for each in chosen), {"log a": 3, "log b": 3, "after write x": 1})
    assert failpoint.MOMENTS.keys() - chosen[0][1:] == {
        "log *",
        "after write *",
        "after sync *",
        failpoint.SEND_AFTER_SILENCE,
    }
    assert catalog_of("a.f").choose_moments(DRAW, 1) == [*failpoint.DESTRUCTIVE]
    for hits, explored in ((3, "after delete *"), (4, "after truncate *")):
        (catalog := catalog_of("after delete x", hits=hits)).samples = 0
        assert {catalog.choose_moments(DRAW, n)[0] for n in range(20)} == {"after delete x", explored}


def test_one_known_operation_fails_with_the_rare_kinds_that_nobody_has_seen() -> None:
    catalog = catalog_of("after open x", "before read x", "before link x", hits=2)
    chosen = [catalog.choose_operations(DRAW, n) for n in range(600)]
    assert_odds((each[0] for each in chosen), {"before read x": 3, "before link x": 1})
    assert failpoint.ERRORS.keys() - {each.split()[1] for each in chosen[0][1:]} == {
        "read",
        "link",
        "write",
        "sync",
    }


@pytest.mark.parametrize(
    ("fault", "said"),
    [
        (f.HoldAtFailpoint(A, "log up"), "held at the log line `up`, for 30 ms"),
        (f.KillAtFailpoint(A, "f", starting=True), "killed in `f` while starting, after 30 ms"),
        (f.StopAtFailpoint(A, "after sync x"), "stopped, with a thread held after `sync x` for 100 ms"),
        (f.ErrorAtFailpoint(A, "before open x"), "`open x` fails once with EMFILE"),
        (f.ErrorAtFailpoint(A), "a file operation fails once"),
    ],
)
def test_a_fault_at_a_failpoint_says_what_happens_there(fault: failpoint.FailpointFault, said: str) -> None:
    assert failpoint.describe_injection(fault).startswith(said)
