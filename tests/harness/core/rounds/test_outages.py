"""What a fault costs the users of the database: how long no client was served, and how slow the answers were."""

from itertools import combinations, permutations, product
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace
from timed_histories import call, phase, step, tell

import sunder
from sunder.checkers.health.outages import Outage, Outages
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.errors import UNCHANGED
from sunder.history.history import History, Operation
from sunder.history.op import Header, Op

NODES = ("n1", "n2", "n3", "n4", "n5")
ALL_KILLED = "- {at: 2s, fault: kill, nodes: [n1, n2, n3, n4, n5], for: 1500ms}"


def run(faults: str, **settings: Any) -> tuple[Valid, Verdict]:
    done = sunder.run(faults=faults, time="5s", rate=50, seed=3, **settings)
    return done.verdict, next(check for check in done.checks if check.checker == "outages")


@pytest.mark.slow
def test_an_outage_is_measured_and_a_limit_makes_the_run_invalid() -> None:
    verdict, measured = run(ALL_KILLED)
    assert (verdict, measured.judged) == (Valid.VALID, False)
    assert 1.4 < measured.evidence["down_seconds"]["kill"] < 2
    verdict, broken = run(ALL_KILLED, outage_max="1s", checkers="cart")
    assert verdict is Valid.INVALID
    [outage] = broken.anomalies
    assert outage.message.startswith("Outage: no client was served for 1.")
    assert outage.message.endswith("s after kill n1 n2 n3 n4 n5 at 2.0 s; the limit is 1 s")
    assert "the first operation that succeeded after the outage" in outage.why


class Request(NamedTuple):
    """A request with its begin and end in milliseconds."""

    begin: int
    end: int
    node: str
    outcome: Any
    f: str = "put"


def history(*requests: Request, faults: tuple[int, ...] = (1_000,)) -> History:
    """Makes a history in which each request has its own client. `faults` are the times of kills in milliseconds."""
    events: list[Op] = []
    for client, (begin, end, node, outcome, f) in enumerate(requests):
        events.append(Op(client, "invoke", f, "x", client, node=node, time=begin * 10**6))
        events.append(Op(client, outcome, f, "x", client, node=node, time=end * 10**6))
    for at in faults:
        meta = {"family": "kill"}
        events.append(Op("nemesis", "invoke", "kill", value={"nodes": ["n1"]}, time=at * 10**6, meta=meta))
        events.append(Op("nemesis", "ok", "kill", value={"verified": True}, time=at * 10**6))
    events.sort(key=lambda event: (event.time, event.type != "invoke"))
    return History(Header(nodes=NODES, families=("kill",), config={"concurrency": 5}), events)


