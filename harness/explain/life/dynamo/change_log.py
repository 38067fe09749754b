"""Turns the steps of the built-in store (store/steps.py) into moments."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Any, assert_never

import msgspec

from sunder.harness.databases.dynamo.backlog import PREFIX
from sunder.harness.explain.life.replica_lanes import EMPTY, TOMBSTONE, Moment, Record, Version
from sunder.history.capture import Event
from sunder.history.history import Operation
from sunder.history.values import as_mapping
from sunder.store import steps, versions
from sunder.store.log import DROP, PUT
from sunder.store.replica import pack_payload
from sunder.store.steps import (
    AnyStep,
    Changed,
    Counted,
    HintDropped,
    HintStored,
    Merged,
    Replied,
    Started,
    Violated,
)
from sunder.workloads.body import id_of

CAUSES = {"hint": "handoff", "read": "read repair", "removal": "the reaper"}

_ID = re.compile(rb'{"id":(\d{1,18})[,}]')
"""Real nodes report only the first bytes of a value."""


def encode_key(key: Any) -> bytes:
    return f"{PREFIX}{key}".encode(errors="replace")


def list_steps(events: Sequence[Event], part: bytes = b"") -> Iterator[tuple[int, Event, AnyStep]]:
    """Yields the steps whose encoding contains `part`, and all `Started` steps. Skips steps that cannot be decoded."""
    for at, event in enumerate(events):
        if event.kind == "step" and (part in event.content or event.content[2:9] == b"Started"):
            with suppress(msgspec.DecodeError, RecursionError, ValueError):
                yield at, event, steps.decode(event.content)


def list_moments(events: Sequence[Event], key: bytes) -> Iterator[Moment]:
    """Yields the moments of a key in the capture of a simulated run."""
    held: dict[str, Record] = {}
    for at, event, step in list_steps(events, key):
        if isinstance(step, Started):
            # A restart of a node without a known state means that the capture has lost its beginning.
            if event.node in held or key in step.records or event.at_ns < 0:
                if key in step.records or event.node not in held:
                    held[event.node] = decode(step.records.get(key, b""))
                hints = tuple((target, decode(hint)) for target, of, hint in step.hints if of == key)
                yield Moment(event.at_ns, event.node, "start", held[event.node], at, hints=hints)
        elif not isinstance(step, Violated) and step.key == key:
            yield (moment := replace(make_moment(event.at_ns, event.node, step), event=at))
            if moment.is_change:
                held[event.node] = moment.record


def make_moment(
    at_ns: int, node: str, step: Changed | HintStored | HintDropped | Counted | Merged | Replied
) -> Moment:
    if isinstance(step, Replied):
        return Moment(at_ns, node, "acknowledgement" if step.is_write else "response", convert(step.record))
    record = decode(step.record)
    message, sender = (step.source if isinstance(step, Changed | HintStored) else None) or ("", "")
    match step:
        case Changed(cause=None):
            return Moment(at_ns, node, "sighting", record)
        case Changed(cause=cause):
            stored = pack_payload(PUT, step.key, step.record) if step.record else pack_payload(DROP, step.key)
            why = CAUSES.get(str(cause), str(cause))
            return Moment(
                at_ns, node, "change", record, cause=why, message=message, sender=sender, stored=stored
            )
        case HintStored(target=target):
            stored = pack_payload(b"", target.encode(), step.key, step.record)
            return Moment(
                at_ns, node, "hint", record, message=message, sender=sender, target=target, stored=stored
            )
        case HintDropped():
            return Moment(at_ns, node, "hint deleted", record, target=step.target)
        case Counted(confirmed=confirmed, needed=needed, primaries=primaries):
            return Moment(
                at_ns, node, "quorum", record, confirmed=confirmed, needed=needed, primaries=primaries
            )
        case Merged():
            answers = {node: decode(each) for node, each in step.answers.items()}
            return Moment(at_ns, node, "merge", record, answers=answers, needed=step.needed)
        case _:
            assert_never(step)


@lru_cache(maxsize=64)
def decode(encoded: bytes) -> Record:
    """Returns the empty record if the bytes are empty or damaged."""
    try:
        return convert(versions.decode_once(encoded)) if encoded else EMPTY
    except msgspec.DecodeError, RecursionError:
        return EMPTY


def convert(record: versions.Record) -> Record:
    clock = tuple((actor, counter) for actor, counter, _ in record.clock)
    return Record(tuple(map(_convert_version, record.versions)), clock, record.truncated)


def _convert_version(version: versions.Version) -> Version:
    dot, body = (version.actor, version.counter), version.body
    if version.deleted:
        return Version(TOMBSTONE, dot, version.wall_ns)
    name = int(found[1]) if (found := _ID.match(body)) else id_of(body)
    return Version(name, dot, version.wall_ns, None if version.end is False else version.end, body)


def find_violation(events: Sequence[Event], proof: Sequence[Operation]) -> tuple[str, int] | None:
    """If the proof has a broken invariant, returns its kind and the event index of its `Violated` step."""
    for probe in (op for op in proof if op.f == "invariant"):
        if (kind := as_mapping(probe.value).get("kind")) == "low-horizon":
            continue  # the simulator checks this while a node claims something else
        for at, event, step in list_steps(events, b"Violated"):
            if isinstance(step, Violated) and step.kind == kind and event.at_ns == probe.invoke.time:
                return step.kind, at
    return None


def count_token_ranges(events: Sequence[Event]) -> int:
    starts = (step for _, _, step in list_steps(events, b"Started") if isinstance(step, Started))
    return next((each.token_ranges for each in starts), 0)


def list_differing_keys(events: Sequence[Event], end_ns: int) -> list[str]:
    """Returns the keys whose primary replicas differ, the one with the oldest last change first."""
    records: dict[bytes, dict[str, bytes]] = {}
    primaries: dict[bytes, Sequence[str]] = {}
    for _, event, step in list_steps(events):
        if event.at_ns > end_ns:
            break
        if isinstance(step, Counted):
            primaries[step.key] = step.primaries
        elif isinstance(step, Changed | Started):
            changed = step.records if isinstance(step, Started) else {step.key: step.record}
            for key, record in changed.items():
                records[key] = records.pop(key, {}) | {event.node: record}
    differing = (
        key
        for key, held in records.items()
        if len({held.get(node, b"") for node in primaries.get(key, held)}) > 1
    )
    return [key.decode(errors="replace").removeprefix(PREFIX) for key in differing]
