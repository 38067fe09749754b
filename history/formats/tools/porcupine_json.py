"""Reads Porcupine operations as Go's encoding/json writes them: an array, or one object after the other.

The content of `Input` and `Output` depends on the program that was tested. Two programs are supported: Porcupine's
key-value store, and etcd's robustness tests, whose reports contain an `operations.json` and a `watch.json` for each
client.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any, TypeVar, cast

import msgspec

from sunder.history.formats.events import JSON, Events, Format, clients_of, in_order, starts_like
from sunder.history.formats.tools import etcd
from sunder.history.formats.tools.etcd import Executed, KeyAction, Replay
from sunder.history.history import Malformed
from sunder.history.journal import UNDECODABLE, said

T = TypeVar("T")
R = TypeVar("R")

KV = ("get", "put", "append")
"""The operations of Porcupine's key-value store. The field `op` contains a position in this tuple."""


class PorcupineRow(msgspec.Struct, frozen=True, rename="pascal"):
    """An operation that took effect between `Call` and `Return`. If it was not answered, `Return` is missing or -1.

    The watches of etcd's reports have `Request` and `Responses` instead.
    """

    client_id: int | str = -1
    input: dict[str, Any] = {}
    call: int = 0
    output: Any = None
    return_: int | None = msgspec.field(default=None, name="Return")
    request: etcd.WatchRequest | None = None
    responses: list[etcd.Delivery] | None = None

    def __post_init__(self) -> None:
        if not self.input and self.request is None:
            raise ValueError("an object has neither Input nor Request")


_ARRAY = msgspec.json.Decoder(list[PorcupineRow])

_BETWEEN = re.compile(rb"\}\s*\n\s*\{")
"""Matches the line break between two objects. Inside an object, there would be a comma between the braces."""


def read_porcupine_json(body: bytes) -> Events:
    """Reads the events of a file. Raises Malformed if the file is damaged."""
    try:
        rows = _rows(body)
    except UNDECODABLE as problem:
        raise Malformed(
            f"this is not a list of Porcupine operations ({said(problem)}); each operation needs ClientId, Input, Call and Return"
        ) from None
    events = Events(lambda row: row + 1)
    requests = [row for row in rows if row.request is None]
    requests += [
        PorcupineRow(client_id=f"watch {number}", input=asked, call=time, output=answer, return_=time)
        for number, row in enumerate(rows)
        for time, asked, answer in etcd.previous(row.responses or [])
    ]
    calls = [
        (row.call, row.return_ if row.return_ is not None and row.return_ >= row.call else None)
        for row in requests
    ]
    last = max((time for call in calls for time in call if time is not None), default=0)
    watched = [
        each
        for number, row in enumerate(rows)
        if row.request is not None
        for each in etcd.watched(f"watch {number}", row.request, row.responses or [], last)
    ]
    clients = clients_of([row.client_id for row in requests], calls)
    earlier: list[KeyAction] = []
    if requests and "op" in _lowercase(requests[0].input):
        executed = [Executed(i, None, [part]) for i, part in enumerate(_each(requests, _key_value))]
    else:
        pairs = _each(requests, lambda row: etcd.pair(row.input, row.output))
        replay = Replay(pairs, calls, watched)
        earlier, executed = replay.run()
        if not replay.exact and any(request.asked.conditions for request, _ in pairs):
            events.dropped.add(
                "the conditions of transactions, because the report does not show every state of etcd"
            )
    begun = min((call for call, _ in calls), default=0)
    for part in earlier:
        for over in (False, True):
            _append(events, "earlier client", part, (begun, begun), over)
    ordered = any(each.moment is not None for each in executed)
    begin, end, whole = (False,), (True,), (False, True)
    # At equal times, put the start of an operation before the end of another one.
    order: list[tuple[float, int, int, tuple[bool, ...]]] = [
        (time, 2 * over, i, end if over else begin)
        for time, over, i in in_order(calls[each.number] for each in executed)
        if executed[i].moment is None
    ]
    order += [(each.moment, 1, i, whole) for i, each in enumerate(executed) if each.moment is not None]
    order += [(each.time, 3, i, whole) for i, each in enumerate(watched)]
    for _, kind, i, halves in sorted(order, key=lambda each: each[:2]):
        if kind == 3:
            _append_watch(events, watched[i])
            continue
        number, _, parts = executed[i]
        for j, part in enumerate(parts):
            client = clients[number]
            if halves != whole and (j or ordered):
                # A read of an old revision may overlap with its client's other requests, so it gets its own client.
                client = f"{client}.{j}"
            for over in halves:
                _append(events, client, part, calls[number], over)
    return events


def _append(
    events: Events, client: int | str, part: KeyAction, call: tuple[int, int | None], over: bool
) -> None:
    kind = "invoke" if not over else "ok" if part.answered else "info"
    shown = part.result if part.f == "get" and kind == "ok" else part.value
    more = {"revision": part.revision} if part.revision and kind == "ok" else {}
    events.append(client, kind, part.f, shown, call[over] or 0, key=part.key, **more)


def _append_watch(events: Events, each: etcd.Watched) -> None:
    """Adds the invocation and the completion of a watch at the same time, because reports do not show when a client
    began to wait."""
    events.append(each.client, "invoke", "watch", each.after, each.time, **each.where)
    kind = "info" if each.changes is None else "ok"
    events.append(each.client, kind, "watch", each.changes, each.time, until=each.until)


def _rows(body: bytes) -> list[PorcupineRow]:
    if body.lstrip().startswith(b"["):
        return _ARRAY.decode(body)
    return _ARRAY.decode(b"[" + _BETWEEN.sub(b"},{", body) + b"]")


def _each(operations: Iterable[T], convert: Callable[[T], R]) -> list[R]:
    """Converts each operation. Raises Malformed if one has an unknown form."""
    found: list[R] = []
    for each in operations:
        try:
            found.append(convert(each))
        except (KeyError, IndexError, TypeError, AttributeError, ValueError):
            what = f"operation {len(found) + 1}: its Input and Output belong to no known model"
            raise Malformed(what) from None
    return found


def _key_value(row: PorcupineRow) -> KeyAction:
    """Reads an operation on a store or on a single register. The names of fields may begin with a capital letter,
    because Go writes only such fields."""
    asked = _lowercase(row.input)
    op, value = asked["op"], asked.get("value")
    names = {False: "put", True: "get"} if isinstance(op, bool) else KV  # Porcupine's register uses a boolean
    f = str(op).lower() if isinstance(op, str) else names[op]
    if f not in KV:
        raise ValueError(f)
    result: Any = row.output
    if isinstance(result, dict) and result:
        result = _lowercase(cast("dict[str, Any]", result))["value"]
    return KeyAction(
        f, asked.get("key", "register"), None if f == "get" else value, result, row.output is not None
    )


def _lowercase(fields: dict[str, Any]) -> dict[str, Any]:
    return {name.lower(): value for name, value in fields.items()}


FORMATS = (
    Format(
        "porcupine-json",
        "a list of Porcupine operations",
        starts_like(JSON, r'"ClientId"\s*:|"Responses"\s*:'),
        read_porcupine_json,
        nil_reads="nothing",
        stored="client-*/*.json",
    ),
)
