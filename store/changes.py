"""Remembers the latest changes of this node's records: when each came, and what brought it.

The page `/admin/changes` shows them. It tells an operator how long a replica was behind, and what repaired it
(docs/decisions/convergence-time.md). A real node also remembers its other steps, such as hints and quorums. All this
stays in memory, so a restart forgets it.
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING, Annotated

import msgspec

from . import versions
from .steps import Cause, Changed, Counted, HintDropped, HintStored, Merged, Source, Step
from .versions import EMPTY, Record

if TYPE_CHECKING:
    from .node import Node

BYTES_MAX = 2 << 20
"""The memory for all changes, and that for all other steps. The oldest ones are forgotten first."""
ENTRY_BYTES = 200
"""The memory that a change needs besides its key and record."""
BODY_BYTES_MAX = 32
"""The page shows only this many bytes of each value."""

OtherStep = HintStored | HintDropped | Counted | Merged


class Query(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a POST to `/admin/changes`."""

    age_ns: Annotated[int, msgspec.Meta(ge=0)]
    """How far to look back."""
    keys: list[str] | None = None
    """Each has the form `bucket/key`. None asks for all keys."""
    only_changes: bool = False
    """Leaves out the hints. Also leaves out the keys without a change, if the node remembers all of that time."""
    with_steps: bool = False
    """Adds the other steps of that time, and the message that brought each change."""


class State(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record that a key had, since `age_ns` ago."""

    age_ns: int
    cause: Cause | None
    """None for the first state of a key, which it had before all these changes."""
    record: Record
    source: Source | None = None
    incoming: Record | None = None
    """The record in the message `source`."""


class Noted(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A step that is no change, `age_ns` ago. `id` tells it from the node's other steps."""

    age_ns: int
    id: int
    step: OtherStep


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer to a `Query`."""

    age_ns: int
    """How far the report looks back. It is less than the query's if the node has forgotten changes."""
    ring: int
    """The version of the node's ring."""
    states: dict[str, list[State]]
    """The states of each key, the oldest first. Leaves out keys that had no record in this time."""
    hints: dict[str, list[Record]]
    steps: list[Noted] | None = None


class RecentSteps:
    """The latest steps of a node that are no changes, each with its monotonic time."""

    def __init__(self) -> None:
        self._latest = deque[tuple[int, int, OtherStep]]()
        self._bytes = 0
        self.since_ns = 0
        """No later step has been forgotten."""

    def add(self, at_ns: int, step: Step) -> None:
        if isinstance(step, OtherStep):
            size = ENTRY_BYTES + len(step.record) * (1 + len(step.answers) if isinstance(step, Merged) else 1)
            self._latest.append((at_ns, size, step))
            self._bytes += size
            while self._bytes > BYTES_MAX:
                self.since_ns, size, _ = self._latest.popleft()
                self._bytes -= size

    def list_since(self, since_ns: int, now_ns: int) -> list[Noted]:
        recent = [*takewhile(lambda each: each[0] >= since_ns, reversed(self._latest))]
        return [Noted(now_ns - at_ns, at_ns, _abridge_step(step)) for at_ns, _, step in recent[::-1]]


class Changes:
    def __init__(self, node: Node) -> None:
        self._node, self._now_ns = node, node.runtime.clock.mono_ns
        self._latest = deque[tuple[int, bytes, bytes, Cause, Source | None, bytes]]()
        """The time, the key, the replaced record, the cause, the source and the incoming record of each change."""
        self._bytes = 0
        self._since_ns = self._now_ns()
        """No later change has been forgotten."""
        self.source: Source | None = None
        """The message that the node is handling at this moment."""
        self.incoming = b""
        """The record that this message has brought."""

    def note(self, key: bytes, replaced: bytes, record: bytes, cause: Cause) -> None:
        self._node.runtime.note(Changed(key, record, cause, self.source))
        incoming = self.incoming if self.source else b""
        self._latest.append((self._now_ns(), key, replaced, cause, self.source, incoming))
        self._bytes += len(key) + len(replaced) + len(incoming) + ENTRY_BYTES
        while self._bytes > BYTES_MAX:
            self._since_ns, key, replaced, _, _, incoming = self._latest.popleft()
            self._bytes -= len(key) + len(replaced) + len(incoming) + ENTRY_BYTES

    def report(self, query: Query) -> Report:
        """Answers a query. This changes nothing on the node."""
        node, now_ns = self._node, self._now_ns()
        recent = node.runtime.steps if query.with_steps else None
        age_ns = min(query.age_ns, now_ns - max(self._since_ns, recent.since_ns if recent else 0))
        wanted = None if query.keys is None else dict.fromkeys(key.encode() for key in query.keys)
        states: dict[bytes, list[State]] = {}
        oldest: dict[bytes, bytes] = {}
        for at_ns, key, replaced, cause, source, incoming in reversed(self._latest):
            if now_ns - at_ns > age_ns:
                break
            if wanted is None or key in wanted:
                record = oldest[key] if key in oldest else node.replica.load(key)
                message = (source, _abridge(incoming)) if recent and source else (None, None)
                states.setdefault(key, []).append(State(now_ns - at_ns, cause, _abridge(record), *message))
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
        return Report(
            age_ns, node.ring.version, shown, hints, recent and recent.list_since(now_ns - age_ns, now_ns)
        )


def _name(key: bytes) -> str:
    return key.decode("utf-8", "replace")


def _abridge_step(step: OtherStep) -> OtherStep:
    def shorten(record: bytes) -> bytes:
        return record and versions.encode(_abridge(record))

    if isinstance(step, Merged):
        step = msgspec.structs.replace(step, answers={node: shorten(e) for node, e in step.answers.items()})
    return msgspec.structs.replace(step, record=shorten(step.record))


def _abridge(encoded: bytes) -> Record:
    record = versions.decode_once(encoded) if encoded else EMPTY
    for version in record.versions:
        if len(version.body) > BODY_BYTES_MAX:
            short = (msgspec.structs.replace(v, body=v.body[:BODY_BYTES_MAX]) for v in record.versions)
            return Record(record.clock, tuple(short), record.truncated)
    return record
