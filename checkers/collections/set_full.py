"""Checks that elements stay in a set once they are known to be in it, and that no read shows an element twice (Jepsen's set-full).

An element is known once its add is acknowledged or a read returns it. It is lost if the last read began after that
moment and does not show it.

This file judges small histories and explains anomalies. For large histories, checkers/collections/kernels.py first finds the
sets with anomalies.
"""

from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from sunder.checkers.collections.elements import (
    Presence,
    SetCounts,
    add_impossible_elements,
    add_lost_element,
    presence,
)
from sunder.checkers.consistency import not_judged_unless_linearizable
from sunder.checkers.figures.elements import Reads, reads_by_key
from sunder.checkers.guarantees import CONSISTENCY_LEVELS, Consistency, SetGuarantee
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Findings, Step, Verdict, anomaly, cap_list, conclude
from sunder.history import plural
from sunder.history.history import NEVER, History, Operation, get_guarantee_options

if TYPE_CHECKING:
    from sunder.checkers.collections.kernels import Sets


class SetFull(Checker):
    name = "set_full"
    claim = "every acknowledged element stays in the set"
    guarantee = bool | SetGuarantee
    levels = CONSISTENCY_LEVELS
    judges_windows = True
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (
        Kind("lost", "Lost element", Category.LOSS),
        Kind("duplicate", "Duplicate element"),
        Kind("phantom", "Phantom element"),
        Kind("failed-but-visible", "Failed add is visible"),
        "contradictory-reads",
        "out-of-order",
        "stale-read",
    )

    def check(self, history: History) -> Verdict:
        options = get_guarantee_options(history, self.name)
        guarantee = msgspec.convert(options, SetGuarantee)
        counts, unread = SetCounts(), dict[Any, int]()
        found = Findings(self)
        lost: list[Any] = []
        unclear: list[str] = []
        stale = False
        sure = None if options else history.run_kernels(_run_kernel)
        scope = Scope.of_answers(history, "add", "read")
        if sure is not None:
            counts, unread = sure.counts, sure.unread
            history = history.part(sure.rows)
        adds = _adds(history, guarantee, merged=bool(options))
        for key, every in reads_by_key(history).items():
            reads = _without_duplicates(every) if guarantee.reads == "last" else every
            added = adds.get(key, {})
            seen = presence(reads.reads, added)
            begun = min((add.index for add in added.values()), default=NEVER)
            # If every read shows an element without an add, the element may have been there before the test. Two signs
            # support this: a read ended before the first add, and there are several reads. With only one sign, this
            # remains unclear.
            signs = (reads.reads[0].end < begun) + (len(reads.reads) > 1) if reads.reads else 0
            old = _find_old(reads, added) if guarantee.preloaded and signs else ()
            unclear += [_perhaps_old(key, next(iter(old)))] if old and signs < 2 else []
            add_impossible_elements(found, reads.reads, seen, added, "element", old)
            counts.attempts += len(added)
            counts.acknowledged += sum(add.type == "ok" for add in added.values())
            counts.reads += len(reads.reads)
            gone, unread[key] = _lost_adds(history, reads, seen, added, counts)
            lost += [add.invoke.value for add in gone]
            for add in gone:
                add_lost_element(found, add, reads, seen.get(add.invoke.value), "element")
            if guarantee.everywhere:
                _add_undelivered(found, reads, added, gone)
            if guarantee.consistency != "eventual":
                order = SetOrder(reads.reads, _sound(added, seen, gone))
                broken = order.add_anomalies(found, guarantee.consistency)
                stale = stale or len(list(order.violations("linearizable"))) > broken
        undecided = unclear + [
            f"key {key}: no later read confirms that all added elements are still there ({number} unconfirmed)"
            for key, number in sorted(unread.items(), key=lambda item: str(item[0]))
            if number and guarantee.unread == "unknown"
        ]
        known = counts.stable + len(lost)
        if counts.reads == 0:
            undecided = ["no read succeeded"]
        elif not (undecided or known):
            undecided.append("no read began after an element was added, so nothing was tested")
        stale |= guarantee.consistency == "eventual" and counts.stale > 0
        verdict = conclude(
            history,
            self,
            found,
            undecided,
            counts=counts,
            evidence=cap_list("lost", lost),
            not_judged=[not_judged_unless_linearizable("stale reads of the set")] if stale else [],
            scope=scope,
        )
        if len(lost) > 1:
            reason = f"{len(lost):,} of {plural.count(known, 'known element')} are lost"
            if uncertain := counts.never_read + counts.unanswered:
                reason += f" ({uncertain:,} more are uncertain, because their add got no answer or no read followed)"
            return msgspec.structs.replace(verdict, overview=reason).reword(verdict.anomalies)
        return verdict


def _find_old(reads: Reads, added: Mapping[Any, Operation]) -> set[Any]:
    """Returns the elements that every read shows, although no client added them."""
    old = set[Any](reads.reads[0].value or ()).difference(added)
    for read in reads.reads:
        old = old and old.intersection(read.value or ())
    return old


