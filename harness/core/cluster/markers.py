"""Markers: keys that no workload uses. sunder writes them to prove that a cluster has formed, or that a restore took effect.

A marker is written and read with the methods of the user's client. These operations are not in the history, and the
checkers of the workload never see their keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from sunder.checkers.models import MODELS
from sunder.harness.common.errors import UsageError
from sunder.harness.core.cluster.connection import DriverConnection
from sunder.workloads import WORKLOADS
from sunder.workloads.connection import Definite, Indefinite
from sunder.workloads.marks import is_operation
from sunder.workloads.several import parts_of

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster

FIRST = 900_000_001
"""The number of the first marker. Its key looks like those of the workloads, because some clients turn `k7` into the
number 7."""

FAILURES = (Definite, Indefinite)
"""What the operations on a marker raise."""


class Method(NamedTuple):
    """The operations of a workload that change a key, and that read it."""

    workload: str
    write: str
    read: str


METHODS = {
    each.workload: each
    for each in (
        Method("register", "put", "get"),
        Method("set", "cas", "get"),
        Method("cas-register", "put", "get"),
        Method("counter", "add", "read"),
        Method("watch", "put", "watch"),
        Method("append", "append", "r"),
        Method("wr", "w", "r"),
        Method("long-fork", "w", "r"),
    )
}
"""The workloads in which a client can use a new key. Queues, partitions, accounts and locks may be fixed."""

ONE_KEY = ("cas-register", "counter", "watch")
"""The workloads whose clients may ignore the key in a run with one key. A marker would then change the workload's data."""


def methods(cluster: Cluster) -> Iterator[Method]:
    """Yields the ways in which this client may be able to write a marker, the most likely one first."""
    names = [part.name for part in parts_of(cluster.test.workload)]
    has_register = all(
        hasattr(cluster.client, each) and not is_operation(cluster.client, each) for each in ("read", "write")
    )
    for name in names:
        if cluster.test.keys == 1 and (name in ONE_KEY or name in MODELS):
            return
        if name in MODELS:
            values: dict[str, Any] = getattr(WORKLOADS[name], "values", {})
            yield from (Method(name, f, WORKLOADS[name].final_f) for f in values if values[f] is not None)
        elif name == "watch" and has_register:
            yield METHODS["register"]  # after a compaction, a watch no longer shows the marker
        elif name in METHODS:
            yield METHODS[name]
    if has_register and not any(name in MODELS or name in METHODS for name in names):
        yield METHODS["register"]


@dataclass(frozen=True)
class Marker:
    """One key. Its operations raise one of FAILURES if they fail. Call `close` after them."""

    cluster: Cluster
    method: Method
    key: str
    _connections: dict[str, DriverConnection] = field(default_factory=dict[str, DriverConnection])

    @classmethod
    def new(cls, cluster: Cluster, method: Method) -> Marker:
        return cls(cluster, method, f"k{FIRST + next(cluster.marker_numbers)}")

    async def write(self, node: str, turn: int = 1) -> None:
        """Changes the key through a node. `turn` counts the writes of this key from 1."""
        f, value = self.method.write, FIRST + turn
        if self.method.workload == "set":
            texts = [None, *(f"[{each}]" for each in range(1, turn + 1))]
            await self._perform(node, f, texts[-2:])
        elif self.method.read == "r":
            await self._perform(node, "txn", [[f, self.key, turn]])
        else:
            await self._perform(node, f, 1 if self.method.workload == "counter" else value)

    async def read(self, node: str) -> Any:
        """Returns what a node says about the key, as plain data."""
        if self.method.read == "r":
            [[_, _, value]] = await self._perform(node, "txn", [["r", self.key, None]])
            return value
        return await self._perform(node, self.method.read, 0 if self.method.workload == "watch" else None)

    def close(self) -> None:
        """Closes the connections. Later operations open new ones."""
        while self._connections:
            self._connections.popitem()[1].close()

    async def _perform(self, node: str, f: str, value: Any) -> Any:
        cluster, workload = self.cluster, self.method.workload
        if node not in self._connections:
            self._connections[node] = cluster.connection_to(lambda _: cluster.node(node), workload)
        try:
            if f == "watch":
                return (await self._connections[node].watch(self.key, value, is_final=True)).changes
            return await self._connections[node].perform(f, self.key, value)
        except UsageError as mistake:  # the workload reports it, with one of its own keys
            raise Indefinite(str(mistake)) from mistake


def writers(cluster: Cluster) -> list[str]:
    """Returns the nodes in the order in which to try a write: the leader first, and nodes that do not answer last."""
    return [*dict.fromkeys(each.name for each in (cluster.leader, *cluster.members) if each)]
