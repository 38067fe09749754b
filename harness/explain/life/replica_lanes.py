"""What each node held of one key at each moment. A node's timeline is its lane.

Each source of evidence says this in the same terms, as far as it can. A change log knows dots, clocks, hints and
quorums. Writes to a disk and replica reads show only the values.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from string import ascii_lowercase
from typing import Any, Literal, NamedTuple

from sunder.checkers.registers.overwrites import order_of
from sunder.harness.common.wording import join_items, plain
from sunder.harness.explain.life.subject import Subject, may_be_removed
from sunder.harness.explain.life_picture import Copy
from sunder.history.capture import Event
from sunder.history.history import NEVER, History
from sunder.timeline.observations import find_primaries

MOMENTS_MAX, HINTS_MAX, NODES_MAX = 40_000, 500, 12
"""The lanes end after MOMENTS_MAX moments, or when a node has over HINTS_MAX hints for the key. They cover NODES_MAX nodes."""
VALUES_MAX, ENTRIES_MAX = 4, 6

TOMBSTONE = "tombstone"

Dot = tuple[int, int]
"""An actor and its counter."""


class Version(NamedTuple):
    name: int | str
    """The id of the value, or TOMBSTONE."""
    dot: Dot | None = None
    wall_ns: int = 0
    expires_ns: int | None = None
    content: bytes = b""
    """In a change log, the value. In a file of an unknown format, the bytes before it, which usually have its dot."""


class Record(NamedTuple):
    """What a replica knows about a key."""

    versions: tuple[Version, ...] = ()
    clock: tuple[Dot, ...] = ()
    is_truncated: bool = False
    dropped: frozenset[Any] = frozenset()
    """If the source shows no clocks: the values that the node has held earlier, and no longer holds."""

    @property
    def values(self) -> list[int | str]:
        return [each.name for each in self.versions if each.name != TOMBSTONE]


EMPTY = Record()

Hints = tuple[tuple[str, Record], ...]
"""Pairs of a target node and a record."""


class Held(NamedTuple):
    """What one node stores for a key."""

    record: Record = EMPTY
    hints: Hints = ()

    def shows(self, value: Any) -> bool:
        return any(value in each.values for each in (self.record, *(hint for _, hint in self.hints)))


Change = Literal["change", "start", "sighting", "disk write", "disk loss"]
"""A node gets a record in a step, or from its log. Or sunder finds it there later, or sees it on the disk."""
Kind = Literal[Change, "hint", "hint deleted", "message", "quorum", "merge", "acknowledgement", "response"]


@dataclass(frozen=True, eq=False)
class Moment:
    """One thing that a node has done with the key."""

    at_ns: int
    node: str
    kind: Kind
    record: Record
    event: int | None = None
    """Its index in the capture. None if a poll or a read has shown it."""
    error_ns: int = 0
    """By how much `at_ns` may be off."""
    unseen_ns: int = 0
    """For how long before `at_ns` nothing had shown the node's record."""
    cause: str = ""
    message: str = ""
    sender: str = ""
    """The purpose of a change, such as "read repair", and the message that the node was handling or sending."""
    target: str = ""
    """The node for which a hint or a message is meant."""
    hints: Hints = ()
    """After a start, all hints."""
    answers: Mapping[str, Record] = field(default_factory=dict[str, Record])
    confirmed: Sequence[str] = ()
    needed: int = 0
    primaries: Sequence[str] = ()
    """What a coordinator has merged for a read, or counted for a write."""
    stored: bytes = b""
    """The bytes with which the node's files store this."""
    place: int = 0
    """Its position among the moments."""
    before: Mapping[str, Held] = field(default_factory=dict[str, Held])
    after: Mapping[str, Held] = field(default_factory=dict[str, Held])
    """What all nodes held. `Lanes` adds this, and omits the nodes whose state is unknown."""

    @property
    def was(self) -> Held:
        return self.before.get(self.node, Held())

    @property
    def now(self) -> Held:
        return self.after.get(self.node, Held())

    @property
    def is_change(self) -> bool:
        return self.kind in ("change", "start", "sighting", "disk write", "disk loss")

    @property
    def earliest_ns(self) -> int:
        return self.at_ns - self.error_ns - (self.unseen_ns if self.kind == "sighting" else 0)

    @property
    def latest_ns(self) -> int:
        return self.at_ns + self.error_ns

    def may_precede(self, other: Moment) -> bool:
        is_unclear = self.node != other.node and self.earliest_ns < other.latest_ns
        return self.place < other.place or is_unclear


