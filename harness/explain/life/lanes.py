"""Replays the recorded steps of one key, to compute what each node held at each moment. A node's timeline is its lane."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, cached_property
from string import ascii_lowercase
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.registers.overwrites import order_of
from sunder.harness.common.wording import join_items, plain
from sunder.harness.databases.dynamo.backlog import PREFIX
from sunder.harness.explain.life.picture import Copy
from sunder.harness.explain.life.subject import Subject, may_be_removed
from sunder.history.capture import Event
from sunder.history.history import NEVER, History
from sunder.store import steps, versions
from sunder.store.steps import AnyStep, Changed, Counted, HintDropped, HintStored, Replied, Started, Violated
from sunder.store.versions import EMPTY, Record, Version
from sunder.timeline.observations import find_primaries
from sunder.workloads.body import id_of

MOMENTS_MAX, HINTS_MAX, NODES_MAX = 30_000, 500, 12
"""The replay stops after MOMENTS_MAX steps, or when a node has over HINTS_MAX hints for the key. It covers NODES_MAX nodes."""
VALUES_MAX, ENTRIES_MAX = 4, 6

_ID = re.compile(rb'{"id":(\d{1,18})[,}]')


class Held(NamedTuple):
    """What one node stores for a key: its own record, and its hints as pairs of target node and record."""

    record: Record = EMPTY
    hints: tuple[tuple[str, Record], ...] = ()


@dataclass(frozen=True, eq=False)
class Moment:
    """One step of a node, with what all nodes held before and after it.

    `place` is the index of the step's event. `before` and `after` omit the nodes whose state is unknown.
    """

    place: int
    at_ns: int
    node: str
    step: AnyStep
    record: Record
    before: Mapping[str, Held]
    after: Mapping[str, Held]

    @property
    def was(self) -> Held:
        return self.before.get(self.node, Held())

    @property
    def now(self) -> Held:
        return self.after.get(self.node, Held())


def list_steps(events: Sequence[Event], part: bytes = b"") -> Iterator[tuple[int, Event, AnyStep]]:
    """Yields the steps whose encoding contains `part`, and all `Started` steps. Skips steps that cannot be decoded."""
    for place, event in enumerate(events):
        if event.kind == "step" and (part in event.content or event.content[2:9] == b"Started"):
            with suppress(msgspec.DecodeError, RecursionError, ValueError):
                yield place, event, steps.decode(event.content)


def decode(encoded: bytes) -> Record:
    """Decodes a record. Returns the empty record if the bytes are empty or damaged."""
    try:
        return versions.decode(encoded) if encoded else EMPTY
    except msgspec.DecodeError, RecursionError:
        return EMPTY


def name_version(version: Version) -> int | str:
    """Returns the id of a version's value, or "tombstone". Real nodes report only the first bytes of a value."""
    if version.deleted:
        return "tombstone"
    return int(found[1]) if (found := _ID.match(version.body)) else id_of(version.body)


def list_values(record: Record) -> list[int | str]:
    return [name_version(each) for each in record.versions if not each.deleted]


