"""Finds out which elements of a set or cart each read showed. Each element is added only once."""

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any

import msgspec

from sunder.checkers.figures.elements import Reads
from sunder.checkers.verdict import (
    ANOMALIES_MAX,
    Anomaly,
    Findings,
    Step,
    add_unwritten,
    anomaly,
    explain_duplicate,
    find_duplicates,
    impossible_value,
)
from sunder.history.history import Operation


class SetCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence.

    An element is known once its add is acknowledged or a read returns it.
    """

    attempts: int = 0
    acknowledged: int = 0
    stable: int = 0
    """The number of known elements that the last read shows."""
    never_read: int = 0
    """The number of elements that no read could show, because they were added after the last read had begun."""
    unanswered: int = 0
    """The number of unanswered adds whose elements no read showed. These adds may have had no effect."""
    stale: int = 0
    """The number of known elements that a read missed, but a later read showed. This is not an anomaly."""
    stale_ms_max: float = 0.0
    """The longest time for which a known element was missing before it came back."""
    reads: int = 0


class Presence(msgspec.Struct):
    """The reads that showed one element."""

    shown: Operation
    """Of the reads that showed the element, the one that ended first."""
    runs: list[tuple[int, int]] = []
    """Every series of successive reads that show the element, as the positions of its first and its last read."""


def presence(reads: Sequence[Operation], added: Mapping[Any, Operation]) -> dict[Any, Presence]:
    """Returns for each added element the reads that showed it."""
    found: dict[Any, Presence] = {}
    since: dict[Any, int] = {}
    before, elements = set[Any](), set(added)
    for position, read in enumerate(reads):
        now: set[Any] = elements.intersection(read.value or ())
        for v in before - now:
            found[v].runs.append((since.pop(v), position - 1))
        for v in now - before:
            since[v] = position
            if v not in found:
                found[v] = Presence(read)
        before = now
    for v, start in since.items():
        found[v].runs.append((start, len(reads) - 1))
    for seen in found.values():
        for start, last in seen.runs:
            position = start
            # The reads are sorted by their start, but a later one may have ended first. So look at all reads that
            # overlap with `seen.shown`.
            while position <= last and reads[position].index < seen.shown.end:
                if reads[position].end < seen.shown.end:
                    seen.shown = reads[position]
                position += 1
    return found


def add_impossible_elements(
    found: Findings,
    reads: Sequence[Operation],
    seen: Mapping[Any, Presence],
    added: Mapping[Any, Operation],
    what: str,
    old: Collection[Any] = (),
) -> None:
    """Adds anomalies for elements that a read should not show. `old` has those that were there before the test.

    An element is wrong if it was never added, if its add failed, or if the read shows it twice.
    """
    explain = partial(impossible_value, what=what)
    for read, v, times in find_duplicates((read, read.value or ()) for read in reads):
        witness = [each.index for each in (read, added.get(v)) if each]
        found.add("duplicate", witness, explain_duplicate, read, v, times, added.get(v), what, key=read.key)
    for v, each in seen.items():
        add_unwritten(found, each.shown, each.shown.key, v, added[v], kind="failed-but-visible", what=what)
    known = {*added, *old}
    for read in sorted(reads, key=attrgetter("end")):
        if not known.issuperset(read.value or ()):
            known |= (invented := set(read.value) - known)
            for v in islice(invented, ANOMALIES_MAX):
                found.add("phantom", [read.index], explain, read, read.key, v, None, key=read.key)
            found.count("phantom", max(0, len(invented) - ANOMALIES_MAX))


def add_lost_element(found: Findings, add: Operation, reads: Reads, seen: Presence | None, what: str) -> None:
    """Adds an element that the last read should show but does not. `seen` describes the reads that showed it."""
    assert reads.last is not None, add
    witness = [add.index, reads.last.index, *([reads.reads[seen.runs[-1][1]].index] if seen else [])]
    found.add("lost", witness, _explain_loss, add, reads, seen, what, key=add.key)


def _explain_loss(add: Operation, reads: Reads, seen: Presence | None, what: str) -> Anomaly:
    value, last = add.invoke.value, reads.last
    assert last is not None, value
    steps: list[Step] = []
    context: list[Step] = []
    acknowledged = add.type == "ok" and add.end < last.index
    if acknowledged:
        steps.append((add, "acknowledged, so it must stay"))
        known = f"was acknowledged (event {add.end})"
    else:
        assert seen is not None, value
        steps.append((add, "not acknowledged yet"))
        known = f"was read (event {seen.shown.index})"
    steps.append((last, f"the last read began later, and does not show {value}"))
    if seen is not None:
        shows: Step = (seen.shown, f"shows {value}, so the add had taken effect")
        (context if acknowledged else steps).append(shows)
        context.append((reads.reads[seen.runs[-1][1]], f"the last read that shows {value}"))
    known += " and never removed" if what == "item" else ""
    message = (
        f"Lost {what}: {value} in {add.key} {known}, but is missing from the last read (event {last.index})"
    )
    return anomaly("lost", add.key, message, steps, context=context[-1:])
