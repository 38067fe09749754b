"""Decides whether some serial order explains the answers of a case. The run asks it which serial runs are still needed."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple

import msgspec

from sunder.checkers.api.cases import Answers, Case, SerialRun, list_orders
from sunder.checkers.api.variation import Leaf, Pair, Variation

Order = tuple[int, ...]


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


class Nearest(NamedTuple):
    """The serial run that differs least from the answers of a case."""

    run: SerialRun
    differences: list[Leaf]
    is_later: bool
    """Whether only the reads after the heal differ."""


class Specification:
    """The serial runs of all cases, and what they teach about fields that vary."""

    def __init__(self) -> None:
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

    @cached_property
    def variation(self) -> Variation:
        return Variation(self._list_pairs())

    def _list_pairs(self) -> Iterator[Pair]:
        repeated = [(self.cases[i], runs) for i, orders in self._runs.items() for runs in orders.values()]
        for case, runs in [*repeated, *((each, each.reference) for each in self._references.values())]:
            yield from (
                (case, first, second) for first, second in pairwise(runs) if first.order == second.order
            )

    def find_untried_order(self, seen: Seen) -> Order | None:
        tried = self.list_runs(seen.case)
        return next((order for order in list_orders(seen.case, seen.answers) if order not in tried), None)

    def find_nearest(self, seen: Seen) -> Nearest | None:
        """Returns the best explanation so far. It has no differences if an order explains all answers."""
        tried, best, least = self.list_runs(seen.case), None, None
        for order in list_orders(seen.case, seen.answers):
            for run in tried.get(order, ())[:1]:
                first, *later = (
                    self.variation.compare(seen.case, each, run.answers) for each in seen.compared
                )
                distance = (len({leaf.call for leaf in first}), len(first), sum(map(len, later)))
                if least is None or distance < least:
                    best, least = (
                        Nearest(run, first or [leaf for each in later for leaf in each], not first),
                        distance,
                    )
                if not any(distance):
                    return best
        return best

    def list_effects(self, case: Case) -> set[str]:
        """Returns the reads of a case that answer otherwise without its writes, if they have also run alone."""
        runs = self.list_runs(case)
        return {
            leaf.field[0]
            for empty in runs.get(tuple(case.in_reads), [])[:1]
            for [full, *_] in runs.values()
            for leaf in self.variation.compare(case, empty.answers, full.answers)
        }

    def list_paces(self, case: Case) -> set[str]:
        """Returns how the orders of this case were repeated."""
        return {run.pace for runs in self.list_runs(case).values() for run in runs[1:]}

    def is_refuted(self, seen: Seen, nearest: Nearest | None) -> bool:
        """Whether no order explains the answers, although all were tried, and a slow run has taught all it can."""
        return (
            nearest is not None
            and bool(nearest.differences)
            and "slow" in self.list_paces(seen.case)
            and seen.case.identity not in self.variation.random
            and self.find_untried_order(seen) is None
        )
