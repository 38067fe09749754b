"""An expired value came back forever if the vector clock of its key was full.

The expiry shortened the clock, and dropped the entry of the expired value or its own entry. So the other replicas kept
the value, anti-entropy brought it back, and it expired again. The replicas never agreed, and each turn could add a
tombstone to the record. Now an expiry does not shorten the clock (store/versions.py).
"""

from cluster import SECOND
from scenes import scene
from simulated import Scene, play


@scene(play, clock_entries_max=1, reap_interval_ms=300)
async def test_a_value_expires_once_although_its_clock_is_full(c: Scene) -> None:
    first, second, _ = primaries = await c.primaries("k")
    await c.ask(second, "PUT", "/kv/b/k?w=3&ttl_seconds=2", b"brief")
    await c.world.sleep(30 * SECOND)
    assert c.nodes[first].metrics.expired == 1
    assert [await c.held(node, "k") for node in primaries] == [[], [], []]


@scene(play, clock_entries_max=2, reap_interval_ms=300)
async def test_a_value_expires_once_although_its_siblings_fill_the_clock(c: Scene) -> None:
    first, second, third = primaries = await c.primaries("k")
    old = await c.ask(first, "PUT", "/kv/b/k?w=3&returnbody=true", b"old")
    await c.ask(second, "PUT", "/kv/b/k?w=3&ttl_seconds=2", b"brief", context=old.context)
    await c.ask(second, "PUT", "/kv/b/k?w=3", b"one")
    await c.ask(third, "PUT", "/kv/b/k?w=3", b"two")
    await c.world.sleep(30 * SECOND)
    assert c.nodes[first].metrics.expired == 1
    assert [sorted(await c.held(node, "k")) for node in primaries] == [[b"one", b"two"]] * 3
