"""The controls of `read_replica`. Each run proves that it shows a write, and `sunder try` that it shows a stale value."""

import asyncio
from collections.abc import Collection
from contextlib import closing

from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.reader import ReplicaReader
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.parts import Timing
from sunder.history.generator import SECOND
from sunder.nemeses.partition import HealPartition, Partition, both_ways
from sunder.workloads.connection import Definite, Indefinite

WORKLOAD = "register"
OLD, NEW = 1, 2
PAUSE_S = 0.1

WRITE_ATTEMPTS = 5

USUAL_REPLICAS = 3
"""In a larger cluster, it is likely that not every node stores every key."""

ADVICE = "it must return what this node itself stores, and ask no other node"


async def control_replica_reads(cluster: RunningCluster) -> None:
    """Writes a key, and raises ValueError unless a replica comes to show it.

    If the client names no replicas of a large cluster, all nodes must show it. Leaves other errors to the run.
    """
    nodes, key = cluster.world.nodes, cluster.canaries.make_key()
    if not has_method(cluster.client, "write") or await _write(
        cluster, cluster.leader_name or nodes[0], key, OLD
    ):
        return
    needs_all = len(nodes) > USUAL_REPLICAS and not has_method(cluster.client, "replicas")
    with closing(ReplicaReader(cluster, WORKLOAD)) as reader:
        if replicas := await reader.find_replicas(key):
            await _await_value(cluster, reader, key, replicas, needs_all=needs_all)


async def try_replica_reads(cluster: RunningCluster, writer: str) -> str:
    """Writes a key through the node `writer`, cuts off one of its replicas, and writes it again.

    Returns what that has shown. Raises ValueError if the replica reads are wrong, and UsageError if their code is.
    """
    if not has_method(cluster.client, "write"):
        return "not checked, because the client has no method `write`"
    key = cluster.canaries.make_key()
    with closing(ReplicaReader(cluster, WORKLOAD)) as reader:
        replicas = await reader.find_replicas(key)
        if not replicas:
            raise ValueError(f"`replicas` failed on every node ({next(iter(reader.errors.values()), '')})")
        if error := await _write(cluster, writer, key, OLD):
            raise ValueError(f"a write through {writer} failed: {error}")
        await _await_value(cluster, reader, key, replicas, needs_all=True)
        victim = next((node for node in reversed(replicas) if node != writer), None)
        if victim is None or not cluster.world.support("partition").mechanism:
            return f"shows a write on {', '.join(replicas)}; not checked with a stale value"
        others = [node for node in cluster.world.nodes if node != victim]
        try:
            await cluster.world.inject(Partition("isolate", tuple(sorted(both_ways([victim], others)))))
            error = await _write(cluster, writer, key, NEW)
            copy = (await reader.read({key: [victim]}))[key].get(victim)
        finally:
            await cluster.world.inject(HealPartition())
    if copy is None:
        raise ValueError(f"it failed on {victim}, which was cut off ({reader.errors[victim]}): {ADVICE}")
    if copy.ids != (OLD,):
        raise ValueError(
            f"{victim} was cut off when it held {OLD}, but the method returned {[*copy.ids]}: {ADVICE}"
        )
    if error:
        return f"answers on {victim} while it is cut off; not checked with a stale value, because no write succeeded"
    return f"shows the stale value of {victim} while it is cut off"


async def _write(cluster: RunningCluster, node: str, key: str, value: int) -> str:
    """Replaces the key's value. Returns the last error if that fails."""
    error = ""
    with closing(cluster.connection_to(lambda _: cluster.node(node), WORKLOAD)) as connection:
        for _ in range(WRITE_ATTEMPTS):
            try:
                await connection.put(key, value, context=(await connection.get(key)).context)
            except (Definite, Indefinite) as problem:
                error = str(problem)
                await asyncio.sleep(cluster.test.election_ns / SECOND)
            else:
                return ""
    return error


async def _await_value(
    cluster: RunningCluster, reader: ReplicaReader, key: str, nodes: Collection[str], *, needs_all: bool
) -> None:
    """Raises ValueError unless one of these nodes, or all of them, come to hold the first value."""
    seconds, clock = Timing.of(cluster.database).formation_seconds, asyncio.get_running_loop()
    end = clock.time() + seconds
    while True:
        copies = (await reader.read({key: nodes}))[key]
        lacking = [node for node in nodes if node not in copies or copies[node].ids != (OLD,)]
        if len(lacking) < (1 if needs_all else len(nodes)):
            return
        if clock.time() > end:
            break
        await asyncio.sleep(PAUSE_S)
    if (node := lacking[0]) not in copies:
        raise ValueError(f"it failed on {node} ({reader.errors[node]}): {ADVICE}")
    raise ValueError(
        f"{seconds:g} s after a write of {OLD}, it returned {[*copies[node].ids]} on {node}: it must return what "
        "`read` would, and if not every node stores every key, `replicas(key)` must name those that do"
    )
