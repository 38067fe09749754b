"""Turns what real nodes have said about their latest changes (store/changes.py) into the steps of one key."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from sunder.history.capture import Event
from sunder.store import steps, versions
from sunder.store.changes import Report, State
from sunder.store.versions import EMPTY, Record

_decode = msgspec.json.Decoder(Report).decode


def list_changes(polls: Sequence[Event], key: str) -> list[Event]:
    """Returns the changes of a key as step events, in order of time.

    The content of each poll is a `Report`. Its `size` says how many nanoseconds back the poll asked for changes.
    """
    nodes = {each.node for each in polls}
    found = (step for node in sorted(nodes) for step in _follow([e for e in polls if e.node == node], key))
    return sorted(found, key=lambda each: each.at_ns)


def _follow(polls: Sequence[Event], key: str) -> Iterator[Event]:
    """Yields the changes in one node's polls. Polls overlap, so it skips each one up to the record that ended the previous poll."""
    held: Record | None = None
    polled_ns = changed_ns = 0
    for poll in polls:
        try:
            report = _decode(poll.content)
        except msgspec.DecodeError, ValueError:
            continue
        # If the poll asks further back than the node remembers changes, the node lists all its records. It then has no
        # record for a key that it does not list.
        is_complete = report.age_ns < poll.size
        states = report.states.get(key) or ([State(report.age_ns, None, EMPTY)] if is_complete else [])
        known = (
            at + 1
            for at, each in enumerate(states)
            if each.record == held and (at == 0 or poll.at_ns - each.age_ns <= polled_ns)
        )
        for each in states[max(known, default=0) :]:
            if each.record != held:
                held, changed_ns = each.record, max(changed_ns, poll.at_ns - each.age_ns)
                step = steps.Changed(key.encode(errors="replace"), versions.encode(held), each.cause)
                yield Event(changed_ns, "step", poll.node, "", steps.encode(step))
        polled_ns = poll.done_ns or poll.at_ns
