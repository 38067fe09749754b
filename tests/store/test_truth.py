"""Compares the consistency horizon with the true age of the oldest difference between replicas."""

from typing import Any

import pytest
from cluster import SECOND, Cluster
from fault_plans import plan

from sunder.harness.core.monitoring.samples import parse_metrics
from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.machine.draws import Draws
from sunder.nemeses.fault import Kill, Restart, healers
from sunder.store import versions
from sunder.store.config import Config
from sunder.store.node import Node

NODES = ("n1", "n2", "n3", "n4", "n5")
KEYS = tuple(f"k{i}" for i in range(8))
FAMILIES = ("partition", "kill", "pause", "power")
INTERVAL_NS = 2 * SECOND
POLL_NS = SECOND // 10
LOAD_NS = 25 * SECOND
SETTLE_NS = 6 * SECOND
"""The time that nodes need after the last fault to reconnect and to compare their data."""
CALM_NS = 12 * SECOND

Dot = tuple[int, int]


class Watched(Node):
    """A node that registers itself when its recovery is complete. Until then, tests see the Node object from before the
    restart."""

    def __init__(self, config: Config, runtime: Any, run: Run) -> None:
        super().__init__(config, runtime)
        self._run = run

    async def start(self) -> None:
        await super().start()
        self._run.standing[self.config.node] = self
        if not len(self.replica) and not self.hints.pending():
            self._run.truth.blank_ns[self.config.node] = self._run.world.now_ns()


class Truth:
    """Tracks the writes that one primary replica has and another one lacks, and how long each of them has been missing.

    A write is identified by its dot. Its age starts when it is first seen missing, so it is never too high.
    Writes known only to nodes that don't answer, or lost with a wiped disk, are excluded: no node could
    report them.
    """

    def __init__(self, standing: dict[str, Node]) -> None:
        self._standing = standing
        self._dots: dict[bytes, set[Dot]] = {}
        self._since: dict[tuple[bytes, Dot, str, str], int] = {}
        self.blank_ns: dict[str, int] = {}
        """For each node whose disk was wiped, the time at which it started again."""

    def age_ns(self, now_ns: int, answering: set[str]) -> int:
        """Returns the age of the oldest difference between replicas. Ignores differences that only unreachable nodes
        know."""
        seen: set[tuple[bytes, Dot, str, str]] = set()
        for name in KEYS:
            key = b"b/" + name.encode()
            primaries = next(iter(self._standing.values())).coordinator.place(key).primaries
            known = {primary: self._standing[primary].replica.load(key) for primary in primaries}
            clocks = {primary: self._dots_of(key, encoded) for primary, encoded in known.items()}
            for node in NODES:
                for target, hinted, encoded in self._standing[node].hints.pending():
                    if hinted == key and target in primaries and node in answering:
                        for dot in self._live(encoded):
                            if not self._covers(clocks[target], dot):
                                seen.add((key, dot, target, node))
            for dot in self._dots.get(key, set()):
                for lacking in primaries:
                    if not self._covers(clocks[lacking], dot):
                        seen.update(
                            (key, dot, lacking, holder)
                            for holder in primaries
                            if self._covers(clocks[holder], dot)
                        )
        self._since = {d: self._since.get(d, now_ns) for d in seen}
        since_ns = [
            min(max(since, self.blank_ns.get(node, 0)) for node in (lacking, holder) if node in answering)
            for (_, _, lacking, holder), since in self._since.items()
            if lacking in answering or holder in answering
        ]
        return now_ns - min(since_ns, default=now_ns)

    def _dots_of(self, key: bytes, encoded: bytes) -> dict[int, int]:
        self._dots.setdefault(key, set()).update(self._live(encoded))
        return {actor: counter for actor, counter, _ in versions.decode(encoded).clock} if encoded else {}

    @staticmethod
    def _live(encoded: bytes) -> list[Dot]:
        return [(v.actor, v.counter) for v in versions.decode(encoded).versions] if encoded else []

    @staticmethod
    def _covers(clock: dict[int, int], dot: Dot) -> bool:
        return clock.get(dot[0], 0) >= dot[1]


