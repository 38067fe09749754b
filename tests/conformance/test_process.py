"""Process faults in every world: stops, kills, pauses and throttling."""

import pytest
from cluster import SECOND, Cluster
from worlds import NODES, everywhere

from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import Kill, Partition, Pause, Restart, Resume, Stop, Throttle
from sunder.nemeses.partition import block_links

ALONE = Partition("isolate", block_links("isolate", NODES, ("n2",)))
"""A partition that isolates n2. Its writes then stay open until they time out, so a fault can hit n2 during a
request."""


@pytest.mark.also_in("lockstep", "docker", "ssh")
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
    assert not (await c.world.inject(Stop(("n2",)))).verified
    assert (await c.world.inject(Restart(("n2",)))).verified
    assert (await c.ask("n2", "GET", "/ping")).status == 200


@pytest.mark.also_in("lockstep")
@pytest.mark.proves("kill")
@everywhere
async def test_a_killed_node_does_not_answer_open_requests(c: Cluster) -> None:
    assert (await c.world.inject(ALONE)).verified
    begun = c.world.spawn(c.ask("n2", "PUT", "/kv/b/k", b"v"), name="begun")
    await c.world.sleep(SECOND // 10)
    killed = await c.world.inject(Kill(("n2",)))
    assert (killed.before, killed.after) == ({"n2": "running"}, {"n2": "dead, port refuses"})
    with pytest.raises(Silence):
        await begun


@pytest.mark.also_in("lockstep")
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


@pytest.mark.also_in("lockstep", "docker")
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


@pytest.mark.also_in("lockstep", "docker")
@pytest.mark.proves("pause", "resume")
@everywhere
async def test_a_pause_of_two_nodes_is_verified_if_one_is_dead(c: Cluster) -> None:
    both = ("n2", "n3")
    assert (await c.world.inject(Kill(("n2",)))).verified
    assert not (await c.world.inject(Kill(("n2",)))).verified
    assert not (await c.world.inject(Pause(("n2",)))).verified
    assert (await c.world.inject(Pause(both))).verified
    assert not (await c.world.inject(Pause(("n3",)))).verified
    assert (await c.world.cluster_state()).processes == {"n2": "dead", "n3": "paused"}
    assert (await c.world.inject(Resume(both))).verified
    assert (await c.world.cluster_state()).processes == {"n2": "dead"}
    assert (await c.world.inject(Restart(both))).verified

    paused = await c.world.inject(Pause(("n2",)), c.world.now_ns() + SECOND // 100)
    assert (paused.verified, paused.after) == (True, {"n2": "paused"})
    resumed = await c.world.inject(Resume(("n2",)))
    assert resumed.before == {"n2": "running" if isinstance(c.world, NodesWorld) else "paused"}

    # Real nodes end a brief pause by themselves.
