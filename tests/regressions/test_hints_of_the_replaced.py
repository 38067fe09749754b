"""A node that was replaced while it was unreachable delivered its hints later. So a deleted value came back.

A replaced node deletes its hints when the ring is settled. But this node returned during the next change of the ring.
Now it delivers no hint once it knows that it was replaced (store/hints.py).
"""

from ringed import ALL, MEMBERS, SECOND, Ringed, play
from scenes import scene
from simulated import with_valve

from sunder.nemeses.fault import Kill, Restart
from sunder.store.messages import RingProgress


@scene(play, make=with_valve, reap_after_ms=300, reap_interval_ms=300)
async def test_a_replaced_node_delivers_no_hints(c: Ringed) -> None:
    away, writer, third = primaries = await c.primaries("k")
    holder, other = (node for node in MEMBERS if node not in primaries)
    await c.world.inject(Kill((away, other)))
    assert (await c.ask(writer, "PUT", "/kv/b/k", b"v")).status == 204
    await c.world.sleep(SECOND)
    assert [hint["target"] for hint in await c.hints(holder)] == [away]
    await c.world.inject(Kill((holder,)))
    await c.world.inject(Restart((away, other)))
    assert await c.change(away, "replace", dead=holder, name="n6") == 202
    await c.settled(4, tuple(sorted({*MEMBERS, "n6"} - {holder})), *(n for n in ALL if n != holder))
    await c.delete(writer, "k")
    await c.reaped("k")
    c.valve(third).keeps = lambda _dst, message: isinstance(message, RingProgress)  # the join cannot end
    assert await c.change(third, "join", name="n7") == 202
    await c.world.inject(Restart((holder,)))
    await c.world.sleep(10 * SECOND)
    assert (await c.ring(holder))["phase"] != "settled"
    assert c.holders("k") == []
