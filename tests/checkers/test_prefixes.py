"""`--fail-fast` judges the history so far. It must not end a run that would have had no anomaly."""

from collections.abc import Iterator
from typing import Any

from hypothesis import example, given, settings
from test_episodes import RUNS, ns, record, tell

from sunder.checkers.running import check_all
from sunder.harness.judging.prefix_judge import PrefixJudge
from sunder.history.history import History
from sunder.history.journal import MemoryJournal
from sunder.history.op import Op

CHECKERS = ("crashes", "logs", "availability", "outages")
NOTHING: dict[str, Any] = {"errors": [], "exits": [], "hung": [], "outages": [], "broken": []}


def record_with_watch(run: Any) -> History:
    """Adds the partial records with which a run reports an exit and its log at once."""
    history = record(**run)
    partial = [
        Op(
            "probe",
            each,
            f,
            value=history.select_observations(f)[0].value,
            meta={"partial": True},
            time=ns(at + 0.7),
        )
        for at, _, _ in run["exits"]
        for f in ("logs", "processes")
        for each in ("invoke", "ok")
    ]
    return tell([*history.events], partial, guarantees=history.header.guarantees, obligations=CHECKERS)


def judge_prefixes(history: History) -> Iterator[bool]:
    """Says after each event of the nemesis and each observation whether `--fail-fast` would end the run."""
    journal, judge = MemoryJournal(history.header), PrefixJudge()
    judge.read_text = journal.bytes
    for event in history.events:
        journal.append(event)
        if event.process == "nemesis" or (event.process, event.type) == ("probe", "ok"):
            yield any(judge.ask(question).anomaly for question in ("nodes", "anomaly"))


@settings(max_examples=10)
@given(RUNS)
@example(NOTHING | {"faults": [("fill-disk", 1, 5, 0)], "exits": [(2, "panic: no room", 0)]})
@example(NOTHING | {"faults": [("fill-disk", 1, 5, 1)], "exits": [(2, "panic: no room", 0)]})
@example(NOTHING | {"faults": [("pause", 2, 1, 0)], "hung": [(1, 0)]})
def test_some_prefix_fails_exactly_if_a_node_has_failed_in_the_whole_run(run: Any) -> None:
    history = record_with_watch(run)
    has_failed = any(each.anomalies for each in check_all(history, ["crashes", "logs"], witnesses=False))
    assert any(judge_prefixes(history)) == has_failed
