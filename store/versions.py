"""The versions of one key: what a replica knows about it, and how two replicas merge what they know.

Theory of operation. Replicas accept writes independently, so a key may have several current values, called
siblings. A record has two parts:

    versions   the current values; each has a *dot* (actor, counter), the event that wrote it
    clock      a vector clock: for each actor, the latest event that this replica knows

A client receives the clock with each read and sends it back with its next write, as the *context*. The write
replaces exactly the values whose dots the context covers. A value written in the meantime is not covered and
stays as a sibling.

To merge two records, keep each value that both contain. If only one record contains a value, look at the other
record's clock: if it covers the value's dot, the value was already replaced there and is dropped. Otherwise, keep the
value.

Clocks that grow too long lose their oldest entries (`truncate`). As a result, a replaced value may return as a sibling.
`Record.truncated` warns of this.

An entry's counter is never 0. The entry (a, 5) means that the replica knows all events 1 to 5 of actor a. This is
certain, because records are always sent whole.

Sources: Preguiça et al., "Dotted Version Vectors", 2012; DeCandia et al. 2007, section 4.4.
"""

from __future__ import annotations

import binascii
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from functools import lru_cache
from itertools import pairwise
from typing import Annotated, Any

import msgspec

from .config import Config

Entry = tuple[int, int, int]
"""(actor, counter, wall_ns): the latest known event of an actor, and its time, by which `truncate` finds the oldest.

Older logs have the time in seconds, so their entries count as the oldest.
"""

Number = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]
"""A counter or a time. The upper limit leaves room for later increases."""

CheckedEntry = tuple[Annotated[int, msgspec.Meta(ge=0)], Number, Number]


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value or a tombstone, with its dot (actor, counter). Only `lww` buckets use `wall_ns` to order
    versions.

    `end` is True for a tombstone, and False for a value without expiry. Otherwise, it is the wall-clock time (in
    nanoseconds) at which the value expires.
    """

    actor: Annotated[int, msgspec.Meta(ge=0)]
    counter: Number
    wall_ns: Number
    body: bytes
    end: bool | int = False

    @property
    def deleted(self) -> bool:
        return self.end is True

    def is_gone(self, wall_ns: int) -> bool:
        """Returns whether the version is deleted, or expired at this time."""
        end = self.end
        return end is True or (end is not False and end <= wall_ns)


NOTHING, BURIED, EXPIRED = 0, 1, 2
"""The possible results of `due`."""


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """All that a replica knows about a key. Both tuples are sorted, so equal records have equal bytes.

    `truncated` says whether the clock may be incomplete because old entries were dropped.
    """

    clock: tuple[CheckedEntry, ...] = ()
    versions: tuple[Version, ...] = ()
    truncated: bool = False


EMPTY = Record()

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Record)
encode = _encoder.encode

decode_once = _decoder.decode
"""Like `decode` but without the cache, for scans of all records."""


def due(record: Record, wall_ns: int) -> int:
    """Returns BURIED if a record has only tombstones, EXPIRED if one of its values has expired and needs a tombstone,
    and otherwise NOTHING."""
    buried = True
    for version in record.versions:
        end = version.end
        if end is not True:
            if end is not False and end <= wall_ns:
                return EXPIRED
            buried = False
    return BURIED if buried else NOTHING


CACHED_MAX = 1_024
"""How many records are cached. This must be more than the usual number of requests that run at the same time."""

_decode_kept = lru_cache(CACHED_MAX)(_decoder.decode)
"""Decodes a record, and caches the result, because a request often decodes the same record several times."""

_KEPT_BYTES_MAX = 4_096


def decode(encoded: bytes) -> Record:
    """Decodes a record. Raises msgspec.DecodeError if the bytes are not a record."""
    return _decode_kept(encoded) if len(encoded) <= _KEPT_BYTES_MAX else _decoder.decode(encoded)


def full(encoded: bytes, config: Config) -> bool:
    """Returns whether a record has reached the limit for siblings, so that clients can't add more."""
    size, many = len(encoded), config.siblings_max
    # Each version takes more than 8 bytes. So count the versions only if the record is long enough to have reached
    # the limit.
    return size > config.siblings_bytes_max or (size > 8 * many and len(decode(encoded).versions) >= many)


class BadRecord(Exception):
    """The bytes are not a valid record."""


