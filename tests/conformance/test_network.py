"""Impaired links in every world: the effect is limited to these links and ends with the repair."""

from typing import Any, cast

import pytest
from cluster import Cluster
from worlds import NODES, everywhere

from sunder.nemeses.base import Link
from sunder.nemeses.fault import (
    HealPartition,
    Impair,
    Kill,
    Partition,
    ResetConnections,
    Restart,
    RestoreLinks,
)

FAMILIES = ("network", "partition", "kill")

MS = 1_000_000
ALL: tuple[Link, ...] = tuple((a, b) for a in NODES for b in NODES if a != b)
OUT: tuple[Link, ...] = tuple(("n1", other) for other in NODES[1:])
PAIR: tuple[Link, ...] = (("n1", "n2"), ("n2", "n1"))


async def quickest_ms(c: Cluster, node: str, key: str) -> float:
    """Writes several times to all three primary replicas, with this node as coordinator. Returns the time of the fastest
    write."""
    took: list[int] = []
    for number in range(60):
        began_ns = c.world.now_ns()
        # A node may reject writes while it believes that a primary replica is dead.
        if (await c.ask(node, "PUT", f"/kv/b/{key}?w=3&pw=3", b"%d" % number)).status == 204:
            took.append(c.world.now_ns() - began_ns)
        if len(took) == 6:
            break
        await c.world.sleep(50 * MS)
    return min(took) / MS


async def until_quick(c: Cluster, node: str, below_ms: int) -> None:
    """Waits until a write takes less than `below_ms`. On a busy machine, writes can be slow for a while without a fault."""

    async def is_quick() -> bool:
        return await quickest_ms(c, node, "k") < below_ms

    await c.until(is_quick, True)


async def bulk_ms(c: Cluster, node: str) -> float:
    """Sends several large writes to this node, which copies each of them to at least two others. Returns the time of
    the fastest write."""
    took: list[int] = []
    for number in range(3):
        began_ns = c.world.now_ns()
        await c.ask(node, "PUT", f"/kv/b/bulk{number}?w=3&timeout_ms=4000", bytes(20_000))
        took.append(c.world.now_ns() - began_ns)
    return min(took) / MS


async def written(c: Cluster, node: str, key: str) -> int:
    return (await c.ask(node, "PUT", f"/kv/b/{key}", b"v")).status


async def read(c: Cluster, node: str, key: str) -> set[bytes]:
    """Returns all values of the key. There may be several, because writes without a read create siblings."""
    return set((await c.ask(node, "GET", f"/kv/b/{key}")).values)


@pytest.mark.also_in("lockstep", "ssh")
@pytest.mark.proves("impair", "restore-links")
@everywhere
async def test_a_slow_link_delays_only_one_direction(c: Cluster) -> None:
    a, b, third = await c.primaries("k")
    slow = await c.world.inject(Impair("slow", ((a, b),), delay_ms=300))
    assert slow.verified
    assert list(slow.after) == [f"{a}>{b}", "packets"]
    assert await quickest_ms(c, a, "k") >= 300
    assert await quickest_ms(c, b, "k") >= 300, "answers over the link are as slow as requests"
    await until_quick(c, third, 300)
    sound = await c.world.inject(RestoreLinks())
    assert sound.verified
    assert sound.fired
    await until_quick(c, a, 300)


