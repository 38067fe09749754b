"""Sums of counters: very large amounts, and large histories."""

import tracemalloc

import pytest

from sunder.checkers.collections.counter import SPAN_MAX, SUMS_MAX, Counter
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History
from sunder.history.op import Header, Op

LARGE = SPAN_MAX + 1


def judged(events: list[Op]) -> Verdict:
    return Counter().check(History(Header(guarantees={"counter": True}), events))


def unanswered(amounts: list[int]) -> list[Op]:
    return [Op(i, "invoke", "add", None, amount) for i, amount in enumerate(amounts)]


def read(value: int) -> list[Op]:
    return [Op("reader", "invoke", "read"), Op("reader", "ok", "read", None, value)]


@pytest.mark.parametrize(
    ("value", "valid"),
    [
        (0, Valid.UNKNOWN),
        (LARGE, Valid.VALID),
        (3 * LARGE, Valid.VALID),
        (LARGE + 1, Valid.INVALID),
        (2 * LARGE - 1, Valid.INVALID),
    ],
)
def test_large_amounts_are_summed_exactly(value: int, valid: Valid) -> None:
    assert judged([*unanswered([LARGE, 2 * LARGE]), *read(value)]).valid is valid


def test_a_read_with_too_many_possible_sums_is_undecided() -> None:
    amounts = [LARGE << i for i in range(SUMS_MAX.bit_length())]
    verdict = judged([*unanswered(amounts), *read(LARGE + 1)])
    assert verdict.valid is Valid.UNKNOWN
    assert "too many possible sums" in verdict.reason


def test_thousands_of_unanswered_adds_do_not_slow_down_the_reads() -> None:
    events: list[Op] = []
    for i in range(5_000):
        events += [Op(i, "invoke", "add", None, 2 * (1 + i % 5)), *read(0)]
    events += read(1)
    verdict = judged(events)
    assert verdict.evidence["kinds"] == {"no-sum": 1}
    assert [a.kind for a in verdict.anomalies] == ["no-sum"]


@pytest.mark.slow
@pytest.mark.parametrize(("adds", "judged"), [(400, True), (3000, False)])
def test_the_order_of_many_operations_is_judged_with_little_memory(adds: int, judged: bool) -> None:
    events = [Op(i, kind, "add", None, 1) for i in range(adds) for kind in ("invoke", "ok")]
    # The second read is older than the first one, so the order cannot be the real-time order.
    events += [Op("a", "invoke", "read"), *read(adds), Op("a", "ok", "read", None, adds)]
    events = [Op("b", "invoke", "add", None, 1), *events, *read(adds + 1), *read(adds)]
    tracemalloc.start()
    guarantees = {"counter": {"consistency": "serializable"}}
    verdict = Counter().check(History(Header(guarantees=guarantees), events))
    memory_mb = tracemalloc.get_traced_memory()[1] / 1e6
    tracemalloc.stop()
    assert verdict.valid is Valid.VALID
    assert ("too many orders" not in verdict.not_judged) is judged
    assert memory_mb < 100