def served(begin: int, end: int, f: str = "put") -> list[Request]:
    return [Request(at, at + 5, NODES[at // 50 % 5], "ok", f) for at in range(begin, end, 50)]


def refused(begin: int, end: int, f: str = "put") -> list[Request]:
    return [Request(at, at + 5, NODES[at // 50 % 5], "fail", f) for at in range(begin, end, 50)]


@pytest.mark.parametrize(
    ("requests", "faults", "seconds"),
    [
        ([*served(0, 1_000), *refused(1_000, 3_000), *served(3_000, 4_000)], (1_000,), [2.005]),
        # The second fault is injected while the database is already down.
        ([*served(0, 1_000), *refused(1_000, 3_000), *served(3_000, 4_000)], (1_000, 2_000), [2.005, 0.0]),
        # The clients stop while some of them still wait. Nothing shows that the database is down.
        ([*served(0, 1_050), *(Request(1_010, 4_000, n, "info") for n in NODES[:3])], (1_000,), [0.0]),
        # All clients wait, so none of them can send another request.
        ([*served(0, 1_000), *(Request(1_010, 4_000, n, "info") for n in NODES)], (1_000,), [2.99]),
        # The database is never served again.
        ([*served(0, 1_000), *refused(1_000, 3_000)], (1_000,), [1.955]),
        # No client sends a request for a while.
        ([*served(0, 1_000), *refused(1_000, 1_300), *served(9_000, 9_500)], (1_000,), [0.25]),
        # Before the first fault, it took as long.
        ([*served(0, 300), *refused(300, 900), *served(900, 950), *refused(1_000, 1_500), *served(1_500, 2_000)], (950,), [0.0]),
    ],
)  # fmt: skip
def test_the_time_without_service_belongs_to_the_fault_that_caused_it(
    requests: list[Request], faults: tuple[int, ...], seconds: list[float]
) -> None:
    evidence = Outages().check(history(*requests, faults=faults)).evidence
    assert [cost["down_seconds"] for cost in evidence["faults"]] == seconds


@pytest.mark.parametrize(
    ("kill_at", "skew", "blamed"),
    [
        (1_990, (1_995, 5_000), "kill"),
        (1_990, (2_050, 5_000), "kill"),
        (1_000, (1_200, 1_500), "kill"),
        (1_000, (1_995, 5_000), "skew"),
    ],
    ids=["just before", "just after", "healed", "alone"],
)
def test_a_wrong_clock_is_blamed_only_if_no_other_fault_fits(kill_at, skew, blamed) -> None:
    killed = history(*served(0, 2_000), *refused(2_000, 4_000), *served(4_000, 5_000), faults=(kill_at,))
    events, offsets = [*killed.events], {"offsets_ns": {"n2": 10**9}}
    for at, f, value in zip(skew, ("skew", "reset-clocks"), (offsets, {}), strict=True):
        meta = {"family": "clock", "heal": f != "skew"}
        events.append(Op("nemesis", "invoke", f, value=value, time=at * 10**6, meta=meta))
        events.append(Op("nemesis", "ok", f, value={"verified": True}, time=at * 10**6))
    events.sort(key=lambda event: (event.time, event.type != "invoke"))
    worst, other = Outages().check(History(killed.header, events)).evidence["faults"]
    assert worst["fault"].startswith(blamed) and worst["down_seconds"] > 1.9 and not other["down_seconds"]


def test_latency_is_compared_with_the_time_before_the_first_fault() -> None:
    slow = [Request(at, at + 80, "n1", "ok") for at in range(1_000, 2_000, 100)]
    evidence = Outages().check(history(*served(0, 1_000), *slow)).evidence
    assert (evidence["p99_ms_before"], evidence["faults"][0]["p99_ms"]) == (5.0, 80.0)


def test_it_is_an_outage_if_reads_succeed_but_writes_do_not() -> None:
    writes = [*served(0, 1_000), *refused(1_000, 4_000), *served(4_000, 5_000)]
    [cost] = Outages().check(history(*writes, *served(0, 5_000, "get"))).evidence["faults"]
    assert (cost["down_seconds"], cost["only"]) == (3.005, "put")


def test_operations_that_often_fail_without_faults_are_no_outage() -> None:
    swaps = [
        request
        for at in range(0, 5_000, 1_000)
        for request in (*served(at, at + 50, "cas"), *refused(at + 50, at + 1_000, "cas"))
    ]
    [cost] = Outages().check(history(*swaps, *served(0, 5_000, "get"))).evidence["faults"]
    assert cost["down_seconds"] == 0


@pytest.mark.parametrize(
    ("fault", "family", "verdict"),
    [("cut-off-clients", "client", Valid.VALID), ("partition", "partition", Valid.INVALID)],
)
def test_the_database_is_not_to_blame_if_clients_cannot_reach_it(
    fault: str, family: str, verdict: Valid
) -> None:
    reads = [op for ms in range(0, 5000, 10) for op in txn(ms, "r", "fail" if 1000 < ms < 4000 else "ok")]
    assert with_limit(*reads, f=fault, family=family).valid is verdict


def test_it_is_an_outage_if_all_clients_follow_a_leader_that_holds_back_writes() -> None:
    """A read succeeds whenever a client has given up on its write, so no single time without service is long."""
    stalled = [
        request
        for at in (1_000, 2_000, 3_000, 4_000)
        for request in (
            *[Request(at, at + 990, "n1", "info")] * 5,
            Request(at + 991, at + 995, "n1", "ok", "get"),
        )
    ]
    calm = [request._replace(node="n1") for request in (*served(0, 1_000), *served(5_000, 5_500))]
    [cost] = Outages().check(history(*calm, *stalled)).evidence["faults"]
    assert (cost["down_seconds"], cost["only"]) == (4.005, "put")


def with_limit(*events: Op, f: str = "kill", family: str = "kill") -> Verdict:
    """Judges some events and a fault at 1 s, with a limit of 2 s. Each operation takes no time."""
    fault = Op("nemesis", "invoke", f, value={"nodes": ["n1"]}, meta={"family": family}, time=10**9)
    injections = [fault, Op("nemesis", "ok", f, value={"verified": True}, time=10**9)]
    header = Header(
        world="docker", nodes=("n1",), families=(family,), guarantees={"outages": {"seconds_max": 2}}
    )
    return Outages().check(History(header, sorted([*events, *injections], key=lambda event: event.time)))


def txn(ms: int, step: str, outcome: Any) -> list[Op]:
    return [
        Op(0, kind, "txn", value=[[step, "x", ms]], node="n1", time=ms * 10**6)
        for kind in ("invoke", outcome)
    ]


def test_transactions_that_only_read_do_not_hide_an_outage() -> None:
    reads = [op for ms in range(5, 9000, 10) for op in txn(ms, "r", "ok")]
    writes = [op for ms in range(0, 9000, 10) for op in txn(ms, "w", "fail" if 1000 < ms < 5000 else "ok")]
    assert with_limit(*reads, *writes).reason.startswith("Outage: no txn that writes succeeded for 3.9")


def test_an_outage_that_the_clients_did_not_see_to_its_end_is_open() -> None:
    before = [op for ms in range(0, 1500, 10) for op in txn(ms, "w", "ok" if ms < 1000 else "fail")]
    heal = Op("nemesis", "info", "phase", value="heal", time=1500 * 10**6)
    assert "the clients stopped too early" in with_limit(*before, heal, *txn(9000, "w", "ok")).reason
    assert with_limit(*before, heal, *txn(2500, "w", "ok")).valid is Valid.VALID


def calls(begin: int, end: int, f: str = "put", error: str = "", every: int = 50, **more: Any) -> list[Op]:
    """Returns operations of one client that take no time. All times are milliseconds."""
    return [op for ms in range(begin, end, every) for op in call(ms / 1000, f, error, **more)]


STOPPED_EARLY = (
    "the clients stopped too early to measure the outage after kill n1 at 1.0 s, "
    "and the next operation succeeded {} s later: make the run longer"
)
UNTIL_3, HEAL = calls(0, 3001, every=100), phase(3.5, "heal")

LAST_OPERATIONS = {
    "five fail": (STOPPED_EARLY.format(6), [UNTIL_3, calls(3200, 3450, error="down"), HEAL, call(9)]),
    "four fail": ("", [UNTIL_3, calls(3200, 3400, error="down"), HEAL, call(9)]),
    "one of five fails right after the success": (
        "",
        [UNTIL_3, calls(3100, 3350, error="down"), HEAL, call(9)],
    ),
    "five fail after the heal": ("", [UNTIL_3, HEAL, calls(3600, 3850, error="down"), call(9)]),
    "service is back at the limit": ("", [UNTIL_3, calls(3200, 3450, error="down"), HEAL, call(5)]),
    "the last succeeds right after the fault": (STOPPED_EARLY.format(7.91), [call(1.09), HEAL, call(9)]),
    "the last succeeds later": ("", [call(1.1), HEAL, call(9)]),
    "none succeeds, which `availability` judges": ("", [HEAL, call(9)]),
}


@pytest.mark.parametrize("name", LAST_OPERATIONS)
def test_an_outage_is_open_only_if_the_last_operations_before_the_heal_hint_at_one(name: str) -> None:
    reason, parts = LAST_OPERATIONS[name]
    assert with_limit(*(op for part in parts for op in part)).reason == reason


def with_rare_swaps(*failures: list[Op], down: tuple[range, ...] = ()) -> str:
    """Returns why a run is invalid in which no `cas` succeeds from 2.9 s to 5.9 s. Reads fail in the times `down`."""
    reads = [call(ms / 1000, "get", "down" * any(ms in each for each in down)) for ms in range(25, 7000, 50)]
    swaps = [call(at, "cas") for at in (0.9, 1.9, 2.9, 5.9, 6.9)]
    return with_limit(*(op for part in (*reads, *swaps, *failures) for op in part)).reason


NO_SWAP = "Outage: no cas succeeded for {} s after kill n1 at 1.0 s; the limit is 2 s"


def test_errors_of_a_rare_kind_are_an_outage_if_they_last_longer_than_the_limit() -> None:
    two_seconds = calls(3000, 5001, "cas", "down", every=500)
    assert with_rare_swaps(two_seconds) == ""
    assert with_rare_swaps(two_seconds, call(5.1, "cas", "down")) == NO_SWAP.format(2.9)
    assert with_rare_swaps(two_seconds, call(5.1, "cas", UNCHANGED)) == ""


def test_errors_of_a_rare_kind_do_not_join_short_outages_unless_one_lies_between_them() -> None:
    down = range(3000, 3500), range(3900, 4400), range(4800, 5500)
    during = [call(at, "cas", "down") for at in (3.2, 4.1, 5, 5.4)]
    assert with_rare_swaps(*during, down=down) == ""
    assert with_rare_swaps(*during, call(3.7, "cas", "down"), down=down) == NO_SWAP.format(2.7)


@pytest.mark.parametrize(("served_at", "valid"), [(1.9, "valid"), (5, "invalid")])
def test_failed_final_reads_count_only_until_their_key_was_read(served_at: float, valid: Valid) -> None:
    final = {"f": "get", "meta": {"final": True}}
    failed = calls(2000, 5000, error="down", every=500, **final)
    assert with_limit(*call(1.5, "get"), *failed, *call(served_at, **final)).valid == valid


def test_a_fault_inside_another_step_has_no_cost_of_its_own() -> None:
    without_lane = [replace(op, key=None) for op in step(2, "settle", takes=2) + step(3, "kill", "n2")]
    history = tell(call(0), step(1, "kill", "n1"), without_lane)
    assert [cost["fault"] for cost in Outages().check(history).evidence["faults"]] == ["kill n1 at 1.0 s"]


@pytest.mark.parametrize(
    ("nodes", "concurrency", "seconds"),
    [
        ([None], 4, 0),
        ([None, None], 4, 0),
        ([None, None, None], 4, 1),
        (["n1"], 4, 1),
        (["n1"], 0, 1),
        ([None, None, None], 0, 0),
    ],
)
def test_an_outage_needs_most_clients_or_most_of_the_nodes_that_they_use(
    nodes: list[str | None], concurrency: int, seconds: int
) -> None:
    failed = [calls(2000, 3000, error="down", every=500, client=n, node=node) for n, node in enumerate(nodes)]
    served = call(1.5, node=nodes[0]), call(3, node=nodes[0])
    history = tell(step(1, "kill", "n1"), *served, *failed, config={"concurrency": concurrency})
    assert Outages().check(history).evidence["down_seconds"] == {"kill": seconds}


@pytest.mark.parametrize("fault_at", [1, 9], ids=["after the fault", "before it"])
@pytest.mark.parametrize(("back", "valid"), [(4, "valid"), (4.001, "invalid")])
def test_an_outage_may_last_as_long_as_the_limit(fault_at: int, back: float, valid: Valid) -> None:
    steps = step(fault_at, "kill", "n1"), call(1.9), calls(2000, 4000, error="down", every=500), call(back)
    history = tell(*steps, families=("kill",), guarantees={"outages": {"seconds_max": 2}})
    assert Outages().check(history).valid == valid


FIRST_ERROR = call(2, error="down", takes=0.01)

DOWN_TIMES = {
    "a tenth of a second counts": (0.1, [FIRST_ERROR, call(2.1)]),
    "less does not": (0, [FIRST_ERROR, call(2.099)]),
    "a tenth of a second counts at the end": (0.1, [call(2, error="down", takes=0.1)]),
    "clients may pause for a second": (2, [FIRST_ERROR, call(3, error="down"), call(4)]),
    "a longer pause ends the outage": (0.5, [FIRST_ERROR, call(2.5, error="down"), call(3.501)]),
    "a slow success ends it a second after its request": (1.5, [FIRST_ERROR, call(2.5, takes=1)]),
    "a slower one ends it at its request": (0.5, [FIRST_ERROR, call(2.5, takes=1.001)]),
    "one of two nodes fails": (0, [call(0, client=1), FIRST_ERROR, call(3)]),
}


@pytest.mark.parametrize("name", DOWN_TIMES)
def test_an_outage_lasts_while_clients_keep_asking_most_nodes_in_vain(name: str) -> None:
    seconds, steps = DOWN_TIMES[name]
    history = tell(step(1, "kill", "n1"), call(2), *steps)
    assert Outages().check(history).evidence["down_seconds"] == {"kill": seconds}


def test_a_part_of_a_failed_operation_ends_no_outage() -> None:
    events = [op for at in (2, 3, 4) for op in (*call(at, "read", "down", takes=0.5), *call(at + 0.25))]
    assert with_limit(*call(1.5), *events, *call(5)).reason.startswith("Outage: no client was served for 3 s")


def test_two_outages_have_the_time_in_common_that_lies_in_both() -> None:
    before = Operation(Op(0, "invoke", "put"))
    for one, other in product(combinations(range(5), 2), repeat=2):
        first, second = (Outage("", *span, (), before, None) for span in (one, other))
        assert first.common_ns(second) == len({*range(*one)} & {*range(*other)})


def down(*spans: tuple[int, int], end: int, f: str = "put") -> list[Request]:
    """Returns requests that are refused within these spans, and served at all other times."""
    return [
        each._replace(outcome="fail") if any(begin <= each.begin < stop for begin, stop in spans) else each
        for each in served(0, end, f)
    ]


@pytest.mark.parametrize("lengths", [*permutations((300, 600, 900))])
def test_a_fault_and_a_family_each_cost_their_longest_outage(lengths: tuple[int, ...]) -> None:
    requests = down(
        *((at, at + ms) for at, ms in zip((1_000, 2_000, 3_000), lengths, strict=True)), end=4_200
    )
    for faults in ((1_000,), (1_000, 2_000, 3_000)):
        evidence = Outages().check(history(*requests, faults=faults)).evidence
        assert evidence["down_seconds"] == {"kill": 0.905}
        assert [each["down_seconds"] for each in evidence["faults"]] == [0.905, 0.605, 0.305][: len(faults)]


def test_an_outage_that_began_before_all_faults_counts_from_the_first_one() -> None:
    evidence = Outages().check(history(*down((500, 2_000), end=3_500), faults=(1_000, 3_000))).evidence
    assert [each["down_seconds"] for each in evidence["faults"]] == [1.005, 0]


def test_an_outage_begins_with_the_last_success_even_if_clients_waited_before() -> None:
    waiting = [Request(500, 2_000, node, "info") for node in NODES]
    requests = *served(0, 1_050), *waiting, *served(2_000, 2_500)
    [cost] = Outages().check(history(*requests)).evidence["faults"]
    assert cost["down_seconds"] == 1


def test_a_request_that_runs_into_the_first_fault_counts_for_its_latency() -> None:
    requests = *served(0, 3_000), Request(950, 1_030, "n1", "ok")
    evidence = Outages().check(history(*requests, faults=(1_000, 2_000))).evidence
    assert (evidence["p99_ms_before"], [each["p99_ms"] for each in evidence["faults"]]) == (5, [80, 5])


@pytest.mark.parametrize(
    ("outage", "kind"), [((200, 900), "outage-without-fault"), ((1_200, 1_900), "outage")]
)
def test_only_an_outage_before_the_first_fault_has_no_fault(outage: tuple[int, int], kind: str) -> None:
    run = history(*down(outage, end=3_500), faults=(1_000, 3_000))
    header = replace(run.header, keeps_books=True, guarantees={"outages": {"seconds_max": 0.5}})
    assert [each.kind for each in Outages().check(History(header, run.events)).anomalies] == [kind]


def test_an_outage_without_an_end_names_the_last_success() -> None:
    run = history(*down((1_000, 2_000), end=2_000))
    header = replace(run.header, guarantees={"outages": {"seconds_max": 0.5}})
    [outage] = Outages().check(History(header, run.events)).anomalies
    assert max(op.end_ns for op in run.at(outage.witness) if op.type == "ok" and op.f == "put") == 955 * 10**6


def test_the_first_client_to_become_free_decides_whether_the_clients_are_silent() -> None:
    """All clients wait from 1 s on. The others still wait at 4 s, but one is free earlier and sends nothing."""
    for free, seconds in ((2_000, 1), (3_500, 3.005)):
        waiting = [Request(1_000, free if node == "n1" else 4_000, node, "info") for node in NODES]
        [cost] = (
            Outages().check(history(*served(0, 1_000), *waiting, *served(4_000, 4_500))).evidence["faults"]
        )
        assert cost["down_seconds"] == seconds


def test_a_fault_counts_no_time_in_which_clients_were_still_served() -> None:
    """The injection takes from 1 s to 2 s, and the last success comes within this time."""
    kill = step(1, "kill", "n1", takes=1, seen={"injected_ns": 2 * 10**9})
    calls = [call(at / 10, error="down" if 15 < at < 30 else "", client=at % 3) for at in range(35)]
    [cost] = Outages().check(tell(kill, *calls, families=("kill",))).evidence["faults"]
    assert cost["down_seconds"] == 1.4
