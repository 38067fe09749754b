"""Checks the messages of peers before the node acts on them."""

from __future__ import annotations

from collections.abc import Container

import msgspec

from . import messages, versions
from .api import KEY_BYTES_MAX
from .runtime import BadMessage
from .versions import BadRecord


def decode(frame: bytes, members: Container[str]) -> messages.Message:
    """Decodes a message and checks its keys and records. Raises BadMessage if anything is invalid."""
    try:
        message: messages.Message = messages.decode(frame)
        match message:
            case messages.Read() | messages.WriteDone():
                pass  # the most frequent messages, so they come first
            case messages.Write(key=key, record=record) | messages.Refused(key=key, record=record):
                _check_entry(key, record)
                if message.hint_for and message.hint_for not in members:
                    raise BadMessage(f"a hint for {message.hint_for!r}, which is not a member of the ring")
            case messages.ReadDone(record=record) if record:
                _check_record(record)
            case (
                messages.Repair(items=entries)
                | messages.EntriesDone(items=entries)
                | messages.ReapAsk(entries=entries)
                | messages.Reap(entries=entries)
            ):
                for key, record in entries:
                    _check_entry(key, record)
            case messages.Forward(request=asked) if asked.method == "GET" or not asked.path.startswith(
                "/kv/"
            ):
                raise BadMessage(
                    f"a forwarded {asked.method} of {asked.path[:80]!r}; only writes may be forwarded"
                )
            case _:
                pass
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as problem:
        raise BadMessage(f"not a valid message: {problem}") from None
    return message


def _check_entry(key: bytes, record: bytes) -> None:
    bucket, slash, name = key.partition(b"/")
    if not (bucket and slash and name) or len(key) > KEY_BYTES_MAX or not bucket.isascii():
        raise BadMessage(f"not a valid key: {key[:80]!r}")
    _check_record(record, key)


def _check_record(record: bytes, key: bytes = b"") -> None:
    try:
        versions.check(record)
    except BadRecord as problem:
        raise BadMessage(f"not a valid record{f' of {key!r}' if key else ''}: {problem}") from None
