"""Decides which answer to report as wrong if two answers contradict each other.

A checker reports the later one, because that is where it notices the contradiction. But the earlier one may be wrong
instead. For example, one read shows a write that timed out, and many later reads show that it never took effect.

This file judges the key again with the same checker, once for each explanation ("reading"): the earlier answers are
wrong, or the later ones. It removes the answers of one side, one by one, until the contradiction is gone. The side that
needs fewer removals is reported as wrong. If both need the same number, the message says so. Only the description
changes, never the verdict or the kind of an anomaly.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import Any, cast

from msgspec.structs import replace

from sunder.checkers import models
from sunder.checkers.verdict import Anomaly, Checker, OverBudget, Verdict, ids, readable, value_text
from sunder.checkers.witness.subhistory import Source, TooLargeToCut, weigh_events, without_condition
from sunder.history.history import History, Operation, Undecidable, get_guarantee_options

KINDS = {
    "linearizability": ("stale-read", "impossible-result"),
    "set_full": ("lost", "stale-read"),
    "counter": ("impossible-answer",),
    "bank": ("impossible-answer",),
}
"""The kinds of anomaly whose message blames one answer, although another answer in their proof may be the wrong one."""

READS = ("get", "read", "balances")

EVENTS_MAX = 100_000
"""The maximum number of events to judge for one verdict, as `weigh_events` counts them."""

LATER_MAX = 100
"""How many operations after the witness are examined as support for its last answer. Final reads are always examined."""

COUNTED_MIN = 10
"""The later answers are counted up to this number, or until they outnumber the earlier ones."""


def weigh_readings(source: Source, verdict: Verdict, checker: Checker) -> Verdict:
    """Rewrites the anomalies in which an earlier answer is at least as likely to be wrong as the accused one."""
    if not verdict.fails or not (kinds := KINDS.get(checker.name)):
        return verdict
    readings, anomalies = _Readings(source, checker), [*verdict.anomalies]
    with suppress(TooLargeToCut):
        for at, each in enumerate(anomalies):
            anomalies[at] = readings.weigh(each) if each.kind in kinds else each
    return verdict.reword(anomalies)


class _Readings:
    """Counts how many answers must be wrong under each explanation. Raises TooLargeToCut once EVENTS_MAX is reached."""

    def __init__(self, source: Source, checker: Checker) -> None:
        self._source, self._checker = source, checker
        self._has_model = bool(get_guarantee_options(source.history, checker.name).get("model"))
        self._events = 0
        self._operations: list[Operation] = []
        """The operations on the key of the current anomaly."""

    def weigh(self, anomaly: Anomaly) -> Anomaly:
        answers = self._select_answers(self._source.history.at(anomaly.proof))
        if len(answers) < 2:
            return anomaly
        *_, first, last = answers
        every = self._source.key(anomaly.key).operations
        end = sum(op.index < last.end for op in every) + LATER_MAX
        self._operations = [*every[:end], *(op for op in every[end:] if op.invoke.meta.get("final"))]
        if not (earlier := self._blame_earlier(first, last)):
            return anomaly
        if (alone := self._find_conflict([last], earlier)) and all(op in earlier for op in alone):
            return anomaly  # the earlier answers are wrong anyway, and the checker has accused them
        limit = max(COUNTED_MIN, len(earlier) + 1)
        later = [*islice(self._blame_later(earlier, last), limit)]
        if len(later) < len(earlier):
            return anomaly
        return _describe(anomaly, earlier, later, is_cut=len(later) == limit)

    def _blame_earlier(self, first: Operation, last: Operation) -> list[Operation]:
        """Returns the earlier answers that must be wrong if `last` is right, the latest first.

        Returns an empty list if `last` cannot be right.
        """
        wrong = [first]
        while answers := self._find_conflict(wrong, [last]):
            if not (earlier := [op for op in answers if op.end < last.end]):
                return []
            wrong.append(earlier[-1])
        if self._has_model:  # a proof may need a call only for its effect
            for op in [*wrong]:
                others = [each for each in wrong if each is not op]
                wrong = wrong if self._find_conflict(others, [last]) else others
        return wrong

    def _blame_later(self, earlier: Sequence[Operation], last: Operation) -> Iterator[Operation]:
        """Yields the later answers that are wrong if the earlier ones are right."""
        wrong = [last]
        yield last
        while (answers := self._find_conflict(wrong, earlier)) and answers[-1] not in (*earlier, *wrong):
            wrong.append(answers[-1])
            yield answers[-1]

    def _find_conflict(self, forgotten: Sequence[Operation], trusted: Sequence[Operation]) -> list[Operation]:
        """Judges the key without some answers. Returns the answers of an anomaly that involves a trusted one, if any."""
        gone = {op.index for op in forgotten}
        kept = filter(None, (self._forget(op) if op.index in gone else op for op in self._operations))
        events = [event for op in kept for event in (op.invoke, op.complete) if event]
        self._events += weigh_events(events)
        if self._events > EVENTS_MAX:
            raise TooLargeToCut("too many events were judged")
        events = sorted([*events, *self._source.phases], key=attrgetter("index"))
        try:
            verdict = type(self._checker)().check(History(self._source.history.header, events))
        except OverBudget:
            raise
        except Undecidable as problem:
            raise TooLargeToCut(str(problem)) from None
        for each in verdict.anomalies:
            proof = {events[at].index for at in each.proof} - gone
            if any(op.index in proof for op in trusted):
                return self._select_answers([op for op in self._operations if op.index in proof])
        return []

    def _select_answers(self, operations: Sequence[Operation]) -> list[Operation]:
        """Returns the operations whose answers show something of the state, in the order in which they ended."""

        def shows_state(op: Operation) -> bool:
            if self._has_model:
                return op.type == "ok" and (
                    op.invoke.value is None or op.value not in (None, op.invoke.value)
                )
            return op.type != "info" if op.f == "cas" else op.f in READS and op.type == "ok"

        return sorted(filter(shows_state, operations), key=attrgetter("end"))

    def _forget(self, op: Operation) -> Operation | None:
        """Returns the operation without the state that its answer reveals, or None if nothing remains.

        A write stays acknowledged.
        """
        assert op.complete is not None, op
        if self._has_model:
            return Operation(op.invoke, replace(op.complete, value=models.UNKNOWN), op.parent)
        return without_condition(op) if (op.f, op.type) == ("cas", "ok") else None


def _describe(anomaly: Anomaly, earlier: list[Operation], later: list[Operation], *, is_cut: bool) -> Anomaly:
    """Rewrites an anomaly's message to name both explanations: either the `earlier` answers are wrong, or the `later` ones.

    `earlier` has at most as many answers as `later`. With `is_cut`, the count of `later` stopped at a limit.
    """
    first, last, is_tie = earlier[0], later[0], len(earlier) == len(later)
    did, then_did = _describe_answer(first, last), _describe_answer(last, first)
    if did == then_did:  # the anomaly is about a write between them, which may itself be the wrong part
        note = f"; or else the earlier {first.f} (event {first.index}) is wrong"
        return replace(anomaly, message=anomaly.message + note)
    where = "" if anomaly.key is None else f" of {anomaly.key}"
    message = (
        f"Conflicting answers: {first.f}{where} (event {first.index}) {did}, "
        f"but a {'later' if first.end < last.index else 'concurrent'} {last.f} (event {last.index}) {then_did}; "
    )
    count = f"{'at least ' if is_cut else ''}{len(later)}"
    if is_tie:
        message += "either may be wrong"
        why = dict.fromkeys((first.index, last.index), "may be the wrong answer")
    else:
        with_it = f", like {len(earlier) - 1} before it" if len(earlier) > 1 else ""
        message += f"either the first is wrong{with_it}, or {count} later answers are"
        why = {first.index: "probably the wrong answer", last.index: f"one of {count} answers against it"}
    return replace(
        anomaly,
        message=readable(message),
        why=tuple(why.get(index, old) for index, old in zip(anomaly.witness, anomaly.why, strict=True)),
        suspects=(first.index, last.index) if is_tie else (first.index,),
    )


def _describe_answer(op: Operation, other: Operation) -> str:
    """Says what an operation returned. For a set, names only the elements in which it differs from the other answer."""
    value: Any = op.value
    if op.f == "cas" and isinstance(asked := op.invoke.value, list | tuple):
        return f"{'found' if op.type == 'ok' else 'did not find'} {ids(cast('list[Any]', asked)[:1])}"
    if op.f == "get" and isinstance(value, list | None):
        return f"returned {ids(cast('list[Any]', value or []))}"
    if op.f == other.f == "read" and isinstance(value, list | None) and isinstance(other.value, list | None):
        earlier, later = (
            [*map(value_text, each.value or ())] for each in sorted((op, other), key=attrgetter("end"))
        )
        shown = {*later}
        if missing := [each for each in earlier if each not in shown]:
            return f"{'shows' if op.end < other.end else 'does not show'} {ids(missing)}"
    return f"returned {value_text(str(op.value))}"
