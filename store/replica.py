"""The records that this node stores, in memory and in the log."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from . import versions
from .changes import Changes
from .log import DROP, PUT
from .merkle import TokenRange
from .ring import token
from .runtime import Future
from .steps import Cause
from .versions import EMPTY, Record

if TYPE_CHECKING:
    from .node import Node


def pack_payload(kind: bytes, *parts: bytes) -> bytes:
    """Encodes a log payload: its kind, then each part with its length."""
    return kind + b"".join([len(p).to_bytes(4, "big") + p for p in parts])


def unpack_payload(payload: bytes) -> list[bytes]:
    """Decodes the parts of a log payload."""
    parts: list[bytes] = []
    offset = 1
    while offset < len(payload):
        end = offset + 4 + int.from_bytes(payload[offset : offset + 4], "big")
        parts.append(payload[offset + 4 : end])
        offset = end
    return parts


class Replica:
    """The encoded records (store/versions.py) of this node, by token range and key. Keys have the form
    `bucket/key`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._log = node.log
        self.changes = Changes(node)
        self._token_ranges = token_ranges = node.config.token_ranges
        self.ranges: dict[int, TokenRange] = {
            r: TokenRange(token_ranges, node.config.hash_version) for r in range(token_ranges)
        }

    def __len__(self) -> int:
        return sum(len(r.records) for r in self.ranges.values())

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        for token_range in self.ranges.values():
            yield from token_range.records.items()

    def restore(self, payload: bytes) -> None:
        """Restores a PUT or DROP payload from the log."""
        key, *record = unpack_payload(payload)
        records = self.ranges[token(key) * self._token_ranges >> 64].records
        if record:
            records[key] = record[0]
        else:
            records.pop(key, None)

    def payloads(self) -> Iterator[bytes]:
        """Returns the log payloads of all records. Records may change during the iteration."""
        for token_range in self.ranges.values():
            for key in list(token_range.records):
                if record := token_range.records.get(key):
                    yield pack_payload(PUT, key, record)

    def load(self, key: bytes) -> bytes:
        """Returns the encoded record of a key, or b"" if there is none. The record may not be durable yet."""
        return self.ranges[token(key) * self._token_ranges >> 64].records.get(key, b"")

    def record(self, key: bytes) -> Record:
        held = self.load(key)
        return versions.decode(held) if held else EMPTY

    def join(self, key: bytes, incoming: bytes, cause: Cause = "write") -> Future | None:
        """Merges a record into the stored one. Returns a future that is set once the result is durable, or None if
        it already is."""
        held = self.load(key)
        if held == incoming:
            return self._log.get_pending_sync(key)
        if held:
            incoming = versions.merge_encoded(held, incoming, lww=self._node.coordinator.place(key).lww)
            if incoming == held:
                return self._log.get_pending_sync(key)
        return self.store(key, incoming, cause)

    def store(self, key: bytes, record: bytes, cause: Cause = "write") -> Future:
        """Replaces the current record. The new one must include everything that the current one contains. Returns a
        future that is set once the new record is durable."""
        future = self._log.append(pack_payload(PUT, key, record), key)
        key_token = token(key)
        token_range = self.ranges[key_token * self._token_ranges >> 64]
        self.changes.note(key, token_range.records.get(key, b""), record, cause)
        token_range.put(key, key_token, record)
        return future

    def drop(self, key: bytes, cause: Cause = "transfer") -> Future:
        """Removes a key. Returns a future that is set once the removal is durable."""
        future = self._log.append(pack_payload(DROP, key), key)
        self.changes.note(key, self.load(key), b"", cause)
        key_token = token(key)
        self.ranges[key_token * self._token_ranges >> 64].drop(key, key_token)
        return future

    def digests(self) -> dict[int, str]:
        """Returns the Merkle root of each token range. Two replicas with equal roots have the same records."""
        return {number: f"{r.ensure_tree().root:016x}" for number, r in self.ranges.items() if r.records}
