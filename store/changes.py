"""Remembers the latest changes of this node's records: when each came, and what brought it.

The page `/admin/changes` shows them. It tells an operator how long a replica was behind, and what repaired it
(docs/decisions/convergence-time.md). The changes stay in memory, so a restart forgets them.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Annotated

import msgspec

from sunder.store import versions
from sunder.store.steps import Cause, Changed, Source
from sunder.store.versions import EMPTY, Record

if TYPE_CHECKING:
    from sunder.store.node import Node

BYTES_MAX = 2 << 20
"""The memory for all changes. The oldest ones are forgotten first."""
ENTRY_BYTES = 200
"""The memory that a change needs besides its key and record."""
BODY_BYTES_MAX = 32
"""The page shows only this many bytes of each value."""


class Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a POST to `/admin/changes`."""

    age_ns: Annotated[int, msgspec.Meta(ge=0)]
    """How far to look back."""
    keys: list[str] | None = None
    """Each has the form `bucket/key`. None asks for all keys."""
    only_changes: bool = False
    """Leaves out the hints. Also leaves out the keys without a change, if the node remembers all of that time."""


class State(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record that a key had, since `age_ns` ago."""

    age_ns: int
    cause: Cause | None
    """None for the first state of a key, which it had before all these changes."""
    record: Record


class Report(msgspec.Struct, frozen=True):
    """The answer to a `Query`."""

    age_ns: int
    """How far the report looks back. It is less than the query's if the node has forgotten changes."""
    ring: int
    """The version of the node's ring."""
    states: dict[str, list[State]]
    """The states of each key, the oldest first. Leaves out keys that had no record in this time."""
    hints: dict[str, list[Record]]


class Changes:
    def __init__(self, node: Node) -> None:
        self._node, self._now_ns = node, node.runtime.clock.mono_ns
        self._latest = deque[tuple[int, bytes, bytes, Cause]]()
        """The time, the key, the replaced record and the cause of each change."""
        self._bytes = 0
        self._since_ns = self._now_ns()
        """No later change has been forgotten."""
        self.source: Source | None = None
        """The message that the node is handling at this moment."""

    def note(self, key: bytes, replaced: bytes, record: bytes, cause: Cause) -> None:
        self._node.runtime.note(Changed(key, record, cause, self.source))
        self._latest.append((self._now_ns(), key, replaced, cause))
        self._bytes += len(key) + len(replaced) + ENTRY_BYTES
        while self._bytes > BYTES_MAX:
            self._since_ns, key, replaced, _ = self._latest.popleft()
            self._bytes -= len(key) + len(replaced) + ENTRY_BYTES

    def report(self, query: Query) -> Report:
        """Answers a query. This changes nothing on the node."""
        node, now_ns = self._node, self._now_ns()
        age_ns = min(query.age_ns, now_ns - self._since_ns)
        wanted = None if query.keys is None else dict.fromkeys(key.encode() for key in query.keys)
        states: dict[bytes, list[State]] = {}
        oldest: dict[bytes, bytes] = {}
        for at_ns, key, replaced, cause in reversed(self._latest):
            if now_ns - at_ns > age_ns:
                break
            if wanted is None or key in wanted:
                record = oldest[key] if key in oldest else node.replica.load(key)
                states.setdefault(key, []).append(State(now_ns - at_ns, cause, _abridge(record)))
                oldest[key] = replaced
        if not query.only_changes or age_ns < query.age_ns:
            held = node.replica.items() if wanted is None else ((k, node.replica.load(k)) for k in wanted)
            oldest = {key: record for key, record in held if record} | oldest
        hints: dict[str, list[Record]] = {}
        for key, record in () if query.only_changes else dict.fromkeys(h[1:] for h in node.hints.pending()):
            if wanted is None or key in wanted:
                hints.setdefault(_name(key), []).append(_abridge(record))
        shown = {
            _name(key): [State(age_ns, None, _abridge(record)), *reversed(states.get(key, ()))]
            for key, record in oldest.items()
        }
        return Report(age_ns, node.ring.version, shown, hints)


def _name(key: bytes) -> str:
    return key.decode("utf-8", "replace")


def _abridge(encoded: bytes) -> Record:
    record = versions.decode_once(encoded) if encoded else EMPTY
    for version in record.versions:
        if len(version.body) > BODY_BYTES_MAX:
            short = (msgspec.structs.replace(v, body=v.body[:BODY_BYTES_MAX]) for v in record.versions)
            return Record(record.clock, tuple(short), record.truncated)
    return record