def check(encoded: bytes) -> None:
    """Raises BadRecord unless the bytes are the canonical encoding of a record."""
    _check_kept(encoded) if len(encoded) <= _KEPT_BYTES_MAX else _check(encoded)


def _check(encoded: bytes) -> None:
    try:
        record = decode(encoded)
    except msgspec.DecodeError as problem:
        raise BadRecord(str(problem)) from None
    if encode(record) != encoded:
        raise BadRecord("its encoding is not the canonical one")
    clock, live = record.clock, record.versions
    if len(clock) > 1 and not _ascend([entry[0] for entry in clock]):
        raise BadRecord("the actors of a clock must be sorted and distinct")
    if len(live) > 1 and not _ascend([_dot(version) for version in live]):
        raise BadRecord("the dots of a record must be sorted and distinct")


_check_kept = lru_cache(CACHED_MAX)(_check)


def _ascend(keys: list[Any]) -> bool:
    return all(a < b for a, b in pairwise(keys))


def merge_encoded(held: bytes, incoming: bytes, *, lww: bool) -> bytes:
    """Merges two encoded records. If one of them already contains everything, returns that one unchanged."""
    a, b = decode(held), decode(incoming)
    joined = sync_lww(a, b) if lww else sync(a, b)
    if joined is a:
        return held
    return incoming if joined is b else encode(joined)


def counters(clock: Iterable[Entry]) -> dict[int, int]:
    return {actor: counter for actor, counter, _ in clock}


def descends(clock: dict[int, int], other: Iterable[Entry]) -> bool:
    """Returns whether `clock` covers every event of `other`."""
    get = clock.get
    for actor, counter, _ in other:  # noqa: SIM110  # this is a hot path, and `all` takes twice as long
        if get(actor, 0) < counter:
            return False
    return True


