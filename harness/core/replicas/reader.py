"""Reads what single nodes store, through the client's methods `read_replica` and `replicas`."""

from collections.abc import Collection, Mapping, Sequence

from sunder.harness.common.errors import UsageError
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.client.driver import DriverConnection
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.polls import Polls
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.inspector import Copy
from sunder.workloads import body
from sunder.workloads.connection import Definite, Indefinite
from sunder.workloads.requests import StoreWorkload
from sunder.workloads.several import parts_of
from sunder.workloads.workload import Workload

ATTEMPTS = 2
"""The first request after a node's restart may fail only because its connection is old."""


type Pool = dict[str, list[DriverConnection]]
"""The idle connections to each node, because a new one costs more than several requests. A closed pool has no nodes."""


def find_readable_workload(cluster: RunningCluster) -> str:
    """Returns the name of a workload of the run whose keys the client can read on single nodes, or ""."""
    workload = cluster.test.workload
    if not (has_method(cluster.client, "read_replica") and has_unique_puts(workload)):
        return ""
    return next(part.name for part in parts_of(workload) if isinstance(part, StoreWorkload))


def has_unique_puts(workload: Workload) -> bool:
    """Whether a workload writes single keys, and each of its puts writes a value that no other put writes."""
    writing = [
        part for part in parts_of(workload) if isinstance(part, StoreWorkload) or "put" in part.operations
    ]
    return bool(writing) and all(isinstance(part, StoreWorkload) for part in writing)


class ReplicaReader:
    """Has a connection to each node. Its methods raise UsageError if the client's code is wrong."""

    def __init__(
        self, cluster: RunningCluster, workload: str, polls: Polls | None = None, pool: Pool | None = None
    ) -> None:
        """It takes its connections from the `pool`, and leaves them there."""
        self._cluster, self._workload, self._polls, self._pool = cluster, workload, polls, pool
        self._connections: dict[str, DriverConnection] = {}
        self.errors: dict[str, str] = {}
        """The nodes that did not answer the latest request, each with its error."""

    async def find_replicas(self, key: str, first: str = "") -> tuple[str, ...] | None:
        """Returns the nodes that should store a key. None if no node says that. The node `first` is asked first."""
        members = tuple(node for node in self._cluster.world.nodes if node not in self._cluster.unusable)
        if not has_method(self._cluster.client, "replicas"):
            return members
        for node in sorted(members, key=lambda node: (node in self.errors, node != first)):
            try:
                named = await self._connect(node).list_replicas(key)
            except (Definite, Indefinite) as problem:
                self.errors[node] = str(problem)
            else:
                return tuple(node for node in dict.fromkeys(map(self._identify, named)) if node in members)
        return None

    def _identify(self, named: str) -> str:
        host = named.rpartition(":")[0]  # many databases also name a port
        nodes = self._cluster.world.nodes
        if named in nodes:
            return named
        for node in nodes:
            if {named, host} & {node, self._cluster.running(node).address}:
                return node
        raise UsageError(
            f"`replicas` returned {named!r}, but no node has this name or address: "
            f"return names such as {nodes[0]!r}"
        )

    async def read(self, replicas: Mapping[str, Collection[str]]) -> dict[str, dict[str, Copy]]:
        """Reads each key on its replicas. Returns the copies by key and node, without those that could not be read."""
        found: dict[str, dict[str, Copy]] = {key: {} for key in replicas}

        async def read_node(node: str, keys: Sequence[str]) -> None:
            for key in keys:
                if (copy := await self._read_copy(node, key)) is None:
                    return
                found[key][node] = copy

        nodes = self._cluster.world.nodes
        await concurrently(
            read_node(node, [key for key in replicas if node in replicas[key]]) for node in nodes
        )
        return {key: {node: own[node] for node in nodes if node in own} for key, own in found.items()}

    async def _read_copy(self, node: str, key: str) -> Copy | None:
        for _ in range(ATTEMPTS):
            asked_ns = self._cluster.world.now_ns()
            try:
                stored = await self._connect(node).read_replica(key)
            except (Definite, Indefinite) as problem:
                self.errors[node] = str(problem)
            else:
                self.errors.pop(node, None)
                copy = Copy(tuple(sorted(map(body.id_of, stored.values), key=str)), stored.truncated)
                if self._polls:
                    self._polls.add(node, key, copy[:2], asked_ns, self._cluster.world.now_ns())
                return copy
        return None

    def _connect(self, node: str) -> DriverConnection:
        cluster = self._cluster
        if node not in self._connections and self._pool and self._pool[node]:
            self._connections[node] = self._pool[node].pop()
        if node not in self._connections:
            self._connections[node] = cluster.connection_to(
                lambda _: cluster.node(node), self._workload, value_bytes_max=cluster.test.value_bytes_max
            )
        return self._connections[node]

    def close(self) -> None:
        while self._connections:
            node, connection = self._connections.popitem()
            if self._pool:
                self._pool[node].append(connection)
            else:
                connection.close()
