"""The controls of the client's methods `read_replica`, `replicas` and `digest`. `sunder try` and each run apply all of them.

A method that shows nothing, or that asks the whole cluster, makes any replicas seem to agree. So it must show a write, but
only on the replicas of its key, and not on a node that is cut off. A run cuts off a node only at its end, where that
cannot disturb the test.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, suppress

import msgspec

from sunder.checkers.health.digests import Digest
from sunder.harness.common.errors import UsageError
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.replicas.digests import connect
from sunder.harness.core.replicas.reader import ReplicaReader
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.declaration import is_leaderless
from sunder.harness.core.spec.guarantees import compares_digests
from sunder.harness.core.spec.inspector import Copy
from sunder.harness.core.spec.parts import Replication, Timing, Tolerance
from sunder.history.concerns import CONCERN, Concern
from sunder.history.generator import MS, SECOND
from sunder.history.recorder import Recorder
from sunder.nemeses.partition import HealPartition, Partition, both_ways
from sunder.workloads.connection import Definite, Indefinite

WORKLOAD = "register"
PAUSE_S = 0.1

WRITE_ATTEMPTS = 5

DIGEST_WRITES = 2
"""A digest must follow this many writes that its node cannot have, because background work may change it once."""

STRAY_KEYS = 3
"""So many keys in a row must be on a node that is not their replica, because a fallback node may hold one for a moment."""

WAITING_READS, WAITING_NS, WAITING_FACTOR = 3, 50 * MS, 5
"""A read waits for other nodes if so many in a row take this long, and so many times longer than without a partition."""

RECONNECTING_READS = 10
"""After the heal, such a read may stay slow until the nodes have connected again."""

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
    if compares_digests(cluster.database) and Replication.of(cluster.database).replicas != 1:
        await _prove_parts_are_shared(cluster)
    has_digests = compares_digests(cluster.database) and is_leaderless(cluster.database)
    if not (reads_replicas or has_digests):
        return ""
    if not has_method(cluster.client, "write"):
        return "not checked with a stale copy, because the client has no method `write`"
    key = cluster.canaries.make_key()
    with closing(ReplicaReader(cluster, WORKLOAD)) as reader:
        replicas = await _find_replicas(cluster, reader, key)
        if reads_replicas:
            await _prove_only_replicas_hold(cluster, reader)
        victim = next((node for node in reversed(replicas) if node != writer), None)
        if victim is None or len(replicas) < 2 or not _may_cut_off(cluster):
            return "not checked with a stale copy, because no replica may be cut off"
        async with _cutting_off(cluster, victim):
            error = await _write(cluster, writer, key)
            cut_off_ns = await _prove_read_is_stale(cluster, reader, key, victim) if reads_replicas else 0
            if reads_replicas and not error:
                others = [node for node in replicas if node != victim]
                await _await_value(cluster, reader, key, others, needs_all=False)
            if has_digests and not error:
                await _prove_digest_is_stale(cluster, writer, victim)
        if cut_off_ns > WAITING_NS:
            await _prove_read_has_not_waited(cluster, reader, key, victim, cut_off_ns)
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


async def _prove_only_replicas_hold(cluster: RunningCluster, reader: ReplicaReader) -> None:
    """If further nodes show a write, `replicas` has left out one that may be behind, or `read_replica` asks others."""
    nodes, key, strays = cluster.world.nodes, "", list[str]()
    for _ in range(STRAY_KEYS):
        replicas = await reader.find_replicas(key := cluster.canaries.make_key())
        if not replicas or len(replicas) == len(nodes) or await _write(cluster, replicas[0], key):
            return
        await asyncio.sleep(PAUSE_S)
        holders = list[str]()
        with suppress(UsageError):  # the client need not expect what a node answers about the keys of others
            holders = [node for node, copy in (await reader.read({key: nodes}))[key].items() if copy.ids]
        if not {*holders} > {*replicas}:
            return
        strays = [node for node in holders if node not in replicas]
    raise WrongMethod(
        "replicas",
        f"it does not name {strays[0]} for {key}, but `read_replica` returned that key there: name all nodes that "
        "store a key, and let `read_replica` ask no other node",
    )


async def _prove_read_is_stale(cluster: RunningCluster, reader: ReplicaReader, key: str, victim: str) -> int:
    """Returns how long the quickest read took."""
    times_ns: list[int] = []
    while len(times_ns) < WAITING_READS and all(each > WAITING_NS for each in times_ns):
        copy, taken_ns = await _time_read(cluster, reader, key, victim)
        if copy is None:
            problem = f"it failed on {victim}, which was cut off ({reader.errors[victim]})"
            raise WrongMethod("read_replica", f"{problem}: {ADVICE}")
        if copy.ids:
            problem = f"it returned a write on {victim}, which was cut off before that write"
            raise WrongMethod("read_replica", f"{problem}: {ADVICE}")
        times_ns.append(taken_ns)
    return min(times_ns)


async def _prove_read_has_not_waited(
    cluster: RunningCluster, reader: ReplicaReader, key: str, victim: str, cut_off_ns: int
) -> None:
    """A read that asks other nodes may fall back on its own copy. It then is slow in a partition, and never stale after it."""
    for _ in range(RECONNECTING_READS):
        copy, taken_ns = await _time_read(cluster, reader, key, victim)
        if cut_off_ns > WAITING_FACTOR * taken_ns:
            if copy is None or not copy.ids:
                return
            raise WrongMethod(
                "read_replica",
                f"it waited for {cut_off_ns / SECOND:.2g} s on {victim} while that was cut off, and returned the missed "
                f"write as soon as it was quick again: {ADVICE}",
            )


async def _time_read(
    cluster: RunningCluster, reader: ReplicaReader, key: str, node: str
) -> tuple[Copy | None, int]:
    began_ns = cluster.world.now_ns()
    copy = (await reader.read({key: [node]}))[key].get(node)
    return copy, cluster.world.now_ns() - began_ns


async def _prove_parts_are_shared(cluster: RunningCluster) -> None:
    """A node whose parts no other node reports is compared with none."""
    nodes = cluster.world.nodes
    with ExitStack() as stack:
        answers = [await stack.enter_context(closing(each)).digest() for each in connect(cluster, nodes)]
    parts = {node: each for node, each in zip(nodes, answers, strict=True) if isinstance(each, dict)}
    copies = Counter(part for own in parts.values() for part in own)
    for node, own in parts.items() if len(parts) == len(nodes) > 1 else ():
        if own and all(copies[part] == 1 for part in own):
            raise WrongMethod(
                "digest",
                f"no other node reports a part of {node}, such as {next(iter(own))!r}: give each part the same name on "
                "all of its replicas",
            )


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
