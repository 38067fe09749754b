"""Judges simple registers of large histories quickly. All other registers are left to the search in checkers/search.py.

A register is simple if clients only read, write and delete, and if every value that they read has only one writer. In any
valid order, the reads of a value directly follow its write. These calls form a zone. Suppose that one call of a zone ended
before another call of this zone began. Then the register held the zone's value during the whole time in between. Two
zones contradict each other if both need the register at the same time.

Source: Gibbons and Korach, "Testing shared memories", SIAM J. Comput. 26(4), 1997, section 4.
"""

from typing import Any, Literal, NamedTuple

import msgspec
import numpy as np

from sunder.checkers.guarantees import RegisterGuarantee
from sunder.history.columns import (
    APPEND,
    CAS,
    DELETE,
    FAIL,
    FINAL,
    GET,
    NEVER,
    NOTHING,
    OK,
    PUT,
    SCALAR,
    TTL,
    Columns,
    Int64,
)
from sunder.history.compiled import NoColumns
from sunder.history.history import History, Operation
from sunder.history.op import Op

KINDS: tuple[Literal["ok", "fail", "info"], ...] = ("ok", "fail", "info")
"""The outcome for each code in `Columns.kind`."""


class Undecided(NamedTuple):
    """The operations that the search must still judge. `registers` is the number of all registers, and `reads` the
    number of all answered reads. `changed` says whether any register that was read had changed."""

    registers: int
    reads: int
    changed: bool
    operations: dict[Any, list[Operation]]
    """Maps each key to the operations that the search must judge. If the register is simple, these are only the
    operations of two contradictory zones."""


class _Calls(NamedTuple):
    """The calls on all registers. The first call on each register writes its initial value. No operation of the history
    belongs to this call, so its `row` is -1.
    """

    row: Int64
    key: Int64
    value: Int64
    start: Int64
    end: Int64
    reads: Any


def find_undecided_keys(history: History, guarantee: RegisterGuarantee) -> Undecided:
    columns = history.columns
    f, kind, keys = columns.f, columns.kind, len(columns.keys)
    used = (f <= CAS) | (f == APPEND)
    calls = _calls(columns, guarantee)
    observes = (f == CAS) & ((kind == OK) | ((kind == FAIL) & (guarantee.failed_cas == "observes")))
    several = (f == GET) & ((np.diff(columns.shown_at) > 1) | (columns.flags & SCALAR != 0))
    simple = np.ones(keys, np.bool_)
    others = observes | several | ((f == CAS) & (kind != FAIL)) | (f == APPEND) | (columns.flags & TTL != 0)
    simple[columns.key[others]] = False

    zone = _first_alike(calls)
    n = len(zone)
    writers = np.bincount(zone[~calls.reads], minlength=n)
    read = np.bincount(zone[calls.reads], minlength=n) > 0
    # The top of this file explains zones. If nobody read a value, each of its writes is a separate zone.
    zone = np.where(read[zone], zone, np.arange(n))
    low, high = np.full(n, NEVER), np.full(n, -1)
    np.minimum.at(low, zone, calls.end)
    np.maximum.at(high, zone, calls.start)
    early = ~calls.reads & (calls.start > low[zone])  # writes that began after their value was read
    simple[calls.key[early | (read & (writers != 1))]] = False

    wrong = np.isin(zone, _contradiction(calls.key, low, high, simple)) & (calls.row >= 0)
    left = used & ~simple[columns.key]
    left[calls.row[wrong]] = True
    written = np.zeros(keys, np.bool_)
    written[columns.key[used & (f != GET) & (kind == OK)]] = True
    first = calls.value[len(calls.value) - keys :]  # the last calls write the initial values
    written[calls.key[calls.reads & (calls.value != first[calls.key])]] = True
    return Undecided(
        len(np.unique(columns.key[used])),
        int(calls.reads.sum() + observes.sum()),
        bool(written[calls.key[calls.reads]].any() or written[columns.key[observes]].any()),
        _operations(columns, np.flatnonzero(left)),
    )


def _first_alike(calls: _Calls) -> Int64:
    """Returns, for each call, the first call with the same key and value."""
    values, value = np.unique(calls.value, return_inverse=True)
    _, first, group = np.unique(calls.key * len(values) + value, return_index=True, return_inverse=True)
    return first[group]


