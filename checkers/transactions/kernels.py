"""Finds the transactions and keys that may be part of an anomaly.

The ordinary Python code in this folder then judges only these transactions and keys. So the kernels may select more
than necessary, but must not miss anything.

Each key is examined separately. A key is suspicious if the steps on this one key may prove an anomaly.
`checkers/transactions/arbitration.py` looks for anomalies that involve several keys.
"""

from typing import Any, NamedTuple

import numpy as np

from sunder.checkers.kernels import by_key
from sunder.checkers.transactions.constraints import Uses
from sunder.checkers.transactions.precedence import components
from sunder.history.columns import FAIL, FINAL, NEVER, NOTHING, OK, Int8, Int32, Int64, Uint8
from sunder.history.compiled import kernel
from sunder.history.history import History
from sunder.history.maps import CLOSE, next_item, number_end
from sunder.history.steps import APPEND, READ, Steps, Transactions

UNSET = -1

PAIRS_MAX = 1_000_000
"""The maximum number of edges between the last reads of a list and the appends that no read showed."""

_SPREAD = 0x9E3779B97F4A7C1
"""Multiplying by this number spreads values over a hash table."""


class Versions(NamedTuple):
    """What is known about the versions of all keys.

    Each version is numbered by the step that wrote it. The last entry of each array is for the initial version of the
    key that is being examined.
    """

    before: Int32
    """For a read, the version that it returned. For a write, the version that it replaced. UNSET if unknown."""
    after: Int32
    """The version that replaced this one, or UNSET."""
    updater: Int32
    """The transaction that read this version and then replaced it, or UNSET."""
    place: Int32
    """The position of an append in its list, or UNSET if nobody read it."""
    intermediate: Int8
    """Whether the same transaction wrote the key again later."""


@kernel
def _slot(table: Int32, values: Int64, value: Any) -> int:
    """Returns the slot in the hash table for the write of this value. The slot is free if the table has no such write."""
    mask = len(table) - 1
    at = (value * _SPREAD >> 24) & mask
    while table[at] >= 0 and values[table[at]] != value:
        at = (at + 1) & mask
    return at


@kernel
def _enter_writes(steps: Steps, mine: Int64, versions: Versions, table: Int32, first: int) -> bool:
    """Enters the writes of a key into an empty hash table. Returns False if a value was written
    twice, or equals the initial value `first`."""
    table[:] = UNSET
    last = UNSET
    for step in mine:
        if steps.kind[step] >= APPEND:
            slot = _slot(table, steps.value, steps.value[step])
            if table[slot] >= 0 or steps.value[step] == first:
                return False
            table[slot] = step
            if last >= 0 and steps.transaction[last] == steps.transaction[step]:
                versions.intermediate[last] = True
            last = step
    return True


@kernel
def _order_list(
    text: Uint8,
    at: int,
    steps: Steps,
    kind: Int8,
    versions: Versions,
    order: Int32,
    table: Int32,
) -> bool:
    """Finds the versions of a list, in order, from its longest read, which begins at `text[at]`.

    Returns False if the read contains an element twice, or an element that no transaction can have appended.
    """
    initial = len(steps.key)
    version, count = initial, 0
    while text[at] != CLOSE:
        at, value = number_end(text, at)
        at = next_item(text, at)
        step = table[_slot(table, steps.value, value)]
        if step < 0 or versions.place[step] >= 0 or kind[steps.transaction[step]] == FAIL:
            return False
        versions.place[step] = count
        versions.before[step], versions.after[version] = version, step
        order[count] = version = step
        count += 1
    return True


@kernel
def _find_sources(
    steps: Steps,
    kind: Int8,
    mine: Int64,
    lists: bool,
    versions: Versions,
    order: Int32,
    table: Int32,
    first: int,
    preloaded: bool,
) -> bool:
    """Finds the version that each read returned. Returns False if a read may prove an anomaly.

    `first` is the initial value of every register. With `preloaded`, a register may start with another value. If clients
    read exactly one value that nobody wrote, that value is the initial one.
    """
    initial = len(steps.key)
    right, empty = True, False
    for step in mine:
        if steps.kind[step] != READ:
            continue
        value: Any = steps.value[step]
        version = initial
        if lists and value > 0:
            version = order[value - 1]
        elif not lists and value != NOTHING:
            version = table[_slot(table, steps.value, value)]
            if version < 0:
                if preloaded and first == NOTHING and not empty:
                    first = value
                if value != first:
                    right = False
                    continue
                version = initial
            elif kind[steps.transaction[version]] == FAIL:
                right = False
                continue
        elif not lists:
            empty = True
            right = right and first == NOTHING
        versions.before[step] = version
        if (
            version != initial
            and versions.intermediate[version]
            and steps.transaction[version] != steps.transaction[step]
        ):
            right = False
    return right


