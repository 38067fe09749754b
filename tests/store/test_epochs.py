"""No two writes get the same dot, even after a wiped or restored disk."""

from collections.abc import Awaitable, Callable
from typing import Any

from cluster import SECOND, Cluster
from scenes import scene
from simulated import Scene, play

from sunder.nemeses.fault import Kill, Restart, Rollback, Snapshot, Wipe
from sunder.store.config import Config
from sunder.store.epochs import EPOCH_BITS, Epochs
from sunder.store.node import Node
from sunder.store.versions import counters, encode_context

NODES = ("n1", "n2", "n3")


class Drawing:
    """A runtime that only provides random numbers."""

    def __init__(self) -> None:
        self.drawn = 0
        self.disk = self.clock = self.net = self
        self.appended: list[bytes] = []

    def draw(self, what: str, *identity: object) -> int:
        self.drawn += 1
        return self.drawn << 30

    def mono_ns(self) -> int:
        return 0


def epochs() -> Epochs:
    runtime: Any = Drawing()
    made = Node(Config(node="n1", peers=dict.fromkeys(NODES, "")), runtime).epochs
    made._draw_life()
    return made


def test_a_key_keeps_its_actor_id_while_no_client_knows_a_higher_counter() -> None:
    life = epochs()
    actor = life.fresh()
    assert life.actor(((actor, 3, 0),), {}) == actor
    assert life.actor(((actor, 3, 0),), {actor: 3}) == actor
    assert life.actor(((actor, 3, 0),), {actor: 4}) != actor


def test_the_actor_id_of_a_forgotten_key_is_not_used_again() -> None:
    life = epochs()
    actor = life.fresh()
    life.retire(((actor, 3, 0),))
    assert life.actor(((actor, 2, 0),), {}) != actor


def test_new_random_bits_are_drawn_when_all_numbers_are_used() -> None:
    life = epochs()
    first = life.fresh()
    life._next = 1 << EPOCH_BITS
    second = life.fresh()
    assert second >> EPOCH_BITS != first >> EPOCH_BITS
    assert life.actor(((first, 1, 0),), {}) == first, "what it made before is still its own"


def run(scene: Callable[[Cluster], Awaitable[None]], **settings: Any) -> dict[str, str]:
    return play(scene, names=NODES, anti_entropy=False, **settings)


async def generation(c: Cluster, node: str) -> int:
    page = await c.ask(node, "GET", "/status")
    return int(page.body.split(b'"generation":')[1].split(b",")[0])


@scene(run)
async def test_replicas_keep_the_writes_of_a_wiped_node(c: Cluster) -> None:
    for number in range(3):
        assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"old%d" % number)).status == 204
    assert (await c.world.inject(Wipe(("n1",)))).verified
    assert (await c.world.inject(Restart(("n1",)))).verified
    assert (await c.ask("n1", "PUT", "/kv/b/k?w=3", b"new")).status == 204
    for node in ("n2", "n3"):
        assert await c.held(node, "k") == [b"new", b"old0", b"old1", b"old2"]


@scene(run)
async def test_a_node_with_a_restored_disk_never_repeats_a_dot(c: Cluster) -> None:
    first = await c.ask("n1", "PUT", "/kv/b/k?w=3&returnbody=true", b"1")
    await c.world.inject(Snapshot(("n1",)))
    await c.ask("n1", "PUT", "/kv/b/k?w=3", b"2", context=first.context)
    assert (await c.world.inject(Rollback(("n1",)))).verified
    await c.world.inject(Restart(("n1",)))
    assert await c.held("n1", "k") == [b"1"]
    await c.ask("n1", "PUT", "/kv/b/k?w=3", b"3", context=first.context)
    for node in NODES:
        assert b"3" in await c.held(node, "k")
    assert b"2" in await c.held("n2", "k")


@scene(play, clock_entries_max=1)
async def test_an_actor_id_dropped_from_a_clock_is_not_used_again(c: Scene) -> None:
    first, _, _ = await c.primaries("k")
    await c.ask(first, "PUT", "/kv/b/k?w=3", b"1")
    node = c.nodes[first]
    old = node.replica.record(b"b/k").clock
    [(actor, counter, seconds)] = old
    assert node.coordinator.epochs.actor(old, {}) == actor
    # The client knows a later write than the node does. So the node takes a new id, which displaces the old one.
    ahead = encode_context(((actor, counter + 1, seconds),), b"b/k").decode()
    assert (await c.ask(first, "PUT", "/kv/b/k", b"3", context=ahead)).status == 204
    assert actor not in counters(node.replica.record(b"b/k").clock)
    # An outdated replica may bring the old entry back.
    assert node.coordinator.epochs.actor(old, {}) != actor


@scene(run)
async def test_a_generation_goes_up_even_if_the_disk_was_wiped(c: Cluster) -> None:
    for _ in range(3):
        await c.world.inject(Kill(("n1",)))
        await c.world.inject(Restart(("n1",)))
    await c.world.sleep(5 * SECOND)
    assert await generation(c, "n1") == 4
    await c.world.inject(Wipe(("n1",)))
    await c.world.inject(Restart(("n1",)))
    await c.until(lambda: generation(c, "n1"), 5)