class Lanes:
    """The moments of one key, in order."""

    def __init__(self, history: History, key: Any, events: Sequence[Event], *, is_exact: bool) -> None:
        self.is_exact = is_exact
        """False if the steps come from polls of real nodes, and not from a capture."""
        self.history, self.events = history, events
        self.key = f"{PREFIX}{key}".encode(errors="replace")
        self.is_lww = history.once(order_of).startswith("lww")
        self.token_ranges = 0
        self.known_ns = NEVER
        """The time until which the moments are complete."""
        self.moments = [*self._replay()]
        counted = (each.step.primaries for each in self.moments[::-1] if isinstance(each.step, Counted))
        primaries = find_primaries(history).get(key) or next(counted, ())
        self.primaries = [node for node in history.header.nodes[:NODES_MAX] if node in primaries]
        actors = dict.fromkeys(version.actor for each in self.moments for version in each.record.versions)
        self._letters = (
            dict(zip(actors, ascii_lowercase, strict=False)) if len(actors) <= len(ascii_lowercase) else {}
        )

    def _replay(self) -> Iterator[Moment]:
        state, count, nodes = dict[str, Held](), 0, self.history.header.nodes[:NODES_MAX]
        for place, event, step in list_steps(self.events, self.key):
            if event.node not in nodes or isinstance(step, Violated):
                continue
            if isinstance(step, Started):
                self.token_ranges = step.token_ranges
                # A restart of a node without a known state means that the capture has lost its beginning.
                if event.node not in state and event.at_ns >= 0:
                    continue
            elif step.key != self.key:
                continue
            held, record = self._apply(state.get(event.node, Held()), step)
            if (count := count + 1) > MOMENTS_MAX or len(held.hints) > HINTS_MAX:
                self.known_ns = event.at_ns
                return
            is_known = event.node in state or isinstance(step, Started | Changed)
            before, state = state, {**state, event.node: held} if is_known else state
            yield Moment(place, event.at_ns, event.node, step, record, before, state)

    def _apply(self, held: Held, step: AnyStep) -> tuple[Held, Record]:
        """Returns what a node has after a step, and the record of the step."""
        if isinstance(step, Started):
            record = decode(step.records[self.key]) if self.key in step.records else held.record
            hints = tuple((target, decode(hint)) for target, key, hint in step.hints if key == self.key)
            return Held(record, hints), record
        assert not isinstance(step, Violated), step
        record = step.record if isinstance(step, Replied) else decode(step.record)
        if isinstance(step, Changed):
            return Held(record, held.hints), record
        if isinstance(step, HintStored):
            return Held(held.record, (*held.hints, (step.target, record))), record
        if isinstance(step, HintDropped) and (step.target, record) in held.hints:
            at = held.hints.index((step.target, record))
            return Held(held.record, held.hints[:at] + held.hints[at + 1 :]), record
        return held, record

    def find_state(self, at_ns: int) -> Mapping[str, Held]:
        return next((each.after for each in self.moments[::-1] if each.at_ns <= at_ns), dict[str, Held]())

    @cached_property
    def first_records(self) -> dict[Any, tuple[Moment, Version]]:
        """The first moment with each value, and its version."""
        found: dict[Any, tuple[Moment, Version]] = {}
        for moment in self.moments:
            for version in moment.record.versions:
                if not version.deleted:
                    found.setdefault(name_version(version), (moment, version))
        return found

    def write_clock(self, record: Record) -> str:
        """Returns a vector clock, as in `{a:2 b:1}`. Actors get letters in order of time, unless they are too many."""
        entries = [self.write_dot(actor, counter) for actor, counter, _ in record.clock[: 10 * ENTRIES_MAX]]
        entries.sort(key=lambda each: (each.index(":"), each))
        return (
            f"{{{' '.join(entries[:ENTRIES_MAX])}{' …' if entries[ENTRIES_MAX:] else ''}}}" if entries else ""
        )

    def write_dot(self, actor: int, counter: int) -> str:
        high, low = divmod(len(self._letters), len(ascii_lowercase))
        return f"{self._letters.setdefault(actor, ascii_lowercase[low] * (high + 1))}:{counter}"


