"""Finds a confirmation that came too early, or an acknowledgement with too few copies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice

from sunder.harness.common.wording import clock
from sunder.harness.explain.life import disks, repairs
from sunder.harness.explain.life.lanes import Held, Trail, decode
from sunder.harness.explain.life.repairs import Mistake
from sunder.history.history import NEVER, Operation
from sunder.history.values import as_mapping
from sunder.store import messages
from sunder.store.steps import Changed, Counted, HintStored, Replied

GAINS_MAX = 12
REPLY_NS = 50_000_000
"""An invariant is checked when a node replies, and the client gets the reply within this time."""


def find_early_confirmation(trail: Trail) -> Iterator[Mistake]:
    lanes, name = trail.lanes, trail.subject.name
    gains = (e for e in trail.moments if isinstance(e.step, Changed | HintStored) and trail.is_gain(e))
    if not (first := [*islice(gains, GAINS_MAX)]):
        return
    everything = range(first[0].place, len(lanes.events))
    writes = {
        (each.event.node, each.event.target, each.message.id): each.message
        for each in repairs.list_messages(lanes.events, everything, lanes.key)
        if isinstance(each.message, messages.Write) and repairs.carries(trail, each.message)
    }
    if trail.subject.value:
        yield from _find_false_confirmation(trail, writes, everything)
    for gain in first:
        saved, target = disks.follow_saving(lanes, gain), getattr(gain.step, "target", "")
        if not target and any(e.node == gain.node and e.place < gain.place for e in first):
            continue  # an earlier copy may be durable
        until_ns = min(saved.synced_ns, trail.subject.end_ns + 1, gain.at_ns + 1_000_000_000)
        places = range(
            gain.place, next((at for at in everything if lanes.events[at].at_ns >= until_ns), everything.stop)
        )
        what = f"its hint with {name}" if target else name
        if saved.write is None:
            fate = "This process never wrote it to a file"
        else:
            file = lanes.events[saved.write].target
            fate = (
                f"Its sync of {file} ended only at {clock(saved.synced_ns)}"
                if saved.sync
                else f"This process never synced {file} after writing it"
            )
        for place, event, message in repairs.list_messages(lanes.events, places):
            write = isinstance(message, messages.WriteDone) and writes.get(
                (event.target, event.node, message.id)
            )
            if write and (event.node, write.hint_for) == (gain.node, target):
                said = f"{gain.node} confirmed {what} to {event.target} at {clock(event.at_ns)}, before it was durable. {fate}."
                yield Mistake([said], place, "not durable yet", {place: f"sends WriteDone to {event.target}"})
        for each in trail.moments:
            is_own = each.place in places and each.node == gain.node and each.record == gain.record
            is_counted = isinstance(each.step, Counted) and gain.node in each.step.confirmed
            if is_own and is_counted and gain is first[0]:
                said = f"{gain.node} counted its own copy of {name} at {clock(each.at_ns)}, before it was durable. {fate}."
                yield Mistake([said], each.place, "its own copy is not durable yet")


def _find_false_confirmation(
    trail: Trail, writes: Mapping[tuple[str, str, int], messages.Write], places: range
) -> Iterator[Mistake]:
    """Finds a node that confirmed a `Write` without storing it. The keys of `writes` are (sender, receiver, message id)."""
    gained = {each.node: each.place for each in trail.lanes.moments[::-1] if trail.is_gain(each)}
    for place, event, message in repairs.list_messages(trail.lanes.events, places):
        write = isinstance(message, messages.WriteDone) and writes.get((event.target, event.node, message.id))
        if write and place < gained.get(event.node, NEVER) and event.at_ns <= trail.subject.end_ns:
            held = trail.lanes.find_state(event.at_ns).get(event.node, Held()).record
            said = f"{event.node} confirmed a Write with {trail.subject.name} to {event.target} at {clock(event.at_ns)}"
            said += f", but did not store it. It still held {trail.write_record(held)}"
            said += f", and the message had {trail.write_record(decode(write.record))}."
            yield Mistake([said], place, "has not stored it", {place: f"sends WriteDone to {event.target}"})


def find_weak_acknowledgement(trail: Trail) -> Iterator[Mistake]:
    write, first_record, name = trail.subject.write, trail.first_record, trail.subject.name
    if write is None or write.type != "ok" or write.end_ns > trail.subject.end_ns + REPLY_NS:
        return
    if write.f == "delete":
        during = (e for e in trail.moments if e.at_ns >= write.invoke.time and trail.has(e.record))
        first_record = next(during, None) if len(trail.graph.deletes) == 1 else None
    if first_record is None:
        return
    own = [
        e
        for e in trail.lanes.moments
        if e.node == first_record.node and e.record == first_record.record and e.at_ns <= write.end_ns
    ]
    counted = next((each for each in own if isinstance(each.step, Counted)), None)
    if counted is None or not isinstance(step := counted.step, Counted):
        last = next((e for e in own if isinstance(e.step, Replied) and e.step.is_write), first_record)
        said = f"The client of {name} got its acknowledgement at {clock(write.end_ns)}"
        said += f", although its coordinator {first_record.node} had not counted a quorum."
        yield Mistake([said], last.place, "no quorum has confirmed it")
        return
    w, pw = find_quorum(trail, write, "w") or step.needed, find_quorum(trail, write, "pw")
    confirmed = sorted(step.confirmed)
    said = f"{first_record.node} found a quorum for {name} at {clock(counted.at_ns)}, with confirmations from {', '.join(confirmed)}"
    had = {each.node for each in trail.lanes.moments if each.place < counted.place and trail.is_gain(each)}
    if without := [node for node in confirmed if node not in had and node in counted.before]:
        yield Mistake(
            [f"{said}. But {without[0]} had not stored it."], counted.place, f"{without[0]} lacks it"
        )
    elif len(confirmed) < w:
        own_w = "" if step.needed == w else f", and the coordinator used W={step.needed}"
        yield Mistake(
            [f"{said} only. The client was promised W={w}{own_w}."], counted.place, f"too few for W={w}"
        )
    elif len({*confirmed} & {*step.primaries}) < pw:
        said += (
            f". The primary replicas are {', '.join(step.primaries)}, and the client was promised PW={pw}."
        )
        yield Mistake([said], counted.place, f"too few for PW={pw}")


def find_quorum(trail: Trail, op: Operation, name: str) -> int:
    """Returns the R, W or PW that a client has asked for. 0 if that is unknown."""
    history = trail.lanes.history
    defaults = [as_mapping(each.value) for each in history.select_observations("quorums")]
    defaults += [
        as_mapping(history.header.guarantees.get("durability")),
        as_mapping(history.header.config.get("options")),
    ]
    return next((n for each in (op.invoke.meta, *defaults) if isinstance(n := each.get(name), int)), 0)


def has_moved(trail: Trail) -> bool:
    """Whether the primary replicas may have changed in this run."""
    return "membership" in trail.lanes.history.header.families or any(
        isinstance(each.step, Counted) and {*each.step.primaries} != {*trail.lanes.primaries}
        for each in trail.moments
    )
