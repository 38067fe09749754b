"""Coordinates client requests: decides where a key is stored, which quorum applies and what a write changes.

Any node can coordinate a request. `Read` and `Write` (store/read.py, store/write.py) talk to the replicas. See
DeCandia et al. 2007, sections 4.5 and 4.6.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec

from . import versions
from .config import Bucket, Config, ReadRepair
from .invariants import ClockShortened
from .read import Read
from .ring import token
from .runtime import Future
from .versions import EMPTY, Entry, Record
from .write import Write

if TYPE_CHECKING:
    from .node import Node

_MISSING = {"responders": "replicas", "primaries": "home replicas", "repair": "repaired replicas"}


class QuorumFailed(Exception):
    """Too few replicas answered in time. A failed write may still take effect."""

    def __init__(self, op: str, reason: str, got: int, needed: int) -> None:
        unknown = "; the write may still take effect" if op == "put" else ""
        super().__init__(f"{op}: {got} of {needed} {_MISSING[reason]} answered{unknown}")
        self.reason, self.got, self.needed = reason, got, needed


class Quorum(msgspec.Struct, frozen=True):
    """How many answers a request needs. `responders` is R or W. `primaries` (pr or pw) is the number of answers that
    must come from primary replicas."""

    responders: int
    primaries: int
    timeout_ns: int


class Policy(msgspec.Struct, frozen=True):
    """The settings of one bucket, with the node's settings as defaults."""

    lww: bool
    read: Quorum
    write: Quorum
    read_repair: ReadRepair
    ttl_seconds: int
    places: dict[int, Place] = {}
    """Caches the results of `Coordinator.place`, by token range."""


def policy_of(config: Config, bucket: Bucket) -> Policy:
    own = {name: value for name, value in msgspec.structs.asdict(bucket).items() if value is not None}
    c = msgspec.structs.replace(config, **own)
    timeout_ns = c.request_timeout_ms * 1_000_000
    return Policy(
        lww=c.mode == "lww",
        read=Quorum(c.r, c.pr, timeout_ns),
        write=Quorum(c.w, c.pw, timeout_ns),
        read_repair=c.read_repair,
        ttl_seconds=c.ttl_seconds,
    )


class Place(msgspec.Struct, frozen=True):
    """Where a key is stored, and the policy of its bucket."""

    order: tuple[str, ...]
    """The preference list: all nodes, primary replicas first."""
    primaries: tuple[str, ...]
    fallbacks: tuple[str, ...]
    is_primary: bool
    """Whether this node is a primary replica."""
    policy: Policy
    holders: tuple[str, ...]
    """The nodes that must receive writes. While the token range moves, these are the old and the new primary replicas."""
    holds: bool
    """Whether this node is one of the `holders`."""
    groups: tuple[tuple[str, ...], ...] = ()
    """The old and the new primary replicas. A write needs a quorum in each group. Empty unless the token range is moving."""

    @property
    def lww(self) -> bool:
        return self.policy.lww


