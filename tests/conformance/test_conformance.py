"""The same tests in every world: the effect of a fault on clients must not depend on its mechanism."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest
from cluster import SECOND, Cluster
from worlds import everywhere

from sunder.harness.core.spec.running_world import Unsupported
from sunder.harness.core.spec.transport import Refused, Silence
from sunder.nemeses import partition
from sunder.nemeses.fault import HealPartition, Kill, Partition, Pause, Restart, Resume, Skew

NODES = ("n1", "n2", "n3", "n4", "n5")

Play = Callable[[Callable[[Cluster], Awaitable[None]]], None]


@pytest.mark.proves("kill", "restart")
@everywhere
async def test_hints_restore_the_writes_that_a_dead_primary_replica_missed(c: Cluster) -> None:
    dead, *alive = await c.primaries("k")
    killed = await c.world.inject(Kill((dead,)))
    assert killed.verified
    assert (killed.before, killed.after) == ({dead: "running"}, {dead: "dead, port refuses"})
    with pytest.raises(Refused):
        await c.ask(dead, "GET", "/ping")
    assert (await c.ask(alive[0], "PUT", "/kv/b/k", b"v")).status == 204
    back = await c.world.inject(Restart((dead,)))
    assert back.verified
    await c.until(lambda: c.held(dead, "k"), [b"v"])


@pytest.mark.proves("partition", "heal-partition")
@everywhere
async def test_writes_on_both_sides_of_a_partition_become_siblings(c: Cluster) -> None:
    primaries = await c.primaries("k")
    fallbacks = [n for n in NODES if n not in primaries]
    cut = Partition("custom", tuple(sorted(partition.both_ways(primaries, fallbacks))))
    assert (await c.world.inject(cut)).verified
    await c.world.sleep(3 * SECOND)
    assert (await c.ask(fallbacks[0], "PUT", "/kv/b/k", b"far")).status == 204
    assert (await c.ask(primaries[0], "PUT", "/kv/b/k", b"near")).status == 204
    # W=2, R=2, N=3 does not guarantee consistent reads with a sloppy quorum: each side sees only its own write.
    assert (await c.ask(fallbacks[1], "GET", "/kv/b/k")).values == [b"far"]
    assert (await c.ask(primaries[1], "GET", "/kv/b/k")).values == [b"near"]
    healed = await c.world.inject(HealPartition())
    assert healed.verified
    assert healed.fired
    for primary in primaries:
        await c.until(lambda primary=primary: c.held(primary, "k"), [b"far", b"near"])


@pytest.mark.proves("pause", "resume")
@everywhere
async def test_a_paused_node_does_not_answer_until_it_resumes(c: Cluster) -> None:
    paused = await c.world.inject(Pause(("n2",)))
    assert paused.verified
    assert (paused.before, paused.after) == ({"n2": "running"}, {"n2": "paused"})
    with pytest.raises(Silence):
        await c.world.transport("n2", client="scene").request(b"GET /ping HTTP/1.1\r\n\r\n", SECOND // 2)
    assert (await c.world.inject(Resume(("n2",)))).verified
    assert (await c.ask("n2", "GET", "/ping")).status == 200


@everywhere
async def test_a_fault_that_changes_nothing_is_not_verified(c: Cluster) -> None:
    await c.world.inject(Kill(("n3",)))
    assert not (await c.world.inject(Kill(("n3",)))).verified
    await c.world.inject(Restart(("n3",)))
    assert (await c.world.inject(Pause(("n2",)))).verified
    assert not (await c.world.inject(Pause(("n2",)))).verified
    assert (await c.world.inject(Resume(("n2",)))).verified


@everywhere
async def test_unsupported_faults_are_reported_and_not_skipped(c: Cluster) -> None:
    try:
        evidence = await c.world.inject(Skew({"n1": SECOND}))
    except Unsupported as refused:
        # These containers were not prepared for clock faults.
        assert "clock" in str(refused)
    else:
        assert evidence.verified


@everywhere
async def test_invalid_requests_get_an_error_and_the_node_continues(c: Cluster) -> None:
    for garbage in (
        b"\x00\xff\r\n\r\n",
        b"GET nonsense\r\n\r\n",
        b"PUT /kv/b/k HTTP/1.1\r\nContent-Length: x\r\n\r\n",
    ):
        raw = await c.world.transport("n1", client="scene").request(garbage, SECOND)
        assert raw.startswith(b"HTTP/1.1 4")
    assert (await c.ask("n1", "PUT", "/kv/b/k", b"v", context="garbage")).status == 400
    assert (await c.ask("n1", "GET", "/ping")).status == 200