def _add_undelivered(
    found: Findings, reads: Reads, added: dict[Any, Operation], gone: list[Operation]
) -> None:
    """Finds the acknowledged elements that the last read shows, but the last final read of another client does not."""
    reported = {add.invoke.value for add in gone}
    for read in {each.process: each for each in reads.final}.values():
        shown = {*(read.value or ())}
        for value, add in added.items():
            if add.type == "ok" and add.end < read.index and value not in shown and value not in reported:
                reported.add(value)
                add_lost_element(found, add, msgspec.structs.replace(reads, last=read), None, "element")


def _sound(
    added: dict[Any, Operation], seen: dict[Any, Presence], lost: list[Operation]
) -> dict[Any, Operation]:
    """Returns the elements without other anomalies, so that each error is reported only once."""
    gone = {add.invoke.value for add in lost}
    return {
        v: add
        for v, add in added.items()
        if add.possible and v not in gone and (v not in seen or seen[v].shown.end > add.index)
    }


def _perhaps_old(key: Any, element: Any) -> str:
    return (
        f"every read of {key} shows {element}, which no client added, so it may have been there before the test; "
        "if the set was empty, add --initial nil; otherwise, add its elements to the history"
    )


def _adds(history: History, guarantee: SetGuarantee, *, merged: bool) -> dict[Any, dict[Any, Operation]]:
    """Returns the add of each element, grouped by key.

    If an element was added several times, `merged` combines all its adds. Otherwise, only the first one counts.
    """
    adds: dict[Any, dict[Any, Operation]] = {}
    for op in history.select("add"):
        added = adds.setdefault(op.key, {})
        tried = Operation(op.invoke) if guarantee.reads == "last" and op.type == "fail" else op
        before = added.setdefault(op.invoke.value, tried)
        if merged and before is not tried:
            added[op.invoke.value] = _merge_adds(before, tried)
    return adds


def _merge_adds(before: Operation, now: Operation) -> Operation:
    """Merges two adds of the same element. The result begins with the first add, and ends with the first acknowledgement."""
    if not before.possible or not now.possible:
        return now if not before.possible else before
    done = [o.complete for o in (before, now) if o.type == "ok" and o.complete is not None]
    return Operation(before.invoke, min(done, key=lambda c: c.index, default=None), before.parent)


def _without_duplicates(reads: Reads) -> Reads:
    """Returns the reads with each element only once."""

    def once(read: Operation) -> Operation:
        assert read.complete is not None, read
        value = list(dict.fromkeys(read.complete.value or ()))
        return Operation(read.invoke, msgspec.structs.replace(read.complete, value=value), read.parent)

    every = tuple(map(once, reads.reads))
    return Reads(every, (), every[-1] if every else None)


def _run_kernel(history: History) -> Sets:
    from sunder.checkers.collections.kernels import sets  # noqa: PLC0415  loads numba

    return sets(history)


def _lost_adds(
    history: History,
    reads: Reads,
    presences: dict[Any, Presence],
    added: dict[Any, Operation],
    counts: SetCounts,
) -> tuple[list[Operation], int]:
    """Returns the adds of lost elements, and the number of elements that no later read could confirm. Also updates
    `counts`."""
    last = reads.last
    at = reads.reads.index(last) if last is not None else NEVER
    gone: list[Operation] = []
    unread = 0
    for value, add in added.items():
        seen = presences.get(value)
        known = add.end if add.type == "ok" else NEVER
        if seen is not None:
            known = min(known, seen.shown.end)
            _count_stale(history, reads, seen, known, counts)
        if known == NEVER:
            counts.unanswered += add.type == "info"
        elif last is not None and last.index > known and (seen is None or seen.runs[-1][1] < at):
            gone.append(add)
        elif seen is None:
            counts.never_read += 1
            unread += last is None or last.index < known
        elif last is None or reads.is_early:
            unread += 1
        else:
            counts.stable += 1
    return gone, unread


def _count_stale(history: History, reads: Reads, seen: Presence, known: int, counts: SetCounts) -> None:
    # Find reads that missed a known element, although the next read showed it.
    late = [start - 1 for start, _ in seen.runs if start > 0 and reads.reads[start - 1].index > known]
    if late:
        counts.stale += 1
        late_ns = reads.reads[late[-1]].invoke.time - history.event(known).time
        counts.stale_ms_max = max(counts.stale_ms_max, round(late_ns / 1e6, 3))


class _Placed(NamedTuple):
    """An operation and its place in the order that the reads show."""

    place: float
    op: Operation

    @property
    def reads_only(self) -> bool:
        return self.op.f == "read"


