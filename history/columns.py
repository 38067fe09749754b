"""Stores the operations of clients as arrays, for compiled kernels. Each operation is a row, in the order of invocation.

The arrays contain only the fields that kernels need. `History.operation` returns the complete operation of a row.
"""

from array import array
from collections import defaultdict, namedtuple
from collections.abc import Callable, Iterable
from typing import Any, cast

import msgspec
import numpy as np
from numpy.typing import NDArray

from sunder.history.compiled import NoColumns
from sunder.history.op import NEMESIS, PROBE, Op, Process

Int64 = NDArray[np.int64]
Int32 = NDArray[np.int32]
Int8 = NDArray[np.int8]
Uint8 = NDArray[np.uint8]

NEVER = np.iinfo(np.int64).max
"""The value of `end` if an operation may still take effect."""

NOTHING = np.iinfo(np.int64).min
"""Represents null in `value`, `expected` and lists of ids."""

OK, FAIL, INFO, INVOKE = range(4)
"""The types of events. The column `kind` contains OK, FAIL or INFO."""

GET, PUT, DELETE, CAS, ADD, REMOVE, READ, APPEND, TXN = range(9)
"""The numbers that stand for the most common operations in the column `f`. `Columns.fs` has the names of all operations."""

FS = ("get", "put", "delete", "cas", "add", "remove", "read", "append", "txn")

FINAL, TTL, ANSWERED, SCALAR = (1 << bit for bit in range(4))
"""Bits of `flags`:

    FINAL       a final read (`meta.final`)
    TTL         a write with a time to live
    ANSWERED    the answer is an id, or a list of ids that may be empty
    SCALAR      the answer is a single value, not a list
"""


class Columns(msgspec.Struct, frozen=True, kw_only=True):
    """The operations of clients, including nested ones. Unless stated otherwise, each array has an entry for every operation.

    Processes, keys, nodes and names of operations are stored as positions in the tuples `processes`, `keys`, `nodes`
    and `fs`. An id is the value of a write. If all ids are integers, the arrays contain them directly, and `ids` is
    None. Otherwise the arrays contain positions in `ids`.
    """

    invoked: Int64
    """The index of the event that invoked the operation. The column is in ascending order."""
    completed: Int64
    """The index of the event that completed the operation, or -1."""
    end: Int64
    """The index of the event that ended the operation, or NEVER if the outcome is unknown."""
    kind: Int8
    """The outcome of the operation: OK, FAIL or INFO."""
    f: Int8
    """The name of the operation, as a position in `fs`."""
    flags: Uint8
    """The bits that apply to the operation: FINAL, TTL, ANSWERED and SCALAR."""
    process: Int32
    """The process that performed the operation, as a position in `processes`."""
    key: Int32
    """The key of the operation, as a position in `keys`."""
    node: Int32
    """The node that received the request, as a position in `nodes`, or -1."""
    parent: Int64
    """The row of the enclosing operation, or -1."""
    value: Int64
    """The id that the operation writes, or NOTHING. Transactions have no id: `history.steps` reads their steps."""
    expected: Int64
    """The id that a cas expects, or NOTHING."""
    asked_ns: Int64
    """The time of the invocation."""
    answered_ns: Int64
    """The time of the completion, or 0."""
    shown_at: Int64
    """The answer of row i has the ids `shown[shown_at[i]:shown_at[i + 1]]`. For a get or read, these ids are its
    result. For a write, they are `meta.returned`."""
    shown: Int64
    """The ids in the answers to all operations."""
    fs: tuple[str, ...]
    processes: tuple[Process, ...]
    keys: tuple[Any, ...]
    """All keys, in the order of first use."""
    nodes: tuple[str, ...]
    ids: tuple[Any, ...] | None = None

    def __len__(self) -> int:
        return len(self.invoked)

    @property
    def arrays(self) -> Columns:
        """Returns the arrays as a named tuple, which can be passed to kernels."""
        return cast("Columns", Arrays(*(getattr(self, name) for name in Arrays._fields)))

    def id(self, number: int) -> Any:
        """Returns the id that `number` stands for in the arrays."""
        if number == NOTHING:
            return None
        return int(number) if self.ids is None else self.ids[number]


_NAMES = [field.name for field in msgspec.structs.fields(Columns)]
Arrays = cast(
    "Any",
    namedtuple("Arrays", _NAMES[: _NAMES.index("fs")]),  # pyright: ignore[reportUntypedNamedTuple]
)


_ASKED = ("invoked", "f", "flags", "process", "key", "node", "parent", "value", "expected", "asked_ns")
_DONE = {
    "completed": -1,
    "end": NEVER,
    "kind": INFO,
    "answered_ns": 0,
    "answer": 0,
    "shown_at": 0,
    "count": 0,
}
"""The columns that depend on the completion, and their values if there is none. `answer` contains flags, and `count` is
the number of ids in the answer."""

_TYPES = {"ok": OK, "fail": FAIL, "info": INFO, "invoke": INVOKE}
_NARROW: dict[str, Any] = {
    **dict.fromkeys(("kind", "f"), np.int8),
    **dict.fromkeys(("process", "key", "node"), np.int32),
    "flags": np.uint8,
}
"""The types of all columns whose entries have fewer than 64 bits."""


