"""Runs the same tests in several worlds, because the effect of a fault must not depend on the world."""

import asyncio
import platform
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import scenes
import simulated
from cluster import Cluster
from containers import contained, node_image, program
from ssh_hosts import Hosts, lent_hosts, over_ssh

from sunder.harness.common.tasks import concurrently
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.nemeses.fault import FAMILIES, FAMILY, Kill, Restart, Wipe, healers
from sunder.workloads import CART

NODES = ("n1", "n2", "n3", "n4", "n5")

Scene = Callable[[Cluster], Coroutine[Any, Any, None]]
Play = Callable[[Scene], None]
Stage = Callable[[Scene], Cluster]
"""Runs a scene on five healthy nodes without data."""


@pytest.fixture(scope="session")
def lent() -> Iterator[Hosts]:
    """The hosts for tests over SSH, shared by the whole session."""
    node_image()
    with lent_hosts() as hosts:
        yield hosts


def _play_in_simulator(scene: Scene) -> Cluster:
    cluster = simulated.Scene(NODES)
    with cluster.watching():
        cluster.play(scene)
    return cluster


class RealNodes:
    """Starts real nodes once for many scenes. After a failure, the next scene gets new nodes."""

    def __init__(self, make: Callable[[], NodesWorld], families: tuple[str, ...]) -> None:
        self._make = make
        self._families = families
        self._runner = asyncio.Runner()
        self._world: NodesWorld | None = None

    def play(self, scene: Scene) -> Cluster:
        try:
            if self._world is None:
                self._world = self._make()
                self._runner.run(self._world.start())
            else:
                self._runner.run(self._renew(self._world))
            cluster = Cluster(self._world)
            with cluster.watching():
                self._runner.run(scene(cluster))
        except BaseException:
            self.stop()
            raise
        return cluster

    async def _renew(self, world: NodesWorld) -> None:
        """Heals every fault and starts the nodes on empty disks."""
        for heal in healers(("partition", "pause", *self._families), NODES):
            await world.inject(heal)
        if "wipe" in self._families:
            await world.inject(Wipe(NODES))
        else:
            await world.inject(Kill(NODES))
            nodes = [world.node(name) for name in NODES]
            await concurrently(node.remote.run(f"rm -rf {node.program.directory}/*") for node in nodes)
        started = await world.inject(Restart(NODES))
        assert started.verified, started

    def stop(self) -> None:
        if self._world is not None:
            self._runner.run(self._world.stop())
            self._world = None

    def close(self) -> None:
        self.stop()
        self._runner.close()


@cache
def _start_in_lockstep(folder: Path) -> RealNodes:
    """Returns the only nodes of this process. It must be the controller, as tests/conformance/test_inside_lockstep.py makes it."""
    import sunder
    from sunder.databases import Dynamo
    from sunder.harness.worlds.lockstep.controller.machines import Machines, SimulatedNodes
    from sunder.harness.worlds.lockstep.layers import Layers
    from sunder.harness.worlds.lockstep.roots import plan_on_machine

    families = tuple(
        each for each in FAMILIES if each not in ("membership", "client", "failpoint", "new-address")
    )
    faults = [FAMILY[each] for each in families]
    test = sunder.Test(
        database=Dynamo(), world=sunder.Lockstep(nodes=len(NODES)), workload=CART, faults=faults
    )
    machines = Machines(
        test, folder, dict.fromkeys(NODES, plan_on_machine(Layers(), (), (), needs_site=True)), Project()
    )
    return RealNodes(lambda: SimulatedNodes(NODES, program, machines, 1, families=families), families)


IS_IN_LOCKSTEP = platform.release().endswith("-lockstep")

WORLDS = {
    "sim": pytest.param("sim"),
    "docker": pytest.param("docker", marks=pytest.mark.docker),
    "ssh": pytest.param("ssh", marks=[pytest.mark.docker, pytest.mark.ssh, pytest.mark.nightly]),
    "lockstep": pytest.param("lockstep"),
}


@pytest.fixture(
    scope="module", params=[each for name, each in WORLDS.items() if (name == "lockstep") == IS_IN_LOCKSTEP]
)
def stage(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    """Runs the tests of a module in one world, which is prepared for the faults in the module's FAMILIES."""
    families = getattr(request.module, "FAMILIES", ())
    folder = tmp_path_factory.mktemp("nodes")

    def make() -> NodesWorld:
        if request.param == "docker":
            return contained(NODES, node_image(), folder, families=families)
        return over_ssh(NODES, hosts, folder, families=families)

    hosts = request.getfixturevalue("lent").lent() if request.param == "ssh" else ()
    if request.param == "sim":
        yield _play_in_simulator
    elif request.param == "lockstep":
        yield _start_in_lockstep(folder.parent).play
    else:
        with closing(RealNodes(make, families)) as nodes:
            yield nodes.play


@pytest.fixture
def play(request: pytest.FixtureRequest, stage: Stage) -> Play:
    """Runs a scene in each of its worlds. Fails if a fault in the test's marker `proves` had no effect."""

    def play(scene: Scene) -> None:
        cluster = stage(scene)
        proven = {tag for mark in request.node.iter_markers("proves") for tag in mark.args}
        assert proven <= cluster.verified, "a fault that this test should show had no effect"

    return play


everywhere = scenes.scene("play")
"""Makes a test from an async function. The test can run in every world: see tests/conformance/conftest.py."""
