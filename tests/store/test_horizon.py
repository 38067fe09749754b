"""The consistency horizon after restarts, reboots and clock changes."""

from collections.abc import Awaitable, Callable

import msgspec
import pytest
import ringed
import simulated
from cluster import SECOND, Cluster
from scenes import scene
from simulated import NODES, Scene

from sunder.harness.core.monitoring.samples import parse_metrics
from sunder.nemeses.fault import Kill, PowerLoss, Restart, Skew


def play(scene: Callable[[Scene], Awaitable[None]]) -> None:
    simulated.play(scene, horizon_mark_ms=2_000)


async def age(c: Cluster, node: str) -> float:
    """Returns the reported age of the oldest hint. Checks that the horizon is at least as high."""
    status = msgspec.json.decode((await c.ask(node, "GET", "/status")).body)
    assert status["consistency_horizon_seconds"] >= status["oldest_hint_seconds"]
    return status["oldest_hint_seconds"]


async def hint(c: Cluster) -> tuple[str, str]:
    """Creates one hint. Returns (node that stores it, its target)."""
    dead, *alive = await c.primaries("k")
    await c.world.inject(Kill((dead,)))
    assert (await c.ask(alive[0], "PUT", "/kv/b/k", b"v")).status == 204
    await c.world.sleep(SECOND)
    holders = [node for node in NODES if node != dead and await c.hints(node)]
    assert len(holders) == 1
    return holders[0], dead


@pytest.mark.parametrize("off_seconds", [-120, 120])
@scene(play)
async def test_a_hint_keeps_its_age_after_a_kill_even_if_the_wall_clock_jumps(
    c: Cluster, off_seconds: int
) -> None:
    holder, _ = await hint(c)
    await c.world.sleep(20 * SECOND)
    await c.world.inject(Kill((holder,)))
    await c.world.sleep(10 * SECOND)
    await c.world.inject(Skew({holder: off_seconds * SECOND}))
    await c.world.inject(Restart((holder,)))
    assert 30.7 < await age(c, holder) < 32.5


@scene(play)
async def test_after_a_power_loss_the_wall_clock_gives_the_age_of_a_hint(c: Cluster) -> None:
    holder, _ = await hint(c)
    await c.world.sleep(20 * SECOND)
    await c.world.inject(PowerLoss((holder,)))
    await c.world.sleep(10 * SECOND)
    await c.world.inject(Restart((holder,)))
    assert 30.7 < await age(c, holder) < 32.5


@scene(ringed.play)
async def test_the_horizon_grows_while_a_node_is_dead_and_falls_after_its_replacement(
    c: ringed.Ringed,
) -> None:
    living = ("n1", "n2", "n4", "n5", "n6")
    await c.fill(40)
    await c.world.inject(Kill(("n3",)))
    await c.world.sleep(30 * SECOND)
    await c.fill(40)
    assert 30 < await horizon(c, living) < 40
    assert await c.change("n2", "replace", dead="n3", name="n6") == 202
    await c.settled(4, living, *living)
    await c.world.sleep(12 * SECOND)
    assert await horizon(c, living) < 10
    assert [await c.hints(node) for node in living] == [[]] * 5


async def horizon(c: Cluster, nodes: tuple[str, ...]) -> float:
    pages = [await c.world.scrape(node) for node in nodes]
    return max(
        parse_metrics(page)["dynamo_consistency_horizon_seconds"] for page in pages if page is not None
    )


@pytest.mark.slow
@scene(ringed.play)
async def test_a_returned_token_range_does_not_keep_its_old_age(c: ringed.Ringed) -> None:
    await c.fill(40)
    members = ("n1", "n2", "n3", "n4", "n5")
    for turn in range(2):
        assert await c.change("n2", "join", name="n6") == 202
        highest = 0.0
        for _ in range(30):
            await c.world.sleep(SECOND // 2)
            highest = max(highest, await horizon(c, (*members, "n6")))
        assert highest < 15, f"join {turn + 1}"
        assert await c.change("n2", "leave", name="n6") == 202
        await c.settled(8 * (turn + 1), members, *members)
        await c.world.sleep(60 * SECOND)
