"""Writes histories as Jepsen's EDN, so that Knossos, elle-cli and Jepsen's own checkers can judge them.

Each event is a map on its own line. Registers have the operations read, write and cas. Sets and counters have add and
read. If there are several keys, values have the form `[key value]` of jepsen.independent.
"""

from collections.abc import Callable
from itertools import count
from typing import Any, cast

import msgspec

from sunder.history.formats.edn import Keyword, text_of
from sunder.history.history import History, Malformed, Operation
from sunder.history.op import NEMESIS, Op, Process
from sunder.history.values import as_mapping

NOTHING = Keyword("nothing")
"""The value of an empty register in exported files. It is not nil, because Knossos considers every read of nil correct."""

_REGISTER = {"get": "read", "put": "write", "delete": "write", "cas": "cas"}
_ELEMENTS = {"add": "add", "read": "read"}


class NotExportable(Malformed):
    """The history contains something that Jepsen's checkers do not support."""


class Exported(msgspec.Struct, frozen=True):
    """An exported history. `model` is the Jepsen model to judge it with. `remarks` describes information that was lost or changed."""

    model: str
    lines: list[str]
    remarks: tuple[str, ...] = ()


def edn(history: History, key: Any = None) -> Exported:
    """Converts a history to Jepsen's EDN.

    If `key` is given, exports only this key, and values do not have the form `[key value]`. Raises NotExportable if
    Jepsen's checkers do not support the history.
    """
    ops = [o for o in history.client if o.parent is None]
    if key is not None:
        meant = [o.key for o in ops if o.key == key] or [o.key for o in ops if str(o.key) == key]
        ops = [o for o in ops if meant and o.key == meant[0]]
        if not ops:
            keys = sorted({str(o.key) for o in history.client if o.parent is None})
            few = ", ".join(keys[:10]) + (", ..." if len(keys) > 10 else "")
            raise NotExportable(f"there is no key {key!r}; the keys are {few or 'none'}")
    fs = {o.f for o in ops}
    if not fs:
        raise NotExportable("the history has no client operations")
    # `ops` contains no nested operations. For example, the requests that make up an add to a set are not exported.
    for names, write in ((_REGISTER, _registers), (_ELEMENTS, _elements)):
        if fs <= names.keys():
            try:
                return write(history, ops)
            except (TypeError, ValueError, AttributeError, RecursionError) as problem:
                # The history may come from another tool, with values of any type.
                raise NotExportable(f"an operation has a value of the wrong type ({problem})") from None
    raise NotExportable(f"Jepsen's checkers do not support these operations: {', '.join(sorted(fs))}")


def _registers(history: History, ops: list[Operation]) -> Exported:
    _only_registers(ops)
    parameters = as_mapping(history.header.guarantees.get("linearizability"))
    if parameters.get("nil_reads") == "anything":  # such a read says nothing, and the file cannot say so
        ops = [o for o in ops if o.f != "get" or o.type != "ok" or o.value]
    initial = parameters.get("initial")
    own = cast("dict[str, Any]", initial) if isinstance(initial, dict) else None

    spelt = _spelling()

    def value(held: Any) -> Any:
        return NOTHING if held is None else spelt(held)

    def put(o: Operation, done: bool) -> Any:
        match o.f:
            case "get":
                return value(next(iter(o.value or ()), None)) if done else None
            case "cas":
                return [value(v) for v in o.invoke.value]
            case _:
                return value(None if o.f == "delete" else o.invoke.value)

    remarks: list[str] = []
    if parameters.get("failed_cas") == "observes":
        remarks.append(
            "Jepsen's checkers ignore a failed cas; sunder takes it as proof that the register held a different value"
        )
    # Begin the file with a write of each initial value, because other tools may assume a different one.
    first = {o.key: value(initial if own is None else own.get(str(o.key))) for o in ops}
    what = f"the initial value {text_of(value(initial))}" if own is None else "its initial value"
    remarks.append(f"a write of {what} was added for every register")
    model = "cas-register" if any(o.f == "cas" for o in ops) else "register"
    lines = _lines(history, ops, _REGISTER, put, first)
    return Exported(model, lines, tuple(remarks))


