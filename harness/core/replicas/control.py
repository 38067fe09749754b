"""The controls of the client's methods `read_replica`, `replicas` and `digest`. `sunder try` and each run apply all of them.

A method that shows nothing, or that asks the whole cluster, makes any replicas seem to agree. So it must show a write, and
a node that is cut off must not show one. A run cuts off a node only at its end, where that cannot disturb the test.
"""

import asyncio
from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import ExitStack, asynccontextmanager, closing

import msgspec

from sunder.checkers.health.digests import Digest
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.digests import connect
from sunder.harness.core.replicas.reader import ReplicaReader
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.declaration import is_leaderless
from sunder.harness.core.spec.guarantees import compares_digests
from sunder.harness.core.spec.parts import Replication, Timing, Tolerance
from sunder.history.concerns import CONCERN, Concern
from sunder.history.generator import SECOND
from sunder.history.recorder import Recorder
from sunder.nemeses.partition import HealPartition, Partition, both_ways
from sunder.workloads.connection import Definite, Indefinite

WORKLOAD = "register"
PAUSE_S = 0.1

WRITE_ATTEMPTS = 5

DIGEST_WRITES = 2
"""A digest must follow this many writes that its node cannot have, because background work may change it once."""

USUAL_REPLICAS = 3
"""In a larger cluster, it is likely that not every node stores every key."""

ADVICE = "it must return what this node itself stores, and ask no other node"

ONE_REPLICA = (
    "it names only one node for {}, so no copies can be compared: return all nodes that should store the key"
)


class WrongMethod(ValueError):
    """A method of the client does not show what single nodes store."""

    def __init__(self, method: str, problem: str) -> None:
        super().__init__(problem)
        self.method = method


def record_problem(recorder: Recorder, method: str, problem: str) -> None:
    """Leaves the obligation of a method open."""
    concern = Concern("instrument", method, f"`{method}` cannot measure the replicas: {problem}")
    recorder.observe(CONCERN, msgspec.to_builtins(concern))


async def prove_write_is_shown(cluster: RunningCluster, writer: str, *, needs_all: bool = False) -> None:
    """Writes a key, and raises WrongMethod unless `read_replica` comes to show it on a replica, or on all.

    If the client names no replicas of a large cluster, all nodes must show it. Leaves other errors to the run.
    """
    key = cluster.canaries.make_key()
    if not has_method(cluster.client, "write") or await _write(cluster, writer, key):
        return
    needs_all |= len(cluster.world.nodes) > USUAL_REPLICAS and not has_method(cluster.client, "replicas")
    with closing(ReplicaReader(cluster, WORKLOAD)) as reader:
        if replicas := await reader.find_replicas(key):
            await _await_value(cluster, reader, key, replicas, needs_all=needs_all)


async def prove_stale_copy_is_shown(cluster: RunningCluster, writer: str, *, reads_replicas: bool) -> str:
    """Cuts off a node, and writes through the node `writer`. Returns what that has shown, or why it was not tried.

    Raises WrongMethod if a method does not show that the node has missed the write, and UsageError if its code is wrong.
    """
    has_digests = compares_digests(cluster.database) and is_leaderless(cluster.database)
    if not (reads_replicas or has_digests):
        return ""
    if not has_method(cluster.client, "write"):
        return "not checked with a stale copy, because the client has no method `write`"
    key = cluster.canaries.make_key()
    with closing(ReplicaReader(cluster, WORKLOAD)) as reader:
        replicas = await _find_replicas(cluster, reader, key)
        victim = next((node for node in reversed(replicas) if node != writer), None)
        if victim is None or len(replicas) < 2 or not _may_cut_off(cluster):
            return "not checked with a stale copy, because no replica may be cut off"
        async with _cutting_off(cluster, victim):
            error = await _write(cluster, writer, key)
            if reads_replicas:
                await _prove_read_is_stale(reader, key, victim)
            if reads_replicas and not error:
                others = [node for node in replicas if node != victim]
                await _await_value(cluster, reader, key, others, needs_all=False)
            if has_digests and not error:
                await _prove_digest_is_stale(cluster, writer, victim)
    if error:
        return f"answers on {victim} while it is cut off; not checked with a stale copy, because no write succeeded"
    return f"shows the stale copy of {victim} while it is cut off"


