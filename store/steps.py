"""The steps in the life of a key, which a node reports at once (`Runtime.note`).

The simulator adds them to its capture, and real nodes remember the latest ones (store/changes.py). So a report can follow
a value from node to node (harness/explain/life/). A field `record` of the type `bytes` is encoded, and empty for no record.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from .versions import Record

Cause = Literal["write", "hint", "read", "anti-entropy", "transfer", "removal"]
"""Only the reaper makes a "removal". A node that hands a key over to others drops it by a "transfer"."""

Source = tuple[str, str]
"""The name of the message that a node is handling, and its sender."""


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=True):
    """The base of all steps."""


class Changed(Step, frozen=True):
    """The node has replaced its record in memory. Real nodes know no cause of the oldest record that they remember."""

    key: bytes
    record: bytes
    cause: Cause | None
    source: Source | None = None


class HintStored(Step, frozen=True):
    key: bytes
    record: bytes
    target: str
    source: Source | None


class HintDropped(Step, frozen=True):
    key: bytes
    record: bytes
    target: str


class Counted(Step, frozen=True):
    """A coordinator has found that enough nodes have confirmed a write. `id` is that of its `Write` messages."""

    key: bytes
    record: bytes
    id: int
    confirmed: list[str]
    needed: int
    primaries: tuple[str, ...]


class Merged(Step, frozen=True):
    """A coordinator has merged the answers to a read. `answers` has the record of each node."""

    key: bytes
    record: bytes
    answers: dict[str, bytes]
    needed: int


# The simulator adds the following steps itself, when a node reports an invariant (store/invariants.py).


class Replied(Step, frozen=True):
    """A coordinator makes its response to a client's request from this record."""

    key: bytes
    record: Record
    is_write: bool


class Started(Step, frozen=True):
    """A node has read its log. `records` are those that differ from its memory before the restart."""

    records: dict[bytes, bytes]
    hints: list[tuple[str, bytes, bytes]]
    """The target, key and record of all its hints."""
    token_ranges: int


class Violated(Step, frozen=True):
    """The invariant that the node has just reported does not hold. `kind` is that of the anomaly."""

    kind: str


AnyStep = Changed | HintStored | HintDropped | Counted | Merged | Replied | Started | Violated

encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(AnyStep).decode
"""Decodes a step. Raises msgspec.DecodeError if the bytes are not one."""
