"""Looks for the first failure of a short run, by judging its whole history so far. The run's verdict does not use this."""

from collections.abc import Collection
from pathlib import Path

from sunder.checkers.obligations import checker_of
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Checker
from sunder.harness.judging import failure_names, verdicts
from sunder.harness.judging.live import Findings, Question
from sunder.history.journal import read_journal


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
        names = [name for name in counted if name in CHECKERS and _can_answer(CHECKERS[name], question)]
        decision = verdicts.conclude(history, check_all(history, names, witnesses=False))
        for each in failure_names.fingerprints(history.header, decision.checks):
            if each not in self._ignored and failure_names.name_symptom(each) not in self._ignored:
                return Findings(each)
        return Findings()


def _can_answer(checker: type[Checker], question: Question) -> bool:
    match question:
        case "anomaly":
            return not checker.needs_final_reads or bool(checker.watches)
        case "nodes":
            return checker.finds in ("crash", "alarm")
        case "suspicion":
            return checker.needs_final_reads and checker.subject == "answers"
        case "unsettled" | "latest":
            return False
