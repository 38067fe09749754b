"""Finds a node that has confirmed a write although it had not stored it, or before it was durable."""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from itertools import islice

from sunder.harness.common.wording import clock
from sunder.harness.explain.life import saving
from sunder.harness.explain.life.dynamo.captured_messages import carries, list_messages
from sunder.harness.explain.life.dynamo.change_log import decode, encode_key
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.replica_lanes import Held, Moment, Trail
from sunder.history.generator import SECOND
from sunder.history.history import NEVER
from sunder.store import messages

Writes = Mapping[tuple[str, str, int], messages.Write]
"""The messages with the followed write, by sender, receiver and id."""


def find_early_confirmation(trail: Trail) -> Iterator[Mistake]:
    events = trail.lanes.events
    gains = (each for each in trail.moments if each.stored and trail.is_gain(each))
    if trail.lanes.source.name != "steps" or not (first := [*islice(gains, saving.GAINS_MAX)]):
        return
    everything = range(first[0].event or 0, len(events))
    writes = {
        (each.event.node, each.event.target, each.message.id): each.message
        for each in list_messages(events, everything, encode_key(trail.graph.key))
        if isinstance(each.message, messages.Write) and carries(trail, each.message)
    }
    if trail.subject.value:
        yield from _find_false_confirmation(trail, writes, everything)
    for gain in first:
        # If the node had the write earlier, that copy may be durable.
        if gain.target or not any(each.node == gain.node and each.place < gain.place for each in first):
            yield from _find_unsynced_confirmation(trail, writes, gain, is_first=gain is first[0])


def _find_unsynced_confirmation(
    trail: Trail, writes: Writes, gain: Moment, *, is_first: bool
) -> Iterator[Mistake]:
    events, name, saved = trail.lanes.events, trail.subject.name, saving.follow(trail.lanes, gain)
    until_ns = min(saved.synced_ns, trail.subject.end_ns + 1, gain.at_ns + SECOND)
    places = range(gain.event or 0, bisect_left(events, until_ns, key=lambda each: each.at_ns))
    if saved.write is None:
        fate = "This process never wrote it to a file"
    elif saved.sync is None:
        fate = f"This process never synced {events[saved.write].target} after writing it"
    else:
        fate = f"Its sync of {events[saved.write].target} ended only at {clock(saved.synced_ns)}"
    for place, event, message in list_messages(events, places):
        write = isinstance(message, messages.WriteDone) and writes.get((event.target, event.node, message.id))
        if write and (event.node, write.hint_for) == (gain.node, gain.target):
            what = f"its hint with {name}" if gain.target else name
            said = f"{gain.node} confirmed {what} to {event.target} at {clock(event.at_ns)}, before it was durable. {fate}."
            yield Mistake([said], place, "not durable yet", {place: f"sends WriteDone to {event.target}"})
    for each in trail.moments if is_first else ():
        is_own = each.node == gain.node and each.record == gain.record
        if is_own and (each.event or 0) in places and gain.node in each.confirmed:
            said = f"{gain.node} counted its own copy of {name} at {clock(each.at_ns)}, before it was durable. {fate}."
            yield Mistake([said], each, "its own copy is not durable yet")


def _find_false_confirmation(trail: Trail, writes: Writes, places: range) -> Iterator[Mistake]:
    gained = {each.node: each.event or 0 for each in trail.lanes.moments[::-1] if trail.is_gain(each)}
    for place, event, message in list_messages(trail.lanes.events, places):
        write = isinstance(message, messages.WriteDone) and writes.get((event.target, event.node, message.id))
        if write and place < gained.get(event.node, NEVER) and event.at_ns <= trail.subject.end_ns:
            held = trail.lanes.find_state(event.at_ns).get(event.node, Held()).record
            said = f"{event.node} confirmed a Write with {trail.subject.name} to {event.target} at {clock(event.at_ns)}"
            said += f", but did not store it. It still held {trail.write_record(held)}"
            said += f", and the message had {trail.write_record(decode(write.record))}."
            yield Mistake([said], place, "has not stored it", {place: f"sends WriteDone to {event.target}"})
