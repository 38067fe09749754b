"""Canaries: keys that no workload uses. sunder writes them to prove that a cluster has formed, or that a restore took effect.

The workload says with which operations (workloads/canaries.py). These are not in the history, and the checkers of the
workload never see their keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from sunder.harness.core.cluster.direct import DirectClient
from sunder.harness.core.spec.running_world import Use
from sunder.history.generator import Ask
from sunder.history.op import Op
from sunder.workloads import WORKLOADS
from sunder.workloads.canaries import FIRST, IN_REGISTER, CanaryOperations
from sunder.workloads.several import parts_of

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import RunningCluster


def list_canary_operations(cluster: RunningCluster) -> Iterator[CanaryOperations]:
    """Yields the ways in which this client may be able to write a canary, the most likely one first."""
    has_own = False
    for part in parts_of(cluster.test.workload):
        if cluster.test.keys == 1 and part.may_ignore_key:
            return
        yield from (own := part.list_canary_operations(cluster.client))
        has_own |= bool(own) or part.has_model
    if not has_own and WORKLOADS[IN_REGISTER.workload].accepts(cluster.client):
        yield IN_REGISTER


def make_key(cluster: RunningCluster) -> str:
    """Returns a new key. It looks like those of the workloads, because some clients turn `k7` into the number 7."""
    return f"k{FIRST + next(cluster.canary_numbers)}"


class Canary:
    """A new key. Its operations return their completions. Call `close` after them."""

    def __init__(
        self, cluster: RunningCluster, operations: CanaryOperations, use: Use = "hooks", key: str = ""
    ) -> None:
        """`use` says where its clients run. With a `key`, it uses the key of an existing canary instead of a new one."""
        self.key = key or make_key(cluster)
        self._cluster, self._operations = cluster, operations
        self._use: Use = use
        self._clients: dict[str, DirectClient] = {}

    async def write(self, node: str, turn: int = 1) -> Op:
        """Changes the key through a node. `turn` counts the writes of this key from 1."""
        return await self.perform(node, self._operations.write(self.key, turn))

    async def read(self, node: str) -> Op:
        """Asks a node for the key. The values of different canaries can be compared."""
        done = await self.perform(node, self._operations.read(self.key))
        return (
            msgspec.structs.replace(done, value=self._operations.show(done.value))
            if done.type == "ok"
            else done
        )

    def close(self) -> None:
        """Closes the connections. Later operations open new ones."""
        while self._clients:
            self._clients.popitem()[1].close()

    async def perform(self, node: str, ask: Ask) -> Op:
        cluster = self._cluster
        if node not in self._clients:
            connect = partial(
                cluster.connection_to, lambda _: cluster.node(node), self._operations.workload, self._use
            )
            self._clients[node] = DirectClient(connect)
        return await self._clients[node].perform(ask)


def writers(cluster: RunningCluster) -> list[str]:
    """Returns the nodes in the order in which to try a write: the leader first, and nodes that do not answer last."""
    return [*dict.fromkeys(each.name for each in (cluster.leader, *cluster.members) if each)]
