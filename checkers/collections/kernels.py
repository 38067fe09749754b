"""Compiled code that checks the sets of a large history.

It only finds the sets that may have anomalies. `checkers/collections/set_full.py` then judges and explains them.
"""

from typing import Any

import msgspec
import numpy as np

from sunder.checkers.collections.elements import SetCounts
from sunder.checkers.kernels import Ids, by_key, find_id, id_table
from sunder.history.columns import (
    ADD,
    ANSWERED,
    FAIL,
    FINAL,
    INFO,
    NEVER,
    OK,
    READ,
    REMOVE,
    SCALAR,
    Columns,
    Int64,
)
from sunder.history.compiled import kernel
from sunder.history.history import History


class Sets(msgspec.Struct, frozen=True, kw_only=True):
    unread: dict[Any, int]
    """Maps each set without anomalies to the number of its elements that no final read could confirm."""
    counts: SetCounts
    """Statistics about all sets without anomalies."""
    rows: Int64
    """The rows of all operations on suspicious sets. Only these sets may have anomalies."""


def sets(history: History) -> Sets:
    columns = history.columns
    f, key, ok, keys = columns.f, columns.key, columns.kind == OK, len(columns.keys)
    # Removes are not judged here, but in `checkers/collections/cart.py`. They only show that a key holds a set.
    mine = np.flatnonzero((f == ADD) | (f == REMOVE) | (f == READ))
    scalar = (columns.flags & ANSWERED != 0) & (columns.flags & SCALAR != 0)
    reads = np.flatnonzero((f == READ) & ok & ~scalar)
    order, read_at = by_key(key[reads], keys)
    reads = reads[order]
    adds = np.flatnonzero(f == ADD)
    table, first = id_table(key[adds], columns.value[adds])
    over, by, seen, missed, wrong = _read(columns.arrays, table, adds, reads, read_at)

    # The read that decides the final state of each set, as a position in `reads`, or -1.
    last = np.full(keys, -1, np.int64)
    if not history.phases:
        last[key[reads]] = np.arange(len(reads))
    final = np.flatnonzero(columns.flags[reads] & FINAL != 0)
    last[key[reads[final]]] = final

    # `known` is the event after which an element is certainly in the set: its add was acknowledged, or a read showed it.
    # If an element was added several times, only the first add counts.
    of, kind = key[adds], columns.kind[adds]
    acknowledged = np.where(kind == OK, columns.end[adds], NEVER)
    known = np.minimum(acknowledged, over)
    known_ns = columns.answered_ns[np.where(over < acknowledged, by, adds)]
    is_known, is_element = known != NEVER, first == np.arange(len(adds))
    lost = is_known & (np.append(columns.invoked[reads], -1)[last[of]] > known) & (seen < last[of])
    impossible = (by >= 0) & ((kind == FAIL) | (columns.invoked[adds] > over))
    wrong[of[is_element & (lost | impossible)]] = True
    sure = is_element & ~wrong[of]
    stale = sure & (missed >= 0)
    stale_ns = (columns.asked_ns[missed] - known_ns)[stale]
    unread = np.bincount(of[sure & is_known & ((last[of] < 0) | (seen < 0))], minlength=keys)
    return Sets(
        unread={columns.keys[k]: int(unread[k]) for k in np.flatnonzero(unread).tolist()},
        counts=SetCounts(
            attempts=int(np.count_nonzero(sure)),
            acknowledged=int(np.count_nonzero(sure & (kind == OK))),
            stable=int(np.count_nonzero(sure & is_known & (seen >= 0) & (last[of] >= 0))),
            never_read=int(np.count_nonzero(sure & is_known & (seen < 0))),
            unanswered=int(np.count_nonzero(sure & ~is_known & (kind == INFO))),
            stale=int(np.count_nonzero(stale)),
            stale_ms_max=max(0.0, round(int(stale_ns.max(initial=0)) / 1e6, 3)),
            reads=int(np.count_nonzero(~wrong[key[reads]])),
        ),
        rows=mine[wrong[key[mine]]],
    )


@kernel
def _read(columns: Columns, table: Ids, adds: Int64, reads: Int64, read_at: Int64) -> Any:
    """Goes through the reads of each set. Returns (over, by, seen, missed, wrong).

    The first four are arrays with an entry for each add:

    * `over`: the end of the first read that shows the element, or NEVER.
    * `by`: the row of this first read, or -1.
    * `seen`: the last read that shows the element, as a position in `reads`, or -1.
    * `missed`: the row of the last read that wrongly lacks the element although the next read shows it, or -1.

    `wrong` marks sets with a read that shows an element twice, or shows an element that nobody added.
    """
    over, by = np.full(len(adds), NEVER, np.int64), np.full(len(adds), -1, np.int64)
    seen, missed = by.copy(), by.copy()
    wrong = np.zeros(len(read_at) - 1, np.bool_)
    for k in range(len(wrong)):
        for p in range(read_at[k], read_at[k + 1]):
            row = reads[p]
            for j in range(columns.shown_at[row], columns.shown_at[row + 1]):
                e = find_id(table, k, columns.shown[j])
                if e < 0 or seen[e] == p:
                    wrong[k] = True
                    continue
                known = min(over[e], columns.end[adds[e]])
                if p > read_at[k] and seen[e] != p - 1 and columns.invoked[reads[p - 1]] > known:
                    missed[e] = reads[p - 1]
                seen[e] = p
                if columns.end[row] < over[e]:
                    over[e], by[e] = columns.end[row], row
    return over, by, seen, missed, wrong
