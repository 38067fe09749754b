"""Compares each metric with what the nodes really did."""

from collections.abc import Awaitable, Callable
from typing import Any

from cluster import SECOND
from scenes import scene
from simulated import NODES, Scene

from sunder.harness.core.monitoring.samples import parse_metrics
from sunder.nemeses.fault import HealPartition, Kill, Partition, Restart
from sunder.store import versions
from sunder.store.exchange import SLICE


class Measured(Scene):
    async def shown(self, node: str) -> dict[str, float]:
        page = await self.world.scrape(node)
        assert page is not None
        return parse_metrics(page)

    async def summed(self, metric: str) -> float:
        """The sum over all nodes and labels."""
        pages = [await self.shown(node) for node in NODES]
        return sum(
            value for page in pages for series, value in page.items() if series.partition("{")[0] == metric
        )


def play(scene: Callable[[Measured], Awaitable[None]], **settings: Any) -> None:
    Measured(seed=3, **settings).play(scene)


@scene(play)
async def test_counters_of_hints_are_correct(c: Measured) -> None:
    dead = (await c.primaries("k0"))[0]
    await c.world.inject(Kill((dead,)))
    alive = [node for node in NODES if node != dead]
    await c.world.sleep(4 * SECOND)  # until all other nodes consider it down
    for turn in range(40):
        assert (await c.ask(alive[turn % 4], "PUT", f"/kv/b/k{turn}", b"v")).status == 204
    await c.world.sleep(2 * SECOND)
    series = f'dynamo_hinted_handoff_pending{{target="{dead}"}}'
    before = {node: (await c.shown(node)).get(series, 0) for node in alive}
    # After a restart, the nodes know only what is on their disks.
    await c.world.inject(Kill(tuple(alive)))
    await c.world.inject(Restart(tuple(alive)))
    assert {node: (await c.shown(node)).get(series, 0) for node in alive} == before
    assert sum(before.values()) > 10
    await c.world.inject(Restart((dead,)))
    await c.world.sleep(10 * SECOND)
    assert await c.summed("dynamo_hinted_handoff_pending") == 0
    assert await c.summed("dynamo_hints_delivered_total") == sum(before.values())


@scene(play, sloppy=False, anti_entropy=False)
async def test_a_read_repair_is_counted_for_each_updated_replica(c: Measured) -> None:
    first, second, third = await c.primaries("k")
    await c.world.inject(Kill((second, third)))
    await c.ask(first, "PUT", "/kv/b/k?w=1", b"v")
    await c.world.inject(Restart((second, third)))
    await c.world.sleep(3 * SECOND)
    assert (await c.held(second, "k"), await c.held(third, "k")) == ([], [])
    assert await c.summed("dynamo_read_repairs_total") == 0
    assert (await c.ask(first, "GET", "/kv/b/k?r=3")).body == b"v"
    assert (await c.held(second, "k"), await c.held(third, "k")) == ([b"v"], [b"v"])
    assert await c.summed("dynamo_read_repairs_total") == 2


@scene(play)
async def test_only_the_lag_of_a_disconnected_peer_grows(c: Measured) -> None:
    await c.world.sleep(10 * SECOND)
    await c.world.inject(Partition("drop", (("n1", "n2"), ("n2", "n1"))))
    await c.world.sleep(30 * SECOND)
    shown = await c.shown("n1")
    lags = {peer: shown[f'dynamo_anti_entropy_lag_seconds{{peer="{peer}"}}'] for peer in NODES[1:]}
    assert 30 < lags.pop("n2") < 36
    assert all(lag < 10 for lag in lags.values())
    assert 30 < shown["dynamo_consistency_horizon_seconds"] < 36
    assert (await c.shown("n3"))["dynamo_consistency_horizon_seconds"] < 10
    await c.world.inject(HealPartition())
    await c.world.sleep(10 * SECOND)
    assert (await c.shown("n1"))["dynamo_consistency_horizon_seconds"] < 10


@scene(play, anti_entropy=False)
async def test_the_build_time_of_a_tree_includes_its_pauses(c: Measured) -> None:
    node = c.nodes["n1"]
    token_range = node.ring.range_of(b"b/k0")
    keys = [b"b/k%d" % i for i in range(400_000)]
    mine = [key for key in keys if node.ring.range_of(key) == token_range][: 2 * SLICE + 1]
    record = versions.encode(versions.put(versions.EMPTY, (), 1 << 40, 1, b"v"))
    for key in mine:
        node.replica.join(key, record)
    await c.world.sleep(SECOND)
    await c.world.inject(Kill(("n1",)))
    await c.world.inject(Restart(("n1",)))
    await c.world.sleep(2 * SECOND)
    assert (await c.shown("n1"))["dynamo_merkle_tree_build_seconds"] >= 0.002


@scene(play)
async def test_requests_and_failed_quorums_are_counted(c: Measured) -> None:
    first, *others = await c.primaries("k")
    await c.ask(first, "PUT", "/kv/b/k?w=3", b"v")
    assert await c.summed("dynamo_keys") == 3
    await c.world.inject(Kill(tuple(others)))
    assert (await c.ask(first, "PUT", "/kv/b/k?pw=2&timeout_ms=300", b"w")).status == 503
    await c.ask(first, "GET", "/kv/b/k?r=1")
    shown = await c.shown(first)
    assert [shown[f'dynamo_request_seconds_count{{op="{op}"}}'] for op in ("get", "put")] == [1, 2]
    assert sum(value for series, value in shown.items() if "quorum_failures_total" in series) == 1
