"""Reads operations in JSON with the same keys as in Jepsen's EDN: an array of objects, or one object per line."""

import json
import re
from functools import partial
from itertools import islice
from typing import Any, cast

import msgspec

from sunder.harness.plugins.formats.jepsen_edn import fields, respell
from sunder.history.formats.events import JSON, Events, Format, starts_like
from sunder.history.formats.unknown_fields import SECONDS_MAX
from sunder.history.history import Malformed
from sunder.history.journal import UNDECODABLE, describe_decoding_error

_ARRAY = msgspec.json.Decoder(list[dict[str, Any]])
_LINES = msgspec.json.Decoder(dict[str, Any])


def read_jepsen_json(body: bytes) -> Events:
    """Reads the events of a file. Raises Malformed if the file is damaged."""
    array = body.lstrip().startswith(b"[")
    try:
        ops = _ARRAY.decode(body) if array else _LINES.decode_lines(body)
    except UNDECODABLE as problem:
        ops = _with_odd_numbers(body) if array else _one_by_one(body)
        if ops is None:
            raise Malformed(
                f"this is not an array of operations ({describe_decoding_error(problem)}); use an intact copy"
            ) from None
    events = Events(partial(_line_of, body, array))
    ops = [*map(respell, ops)]
    has_fractions = any(type(op.get("time")) is float for op in ops)
    for row, op in enumerate(ops):
        if has_fractions and type(op.get("time")) is int and abs(op["time"]) < SECONDS_MAX:
            op["time"] = float(op["time"])  # many programs write 2.0 as 2
        try:
            process, kind, f, value, time, more = fields(op)
        except Malformed as problem:
            raise Malformed(f"line {events.line(row)}: {problem}") from None
        events.append(process, kind, f, value, time, **more)
    return events


def _one_by_one(body: bytes) -> list[dict[str, Any]]:
    """Decodes each line separately, so that the error message can name the damaged line."""
    ops: list[dict[str, Any]] = []
    for number, line in enumerate(body.split(b"\n"), start=1):
        if line.strip():
            try:
                ops.append(_LINES.decode(line))
            except UNDECODABLE as problem:
                if isinstance(op := _with_odd_numbers(line), dict):
                    ops.append(cast("dict[str, Any]", op))
                    continue
                raise Malformed(
                    f"line {number}: this is not an operation ({describe_decoding_error(problem)}); use an intact copy"
                ) from None
    return ops


def _with_odd_numbers(text: bytes) -> Any:
    """Decodes JSON with `NaN`, `Infinity` or numbers such as `1e999`. Many programs write them, although JSON has no such
    numbers. Returns None if something else is wrong."""
    try:
        found = json.loads(text)
        msgspec.json.encode(found)  # fails if a text is invalid
    except UNDECODABLE:
        return None
    return found


def _line_of(body: bytes, array: bool, row: int) -> int:
    """Returns the line number of an operation, for error messages.

    In an array, each "type" counts as one operation. If values contain this word, the line number may be too small.
    """
    found = islice(re.finditer(rb'"type"' if array else rb"^[ \t\r]*+[^\s]", body, re.MULTILINE), row, None)
    begin = next((match.start() for match in found), 0)
    return body.count(b"\n", 0, begin) + 1


FORMATS = (
    Format(
        "jepsen-json",
        "a Jepsen history in JSON",
        starts_like(JSON, r'"(?i:type|process|f)"\s*:|^\s*\[\s*\]\s*$'),
        read_jepsen_json,
        syntax="json",
        stored="history.json",
        general=True,
    ),
)