class Coordinator:
    def __init__(self, node: Node) -> None:
        config = node.config
        self.config, self.runtime, self.ring = config, node.runtime, node.ring
        self.replica, self.hints, self.epochs = node.replica, node.hints, node.epochs
        self.gossip, self.calls = node.gossip, node.calls
        self.eras, self.metrics, self._log = node.eras, node.metrics, node.log
        self.replica_timeout_ns = config.replica_timeout_ms * 1_000_000
        self.sloppy = config.sloppy and config.hinted_handoff
        self._lww_writes = 0
        self._policy = policy_of(config, Bucket())
        self._policies = {name.encode(): policy_of(config, bucket) for name, bucket in config.buckets.items()}

    def place(self, key: bytes) -> Place:
        """Returns where the key is stored. The result is cached, because every request needs it several times."""
        policy = self._policy
        if self._policies:
            policy = self._policies.get(key.partition(b"/")[0], policy)
        token_range = token(key) * self.ring.token_ranges >> 64
        place = policy.places.get(token_range)
        if place is None:
            ring, n, node = self.ring, self.config.n, self.config.node
            order = ring.order(token_range)
            primaries, holders = order[:n], ring.holders(token_range, n)
            member = node in ring.state.members
            place = policy.places[token_range] = Place(
                order=order,
                primaries=primaries,
                fallbacks=tuple([other for other in order[n:] if other not in holders]),
                is_primary=member and node in primaries,
                policy=policy,
                holders=holders,
                holds=member and node in holders,
                groups=ring.joint(token_range, n),
            )
        return place

    def forget_places(self) -> None:
        """Clears the cache after a change of the ring."""
        for policy in (self._policy, *self._policies.values()):
            policy.places.clear()

    async def put(
        self,
        key: bytes,
        body: bytes,
        context: tuple[Entry, ...],
        quorum: Quorum,
        *,
        deleted: bool = False,
        ttl_ns: int = 0,
    ) -> Record:
        """Writes a value or a tombstone, and returns the new record. With `ttl_ns` = 0, the value never expires.

        Raises QuorumFailed if too few replicas answer.
        """
        record = self._next_record(key, body, context, deleted, ttl_ns)
        await self.write(key, record, quorum)
        return record

    async def write(self, key: bytes, record: Record, quorum: Quorum) -> None:
        """Sends a new record to the replicas. Raises QuorumFailed if too few of them answer."""
        encoded = versions.encode(record)
        write = Write(self, key, encoded, quorum)
        await write.future
        while write.ring != self.ring.version and write.has_moved():
            # The ring has changed since the write began. Write to the new nodes too, because later reads may ask them.
            write = Write(self, key, encoded, quorum, again=True)
            await write.future

    def _next_record(
        self, key: bytes, body: bytes, context: tuple[Entry, ...], deleted: bool, ttl_ns: int
    ) -> Record:
        """Applies a write to the stored record, and returns the new record."""
        place = self.place(key)
        lww = place.lww
        held = self.get_base_record(key, place)
        wall_ns = self.runtime.clock.wall_ns()
        if lww:
            self._lww_writes += 1
            writes, life = self._lww_writes, self.epochs.life
            return versions.put_lww(held, life, writes, wall_ns, body, deleted=deleted, ttl_ns=ttl_ns)
        # A fallback node forgets its counter for a key once it has delivered the hints. So it uses a new actor id for each write.
        actor = (
            self.epochs.actor(held.clock, versions.counters(context))
            if place.is_primary
            else self.epochs.fresh()
        )
        entries_max = self.config.clock_entries_max
        record = versions.put(
            held, context, actor, wall_ns, body, deleted=deleted, ttl_ns=ttl_ns, entries_max=entries_max
        )
        if record.truncated:
            self.retire_dropped_actors(key, versions.join(held.clock, context), record)
        return record

    def retire_dropped_actors(self, key: bytes, known: tuple[Entry, ...], record: Record) -> None:
        """Stops using the actor ids that a write has dropped from a vector clock.

        If one of these ids were used again, two writes could get the same (actor, counter).
        """
        kept = {entry[0] for entry in record.clock}
        dropped = tuple(entry for entry in known if entry[0] not in kept)
        if dropped:
            self.metrics.clock_truncations += 1
            self.metrics.clock_entries_dropped += len(dropped)
            self.epochs.retire(dropped)
            self.runtime.check_invariant(ClockShortened(key, record, dropped))

    async def read(self, key: bytes, quorum: Quorum) -> Record:
        """Returns the merged record of a key. Raises QuorumFailed if too few replicas answer."""
        encoded: bytes = await Read(self, key, quorum).future
        return versions.decode(encoded) if encoded else EMPTY

    def get_base_record(self, key: bytes, place: Place) -> Record:
        """Returns this node's current record of the key. The node bases its next write of the key on this record.

        If this node does not store the key, the record is merged from its hints.
        """
        if place.holds:
            return self.replica.record(key)
        return self.hints.record(key) or EMPTY

    def merge_answers(self, key: bytes, answers: Iterable[bytes]) -> bytes:
        """Merges encoded records. Ignores empty records."""
        joined = b""
        for answer in answers:
            if answer and answer != joined:
                joined = versions.merge_encoded(joined, answer, lww=self.place(key).lww) if joined else answer
        return joined

    def read_held_record(self, key: bytes, place: Place) -> bytes:
        """Returns this node's answer to a read of the key. A fallback node includes its hints."""
        held = self.replica.load(key)
        if place.is_primary:
            return held
        record = self.hints.record(key)
        if record is None:
            return held
        return self.merge_answers(key, (held, versions.encode(record)))

    def get_pending_sync(self, key: bytes, place: Place) -> Future | None:
        """Returns a future that is set once the record that `held` returns is durable, or None if it already is.

        Reads wait for this future, so that a value can't be lost after a client has seen it.
        """
        own = self._log.get_pending_sync(key)
        if place.is_primary or self.hints.get_pending_sync(key) is None:
            return own
        return self._log.settled

    def count_failure(
        self, op: str, quorum: Quorum, responders: int, primaries: int, reason: str = ""
    ) -> QuorumFailed:
        """Counts a failed request, and returns its error. `responders` is the number of nodes that answered, and
        `primaries` is the number of primary replicas among them."""
        got, needed = responders, quorum.responders
        if got >= needed:
            got, needed = primaries, quorum.primaries
        reason = reason or ("primaries" if responders >= quorum.responders else "responders")
        self.metrics.quorum_failures[op, reason] += 1
        return QuorumFailed(op, reason, got, needed)
