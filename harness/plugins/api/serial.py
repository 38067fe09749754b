"""Decides whether some serial order explains the answers of a case. The run asks it which serial runs are still needed."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

import msgspec

from sunder.harness.plugins.api.accepted import Accepted
from sunder.harness.plugins.api.cases import (
    Answer,
    Answers,
    Case,
    Pace,
    SerialRun,
    list_orders,
    name_error,
)
from sunder.harness.plugins.api.varying_fields import Leaf, Pair, Raised, Variation, list_sent_texts, may_vary

Order = tuple[int, ...]

LESSONS: tuple[Pace, ...] = ("disturbed", "spread", "slow")
"""The repetitions that a case gets before it counts as an anomaly, the quickest first."""


class Seen(msgspec.Struct, frozen=True):
    """The answers of one case under test."""

    case: Case
    answers: Answers
    later: Answers = {}
    """The answers of its reads after the heal."""

    @property
    def compared(self) -> list[Answers]:
        """What one order must explain: the first answers, and the same with the later reads in place of the first ones."""
        first = {i: each for i, each in self.answers.items() if each.type == "ok"}
        later = {i: each for i, each in self.later.items() if each.type == "ok"}
        return [first, {i: each for i, each in first.items() if i not in self.case.in_reads} | later][
            : 1 + bool(later)
        ]


class Failure(NamedTuple):
    """A call of a case that was sent, and raised an exception."""

    seen: Seen
    call: int
    answer: Answer
    is_later: bool

    @property
    def statement(self) -> str:
        """The statement that accepts this error."""
        return f"{self.seen.case.calls[self.call].method} fails: {name_error(self.answer.value)}"

    @property
    def may_have_expired(self) -> bool:
        """Whether it is a read after the heal, with an earlier answer that need not last, such as a revision."""
        return self.is_later and self.seen.case.calls[self.call].needs_earlier_answer

    @property
    def as_answer(self) -> Seen:
        """The case with this error as an answer, which a serial order must give too."""
        error = Raised(self.answer.value, name_error(self.answer.value))
        own = {self.call: msgspec.structs.replace(self.answer, type="ok", value=error)}
        case, answers, later = self.seen.case, self.seen.answers, self.seen.later
        return Seen(case, answers, later | own) if self.is_later else Seen(case, answers | own, later)


class Comparison(NamedTuple):
    """How a serial run differs from the answers of a case."""

    run: SerialRun
    differences: list[Leaf]
    is_later: bool
    """Whether only the reads after the heal differ."""
    certain: int
    """The number of calls with a difference that no field that varies could explain."""


class Specification:
    """The serial runs of all cases, and what they teach about fields that vary."""

    def __init__(self, accepted: tuple[str, ...] | None) -> None:
        self.accepted = None if accepted is None else Accepted(accepted)
        self.cases: dict[bytes, Case] = {}
        self._runs = defaultdict[bytes, dict[Order, list[SerialRun]]](dict)
        self._references: dict[bytes, Case] = {}

    def add(self, case: Case, runs: Iterable[SerialRun] = ()) -> None:
        identity = case.identity
        self.cases[identity] = case
        if case.reference and identity not in self._references:
            self._references[identity] = case
            vars(self).pop("variation", None)
        for run in runs:
            known = self._runs[identity].setdefault(run.order, [])
            known.append(run)
            if len(known) > 1:
                vars(self).pop("variation", None)

    def list_runs(self, case: Case) -> dict[Order, list[SerialRun]]:
        return self._runs.get(case.identity, {})

    def list_answers(self) -> Iterator[tuple[Case, Answers]]:
        """Yields the answers of all serial runs."""
        for identity, orders in self._runs.items():
            yield from ((self.cases[identity], run.answers) for runs in orders.values() for run in runs)

    def list_failures(self, seen: Seen) -> Iterator[Failure]:
        """Yields the failed calls of a case, except those that the user has accepted."""
        for is_later, answers in ((False, seen.answers), (True, seen.later)):
            failed = (
                Failure(seen, i, e, is_later) for i, e in answers.items() if e.type != "ok" and e.is_sent
            )
            yield from (e for e in failed if self.accepted is not None and not self.accepted.has(e.statement))

    @cached_property
    def variation(self) -> Variation:
        return Variation([*self._list_pairs()], self.accepted)

    def _list_pairs(self) -> Iterator[Pair]:
        repeated = [(self.cases[i], runs) for i, orders in self._runs.items() for runs in orders.values()]
        for case, runs in [*repeated, *((each, each.reference) for each in self._references.values())]:
            yield from ((case, runs[0], other) for other in runs[1:] if runs[0].order == other.order)

    def compare_orders(self, seen: Seen, *, to_accuse: bool = False) -> list[Comparison]:
        """Compares a case with each order that has run, the nearest first. Stops at one that explains all answers."""
        tried, sent, found = self.list_runs(seen.case), list_sent_texts(seen.case), list[Comparison]()
        for run in (tried[order][0] for order in list_orders(seen.case, seen.answers) if order in tried):
            first, *later = (
                self.variation.compare(seen.case, each, run.answers, to_accuse=to_accuse)
                for each in seen.compared
            )
            differences = first or [leaf for each in later for leaf in each]
            certain = {leaf.call for leaf in differences if not may_vary(leaf, sent)}
            found.append(Comparison(run, differences, not first, len(certain)))
            if not differences:
                return found[-1:]
        return sorted(found, key=lambda each: (not each.is_later, each.certain, len(each.differences)))

    def find_next_run(self, seen: Seen) -> tuple[Order, Pace] | None:
        """Returns a serial run that may still explain a case. Returns None if it is explained, or if none is left."""
        tried, compared = self.list_runs(seen.case), self.compare_orders(seen)
        if compared and not compared[0].differences:
            run = compared[0].run
            is_new = len(tried[run.order]) == 1 and self.variation.needs_lesson(
                seen.case, seen.compared[0], run.answers
            )
            return (run.order, LESSONS[0]) if is_new else None
        if untried := [order for order in list_orders(seen.case, seen.answers) if order not in tried]:
            return untried[0], "quiet"
        # An order that differs only in numbers or ids may fit, once these are known to vary.
        lessons = list[tuple[Order, Pace]]()
        lessons.extend((each.run.order, LESSONS[0]) for each in compared if not each.certain)
        lessons.extend((compared[0].run.order, pace) for pace in LESSONS)
        return next(
            ((order, pace) for order, pace in lessons if all(run.pace != pace for run in tried[order])), None
        )

    def find_refutation(self, seen: Seen) -> Comparison | None:
        """Returns the nearest order, if no order explains the answers, and if no further run could change this."""
        # A method that answers at random may give the same answer in a few serial runs by chance.
        random = {leaf.field[0] for leaf in self.variation.random.values()}
        if self.is_explained(seen) or any(call.method in random for call in seen.case.calls):
            return None
        nearest = None if self.find_next_run(seen) else self.compare_orders(seen, to_accuse=True)[0]
        return nearest if nearest and nearest.differences else None

    def is_explained(self, seen: Seen) -> bool:
        return any(not each.differences for each in self.compare_orders(seen)[:1])

    def list_effects(self, case: Case) -> set[str]:
        """Returns the reads of a case that answer otherwise without its writes, if they have also run alone."""
        runs = self.list_runs(case)
        return {
            leaf.field[0]
            for empty in runs.get(tuple(case.in_reads), [])[:1]
            for [full, *_] in runs.values()
            for leaf in self.variation.compare(case, empty.answers, full.answers)
        }