@kernel
def _agree(steps: Steps, mine: Int64, lists: bool, versions: Versions) -> bool:
    """Checks all steps on one key. `mine` lists these steps. Returns False in these cases:

    - the steps of one transaction contradict each other or the order of versions
    - two transactions replaced the same version
    """
    initial = len(steps.key)
    transaction = UNSET
    held = base = first = shown = last = raw = UNSET
    torn = unread = False
    for step in mine:
        if steps.transaction[step] != transaction:
            transaction = steps.transaction[step]
            held = base = first = shown = last = raw = UNSET
            torn = unread = False
        if steps.kind[step] >= APPEND:
            place = versions.place[step]
            if place >= 0 and (unread or place < shown or place < last):
                return False
            unread = place < 0
            last = max(last, place)
            if held == UNSET:
                first = step
            elif lists:
                torn = torn or versions.before[step] != held
            elif held != initial:
                if versions.after[held] != UNSET:
                    return False
                versions.after[held] = step
            if base != UNSET:
                if versions.updater[base] != UNSET and versions.updater[base] != transaction:
                    return False
                versions.updater[base] = transaction
            held = step
        elif steps.kind[step] == READ:
            found = versions.before[step]
            if held != UNSET and (found != held or torn):
                return False
            if held == initial and raw != steps.value[step]:
                return False
            if found != initial and found > step and steps.transaction[found] == transaction:
                return False
            if held == UNSET:
                base = found
            elif base == UNSET and lists:
                base = versions.before[first]
                if versions.updater[base] != UNSET:
                    return False
                versions.updater[base] = transaction
            held = found
            raw = steps.value[step]
            shown = max(shown, raw) if lists else shown
    return True


@kernel
def examine_keys(columns: Any, kind: Int8, first: int, preloaded: bool) -> Any:
    """Examines every key.

    `columns` contains the fields of `Transactions`: text, steps, keys, longest and lists.
    `kind` is the outcome of each transaction. `first` and `preloaded` describe the initial values of registers.

    Returns four values:
    - whether each key is suspicious
    - whether the versions of each key are unclear
    - whether each transaction certainly committed
    - the versions
    """
    text, steps, keys, longest, lists = columns
    rows, at = by_key(steps.key, keys)
    size, most, length = len(steps.key), 1, 1
    for k in range(keys):
        most = max(most, at[k + 1] - at[k])
        length = max(length, longest.length[k])
    while most & (most - 1):
        most += most & -most
    places, order = np.empty(2 * most, np.int32), np.empty(length, np.int32)
    versions = Versions(
        np.full(size + 1, UNSET, np.int32),
        np.full(size + 1, UNSET, np.int32),
        np.full(size + 1, UNSET, np.int32),
        np.full(size + 1, UNSET, np.int32),
        np.zeros(size + 1, np.int8),
    )
    suspicious, unclear = np.zeros(keys, np.bool_), np.zeros(keys, np.bool_)
    committed = kind == OK
    for k in range(keys):
        mine = rows[at[k] : at[k + 1]]
        slots = 1
        while slots < 2 * len(mine):
            slots *= 2
        table = places[:slots]
        versions.after[size] = versions.updater[size] = UNSET
        unclear[k] = (
            longest.differs[k]
            or not _enter_writes(steps, mine, versions, table, first)
            or (
                longest.length[k] > 0
                and not _order_list(text, longest.begin[k], steps, kind, versions, order, table)
            )
        )
        suspicious[k] = (
            unclear[k]
            or not _find_sources(steps, kind, mine, lists, versions, order, table, first, preloaded)
            or not _agree(steps, mine, lists, versions)
        )
        for step in mine:
            if steps.kind[step] == READ and 0 <= versions.before[step] < size:
                committed[steps.transaction[versions.before[step]]] = True
            if versions.place[step] >= 0:
                committed[steps.transaction[step]] = True
    return suspicious, unclear, committed, versions


