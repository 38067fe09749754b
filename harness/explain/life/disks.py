"""Follows a record through the files of a simulated node."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from sunder.harness.explain.life.lanes import Lanes, Moment
from sunder.harness.worlds.simulator.disk import DIRECTORY
from sunder.history.capture import Event
from sunder.history.history import NEVER
from sunder.store import versions
from sunder.store.log import DROP, PUT
from sunder.store.replica import pack_payload
from sunder.store.steps import HintStored, Started

SYNCS_MIN = 10
"""After this many completed syncs, a change should be durable.

Only a few syncs can precede the sync of a new change: one that is in progress, and those for a new file or a merge.
"""


class Saved(NamedTuple):
    """The event indexes of the first file write that contains a record, and of the first successful sync after it."""

    write: int | None = None
    sync: int | None = None
    synced_ns: int = NEVER


def follow_saving(lanes: Lanes, moment: Moment) -> Saved:
    """Returns when the node's process wrote and synced the record that it got at this moment."""
    events, write = lanes.events, None
    starts = (e.place for e in lanes.moments if isinstance(e.step, Started) and e.node == moment.node)
    end = next((each for each in starts if each > moment.place), len(events))
    wanted = _pack(lanes, moment)
    for at, event in _list_own(events, moment.node, range(moment.place, end)):
        if write is None and event.kind == "write" and _may_contain(event, wanted):
            write = at
        elif write is not None and event.kind == "sync" and event.target == events[write].target:
            return Saved(write) if event.done_ns is None else Saved(write, at, event.done_ns)
    return Saved(write)


def follow_files(lanes: Lanes, since: Moment, start: Moment) -> tuple[set[str], int | None]:
    """Follows the change made at `since` through a node's files, until the node restarts at `start`.

    Returns the files that may still contain the change. If there are none, also returns the event that destroyed its
    last copy.
    """
    files, wanted, destroyed = dict[str, int](), _pack(lanes, since), None
    for at, event in _list_own(lanes.events, start.node, range(since.place, start.place)):
        had_any = bool(files)
        if event.kind == "write" and _may_contain(event, wanted):
            files.setdefault(event.target, event.offset + max(0, event.content.find(wanted)))
        elif event.kind in ("unlink", "rename") or (
            event.kind == "truncate" and event.offset <= files.get(event.target, -1)
        ):
            files.pop(event.target, None)
            if (old := event.content.decode(errors="replace")) in files:
                files[event.target] = files.pop(old)
        destroyed = None if files else at if had_any else destroyed
    return {*files}, destroyed


def find_unsynced_name(
    events: Sequence[Event], start: Moment, files: Collection[str], until_ns: int
) -> int | None:
    """Returns the event that created the file, if `files` has exactly one, and its directory was not synced by `until_ns`."""
    for at, event in _list_own(events, start.node, range(start.place)[::-1]) if len(files) == 1 else ():
        if event.kind == "open" and event.target in files:
            return at
        if event.kind == "sync" and event.target == DIRECTORY and (event.done_ns or NEVER) <= until_ns:
            break
    return None


def has_synced_later(lanes: Lanes, since: Moment, start: Moment) -> bool:
    """Whether a node has completed so many syncs after a change that this change should be durable."""
    own = [event for _, event in _list_own(lanes.events, start.node, range(since.place, start.place))]
    syncs = (each for each in own if each.kind == "sync" and each.done_ns is not None)
    return sum(1 for _ in syncs) >= SYNCS_MIN


def _pack(lanes: Lanes, moment: Moment) -> bytes:
    """Returns the bytes with which the log stores the change of a moment."""
    record = versions.encode(moment.record)
    if isinstance(moment.step, HintStored):
        return pack_payload(b"", moment.step.target.encode(), lanes.key, record)
    return pack_payload(PUT, lanes.key, record) if moment.record.versions else pack_payload(DROP, lanes.key)


def _may_contain(write: Event, wanted: bytes) -> bool:
    return wanted in write.content or write.size > len(write.content)


def _list_own(events: Sequence[Event], node: str, places: range) -> Iterator[tuple[int, Event]]:
    return ((at, events[at]) for at in places if events[at].node == node)
