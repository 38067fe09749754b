"""Reads Jepsen's history.edn, which is a vector or a sequence of maps. Porcupine's key-value logs have the same form."""

import re
from array import array
from collections.abc import Iterator
from itertools import islice
from sys import intern
from typing import Any, cast

from sunder.history.formats import edn
from sunder.history.formats.events import EDN, TYPES, Events, Format, starts_like
from sunder.history.formats.notations import first_step, token
from sunder.history.formats.unknown_fields import read_time_ns
from sunder.history.history import Malformed
from sunder.history.limits import decode_text

_MORE = {
    "key": "key",
    "error": "error",
    "error-class": "error_class",
    "final?": "final",
    "node": "node",
    "rebalance-log": "rebalanced",
}
"""Optional keys of a map, and their names in `Events.more`."""

_KNOWN = {*_MORE, "index", "op-index", "time", "process", "type", "f", "value"}

_ENTRY = "|".join(
    [
        "index -?[0-9]{1,18}+",
        "time (-?[0-9]{1,19}+)",
        f"type :({'|'.join(TYPES)})",
        "process ([0-9]{1,18}+)",
        r"f :([\w-]++)",
        *(f"{re.escape(key)} ({edn.VALUE})" for key in ("value", *_MORE)),
    ]
)
_USUAL = re.compile(rf"(?:#jepsen\.history\.Op)?{{(?::(?:{_ENTRY})(?:[,\s]++|(?=}})))+}}[,\s]*+")
"""Matches an event of a client as Jepsen prints it, with its keys in any order. Nearly all events of a file do."""

BATCH_EVENTS = 1024
"""The number of events whose values are decoded together."""

Fields = tuple[int | str, str, str, Any, int, dict[str, Any]]
"""The arguments of `Events.append`."""


def read_jepsen_edn(body: bytes) -> Events:
    """Reads the events of a file. Raises Malformed if the file is damaged."""
    text = decode_text(body)
    starts = array("q")
    events = Events(
        lambda row: edn.line_of(decode_text(body), starts[row])
    )  # keeps no second copy of the file
    opened = edn.start(text, 0)
    closing = {"[": "]", "(": ")"}.get(text[opened : opened + 1], "")
    at = edn.start(text, opened + len(closing))
    while at < len(text):
        if text[at] == closing:
            after = edn.start(text, at + 1)
            if after != len(text):
                edn.wrong(text, after, "there is text after the end of the history; delete it")
            return events
        usual = [*islice(_match_usual_events(text, at), BATCH_EVENTS)]
        if usual and _add_usual_events(events, usual):
            starts.extend(map(re.Match[str].start, usual))
            at = edn.start(text, usual[-1].end())
            continue
        for _ in range(len(usual) or 1):
            (process, kind, f, value, time, more), after = _event(text, at)
            starts.append(at)
            events.append(process, kind, f, value, time, **more)
            at = edn.start(text, after)
    if closing:
        what = f"{text[opened]!r} (line {edn.line_of(text, opened)}) is never closed; add the missing bracket, or use a complete copy"
        edn.wrong(text, at, what)
    return events


def _match_usual_events(text: str, at: int) -> Iterator[re.Match[str]]:
    """Yields the events from `at` on, as long as they match `_USUAL`."""
    while found := _USUAL.match(text, at):
        yield found
        at = found.end()


def _add_usual_events(events: Events, usual: list[re.Match[str]]) -> bool:
    """Adds events column by column. Returns False, and adds nothing, if `_event` has to read them one by one."""
    time, kind, process, f, value, *optional = zip(*map(re.Match[str].groups, usual), strict=True)
    if None in kind or None in process or None in f:
        return False
    more = [
        (row, name, text)
        for name, column in zip(_MORE.values(), optional, strict=True)
        if any(column)
        for row, text in enumerate(column, start=len(events))
        if text
    ]
    values = edn.read_values([*(text or "nil" for text in value), *(text for _, _, text in more)])
    if values is None:
        return False
    times = [int(text or 0) for text in time]
    events.extend(map(int, process), map(intern, kind), map(intern, f), values[: len(usual)], times)
    for (row, name, _), content in zip(more, values[len(usual) :], strict=True):
        if content is not None:
            events.more.setdefault(row, {})[name] = content
    return True


