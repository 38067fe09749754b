"""Canaries: keys that no workload uses. sunder writes them to prove that a cluster has formed, or that a restore took effect.

The workload says with which operations (workloads/canaries.py). These are not in the history, and the checkers of the
workload never see their keys.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import count

import msgspec

from sunder.harness.core.client.direct import DirectClient
from sunder.harness.core.client.driver import Connect
from sunder.harness.core.spec.cluster import find_node
from sunder.harness.core.spec.running_world import RunningWorld, Use
from sunder.harness.core.spec.test import Test
from sunder.history.generator import Ask
from sunder.history.op import Op
from sunder.workloads import WORKLOADS
from sunder.workloads.canaries import FIRST, IN_REGISTER, CanaryOperations
from sunder.workloads.several import parts_of


class Canaries:
    """Makes the canaries of a run."""

    def __init__(
        self, test: Test, world: RunningWorld, connect: Connect, list_writers: Callable[[], list[str]]
    ) -> None:
        self._test, self._world, self._connect = test, world, connect
        self.list_writers = list_writers
        """Returns the nodes in the order in which to try a write: the leader first, and nodes that do not answer last."""
        self.numbers = count()

    def list_operations(self) -> Iterator[CanaryOperations]:
        """Yields the ways in which this client may be able to write a canary, the most likely one first."""
        has_own, client = False, self._test.database.client
        for part in parts_of(self._test.workload):
            if self._test.keys == 1 and part.may_ignore_key:
                return
            yield from (own := part.list_canary_operations(client))
            has_own |= bool(own) or part.has_model
        if not has_own and WORKLOADS[IN_REGISTER.workload].accepts(client):
            yield IN_REGISTER

    def make_key(self) -> str:
        """Returns a new key. It looks like those of the workloads, because some clients turn `k7` into the number 7."""
        return f"k{FIRST + next(self.numbers)}"

    def make(self, operations: CanaryOperations, use: Use = "hooks", key: str = "") -> Canary:
        """`use` says where the canary's clients run. With a `key`, it shares the key of an existing canary."""

        def open_client(node: str) -> DirectClient:
            return DirectClient(
                partial(self._connect, lambda _: find_node(self._world, node), operations.workload, use)
            )

        return Canary(key or self.make_key(), operations, open_client)


class Canary:
    """A new key. Its operations return their completions. Call `close` after them."""

    def __init__(
        self, key: str, operations: CanaryOperations, open_client: Callable[[str], DirectClient]
    ) -> None:
        self.key, self._operations, self._open_client = key, operations, open_client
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
        if node not in self._clients:
            self._clients[node] = self._open_client(node)
        return await self._clients[node].perform(ask)
