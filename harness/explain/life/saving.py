"""Follows one step of a change log to the files of its node."""

from collections.abc import Collection, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from sunder.harness.explain.life.files import Files, Span
from sunder.harness.explain.life.replica_lanes import Lanes, Moment, Trail
from sunder.harness.explain.life_picture import Copy
from sunder.harness.worlds.simulator.disk import DIRECTORY
from sunder.history.capture import Event
from sunder.history.history import NEVER

GAINS_MAX = 12

SYNCS_MIN = 10
"""After this many completed syncs, a change should be durable.

Only a few syncs can precede the sync of a new change: one that is in progress, and those for a new file or a merge.
"""


class Saved(NamedTuple):
    """The event indexes of the first file write that contains a record, and of the successful sync after it."""

    write: int | None = None
    sync: int | None = None
    synced_ns: int = NEVER


def follow(lanes: Lanes, moment: Moment) -> Saved:
    """Returns when the node's process wrote and synced the record that it got at this moment."""
    starts = (each for each in lanes.moments[moment.place :] if each.kind == "start")
    files = Files(lanes.events, partial(_locate, lanes.events, moment))
    for at, event in _list_own(lanes, moment, next((e for e in starts if e.node == moment.node), None)):
        files.apply(at)
        if files.copies and event.kind == "sync" and event.target == (first := files.copies[0]).path:
            return Saved(first.written, None if first.synced_ns == NEVER else at, first.synced_ns)
    return Saved(files.copies[0].written if files.copies else None)


def follow_to_restart(lanes: Lanes, moment: Moment, start: Moment) -> Files:
    files = Files(lanes.events, partial(_locate, lanes.events, moment))
    for at, _ in _list_own(lanes, moment, start):
        files.apply(at)
    return files


def list_durable_copies(trail: Trail, at_ns: int) -> dict[str, Copy]:
    """Without a capture, all copies count."""

    def is_durable(node: str) -> bool:
        gains = (e for e in trail.moments if e.node == node and e.at_ns <= at_ns and trail.is_gain(e))
        return any(
            each.kind == "start" or each.event is None or follow(trail.lanes, each).synced_ns <= at_ns
            for each in islice(gains, GAINS_MAX)
        )

    copies = trail.list_copies(trail.lanes.find_state(at_ns))
    return {node: copy for node, copy in copies.items() if is_durable(node)}


def find_unsynced_name(lanes: Lanes, start: Moment, paths: Collection[str], until_ns: int) -> int | None:
    """Returns the event that created the file, if `paths` has exactly one, and its directory was not synced by `until_ns`."""
    for at in range(start.event or 0)[::-1] if len(paths) == 1 else ():
        if (event := lanes.events[at]).node != start.node:
            continue
        if event.kind == "open" and event.target in paths:
            return at
        if event.kind == "sync" and event.target == DIRECTORY and (event.done_ns or NEVER) <= until_ns:
            break
    return None


def has_synced_later(lanes: Lanes, moment: Moment, start: Moment) -> bool:
    """Whether a node has completed so many syncs after a change that this change should be durable."""
    syncs = (e for _, e in _list_own(lanes, moment, start) if e.kind == "sync" and e.done_ns is not None)
    return sum(1 for _ in syncs) >= SYNCS_MIN


def _locate(events: Sequence[Event], moment: Moment, at: int, _has_copy: bool) -> dict[Span, bool]:
    write = events[at]
    if (start := write.content.find(moment.stored)) >= 0:
        return {(start, start + len(moment.stored)): True}
    return {(0, write.size): True} if write.size > len(write.content) else {}  # it may be in the rest


def _list_own(lanes: Lanes, begin: Moment, end: Moment | None) -> Iterator[tuple[int, Event]]:
    places = range(begin.event or 0, (end and end.event) or len(lanes.events))
    return ((at, lanes.events[at]) for at in places if lanes.events[at].node == begin.node)