@pytest.mark.also_in("lockstep")
@pytest.mark.parametrize(
    "fault",
    [
        Impair("jittery", PAIR, delay_ms=10, jitter_ms=200),
        Impair("lossy", ALL, loss_percent=20),
        Impair("duplicating", OUT, duplicate_percent=30),
        Impair("reordering", PAIR, reorder_percent=40),
        Impair("narrow", OUT, bandwidth_kbit=200),
        Impair("mixed", PAIR, delay_ms=40, jitter_ms=40, loss_percent=10, duplicate_percent=20),
    ],
    ids=lambda fault: fault.kind,
)
@pytest.mark.proves("impair")
@everywhere
async def test_each_kind_of_impairment_is_verified_and_the_store_works(c: Cluster, fault: Impair) -> None:
    assert await bulk_ms(c, "n1") < 400
    disruption = await c.world.inject(fault)
    assert disruption.verified, disruption
    hurt = {f"{a}>{b}" for a, b in fault.links}
    assert hurt >= set(disruption.after) - {"packets"}

    async def seen() -> bool:
        """Whether the fault appears in `cluster_state`. This does not rely on the fault's own evidence."""
        state = await c.world.cluster_state()
        return not hurt.isdisjoint({*state.slow, *state.lossy, *state.lost})

    if fault.bandwidth_kbit:
        assert await bulk_ms(c, "n1") >= 400
    elif not fault.reorder_percent:  # TCP restores the order within a few milliseconds
        await c.until(seen, True)
    primaries = await c.primaries("k")
    for number in range(3):
        # A write may time out, so repeat it until it succeeds.
        await c.until(lambda n=number: written(c, primaries[n % 3], f"k{n}"), 204)
    for number in range(3):
        await c.until(lambda n=number: read(c, primaries[n % 3], f"k{n}"), {b"v"})
    sound = await c.world.inject(RestoreLinks())
    assert sound.verified, sound
    hit = cast("dict[str, Any]", sound.after["hit"])
    assert sound.fired == sum(hit.values()) > 0


@everywhere
async def test_an_impairment_replaces_the_previous_one(c: Cluster) -> None:
    a, b, third = await c.primaries("k")
    first = await c.world.inject(Impair("slow", ((a, b),), delay_ms=300))
    assert first.verified, first
    assert await quickest_ms(c, a, "k") >= 300
    other = await c.world.inject(Impair("slow", ((third, b),), delay_ms=300))
    assert other.verified, other
    await until_quick(c, a, 300)
    assert await quickest_ms(c, third, "k") >= 300
    assert (await c.world.inject(RestoreLinks())).verified


@pytest.mark.also_in("lockstep")
@everywhere
async def test_a_partition_and_an_impairment_of_the_same_links_are_independent(c: Cluster) -> None:
    a, b, third = await c.primaries("k")
    cut = Partition("custom", ((a, b), (b, a)))
    assert (await c.world.inject(Impair("slow", ALL, delay_ms=100))).verified
    assert (await c.world.inject(cut)).verified
    refused = await c.ask(a, "PUT", "/kv/b/k?w=3&pw=3&timeout_ms=700", b"v")
    assert refused.status == 503
    healed = await c.world.inject(HealPartition())
    assert healed.verified, healed
    assert await quickest_ms(c, third, "k") >= 200, "as slow as before the partition"
    assert (await c.world.inject(cut)).verified
    restored = await c.world.inject(RestoreLinks())
    assert restored.verified, restored
    assert (await c.world.inject(HealPartition())).verified
    await until_quick(c, third, 200)


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("reset-connections")
@everywhere
async def test_connections_can_be_reset(c: Cluster) -> None:
    primary = (await c.primaries("k"))[0]

    async def volley() -> set[int]:
        """Simultaneous reads that need all primary replicas. The key does not exist."""
        begun = [
            c.world.spawn(c.ask(primary, "GET", "/kv/b/k?r=3&pr=3&timeout_ms=2000"), name="volley")
            for _ in range(20)
        ]
        return {(await each).status for each in begun}

    async def reset() -> bool:
        """Breaks all connections during a volley. Returns whether this has lost answers."""
        flying = c.world.spawn(volley(), name="volleys")
        await c.world.sleep(100 * MS)
        broken = await c.world.inject(ResetConnections(ALL))
        return 503 in await flying and broken.verified and bool(broken.fired)

    # The delay keeps frames in flight, so that the reset loses some.
    assert (await c.world.inject(Impair("slow", ALL, delay_ms=200))).verified
    await c.until(volley, {404})
    await c.until(reset, True)
    await c.until(volley, {404})
    assert (await c.world.inject(RestoreLinks())).verified


@everywhere
async def test_a_reset_without_connections_and_a_repair_of_healthy_links_have_no_effect(c: Cluster) -> None:
    await c.world.inject(Kill(("n2",)))
    reset = await c.world.inject(ResetConnections(PAIR))
    assert not reset.verified
    assert reset.fired == 0
    await c.world.inject(Restart(("n2",)))

    sound = await c.world.inject(RestoreLinks())
    assert sound.verified
    assert sound.fired == 0
