"""Finds the other replicas that may have gone wrong before the first wrong record that sunder has seen.

A wrong record spreads, because the other replicas rightly merge it. So that record may be a copy. Polls and replica
reads have inexact times. And without a change log, clocks are invisible: a record with the right values and a wrong clock
looks right, until another replica merges it.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from sunder.harness.common.wording import clock, plain
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.restarts import find_crash
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.explain.values import Pattern


class Suspect(NamedTuple):
    node: str
    since_ns: int
    reason: str
    """Continues a sentence that begins with the node."""
    moment: Moment | None = None


def list_suspects(trail: Trail, wrong: Sequence[Moment], faults: Sequence[FaultSpan]) -> Iterator[Suspect]:
    """`wrong` has the first wrong moment of each node that has not merely copied it from a known sender, in order."""
    first, *later = wrong
    for each in (each for each in later if each.may_precede(first)):
        said = f"was found wrong at {clock(each.at_ns)}, and may have been so earlier"
        yield Suspect(each.node, each.earliest_ns, said, each)
    if trail.lanes.source.is_change_log:
        return
    yield from _find_coordinators(trail, first, later)
    if trail.subject.value is not None and not find_crash(faults, first):
        yield from _find_senders(trail, first)
    yield from (
        _find_false_covers(trail, first, faults) if trail.is_loss(first) else _find_short_clock(trail, first)
    )


def list_silent_changes(trail: Trail, loss: Moment) -> Iterator[Moment]:
    """Yields the disk writes in which another replica may have learned of the write, without keeping its value."""
    previous: dict[str, bytes] = {}
    own = [each for each in trail.moments[: loss.place] if each.stored and each.node != loss.node]
    had = {each.node: each.place for each in own if trail.has(each.record)}
    for each in own:
        is_silent = each.record.values == each.was.record.values and each.stored != previous.get(each.node)
        is_behind = trail.list_copies(each.before) and each.place > had.get(each.node, -1)
        if is_silent and is_behind and each.node in trail.lanes.primaries:
            yield each
        previous[each.node] = each.stored


def _find_coordinators(trail: Trail, first: Moment, later: Sequence[Moment]) -> Iterator[Suspect]:
    """If a wrong record is the first one with a new put, that put's coordinator may have sent it before writing it."""
    firsts = trail.lanes.first_records
    for value in first.record.values if first.event is not None else ():
        put = trail.graph.puts.get(value)
        if (
            put is None
            or firsts[value][0] is not first
            or put.node == first.node
            or trail.lanes.source.logs_first
        ):
            continue
        for each in later:
            own = (e for e in trail.moments if e.node == each.node and value in e.record.values)
            if each is next(own, None) and each.at_ns <= put.end_ns:
                said = f"may have coordinated put {plain(value, 20)}, and wrote a wrong record with it at {clock(each.at_ns)}"
                yield Suspect(each.node, put.invoke.time, said, each)


def _find_senders(trail: Trail, loss: Moment) -> Iterator[Suspect]:
    """If a replica loses the write to a value from nodes that have both, their message may have lacked the write."""
    gained = {*loss.record.values} - {*loss.was.record.values}
    senders = {node: held for node, held in loss.before.items() if gained & {*held.record.values}}
    if (
        loss.event is None
        or not trail.is_loss(loss)
        or not all(trail.has(e.record) for e in senders.values())
    ):
        return
    since = [each for each in trail.moments[: loss.place] if gained & {*each.record.values}]
    pattern = Pattern(trail.graph.key, [trail.subject.value])
    for first in since[:1]:
        between = (trail.lanes.events[at] for at in range(first.event or loss.event, loss.event))
        if not any(e.is_message and e.target == loss.node and pattern.may_match(e.content) for e in between):
            said = f"had both {plain(sorted(gained, key=str), 40)} and {trail.subject.name}, but may not have sent the latter"
            yield from (Suspect(node, first.at_ns, said) for node in senders)


def _find_false_covers(trail: Trail, loss: Moment, faults: Sequence[FaultSpan]) -> Iterator[Suspect]:
    """Finds the replicas whose clock may cover the write, although they lack its value."""
    name, taken = trail.subject.name, {*loss.record.values}
    for each in (each for each in list_silent_changes(trail, loss) if taken >= {*each.record.values}):
        yield Suspect(
            each.node, each.at_ns, f"wrote its record again at {clock(each.at_ns)}, without {name}", each
        )
    others = [node for node in trail.lanes.primaries if node != loss.node]
    for each in (e for e in trail.moments[: loss.place] if e.node in others and trail.is_loss(e)):
        if (crash := find_crash(faults, each)) and taken >= {*each.record.values}:
            yield Suspect(each.node, crash.start_ns, f"had lost {name} in `{crash.label}`", each)
    for node in others if trail.lanes.source.name == "replica reads" else ():
        seen = [each for each in trail.moments if each.node == node and each.earliest_ns < loss.at_ns]
        if not any(trail.has(each.record) for each in seen):
            said = f"was never seen with {name}, and may have got and dropped it between two reads"
            yield Suspect(node, 0, said, seen[-1] if seen else None)


def _find_short_clock(trail: Trail, kept: Moment) -> Iterator[Suspect]:
    """Finds the first record with the replacing write, if nothing shows that it has covered the old value."""
    subject, first = trail.subject, trail.first_record
    if (
        first is None
        or first.node == kept.node
        or first.place > kept.place
        or subject.old in (None, subject.value)
    ):
        return
    if not any(subject.old in each.record.dropped for each in trail.moments[: kept.place]):
        said = f"had {subject.name} first, perhaps with a clock that does not cover {subject.old}"
        yield Suspect(first.node, first.earliest_ns, said, first)