def join(clock: tuple[Entry, ...], other: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Merges two clocks: keeps the later entry of each actor."""
    latest = {entry[0]: entry for entry in clock}
    news = False
    for entry in other:
        known = latest.get(entry[0])
        if known is None or entry[1:] > known[1:]:
            latest[entry[0]] = entry
            news = True
    return tuple(sorted(latest.values())) if news else clock


def _dot(version: Version) -> tuple[int, int]:
    return version.actor, version.counter


def sync(a: Record, b: Record) -> Record:
    """Merges two records.

    Keeps a version if both records have it, or if the other record's clock does not cover its dot. The operation is
    commutative, associative and idempotent.
    """
    seen_a, seen_b = counters(a.clock), counters(b.clock)
    # If the clock of one record covers all events of the other clock, that record already contains everything.
    if descends(seen_a, b.clock) and (len(a.clock) > len(b.clock) or seen_a != seen_b):
        return a if a.truncated or not b.truncated else Record(a.clock, a.versions, True)
    if descends(seen_b, a.clock) and seen_a != seen_b:
        return b if b.truncated or not a.truncated else Record(b.clock, b.versions, True)
    held_a = {_dot(v) for v in a.versions}
    held_b = {_dot(v) for v in b.versions}
    live = {_dot(v): v for v in a.versions if _dot(v) in held_b or v.counter > seen_b.get(v.actor, 0)}
    live |= {_dot(v): v for v in b.versions if _dot(v) in held_a or v.counter > seen_a.get(v.actor, 0)}
    versions = tuple(live[dot] for dot in sorted(live))
    return Record(join(a.clock, b.clock), versions, a.truncated or b.truncated)


def sync_lww(a: Record, b: Record) -> Record:
    """Merges two records of an `lww` bucket: the version with the latest timestamp wins.

    If the timestamps are equal, the greater (actor, counter) wins. If these are equal too, a tombstone wins over
    the expired value that it replaced.
    """
    versions = a.versions + b.versions
    if not versions:
        return EMPTY
    newest = max(versions, key=lambda v: (v.wall_ns, v.actor, v.counter, v.end is True))
    return Record((), (newest,))


def put(
    record: Record,
    context: tuple[Entry, ...],
    actor: int,
    wall_ns: int,
    body: bytes,
    *,
    deleted: bool = False,
    ttl_ns: int = 0,
    entries_max: int = 10,
) -> Record:
    """Returns the record after a write. The new value replaces all values that `context` covers.

    Only coordinators may call this, because it creates a new event.
    """
    covered = counters(context)
    kept = [v for v in record.versions if v.counter > covered.get(v.actor, 0)]
    known = join(record.clock, context)
    counter = counters(known).get(actor, 0) + 1
    new = Version(actor, counter, wall_ns, body, deleted or (wall_ns + ttl_ns if ttl_ns else False))
    versions = tuple(sorted([*kept, new], key=_dot))
    clock = join(known, ((actor, counter, wall_ns),))
    short = truncate(clock, versions, entries_max)
    return Record(short, versions, record.truncated or short != clock)


def put_lww(
    record: Record,
    actor: int,
    counter: int,
    wall_ns: int,
    body: bytes,
    *,
    deleted: bool = False,
    ttl_ns: int = 0,
) -> Record:
    """Returns the record after a write in an `lww` bucket. The new value always gets a later timestamp than the
    stored one, even if the clock has run backwards."""
    newest = max((v.wall_ns + 1 for v in record.versions), default=0)
    end = deleted or (wall_ns + ttl_ns if ttl_ns else False)
    return Record((), (Version(actor, counter, max(wall_ns, newest), body, end),))


def expire(record: Record, actor: int, wall_ns: int) -> Record:
    """Removes the expired values of a record. If no other value is left, adds a tombstone. The record's clock counts
    this change as a write by `actor`.

    The clock is not shortened. If it lost the entry of `actor` or of an expired value, the other replicas would keep
    this value and send it back, again and again. The next `put` shortens the clock.
    """
    kept = [v for v in record.versions if not (v.is_gone(wall_ns) and v.end is not True)]
    counter = counters(record.clock).get(actor, 0) + 1
    if all(v.end is True for v in kept):
        kept.append(Version(actor, counter, wall_ns, b"", True))
    versions = tuple(sorted(kept, key=_dot))
    clock = join(record.clock, ((actor, counter, wall_ns),))
    return Record(clock, versions, record.truncated)


def expire_lww(record: Record) -> Record:
    """Replaces the value of an `lww` record with a tombstone that has the same timestamp.

    Keeping the timestamp ensures that every node creates the same tombstone, and that later writes win over it.
    """
    return Record((), tuple(Version(v.actor, v.counter, v.wall_ns, b"", True) for v in record.versions))


def truncate(clock: tuple[Entry, ...], versions: tuple[Version, ...], entries_max: int) -> tuple[Entry, ...]:
    """Shortens a clock to `entries_max` entries by dropping the oldest entries. Entries of actors that wrote a
    current value are always kept.

    Only coordinators may call this. If each replica shortened its clocks itself, they could disagree forever.
    """
    excess = len(clock) - entries_max
    if excess <= 0:
        return clock
    live = {v.actor for v in versions}
    old = sorted((entry for entry in clock if entry[0] not in live), key=lambda e: (e[2], e[0]))
    dropped = {entry[0] for entry in old[:excess]}
    return tuple(entry for entry in clock if entry[0] not in dropped)


class BadContext(Exception):
    """The client sent an invalid causal context."""


_clock_decoder = msgspec.msgpack.Decoder(tuple[CheckedEntry, ...])


def encode_context(clock: tuple[Entry, ...], key: bytes) -> bytes:
    """Encodes a clock as the token that clients send back. The token contains a checksum, so that it can't be
    used for another key."""
    packed = _encoder.encode(clock)
    checked = zlib.crc32(packed, zlib.crc32(key)).to_bytes(4, "big") + packed
    return urlsafe_b64encode(checked)


def decode_context(token: str, key: bytes) -> tuple[Entry, ...]:
    """Decodes the token that a client sent back. Raises BadContext if it is invalid or belongs to another key."""
    try:
        raw = urlsafe_b64decode(token.encode("ascii"))
        clock = _clock_decoder.decode(raw[4:])
    except (ValueError, binascii.Error, msgspec.DecodeError) as problem:
        raise BadContext("not a causal context of this store") from problem
    if zlib.crc32(raw[4:], zlib.crc32(key)).to_bytes(4, "big") != raw[:4]:
        raise BadContext("damaged, or the context of another key")
    if any(counter < 1 for _, counter, _ in clock) or not _ascend([entry[0] for entry in clock]):
        raise BadContext("not a valid clock")
    return clock