def _event(text: str, at: int) -> tuple[Fields, int]:
    """Returns the event that starts at `at`, and the position after it. Raises Malformed if it is not a valid event."""
    form, after = edn.read_edn(text, at)
    if not isinstance(form, dict):
        edn.wrong(text, at, "this is not an operation; each operation is a map with :process, :type and :f")
    try:
        return fields(respell(cast("dict[Any, Any]", form))), after
    except Malformed as problem:
        edn.wrong(text, at, str(problem))


def fields(op: dict[Any, Any]) -> Fields:
    """Returns process, type, f, value, time and the optional fields of an event. A missing process or f is returned as "".

    Raises Malformed if a field is invalid.
    """
    if op.get("type") is None:
        raise Malformed("an operation has no :type; each needs :process, :type and :f")
    process, kind, f, time = op.get("process"), op["type"], op.get("f"), op.get("time")
    if process is None or isinstance(process, str):
        process = str(process or "").removeprefix(":")
    elif not isinstance(process, int) or isinstance(process, bool):
        raise Malformed("a :process must be a number or a name")
    kind = str(kind).removeprefix(":")
    if kind not in TYPES:
        raise Malformed(f"unknown :type {kind[:40]!r}; it must be one of {', '.join(TYPES)}")
    if f is None and not first_step(op.get("value")):
        raise Malformed("an operation has no :f; each needs :process, :type and :f")
    if f is not None and not isinstance(f, str):
        raise Malformed("an :f must be a name")
    more = {name: op[key] for key, name in _MORE.items() if op.get(key) is not None}
    if f == "acquire" and kind == "ok" and (fence := token(op)) is not None:
        more["token"] = fence
    if not _KNOWN.issuperset(op):
        rest = ((key, value) for key, value in op.items() if key not in _KNOWN and value is not None)
        more["other"] = {
            key: value for key, value in rest if "token" not in more or token({key: value}) is None
        }
    if (time_ns := time if type(time) is int else read_time_ns(time)) is None and time is not None:
        more.setdefault("other", {})["time"] = time
    return process, kind, str(f or "").removeprefix(":"), op.get("value"), time_ns or 0, more


def respell(op: dict[Any, Any]) -> dict[Any, Any]:
    """Gives known fields their usual names, such as `key` for `Key`, which is how Go writes it."""
    if _KNOWN.issuperset(op):
        return op
    usual = {name: str(name).removeprefix(":").lower() for name in op if name not in _KNOWN}
    renamed = {name: each for name, each in usual.items() if each in _KNOWN and each not in op}
    return {renamed.get(name, name): value for name, value in op.items()} if renamed else op


_KEYED = r":f\s+:(?:get|put|append)\b[^{}]{0,400}:key\b|:key\b[^{}]{0,400}:f\s+:(?:get|put|append)\b"

FORMATS = (
    Format(
        "porcupine-kv",
        "a Porcupine key-value log",
        starts_like(EDN, _KEYED),
        read_jepsen_edn,
        nil_reads="nothing",
        general=True,
    ),
    Format(
        "maelstrom",
        "a Maelstrom history",
        starts_like(EDN, r":f\s+:(?:broadcast|echo|generate)\b"),
        read_jepsen_edn,
        syntax="edn",
        general=True,
        like=("jepsen-edn", "jepsen-txt"),
        neighbours=("node-logs", "net-journal", "messages.svg"),
        final_reads=True,
    ),
    Format(
        "jepsen-edn",
        "a Jepsen history in EDN",
        starts_like(EDN, r":(?:type|process|f)\b"),
        read_jepsen_edn,
        syntax="edn",
        stored="history.edn",
        general=True,
    ),
)