def uses(history: History, table: Transactions, committed: Any, versions: Versions, unclear: Any) -> Any:
    """Returns the committed transactions, and how they used each key. Skips keys whose order of versions is unclear."""
    steps, columns = table.steps, history.columns
    initial = len(steps.key)
    rows = np.flatnonzero(committed)
    number = np.full(len(committed) + 1, UNSET, np.int32)
    number[rows] = np.arange(len(rows), dtype=np.int32)
    transaction = np.append(number[steps.transaction], np.int32(UNSET))  # of each version
    clear = ~unclear[steps.key]
    every = np.flatnonzero((steps.kind >= APPEND) & clear & (transaction[:-1] >= 0))
    wrote = every[versions.intermediate[every] == 0]
    before = versions.before[:-1].copy()
    read = np.flatnonzero((steps.kind == READ) & clear & (before != UNSET) & (transaction[:-1] >= 0))
    own = read[transaction[before[read]] == transaction[read]]
    while table.lists and len(own):
        # If a transaction read its own append, use the version before this append.
        before[own] = versions.before[before[own]]
        own = own[transaction[before[own]] == transaction[own]]
    read = read[transaction[before[read]] != transaction[read]]
    replaced = missed = np.empty((0, 2), np.int64)
    if table.lists:
        place, following = versions.place[:-1], versions.after[:-1].copy()
        listed = np.flatnonzero((place >= 0) & clear & (transaction[:-1] >= 0))
        gaps = listed
        while len(gaps := gaps[(following[gaps] != UNSET) & (transaction[following[gaps]] < 0)]):
            # Skip the appends of transactions that are left out.
            following[gaps] = following[following[gaps]]
        first = np.full(table.keys, UNSET)
        first[steps.key[(place == 0) & clear]] = np.flatnonzero((place == 0) & clear)
        after = np.where(
            before[read] == initial, first[steps.key[read]], following[before[read].clip(max=initial - 1)]
        )
        # Appends that nobody read came after the last version that was read.
        unread = every[place[every] == UNSET]
        last, current = listed[following[listed] == UNSET], read[after == UNSET]
        replaced = np.concatenate(
            [
                np.stack([listed, following[listed]], axis=1)[following[listed] != UNSET],
                _join_on_key(steps.key, last, unread),
            ]
        )
        missed = np.concatenate(
            [np.stack([read, after], axis=1)[after != UNSET], _join_on_key(steps.key, current, unread)]
        )
    return rows, Uses(
        columns.invoked[table.rows[rows]],
        columns.end[table.rows[rows]],
        columns.process[table.rows[rows]],
        transaction[read],
        steps.key[read],
        transaction[before[read]],
        transaction[wrote],
        steps.key[wrote],
        versions.place[wrote],
        table.keys,
        _different(transaction[replaced]),
        _different(transaction[missed]),
        table.lists,
    )


def unclear_at_first(history: History, table: Transactions, versions: Versions, *, stale: bool) -> Any:
    """Returns the registers with an unclear read: its value may be the initial one, or come from a write of the same
    value.

    `checkers/transactions/dependencies.py` judges these registers, and explains when a read is unclear.
    """
    steps, columns = table.steps, history.columns
    invoked, end = columns.invoked[table.rows], columns.end[table.rows]
    source = versions.before[:-1]
    read = np.flatnonzero((steps.kind == READ) & (source >= 0) & (source < len(steps.key)))
    reader, writer = steps.transaction[read], steps.transaction[source[read]]
    zero = (steps.value[read] == 0) & (stale | (invoked[reader] < end[writer]))
    unclear = (zero | (end[reader] < invoked[writer])) & ((reader != writer) | (read < source[read]))
    return np.setdiff1d(steps.key[read[unclear]], steps.key[source == len(steps.key)])


