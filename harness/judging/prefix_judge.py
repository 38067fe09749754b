"""Looks for the first failure of a short run, by judging its whole history so far. The run's verdict does not use this."""

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from sunder.checkers.health.steps import family_of
from sunder.checkers.obligations import checker_of
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Checker, Verdict
from sunder.checkers.witness import damage
from sunder.harness.judging import verdicts
from sunder.harness.judging.failure import list_failures
from sunder.harness.judging.live import Findings, Question
from sunder.history.excerpt import Excerpt
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.history.op import BACKUP


class PrefixJudge:
    """A `LiveJudge` for a run without windows. It overlooks the `ignored` kinds of failure."""

    events = 0

    def __init__(self, path: Path, ignored: Collection[str]) -> None:
        self._path, self._ignored = path, ignored

    def poll(self) -> str:
        return ""

    def ask(self, question: Question) -> Findings:
        history = read_journal(self._path)
        counted = dict.fromkeys(map(checker_of, history.header.obligations))
        checkers = [CHECKERS[name] for name in counted if name in CHECKERS]
        if question == "nodes":
            found = _check(history, (each for each in checkers if each.finds in ("crash", "alarm")))
        elif any(op.complete is None and family_of(op) == BACKUP for op in history.nemesis):
            return Findings()  # a history that ends during a restore may look wrong
        else:
            # Without the clients' operations, no latency is judged. Later operations may still lower it.
            observations = Excerpt(history.header, history.harness_events)
            found = [
                *_check(history, (each for each in checkers if each.proves_early())),
                *_check(observations, (each for each in checkers if each.watches)),
            ]
        checks = verdicts.conclude(history, found).checks
        if question != "any anomaly":
            checks = [damage.keep_decided(history, each) for each in checks]
        for each in list_failures(history.header.system, [each for each in checks if each is not None]):
            if each.fingerprint not in self._ignored and each.symptom not in self._ignored:
                return Findings(each.fingerprint)
        return Findings()


def can_judge_early(checker: type[Checker]) -> bool:
    """Whether a PrefixJudge reports the anomalies of this checker."""
    return checker.finds in ("crash", "alarm") or checker.proves_early()


def _check(history: History, checkers: Iterable[type[Checker]]) -> Sequence[Verdict]:
    return check_all(history, [each.name for each in checkers], witnesses=False)
