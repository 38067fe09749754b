"""A gap of lockstep explains a failure that it can have caused, and nothing else."""

from typing import Any

import pytest
from failures import make_anomaly
from test_error_ledger import observe, pair
from test_excuses import S, exited, tell

from sunder.checkers.health.gaps import list_doubts
from sunder.harness.judging.verdicts import judge
from sunder.history.history import History

GAP = {
    "node": "n1",
    "text": "db asked for io_uring",
    "symptom": "Function not implemented",
    "at_ns": 3 * S,
    "last_ns": 3 * S,
}


@pytest.mark.parametrize(
    ("seen", "verdict"),
    [
        (exited(4, gap=GAP), "unknown"),
        (exited(4) | {"gaps": [GAP]}, "invalid"),
        ({"exits": exited(4, gap=GAP)["exits"] + exited(4, "n2")["exits"]}, "invalid"),
        ({"exits": exited(4, gap=GAP)["exits"] + exited(6)["exits"]}, "invalid"),
    ],
    ids=["its own exit", "a probe", "another node", "a later exit"],
)
def test_a_gap_explains_only_the_exit_that_has_it(seen: Any, verdict: str) -> None:
    result = judge(tell(observe(9, "processes", seen), guarantees={"crashes": True}))
    assert result.verdict == verdict
    assert verdict == "invalid" or any("db asked for io_uring" in each.text for each in result.obligations)


@pytest.mark.parametrize(
    ("text", "at", "verdict"),
    [
        ("panic: function not implemented", 3, "unknown"),
        ("panic: function not implemented", 13, "unknown"),
        ("panic: function not implemented", 2, "invalid"),
        ("panic: function not implemented", 14, "invalid"),
        ("panic: index out of range", 4, "invalid"),
    ],
)
def test_a_gap_explains_an_alarm_only_if_that_soon_quotes_its_error(text: str, at: int, verdict: str) -> None:
    alarm = observe(28, "logs", {"n1": [{"line": 1, "kind": "crash", "text": text, "at_ns": at * S}]})
    history = tell(alarm, observe(29, "processes", {"gaps": [GAP]}), guarantees={"logs": True})
    assert judge(history).verdict == verdict


@pytest.mark.parametrize(
    ("kind", "where", "verdict"),
    [
        ("last", "db.py:7 in recover", "unknown"),
        ("last", "", "invalid"),
        ("exception", "db.py:7 in recover", "invalid"),
    ],
)
def test_a_gap_explains_a_last_traceback_that_quotes_it_but_no_warning(
    kind: str, where: str, verdict: str
) -> None:
    [ended] = exited(4)["exits"]
    last = {"line": 1, "kind": kind, "text": GAP["symptom"], "at_ns": ended["at_ns"], "where": where}
    seen = observe(8, "logs", {"n1": [last]}), observe(9, "processes", exited(4) | {"gaps": [GAP]})
    assert judge(tell(*seen, guarantees={"crashes": True})).verdict == verdict


def test_a_gap_explains_no_lost_write() -> None:
    lost = pair(1, 0, "put", key="k", value=1), pair(6, 0, "get", key="k", value=None)
    history = tell(*lost, observe(9, "processes", exited(4, gap=GAP)), guarantees={"linearizability": True})
    assert judge(history).verdict == "invalid"


@pytest.mark.parametrize(
    ("error", "at", "is_explained"),
    [
        ("n1 says: Function not implemented", 3, True),
        ("n1 says: Function not implemented", 13, True),
        ("n1 says: Function not implemented", 2, False),
        ("n1 says: Function not implemented", 14, False),
        ("n2 says: Function not implemented", 4, False),
        ("n1 says: no leader", 4, False),
    ],
)
def test_a_gap_explains_an_outage_only_if_that_soon_quotes_it(
    error: str, at: int, is_explained: bool
) -> None:
    history = tell(
        pair(at, 0, "get", "fail", key="k", error=error, node="n3"), observe(29, "processes", {"gaps": [GAP]})
    )
    outage = make_anomaly(
        "availability", kind="never-recovered", message="", witness=(history.client[-1].index,)
    )
    [doubt] = list_doubts(history)
    assert doubt.explains(outage) == is_explained


def explains_outage(history: History) -> bool:
    """Whether a gap explains an outage that all operations of the clients prove, and that quotes no error."""
    outage = make_anomaly(
        "outages", kind="outage", message="", witness=tuple(op.index for op in history.client)
    )
    return any(each.explains(outage) for each in list_doubts(history))


@pytest.mark.parametrize(
    ("first", "last", "is_explained"), [(1, 3.9, False), (1, 4, True), (8, 12, True), (8.1, 12, False)]
)
def test_a_gap_explains_an_outage_only_between_its_exit_and_the_return_of_the_node(
    first: float, last: float, is_explained: bool
) -> None:
    seen = observe(8, "cluster-state", {}), observe(29, "processes", exited(4, gap=GAP))
    assert explains_outage(tell(pair(first, 0, "get"), pair(last, 0, "get"), *seen)) is is_explained


@pytest.mark.parametrize(
    ("ended", "is_explained"),
    [
        (exited(4), True),
        (exited(4, at_ns=4 * S + S // 10), True),
        (exited(4, at_ns=4 * S + S // 10 + 1), False),
        (exited(4, at_ns=4 * S - 1), False),
        (exited(4, "n2"), False),
        (exited(4, cause="SIGKILL"), False),
        (exited(4, child={"age_ns": S}), False),
    ],
    ids=["at once", "soon", "later", "earlier", "another node", "a kill", "a child"],
)
def test_a_gap_explains_the_outage_after_a_node_has_died_quoting_it(ended: Any, is_explained: bool) -> None:
    alarm = observe(
        28, "logs", {"n1": [{"line": 1, "kind": "crash", "text": GAP["symptom"], "at_ns": 4 * S}]}
    )
    history = tell(pair(5, 0, "get"), alarm, observe(29, "processes", ended | {"gaps": [GAP]}))
    assert explains_outage(history) is is_explained
