"""Tombstones and expired values: when they are removed, what blocks that, and what may come back."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec
import pytest
import ringed
import simulated
from cluster import SECOND, Cluster
from scenes import scene
from simulated import NODES

from sunder.nemeses.fault import Kill, PowerLoss, Restart, Skew
from sunder.store.config import Bucket

QUICK: dict[str, Any] = {"reap_after_ms": 1_000, "reap_interval_ms": 500}


def play(scene: Callable[[Cluster], Awaitable[None]], **settings: Any) -> dict[str, str]:
    """Runs a test on five nodes that remove tombstones quickly; returns their logs."""
    return simulated.play(scene, **{**QUICK, **settings})


async def holders(c: Cluster, key: str, nodes: Sequence[str] = NODES) -> list[str]:
    """The nodes that have a value or a tombstone of the key."""
    pages = {node: await c.ask(node, "GET", f"/admin/replica/b/{key}") for node in nodes}
    return [node for node, page in pages.items() if page.status == 200]


async def metric(c: Cluster, node: str, name: str) -> float:
    page = (await c.ask(node, "GET", "/metrics")).body.decode()
    return float(next(line for line in page.splitlines() if line.startswith(f"{name} ")).split()[1])


@scene(play)
async def test_a_deleted_key_disappears_everywhere_and_has_no_context(c: Cluster) -> None:
    await c.ask("n1", "PUT", "/kv/b/k", b"v")
    await c.delete("n2", "k")
    primaries = await c.primaries("k")
    assert await holders(c, "k") == sorted(primaries)
    await c.world.sleep(4 * SECOND)
    assert await holders(c, "k") == []
    read = await c.ask("n3", "GET", "/kv/b/k")
    assert read.status == 404
    assert "x-causal-context" not in read.headers
    assert [await metric(c, primary, "dynamo_reaped_total") for primary in primaries] == [1, 1, 1]


@scene(play)
async def test_a_removed_key_stays_removed_after_a_power_loss(c: Cluster) -> None:
    await c.ask("n1", "PUT", "/kv/b/k", b"v")
    await c.delete("n2", "k")
    await c.world.sleep(4 * SECOND)
    await c.world.inject(PowerLoss(NODES))
    await c.world.inject(Restart(NODES))
    assert await holders(c, "k") == []


@scene(play)
async def test_no_tombstone_is_removed_while_any_node_is_away(c: Cluster) -> None:
    primaries = await c.primaries("k")
    away = next(n for n in NODES if n not in primaries)
    await c.ask(primaries[0], "PUT", "/kv/b/k", b"v")
    await c.delete(primaries[0], "k")
    await c.world.inject(Kill((away,)))
    await c.world.sleep(6 * SECOND)
    assert sorted(await holders(c, "k", primaries)) == sorted(primaries)
    assert await metric(c, primaries[0], "dynamo_reap_stalled_seconds") > 0
    assert await metric(c, primaries[0], "dynamo_tombstones") == 1
    await c.world.inject(Restart((away,)))
    await c.world.sleep(6 * SECOND)
    assert await holders(c, "k") == []
    assert await metric(c, primaries[0], "dynamo_reap_stalled_seconds") == 0


@scene(play)
async def test_an_expired_value_is_hidden_then_replaced_and_then_removed(c: Cluster) -> None:
    await c.ask("n1", "PUT", "/kv/b/k?ttl_seconds=2", b"v")
    assert (await c.ask("n2", "GET", "/kv/b/k")).values == [b"v"]
    await c.world.sleep(2 * SECOND)
    gone = await c.ask("n3", "GET", "/kv/b/k")
    assert gone.status == 404
    await c.world.sleep(SECOND)
    for primary in await c.primaries("k"):
        page = await c.ask(primary, "GET", "/admin/replica/b/k")
        held = msgspec.json.decode(page.body)
        assert (held["values"], held["tombstones"]) == ([], 1)
    await c.world.sleep(4 * SECOND)
    assert await holders(c, "k") == []


@scene(play)
async def test_an_old_context_after_a_removal_never_repeats_a_dot(c: Cluster) -> None:
    primary, other, _ = await c.primaries("k")
    old = (await c.ask(primary, "PUT", "/kv/b/k?returnbody=true", b"1")).context
    newer = (await c.ask(primary, "PUT", "/kv/b/k?returnbody=true", b"2", context=old)).context
    assert (await c.ask(primary, "DELETE", "/kv/b/k", context=newer)).status == 204
    await c.world.sleep(4 * SECOND)
    assert await holders(c, "k") == []
    # The old context contains an outdated counter of the primary replica's actor id.
    await c.ask(other, "PUT", "/kv/b/k", b"3", context=old)
    await c.ask(primary, "PUT", "/kv/b/k", b"4")
    await c.ask(primary, "PUT", "/kv/b/k", b"5", context=newer)
    assert (await c.ask(primary, "GET", "/kv/b/k")).values == [b"3", b"4", b"5"]


@scene(ringed.play, **QUICK)
async def test_no_tombstone_is_removed_during_a_join(c: ringed.Ringed) -> None:
    await c.fill(20)
    assert await c.change("n1", "join", name="n6") == 202
    await c.phase("n1", "joint")
    away = (await c.primaries("k1"))[0]
    await c.world.inject(Kill((away,)))  # the membership change can't continue without this node
    via = "n1" if away != "n1" else "n2"
    await c.delete(via, "k0")
    await c.world.sleep(5 * SECOND)
    known = [n for n in ringed.ALL if n != away]
    assert await holders(c, "k0", known) != []
    await c.world.inject(Restart((away,)))
    await c.settled(4, (*ringed.MEMBERS, "n6"), *ringed.MEMBERS, "n6")
    await c.until(lambda: holders(c, "k0", ringed.ALL), [])
    await c.world.inject(Kill(("n6",)))
    await c.delete("n1", "k2")
    await c.world.sleep(5 * SECOND)
    assert await holders(c, "k2", ringed.MEMBERS) != []


@scene(play, buckets={"b": Bucket(ttl_seconds=1)})
async def test_a_request_can_override_the_time_to_live_of_its_bucket(c: Cluster) -> None:
    await c.ask("n1", "PUT", "/kv/b/short", b"v")
    await c.ask("n1", "PUT", "/kv/b/long?ttl_seconds=9", b"v")
    await c.ask("n1", "PUT", "/kv/b/ever?ttl_seconds=0", b"v")
    await c.ask("n1", "PUT", "/kv/other/ever", b"v")

    async def there() -> list[str]:
        paths = ("/kv/b/short", "/kv/b/long", "/kv/b/ever", "/kv/other/ever")
        return [path for path in paths if (await c.ask("n2", "GET", path)).status == 200]

    await c.world.sleep(SECOND)
    assert await there() == ["/kv/b/long", "/kv/b/ever", "/kv/other/ever"]
    await c.world.sleep(9 * SECOND)
    assert await there() == ["/kv/b/ever", "/kv/other/ever"]


@scene(play)
async def test_nodes_hide_an_expired_value_by_their_own_clocks(c: Cluster) -> None:
    primaries = await c.primaries("k")
    ahead = next(n for n in NODES if n not in primaries)
    await c.world.inject(Skew({ahead: 60 * SECOND}))
    await c.ask(primaries[0], "PUT", "/kv/b/k?ttl_seconds=30", b"v")
    for node in NODES:
        assert (await c.ask(node, "GET", "/kv/b/k")).status == (404 if node == ahead else 200)


@pytest.mark.parametrize("text", ["-1", "100000001"])
@scene(play)
async def test_an_invalid_time_to_live_is_refused(c: Cluster, text: str) -> None:
    for node in NODES:
        assert (await c.ask(node, "PUT", f"/kv/b/k?ttl_seconds={text}", b"v")).status == 400
    assert await holders(c, "k") == []