@dataclass(frozen=True)
class Source:
    """What one kind of evidence shows of a key."""

    name: Literal["steps", "polls", "records", "copies", "replica reads"]
    """sources/__init__.py describes them."""
    moments: Iterable[Moment]
    gaps: Sequence[tuple[str, int, int]] = ()
    """The periods in which a change log lacks the steps of a node."""
    replicas: Sequence[str] = ()
    """The nodes that must keep the key, if the history does not name them."""
    logs_first: bool = False
    """Whether the node that gets a put usually writes it to its disk before any other node does."""
    reads: Sequence[Moment] = ()
    """All replica reads, also those that show no change."""
    lacks: str = ""
    """Says what this source cannot show."""

    @property
    def is_change_log(self) -> bool:
        return self.name in ("steps", "polls")


class Lanes:
    """The moments of one key, in order. `events` is the capture of the run."""

    def __init__(self, history: History, key: Any, events: Sequence[Event], source: Source) -> None:
        self.history, self.events, self.source = history, events, source
        self.keeps_siblings = history.once(order_of) == "causal"
        self.known_ns = NEVER
        """The time until which the moments are complete."""
        self.moments = [*self._replay()]
        views = [each.primaries for each in self.moments if each.primaries]
        primaries = find_primaries(history).get(key) or (views[-1] if views else source.replicas)
        self.primaries = [node for node in history.header.nodes[:NODES_MAX] if node in primaries]
        dots = (version.dot for each in self.moments for version in each.record.versions)
        actors = dict.fromkeys(dot[0] for dot in dots if dot)
        self._letters = (
            dict(zip(actors, ascii_lowercase, strict=False)) if len(actors) <= len(ascii_lowercase) else {}
        )

    def _replay(self) -> Iterator[Moment]:
        state, nodes = dict[str, Held](), self.history.header.nodes[:NODES_MAX]
        for place, moment in enumerate(each for each in self.source.moments if each.node in nodes):
            held = self._apply(state.get(moment.node, Held()), moment)
            if place >= MOMENTS_MAX or len(held.hints) > HINTS_MAX:
                self.known_ns = moment.at_ns
                return
            before = state
            if moment.node in state or moment.is_change:
                state = {**state, moment.node: held}
            record = held.record if moment.is_change else moment.record
            yield replace(moment, record=record, place=place, before=before, after=state)

    def _apply(self, held: Held, moment: Moment) -> Held:
        record, hint = moment.record, (moment.target, moment.record)
        if moment.is_change:
            if not self.source.is_change_log:
                record = record._replace(
                    dropped=held.record.dropped.union(held.record.values).difference(record.values)
                )
            return Held(record, moment.hints if moment.kind == "start" else held.hints)
        if moment.kind == "hint":
            return Held(held.record, (*held.hints, hint))
        if moment.kind == "hint deleted" and hint in held.hints:
            at = held.hints.index(hint)
            return Held(held.record, held.hints[:at] + held.hints[at + 1 :])
        return held

    def find_state(self, at_ns: int) -> Mapping[str, Held]:
        return next((each.after for each in self.moments[::-1] if each.at_ns <= at_ns), dict[str, Held]())

    def has_all_steps(self, nodes: Iterable[str], begin_ns: int, end_ns: int) -> bool:
        """Whether the lanes show all that these nodes have done in a period."""
        own = {*nodes}
        gaps = (node in own and a <= end_ns and begin_ns <= b for node, a, b in self.source.gaps)
        return self.source.is_change_log and not any(gaps)

    @cached_property
    def first_records(self) -> dict[Any, tuple[Moment, Version]]:
        """The first moment with each value, and its version."""

        def rank(moment: Moment) -> tuple[bool, int]:
            # With inexact times, a receiver may seem to come before the coordinator.
            return moment.kind == "message", moment.at_ns + moment.error_ns * (1 if moment.sender else -1)

        found: dict[Any, tuple[Moment, Version]] = {}
        for moment in sorted(self.moments, key=rank):
            for version in moment.record.versions:
                if version.name != TOMBSTONE:
                    found.setdefault(version.name, (moment, version))
        return found

    def find_dot(self, value: Any) -> Dot | None:
        return self.first_records[value][1].dot if value in self.first_records else None

    def write_clock(self, record: Record) -> str:
        """Returns a vector clock, as in `{a:2 b:1}`. Actors get letters in order of time, unless they are too many."""
        entries = [*map(self.write_dot, record.clock[: 10 * ENTRIES_MAX])]
        entries.sort(key=lambda each: (each.index(":"), each))
        return (
            f"{{{' '.join(entries[:ENTRIES_MAX])}{' …' if entries[ENTRIES_MAX:] else ''}}}" if entries else ""
        )

    def write_dot(self, dot: Dot) -> str:
        high, low = divmod(len(self._letters), len(ascii_lowercase))
        return f"{self._letters.setdefault(dot[0], ascii_lowercase[low] * (high + 1))}:{dot[1]}"