def columns(events: Iterable[Op]) -> Columns:
    """Builds columns from the events of a history. Raises NoColumns if a value does not fit.

    If any id is not a 64-bit integer, all ids are replaced by their positions in `Columns.ids`.
    """

    def integer(id: Any) -> int:
        if id.__class__ is int and NOTHING < id < NEVER:
            return id
        raise NoColumns("an id is not an integer")

    codes: dict[Any, int] = {}

    def code(id: Any) -> int:
        if id.__class__ in (int, str, float, bool):
            return codes.setdefault(id, len(codes))
        raise NoColumns("a value is not an id")

    try:
        return _build_columns(events, integer)
    except NoColumns:
        found = _build_columns(events, code)
        return msgspec.structs.replace(found, ids=tuple(codes))


def _build_columns(events: Iterable[Op], number: Callable[[Any], int]) -> Columns:  # noqa: PLR0912  runs for each event
    """Builds columns. `number` returns the integer that represents an id."""
    asked, done, shown = array("q"), array("q"), array("q")
    """The columns _ASKED of each operation, the columns _DONE of each completion, and the ids in all answers."""
    fs = {name: f for f, name in enumerate(FS)}
    processes: dict[Process, int] = {}
    keys: dict[Any, int] = {}
    nodes: dict[str | None, int] = {None: -1}
    open_of: defaultdict[Process, list[tuple[int, int]]] = defaultdict(list)
    """Maps each process to its open operations, as (row, name). Each operation contains the next one."""
    rows = 0
    for event in events:
        process, kind, meta = event.process, _TYPES[event.type], event.meta
        if process in (NEMESIS, PROBE):
            continue
        if not NOTHING < event.time < NEVER:
            raise NoColumns("a time has more than 64 bits")
        stack = open_of[process]
        if kind == INVOKE:
            f, value, expected = fs.setdefault(event.f, len(fs)), event.value, None
            if f == CAS:
                if not isinstance(value, list | tuple) or len(cast("list[Any]", value)) != 2:
                    raise NoColumns("a cas needs two values")
                expected, value = cast("list[Any]", value)
            if event.key.__class__ not in (int, str, type(None)):
                raise NoColumns("a key is neither text nor an integer")
            asked.extend(
                (
                    event.index,
                    f,
                    bool(meta.get("final")) * FINAL | bool(meta.get("ttl_seconds")) * TTL,
                    processes.setdefault(process, len(processes)),
                    keys.setdefault(event.key, len(keys)),
                    nodes.setdefault(event.node, len(nodes) - 1),
                    stack[-1][0] if stack else -1,
                    NOTHING if value is None or f in (GET, READ, TXN) else number(value),
                    NOTHING if expected is None else number(expected),
                    event.time,
                )
            )
            stack.append((rows, f))
            rows += 1
        elif stack and stack[-1][1] == fs.get(event.f):
            row, f = stack.pop()
            flags, begin = 0, len(shown)
            answer = event.value if f in (GET, READ) else meta.get("returned")
            if kind == OK and answer is not None:
                flags = ANSWERED
                if not isinstance(answer, list | tuple):
                    if f != READ:
                        raise NoColumns("an answer is not a list")
                    flags, answer = ANSWERED | SCALAR, [answer]
                shown.extend([NOTHING if id is None else number(id) for id in cast("list[Any]", answer)])
            end = NEVER if kind == INFO else event.index
            done.extend((row, event.index, end, kind, event.time, flags, begin, len(shown) - begin))
        elif kind != INFO:
            raise NoColumns("an operation was completed, but never invoked")
    if len(fs) > np.iinfo(np.int8).max:
        raise NoColumns("the operations have too many names")
    del nodes[None]
    return Columns(
        **_arrays(asked, done, shown),
        fs=tuple(fs),
        processes=tuple(processes),
        keys=tuple(keys),
        nodes=cast("tuple[str, ...]", tuple(nodes)),
    )


def _arrays(asked: array[int], done: array[int], shown: array[int]) -> dict[str, Any]:
    """Returns the arrays of the columns. `_build_columns` explains the arguments."""
    found: dict[str, Int64] = dict(
        zip(_ASKED, np.array(asked, np.int64).reshape(-1, len(_ASKED)).T, strict=True)
    )
    completed, *answers = np.array(done, np.int64).reshape(-1, 1 + len(_DONE)).T
    for (name, missing), column in zip(_DONE.items(), answers, strict=True):
        found[name] = np.full(len(found["f"]), missing)
        found[name][completed] = column
    found["flags"] |= found.pop("answer")
    # The answers are in the order of completion. Sort them in the order of the operations.
    counts = found.pop("count")
    shown_at = np.append(0, np.cumsum(counts))
    order = cast("Int64", np.repeat(found["shown_at"] - shown_at[:-1], counts) + np.arange(shown_at[-1]))
    found |= {"shown_at": shown_at, "shown": np.array(shown, np.int64)[order]}
    return {name: np.ascontiguousarray(column, _NARROW.get(name)) for name, column in found.items()}
