"""Chooses the part of a growing history that is worth judging again, so that a question costs little.

Most anomalies concern one key. So the live judge first looks at the keys that have changed, and judges the whole history
only if these look wrong. A mistake here can delay a proof, but never causes one.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from operator import attrgetter
from typing import Any

from sunder.history.op import NEMESIS, PROBE, SETTLE, Op
from sunder.history.values import as_mapping


class Screening:
    """Sorts events by key.

    A key is due when a round that has used it ends, when an observation names it, and when its events have grown by the
    factor `growth`.
    """

    def __init__(self, growth: float) -> None:
        self._growth = growth
        self._steps: list[Op] = []
        self._events = defaultdict[Any, list[Op]](list)
        """The operations of clients on each key."""
        self._observations: list[Op] = []
        """The events of the observations that name a key."""
        self._asked: dict[tuple[str, str | None], Op] = {}
        """The latest invocation of each kind of observation on each node."""
        self._judged: dict[Any, int] = {}
        """How many events each key had when it was last due."""
        self._unsettled: dict[Any, None] = {}
        """The keys that were used since the last round has ended."""

    def select_due(self, new: Iterable[Op]) -> list[Op]:
        """Takes the next events. Returns all events about the keys that are due, with those of the nemesis, or none."""
        used, due = dict[Any, None](), dict[Any, None]()
        for event in new:
            if event.process == NEMESIS:
                self._steps.append(event)
                if event.f == SETTLE and event.type != "invoke":
                    due |= self._unsettled
                    self._unsettled = {}
            elif event.process == PROBE:
                due |= dict.fromkeys(self._note_observation(event))
            else:
                self._events[event.key].append(event)
                used[event.key] = self._unsettled[event.key] = None
        for key in used:
            if len(self._events[key]) >= self._growth * self._judged.get(key, 0):
                due[key] = None
        self._judged |= {key: len(self._events[key]) for key in due}
        if not due:
            return []
        first = min(self._events[key][0].index for key in due)
        observed = self._observations[bisect_left(self._observations, first, key=attrgetter("index")) :]
        return [*self._steps, *observed, *(event for key in due for event in self._events[key])]

    def _note_observation(self, event: Op) -> list[Any]:
        """Returns the keys of clients that an observation names."""
        if event.type == "invoke":
            self._asked[event.f, event.node] = event
            return []
        named = [event.key] if event.key is not None else as_mapping(event.value)
        keys = [key for key in named if key in self._events]
        if keys and (asked := self._asked.pop((event.f, event.node), None)):
            self._observations += asked, event
        return keys
