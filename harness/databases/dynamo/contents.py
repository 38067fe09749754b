"""Says what a message of the built-in store, or a write to its log, contains."""

from collections.abc import Iterator
from typing import Any

import msgspec

from sunder.store import frames, log, messages, versions
from sunder.store.replica import unpack_payload
from sunder.workloads.body import id_of

ITEMS_MAX, TEXT_MAX = 8, 40

PAYLOADS = {
    log.PUT: "Record",
    log.DROP: "Removal",
    log.HINT: "Hint",
    log.HINT_DONE: "HintDelivered",
    log.LIFE: "Generation",
    log.AGE: "Age",
    log.ERA: "Era",
    log.RING: "Ring",
    log.MARK: "Mark",
}


def decode(content: bytes) -> str | None:
    """Describes the bytes in one line, or returns None for unknown bytes. An actor appears as the last three hex digits of its id.

    >>> decode(messages.encode(messages.Read(7, b"b/k3", 0)))
    'Read id=7 key="b/k3"'
    """
    try:
        if content.startswith(frames.MAGIC):
            return "; ".join(map(_write_payload, _split_frames(content)))
        message = messages.decode(content)
        fields = ((name, getattr(message, name)) for name in message.__struct_fields__)
        written = (
            f"{name}={_write_field(name, value)}" for name, value in fields if value or name == "record"
        )
        return " ".join([type(message).__name__, *written])
    except ValueError, msgspec.DecodeError, RecursionError:
        return None


def _split_frames(content: bytes) -> Iterator[bytes]:
    start = frames.HEAD_BYTES
    while start <= len(content):
        end = start + int.from_bytes(content[start - 8 : start - 4])
        yield content[start:end]
        start = end + frames.HEAD_BYTES


def _write_payload(payload: bytes) -> str:
    kind = payload[:1]
    name = PAYLOADS.get(kind, "Unknown")
    match unpack_payload(payload) if kind in (log.PUT, log.DROP, log.HINT, log.HINT_DONE) else ():
        case [key]:
            return f"{name} {_quote(key)}"
        case [key, record] if kind == log.PUT:
            return f"{name} {_quote(key)} {_write_record(record)}"
        case [number, target]:
            return f"{name} id={int.from_bytes(number[:8])} for {_quote(target)}"
        case [number, target, key, record, *_]:
            return f"{name} id={int.from_bytes(number[:8])} for {_quote(target)} {_quote(key)} {_write_record(record)}"
        case _:
            return name


def _write_field(name: str, value: Any) -> str:
    if name == "record":
        return _write_record(value)
    if name in ("items", "entries"):
        pairs = [f"{_quote(key)} {_write_record(record)}" for key, record in value[:ITEMS_MAX]]
        return f"[{', '.join(pairs)}{', …' if value[ITEMS_MAX:] else ''}]"
    if name == "key":
        return _quote(value)
    if name == "response":
        return _quote(value.partition(b"\r")[0])
    if isinstance(value, messages.Request):
        return f'"{value.method} {value.path}"'
    return f"<{len(value)} bytes>" if isinstance(value, bytes) else msgspec.json.encode(value).decode()


def _write_record(encoded: bytes) -> str:
    record = versions.decode(encoded) if encoded else versions.EMPTY
    values = ("tombstone" if each.deleted else str(id_of(each.body)) for each in record.versions)
    clock = " ".join(f"{actor % 0x1000:03x}:{counter}" for actor, counter, _ in record.clock)
    return f"({', '.join(values) or 'nothing'}{clock and f' {{{clock}}}'})"


def _quote(word: bytes) -> str:
    return f'"{word[:TEXT_MAX].decode(errors="replace")}"'
