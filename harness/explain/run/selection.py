"""Chooses what the report of a long run shows in detail: the operations and faults around each anomaly.

The size of a page must not depend on the length of the run. So the charts of a long run come from its timeline
(history/timeline.py), and the faults that are far from any anomaly are merged.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple

import msgspec
import numpy as np

from sunder.harness.explain.run.client_operations import ClientOperations, Ints
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.history.plural import count
from sunder.history.ranges import merge_ranges

OPERATIONS_MAX = 100_000
"""The report of a run with more operations shows only those around anomalies."""
NEAR_MAX = 30_000
"""The number of operations in the stretches around anomalies. The worst anomaly gets half of them."""
AROUND_NS = 10_000_000_000
"""The report of a long run shows the operations up to this time before and after each operation of a witness."""
ON_KEYS_MAX = 4_000
"""The number of further operations on the keys of anomalies."""
OVERLAPPING_MAX = 1_000
"""The number of operations that began before a stretch, and still ran in it."""

FAULTS_MAX = 500
"""The report of a run with more faults shows only some of them one by one."""
NEIGHBOURS_MAX = 10
DOUBTFUL_MAX = 50
FIRST_MAX = 20
PERIODS = 100
"""The number of periods in which the other faults of one family are merged."""


class Focus(NamedTuple):
    """The times at which the operations of a witness began, and its key."""

    times_ns: Sequence[int]
    key: str | None


class Selection(NamedTuple):
    """The positions of the operations to show, and the periods in which these are all operations."""

    rows: Ints
    stretches_ns: list[tuple[int, int]]


def select_operations(
    rows: ClientOperations, foci: Sequence[Focus], complete: Sequence[tuple[int, int]] | None
) -> Selection:
    """Selects the operations around each operation of each witness, and the nearest ones on its key.

    `complete` has the ranges of history lines in which `rows` lacks no operation. None means that it lacks none at all.
    """
    foci = [focus for focus in foci if focus.times_ns]
    whole = [(0, len(rows))] if complete is None else [_positions(rows, *lines) for lines in complete]
    chosen, stretches = np.zeros(len(rows), np.bool_), list[tuple[int, int]]()
    for number, focus in enumerate(foci):
        share = 1 if len(foci) == 1 else 0.5 if number == 0 else 0.5 / (len(foci) - 1)
        reach = max(1, int(NEAR_MAX * share) // (2 * len(focus.times_ns)))
        for at_ns in focus.times_ns:
            around = at_ns - AROUND_NS, at_ns, at_ns + 1, at_ns + AROUND_NS
            early, own, later, late = map(int, np.searchsorted(rows.asked_ns, around))
            chosen[own : min(later, own + reach)] = True
            for first, end in whole:
                if first <= own < end:
                    stretches.append((max(first, early, own - reach), min(end, late, own + reach + 1)))
        if focus.key is not None and focus.key in rows.key.names:
            on_key = np.flatnonzero(rows.key.codes == rows.key.names.index(focus.key))
            distance = np.min([np.abs(rows.asked_ns[on_key] - at_ns) for at_ns in focus.times_ns], axis=0)
            chosen[on_key[np.argsort(distance, kind="stable")[: int(ON_KEYS_MAX * share)]]] = True
    stretches = merge_ranges(each for each in stretches if each[0] < each[1])
    for first, end in stretches:
        chosen[first:end] = True
        running = np.flatnonzero(rows.answered_ns[:first] >= rows.asked_ns[first])
        chosen[running[-OVERLAPPING_MAX:]] = True
    periods = [(int(rows.asked_ns[first]), int(rows.asked_ns[end - 1])) for first, end in stretches]
    return Selection(np.flatnonzero(chosen), periods)


def _positions(rows: ClientOperations, first: int, last: int) -> tuple[int, int]:
    """Returns the range of positions of the operations that began between two history lines."""
    inside = np.flatnonzero((rows.index >= first) & (rows.index <= last))
    return (int(inside[0]), int(inside[-1]) + 1) if len(inside) else (0, 0)


def select_faults(faults: Sequence[FaultSpan], times_ns: Collection[int]) -> Sequence[FaultSpan]:
    """Returns the faults to show one by one, in order.

    If there are too many, these are the faults at and next to the given times, the first ones, and some without effect.
    """
    if len(faults) <= FAULTS_MAX:
        return faults
    began = np.array([f.start_ns for f in faults], np.float64)
    ended = np.array([np.inf if f.healed_ns is None else f.healed_ns for f in faults], np.float64)
    chosen = {*range(FIRST_MAX), *[i for i, f in enumerate(faults) if not f.verified][:DOUBTFUL_MAX]}
    neighbours = min(NEIGHBOURS_MAX, max(1, FAULTS_MAX // (2 * len(times_ns) + 1)))
    for at_ns in times_ns:
        following = int(np.count_nonzero(began <= at_ns))
        chosen.update(range(max(0, following - neighbours), min(len(faults), following + neighbours)))
        chosen.update(np.flatnonzero((began <= at_ns) & (at_ns <= ended))[-NEIGHBOURS_MAX:].tolist())
    return [faults[i] for i in sorted(chosen) if i < len(faults)]


def merge_faults(faults: Sequence[FaultSpan], times_ns: Collection[int]) -> list[FaultSpan]:
    """Returns one span for the faults of each family in each period. No span joins faults before and after one of the times."""
    if not faults:
        return []
    first_ns, borders = min(f.start_ns for f in faults), sorted(times_ns)
    period_ns = (max(f.start_ns for f in faults) - first_ns) // PERIODS + 1
    groups: dict[tuple[str, int, int], list[FaultSpan]] = {}
    for f in faults:
        place = f.family, (f.start_ns - first_ns) // period_ns, bisect_right(borders, f.start_ns)
        groups.setdefault(place, []).append(f)
    return [_merge(group) for group in groups.values()]


def _merge(group: Sequence[FaultSpan]) -> FaultSpan:
    first, hit = group[0], Counter(node for f in group for node in f.effects)
    return msgspec.structs.replace(
        first,
        label=f"{count(len(group), 'fault')} of the family {first.family}, {sum(f.verified for f in group):,} verified",
        effects={node: count(number, "fault") for node, number in hit.items()},
        verified_ns=None,
        earlier_ns={},
        healed_ns=max(f.start_ns if f.healed_ns is None else f.healed_ns for f in group),
        verified=any(f.verified for f in group),
        instant=False,
    )
