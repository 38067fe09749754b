"""Acknowledged data reaches every replica, whatever its size, and a refused message does not delay others."""

from functools import partial
from itertools import permutations
from typing import Any

import msgspec
import pytest
from cluster import SECOND, Cluster
from planted import Nodes, record
from test_scenes import NODES, play

from sunder.nemeses.fault import HealPartition, Partition, Pause, Resume

SMALL: dict[str, Any] = {
    "value_bytes_max": 4_000,
    "siblings_bytes_max": 4_000,
    "request_timeout_ms": 2_000,
}


@pytest.mark.parametrize(
    "repair",
    [
        {},
        {"anti_entropy": False, "read_repair": "off"},
        {"hinted_handoff": False, "read_repair": "off"},
        {"anti_entropy": False, "hinted_handoff": False},
    ],
    ids=["all repairs", "hints", "anti-entropy", "read repair"],
)
def test_siblings_accepted_by_different_nodes_can_be_read_through_any_node(repair: dict[str, Any]) -> None:
    """Each node accepts only as many siblings as its limits allow. All siblings together exceed these limits."""

    async def scene(c: Cluster) -> None:
        primaries = await c.primaries("k")
        writers = primaries if repair.get("hinted_handoff") is False else NODES
        await c.world.inject(Partition("custom", tuple(permutations(NODES, 2))))
        await c.world.sleep(3 * SECOND)  # until each node considers all others down
        written: list[bytes] = []
        for node in writers:
            for number in range(2):
                written.append(f"{node}-{number}".encode().ljust(1_990))
                reply = await c.ask(node, "PUT", "/kv/b/k?w=1&timeout_ms=4000", written[-1])
                assert reply.status == 204
        await c.world.inject(HealPartition())
        if repair.get("read_repair") != "off":
            await c.world.sleep(3 * SECOND)
            for _ in range(3):
                await c.ask("n1", "GET", "/kv/b/k?r=3")
        for primary in primaries:
            await c.until(partial(c.held, primary, "k"), sorted(written), 30)
        for node in NODES:
            reply = await c.ask(node, "GET", "/kv/b/k")
            assert (reply.status, reply.values) == (300, sorted(written))
        # A delete with this context replaces all siblings with a tombstone on every node.
        assert (await c.ask("n2", "DELETE", "/kv/b/k", context=reply.context)).status == 204
        for node in NODES:
            assert (await c.ask(node, "GET", "/kv/b/k")).status == 404

    play(scene, **SMALL, **repair)


@pytest.mark.parametrize(
    ("limits", "bytes_each"),
    [({"siblings_bytes_max": 4_000}, 1_000), ({"siblings_max": 5}, 20)],
    ids=["bytes", "count"],
)
def test_a_key_stops_growing_although_its_primary_replicas_are_down_again_and_again(
    limits: dict[str, int], bytes_each: int
) -> None:
    async def scene(c: Cluster) -> None:
        primaries = await c.primaries("k")
        fallback = next(node for node in NODES if node not in primaries)
        statuses: list[int] = []
        for _ in range(5):
            await c.world.inject(Pause(tuple(primaries)))
            await c.world.sleep(3 * SECOND)
            for _ in range(4):
                statuses.append((await c.ask(fallback, "PUT", "/kv/b/k", b"x" * bytes_each)).status)
            await c.world.inject(Resume(tuple(primaries)))
            await c.world.sleep(5 * SECOND)
        assert set(statuses) == {204, 409}
        reply = await c.ask(fallback, "GET", "/kv/b/k")
        assert (reply.status, len(reply.values)) == (300, statuses.count(204))
        assert statuses.count(204) <= 12
        # Clients that send a context can still write, even while the primary replicas are down.
        await c.world.inject(Pause(tuple(primaries)))
        await c.world.sleep(3 * SECOND)
        assert (await c.ask(fallback, "PUT", "/kv/b/k", b"y", context=reply.context)).status == 204
        await c.world.inject(Resume(tuple(primaries)))
        await c.world.sleep(5 * SECOND)
        assert (await c.ask(fallback, "GET", "/kv/b/k")).body == b"y"

    play(scene, **limits)


def test_refused_hints_do_not_delay_others() -> None:
    nodes = Nodes(sloppy=True, hinted_handoff=True, anti_entropy=False)

    async def scene(c: Cluster) -> None:
        n1 = nodes["n1"]
        for number in range(100):
            n1.hints.store("n2", b"b/damaged%d" % number, b"\xc1")
        for number in range(8):
            n1.hints.store("n2", b"b/good%d" % number, record(b"x"))
        await c.world.sleep(6 * SECOND)
        assert sorted(nodes.held("n2")) == [b"b/good%d" % number for number in range(8)]
        assert n1.hints.depths() == {"n2": 100}
        status = msgspec.json.decode((await c.ask("n2", "GET", "/status")).body)
        assert "not a valid record of b'b/damaged" in status["notices"]["messages_refused"]["n1"]
        assert status["counts"]["messages_refused"] >= 100
        assert "refused a message from n1: not a valid record of b'b/damaged" in nodes.world.logs()["n2"]

    nodes.play(scene)