async def _find_replicas(cluster: RunningCluster, reader: ReplicaReader, key: str) -> Sequence[str]:
    replicas, declared = await reader.find_replicas(key), Replication.of(cluster.database).replicas
    if not replicas:
        raise WrongMethod("replicas", f"it failed on every node ({next(iter(reader.errors.values()), '')})")
    if len(replicas) == 1 != declared:
        raise WrongMethod("replicas", ONE_REPLICA.format(key))
    if declared and len(replicas) < min(declared, len(cluster.world.nodes)):
        raise WrongMethod(
            "replicas", f"it names {len(replicas)} nodes for {key}, but {declared} store each key"
        )
    return replicas


def _may_cut_off(cluster: RunningCluster) -> bool:
    tolerance = Tolerance.of(cluster.database)
    harmful = (*tolerance.excluded_faults, *(each.fault for each in tolerance.expected_exits))
    return Partition.family not in harmful and bool(cluster.world.support(Partition.family).mechanism)


@asynccontextmanager
async def _cutting_off(cluster: RunningCluster, victim: str) -> AsyncGenerator[None]:
    others = [node for node in cluster.world.nodes if node != victim]
    try:
        await cluster.world.inject(Partition("isolate", tuple(sorted(both_ways([victim], others)))))
        yield
    finally:
        await cluster.world.inject(HealPartition())


async def _prove_read_is_stale(reader: ReplicaReader, key: str, victim: str) -> None:
    copy = (await reader.read({key: [victim]}))[key].get(victim)
    if copy is None:
        problem = f"it failed on {victim}, which was cut off ({reader.errors[victim]})"
    elif copy.ids:
        problem = f"it returned a write on {victim}, which was cut off before that write"
    else:
        return
    raise WrongMethod("read_replica", f"{problem}: {ADVICE}")


async def _prove_digest_is_stale(cluster: RunningCluster, writer: str, victim: str) -> None:
    nodes = [victim, *(node for node in cluster.world.nodes if node != victim)]
    with ExitStack() as stack:
        own, *others = (stack.enter_context(closing(each)) for each in connect(cluster, nodes))
        before = await own.digest()
        if isinstance(before, Digest) and before.error:
            raise WrongMethod(
                "digest", f"it failed on {victim}, which was cut off ({before.error}): {ADVICE}"
            )
        for _ in range(DIGEST_WRITES):
            await _write(cluster, writer, cluster.canaries.make_key())
            if (after := await own.digest()) == before or after not in [
                await each.digest() for each in others
            ]:
                return
            before = after
    raise WrongMethod(
        "digest", f"on {victim}, which was cut off, it followed the writes of the others: {ADVICE}"
    )


async def _write(cluster: RunningCluster, node: str, key: str) -> str:
    """Gives a new key the value 1. Returns the last error if that fails."""
    error = ""
    with closing(cluster.connection_to(lambda _: cluster.node(node), WORKLOAD)) as connection:
        for _ in range(WRITE_ATTEMPTS):
            try:
                await connection.put(key, 1, context=(await connection.get(key)).context)
            except (Definite, Indefinite) as problem:
                error = str(problem)
                await asyncio.sleep(cluster.test.election_ns / SECOND)
            else:
                return ""
    return error


async def _await_value(
    cluster: RunningCluster, reader: ReplicaReader, key: str, nodes: Collection[str], *, needs_all: bool
) -> None:
    """Raises WrongMethod unless one of these nodes, or all of them, come to hold the value."""
    seconds, clock = Timing.of(cluster.database).formation_seconds, asyncio.get_running_loop()
    end = clock.time() + seconds
    while True:
        copies = (await reader.read({key: nodes}))[key]
        lacking = [node for node in nodes if node not in copies or {*copies[node].ids} != {1}]
        if len(lacking) < (1 if needs_all else len(nodes)):
            return
        if clock.time() > end:
            break
        await asyncio.sleep(PAUSE_S)
    if (node := lacking[0]) not in copies:
        raise WrongMethod("read_replica", f"it failed on {node} ({reader.errors[node]}): {ADVICE}")
    raise WrongMethod(
        "read_replica",
        f"{seconds:g} s after a write of 1, it returned {[*copies[node].ids]} on {node}: it must return what "
        "`read` would, and if not every node stores every key, `replicas(key)` must name those that do",
    )
