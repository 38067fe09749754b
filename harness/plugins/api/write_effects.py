"""Decides whether each write has shown its effect, and each condition both of its outcomes.

A database that always ignores a write or a condition agrees with its own serial runs. So sunder also makes single writes
with the same reads before and after them, and records each of these steps that shows something new.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, cast

from sunder.harness.plugins.api.accepted import Accepted, Proposal
from sunder.harness.plugins.api.cases import (
    Answer,
    Answers,
    ApiGuarantee,
    Call,
    Case,
    Step,
    is_unique,
)
from sunder.harness.plugins.api.varying_fields import Variation, list_scalars


class Effects:
    """What the writes of a run have shown so far."""

    def __init__(self, declared: ApiGuarantee, variation: Variation) -> None:
        self._accepted = Accepted(declared.accepted or ())
        self._variation = variation
        writes = (each for each in declared.methods if each not in declared.reads)
        self.writes = [each for each in writes if not self._accepted.has(f"{each} changes no read")]
        self.conditions = [
            each for each in declared.conditions if not self._accepted.has(f"{each} is no condition")
        ]
        self._reads = declared.reads
        self._met: dict[str, Answer] = {}
        """The answer of a call that changed a read, for each write and each condition."""
        self._refused: set[str] = set()
        self._flags = defaultdict[str, set[frozenset[str]]](set)
        """The different sets of booleans in the answers of each write."""

    def add_answers(self, runs: Iterable[tuple[Case, Answers]]) -> None:
        """Notes the booleans in the answers of these serial runs."""
        for case, answers in runs:
            for i, answer in answers.items():
                if answer.type == "ok":
                    self._add_flags(case.calls[i], answer)

    def add_step(self, step: Step) -> bool:
        """Returns whether the step shows something new."""
        call, answer, before = step.call, step.answer, self._count()
        if not answer.is_sent:
            return False
        self._add_flags(call, answer)
        names = {call.method, *(f"{call.method}({each})" for each in call.arguments)}
        names &= {*self.writes, *self.conditions}
        if self._has_changed(step, step.after):
            self._met = dict.fromkeys(names if answer.type == "ok" else (), answer) | self._met
        # On an empty key, a call with an old tag or revision is refused whether or not the database looks at it.
        elif not call.needs_earlier_answer or not step.empty or self._has_changed(step, step.empty):
            self._refused |= {each for each in names & {*self.conditions} if self._is_refusal(step, each)}
        return self._count() > before

    def list_idle_writes(self) -> list[Proposal]:
        idle = (each for each in self.writes if each not in self._met)
        return [
            Proposal(f"{each} changes no read", f"{each} never changed what a read returned") for each in idle
        ]

    def list_untested_conditions(self) -> list[Proposal]:
        found = [
            Proposal(
                f"{each} is no condition",
                f"the condition of {each} {'never refused' if each in self._met else 'was never met'}",
            )
            for each in self.conditions
            if each not in self._met or each not in self._refused
        ]
        constant = (each for sets in self._flags.values() for each in frozenset[str].intersection(*sets))
        return found + [
            Proposal(each, f"{each}, so its condition had only one outcome")
            for each in sorted(constant)
            if not self._accepted.has(each)
        ]

    def list_unproved_methods(self) -> set[str]:
        proposals = (*self.list_idle_writes(), *self.list_untested_conditions())
        return {re.split(r"\W", each.statement)[0] for each in proposals}

    def _count(self) -> int:
        return len(self._met) + len(self._refused) + sum(map(len, self._flags.values()))

    def _add_flags(self, call: Call, answer: Answer) -> None:
        if call.method not in self._reads:
            self._flags[call.method].add(frozenset(_list_flags(call.method, answer.value)))

    def _has_changed(self, step: Step, other: Answers) -> bool:
        """Whether reads differ from those before the write, at a place that does not change by itself."""
        case, find = Case(reads=step.reads), self._variation.list_changes
        unstable = {(leaf.call, leaf.field) for leaf in find(case, step.before, step.again)}
        return any(
            (leaf.call, leaf.field) not in unstable for leaf in find(case, step.again, other, step.call)
        )

    def _is_refusal(self, step: Step, condition: str) -> bool:
        """Whether a call that changed no read was refused. It may also have written what was already there."""
        if step.answer.type == "fail" or any(map(is_unique, list_scalars(step.call.arguments))):
            return True
        met = self._met.get(condition, step.answer)
        differs = self._variation.list_changes(Case((step.call,)), {0: step.answer}, {0: met})
        return step.call.needs_earlier_answer or bool(differs)


def _list_flags(name: str, value: Any) -> Iterator[str]:
    if isinstance(value, bool):
        yield f"{name} is always {str(value).lower()}"
    elif isinstance(value, dict):
        for key, each in cast("dict[str, Any]", value).items():
            yield from _list_flags(f"{name}.{key}", each)
    elif isinstance(value, list):
        for i, each in enumerate(cast("list[Any]", value)):
            yield from _list_flags(f"{name}[{i}]", each)
