"""Compares the sightings of a key on one node, and finds its *setbacks*: it has forgotten a write, or gone back to an old value.

A crash ends the comparison. Only if the replicas are durable does a sighting outlast it, and only if the node then had
time to sync, because it may show a value before it has synced it.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple

from sunder.checkers.dynamo.holdings import Holdings, holdings_of
from sunder.checkers.dynamo.sightings import RESTART, Sighting, Sightings
from sunder.checkers.registers.overwrites import write_text
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.verdict import Anomaly, Step, anomaly, ids, is_guaranteed
from sunder.history.history import History, Operation
from sunder.nemeses.harm import TO_NODES
from sunder.timeline.episodes import Episode, Span
from sunder.timeline.observations import STORED

COMPARED_MAX = 16
"""A sighting is compared with this many earlier ones."""


class Setback(NamedTuple):
    write: Operation
    """An acknowledged write that the replica had in `before`, and lacks in `after`."""
    before: Sighting
    after: Sighting
    older: Any
    """The id of the value to which it has gone back, or None."""
    first: Sighting | None = None
    """A sighting of that value before the write, if the proof needs one."""


class Setbacks:
    """Get it with `history.once(Setbacks)`. Each attribute has two entries: True stands for comparisons across a restart."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._sightings = sightings = history.once(Sightings)
        self._is_durable = (
            sightings.guarantee.durable
            or is_guaranteed(history, "restarts")
            or bool(history.select_observations(STORED, RESTART))
        )
        self.found: dict[bool, list[Setback]] = {False: [], True: []}
        self.judged: dict[bool, list[str]] = {False: [], True: []}
        """The node of each sighting that had to show an acknowledged write."""
        graphs = version_graphs(history)
        for key, own in sightings.of_key.items():
            holdings, trusted = holdings_of(history, graphs[key]), defaultdict[str, list[Sighting]](list)
            for seen in own:
                earlier = self._select_binding(trusted[seen.node][-COMPARED_MAX:], seen)
                is_sound = self._compare(holdings, [*filter(seen.follows, earlier)], seen)
                trusted[seen.node] = [*earlier, seen] if is_sound else [seen]

    def _select_binding(self, earlier: list[Sighting], after: Sighting) -> list[Sighting]:
        """Usually nothing has happened to the node in all that time, so one question is enough."""
        span = Span(min(each.began_ns for each in (*earlier, after)), after.end_ns)
        if self._sightings.find_crash(after.node, span) or self._sightings.may_be_reset(after.node, span):
            return [each for each in earlier if self._binds(each, after)]
        return earlier

    def _binds(self, before: Sighting, after: Sighting) -> bool:
        """Whether the node must still have had what it showed `before`."""
        sightings, node, span = self._sightings, after.node, _span(before, after)
        if sightings.may_be_reset(node, span):
            return False
        crash = sightings.find_crash(node, span)
        return crash is None or (
            self._is_durable and sightings.has_rested(node, Span(before.end_ns, crash.possible.begin_ns))
        )

    def _has_restarted(self, before: Sighting, after: Sighting) -> bool:
        crash = self._sightings.find_crash(after.node, _span(before, after))
        return crash is not None or after.probe.meta.get("stage") == RESTART

    def _compare(self, holdings: Holdings, earlier: Sequence[Sighting], after: Sighting) -> bool:
        """Records the setback that a sighting shows, and returns False if there is one."""
        owing = [each for each in earlier if any(id in holdings.graph.acknowledged for id in each.ids)]
        if owing:
            self.judged[self._has_restarted(owing[-1], after)].append(after.node)
        for at, before in reversed([*enumerate(earlier)]):
            if before.ids != after.ids:
                has_restarted = self._has_restarted(before, after)
                setback = _find_return(holdings, earlier[:at], before, after, has_restarted=has_restarted)
                if setback := setback or _find_lack(holdings, before, after):
                    self.found[has_restarted].append(setback)
                    return False
        return True

    def explain(self, kind: str, setback: Setback) -> Anomaly:
        write, before, after, older, first = setback
        node, crash = after.node, self._sightings.find_crash(after.node, _span(before, after))
        has_restarted, shown = self._has_restarted(before, after), ids(after.ids)
        steps: list[Step] = [
            (write, "acknowledged"),
            (
                before.probe,
                f"{node} stores {ids(before.ids)}{', and then has time to sync it' * has_restarted}",
            ),
            (after.probe, f"{node} {'has restarted, and ' * has_restarted}stores {shown}"),
            *([(crash.cause, f"ended the process of {node}")] if crash else []),
        ]
        if first:
            steps.append((first.probe, f"{node} has the value to which it will return"))
        steps += holdings_of(self._history, version_graphs(self._history)[write.key]).describe_older(older)
        fate = "lacks it" if older is None else f"has gone back to {older}"
        fault = crash or self._find_fault(after)
        when = "after a restart" if has_restarted else "later, although it has not restarted"
        title = "Forgotten write" if kind == "forgotten-write" else "Replica went back"
        message = f"{title}: {node} had stored {write_text(write)}, but {fate} {when}"
        if fault:
            message += f" ({fault})" if crash else f"; its last fault was {fault}"
        context: list[Step] = [(fault.cause, f"the last fault on {node}")] if fault and not crash else []
        return anomaly(kind, write.key, message, steps, context=context, node=node)

    def _find_fault(self, after: Sighting) -> Episode | None:
        faults = self._sightings.list_episodes(after.node, TO_NODES, Span(0, after.end_ns))
        return max(faults, key=lambda each: each.possible, default=None)


def _span(before: Sighting, after: Sighting) -> Span:
    return Span(min(before.began_ns, after.began_ns), after.end_ns)


def _find_lack(holdings: Holdings, before: Sighting, after: Sighting) -> Setback | None:
    acknowledged = holdings.graph.acknowledged
    for put in (acknowledged[id] for id in before.ids if id in acknowledged and id not in after.ids):
        if holdings.lacks(put, after):
            return Setback(put, before, after, holdings.find_older(put, after))
    return None


def _find_return(
    holdings: Holdings, earlier: Sequence[Sighting], before: Sighting, after: Sighting, *, has_restarted: bool
) -> Setback | None:
    """Finds a value that the replica had given up. That proves a setback whatever the clocks say, also from a tombstone."""
    for id in (id for id in after.ids if id not in before.ids):
        first = next((each for each in reversed(earlier) if id in each.ids and before.follows(each)), None)
        write = first and holdings.find_successor(id, before, is_concurrent=has_restarted)
        if write and not holdings.may_return(id, after):
            return Setback(write, before, after, id, first)
    return None
