"""The state of nodes and links that `cluster_state` reports, in every world."""

import pytest
from cluster import SECOND, Cluster
from worlds import NODES, everywhere

from sunder.history.cluster_state import ClusterState
from sunder.nemeses.fault import (
    HealPartition,
    Impair,
    Kill,
    Partition,
    Pause,
    ResetClocks,
    Restart,
    RestoreLinks,
    Resume,
    Skew,
)

FAMILIES = ("clock", "network")

MS = 1_000_000


def of_processes(state: ClusterState) -> dict[str, str]:
    """Returns the state of each process that is not running normally. Checks that all running nodes answer."""
    assert not state.silent
    return dict(state.processes)


@pytest.mark.also_in("lockstep", "docker", "ssh")
@everywhere
async def test_the_cluster_state_shows_each_fault_until_it_is_healed(c: Cluster) -> None:
    state = await c.world.cluster_state()
    assert (of_processes(state), state.clocks, state.lost, state.lossy, state.unseen) == ({}, {}, (), {}, ())

    due = {"n1": 3600 * SECOND, "n4": -40 * MS}
    assert (await c.world.inject(Skew(due))).verified
    clocks = (await c.world.cluster_state()).clocks
    assert clocks.keys() == due.keys()
    assert all(abs(clocks[n].offset_ns - due[n]) <= clocks[n].within_ns for n in due)
    assert (await c.world.inject(ResetClocks())).verified
    assert (await c.world.cluster_state()).clocks == {}

    assert (await c.world.inject(Impair("slow", (("n1", "n2"),), delay_ms=300))).verified
    state = await c.world.cluster_state()
    assert state.carries("n1", "n2")
    assert state.slow["n1>n2"] >= 300 * MS
    assert state.slow.get("n2>n1", 0) < 80 * MS
    assert (await c.world.inject(RestoreLinks())).verified
    assert (await c.world.cluster_state()).slow.get("n1>n2", 0) < 80 * MS

    assert (await c.world.inject(Impair("twice", (("n3", "n5"),), duplicate_percent=100))).verified
    state = await c.world.cluster_state()
    came, sent = state.lossy["n3>n5"]
    assert came == 2 * sent
    assert "n5>n3" not in state.lossy
    assert (await c.world.inject(RestoreLinks())).verified

    await c.world.inject(Kill(("n1",)))
    await c.world.inject(Pause(("n2",)))
    await c.world.inject(Partition("one-way", (("n1", "n2"),)))
    state = await c.world.cluster_state()
    assert of_processes(state) == {"n1": "dead", "n2": "paused"}
    assert state.lost == ("n1>n2",)
    await c.world.inject(HealPartition())
    await c.world.inject(Restart(("n1",)))
    await c.world.inject(Resume(("n2",)))
    state = await c.world.cluster_state()
    assert (of_processes(state), state.lost) == ({}, ())


@pytest.mark.also_in("lockstep")
@everywhere
async def test_reading_the_cluster_state_does_not_count_as_an_effect_of_a_partition(c: Cluster) -> None:
    assert (await c.world.inject(Kill(NODES))).verified, "only the probes may send packets"
    assert (await c.world.inject(Partition("one-way", (("n1", "n2"),)))).verified
    for _ in range(5):
        assert (await c.world.cluster_state()).lost == ("n1>n2",)
    healed = await c.world.inject(HealPartition())
    assert (healed.verified, healed.fired) == (True, 0)
    await c.world.inject(Restart(NODES))
