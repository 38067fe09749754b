"""A run is valid only if operations succeed often enough during the faults, compared with the time before."""

from itertools import combinations
from typing import Any

import pytest
from timed_histories import call, phase, step, tell

from sunder.checkers.health.availability import Availability, fault_windows
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import NEMESIS, Header, Op

SECOND = 1_000_000_000


def history(calm: float, faulty: list[float]) -> History:
    """Returns 30 seconds without faults, and then 10 seconds for each number in `faulty`, during a partition.

    The numbers say how many puts succeed per second. Gets always succeed.
    """
    events = [Op(NEMESIS, "info", "phase", value="safety")]

    def serve(begin: float, seconds: float, rate: float) -> None:
        puts = [("put", begin + i / rate) for i in range(int(seconds * rate))]
        gets = [("get", begin + i / 10) for i in range(int(seconds * 10))]
        for f, time in sorted(puts + gets, key=lambda each: each[1]):
            events.extend(Op(1, kind, f, "x", time=int(time * SECOND)) for kind in ("invoke", "ok"))

    serve(0, 30, calm)
    fault = {"family": "partition"}
    events += [Op(NEMESIS, kind, "partition", meta=fault, time=30 * SECOND) for kind in ("invoke", "ok")]
    for number, rate in enumerate(faulty):
        serve(30 + 10 * number, 10, rate)
    end = 30 + 10 * len(faulty)
    events.append(Op(NEMESIS, "info", "phase", value="heal", time=end * SECOND))
    events += [Op(1, kind, "get", "x", meta={"final": True}, time=end * SECOND) for kind in ("invoke", "ok")]
    return History(Header(guarantees={"availability": True}), events)


@pytest.mark.parametrize(
    ("calm", "faulty", "valid"),
    [
        (100, [1, 1, 1], Valid.UNKNOWN),
        (100, [1, 1, 100, *[1] * 10], Valid.UNKNOWN),
        (100, [1, 1, 1, 100], Valid.VALID),
        (100, [1, 100], Valid.VALID),
        (100, [10, 10], Valid.VALID),
        (2, [1, 1], Valid.VALID),
        (1, [0.2, 0.2, 0.2], Valid.VALID),
        (0.5, [0.1, 0.1, 0.1, 0.1, 0.1], Valid.VALID),
    ],
)
def test_writes_that_hardly_ever_succeed_during_faults_are_not_tested(
    calm: float, faulty: list[float], valid: Valid
) -> None:
    verdict = Availability().check(history(calm, faulty))
    assert verdict.valid is valid, verdict
    assert ("hardly any put operation succeeded" in verdict.reason) is (valid is Valid.UNKNOWN)


def test_a_fault_before_the_first_success_does_not_shorten_the_time_without_faults() -> None:
    """There are faults from 0 to 30 s and from 60 s on. One put per second succeeds from 30 s on."""
    events = [Op(NEMESIS, "info", "phase", value="safety")]

    def both(process: int | str, f: str, second: int, **meta: object) -> None:
        events.extend(Op(process, kind, f, "x", meta=meta, time=second * SECOND) for kind in ("invoke", "ok"))

    both(NEMESIS, "partition", 0, family="partition")
    both(NEMESIS, "heal-partition", 30, family="partition", heal=True)
    for second in range(30, 120):
        if second == 60:
            both(NEMESIS, "partition", second, family="partition")
        both(1, "put", second)
    events.append(Op(NEMESIS, "info", "phase", value="heal", time=120 * SECOND))
    both(1, "get", 120, final=True)
    verdict = Availability().check(History(Header(guarantees={"availability": True}), events))
    assert verdict.valid is Valid.VALID, verdict


@pytest.mark.parametrize(
    ("before", "final", "said"), [("ok", "fail", True), ("ok", "ok", False), ("fail", "fail", False)]
)
def test_a_node_that_answers_no_final_read_is_named(before: str, final: str, said: bool) -> None:
    """A node that refuses all reads may be a replica that never serves them."""
    events = [Op(NEMESIS, "info", "phase", value="safety")]

    def read(process: int | str, node: str, kind: Any, **meta: object) -> None:
        events.extend(Op(process, each, "get", "x", node=node, meta=meta) for each in ("invoke", kind))

    for node, kind in (("n1", "ok"), ("n2", before)):
        read(1, node, kind)
    events.append(Op(NEMESIS, "info", "phase", value="heal"))
    for node, kind in (("n1", "ok"), ("n2", final)):
        read(f"reader-{node}", node, kind, final=True)
    verdict = Availability().check(History(Header(guarantees={"availability": True}), events))
    assert verdict.valid is Valid.VALID
    assert ("n2" in verdict.not_judged) is said