class Trail:
    """Follows the write of a subject through the lanes."""

    def __init__(self, lanes: Lanes, subject: Subject) -> None:
        self.lanes, self.subject, self.graph = lanes, subject, subject.graph
        self.moments = [each for each in lanes.moments if each.at_ns <= subject.end_ns]
        self.first_record, self.version = lanes.first_records.get(subject.value, (None, None))
        self.has = cache(self._has)

    def _has(self, record: Record) -> bool:
        """Whether a record has the write, or a later one that may replace it."""
        write, graph, value = self.subject.write, self.graph, self.subject.value
        if write is None or not (record.versions or record.dropped):
            return False
        if value in record.values:
            return True
        if not self.lanes.keeps_siblings:
            return self._wins(record)
        if write.f == "delete":
            return self.subject.old not in record.values and self.covers(record, self.subject.old)
        is_removed = may_be_removed(graph, value) and self.covers(record, value)
        return is_removed or bool(graph.descent.find_replaced([value], record.values))

    def _wins(self, record: Record) -> bool:
        """Whether a record without siblings is not certainly older than the write, and has no earlier timestamp."""
        write = self.subject.write
        assert write is not None
        if not self.lanes.source.is_change_log:  # neither timestamps nor tombstones are visible
            rivals = [self.graph.puts[each] for each in record.values if each in self.graph.puts]
            return any(each.end > write.index for each in (rivals if record.values else self.graph.deletes))
        newest = record.versions[0]
        is_deleted = newest.name == TOMBSTONE
        rival = self.version or self.lanes.first_records.get(self.subject.old, (None, None))[1]
        if rival is None or (newest.wall_ns < rival.wall_ns and not (is_deleted and write.f == "delete")):
            return False
        put = self.graph.puts.get(newest.name)
        return is_deleted or (put is not None and put.end > write.index and newest != rival)

    def covers(self, record: Record, value: Any) -> bool:
        """Whether a record knows of a value: its vector clock covers the value's dot, or it has dropped the value."""
        if dot := self.lanes.find_dot(value):
            return any(actor == dot[0] and counter >= dot[1] for actor, counter in record.clock)
        return value in record.dropped

    def find_copy(self, held: Held) -> Copy | None:
        if self.has(held.record):
            return "record"
        return "hint" if any(self.has(hint) for _, hint in held.hints[::-1]) else None

    def list_copies(self, state: Mapping[str, Held]) -> dict[str, Copy]:
        return {node: copy for node, held in sorted(state.items()) if (copy := self.find_copy(held))}

    def is_gain(self, moment: Moment) -> bool:
        """Whether this step gives the node the write: in its record, or in its first hint with the write for some target."""
        if moment.kind == "hint":
            return self.has(moment.record) and not self.is_hinted(moment.was, moment.target)
        return self.has(moment.now.record) and not self.has(moment.was.record)

    def is_loss(self, moment: Moment) -> bool:
        """Whether this step takes the write from the node: from its record, or from its last hint with the write for some target."""
        was, now = moment.was, moment.now
        if self.is_early(moment):
            return False
        if self.has(was.record) and not self.has(now.record):
            # A truncated clock cannot show that a delete has covered the value.
            return not (now.record.is_truncated and may_be_removed(self.graph, self.subject.value))
        if moment.kind not in ("hint deleted", "start"):
            return False
        targets = {target for target, _ in was.hints}
        return any(self.is_hinted(was, target) and not self.is_hinted(now, target) for target in targets)

    def is_early(self, moment: Moment) -> bool:
        """Whether a moment precedes the write. Its record may still seem to have it, such as that of a put without an answer."""
        write = self.subject.write
        return write is not None and moment.latest_ns < write.invoke.time

    def is_hinted(self, held: Held, target: str) -> bool:
        return any(each == target and self.has(hint) for each, hint in held.hints[::-1])

    @cached_property
    def has_moved(self) -> bool:
        """Whether the primary replicas may have changed in this run."""
        views = ({*each.primaries} for each in self.moments if each.primaries)
        is_planned = "membership" in self.lanes.history.header.families
        return is_planned or any(each != {*self.lanes.primaries} for each in views)

    def write_record(self, record: Record) -> str:
        """Returns a record in words, as in `the values 149, 51 (clock {a:1 b:1})`."""
        values, clock = self.write_values(record), self.lanes.write_clock(record)
        if any(each.name != TOMBSTONE for each in record.versions):
            values = f"the value{'s' if record.versions[1:] else ''} {values}"
        return f"{values} (clock {clock})" if clock else values

    def write_values(self, record: Record) -> str:
        names = [each.name for each in record.versions]
        if len(names) > VALUES_MAX:
            names = self.subject.sort(names)
        return join_items([plain(each, 20) for each in names], VALUES_MAX) or "nothing"
