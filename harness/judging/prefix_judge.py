"""Looks for the first failure of a short run, by judging its whole history so far. The run's verdict does not use this."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.health.failover import NO_FAILOVER
from sunder.checkers.health.faults import Faults
from sunder.checkers.kinds import Category
from sunder.checkers.obligations import checker_of
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Checker, Verdict
from sunder.checkers.witness import damage
from sunder.harness.judging import verdicts
from sunder.harness.judging.failure import list_failures
from sunder.harness.judging.live import Findings, Question
from sunder.history.excerpt import Excerpt
from sunder.history.history import NEVER, History
from sunder.history.journal import read_journal
from sunder.history.op import BACKUP, SETTLE
from sunder.timeline.steps import evidence, family_of


class PrefixJudge:
    """A `LiveJudge` for a run without windows. It does not report failures whose fingerprint or symptom is in `ignored`."""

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
            found = _check(
                history, (each for each in checkers if each.reports(Category.CRASH, Category.ALARM))
            )
        elif any(op.complete is None and family_of(op) == BACKUP for op in history.nemesis):
            return Findings()  # a history that ends during a restore may look wrong
        else:
            # Leave out the clients' operations, so that no latency is judged yet. Later operations may still lower the
            # percentile.
            observations = Excerpt(history.header, history.harness_events)
            found = [
                *_check(history, (each for each in checkers if each.proves_early())),
                *self._find_early_kinds(history, checkers, question),
                *_check(observations, (each for each in checkers if each.watches)),
            ]
        checks = verdicts.conclude(history, found).checks
        if question != "any anomaly":
            checks = [damage.keep_decided(history, each) for each in checks]
        for each in list_failures(history.header.system, [each for each in checks if each is not None]):
            if not each.is_named(self._ignored):
                return Findings(each.fingerprint)
        return Findings()

    def _find_early_kinds(
        self, history: History, checkers: Iterable[type[Checker]], question: Question
    ) -> Iterator[Verdict]:
        """Yields the anomalies of the kinds that checkers list in `early_kinds`.

        A missed failover counts only after its round has settled. Until then, the cluster may be broken permanently,
        which is another failure.
        """
        settles = (op for op in history.nemesis if op.f == SETTLE and evidence(op).get("verified"))
        settled = NEVER if question == "any anomaly" else max((op.index for op in settles), default=0)
        for verdict in _check(history, (each for each in checkers if each.early_kinds)):
            early = (each for each in verdict.anomalies if each.kind in CHECKERS[verdict.checker].early_kinds)
            if anomalies := tuple(a for a in early if a.kind != NO_FAILOVER or min(a.witness) < settled):
                yield replace(verdict, anomalies=anomalies)
                yield from _check(history, [Faults])  # a heal that has failed may explain them


def can_judge_early(checker: type[Checker], kind: str) -> bool:
    """Whether a PrefixJudge reports the anomalies of this checker and kind."""
    return (
        checker.reports(Category.CRASH, Category.ALARM)
        or checker.proves_early()
        or kind in checker.early_kinds
    )


def _check(history: History, checkers: Iterable[type[Checker]]) -> Sequence[Verdict]:
    return check_all(history, [each.name for each in checkers], witnesses=False)
