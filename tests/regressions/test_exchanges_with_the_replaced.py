"""A deleted value came back from a node that was replaced during an anti-entropy exchange.

A tombstone is removed when all members have agreed. The replaced node was no longer a member, but did not know it
yet. It answered the last request of the exchange with a value that was older than the removed tombstone. This was
found with wrong clocks and membership changes. Now nodes accept such answers only from members (store/node.py).
"""

import pytest
from ringed import ALL, MEMBERS, SECOND, Ringed, play
from scenes import scene
from simulated import with_valve

from sunder.store import exchange
from sunder.store.messages import ExchangeQuestion, RootsDone


@pytest.fixture(autouse=True)
def patient_exchanges(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets an exchange wait for an answer during a whole change of the ring, as a slow clock would."""
    monkeypatch.setattr(exchange, "ANSWER_NS", 120 * SECOND)


@scene(play, make=with_valve, reap_after_ms=300, reap_interval_ms=300, anti_entropy_interval_ms=3_600_000)
async def test_a_replaced_node_does_not_bring_deleted_values_back(c: Ringed) -> None:
    asker, _, old = await c.primaries("k")
    assert (await c.ask(asker, "PUT", "/kv/b/k?w=3", b"v")).status == 204
    await c.world.sleep(SECOND)
    others = tuple(node for node in ALL if node != old)
    for name in others:  # `old` hears nothing about the delete and the new ring
        c.valve(name).keeps = lambda dst, _message: dst == old
    c.valve(asker).keeps = lambda dst, message: dst == old and not isinstance(message, ExchangeQuestion)
    c.valve(old).keeps = lambda _dst, message: isinstance(message, RootsDone)
    await c.delete(asker, "k")
    node = c.nodes[asker]
    node.runtime.spawn(node.anti_entropy.exchange(old, [node.ring.range_of(b"b/k")]), name="exchange")
    await c.world.sleep(SECOND // 10)
    assert await c.change(asker, "replace", dead=old, name="n6") == 202
    await c.settled(4, tuple(sorted({*MEMBERS, "n6"} - {old})), *others)
    await c.reaped("k", left=[old])
    assert c.valve(old).let_go() >= 1
    await c.world.sleep(5 * SECOND)
    assert c.holders("k") == [old]