def _spelling() -> Callable[[Any], Any]:
    """Returns a function that makes equal numbers look the same in the file.

    In Python, 1, 1.0 and True are equal, but in EDN they are three different values. So if the function receives 1 and
    later 1.0, it returns 1 both times.
    """
    first: dict[Any, Any] = {}
    return lambda held: first.setdefault(held, held) if isinstance(held, int | float) else held


def _only_registers(ops: list[Operation]) -> None:
    for o in ops:
        if o.f == "get" and o.type == "ok" and len(o.value or ()) > 1:
            raise NotExportable(
                f"get (event {o.index}) of key {o.key} returned {len(o.value)} values, but a register in Jepsen's checkers holds only "
                "one; export a run with --option mode=lww"
            )
        if o.invoke.meta.get("ttl_seconds"):
            raise NotExportable(
                f"values of key {o.key} have a time to live, which Jepsen's checkers do not support"
            )


def _elements(history: History, ops: list[Operation]) -> Exported:
    read = next((o.value for o in ops if o.type == "ok" and o.f == "read"), None)
    guaranteed = history.header.guarantees
    counts = (
        "counter" in guaranteed and "set_full" not in guaranteed if read is None else isinstance(read, int)
    )

    spelt = _spelling()

    def put(o: Operation, done: bool) -> Any:
        if o.f == "add":
            return spelt(o.invoke.value)
        if not done:
            return None
        return o.value if counts or o.value is None else [spelt(v) for v in o.value]

    reads = as_mapping(guaranteed.get("counter" if counts else "set_full")).get("reads")
    if counts:
        model = "pn-counter" if reads == "final" else "counter"
    else:
        model = "set" if reads == "last" else "set-full"
    return Exported(model, _lines(history, ops, _ELEMENTS, put, {}))


def _lines(
    history: History,
    ops: list[Operation],
    names: dict[str, str],
    value_of: Callable[[Operation, bool], Any],
    first: dict[Any, Any],
) -> list[str]:
    """Returns the lines of the file. They begin with writes of the keys and values in `first`."""
    keyed = len({o.key for o in ops}) > 1
    spelt = _spelling()
    unused = count(1 + max((o.process for o in ops if isinstance(o.process, int)), default=-1))
    named: dict[Process, int] = {}
    lines: list[str] = []

    def write(time: int, kind: str, process: Any, f: str, value: Any, more: dict[str, Any]) -> None:
        fields = {
            "index": len(lines),
            "time": time,
            "type": Keyword(kind),
            "process": process,
            "f": Keyword(f),
            "value": value,
            **more,
        }
        lines.append(text_of({Keyword(name): content for name, content in fields.items()}))

    def with_key(key: Any, value: Any) -> Any:
        return [spelt(key), value] if keyed else value

    for key, value in first.items():
        process = next(unused)
        for kind in ("invoke", "ok"):
            write(0, kind, process, "write", with_key(key, value), {})
    events: list[tuple[Op, Operation | None]] = [(o.invoke, o) for o in ops]
    events += [(o.complete, o) for o in ops if o.complete is not None]
    events += [(e, None) for e in history.harness_events if e.process == NEMESIS]
    for event, o in sorted(events, key=lambda pair: pair[0].index):
        if o is None:
            write(event.time, "info", Keyword(NEMESIS), event.f, event.value, {})
            continue
        process = event.process
        if not isinstance(process, int):
            # Replace the name of a process with a number. After each `info`, the process gets a new number.
            if process not in named:
                named[process] = next(unused)
            process = named.pop(process) if event.type == "info" else named[process]
        more = {
            "final?": bool(o.invoke.meta.get("final")) or None,
            "error": event.error,
            "error-class": event.error_class and Keyword(event.error_class),
            "node": event.node,
        }
        write(
            event.time,
            event.type,
            process,
            names[o.f],
            with_key(o.key, value_of(o, event.type == "ok")),
            {name: content for name, content in more.items() if content is not None},
        )
    return lines
