"""Measures anti-entropy: the time and memory for Merkle trees, and the size of the messages.

    python tests/benchmarks/bench_merkle.py

The messages are those of nodes in the simulator, so their size does not depend on the machine. Each CPU time
is the shortest of several measurements.
"""

import http.client
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from time import process_time
from typing import Any

sys.path[:0] = [
    str(Path(__file__).parents[1] / "support"),
    str(Path(__file__).parents[1] / "store"),
]

from cluster import SECOND, Cluster  # noqa: E402 # found by the path above
from node_processes import NodeProcesses  # noqa: E402 # found by the path above
from planted import Nodes, record  # noqa: E402 # found by the path above

from sunder.nemeses.fault import HealPartition, Partition  # noqa: E402 # found by the path above
from sunder.store.merkle import TokenRange, depth_for, entry_hash  # noqa: E402 # found by the path above
from sunder.store.ring import token  # noqa: E402 # found by the path above

MILLION = 1_000_000


def best(times: int, work: Callable[[], Any]) -> float:
    found = float("inf")
    for _ in range(times):
        began = process_time()
        work()
        found = min(found, process_time() - began)
    return found


def trees() -> None:
    for ranges in (1, 32):
        held = [TokenRange(ranges) for _ in range(ranges)]
        for i in range(MILLION):
            key = b"bucket/key-%d" % i
            held[token(key) * ranges >> 64].records[key] = record(b"value-%d" % i)

        def build(held: list[TokenRange] = held) -> None:
            for r in held:
                r.tree = None
                r.ensure_tree()

        seconds = best(3, build)
        tracemalloc.start()
        build()
        current, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        print(
            f"build, {MILLION:,} keys in {ranges} ranges: {seconds:.3f} s; "
            f"kept {current / 1e6:.1f} MB, {peak / 1e6:.1f} MB at the peak"
        )
    r, key = held[0], next(iter(held[0].records))
    key_token, old, new = token(key), r.records[key], record(b"another", 2)
    tree, difference = r.ensure_tree(), entry_hash(token(key), b"x")
    n = 200_000

    def hashes() -> None:
        for _ in range(n):
            entry_hash(key_token, old)
            entry_hash(key_token, new)

    def updates() -> None:
        for _ in range(n):
            tree.change(key_token, difference)

    def puts() -> None:
        for _ in range(n):
            r.put(key, key_token, new)

    print(
        f"update of leaf and root: {best(5, updates) / n * 1e6:.2f} us; complete put: {best(5, puts) / n * 1e6:.2f} us, "
        f"including {best(5, hashes) / n * 1e6:.2f} us for two hashes"
    )


def exchanges(ranges: int, diverged: int) -> None:
    """Measures an exchange between two replicas with a million keys. Each has some records that are newer than the other's."""
    nodes = Nodes(token_ranges=ranges, anti_entropy=False, anti_entropy_bytes_per_second=1 << 40)

    async def scene(c: Cluster) -> None:
        sets = [nodes[name].replica.ranges for name in ("n1", "n2")]
        for i in range(MILLION):
            key = b"b/k%d" % i
            number = token(key) * ranges >> 64
            value = record(b"v")
            for held in sets:
                held[number].records[key] = value
        for held in sets:
            for r in held.values():
                r.tree = None
                r.ensure_tree()
        step = MILLION // diverged
        for i in range(diverged):
            key = b"b/k%d" % (i * step)
            sets[i % 2][token(key) * ranges >> 64].put(key, token(key), record(b"new", 2))
        began_ns, cpu = c.world.now_ns(), process_time()
        for number in range(ranges):
            assert await nodes.exchange("n1", "n2", number)
        seconds, cpu = (c.world.now_ns() - began_ns) / 1e9, process_time() - cpu
        assert nodes.held("n1") == nodes.held("n2")
        total = sum(nodes[name].metrics.anti_entropy_exchange_bytes for name in ("n1", "n2"))
        keys = sum(nodes[name].anti_entropy.counters.keys_sent for name in ("n1", "n2"))
        records = keys * (len(b"b/k") + len(str(MILLION - 1)) + len(record(b"new", 2)))
        print(
            f"{diverged:,} of {MILLION:,} keys diverged, {ranges} ranges: {total / diverged:.0f} bytes sent for each "
            f"of them, {(total - records) / diverged:.0f} without the records; {keys / diverged:.2f} records sent for each; "
            f"{seconds:.1f} simulated s, {cpu:.1f} s of CPU for both nodes"
        )

    nodes.play(scene)