class SetOrder:
    """Checks that one order of all adds and reads of a set explains every read.

    Each element is added only once, and never removed. So the reads already show most of the order: a smaller set comes
    before a larger one, and each element was added before the smallest set that shows it. This order must agree with time, as
    the consistency level requires (checkers/consistency.py).
    """

    def __init__(self, reads: Sequence[Operation], added: Mapping[Any, Operation]) -> None:
        """`added` has the elements to judge. All other elements that reads show are ignored."""
        self._added = added
        self.contradictions: list[tuple[Operation, Operation]] = []
        """Pairs of reads. Each read shows an element that the other one lacks."""
        self._first: dict[Any, _Placed] = {}
        """The smallest read that shows each element."""
        self._placed: list[_Placed] = []
        # Do not keep the sets, because all reads together may show millions of elements.
        for read in sorted(reads, key=lambda read: len({*self._elements(read)})):
            shown = {*self._elements(read)}
            new = [v for v in shown if v not in self._first]
            if len(shown) - len(new) < len(self._first):
                other = next(self._first[v].op for v in self._first if v not in shown)
                self.contradictions.append((other, read))
                continue
            placed = _Placed(2 * len(shown) + 1, read)
            self._placed.append(placed)
            self._first |= dict.fromkeys(new, placed)
        for value, add in added.items():
            if value in self._first or add.type == "ok":
                after = self._first.get(value)
                place = after.place - 1 if after else NEVER
                self._placed.append(_Placed(place, add))

    def _elements(self, op: Operation) -> list[Any]:
        """Returns the elements that a read shows, or the added element."""
        return [v for v in op.value or () if v in self._added] if op.f == "read" else [op.invoke.value]

    def _only_in(self, op: Operation, other: Operation) -> Any:
        """Returns the first element of `op` that `other` lacks."""
        known = {*self._elements(other)}
        return next(v for v in self._elements(op) if v not in known)

    def violations(self, level: Consistency) -> Iterator[tuple[_Placed, _Placed]]:
        """Yields pairs of operations. The first one came before the second one, but the reads show the opposite."""
        linearizable = level == "linearizable"
        ordered = linearizable or level == "ordered-sequential"
        by_process: dict[Any, _Placed] = {}
        latest: _Placed | None = None
        events = [(each.op.index, False, each) for each in self._placed]
        events += [(each.op.end, True, each) for each in self._placed if each.op.end != NEVER]
        for _, ended, each in sorted(events, key=lambda event: event[0]):
            process = each.op.process
            if ended:
                latest = max(filter(None, (latest, each)), key=attrgetter("place"))
                before = by_process.get(process)
                if level != "serializable" and (before is None or before.place < each.place):
                    by_process[process] = each
                continue
            candidates = [by_process.get(process)]
            if ordered and (linearizable or not each.reads_only):
                candidates.append(latest)
            earlier = max(filter(None, candidates), key=attrgetter("place"), default=None)
            if earlier is not None and earlier.place > each.place:
                yield earlier, each

    def add_anomalies(self, found: Findings, level: Consistency) -> int:
        """Adds the contradictions and the violations of this level. Returns their number."""
        for first, second in self.contradictions:
            witness = first.index, second.index
            found.add(
                "contradictory-reads", witness, self._explain_contradiction, first, second, key=first.key
            )
        violations = [*self.violations(level)]
        for earlier, later in violations:
            kind, witness = (
                "stale-read" if later.reads_only else "out-of-order",
                (earlier.op.index, later.op.index),
            )
            found.add(kind, witness, self._explain_violation, earlier, later, key=later.op.key)
        return len(self.contradictions) + len(violations)

    def _explain_contradiction(self, first: Operation, second: Operation) -> Anomaly:
        return _contradictory(first, second, self._only_in(first, second), self._only_in(second, first))

    def _explain_violation(self, earlier: _Placed, later: _Placed) -> Anomaly:
        """Describes a violation: `earlier` had to come first, but a read that should show its effect does not."""
        read = later if later.reads_only else self._first[later.op.invoke.value]
        missing = self._only_in(earlier.op, read.op)
        key = read.op.key
        known = "was read" if earlier.reads_only else "was acknowledged"
        steps: list[Step] = [(read.op, f"does not show {missing}"), (earlier.op, f"{missing} {known}")]
        if later.reads_only:
            message = (
                f"Stale read: read of {key} (event {read.op.index}) does not show {missing}, which {known} before "
                f"(event {earlier.op.index})"
            )
            if missing in self._first:
                steps.append((self._first[missing].op, f"shows {missing}, so it was not lost"))
            return anomaly("stale-read", key, message, steps)
        new = later.op.invoke.value
        message = (
            f"Missing earlier element: read of {key} (event {read.op.index}) shows {new} but not {missing}, which "
            f"{known} (event {earlier.op.index}) before the add of {new} began (event {later.op.index})"
        )
        return anomaly("out-of-order", key, message, [*steps, (later.op, f"added {new} later")])


def _contradictory(first: Operation, second: Operation, one: Any, other: Any) -> Anomaly:
    message = (
        f"Contradictory reads: one read of {first.key} (event {first.index}) shows {one} but not {other}, and another "
        f"(event {second.index}) shows {other} but not {one}"
    )
    steps: list[Step] = [(first, f"shows {one} but not {other}"), (second, f"shows {other} but not {one}")]
    return anomaly("contradictory-reads", first.key, message, steps)
