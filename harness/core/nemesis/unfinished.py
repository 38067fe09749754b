"""Tracks the work that continues after its step has completed: restarts, membership changes, and heals that failed."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import wait_at_most
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec.parts import Membership
from sunder.harness.core.spec.running_world import Unsupported
from sunder.history.cluster_state import STARTING
from sunder.history.generator import NEVER
from sunder.nemeses.custom import Custom, EndCustom
from sunder.nemeses.fault import Action, Evidence, takes_nodes
from sunder.nemeses.membership import TOO_FEW, RingFault, SettleRing
from sunder.nemeses.process import Restart
from sunder.nemeses.target import nodes_in

SETTLE_NS_MAX = 10_000_000_000
"""How long a membership change waits for restarted nodes.

The wait is limited because those nodes may be unable to start until the change has let other nodes join.
"""


class Unfinished:
    """The unfinished work of a nemesis.

    The object is truthy while a node is starting, or while a membership change is in progress.
    """

    def __init__(
        self,
        cluster: RunningCluster,
        patience_ns: Callable[[], int],
        overlaps: Callable[[], bool],
    ) -> None:
        """`patience_ns` returns until when to wait for nodes. `overlaps` says whether faults may disturb each other."""
        self._cluster = cluster
        self._world = cluster.world
        self._patience_ns = patience_ns
        self._overlaps = overlaps
        self._starting: set[str] = set()
        self._changing: asyncio.Task[Evidence] | None = None
        self._failed: list[EndCustom | SettleRing] = []
        """Heals that failed, perhaps because of another fault."""

    def __bool__(self) -> bool:
        return bool(self._starting or self._changing)

    def concerns(self, fault: Action) -> bool:
        """Whether injecting this fault may first have to continue unfinished work, which can affect any node."""
        return bool(self._changing or self._failed or (self._starting and takes_nodes(fault)))

    async def make_room_for(self, fault: Action) -> None:
        """Waits for unfinished work before a fault that takes nodes away.

        Otherwise, more nodes could be down at once than the plan intends.
        """
        await self.await_changes(self._patience_ns())
        if self._changing and isinstance(fault, RingFault):
            raise Unsupported("an earlier change of the members has not ended")
        await self.await_nodes()
        self._starting -= {*nodes_in(fault)}

    # Restarts

    async def restart(self, fault: Restart, until_ns: int = NEVER) -> Evidence:
        """Starts nodes, and waits for them until the next fault is due."""
        evidence = await self._world.inject(fault, min(until_ns, self._patience_ns()))
        self._starting -= {*fault.nodes}
        self._starting |= {node for node, seen in evidence.after.items() if seen == STARTING}
        return evidence

    def expect_restart(self, fault: Custom) -> None:
        """Notes the nodes that come back by themselves. For example, Kubernetes starts a deleted pod again."""
        if takes_nodes(fault) and fault.instant:
            self._starting |= {*fault.nodes}

    async def await_nodes(self, until_ns: int = NEVER) -> None:
        """Waits until the restarted nodes answer."""
        nodes = tuple(self._starting)
        self._starting.clear()
        if nodes:
            with suppress(NodeProblem):  # the final heals report a node that does not start
                await self.restart(Restart(nodes), until_ns)

    # Membership changes

    async def settle(self, fault: SettleRing) -> Evidence:
        """Completes the membership changes, for example by letting a node join.

        If another fault is due before they end, they continue in the background.
        """
        await self.await_changes(self._patience_ns())
        if self._changing:
            return self._continues(self._world.now_ns())
        await self.await_nodes(self._world.now_ns() + SETTLE_NS_MAX)
        changes, until_ns = (
            Membership.of(self._cluster.database).change_members(self._cluster, fault),
            self._patience_ns(),
        )
        if until_ns == NEVER:
            return self._note_changes(await changes)
        injected_ns = self._world.now_ns()
        self._changing = self._world.spawn(changes, name="membership")
        return await self._await_changing(until_ns) or self._continues(injected_ns)

    async def await_changes(self, until_ns: int) -> None:
        """Waits until the membership changes in the background have ended, but at most until `until_ns`."""
        with suppress(NodeProblem):  # the final heals repeat the changes
            await self._await_changing(until_ns)

    async def _await_changing(self, until_ns: int) -> Evidence | None:
        if self._changing is None:
            return None
        await wait_at_most(self._world.sleep(max(0, until_ns - self._world.now_ns())), self._changing)
        if not self._changing.done():
            return None
        changing, self._changing = self._changing, None
        return self._note_changes(await changing)

    def _continues(self, injected_ns: int) -> Evidence:
        return Evidence(False, "the changes continue", injected_ns, self._world.now_ns())

    def _note_changes(self, evidence: Evidence) -> Evidence:
        """Makes sure that membership changes are repeated if another fault may have prevented them."""
        self.forget(SettleRing())
        if evidence.after.get("refused") == TOO_FEW or (self._overlaps() and not evidence.verified):
            self.repeat_later(SettleRing())
        return evidence

    # Heals that failed

    def repeat_later(self, heal: EndCustom | SettleRing) -> None:
        self._failed.append(heal)

    def forget(self, heal: Action) -> None:
        self._failed = [each for each in self._failed if each != heal]

    def take_failed_heals(self) -> list[EndCustom | SettleRing]:
        """Returns the heals to repeat now. There are none while nodes are starting or joining."""
        if self:
            return []
        failed, self._failed = self._failed, []
        return failed
