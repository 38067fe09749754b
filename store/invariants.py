"""The invariants that must hold when a node takes certain steps, such as acknowledging a write.

A node reports each such step at once (`Runtime.check_invariant`). Real nodes ignore these reports. The
simulator checks each invariant at once, because it can see what every node stores.
"""

from __future__ import annotations

import msgspec

from .messages import Request
from .versions import Entry, Record


class Invariant(msgspec.Struct, frozen=True, gc=False):
    """The base of all invariants."""


class Acknowledged(Invariant, frozen=True):
    """A write has succeeded: W primary replicas have stored the record, or other nodes have stored hints for them."""

    key: bytes
    record: Record
    request: Request


class Answered(Invariant, frozen=True):
    """A read has succeeded. If read repair is blocking, R nodes have stored the result."""

    key: bytes
    record: Record
    request: Request


class Failed(Invariant, frozen=True):
    """A request has failed, because the node could not reach enough other nodes."""

    key: bytes
    request: Request


class HintDeleted(Invariant, frozen=True):
    """A hint is no longer needed: its target has stored the record, or the target has left the ring and other nodes
    have the record."""

    target: str
    key: bytes
    record: bytes


class Fetched(Invariant, frozen=True):
    """A node has fetched the token ranges for which it becomes a primary replica, with every acknowledged write."""


class CopyDeleted(Invariant, frozen=True):
    """A node has deleted a key, because it is no longer a primary replica and the primary replicas have the data."""

    key: bytes


class TombstoneRemoved(Invariant, frozen=True):
    """A node has removed a tombstone, because no node has the deleted values any more."""

    key: bytes
    record: bytes


class ClockShortened(Invariant, frozen=True):
    """A vector clock has lost its oldest entries, because it was too long. No current value needs these entries."""

    key: bytes
    record: Record
    dropped: tuple[Entry, ...] = ()


class DiskChecked(Invariant, frozen=True):
    """A node has read its log and repaired all damage."""


class Recovered(Invariant, frozen=True):
    """A node has started, and has restored everything that it had stored durably."""
