"""Checkers judge large histories without recursion and without quadratic time."""

from typing import Any

import pytest

from sunder.checkers.collections.set_full import SetFull
from sunder.checkers.dynamo import lost_writes, siblings
from sunder.checkers.dynamo.lost_writes import LostWrites
from sunder.checkers.dynamo.resurrection import Resurrection
from sunder.checkers.dynamo.siblings import Siblings
from sunder.checkers.registers.version_graph import Descent, Graph, Reply
from sunder.checkers.verdict import ANOMALIES_MAX, Anomaly, Valid
from sunder.history.history import History
from sunder.history.op import Header, Op

LENGTH = 20_000


def chain(length: int, *, lingering: bool, shown: list[int]) -> History:
    """Returns a history of puts that each replace the previous one. A final read returns `shown`. If `lingering`, put 1
    is never replaced."""
    events: list[Op] = []
    beside = [1] if lingering else []
    for i in range(1, length + 1):
        context = [i - 1] if i > 2 or (i == 2 and not lingering) else []
        live = sorted({i, *beside})
        events += [
            Op(0, "invoke", "put", "x", i, meta={"context": context}),
            Op(0, "ok", "put", "x", i, meta={"returned": live}),
        ]
    events += [
        Op("reader", "invoke", "get", "x", meta={"final": True}),
        Op("reader", "ok", "get", "x", value=shown),
    ]
    return History(Header(), events)


@pytest.mark.slow
def test_a_long_chain_of_replacements_is_covered_by_its_last_write() -> None:
    history = chain(LENGTH, lingering=False, shown=[LENGTH])
    assert LostWrites().check(history).valid is Valid.VALID
    assert Resurrection().check(history).evidence["covered"] == LENGTH - 1


@pytest.mark.slow
def test_only_the_end_of_a_lost_chain_is_reported() -> None:
    verdict = LostWrites().check(chain(LENGTH, lingering=False, shown=[1]))
    assert (verdict.evidence["lost"], verdict.evidence["lost_total"]) == ([LENGTH], LENGTH - 1)
    assert len(verdict.anomalies) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("guaranteed", "kind"), [("causal", "clobbered"), ("lww", "clobbered-in-order")])
def test_only_reported_losses_are_explained(
    guaranteed: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    told: list[str] = []
    tell = lost_writes.anomaly

    def counted(kind: str, *rest: Any, **context: Any) -> Anomaly:
        told.append(kind)
        return tell(kind, *rest, **context)

    monkeypatch.setattr(lost_writes, "anomaly", counted)
    events: list[Op] = []
    for i in range(1, 1_001):
        events += [Op(0, "invoke", "put", "x", i), Op(0, "ok", "put", "x", i)]
    events += [
        Op("reader", "invoke", "get", "x", meta={"final": True}),
        Op("reader", "ok", "get", "x", value=[1]),
    ]
    verdict = LostWrites().check(History(Header(guarantees={"lost_writes": guaranteed}), events))
    assert verdict.evidence["kinds"] == {kind: 999}
    assert verdict.evidence["lost"] == list(range(2, ANOMALIES_MAX + 2))
    assert verdict.reason.endswith("(and 998 more anomalies)")
    assert len(told) == len(verdict.anomalies) == ANOMALIES_MAX


@pytest.mark.slow
def test_an_old_sibling_is_concurrent_with_a_whole_chain() -> None:
    verdict = Siblings().check(chain(LENGTH, lingering=True, shown=[1, LENGTH]))
    assert verdict.valid is Valid.VALID
    assert verdict.evidence["replies_with_siblings"] == LENGTH


@pytest.mark.slow
def test_only_the_first_of_many_wrong_pairs_are_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[int] = []
    together = siblings._explain_false_siblings  # pyright: ignore[reportPrivateUsage]

    def counted(graph: Graph, reply: Reply, write: Any, ancestor: Any) -> Anomaly:
        told.append(write)
        return together(graph, reply, write, ancestor)

    monkeypatch.setattr(siblings, "_explain_false_siblings", counted)
    verdict = Siblings().check(chain(60, lingering=False, shown=list(range(1, 61))))
    assert verdict.evidence["kinds"] == {"false-concurrency": 60 * 59 // 2}
    assert len(told) == ANOMALIES_MAX


@pytest.mark.slow
def test_values_written_blindly_are_not_compared_pair_by_pair(monkeypatch: pytest.MonkeyPatch) -> None:
    def asked(*_: object) -> bool:
        pytest.fail("a pair was compared")

    monkeypatch.setattr(Descent, "__call__", asked)
    events: list[Op] = []
    for i in range(200):
        put = Op(0, "invoke", "put", "x", i)
        events += [put, put.complete_as("ok")]
    read = Op(0, "invoke", "get", "x")
    events += [read, read.complete_as("ok", list(range(200)))]
    assert Siblings().check(History(Header(), events)).valid is Valid.VALID


@pytest.mark.slow
def test_a_distant_ancestor_is_found() -> None:
    verdict = Siblings().check(chain(LENGTH, lingering=False, shown=[1, LENGTH]))
    assert {a.kind for a in verdict.anomalies} == {"false-concurrency"}


@pytest.mark.slow
def test_one_missing_element_of_a_large_set_is_found() -> None:
    events: list[Op] = []
    for i in range(1, LENGTH + 1):
        events += [Op(0, "invoke", "add", "set", i), Op(0, "ok", "add", "set", i)]
        if i % (LENGTH // 100) == 0:
            there = [v for v in range(1, i + 1) if v != 7 or i < LENGTH // 2]
            events += [Op(1, "invoke", "read", "set"), Op(1, "ok", "read", "set", value=there)]
    verdict = SetFull().check(History(Header(), events))
    assert verdict.evidence["lost"] == [7]
    assert verdict.evidence["stable"] == LENGTH - 1
