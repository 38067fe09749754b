"""Decides whether the values that a replica holds prove that it lacks a write. In doubt, they do not.

A replica has a write if it holds its value, or anything that may have replaced it. With siblings, the contexts say what
may. In a plain register, every write may, unless it is certainly older. Sightings show no tombstones, so an empty replica
has each write that a delete may have replaced.

An old value may return to a correct replica for two reasons: a tombstone has been removed, or a vector clock truncated.
If such a value stays, the checkers `resurrection` and `siblings` judge it.
"""

from abc import ABC, abstractmethod
from functools import cached_property
from typing import Any

from sunder.checkers.dynamo.sightings import Sighting, Sightings
from sunder.checkers.guarantees import REPLICATION, SiblingGuarantee, guarantee_of
from sunder.checkers.registers.overwrites import IN_SESSIONS, UNORDERED, order_of
from sunder.checkers.registers.truncation import Truncation
from sunder.checkers.registers.version_graph import Graph
from sunder.checkers.verdict import Step, is_guaranteed
from sunder.history.history import NEVER, History, Operation
from sunder.nemeses.harm import Harm
from sunder.timeline.clocks import Clocks
from sunder.timeline.episodes import timeline_of


def holdings_of(history: History, graph: Graph) -> Holdings:
    return (SiblingHoldings if history.once(order_of) == "causal" else PlainHoldings)(history, graph)


class Holdings(ABC):
    """The rules for one key."""

    def __init__(self, history: History, graph: Graph) -> None:
        self._history, self.graph = history, graph

    @abstractmethod
    def lacks(self, write: Operation, seen: Sighting) -> bool:
        """Whether the replica holds neither an acknowledged put or delete, nor anything that may have replaced it."""

    @abstractmethod
    def find_older(self, write: Operation, seen: Sighting) -> Any:
        """Returns the id of a value that the replica could not hold if it had ever had the write, or None."""

    @abstractmethod
    def find_successor(self, id: Any, seen: Sighting, *, is_concurrent: bool) -> Operation | None:
        """Returns an acknowledged write that explains why a replica no longer holds a value.

        In a plain register, the write must have begun after the put had ended, unless it `is_concurrent`. Two nodes
        may have given one put two timestamps, if the first was slow.
        """

    def describe_older(self, id: Any) -> list[Step]:
        """Returns the step of a witness for the result of `find_older`."""
        return [(self.graph.puts[id], f"wrote {id}, which is older")] if id in self.graph.puts else []

    def may_return(self, id: Any, seen: Sighting) -> bool:
        """Whether a correct replica may hold a value again that it had given up."""
        grace_seconds, graph = self._history.once(Sightings).guarantee.grace_seconds, self.graph
        removals = [*graph.deletes[:1], *map(graph.puts.__getitem__, graph.expiring[:1])]
        first_ns = min((each.invoke.time for each in removals), default=NEVER)
        if grace_seconds is None or first_ns > seen.end_ns:
            return False
        skews = timeline_of(self._history).select(Harm.CLOCK)
        return seen.end_ns - first_ns >= grace_seconds * 1e9 or any(
            each.possible.begin_ns <= seen.end_ns for each in skews
        )


class SiblingHoldings(Holdings):
    def lacks(self, write: Operation, seen: Sighting) -> bool:
        graph, id = self.graph, write.invoke.value
        if write.f == "put" and not graph.descent.find_missing([id], seen.ids):
            return False
        is_lasting = write.f == "put" and graph.removals.get(id, NEVER) > seen.probe.end
        return is_lasting or self.find_older(write, seen) is not None

    def find_older(self, write: Operation, seen: Sighting) -> Any:
        covered = self.graph.covers(write)
        others = self.graph.descent.find_missing(seen.ids, covered)
        return next((id for id in seen.ids if id not in others and not self.may_return(id, seen)), None)

    def find_successor(self, id: Any, seen: Sighting, *, is_concurrent: bool) -> Operation | None:
        write = self.graph.replacing_writes.get(id)
        return write if write and write.index < seen.probe.end else None

    def may_return(self, id: Any, seen: Sighting) -> bool:
        return self.may_be_truncated(id, seen) or super().may_return(id, seen)

    def may_be_truncated(self, id: Any, seen: Sighting) -> bool:
        """Whether the entry of a value may have been dropped. `read_replica` need not say that a clock is truncated."""
        return self._truncation is not None and self._truncation.may_have_dropped(id, seen.probe)

    @cached_property
    def _truncation(self) -> Truncation | None:
        history, graph = self._history, self.graph
        is_limited = guarantee_of(history, "siblings", SiblingGuarantee).clock_entries
        is_possible = is_limited or graph.truncated or graph.key in history.once(Sightings).truncated
        return Truncation(history, graph) if is_possible else None


class PlainHoldings(Holdings):
    def lacks(self, write: Operation, seen: Sighting) -> bool:
        if seen.ids:
            return self.find_older(write, seen) is not None
        deletes = (each for each in reversed(self.graph.deletes) if each.index < seen.probe.end)
        return not self.graph.expiring and all(self._is_older(each, write) for each in deletes)

    def find_older(self, write: Operation, seen: Sighting) -> Any:
        put = self.graph.acknowledged.get(seen.ids[0]) if len(seen.ids) == 1 else None
        is_older = put and self._is_older(put, write) and not self.may_return(seen.ids[0], seen)
        return seen.ids[0] if is_older else None

    def find_successor(self, id: Any, seen: Sighting, *, is_concurrent: bool) -> Operation | None:
        graph = self.graph
        if seen.ids:
            writes = [graph.acknowledged[each] for each in seen.ids if each in graph.acknowledged]
        else:
            writes = [each for each in graph.deletes if each.type == "ok" and each.index < seen.probe.end]
        ended = graph.acknowledged[id].end if id in graph.acknowledged else NEVER
        return next((each for each in reversed(writes) if is_concurrent or ended < each.index), None)

    def _is_older(self, earlier: Operation, later: Operation) -> bool:
        history = self._history
        # Histories without this guarantee are from before sunder ordered sightings by time, and keep their verdicts.
        is_timed = is_guaranteed(history, REPLICATION) and history.once(order_of) not in (
            IN_SESSIONS,
            UNORDERED,
        )
        is_before = earlier.type == "ok" and earlier.end < later.index
        return is_timed and is_before and not history.once(Clocks).explain_misorder(earlier, later)
