"""Reads Porcupine operations as Go's encoding/json writes them: an array, or one object after the other.

The content of `Input` and `Output` depends on the program that was tested. Porcupine's own key-value store and register
are supported.
"""

import re
from typing import Any, NamedTuple, cast

import msgspec

from sunder.history.formats.events import JSON, Events, Format, clients_of, in_order, starts_like
from sunder.history.formats.notations import field
from sunder.history.history import Malformed
from sunder.history.journal import UNDECODABLE, describe_decoding_error

KV = ("get", "put", "append")
"""The operations of Porcupine's key-value store. The field `op` contains a position in this tuple."""


class PorcupineRow(msgspec.Struct, frozen=True, rename="pascal"):
    """An operation that took effect between `Call` and `Return`. If it was not answered, `Return` is missing or -1."""

    client_id: int | str = -1
    input: dict[str, Any] = {}
    call: int = 0
    output: Any = None
    return_: int | None = msgspec.field(default=None, name="Return")

    def __post_init__(self) -> None:
        if not self.input:
            raise ValueError("an object has no Input")


class _Action(NamedTuple):
    """What an operation did with its key."""

    f: str
    key: Any
    value: Any
    result: Any
    other: dict[str, Any]
    """The fields of its output besides the value."""
    unknown: dict[str, Any]
    """The fields of its input besides the operation, the key and the value."""


_ARRAY = msgspec.json.Decoder(list[PorcupineRow])

_BETWEEN = re.compile(rb"\}\s*\n\s*\{")
"""Matches the line break between two objects. Inside an object, there would be a comma between the braces."""


def read_porcupine_json(body: bytes) -> Events:
    """Reads the events of a file. Raises Malformed if the file is damaged."""
    array = body if body.lstrip().startswith(b"[") else b"[" + _BETWEEN.sub(b"},{", body) + b"]"
    try:
        rows = _ARRAY.decode(array)
    except UNDECODABLE as problem:
        raise Malformed(
            f"this is not a list of Porcupine operations ({describe_decoding_error(problem)}); "
            "each operation needs ClientId, Input, Call and Return"
        ) from None
    events = Events(lambda row: row + 1)
    calls = [
        (row.call, row.return_ if row.return_ is not None and row.return_ >= row.call else None)
        for row in rows
    ]
    clients = clients_of([row.client_id for row in rows], calls)
    actions = [_read_action(row, number) for number, row in enumerate(rows, 1)]
    for time, is_end, number in in_order(calls):
        f, key, value, result, other, unknown = actions[number]
        kind = "invoke" if not is_end else "info" if rows[number].output is None else "ok"
        # Go writes every field of an output. Those of a change are usually empty.
        shown = result if kind == "ok" and (f == "get" or result) else value
        more = {"other": unknown} if unknown and not is_end else {}
        events.append(clients[number], kind, f, shown, int(time), key=key, **more)
        events.dropped.update(map(field, other))
    return events


def _read_action(row: PorcupineRow, number: int) -> _Action:
    """Raises Malformed if the operation has an unknown form."""
    try:
        return _key_value(row)
    except KeyError, IndexError, TypeError, AttributeError, ValueError:
        raise Malformed(
            f"operation {number}: its Input and Output belong to no known model; convert the file to Jepsen's events"
        ) from None


def _key_value(row: PorcupineRow) -> _Action:
    """Reads an operation on a store or on a single register. The names of fields may begin with a capital letter,
    because Go writes only such fields."""
    asked = _lowercase(row.input)
    op, value = asked["op"], asked.get("value")
    names = {False: "put", True: "get"} if isinstance(op, bool) else KV  # Porcupine's register uses a boolean
    f = str(op).lower() if isinstance(op, str) else names[op]
    if f not in KV:
        raise ValueError(f)
    result: Any = row.output
    other: dict[str, Any] = {}
    if isinstance(result, dict) and result:
        other = _lowercase(cast("dict[str, Any]", result))
        result = other.pop("value")
    unknown = {name: each for name, each in row.input.items() if name.lower() not in ("op", "key", "value")}
    return _Action(f, asked.get("key", "register"), None if f == "get" else value, result, other, unknown)


def _lowercase(fields: dict[str, Any]) -> dict[str, Any]:
    return {name.lower(): value for name, value in fields.items()}


FORMATS = (
    Format(
        "porcupine-json",
        "a list of Porcupine operations",
        starts_like(JSON, r'"ClientId"\s*:'),
        read_porcupine_json,
        nil_reads="nothing",
    ),
)
