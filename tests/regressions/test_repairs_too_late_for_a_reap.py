"""A read repair was refused because a tombstone was being removed, and it was never sent again.

The read was closed before it sent its repairs, so nothing handled the refusal. If anti-entropy and hints were off, one
replica kept the deleted value forever. Now reads stay open until their repairs are acknowledged (store/read.py).
"""

from cluster import SECOND
from scenes import scene
from simulated import Scene, play, with_valve

from sunder.store.messages import Write

ONLY_READ_REPAIR = {"read_repair": "async", "anti_entropy": False, "hinted_handoff": False, "sloppy": False}


@scene(
    play,
    make=with_valve,
    reap_after_ms=1_000,
    reap_interval_ms=500,
    replica_timeout_ms=20_000,
    request_timeout_ms=20_000,
    **ONLY_READ_REPAIR,
)
async def test_read_repair_works_while_tombstones_are_removed(c: Scene) -> None:
    ring = c.nodes["n1"].ring
    neighbour = next(f"j{i}" for i in range(10_000) if ring.range_of(b"b/j%d" % i) == ring.range_of(b"b/k"))
    reader, other, behind = await c.primaries("k")
    valve = c.valve(reader)
    valve.keeps = lambda dst, message: isinstance(message, Write) and dst == behind
    assert (await c.ask(reader, "PUT", "/kv/b/k", b"v")).status == 204
    valve.kept.clear()
    await c.world.sleep(21 * SECOND)  # until the write has given up, because it would keep the key open
    assert (await c.ask(reader, "GET", "/kv/b/k?r=3")).values == [b"v"]
    await c.ask(other, "PUT", f"/kv/b/{neighbour}", b"v")
    await c.delete(other, neighbour)
    await c.reaped(neighbour)
    assert valve.let_go() == 1
    await c.world.sleep(SECOND)
    assert c.nodes[behind].metrics.stale_writes_refused == 1
    assert await c.held(behind, "k") == [b"v"]
