"""Looks for the first failure of a short run, by judging its history so far. The run's verdict does not use this."""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property

from msgspec.structs import replace

from sunder.checkers.health.failover import NO_FAILOVER
from sunder.checkers.health.faults import Faults
from sunder.checkers.kinds import Category
from sunder.checkers.obligations import checker_of, waiver_of
from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all, run_checker
from sunder.checkers.verdict import Checker, Valid, Verdict
from sunder.checkers.witness import damage
from sunder.harness.judging import verdicts
from sunder.harness.judging.failure import Failure, list_failures
from sunder.harness.judging.live import Findings, Question
from sunder.harness.judging.screening import Screening
from sunder.history.excerpt import Excerpt
from sunder.history.generator import SECOND
from sunder.history.history import NEVER, History
from sunder.history.journal import decode_events, decode_header
from sunder.history.op import BACKUP, ENDED_EARLY, SETTLE, Header, Op
from sunder.timeline.steps import evidence, family_of

SUSPICIOUS = Valid.INVALID, Valid.HARNESS_ERROR
"""The verdicts on a few keys after which the whole history is judged. A checker may crash on such a part."""


class PrefixJudge:
    """A `LiveJudge` for a run without windows.

    It reports the failures that are not `ignored`, or only the `wanted` ones. Both are fingerprints or symptoms. The
    question `any anomaly` counts every failure.

    To save CPU, it judges a key again when its events have grown by the factor `growth`, and after each round
    (screening.py). Checkers that need the whole history wait for the square of that factor.
    """

    events = 0

    def __init__(
        self, ignored: Collection[str] = (), wanted: Collection[str] | None = None, growth: float = 1
    ) -> None:
        self._ignored, self._wanted, self._growth = ignored, wanted, growth
        self.read_text: Callable[[], bytes] = bytes
        """Returns the journal so far. Set it before the first question."""
        self._events: list[Op] = []
        self._decoded = 0
        """The length of the text that has the header and these events."""
        self._screening, self._screened = Screening(growth), 0
        self._due_events = self._due_ns = 0.0
        """When the checkers that need the whole history run again."""
        self._early_checkers = _list_early_checkers()
        self._suspects: set[type[Checker]] = set()
        """The checkers with an anomaly that is not final yet."""

    def poll(self) -> str:
        return ""

    def ask(self, question: Question) -> Findings:
        if self._wanted is not None and not self._wanted and question != "any anomaly":
            return Findings()
        self._read_new_events()
        due = self._choose_due() if question == "anomaly" else self._early_checkers
        if not due:
            return Findings()
        history = History(self._header, self._events)
        checkers = [each for each in due if self._applies(each, history)]
        of_nodes = [each for each in checkers if question != "anomaly" and _judges_nodes(each)]
        found = [*_check(history, of_nodes)]
        if question != "nodes":
            found += self._judge_answers(
                history, [each for each in checkers if each not in of_nodes], question
            )
        return Findings(next(self._list_proved(history, found, question), ""))

    def _list_proved(self, history: History, found: Sequence[Verdict], question: Question) -> Iterator[str]:
        """Yields the fingerprints of the failures at which the run may stop."""
        if not any(each.valid is Valid.INVALID for each in found):
            return
        system, checks = self._header.system, verdicts.conclude(history, found).checks
        if question != "any anomaly":
            checks = [each for verdict in checks if (each := self._keep_final(history, verdict))]
        failures = [
            each for each in list_failures(system, checks) if question == "any anomaly" or self._counts(each)
        ]
        # Another checker may take the proof away, for example because the cluster has not formed.
        if failures and verdicts.judge(history, witnesses=False).verdict is Valid.INVALID:
            yield from (each.fingerprint for each in failures)

    def _counts(self, failure: Failure) -> bool:
        return not failure.is_named(self._ignored) if self._wanted is None else failure.is_named(self._wanted)

    @cached_property
    def _header(self) -> Header:
        return decode_header(self.read_text().partition(b"\n")[0])

    @cached_property
    def _counted(self) -> set[str]:
        """The checkers of the obligations that are not waived."""
        header = self._header
        return {checker_of(name) for name in header.obligations if waiver_of(name, header.waived) is None}

    def _applies(self, checker: type[Checker], history: History) -> bool:
        """Whether a checker counts. It may add its own obligation when it notices something."""
        may_add = not self._header.checkers and checker.name not in self._header.waived
        return checker.name in self._counted or (may_add and checker.notices(history))

    def _read_new_events(self) -> None:
        text = self.read_text()
        begin, self._decoded = self._decoded or text.index(b"\n") + 1, text.rindex(b"\n") + 1
        if new := text[begin : self._decoded]:
            self._events += decode_events(new, len(self._events))

    def _choose_due(self) -> list[type[Checker]]:
        """Returns the checkers that must judge the whole history now."""
        new, self._screened = self._events[self._screened :], len(self._events)
        part = Excerpt(self._header, self._screening.select_due(new))
        count, now_ns = len(self._events), self._events[-1].time if self._events else 0
        if has_grown := count > self._due_events or now_ns > self._due_ns:
            self._due_events, self._due_ns = self._growth**2 * count, self._growth**2 * now_ns + SECOND
        observed = {each.f for each in new}

        def is_due(checker: type[Checker]) -> bool:
            if (
                checker.watches in observed
                or ENDED_EARLY in observed
                or (has_grown and checker in self._suspects)
            ):
                return True
            if checker.subject == "replicas" and checker.needs_recovery:
                return False  # a difference that breaks a limit also ends the rounds
            if not _judges_single_keys(checker):
                return has_grown
            is_screened = bool(part.events) and self._applies(checker, part)
            return is_screened and run_checker(checker.name, part).valid in SUSPICIOUS

        return [*filter(is_due, self._early_checkers)]

    def _judge_answers(
        self, history: History, checkers: Sequence[type[Checker]], question: Question
    ) -> list[Verdict]:
        if any(op.complete is None and family_of(op) == BACKUP for op in history.nemesis):
            self._suspects.update(checkers)
            return []  # a history that ends during a restore may look wrong
        # Leave out the clients' operations, so that no latency is judged yet. Later operations may still lower the
        # percentile.
        observations = Excerpt(history.header, history.harness_events)
        return [
            *_check(history, (each for each in checkers if each.proves_early())),
            *self._find_early_kinds(history, checkers, question),
            *_check(observations, (each for each in checkers if each.watches)),
        ]

    def _keep_final(self, history: History, verdict: Verdict) -> Verdict | None:
        """Removes the anomalies that later events may excuse, or give another kind. Returns None if that leaves none."""
        if not verdict.anomalies:
            return verdict
        checker = CHECKERS[verdict.checker]
        final = tuple(each for each in verdict.anomalies if checker.is_final(history, each))
        kept = damage.keep_decided(history, replace(verdict, anomalies=final)) if final else None
        if kept is None or len(kept.anomalies) < len(verdict.anomalies):
            self._suspects.add(checker)
        return kept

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
    return _judges_nodes(checker) or checker.proves_early() or kind in checker.early_kinds


def _list_early_checkers() -> list[type[Checker]]:
    """Returns the checkers that can prove anything before the end of a run."""
    every = CHECKERS.values()
    return [
        each
        for each in every
        if each.proves_early() or each.early_kinds or each.watches or _judges_nodes(each)
    ]


def _judges_nodes(checker: type[Checker]) -> bool:
    return checker.reports(Category.CRASH, Category.ALARM)


def _judges_single_keys(checker: type[Checker]) -> bool:
    return checker.subject == "replicas" or (checker.judges_windows and not checker.spans_keys)


def _check(history: History, checkers: Iterable[type[Checker]]) -> Sequence[Verdict]:
    names = [each.name for each in checkers]
    return check_all(history, names, witnesses=False) if names else []
