"""Measures how long it takes to start five containers, to inject faults into them, and to get an answer to a request.

    python tests/benchmarks/bench_docker.py [ROUNDS] [FAMILIES]

FAMILIES are families of faults, such as `clock,power,network`. The containers are then prepared for these faults.
Needs Docker, and the node image (`sunder image`).
"""

from __future__ import annotations

import contextlib
import statistics
import sys
import tempfile
import time
from collections.abc import Generator
from pathlib import Path

# A script can import only from its own folder. So add the repository and the helpers of the tests.
sys.path.insert(0, str(Path(__file__).parents[2]))
sys.path.insert(0, str(Path(__file__).parents[1] / "support"))

from containers import contained

from sunder.harness.worlds.containers.engine import engine
from sunder.harness.worlds.containers.image import current
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Action, HealPartition, Kill, Partition, Pause, Restart, Resume

NODES = ("n1", "n2", "n3", "n4", "n5")
HALVES = tuple((a, b) for a in NODES for b in NODES if (a in NODES[:2]) != (b in NODES[:2]))
PING = b"GET /ping HTTP/1.1\r\nHost: node\r\n\r\n"
PUT = b"PUT /kv/bench/key HTTP/1.1\r\nHost: node\r\nContent-Length: 100\r\n\r\n" + b"x" * 100
REQUESTS = 500


class Times:
    """The milliseconds that each step took."""

    def __init__(self) -> None:
        self._seen: dict[str, list[float]] = {}

    @contextlib.contextmanager
    def of(self, what: str) -> Generator[None]:
        began = time.perf_counter()
        yield
        self._seen.setdefault(what, []).append((time.perf_counter() - began) * 1000)

    async def inject(self, what: str, world: NodesWorld, fault: Action) -> None:
        with self.of(what):
            evidence = await world.inject(fault)
        assert evidence.verified, evidence

    def show(self) -> None:
        for what, figures in self._seen.items():
            print(
                f"{what:38} median {statistics.median(figures):9.2f} ms, "
                f"best {min(figures):9.2f}, worst {max(figures):9.2f}, n {len(figures)}"
            )


def measure(tag: str, folder: Path, families: tuple[str, ...], times: Times) -> None:
    """Starts and stops one world."""
    world = contained(NODES, tag, folder, families=families)

    async def main() -> None:
        with times.of("five containers answer /ping"):
            await world.start()
        # Wait until the nodes have finished their own messages after the start.
        await world.sleep(1_000_000_000)
        for _ in range(5):
            for what, fault in (
                ("partition 2|3", Partition("halves", HALVES)),
                ("heal", HealPartition()),
                ("reject 2|3", Partition("halves", HALVES, mode="reject")),
                ("replace by one-way", Partition("one-way", (("n1", "n2"),))),
                ("heal", HealPartition()),
            ):
                await times.inject(f"{what}, probed and counted", world, fault)
        for what, fault in (
            ("kill two", Kill(NODES[:2])),
            ("restart two until /ping", Restart(NODES[:2])),
            ("pause two", Pause(NODES[:2])),
            ("resume two", Resume(NODES[:2])),
        ):
            await times.inject(what, world, fault)
        transport = world.transport("n3", client="bench")
        for what, payload in (("GET /ping", PING), ("PUT, w = 2 of 3", PUT)):
            for _ in range(REQUESTS):
                with times.of(what):
                    await transport.request(payload, 5_000_000_000)
        transport.close()
        with times.of("stop and remove"):
            await world.stop()

    world.run(main())


def main() -> None:
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else 3
    families = tuple(sys.argv[2].split(",")) if len(sys.argv) > 2 else ()
    with contextlib.closing(engine()) as client:
        tag = current(client)
    times = Times()
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as folder:
            measure(tag, Path(folder), families, times)
    times.show()


if __name__ == "__main__":
    main()