def perhaps_lost(
    history: History, table: Transactions, versions: Versions, committed: Any, unclear: Any
) -> Any:
    """Selects the keys that `checkers/transactions/durability.py` needs to find lost writes. Returns whether each key
    is selected.

    Some of these keys have a final read that may miss a committed write. The other keys are needed for the proof. Their
    reads may show that the transaction of the missing write committed, or that it came after the write that the final
    read returned.
    """
    steps, columns = table.steps, history.columns
    invoked, end = columns.invoked[table.rows], columns.end[table.rows]
    final = (columns.flags[table.rows] & FINAL > 0) & (columns.kind[table.rows] == OK)
    read = np.flatnonzero((steps.kind == READ) & final[steps.transaction])
    at_end = np.full(table.keys, UNSET)
    at_end[steps.key[read]] = read
    wrote = np.flatnonzero((steps.kind >= APPEND) & (at_end[steps.key] != UNSET))
    final_read = at_end[steps.key[wrote]]
    writer = steps.transaction[wrote]
    committed = committed.copy()
    # If the order of a key's versions is unclear, a read may have shown the write of an unanswered transaction. So treat
    # each transaction that used such a key as committed.
    committed[steps.transaction[unclear[steps.key]]] = True
    before = committed[writer] & (
        (end[writer] < invoked[steps.transaction[final_read]]) | (end[writer] == NEVER)
    )
    if table.lists:
        place = versions.place[wrote]
        gone = before & ((place == UNSET) | (place >= steps.value[final_read]))
        ordered = writer[:0]
    else:
        found = steps.value[wrote] == steps.value[final_read]
        last = np.full(table.keys, UNSET)
        last[steps.key[wrote[found]]] = writer[found]
        newest = last[steps.key[wrote]]
        gone = before & ((newest == UNSET) | (end[newest] < invoked[writer]))
        overlap = before & ~gone & (newest != writer) & (end[writer] >= invoked[newest])
        ordered = _contradicting(table, versions, writer[overlap], newest[overlap])
    unanswered = writer[gone & (end[writer] == NEVER)]
    others = np.isin(steps.transaction, np.union1d(unanswered, ordered))
    return np.isin(np.arange(table.keys), np.union1d(steps.key[wrote[gone]], steps.key[others]))


def _contradicting(table: Transactions, versions: Versions, earlier: Any, later: Any) -> Any:
    """Assumes that each transaction in `earlier` came before the one at the same place in `later`. Returns the
    transactions that may contradict this, because they are in a cycle of dependencies.

    As in `checkers/transactions/durability.py`, only one step of a path may be an `rw` dependency. So each transaction
    has two nodes: one for paths without such a step, and one for paths that already contain it. Each version of a
    register has a node that connects its readers to the transactions that replaced it.
    """
    if not len(earlier):
        return earlier
    steps, count = table.steps, len(table.rows)
    initial = len(steps.key)
    read = np.flatnonzero((steps.kind == READ) & (versions.before[:-1] != UNSET))
    wrote = np.flatnonzero(steps.kind >= APPEND)
    reader, source = steps.transaction[read], versions.before[read].astype(np.int64)
    known = source != initial
    writer = steps.transaction[source[known]]
    name = steps.transaction.astype(np.int64) * table.keys + steps.key
    updates = np.isin(name[read], name[wrote])
    version = 2 * count + np.where(known, source, initial + steps.key[read])
    first = 2 * count + initial + steps.key[wrote]  # every write replaced the initial version
    edges = [
        (writer, reader[known]),  # wr
        (writer + count, reader[known] + count),
        (reader, version),  # rw
        (version[updates], reader[updates] + count),
        (first, steps.transaction[wrote] + count),
        (earlier, later),  # assumed
        (earlier + count, later),
    ]
    sources, destinations = (np.concatenate(ends).astype(np.int32) for ends in zip(*edges, strict=True))
    rows, at = by_key(destinations, 2 * count + initial + table.keys)
    component = components(True)(at, sources[rows])
    return np.flatnonzero(np.bincount(component)[component[: 2 * count]] > 1) % count


def _join_on_key(key: Int32, first: Int64, second: Int64) -> Int64:
    """Pairs each step in `first` with each step in `second` that uses the same key. Leaves out keys with too many
    pairs.
    """
    first, second = (
        first[np.argsort(key[first], kind="stable")],
        second[np.argsort(key[second], kind="stable")],
    )
    at, stop = (
        np.searchsorted(key[first], key[second]),
        np.searchsorted(key[first], key[second], side="right"),
    )
    many = np.bincount(key[second], weights=stop - at)[key[second]] if len(second) else at
    count = np.where(many > PAIRS_MAX, 0, stop - at)
    offset = np.arange(count.sum()) - np.repeat(np.cumsum(count) - count, count)  # pyright: ignore[reportUnknownVariableType]  numpy's types do not cover this
    return np.stack([first[np.repeat(at, count) + offset], np.repeat(second, count)], axis=1)


def _different(pairs: Any) -> Any:
    return pairs[(pairs[:, 0] != pairs[:, 1]) & (pairs >= 0).all(axis=1)]
