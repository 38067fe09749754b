"""Holds all client operations of a history in arrays, for charts and counts.

Large histories are read with history/columns.py, which is much faster.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from sunder.harness.common.wording import ELLIPSIS, cut, json
from sunder.history.columns import Columns
from sunder.history.compiled import NoColumns
from sunder.history.history import History, Operation
from sunder.history.op import READER, Process, is_auditor
from sunder.history.stored import Stored

Ints = NDArray[np.int64]

OK, FAIL, INFO, OPEN = range(4)
TYPES = ("ok", "fail", "info", "open")
"""The possible outcomes of an operation. `open` means that the operation never completed."""

ERROR_MAX = 160
KEY_MAX = 80


class Named(msgspec.Struct, frozen=True):
    """A column with many repeated values.

    `names` lists each value once. The value in row i is `names[codes[i]]`.
    """

    codes: Ints
    names: Sequence[Any]


class ClientOperations(msgspec.Struct, frozen=True, kw_only=True):
    """All client operations, sorted by invocation time, then by line. Each array has one entry per operation."""

    index: Ints
    """The history line of the invocation."""
    last: Ints
    """The history line of the completion, or of the invocation if the operation never completed."""
    asked_ns: Ints
    answered_ns: Ints
    """The time of the completion, or -1 if the operation never completed."""
    type: Ints
    """The outcome, as an index into TYPES."""
    depth: Ints
    """How deeply the operation is nested inside other operations. 0 means that it is not nested. The maximum is 255."""
    f: Named
    key: Named
    error: Named
    node: Named
    process: Named
    operations: Callable[[Ints], Sequence[Operation]]
    """Returns the operations at these positions in the arrays."""

    def __len__(self) -> int:
        return len(self.index)

    def operation(self, row: int) -> Operation:
        return self.operations(np.array([row]))[0]

    def take(self, rows: Ints) -> ClientOperations:
        """Returns only the operations at these positions."""

        def part(column: Ints | Named) -> Ints | Named:
            if not isinstance(column, Named):
                return column[rows]
            used, codes = np.unique(column.codes[rows], return_inverse=True)
            return Named(codes, [column.names[code] for code in used.tolist()])

        columns: dict[str, Any] = {name: part(getattr(self, name)) for name in self.__struct_fields__[:-1]}
        return ClientOperations(**columns, operations=lambda some: self.operations(rows[some]))


def read_client_operations(history: History) -> ClientOperations:
    """Reads the client operations of a history. Raises Malformed if invocations and completions do not match."""
    if history.suits_columns and (history.large or isinstance(history, Stored)):
        try:
            return of_columns(history, history.columns)
        except NoColumns:
            pass
    return of_operations(history.client)


def of_operations(operations: Sequence[Operation]) -> ClientOperations:
    # Operations that start at the same time stay in the order of their lines.
    ordered = sorted(operations, key=lambda o: o.invoke.time)
    places = {o.index: i for i, o in enumerate(ordered)}
    return ClientOperations(
        index=_ints(o.index for o in ordered),
        last=_ints(o.index if o.complete is None else o.complete.index for o in ordered),
        asked_ns=_ints(o.invoke.time for o in ordered),
        answered_ns=_ints(-1 if o.complete is None else o.complete.time for o in ordered),
        type=_ints(OPEN if o.complete is None else TYPES.index(o.type) for o in ordered),
        depth=_depths_of(_ints(-1 if o.parent is None else places.get(o.parent, -1) for o in ordered)),
        f=build_named_column(o.f for o in ordered),
        key=build_named_column(None if o.key is None else key_word(o.key) for o in ordered),
        error=build_named_column(_error(o) for o in ordered),
        node=build_named_column(o.node for o in ordered),
        process=build_named_column(o.process for o in ordered),
        operations=lambda rows: [ordered[row] for row in map(int, rows)],
    )


def of_columns(history: History, table: Columns) -> ClientOperations:
    """Creates the arrays for a large history, without an object for each operation."""
    order = np.argsort(table.asked_ns, kind="stable")
    invoked, completed = table.invoked.astype(np.int64), table.completed.astype(np.int64)
    never = completed < 0
    kind = np.where(never, OPEN, table.kind).astype(np.int64)
    return ClientOperations(
        index=invoked[order],
        last=np.where(never, invoked, completed)[order],
        asked_ns=table.asked_ns[order],
        answered_ns=np.where(never, -1, table.answered_ns)[order],
        type=kind[order],
        depth=_depths_of(table.parent)[order],
        f=Named(table.f.astype(np.int64)[order], table.fs),
        key=Named(
            table.key.astype(np.int64)[order], [None if k is None else key_word(k) for k in table.keys]
        ),
        error=_errors(history, np.where(kind == OK, -1, completed)[order]),
        node=Named(table.node.astype(np.int64)[order] + 1, (None, *table.nodes)),
        process=Named(table.process.astype(np.int64)[order], table.processes),
        operations=lambda rows: history.at_rows(order[rows].tolist()),
    )


def build_named_column(names: Iterable[Any]) -> Named:
    """Converts a list with one value per row to a column."""
    known: dict[Any, int] = {}
    codes = _ints(known.setdefault(name, len(known)) for name in names)
    return Named(codes, tuple(known))


def key_word(key: Any) -> str:
    return cut(key, KEY_MAX) if isinstance(key, str) else json(key, KEY_MAX)


def _ints(values: Iterable[int]) -> Ints:
    return np.fromiter(values, np.int64)


def _error(o: Operation) -> str | None:
    return None if o.complete is None or not o.complete.error else cut(o.complete.error, ERROR_MAX)


def _errors(history: History, lines: Ints) -> Named:
    """Reads the errors at these history lines. The line -1 stands for an operation without an error."""
    errors: dict[str | None, int] = {None: 0}
    codes = np.zeros(len(lines), np.int64)
    for row in np.flatnonzero(lines >= 0):
        said = history.event(int(lines[row])).error
        codes[row] = errors.setdefault(cut(said, ERROR_MAX) if said else None, len(errors))
    return Named(codes, tuple(errors))


def _depths_of(parent: Ints) -> Ints:
    depth = np.zeros(len(parent), np.int64)
    above = parent
    while (inner := above >= 0).any() and depth.max() < 255:
        depth += inner
        above = np.where(inner, parent[above], -1)
    return depth


def first_and_last(rows: ClientOperations) -> list[tuple[Process, int, int]]:
    """Returns each process with the numbers of its first and last history lines."""
    count = len(rows.process.names)
    first = np.full(count, np.iinfo(np.int64).max, np.int64)
    last = np.full(count, -1, np.int64)
    np.minimum.at(first, rows.process.codes, rows.index)
    np.maximum.at(last, rows.process.codes, rows.last)
    return [(name, int(first[p]), int(last[p])) for p, name in enumerate(rows.process.names) if last[p] >= 0]


WORDS_MAX = 20_000
"""The maximum number of different keys or errors. All further keys or errors are shown as `…`."""
TEXT_MAX = 160


class Swimlanes(msgspec.Struct, frozen=True):
    """The swimlanes of the operations chart, one for each worker. `of` maps each process to the number of its swimlane."""

    of: dict[Process, int]
    names: tuple[str, ...]


def swimlanes(rows: ClientOperations, *, is_part: bool = False) -> Swimlanes:
    """Assigns a swimlane to each process.

    An operation with an unknown outcome ends its process, and the worker continues under a new, higher process number.
    The new process gets the swimlane of the old one. In a part of a run, that operation may be missing, so any ended swimlane is reused.
    sunder's own readers would need dozens of swimlanes. So all auditors share one, and so do the final readers of each node.
    """
    of: dict[Process, int] = {}
    holds: list[list[Process]] = []
    unknown = {*rows.last[rows.type >= INFO].tolist()}
    # The free swimlanes, sorted, as (history line after which the swimlane is free, swimlane).
    idle: list[tuple[int, int]] = []
    shared: dict[str, int] = {}
    for process, first, last in sorted(first_and_last(rows), key=lambda b: (isinstance(b[0], str), b[0])):
        if group := _name_group(process):
            if group not in shared:
                shared[group] = len(holds)
                holds.append([group])
            of[process] = shared[group]
            continue
        if isinstance(process, int) and (before := bisect_left(idle, (first, 0))):
            _, swimlane = idle.pop(before - 1)
        else:
            swimlane = len(holds)
            holds.append([])
        holds[swimlane].append(process)
        of[process] = swimlane
        if is_part or last in unknown:
            insort(idle, (last, swimlane))
    return Swimlanes(of, tuple(map(_swimlane_name, holds)))


def _name_group(process: Process) -> str:
    """Returns the name of the swimlane that a reader of sunder shares with others, or "" for any other process."""
    if is_auditor(process):
        return "auditors"
    return process.partition("/")[0] if isinstance(process, str) and process.startswith(READER) else ""


def _swimlane_name(processes: list[Process]) -> str:
    name = f"client {processes[0]}" if isinstance(processes[0], int) else processes[0]
    return name if len(processes) == 1 else f"{name} {ELLIPSIS}"


def pack_operations(rows: ClientOperations, *, is_part: bool) -> dict[str, Any]:
    """Returns the operations as columns, with one entry for each. `is_part` says that they were selected from a long run."""
    places = swimlanes(rows, is_part=is_part)
    swimlane_of = np.fromiter((places.of.get(p, 0) for p in rows.process.names), np.int64)[rows.process.codes]
    words: dict[str, list[str | None]] = {}
    coded: dict[str, Ints] = {}
    for name, column in {"f": rows.f, "key": rows.key, "error": rows.error, "node": rows.node}.items():
        coded[name], words[name] = _format_column(column)
    took_ns = np.where(rows.type == OPEN, 0, np.maximum(0, rows.answered_ns - rows.asked_ns))
    return {
        "count": len(rows),
        "processes": rows.process.names,
        "swimlanes": places.names,
        "words": words,
        "swimlane": swimlane_of.tolist(),
        **{name: codes.tolist() for name, codes in coded.items()},
        "type": rows.type.tolist(),
        "process": rows.process.codes.tolist(),
        "depth": rows.depth.tolist(),
        "start": _steps(rows.asked_ns // 1_000),
        "took": (took_ns // 1_000).tolist(),
        "line": _steps(rows.index),
        "lines": (rows.last - rows.index).tolist(),
        "texts": [*_list_texts(rows)],
    }


def _list_texts(rows: ClientOperations) -> Iterator[tuple[str, str, str]]:
    """Yields the argument, the result and the metadata of each operation."""
    for o in rows.operations(np.arange(len(rows))):
        answer = o.complete.value if o.complete and o.type == "ok" else None
        yield _text(o.invoke.value), _text(answer), _text(o.meta or None)


def _text(value: Any) -> str:
    return "" if value is None else json(value, TEXT_MAX)


def _steps(values: Ints) -> list[int]:
    """Returns the difference between each number and the one before it. The differences compress better than the numbers."""
    return np.diff(values, prepend=0).tolist()


def _format_column(column: Named) -> tuple[Ints, list[str | None]]:
    """Converts the values of a column to text. All values after the first WORDS_MAX become `…`."""
    words = [None if name is None else str(name) for name in column.names[:WORDS_MAX]]
    if len(column.names) > WORDS_MAX:
        words.append(ELLIPSIS)
    return np.minimum(column.codes, WORDS_MAX), words
