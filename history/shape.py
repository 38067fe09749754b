"""Validates the values in a history against docs/reference/history-format.md, so that checkers can rely on their types."""

from collections import defaultdict
from itertools import batched
from typing import Any

import msgspec

from sunder.history.history import HARNESS, History, Malformed, Operation
from sunder.history.op import NEMESIS, PROBE, Op

Scalar = str | int | float | bool | None
"""The type of keys and ids."""

Ids = list[Scalar]


class _Observing(msgspec.Struct):
    """The fields that the `meta` of an observation may have."""

    stage: str | None = None
    round: int | None = None
    deleted: Ids | None = None
    fault: int | None = None


class ClientMeta(msgspec.Struct):
    """The fields of `meta` that the invocation or completion of a client operation may have."""

    context: Ids | None = None
    returned: Ids | None = None
    ttl_seconds: float | None = None
    r: int | None = None
    w: int | None = None
    pr: int | None = None
    pw: int | None = None
    revision: int | None = None
    prefix: str | None = None
    transaction: Scalar = None
    batch: Scalar = None


class _Disruption(msgspec.Struct):
    """The part of a fault's description that checkers use."""

    blocked: list[tuple[str, str]] | None = None
    links: list[tuple[str, str]] | None = None
    nodes: list[str] | None = None
    offsets_ns: dict[str, int] | None = None
    delay_ms: float = 0


class _Evidence(msgspec.Struct):
    verified: bool | None = None
    fired: int | None = None


class _Ring(msgspec.Struct):
    epoch: int
    phase: str
    waiting: dict[str, str] = {}


class _Settled(_Evidence):
    after: dict[str, _Ring | str] = {}
    """The ring of each node. A database of the user can also have an entry that says why it refused the change."""


class _LeftOut(msgspec.Struct):
    fault: str | None = None
    at_ns: int | None = None


def _event(value: Any, meta: Any = Any) -> Any:
    """Returns a type for events. `value` and `meta` are the types of these two fields."""
    return msgspec.defstruct("Event", [("value", value), ("meta", meta)])


_REQUEST = _event(Any, ClientMeta)
_REQUESTS = {
    **dict.fromkeys(
        ("put", "delete", "add", "remove", "append", "enqueue", "send"), _event(Scalar, ClientMeta)
    ),
    "cas": _event(tuple[Scalar, Scalar], ClientMeta),
}
Balances = dict[str, int | float | None]
"""The balance of each account, or None if its row is missing."""

_ANSWERS = {
    "get": _event(Ids | None, ClientMeta),
    "read": _event(Ids | Scalar, ClientMeta),
    "balances": _event(Balances, ClientMeta),
    "dequeue": _event(Ids | Scalar, ClientMeta),
    "drain": _event(Ids | Scalar, ClientMeta),
    "generate": _event(Scalar, ClientMeta),
    "send": _event(int | None, ClientMeta),
    "poll": _event(list[tuple[Scalar, int, Scalar]] | None, ClientMeta),
    "watch": _event(list[tuple[int, Scalar, Scalar]] | None, ClientMeta),
}
"""Maps each client operation to the type of its successful completion. `_REQUESTS` has the types of invocations."""

_KINDS: dict[str, dict[str, Any]] = {"invoke": _REQUESTS, "ok": _ANSWERS}

CHUNK_EVENTS = 1024

_OBSERVATION = _event(Any, _Observing)
_OBSERVED = {
    "replica": _event(dict[str, Ids], _Observing),
    "hints": _event(list[tuple[str, Scalar, Ids]], _Observing),
    "digest": _event(dict[str, str], _Observing),
    "member-digest": _event(dict[str, Scalar], _Observing),
    "repeated-work": _event(dict[str, Scalar], _Observing),
    "exchanged": _event(int, _Observing),
    "primaries": _event(dict[str, list[str]], _Observing),
    "quorums": _event(dict[str, int], _Observing),
    "absent": _event(dict[str, str], _Observing),
    "value-limit": _event(int, _Observing),
    "short-values": _event(str, _Observing),
    "ranges": _event(dict[str, list[str]], _Observing),
}
"""Maps each kind of observation to the type of its successful completion."""

_FAULT, _INJECTED, _SETTLED, _OMITTED = map(_event, (_Disruption, _Evidence, _Settled, _LeftOut))


def check_shape(history: History, *, any_values: bool = False) -> None:
    """Raises Malformed for the first event with an invalid value.

    If `any_values`, the values of client operations are not checked. Use this if only a user's model or checker, or no
    checker at all, judges the history.
    """
    for operation in history.harness_operations:
        _harness_operation(operation)
    for event in history.harness_events:
        if event.process == NEMESIS and event.f == "left-out":
            _check(event, _OMITTED)
    for chunk in batched(history.events, CHUNK_EVENTS, strict=False):
        _client_events(chunk, any_values=any_values)


def _client_events(events: tuple[Op, ...], *, any_values: bool) -> None:
    """Checks all events of one kind in a single call, because a call for each event takes twice as long."""
    groups: defaultdict[tuple[str, str], list[Op]] = defaultdict(list)
    for event in events:
        if event.process not in HARNESS:
            groups[event.type, event.f].append(event)
    wrong: list[tuple[Op, Any]] = []
    for (type, f), group in groups.items():
        if type in _KINDS:
            kind = _REQUEST if any_values else _KINDS[type].get(f, _REQUEST)
            try:
                msgspec.convert(group, list[kind], from_attributes=True)
            except msgspec.ValidationError:
                wrong += [(event, kind) for event in group]
    for event, kind in sorted(wrong, key=lambda each: each[0].index):
        _check(event, kind)


def _harness_operation(o: Operation) -> None:
    asked, done = o.invoke, o.complete if o.type == "ok" else None
    if o.process == NEMESIS:
        if isinstance(asked.value, dict):
            _check(asked, _FAULT)
        if done is not None and isinstance(done.value, dict):
            _check(done, _SETTLED if o.f == "settle-ring" else _INJECTED)
    elif done is not None and o.process == PROBE:
        _check(asked, _OBSERVATION)
        _check(done, _OBSERVED.get(o.f, _OBSERVATION))


def _check(op: Op, kind: Any) -> None:
    try:
        msgspec.convert(op, kind, from_attributes=True)
    except msgspec.ValidationError as problem:
        what, _, where = str(problem).replace("`", "").partition(" - at $.")
        raise Malformed(
            f"event {op.index} ({op.process} {op.type} {op.f}): {where}: {what}; correct the history"
        ) from None
