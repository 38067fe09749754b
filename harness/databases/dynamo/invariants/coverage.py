"""Records which rare states the nodes of a run reached. These are coverage goals: a campaign lists those that it missed.

Many bugs need two unusual things at once, such as a compaction during a membership change.
"""

from itertools import combinations
from operator import attrgetter
from typing import cast

from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.machine.wallclock import TRUE
from sunder.store import invariants
from sunder.store.log import MERGE
from sunder.store.node import Node

EVENTS: dict[type[invariants.Invariant], str] = {
    invariants.Acknowledged: "a successful write",
    invariants.Answered: "a successful read",
    invariants.Failed: "a request without a quorum",
    invariants.HintDeleted: "a delivered hint",
    invariants.Fetched: "a new primary replica",
    invariants.CopyDeleted: "a key that moved to another node",
    invariants.TombstoneRemoved: "a removed tombstone",
    invariants.ClockShortened: "a pruned vector clock",
    invariants.DiskChecked: "a scrub of the disk",
    invariants.Recovered: "a start of a node",
}
"""What the nodes report (store/invariants.py), in words."""

CONDITIONS = (
    "a membership change",
    "a bucket with its own settings",
    "a compaction",
    "a slow link",
    "a partition",
    "a wrong clock",
)

GOALS = (*EVENTS.values(), *(f"{one} and {other}" for one, other in combinations(CONDITIONS, 2)))
"""The goals that a campaign should reach at least once: each event, and each pair of conditions."""


_IMPAIRMENT, _BLOCKED = attrgetter("impairment"), attrgetter("blocked")


class Coverage:
    """Records the coverage of one run."""

    def __init__(self, world: SimWorld) -> None:
        self._machines = world.machines
        self._network = world.network
        self._events: set[type[invariants.Invariant]] = set()
        self._conditions: set[tuple[bool, ...]] = set()

    def record(self, name: str, invariant: invariants.Invariant) -> None:
        """Records the state of a node that reports an invariant."""
        machine, links = self._machines[name], self._network.links[name].values()
        node = cast("Node", machine.node)
        self._events.add(type(invariant))
        self._conditions.add(
            (
                node.ring.state.change is not None,
                bool(node.config.buckets),
                MERGE in machine.platter.names,
                any(map(_IMPAIRMENT, links)),
                any(map(_BLOCKED, links)),
                machine.deviation is not TRUE,
            )
        )

    def list_reached(self) -> dict[str, bool]:
        """Returns for each of the `GOALS` whether it was reached. The dict is empty if no node has reported an invariant."""
        if not self._events:
            return {}
        found = {EVENTS[event] for event in self._events}
        for conditions in self._conditions:
            true = [name for name, holds in zip(CONDITIONS, conditions, strict=True) if holds]
            found |= {f"{one} and {other}" for one, other in combinations(true, 2)}
        return {goal: goal in found for goal in GOALS}
