"""Lets the nodes of a database leave its cluster, and join it again with an empty disk."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Literal

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import from_each
from sunder.harness.core.spec.client import Node, describe
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.parts import Membership, Timing
from sunder.harness.core.spec.running_world import NodeControl, RunningWorld, State
from sunder.nemeses.fault import Evidence, Join, Kill, Leave, Replace, SettleRing
from sunder.nemeses.membership import TOO_FEW, RingFault
from sunder.nemeses.process import Resume
from sunder.timeline.steps import UNCONFIRMED

AGAIN_S = 0.5
PATIENCE_S = 10.0
"""How long to repeat a request that the database refuses."""


Stage = Literal["leaving", "away", "joining"]


class Members:
    """Changes the members of a cluster, and remembers which changes are not complete."""

    def __init__(
        self,
        database: Database,
        world: RunningWorld,
        unusable: set[str],
        call: Callable[..., Awaitable[Any]],
        change: Callable[..., Awaitable[Any]],
    ) -> None:
        """Keeps the nodes that have left, or are leaving or joining, in `unusable`.

        `call` and `change` run a hook of the database. `change` runs one at a time.
        """
        self._database, self._world, self._unusable = database, world, unusable
        self._call, self._change = call, change
        self._stages: dict[str, Stage] = {}
        """The nodes whose last change is not complete. Nodes without an entry are members."""
        self._changes = 0
        self._is_confirmed = False
        """Whether the database has listed its members."""

    async def inject(self, fault: RingFault) -> Evidence:
        """Makes a membership change. It is verified if the database accepts it, and if a joining node serves clients."""
        before, injected_ns, problems = self._describe_ring(), self._world.now_ns(), list[str]()
        # Without a majority, do not even try, because this would delay the heal that starts the other members.
        if await self._lacks_majority(fault):
            problems.append(TOO_FEW)
        for change in [] if problems else self._changes_of(fault):
            try:
                await change
            except Exception as refused:
                problems.append(describe(refused))
        mechanism, after = f"`leave` and `join` of {type(self._database).__name__}", self._describe_ring()
        if problems:
            after["refused" if after == before else "failed"] = "; ".join(problems)
        elif not self._is_confirmed and not isinstance(fault, SettleRing):
            after[UNCONFIRMED] = (
                "the database did not confirm the change: add a method `members` to its `sunder.Membership`"
            )
        return Evidence(not problems, mechanism, injected_ns, self._world.now_ns(), before, after)

    def _changes_of(self, fault: RingFault) -> list[Coroutine[Any, Any, None]]:
        match fault:
            case Leave(node):
                return [self._leave(node)]
            case Join(node):
                return [self._settle(node)]
            case Replace(dead, node):
                return [self._replace(dead, node)]
            case SettleRing():
                return [self._settle(node) for node in [*self._stages]]

    async def _lacks_majority(self, fault: RingFault) -> bool:
        """Whether the members that run are no majority. Most databases then refuse all changes."""
        if isinstance(fault, SettleRing) and not self._stages:
            return False  # there is nothing to change
        members = [name for name in self._world.nodes if self._stages.get(name) != "away"]
        states = await from_each([self._world.node(name) for name in members], _state)
        running = {name for name, state in states.items() if state == "running"}
        running -= {fault.dead} if isinstance(fault, Replace) else set()
        return 2 * len(running) <= len(members)

    async def _replace(self, dead: str, node: str) -> None:
        await self._world.inject(Kill((dead,)))
        await self._leave(dead)
        await self._join(node)

    async def _settle(self, node: str) -> None:
        """Lets a node join. If an earlier attempt to leave failed, the node leaves first."""
        if self._stages.get(node) == "leaving":
            await self._leave(node)
        await self._join(node)

    def _describe_ring(self) -> dict[str, object]:
        ring = {"epoch": self._changes, "phase": "changing" if self._stages else "settled"}
        return {
            node: {**ring, "member": self._stages.get(node) in (None, "leaving")}
            for node in self._world.nodes
        }

    async def _leave(self, name: str) -> None:
        """Lets a node leave. If the database refuses, the node keeps running, and the fault SettleRing tries again."""
        if self._stages.get(name, "leaving") != "leaving":
            raise ValueError(f"{name} has already left the cluster")
        self._stages[name] = "leaving"
        self._unusable.add(name)
        self._world.node(name).is_dismissed = True
        try:
            await self._ask(Membership.of(self._database).leave, name)
            await self._ask(partial(self._confirm, is_member=False), name)
        except Exception:
            self._unusable.discard(name)
            if await self._world.node(name).state() == "dead":
                await self._world.node(name).launch()
            self._world.node(name).is_dismissed = False
            raise
        self._world.node(name).has_left = True
        self._stages[name] = "away"
        self._changes += 1

    async def _join(self, name: str) -> None:
        """Starts a node with an empty disk as a new member. Waits until the node serves clients, and until the database
        lists it as a member."""
        if name not in self._stages:
            raise ValueError(f"{name} is a member already")
        running = self._world.node(name)
        if self._stages[name] == "away":
            await self._world.inject(Resume((name,)))  # otherwise, a pause would continue in the new process
            await running.wipe()
            await self._ask(Membership.of(self._database).join, name)
            members = [each for each in self._world.nodes if self._stages.get(each) != "away"]
            addresses = {each: self._world.node(each).address for each in [*members, name]}
            await running.prepare_to_join(addresses, self._changes)
            await running.launch()
            running.is_dismissed = False
            running.has_left = False  # only now, or a restart at this moment would start the node twice
            # From now on, the other nodes may rely on votes or data that this node has stored, so its disk must not be
            # emptied again.
            self._stages[name] = "joining"
            self._changes += 1
        if problem := await running.recovers():
            raise RuntimeError(f"{name} did not join: {problem}")
        await self._ask(Membership.of(self._database).joined, name)
        # `cluster.members` does not contain this node yet, so another member confirms the change.
        await self._ask(partial(self._confirm, is_member=True), name)
        self._unusable.discard(name)
        del self._stages[name]

    async def _confirm(self, _: Cluster, node: Node, *, is_member: bool) -> None:
        """Raises ValueError if the database's list of members contradicts `is_member`."""
        members = await self._call(Membership.of(self._database).members)
        self._is_confirmed |= members is not None
        if members is not None and is_member != bool({node.name, node.address} & {*members}):
            raise ValueError(f"{node.name} is {'not' if is_member else 'still'} a member: {members}")

    async def _ask(self, change: Callable[[Cluster, Node], Any], name: str) -> None:
        """Asks the database for a change. Tries again for a while, because many databases make only one change at a time."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                async with asyncio.timeout(Timing.of(self._database).restart_seconds):
                    node = Node(name, self._world.node(name).address, self._database.port)
                    return await self._change(change, node)
            except Exception:
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(AGAIN_S)


async def _state(node: NodeControl) -> State:
    try:
        return await node.state()
    except NodeProblem:
        return "dead"  # the machine does not answer
