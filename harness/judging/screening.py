"""Chooses the part of a growing history that is worth judging again, so that a question costs little.

Most anomalies concern one key. So the live judge first looks at the keys that have changed, and judges the whole history
only if these look wrong. A mistake here can delay a proof, but never causes one.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from sunder.history.op import NEMESIS, PROBE, SETTLE, Op
from sunder.history.values import as_mapping


class Screening:
    """Sorts events by key.

    A key is due when a round that has touched it ends, when its events have grown by the factor `growth`, and at an
    observation about this key alone, such as a broken invariant.
    """

    def __init__(self, growth: float) -> None:
        self._growth = growth
        self._steps: list[Op] = []
        self._events = defaultdict[Any, list[Op]](list)
        """The operations of clients on each key, and the observations that name it."""
        self._asked: dict[tuple[str, str | None], Op] = {}
        """The latest invocation of each kind of observation on each node."""
        self._shown: dict[tuple[str, str | None, Any], Any] = {}
        """What each of them has last shown of each key."""
        self._judged: dict[Any, int] = {}
        """How many events each key had when it was last due."""
        self._unsettled: dict[Any, None] = {}
        """The keys that were touched since the last round has ended."""

    def select_due(self, new: Iterable[Op]) -> list[Op]:
        """Takes the next events. Returns all events about the keys that are due, with those of the nemesis, or none."""
        touched, due = dict[Any, None](), dict[Any, None]()
        for event in new:
            if event.process == NEMESIS:
                self._steps.append(event)
                if event.f == SETTLE and event.type != "invoke":
                    due |= self._unsettled
                    self._unsettled = {}
            elif event.process != PROBE:
                self._events[event.key].append(event)
                touched[event.key] = self._unsettled[event.key] = None
            else:
                for key in self._note_observation(event):
                    (touched if event.key is None else due)[key] = self._unsettled[key] = None
        for key in touched:
            if len(self._events[key]) >= self._growth * self._judged.get(key, 0):
                due[key] = None
        self._judged |= {key: len(self._events[key]) for key in due}
        events = {event.index: event for key in due for event in self._events[key]}
        return [*self._steps, *(_narrow(each, due) for each in events.values())] if due else []

    def _note_observation(self, event: Op) -> list[Any]:
        """Adds an observation to the keys of clients that it names. Returns those of which it shows something new."""
        if event.type == "invoke":
            self._asked[event.f, event.node] = event
            return []
        if (asked := self._asked.pop((event.f, event.node), None)) is None:
            return []
        changed: list[Any] = []
        for key, shown in (
            as_mapping(event.value) if event.key is None else {event.key: event.value}
        ).items():
            if key in self._events:
                self._events[key] += asked, event
                if self._shown.get(place := (event.f, event.node, key)) != shown:
                    self._shown[place] = shown
                    changed.append(key)
        return changed


def _narrow(event: Op, keys: dict[Any, None]) -> Op:
    """Removes all other keys from an observation of several."""
    if event.process != PROBE or event.key is not None or event.type == "invoke":
        return event
    return replace(event, value={key: each for key, each in as_mapping(event.value).items() if key in keys})
