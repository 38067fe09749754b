"""Finds out which nodes a target such as `leader` or `primaries of k0` stands for."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from sunder.checkers.health.faults import UNAIMED
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.nemeses.draw import Draw, shuffle_items
from sunder.nemeses.fault import Action, Disruption, HoldAtFailpoint, undo
from sunder.nemeses.schedule import TimedFault
from sunder.nemeses.target import (
    LEADER,
    find_victim,
    group_of,
    is_late,
    key_of,
    nodes_in,
    primaries_of,
    resolve_targets,
)

UPDATE_EVERY_NS = 250_000_000


@dataclass(eq=False)
class Targets:
    """Finds the nodes that targets such as `leader` stand for at the time of a fault.

    Asks the system regularly in advance, so that faults need not wait for an answer.
    """

    world: RunningWorld
    draw: Draw
    inspector: Inspector
    planned: Collection[TimedFault] = ()
    single: Mapping[str, Callable[[], str]] = field(default_factory=dict[str, Callable[[], str]])
    """Maps targets such as LEADER to functions. Each returns the node that its target means now, or "" if this
    node is unknown."""
    name_key: Callable[[str], str] = lambda key: key
    """Returns the name under which clients use a key now, such as `k0-w17` for `k0`."""
    hit_order: Callable[[], Sequence[str]] = tuple
    """Returns the nodes that earlier faults have hit, the most recent last.

    If a target leaves a choice, these nodes are chosen last, in this order.
    """

    def __post_init__(self) -> None:
        self._keys = sorted(
            {key for each in self.planned for name in nodes_in(each.fault) if (key := key_of(name))}
        )
        self.replicas: dict[str, tuple[str, ...]] = {}
        """Maps each target such as `primaries of k0` to the key's replicas, as a node last reported them."""
        self._heals: dict[Action, list[Action]] = {}
        """Maps each planned heal of a target to the heals that are really needed, the oldest first.

        For example, a plan pauses `leader` and later resumes `leader`. If n2 was paused, the run must resume n2, even
        if another node leads by then.
        """
        self._aimed = 0

    def resolve(self, fault: Action) -> tuple[Action, str]:
        """Replaces targets such as `leader` with nodes. Returns the new fault, and a description of the targets.

        A heal gets the nodes of the fault that it heals. If the leader is unknown, the fault hits a random node. If the
        replicas of a key are unknown, the target stays as it is.
        """
        targets = sorted({name for name in nodes_in(fault) if is_late(name)})
        if not targets:
            return fault, ""
        if not isinstance(fault, Disruption) and (due := self._heals.get(fault)):
            return due.pop(0), ""
        self._aimed += 1
        aims: list[str] = []
        nodes: dict[str, tuple[str, ...]] = {}
        for target in targets:
            if key_of(target):
                if target in self.replicas:
                    nodes[target] = self.replicas[target]
                    aims.append(target)
            else:
                known = self.single[LEADER if group_of(target) else target]()
                nodes |= self._choose_nodes(target, known, nodes_in(fault), self._aimed)
                aims.append(target if known else f"{target}, {UNAIMED}")
        found = resolve_targets(fault, nodes)
        has_heal = not (isinstance(fault, HoldAtFailpoint) and fault.lasting)
        if has_heal and isinstance(fault, Disruption) and isinstance(found, Disruption):
            self._heals.setdefault(undo(fault), []).append(undo(found))
        return found, ", ".join(aims)

    def predict(self, fault: Action) -> str:
        """Returns the main victim that a fault or heal would have now, or "" if that is not known yet."""
        victim = find_victim(self.predict_heal(fault))
        if victim in self.single:
            return self.single[victim]()
        if group_of(victim):
            chosen = self._choose_nodes(victim, self.single[LEADER](), nodes_in(fault), self._aimed + 1)
            return next(iter(chosen[victim]), "")
        return victim if victim in self.world.nodes else ""

    def predict_heal(self, step: Action) -> Action:
        """Returns a planned heal with the nodes that it would get now. Any other step stays as it is."""
        due = None if isinstance(step, Disruption) else self._heals.get(step)
        return due[0] if due else step

    def _choose_nodes(
        self, target: str, known: str, named: Collection[str], number: int
    ) -> dict[str, tuple[str, ...]]:
        """Maps a target, such as the leader, to the nodes that it means now.

        `known` is the current leader or the last node that answered, depending on the target. It is "" if this node is
        unknown. `named` contains the nodes and targets that the fault names.
        """
        last = [node for node in self.hit_order() if node in self.world.nodes]
        mixed = [
            *(
                node
                for node in shuffle_items(self.world.nodes, self.draw, "target", number)
                if node not in last
            ),
            *last,
        ]
        unnamed = [node for node in mixed if node not in named]
        node = known or (mixed[-1] if last and "without" in group_of(target) else [*unnamed, *mixed][0])
        if group := group_of(target):
            # Nodes that the fault also names directly come last, because they may be the other side of a partition.
            others = sorted((each for each in mixed if each != node), key=lambda each: each in named)
            sizes = {"majority": len(mixed) // 2 + 1, "minority": max(1, (len(mixed) - 1) // 2), "one": 1}
            candidates = [node, *others] if group[1] == "with" else others
            chosen = tuple(candidates[: sizes[group[0]]])
            spare = [each for each in unnamed if each not in chosen]
            return {
                target: chosen,
                **({node: (spare[0],)} if node in chosen and node in named and spare else {}),
            }
        # If the fault names both the target and this node, hit another node in place of the named one. Otherwise, the
        # fault would hit fewer nodes than planned.
        return {target: (node,), **({node: (unnamed[0],)} if node in named and unnamed else {})}

    async def update(self) -> None:
        """Asks the database where the keys are that the planned faults aim at."""
        planned = {self.name_key(key): key for key in self._keys}
        if planned and (found := await self.inspector.find_replicas([*planned])) is not None:
            self.replicas = {primaries_of(planned[key]): tuple(nodes) for key, nodes in found.items()}

    async def watch(self) -> None:
        """Calls `update` at regular intervals, until this task is cancelled."""
        while self._keys:
            await self.world.sleep(UPDATE_EVERY_NS)
            await self.update()