def _calls(columns: Columns, guarantee: RegisterGuarantee) -> _Calls:
    f, kind, keys = columns.f, columns.kind, len(columns.keys)
    shows = np.diff(columns.shown_at) > 0
    reads = np.flatnonzero((f == GET) & (kind == OK) & (shows | (guarantee.nil_reads == "nothing")))
    writes = np.flatnonzero(((f == PUT) | (f == DELETE)) & (kind != FAIL))
    rows, beginning = np.concatenate([reads, writes]), np.full(keys, -1)
    found = np.full(len(reads), NOTHING)
    found[shows[reads]] = columns.shown[columns.shown_at[reads[shows[reads]]]]
    written = np.where(f[writes] == DELETE, NOTHING, columns.value[writes])
    if isinstance(guarantee.initial, dict):
        first = np.array([_id(columns, guarantee.first(key)) for key in columns.keys], np.int64)
    else:
        first = np.full(keys, _id(columns, guarantee.initial))
    value = np.concatenate([found, written, first])
    return _Calls(
        row=np.concatenate([rows, beginning]),
        key=np.concatenate([columns.key[rows].astype(np.int64), np.arange(keys)]),
        value=value,
        start=np.concatenate([columns.invoked[rows], beginning]),
        end=np.concatenate([columns.end[rows], beginning]),
        reads=np.arange(len(rows) + keys) < len(reads),
    )


def _contradiction(key: Int64, low: Int64, high: Int64, simple: Any) -> Int64:
    """Returns the first two contradictory zones of each simple register. The top of this file explains zones.

    For each zone, `low` is the earliest end of a call, and `high` is the latest start.
    """
    zones = np.flatnonzero((low != NEVER) & simple[key])
    events = int(max(low[zones].max(initial=0), high[zones].max(initial=0))) + 2
    held = zones[low[zones] < high[zones]]
    held = held[np.lexsort((low[held], key[held]))]
    since = key[held] * events + low[held]
    # The zones are sorted, so only neighbours need to be compared.
    pairs = [np.stack([held[:-1], held[1:]])]
    rest = zones[low[zones] >= high[zones]]
    before = np.searchsorted(since, key[rest] * events + high[rest]) - 1
    pairs.append(np.stack([held[before[before >= 0]], rest[before >= 0]]))
    a, b = np.concatenate(pairs, axis=1)
    wrong = (key[a] == key[b]) & (low[b] < high[a])
    a, b = a[wrong], b[wrong]
    _, first = np.unique(key[a], return_index=True)
    return np.concatenate([a[first], b[first]])


def _operations(columns: Columns, rows: Int64) -> dict[Any, list[Operation]]:
    """Returns the operations in these rows, grouped by key, with only the fields that the checker needs.

    This is much faster than reading them from the history again.
    """
    fields = ("process", "f", "key", "kind", "invoked", "completed", "value", "expected", "flags")
    table: list[list[int]] = [rows.tolist(), *(getattr(columns, name)[rows].tolist() for name in fields)]
    found: dict[Any, list[Operation]] = {}
    entry: tuple[int, ...]
    for entry in zip(*table, strict=True):
        row, process, f, key, kind, invoked, completed, value, expected, flags = entry
        written = columns.id(value)
        op = Op(
            columns.processes[process],
            "invoke",
            columns.fs[f],
            columns.keys[key],
            [columns.id(expected), written] if f == CAS else written,
            meta={
                **({"ttl_seconds": 1} if flags & TTL else {}),
                **({"final": True} if flags & FINAL else {}),
            },
            index=invoked,
        )
        shown = [
            columns.id(id) for id in columns.shown[columns.shown_at[row] : columns.shown_at[row + 1]].tolist()
        ]
        done = op.complete_as(KINDS[kind], shown if f == GET else op.value)
        found.setdefault(op.key, []).append(
            Operation(op, msgspec.structs.replace(done, index=completed) if completed >= 0 else None)
        )
    return found


def _id(columns: Columns, value: object) -> int:
    """Returns the number that represents a value in the columns. Raises NoColumns if the value cannot have one."""
    if value is None:
        return NOTHING
    if columns.ids is not None:
        return columns.ids.index(value) if value in columns.ids else len(columns.ids)
    if isinstance(value, int) and NOTHING < value < NEVER:
        return value
    # Here, each number in the columns represents itself, so none is free to represent this value.
    raise NoColumns(f"{value!r} is not an id that fits into a column")