class Trail:
    """Follows the write of a subject through the lanes."""

    def __init__(self, lanes: Lanes, subject: Subject) -> None:
        self.lanes, self.subject, self.graph = lanes, subject, subject.graph
        self.moments = [each for each in lanes.moments if each.at_ns <= subject.end_ns]
        self.first_record, self.version = lanes.first_records.get(subject.value, (None, None))
        self.has = cache(self._has)

    def _has(self, record: Record) -> bool:
        """Whether a record has the write, or a later one that may replace it."""
        write, graph, values = self.subject.write, self.graph, list_values(record)
        if write is None or not record.versions:
            return False
        if self.subject.value in values:
            return True
        if self.lanes.is_lww:
            return self._wins(record)
        if write.f == "delete":
            return self.subject.old not in values and self.covers(record, self.subject.old)
        is_removed = may_be_removed(graph, self.subject.value) and self.covers(record, self.subject.value)
        return is_removed or bool(graph.descent.find_replaced([self.subject.value], values))

    def _wins(self, record: Record) -> bool:
        """Whether a record of the mode `lww` has a later timestamp than the write, and is not certainly older."""
        write, [newest, *_] = self.subject.write, record.versions
        assert write is not None
        rival = self.version or self.lanes.first_records.get(self.subject.old, (None, None))[1]
        if rival is None or (newest.wall_ns < rival.wall_ns and not (newest.deleted and write.f == "delete")):
            return False
        put = self.graph.puts.get(name_version(newest))
        return newest.deleted or (put is not None and put.end > write.index and newest != rival)

    def covers(self, record: Record, value: Any) -> bool:
        """Whether the vector clock of a record covers the dot of a value."""
        _, version = self.lanes.first_records.get(value, (None, None))
        return (
            version is not None and versions.counters(record.clock).get(version.actor, 0) >= version.counter
        )

    def find_copy(self, held: Held) -> Copy | None:
        if self.has(held.record):
            return "record"
        return "hint" if any(self.has(hint) for _, hint in held.hints[::-1]) else None

    def list_copies(self, state: Mapping[str, Held]) -> dict[str, Copy]:
        return {node: copy for node, held in sorted(state.items()) if (copy := self.find_copy(held))}

    def is_gain(self, moment: Moment) -> bool:
        """Whether this step gives the node the write: in its record, or in its first hint with the write for some target."""
        if isinstance(step := moment.step, HintStored):
            return self.has(moment.record) and not self.is_hinted(moment.was, step.target)
        return self.has(moment.now.record) and not self.has(moment.was.record)

    def is_loss(self, moment: Moment) -> bool:
        """Whether this step takes the write from the node: from its record, or from its last hint with the write for some target."""
        was, now = moment.was, moment.now
        if self.has(was.record) and not self.has(now.record):
            # A truncated clock cannot show that a delete has covered the value.
            return not (now.record.truncated and may_be_removed(self.graph, self.subject.value))
        if not isinstance(moment.step, HintDropped | Started):
            return False
        targets = {target for target, _ in was.hints}
        return any(self.is_hinted(was, target) and not self.is_hinted(now, target) for target in targets)

    def is_hinted(self, held: Held, target: str) -> bool:
        return any(each == target and self.has(hint) for each, hint in held.hints[::-1])

    def write_record(self, record: Record) -> str:
        return f"{self.write_values(record)} {self.lanes.write_clock(record)}".rstrip()

    def write_values(self, record: Record) -> str:
        names = [name_version(each) for each in record.versions]
        if len(names) > VALUES_MAX:
            names.sort(key=lambda each: each not in (self.subject.value, self.subject.old))
        return join_items([plain(each, 20) for each in names], VALUES_MAX) or "nothing"


def describe_cause(moment: Moment, *, is_exact: bool) -> str:
    """Says why a node has changed a record or stored a hint, as in `after Write from n3 (handoff)`."""
    step = moment.step
    if isinstance(step, Started):
        return "after recovery from its log"
    if not isinstance(step, Changed | HintStored):
        return ""
    cause = step.cause if isinstance(step, Changed) else "write"
    purpose = {"hint": "handoff", "read": "read repair", "removal": "the reaper", "write": "", None: ""}.get(
        cause, cause
    )
    if not moment.record.versions and cause == "transfer":
        return ""
    if step.source is not None:
        return f"after {plain(step.source[0], 20)} from {plain(step.source[1], 20)}{f' ({purpose})' if purpose else ''}"
    if purpose:
        return f"by {purpose}"
    if not (isinstance(step, Changed) and cause):
        return ""
    return "as the coordinator" if is_exact else "after a write"
