"""Races between the removal of a tombstone and delayed messages, open requests and new hints."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from cluster import SECOND
from scenes import scene
from simulated import NODES, Scene, Which, with_valve

from sunder.nemeses.fault import Kill, Restart
from sunder.store import messages
from sunder.store.messages import Read, ReadDone, Reap, ReapAnswer, ReapAsk, Write


class Races(Scene):
    def refused(self, *nodes: str) -> int:
        return sum(self.nodes[node].metrics.stale_writes_refused for node in nodes)


def play(scene: Callable[[Races], Awaitable[None]], **settings: Any) -> dict[str, str]:
    """Runs a test on five nodes that remove tombstones quickly. Anti-entropy is off. Returns the nodes' logs."""
    quick = {"reap_after_ms": 1_000, "reap_interval_ms": 500, "anti_entropy": False}
    return Races(make=with_valve, **{**quick, **settings}).play(scene)


def writes(*dsts: str, hint: bool = False) -> Which:
    """Selects `Write` messages to these nodes: the ones with hints if `hint` is true, and otherwise the ones
    without."""
    return lambda dst, message: isinstance(message, Write) and dst in dsts and bool(message.hint_for) == hint


async def ask(c: Races, src: str, dst: str, question: ReapAsk) -> tuple[int, Sequence[int]]:
    """Sends `question` from `src` to `dst`. Returns the answer: the era of `dst`, and the entries that may be
    removed."""
    heard: list[ReapAnswer] = []
    id = c.nodes[src].calls.open(lambda _, answer: heard.append(answer), ReapAnswer, (dst,))
    asked = ReapAsk(id, question.token_range, question.era, question.entries, question.ring)
    c.nodes[src].runtime.net.send(dst, messages.encode(asked))
    await c.world.sleep(SECOND // 5)
    return heard[0].era, heard[0].agreed


@scene(play)
async def test_a_write_sent_before_a_removal_is_refused(c: Races) -> None:
    a, b, last = await c.primaries("k")
    valve = c.valve(a)
    valve.keeps = writes(last)
    # Another node has a hint for the third primary replica, which therefore receives the value later.
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    valve.keeps = lambda _dst, _message: False
    await c.world.sleep(2 * SECOND)
    assert await c.held(last, "k") == [b"v"]
    await c.delete(b, "k")
    await c.reaped("k")
    assert valve.let_go() == 1
    await c.world.sleep(SECOND)
    assert c.holders("k") == []
    assert c.refused(last) == 1


@scene(play, sloppy=False)
async def test_a_removal_waits_for_a_read_that_has_seen_the_value(c: Races) -> None:
    a, b, last = await c.primaries("k")
    reader = next(n for n in NODES if n not in (a, b, last))
    c.valve(a).keeps = writes(last)
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    c.valve(a).kept.clear()  # the third primary replica never receives the value
    c.valve(a).let_go()
    for primary in (a, b):
        c.valve(primary).keeps = lambda dst, message: isinstance(message, ReadDone) and dst == reader
    reading = c.world.spawn(c.ask(reader, "GET", "/kv/b/k?timeout_ms=20000"), name="reading")
    await c.world.sleep(SECOND // 10)
    await c.world.spawn(c.delete(last, "k"), name="deleting")
    await c.world.sleep(4 * SECOND)
    # The reader knows that the third primary replica lacks the key. When the value arrives, the reader will
    # start a repair.
    assert c.holders("k") == sorted((a, b, last))
    assert c.valve(a).let_go() + c.valve(b).let_go() >= 2
    assert (await reading).values == [b"v"]
    await c.reaped("k")
    assert (await c.ask(reader, "GET", "/kv/b/k")).status == 404


@scene(play)
async def test_a_hint_that_arrives_before_the_removal_is_refused(c: Races) -> None:
    a, b, last = await c.primaries("k")
    fallbacks = [n for n in NODES if n not in (a, b, last)]
    await c.world.inject(Kill((last,)))
    await c.world.sleep(4 * SECOND)
    c.valve(a).keeps = writes(*fallbacks, hint=True)
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    await c.world.inject(Restart((last,)))
    kept, c.valve(a).kept = c.valve(a).kept, []
    c.valve(a).let_go()
    keeper = kept[0][0]
    other = next(n for n in fallbacks if n != keeper)
    await c.world.sleep(6 * SECOND)
    await c.delete(b, "k")
    c.valve(other).keeps = lambda _dst, message: isinstance(message, ReapAnswer)
    await c.world.sleep(3 * SECOND)
    assert c.valve(other).kept  # all nodes have agreed, but one answer is still missing
    c.valve(a).send(*kept[0])
    await c.world.sleep(SECOND)
    assert await c.hints(keeper) == []
    assert c.refused(keeper) == 1
    c.valve(other).let_go()
    await c.reaped("k")


@scene(play)
async def test_a_removal_waits_for_the_delivery_of_a_hint(c: Races) -> None:
    a, b, last = await c.primaries("k")
    keeper = next(n for n in NODES if n not in (a, b, last))
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    old = c.nodes[a].replica.load(b"b/k")
    await c.delete(b, "k")
    c.valve(keeper).keeps = writes(last)
    c.nodes[keeper].hints.store(last, b"b/k", old)
    await c.world.sleep(4 * SECOND)
    assert c.holders("k") == sorted((a, b, last))
    c.valve(keeper).let_go()
    await c.reaped("k")
    await c.world.sleep(SECOND)
    assert c.holders("k") == []


@scene(play, sloppy=False)
async def test_a_write_overtaken_by_the_removal_of_another_key_is_sent_again(c: Races) -> None:
    ring = c.nodes["n1"].ring
    here = ring.range_of(b"b/k")
    neighbour = next(f"j{i}" for i in range(10_000) if ring.range_of(b"b/j%d" % i) == here)
    a, b, last = await c.primaries("k")
    await c.ask(a, "PUT", f"/kv/b/{neighbour}", b"v")
    await c.delete(b, neighbour)
    c.valve(a).keeps = writes(b, last)
    writing = c.world.spawn(c.ask(a, "PUT", "/kv/b/k?timeout_ms=20000", b"w"), name="writing")
    await c.reaped(neighbour)
    assert not writing.done()
    c.valve(a).let_go()
    assert (await writing).status == 204
    await c.world.sleep(SECOND)
    assert c.refused(b, last) == 2
    assert [await c.held(node, "k") for node in (a, b, last)] == [[b"w"]] * 3


@scene(play)
async def test_a_primary_replica_that_missed_a_removal_proposes_it_later(c: Races) -> None:
    a, b, last = await c.primaries("k")
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    await c.delete(b, "k")
    for node in NODES:
        c.valve(node).keeps = lambda dst, message: isinstance(message, Reap) and dst == last
    await c.world.sleep(2 * SECOND)
    assert c.holders("k") == [last]
    await c.reaped("k", seconds=3)


@scene(play)
async def test_a_late_removal_does_not_affect_newer_writes(c: Races) -> None:
    a, b, last = await c.primaries("k")
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    await c.delete(b, "k")
    c.valve(a).keeps = lambda dst, message: isinstance(message, Reap) and dst == last
    await c.world.sleep(2 * SECOND)
    assert c.holders("k") == [last]
    await c.ask(b, "PUT", "/kv/b/k", b"new")
    assert c.valve(a).let_go() == 1
    await c.world.sleep(SECOND)
    for node in (a, b, last):
        assert await c.held(node, "k") == [b"new"]


@scene(play, reap_after_ms=3_600_000)
async def test_a_node_in_a_later_era_or_ring_does_not_agree(c: Races) -> None:
    a, b, last = await c.primaries("k")
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    await c.delete(b, "k")
    here = c.nodes[a].ring.range_of(b"b/k")
    entry = (b"b/k", c.nodes[a].replica.load(b"b/k"))
    c.nodes[b].eras.raise_to(here, 5)
    await c.world.sleep(SECOND // 10)
    ring = c.nodes[b].ring.version
    assert await ask(c, a, b, ReapAsk(0, here, 5, (entry,), ring)) == (5, ())
    assert await ask(c, a, b, ReapAsk(0, here, 6, (entry,), ring + 1)) == (5, ())
    assert await ask(c, a, b, ReapAsk(0, here, 6, (entry,), ring)) == (6, (0,))
    assert await ask(c, a, last, ReapAsk(0, here, 6, (entry,), ring)) == (6, (0,))


@scene(play, reap_after_ms=3_600_000)
async def test_a_node_does_not_agree_during_a_change_of_the_ring(c: Races) -> None:
    a, b, _ = await c.primaries("k")
    await c.ask(a, "PUT", "/kv/b/k", b"v")
    await c.delete(a, "k")
    here = c.nodes[a].ring.range_of(b"b/k")
    entry = (b"b/k", c.nodes[a].replica.load(b"b/k"))
    c.valve(b).keeps = lambda _dst, message: (
        not isinstance(message, ReapAnswer)
    )  # the other nodes receive only the answers of `b`
    membership = c.nodes[b].membership
    membership.begin(membership.propose("join", "n6"))
    asked = ReapAsk(0, here, 1, (entry,), c.nodes[b].ring.version)
    assert await ask(c, a, b, asked) == (0, ())


@scene(play, reap_after_ms=3_600_000)
async def test_a_node_that_answered_a_read_of_a_later_era_does_not_agree(c: Races) -> None:
    a, b, _ = await c.primaries("k")
    here = c.nodes[a].ring.range_of(b"b/k")
    # The node that sends this `Read` may already have agreed to remove the tombstone. So the receiver must enter
    # its era.
    c.nodes[a].runtime.net.send(b, messages.encode(Read(1, b"b/k", 3)))
    await c.world.sleep(SECOND // 10)
    assert c.nodes[b].eras.stamps[here] == 3


def test_a_node_that_never_entered_the_era_removes_nothing() -> None:
    async def scene(c: Races) -> None:
        a, b, _ = await c.primaries("k")
        await c.ask(a, "PUT", "/kv/b/k", b"v")
        await c.delete(a, "k")
        record = c.nodes[b].replica.load(b"b/k")
        here = c.nodes[a].ring.range_of(b"b/k")
        c.nodes[a].runtime.net.send(b, messages.encode(Reap(here, 7, ((b"b/k", record),))))
        await c.world.sleep(SECOND)
        assert c.nodes[b].replica.load(b"b/k") == record

    logs = play(scene, reap_after_ms=3_600_000)
    assert any("restored from an old copy" in log for log in logs.values())