def idle() -> None:
    nodes = Nodes(anti_entropy_interval_ms=1_000)

    async def scene(c: Cluster) -> None:
        for name in ("n1", "n2", "n3"):
            nodes.plant(name, range(10_000))
        await c.world.sleep(3 * SECOND)

        def sent() -> tuple[int, int]:
            found = [nodes[name] for name in ("n1", "n2", "n3")]
            exchanges = sum(node.anti_entropy.counters.exchanges for node in found)
            return sum(node.metrics.anti_entropy_exchange_bytes for node in found), exchanges

        before = sent()
        await c.world.sleep(60 * SECOND)
        total, pairs = (now - then for now, then in zip(sent(), before, strict=True))
        print(f"idle: {total / pairs:.1f} bytes for each range, peer and interval; 8 of them are the root")

    nodes.play(scene)


def heal() -> None:
    """Measures the repair of ten thousand keys that were written while one of three simulated nodes was cut off."""
    nodes = Nodes(anti_entropy_interval_ms=5_000)

    async def scene(c: Cluster) -> None:
        for name in ("n1", "n2", "n3"):
            nodes.plant(name, range(100_000))
        await c.world.sleep(2 * SECOND)
        links = [(a, b) for a in ("n1", "n2") for b in ("n3",)]
        await c.world.inject(Partition("isolate", tuple(links + [(b, a) for a, b in links])))
        await c.world.sleep(5 * SECOND)
        for name in ("n1", "n2"):
            nodes.plant(name, range(0, 100_000, 10), b"new", 2)
        await c.world.sleep(SECOND)
        await c.world.inject(HealPartition())
        began_ns, cpu = c.world.now_ns(), process_time()
        while not nodes.agree:
            await c.world.sleep(SECOND // 20)
        print(
            f"10,000 of 100,000 keys diverged: repaired {(c.world.now_ns() - began_ns) / 1e9:.2f} simulated s after the heal, "
            f"{process_time() - cpu:.1f} s of CPU for the three nodes and this check"
        )

    nodes.play(scene)


def over_sockets() -> None:
    """Measures the repair of ten thousand keys that were overwritten while one of three real nodes was down."""
    settings = {"hinted_handoff": False, "sloppy": False, "read_repair": "off"}
    with (
        tempfile.TemporaryDirectory() as directory,
        NodeProcesses(Path(directory), **settings) as ring,
        closing(http.client.HTTPConnection("127.0.0.1", ring.http_ports["a"])) as connection,
    ):

        def overwrite() -> None:
            for i in range(10_000):
                connection.request("PUT", f"/kv/b/k{i}", b"x" * 100)
                assert connection.getresponse().read() == b""

        def alike() -> bool:
            return len({ring.ask(name, "GET", "/admin/digest").body for name in "abc"}) == 1

        overwrite()
        while not alike():
            time.sleep(0.1)
        ring.kill("c")
        overwrite()
        ring.start("c")
        began = time.monotonic()
        while not alike():
            time.sleep(0.05)
        print(
            f"10,000 keys diverged, three processes: repaired {time.monotonic() - began:.1f} s after the restarted node has answered"
        )


def main() -> None:
    print(f"a tree of {MILLION:,} keys has 2**{depth_for(MILLION)} leaves")
    trees()
    idle()
    heal()
    over_sockets()
    for ranges in (1, 32):
        for diverged in (10, 1_000):
            exchanges(ranges, diverged)


if __name__ == "__main__":
    main()