@pytest.mark.parametrize(
    ("after", "keys", "needed", "reason"),
    [
        (["put", "get"] * 30, 2, ["put"], ""),
        (["put", "get"] * 30, 2, ["put", "cas"], "`load` never chose cas"),
    ],
    ids=["mixed", "no cas"],
)
def test_the_load_of_a_user_must_test_the_guarantee(
    after: list[str], keys: int, needed: list[str], reason: str
) -> None:
    events = [Op(NEMESIS, "info", "phase", value="safety")]

    def both(process: int | str, f: str, key: int = 0, **meta: object) -> None:
        events.extend(Op(process, kind, f, f"k{key % keys}", meta=meta) for kind in ("invoke", "ok"))

    for key in range(keys):
        both(1, "put", key)
    both(NEMESIS, "kill", family="kill")
    for key, f in enumerate(after):
        both(1, f, key)
    events.append(Op(NEMESIS, "info", "phase", value="heal"))
    for key in range(keys):
        both(1, "get", key, final=True)
    verdict = Availability().check(
        History(Header(guarantees={"availability": {"operations": needed}}), events)
    )
    assert verdict.valid is (Valid.UNKNOWN if reason else Valid.VALID)
    assert reason in verdict.reason


def test_an_operation_counts_as_under_a_fault_if_any_fault_is_active() -> None:
    """The two faults may be apart, overlap, or lie one within the other."""
    puts = [at + 0.5 for at in range(6)]
    for first, second in combinations(combinations(range(1, 6), 2), 2):
        faults = [
            step(at, f, node)
            for node, span in (("n1", first), ("n2", second))
            for at, f in zip(span, ("pause", "resume"), strict=True)
        ]
        end = [phase(7, "heal"), call(8, "get", meta={"final": True})]
        run = tell(phase(0, "safety"), *faults, *map(call, puts), *end, keeps_books=False)
        active = sum(any(begin < at < stop for begin, stop in (first, second)) for at in puts)
        [load] = [each for each in Availability().check(run).proofs if each.obligation == "load"]
        assert f", {active} of them while a fault was active" in load.text, (first, second)


def test_the_windows_of_faults_cover_each_event_under_a_fault_once() -> None:
    for spans in combinations([(1, 2), (3, 8), (4, 5), (6, 9), (10, 11)], 3):
        faults = [
            step(at, f, node)
            for node, span in zip(("n1", "n2", "n3"), spans, strict=True)
            for at, f in zip(span, ("pause", "resume"), strict=True)
        ]
        run = tell(*faults, *(call(at + 0.5) for at in range(12)))
        windows = fault_windows(run)
        for op in run.client:
            is_active = any(begin * SECOND < op.end_ns < stop * SECOND for begin, stop in spans)
            assert sum(begin <= op.index < stop for begin, stop in windows) == is_active, (spans, op)


@pytest.mark.parametrize(("successes", "is_met"), [(4, False), (5, True)])
def test_five_successes_under_a_fault_are_enough_however_many_operations_fail(
    successes: int, is_met: bool
) -> None:
    puts = [call(2 + at / 100, error="" if at < successes else "refused") for at in range(60)]
    gets = [call(2 + at / 100, "get") for at in range(10)]
    end = [step(4, "resume", "n1"), phase(5, "heal"), call(6, "get", meta={"final": True})]
    run = tell(phase(0, "safety"), step(1, "pause", "n1"), *puts, *gets, *end, keeps_books=False)
    [load] = [each for each in Availability().check(run).proofs if each.obligation == "load"]
    assert load.is_met is is_met, load


@pytest.mark.parametrize(("last", "valid"), [(1, Valid.UNKNOWN), (2, Valid.INVALID)])
def test_a_key_is_unavailable_only_if_its_last_read_has_ended(last: int, valid: Valid) -> None:
    first, second = (call(at, "get", "refused", meta={"final": True}) for at in (3, 4))
    run = tell(call(1), phase(2, "heal"), first, second[:last], keeps_books=False)
    assert Availability().check(run).valid is valid


@pytest.mark.parametrize(("gap", "share"), [(9, 0), (11, 0.275)])
def test_a_gap_is_idle_if_it_is_long_compared_with_all_the_time_without_faults(
    gap: int, share: float
) -> None:
    """Without faults, two puts succeed per second, so a gap counts from about 10 s on. Faults last for 40 s."""
    faults = [step(at, f, "n1") for begin in (20, 60) for at, f in ((begin, "pause"), (begin + 20, "resume"))]
    times = [at / 2 + 0.25 for at in range(200)]
    run = tell(*faults, *(call(at) for at in times if not 21.25 < at < 21.25 + gap), keeps_books=False)
    assert Availability().check(run).evidence["under_faults"]["put"]["idle_share"] == share


@pytest.mark.parametrize(("gap", "share"), [(0.2, 0), (0.3, 0.3)])
def test_a_very_short_gap_is_never_idle(gap: float, share: float) -> None:
    times = [at / 200 for at in range(21)] + [
        0.1 + at / 10 for at in range(1, 10) if not 0.15 < at / 10 < 0.05 + gap
    ]
    run = tell(*map(call, times), step(0.1, "pause", "n1"), step(1.1, "resume", "n1"), keeps_books=False)
    assert Availability().check(run).evidence["under_faults"]["put"]["idle_share"] == share
