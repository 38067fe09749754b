"""Anti-entropy, with hints and read repair turned off."""

import msgspec
from cluster import SECOND, Cluster
from planted import NODES, Nodes, record

from sunder.nemeses.fault import HealPartition, Kill, Partition, PowerLoss, Restart
from sunder.store import versions


def test_newer_records_win_in_both_directions_and_concurrent_ones_become_siblings() -> None:
    nodes = Nodes()

    async def scene(c: Cluster) -> None:
        nodes.plant("n1", range(200))
        await c.world.sleep(3 * SECOND)
        nodes.plant("n1", range(20), b"new", 2)
        nodes.plant("n2", range(10, 30), b"other", 1, 8)
        nodes.plant("n3", range(190, 210), b"newer", 3)
        await c.world.sleep(4 * SECOND)
        assert nodes.agree
        held = nodes.held("n1")
        assert held[b"b/k5"] == record(b"new", 2)
        assert [v.body for v in versions.decode(held[b"b/k15"]).versions] == [b"new", b"other"]
        assert held[b"b/k195"] == record(b"newer", 3)
        assert len(held) == 210

    nodes.play(scene)


def test_only_the_differences_in_a_large_range_are_sent() -> None:
    nodes = Nodes(token_ranges=1)

    async def scene(c: Cluster) -> None:
        for name in NODES:
            nodes.plant(name, range(5_000))
        await c.world.sleep(3 * SECOND)
        before = {name: nodes[name].anti_entropy.counters.keys_sent for name in NODES}
        assert before == dict.fromkeys(NODES, 0)
        nodes.plant("n1", range(2_500, 2_520), b"new", 2)
        nodes.plant("n2", range(6_000, 6_010))
        await c.world.sleep(4 * SECOND)
        assert nodes.agree
        sent = sum(nodes[name].anti_entropy.counters.keys_sent for name in NODES)
        # Each of the thirty keys must reach two nodes. A key may be sent twice if two nodes offer it at the same time.
        assert 60 <= sent <= 120

    nodes.play(scene)


def test_an_exchange_with_a_dead_peer_is_not_counted_as_complete() -> None:
    nodes = Nodes(anti_entropy=False)

    async def scene(c: Cluster) -> None:
        nodes.plant("n1", range(10))
        await c.world.inject(Kill(("n2",)))
        own = nodes["n1"].anti_entropy
        assert not await nodes.exchange("n1", "n2", 3)
        assert own.exchanged_ns == {}
        await c.world.inject(Restart(("n2",)))
        await c.world.sleep(SECOND)
        began = nodes["n1"].runtime.clock.mono_ns()
        assert await nodes.exchange("n1", "n2", 3)
        assert began <= own.exchanged_ns[3, "n2"] <= nodes["n1"].runtime.clock.mono_ns()

    nodes.play(scene)


def test_exchanged_records_are_durable_on_both_sides() -> None:
    nodes = Nodes(anti_entropy=False, token_ranges=1)

    async def scene(c: Cluster) -> None:
        nodes.plant("n1", range(40))
        nodes.plant("n2", range(30, 70))
        assert await nodes.exchange("n1", "n2")
        await c.world.inject(PowerLoss(("n1", "n2")))
        await c.world.inject(Restart(("n1", "n2")))
        await c.world.sleep(SECOND)
        assert len(nodes.held("n1")) == 70
        assert nodes.held("n1") == nodes.held("n2")

    nodes.play(scene)


def test_a_returning_peer_is_compared_at_once() -> None:
    nodes = Nodes(anti_entropy_interval_ms=600_000)

    async def scene(c: Cluster) -> None:
        await c.world.sleep(2 * SECOND)
        await c.world.inject(Partition("custom", tuple((n, m) for n in NODES for m in NODES if n != m)))
        await c.world.sleep(5 * SECOND)
        nodes.plant("n1", range(20))
        await c.world.inject(HealPartition())
        await c.world.sleep(4 * SECOND)
        assert nodes.agree

    nodes.play(scene)


def test_the_status_page_shows_the_counters_and_the_lag_of_each_peer() -> None:
    nodes = Nodes()

    async def scene(c: Cluster) -> None:
        nodes.plant("n1", range(20))
        await c.world.sleep(5 * SECOND)
        await c.world.inject(Kill(("n3",)))
        await c.world.sleep(10 * SECOND)
        page = msgspec.json.decode((await c.ask("n1", "GET", "/admin/anti-entropy")).body)
        assert page["keys_sent"] > 0
        assert page["lag_seconds"]["n2"] < 2
        assert page["lag_seconds"]["n3"] > 9

    nodes.play(scene)
