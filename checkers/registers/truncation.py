"""Decides whether a truncated vector clock explains that a replaced value has returned.

A full clock drops its oldest entries, except those of current values. A replica that still has a replaced value then
brings it back, because no entry covers it any more. So the return needs a clock that is full without the value's entry.

The history shows no entries. But each entry comes from a write, so it is enough to count the writes whose entries may
have stayed: those that may be newer than the value, and those that were still siblings. Several writes may share one
entry, so the count errs on the side of the excuse. It errs a lot on a busy key, and after a fault on a clock. So the
checker `siblings` also doubts a run that needs the excuse routinely.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property
from heapq import nsmallest
from typing import Any

from sunder.checkers.guarantees import SiblingGuarantee, guarantee_of
from sunder.checkers.registers.version_graph import Graph
from sunder.history.history import NEVER, History, Operation
from sunder.timeline.clocks import Clocks

ENTRIES_MIN = 2
"""The size of a full clock, if the database declares none."""


class Truncation:
    """The excuse for one key."""

    def __init__(self, history: History, graph: Graph) -> None:
        self._history, self._graph = history, graph
        self._full_at: dict[Any, int] = {}

    def explains(self, id: Any, answer: Operation) -> bool:
        """Whether the entry of a value may have been dropped before an answer, as one of the oldest in a full clock."""
        return self._graph.is_truncated_for(answer) and self.may_have_dropped(id, answer)

    def may_have_dropped(self, id: Any, answer: Operation) -> bool:
        """The same for an answer that does not say whether the clock is truncated."""
        if id not in self._graph.puts:
            return False
        later = bisect_left(self._starts, answer.end) - bisect_left(
            self._starts, self._graph.puts[id].index + 1
        )
        if later >= self._entries:
            return True
        if id not in self._full_at:
            first = nsmallest(self._entries, self._list_rivals(id))
            self._full_at[id] = first[-1] if len(first) == self._entries else NEVER
        return self._full_at[id] < answer.end

    @cached_property
    def _entries(self) -> int:
        return guarantee_of(self._history, "siblings", SiblingGuarantee).clock_entries or ENTRIES_MIN

    @cached_property
    def _starts(self) -> list[int]:
        """The events at which the writes began that may have taken effect."""
        return sorted([*self._graph.begun.values(), *(each.index for each in self._graph.deletes)])

    def _list_rivals(self, id: Any) -> Iterator[int]:
        """Yields the first event of each write whose entry a full clock may prefer to that of this value."""
        graph, put = self._graph, self._graph.puts[id]
        clocks, replaced = self._history.once(Clocks), graph.closure([id])
        # The value's writer has read the key after this event, so it knew the writes that had ended before.
        known_until = max((graph.puts[each].index for each in graph.contexts.get(id, ())), default=-1)
        since = [each for each in graph.replies if each.end > put.index]
        shown = {value for each in since for value in each.ids}
        tombstone_at = min((each.op.index for each in since if each.op.meta.get("tombstone")), default=NEVER)
        for write in (*map(graph.puts.__getitem__, graph.begun), *graph.deletes):
            is_put, ended = write.f == "put", write.complete.index if write.complete else NEVER
            is_older = ended < known_until or (is_put and write.invoke.value in replaced)
            if write is put:
                continue
            if (
                not is_older
                or clocks.explain_misorder(write, put)
                or (is_put and write.invoke.value in shown)
            ):
                yield write.index
            elif not is_put:
                yield tombstone_at
        for each in graph.expiring:  # each node may record an expiry, as a write of its own
            yield from [graph.puts[each].index] * max(1, len(self._history.header.nodes))
