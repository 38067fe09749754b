"""Compiled code that all kernels share: it finds items with the same key and id, in constant time.

Other tools record histories with millions of operations. The checkers are ordinary Python: they define each property,
judge small histories and explain anomalies. A kernel works on arrays, and compiles its loops with numba. It reaches the
same verdict, or finds the keys and operations that need an explanation.
"""

# pyright: reportArgumentType=false, reportReturnType=false
# Pyright does not accept numpy's integers as `int`, but numba does.

from typing import NamedTuple

import numpy as np

from sunder.history.columns import Int32, Int64
from sunder.history.compiled import inlined, kernel


class Ids(NamedTuple):
    """A table of items. Each item has a key and an id."""

    key: Int32
    id: Int64
    places: Int32
    """An entry contains the number of an item plus 1. Free entries contain 0."""
    low: int
    direct: bool
    """If true, the entry for an id is at position `id - low` of `places`. If false, `places` is a hash table."""


def id_table(key: Int32, id: Int64) -> tuple[Ids, Int64]:
    """Returns the table that `find_id` needs. Also returns, for each item, the first item with the same key and id."""
    low, high = (int(id.min()), int(id.max())) if len(id) else (0, 0)
    first = np.empty(len(id), np.int64)
    if high - low < 16 * len(id) + 16:
        table = Ids(key, id, np.zeros(high - low + 1, np.int32), low, True)
        if _fill(table, first):
            return table, first
    table = Ids(key, id, np.zeros(1 << (2 * len(id) + 1).bit_length(), np.int32), low, False)
    _fill(table, first)
    return table, first


@kernel
def _fill(table: Ids, first: Int64) -> bool:
    """Fills the table. Returns False if two keys have the same id and the table is direct, because it then has no room
    for both."""
    for item in range(len(first)):
        at = _place(table, table.key[item], table.id[item])
        if at < 0:
            return False
        if table.places[at] == 0:
            table.places[at] = item + 1
        first[item] = table.places[at] - 1
    return True


@inlined
def _place(table: Ids, key: int, id: int) -> int:
    """Returns the position of an item in `places`, or a free position for it. Returns -1 if there is neither."""
    if table.direct:
        # The numbers are unsigned, so an id below `low` becomes a huge number, which is outside of the table.
        place = np.uint64(id) - np.uint64(table.low)
        if place >= np.uint64(len(table.places)):
            return -1
        item = table.places[np.int64(place)] - 1
        return -1 if item >= 0 and table.key[item] != key else np.int64(place)
    # Similar ids get nearby positions, because they are often used together.
    mixed = np.uint64(id >> 4) * np.uint64(0x9E3779B97F4A7C15) + np.uint64(key)
    mixed = (mixed ^ (mixed >> np.uint64(31))) * np.uint64(0xBF58476D1CE4E5B9)
    mixed = (mixed ^ (mixed >> np.uint64(29))) * np.uint64(0x94D049BB133111EB)
    at = ((np.int64(mixed >> np.uint64(32)) << 4) | (id & 15)) & (len(table.places) - 1)
    while table.places[at]:
        item = table.places[at] - 1
        if table.id[item] == id and table.key[item] == key:
            break
        at = (at + 1) & (len(table.places) - 1)
    return at


@inlined
def find_id(table: Ids, key: int, id: int) -> int:
    """Returns the first item with this key and id, or -1."""
    at = _place(table, key, id)
    return table.places[at] - 1 if at >= 0 else -1


@kernel
def by_key(key: Int32, keys: int) -> tuple[Int64, Int64]:
    """Sorts rows by key.

    Returns (rows, at). The rows of key k are `rows[at[k]:at[k + 1]]`, in ascending order. `key` contains the key of
    each row, as a number from 0. `keys` says how many keys there are.
    """
    at = np.zeros(keys + 1, np.int64)
    for k in key:
        at[k + 1] += 1
    for k in range(keys):
        at[k + 1] += at[k]
    rows = np.empty(len(key), np.int64)
    next_at = at.copy()
    for row in range(len(key)):
        k = key[row]
        rows[next_at[k]] = row
        next_at[k] += 1
    return rows, at
