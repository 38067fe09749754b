"""The parts of a verdict that all checkers share."""

from sunder.checkers.collections.set_full import SetFull
from sunder.checkers.verdict import ANOMALIES_MAX, Anomaly, Findings, conclude
from sunder.harness.judging.result import Result
from sunder.harness.results.report.facts import list_details
from sunder.history.history import History
from sunder.history.op import Header

HISTORY = History(Header(guarantees={"set_full": True}), [])


def example(kind: str) -> Anomaly:
    return Anomaly(kind=kind, message=f"an example of {kind}")


def test_many_anomalies_of_one_kind_hide_no_other_kind() -> None:
    found = Findings(SetFull())
    found.include(map(example, [*["duplicate"] * 2_000, "phantom", "lost"]))
    for anomalies in (found, [*map(example, ["duplicate"] * 30), example("phantom"), example("lost")]):
        verdict = conclude(HISTORY, "set_full", anomalies=anomalies)
        assert len(verdict.anomalies) == ANOMALIES_MAX
        assert verdict.anomalies[0].kind == "lost"  # lost data comes first
        assert {a.kind for a in verdict.anomalies} == {"lost", "duplicate", "phantom"}


def test_each_kind_has_one_line_with_its_number_and_an_example() -> None:
    verdict = conclude(HISTORY, "set_full", anomalies=map(example, ["phantom", "lost", "phantom"]))
    result = Result(verdict=verdict.valid, message="an example of lost", checks=(verdict,))
    assert [text for label, text in list_details(result) if label == "anomaly"] == [
        "1 x set_full/lost",
        "2 x set_full/phantom: an example of phantom",
    ]
