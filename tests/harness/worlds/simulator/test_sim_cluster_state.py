"""The state of a simulated world, as `cluster_state` reports it. Reading it must not affect the run."""

from scenes import scene
from sim_toy import MS, in_simulator, play, world

from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.history.cluster_state import ClusterState
from sunder.nemeses.fault import Action, Impair, Kill, Partition, Restart, RestoreLinks


def after(*faults: Action) -> ClusterState:
    """Injects these faults into a new world, and returns the state of its cluster."""
    w = world()

    async def scene() -> ClusterState:
        for fault in faults:
            await w.inject(fault)
        return await w.cluster_state()

    return play(w, scene)


@scene(in_simulator)
async def test_a_starting_node_is_silent_until_it_serves(w: SimWorld) -> None:
    await w.inject(Kill(("n3",)))
    starting = w.spawn(w.inject(Restart(("n3",))), name="restart")
    await w.sleep(1 * MS)
    early = await w.cluster_state()
    await starting
    assert (early, await w.cluster_state()) == (ClusterState(silent=("n3",)), ClusterState())


def test_an_impaired_link_is_slow_or_lossy_until_it_is_repaired() -> None:
    links = (("n1", "n2"),)
    assert after(Impair("slow", links, delay_ms=80)) == ClusterState(slow={"n1>n2": 80 * MS})
    assert after(Impair("twice", links, duplicate_percent=100)) == ClusterState(lossy={"n1>n2": (40, 20)})
    assert after(Impair("lossy", links, loss_percent=100)) == ClusterState(lost=("n1>n2",))
    assert after(Impair("slow", links, delay_ms=80), RestoreLinks()) == ClusterState()


def traced(*, probes: bool) -> str | None:
    """The trace of a world, with or without regular calls of `cluster_state`."""
    w = world()

    async def scene() -> None:
        await w.inject(Partition("one-way", (("n1", "n2"),)))
        await w.inject(Impair("all", (("n2", "n1"), ("n2", "n3")), delay_ms=5, jitter_ms=5, loss_percent=20))
        for _ in range(50):
            await w.sleep(10 * MS)
            if probes:
                await w.cluster_state()

    play(w, scene)
    return w.trace.hash


def test_reading_the_cluster_state_leaves_no_trace() -> None:
    assert traced(probes=True) == traced(probes=False)
