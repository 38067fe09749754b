"""Process faults in every world: stops, rolling restarts and repeated kills."""

from __future__ import annotations

import pytest
from cluster import SECOND, Cluster
from worlds import NODES, everywhere

from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Kill, Partition, Pause, Restart, Resume, Stop, Throttle
from sunder.nemeses.partition import block_links
from sunder.nemeses.series import crash_loop, rolling_restart

ALONE = Partition("isolate", block_links("isolate", NODES, ("n2",)))
"""A partition that isolates n2. Its writes then stay open until they time out, so a fault can hit n2 during a
request."""


@pytest.mark.proves("stop", "restart")
@everywhere
async def test_a_stopped_node_answers_open_requests_and_then_refuses_others(c: Cluster) -> None:
    assert (await c.world.inject(ALONE)).verified
    begun = c.world.spawn(c.ask("n2", "PUT", "/kv/b/k", b"v"), name="begun")
    await c.world.sleep(SECOND // 10)
    stopped = await c.world.inject(Stop(("n2",)))
    assert stopped.verified
    assert (await begun).status in (204, 503)
    with pytest.raises(Refused):
        await c.ask("n2", "GET", "/ping")
    assert (await c.world.inject(Restart(("n2",)))).verified
    assert (await c.ask("n2", "GET", "/ping")).status == 200


@pytest.mark.proves("kill")
@everywhere
async def test_a_killed_node_does_not_answer_open_requests(c: Cluster) -> None:
    assert (await c.world.inject(ALONE)).verified
    begun = c.world.spawn(c.ask("n2", "PUT", "/kv/b/k", b"v"), name="begun")
    await c.world.sleep(SECOND // 10)
    assert (await c.world.inject(Kill(("n2",)))).verified
    with pytest.raises(Silence):
        await begun


@everywhere
async def test_a_stop_of_a_dead_node_is_not_verified(c: Cluster) -> None:
    assert (await c.world.inject(Stop(("n3",)))).verified
    assert not (await c.world.inject(Stop(("n3",)))).verified
    assert (await c.world.inject(Restart(("n3",)))).verified


@pytest.mark.proves("throttle", "resume")
@everywhere
async def test_a_throttled_node_keeps_clients_waiting(c: Cluster) -> None:
    async def longest_ns() -> int:
        took: list[int] = []
        for _ in range(10):
            began_ns = c.world.now_ns()
            assert (await c.ask("n2", "GET", "/ping")).status == 200
            took.append(c.world.now_ns() - began_ns)
            await c.world.sleep(SECOND // 30)
        return max(took)

    assert (await c.world.inject(Throttle(("n2",), 10))).verified
    throttled_ns = await longest_ns()
    assert throttled_ns > SECOND // 20
    assert (await c.world.inject(Resume(("n2",)))).verified
    await c.world.sleep(SECOND)

    async def is_quick() -> bool:
        return await longest_ns() < throttled_ns / 2

    await c.until(is_quick, True, seconds=1)  # a busy machine may stall one ping
    assert (await c.world.inject(Pause(("n2",)))).before == {"n2": "running"}, "nobody pauses it any more"


@everywhere
async def test_real_nodes_end_a_brief_pause_by_themselves(c: Cluster) -> None:
    paused = await c.world.inject(Pause(("n2",)), c.world.now_ns() + SECOND // 100)
    assert (paused.verified, paused.after) == (True, {"n2": "paused"})
    resumed = await c.world.inject(Resume(("n2",)))
    assert resumed.before == {"n2": "running" if isinstance(c.world, NodesWorld) else "paused"}


@pytest.mark.proves("pause", "resume")
@everywhere
async def test_a_pause_of_two_nodes_is_verified_if_one_is_dead(c: Cluster) -> None:
    both = ("n2", "n3")
    assert (await c.world.inject(Kill(("n2",)))).verified
    assert not (await c.world.inject(Pause(("n2",)))).verified
    assert (await c.world.inject(Pause(both))).verified
    assert (await c.world.cluster_state()).processes == {"n2": "dead", "n3": "paused"}
    assert (await c.world.inject(Resume(both))).verified
    assert (await c.world.cluster_state()).processes == {"n2": "dead"}
    assert (await c.world.inject(Restart(both))).verified


@pytest.mark.proves("stop", "restart")
@everywhere
async def test_writes_continue_during_a_rolling_restart(c: Cluster) -> None:
    for turn, step in enumerate(rolling_restart(NODES, 0, 0)):
        assert (await c.world.inject(step.fault)).verified
        stopped = step.fault.nodes if isinstance(step.fault, Stop) else ()
        assert [node for node in NODES if await c.gone(node)] == [*stopped]
        asked = NODES[(turn // 2 + 1) % len(NODES)]
        reply = await c.ask(asked, "PUT", f"/kv/b/k{turn}", b"%d" % turn)
        assert reply.status == 204
    for turn in range(2 * len(NODES)):
        assert (await c.ask("n1", "GET", f"/kv/b/k{turn}")).values == [b"%d" % turn]


@pytest.mark.proves("kill", "restart")
@everywhere
async def test_a_node_keeps_acknowledged_writes_through_repeated_kills(c: Cluster) -> None:
    node = (await c.primaries("k"))[0]
    context = ""
    for turn, step in enumerate(crash_loop((node,), 3, 0, 0)):
        assert (await c.world.inject(step.fault)).verified
        assert await c.gone(node) == isinstance(step.fault, Kill)
        if isinstance(step.fault, Restart):
            assert (await c.ask(node, "PUT", "/kv/b/k", b"%d" % turn, context=context)).status == 204
            context = (await c.ask(node, "GET", "/kv/b/k")).context
    await c.until(lambda: c.held(node, "k"), [b"5"])
