"""Partitions of every shape in every world, and their effect on the store."""

import pytest
from cluster import SECOND, Cluster
from worlds import NODES, everywhere

from sunder.nemeses.fault import HealPartition, Partition
from sunder.nemeses.partition import SHAPES, block_links, both_ways

EVERY = {(a, b) for a in NODES for b in NODES if a != b}


async def heard(c: Cluster) -> set[tuple[str, str]]:
    """Returns the links that carry datagrams."""
    state = await c.world.cluster_state()
    assert not state.silent, "partitions do not affect clients"
    return {(a, b) for a, b in EVERY if state.carries(a, b)}


@pytest.mark.proves("partition", "heal-partition")
@everywhere
async def test_each_shape_cuts_exactly_its_links(c: Cluster) -> None:
    for number, shape in enumerate(SHAPES):
        cut = block_links(shape, NODES)
        mode = ("drop", "reject")[number % 2]
        assert (await c.world.inject(Partition(shape, cut, mode))).verified, shape
        # Each partition replaces the previous one.
        assert await heard(c) == EVERY - set(cut), shape
    assert not (await c.world.inject(Partition(shape, cut, mode))).verified, "it changes nothing"
    assert (await c.world.inject(Partition(shape, cut, "drop" if mode == "reject" else "reject"))).verified
    assert (await c.world.inject(HealPartition())).verified
    assert await heard(c) == EVERY


@pytest.mark.also_in("lockstep")
@pytest.mark.parametrize("mode", ["drop", "reject"])
@pytest.mark.proves("partition", "heal-partition")
@everywhere
async def test_a_write_that_needs_the_other_side_fails_until_the_heal(c: Cluster, mode: str) -> None:
    lone, *others = NODES
    cut = Partition(
        "isolate", tuple(sorted(both_ways((lone,), others))), "drop" if mode == "drop" else "reject"
    )
    assert (await c.world.inject(cut)).verified

    async def written(node: str) -> int:
        reply = await c.ask(node, "PUT", "/kv/b/k?w=2&timeout_ms=1000", b"v")
        return reply.status

    # The isolated node can't reach any other node, so it can't find two replicas for the write.
    assert await written(lone) == 503
    await c.until(lambda: written(others[0]), 204)
    healed = await c.world.inject(HealPartition())
    assert healed.verified
    assert healed.fired
    await c.until(lambda: written(lone), 204)


@pytest.mark.also_in("lockstep")
@everywhere
async def test_a_repeated_partition_is_not_verified_but_a_smaller_one_is(c: Cluster) -> None:
    both = Partition("custom", (("n1", "n2"), ("n2", "n1")))
    assert [(await c.world.inject(each)).verified for each in (both, both)] == [True, False]
    assert (await c.world.inject(Partition("one-way", (("n1", "n2"),)))).verified
    assert await heard(c) == EVERY - {("n1", "n2")}
    assert (await c.world.inject(HealPartition())).verified


@everywhere
async def test_an_empty_partition_and_an_unnecessary_heal_have_no_effect(c: Cluster) -> None:
    assert not (await c.world.inject(Partition("custom", ()))).fired
    await c.world.sleep(SECOND // 10)
    assert not (await c.world.inject(HealPartition())).fired