class Run:
    """One run with load and faults, followed by a quiet period. Collects every observation."""

    def __init__(self, seed: int, **settings: Any) -> None:
        self.standing: dict[str, Node] = {}
        self.truth = Truth(self.standing)
        self.draw = Draws(seed, "truth")
        self.too_low: list[str] = []
        self.too_high: list[str] = []
        self.oldest_ns = 0
        self.calm_from_ns = LOAD_NS + SETTLE_NS
        config = {
            "peers": dict.fromkeys(NODES, ""),
            "anti_entropy_interval_ms": INTERVAL_NS // 1_000_000,
            "horizon_mark_ms": INTERVAL_NS // 1_000_000,
            "clock_entries_max": 1_000,
            **settings,
        }
        self.world = SimWorld(
            NODES, seed, lambda node, runtime: Watched(Config(node=node, **config), runtime, self)
        )

    def play(self) -> None:
        self.world.run(self._main())

    async def _main(self) -> None:
        world = self.world
        try:
            await world.start()
            for client in range(4):
                world.spawn(self._client(client), name=f"client-{client}")
            disruptions = [
                world.spawn(self._disrupt(), name="harm"),
                world.spawn(self._destroy(), name="destroy"),
            ]
            while world.now_ns() < self.calm_from_ns + CALM_NS:
                await world.sleep(POLL_NS)
                await self._probe()
            for disruption in disruptions:
                await disruption  # raises an error if the fault had no effect
        finally:
            await world.stop()

    async def _client(self, client: int) -> None:
        cluster = Cluster(self.world)
        turn = 0
        while self.world.now_ns() < self.calm_from_ns + CALM_NS // 2:
            turn += 1
            await self.world.sleep(SECOND // 20 + self.draw("pause", client, turn) % (SECOND // 5))
            node = NODES[self.draw("node", client, turn) % len(NODES)]
            key = KEYS[self.draw("key", client, turn) % len(KEYS)]
            try:
                read = await cluster.ask(node, "GET", f"/kv/b/{key}")
                context = read.headers.get("x-causal-context", "")
                await cluster.ask(node, "PUT", f"/kv/b/{key}", b"%d-%d" % (client, turn), context=context)
            except Refused, Silence:
                continue

    async def _disrupt(self) -> None:
        for timed in plan(FAMILIES, NODES, LOAD_NS, 4 * SECOND, self.draw):
            await self.world.sleep(timed.time - self.world.now_ns())
            await self.world.inject(timed.fault)
        await self.world.sleep(LOAD_NS - self.world.now_ns())
        for fault in healers(FAMILIES, NODES):
            await self.world.inject(fault)

    async def _destroy(self) -> None:
        """Wipes the disk of one node, replaces it with an old copy, or does nothing. The seed decides which."""
        kind = self.draw("destroy") % 3
        node = NODES[self.draw("destroyed") % len(NODES)]
        platter = self.world.machines[node].platter
        await self.world.sleep(SECOND * (2 + self.draw("snapshot") % 8))
        snapshot = platter.snapshot()
        await self.world.sleep(SECOND * (1 + self.draw("destruction") % 8))
        if kind == 0:
            return
        await self.world.inject(Kill((node,)))
        if kind == 1:
            platter.put_back({})
        else:
            platter.put_back(snapshot)
        await self.world.inject(Restart((node,)))

    async def _probe(self) -> None:
        world = self.world
        pages = {node: await world.scrape(node) for node in NODES}
        said = {
            node: parse_metrics(page)["dynamo_consistency_horizon_seconds"]
            for node, page in pages.items()
            if page is not None
        }
        now_ns = world.now_ns()
        true_ns = self.truth.age_ns(now_ns, set(said))
        self.oldest_ns = max(self.oldest_ns, true_ns)
        horizon = max(said.values(), default=0.0)
        at = f"at {now_ns / 1e9:.1f} s the horizon is {horizon:.3f} s, and the truth {true_ns / 1e9:.3f} s"
        # Allow one microsecond for rounding, because seconds are printed as floats.
        if said and horizon * 1e9 < true_ns - 1_000:
            self.too_low.append(at)
        if now_ns >= self.calm_from_ns and horizon * 1e9 > true_ns + 2 * INTERVAL_NS:
            self.too_high.append(at)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 100], ids=["an old copy of a disk", "a wiped disk"])
def test_the_horizon_is_never_too_low_and_hardly_too_high_when_all_is_calm(seed: int) -> None:
    run = Run(seed)
    run.play()
    assert (run.too_low, run.too_high) == ([], [])
    assert run.oldest_ns > 3 * SECOND, "nothing ever diverged for long: this proves nothing"
