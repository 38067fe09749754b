"""The FUSE file system outlives the shell of its node. If it crashes, this is an error of the harness, not of the node."""

from pathlib import Path

import containers
import pytest
from docker_nodes import outside, stub_world
from msgspec.structs import replace

from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.nemeses.fault import FillDisk, Kill, MendDisk, Restart, SlowFsync

pytestmark = pytest.mark.docker


def test_a_restart_fails_after_the_fuse_file_system_of_the_node_died(tmp_path: Path) -> None:
    world = stub_world(tmp_path, "n1", families=("power", "slow-disk", "disk-full"))

    async def play() -> None:
        await world.start()
        for fault in (SlowFsync(("n1",), 50), FillDisk(("n1",))):
            assert not (await world.inject(fault)).verified, "this node writes nothing"
            assert not (await world.inject(MendDisk(("n1",)))).fired
        world.node("n1").remote.close()
        await world.inject(Kill(("n1",)))
        assert (await world.inject(Restart(("n1",)))).verified
        await world.inject(Kill(("n1",)))
        outside(world, "n1", "kill -9 $(cat /run/sunder/disk/pid)")
        with pytest.raises(NodeProblem, match="The program `disk` on n1 failed: it does not answer"):
            await world.inject(Restart(("n1",)))

    world.run(play())


def test_the_dead_file_system_of_an_earlier_run_is_unmounted_from_a_path_with_a_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usual = containers.program
    monkeypatch.setattr(containers, "program", lambda *given: replace(usual(*given), directory="/my data"))
    world = stub_world(tmp_path, "n1", families=("power",))

    async def play() -> None:
        await world.start()
        outside(world, "n1", "kill -9 $(cat /run/sunder/disk/pid)")
        await Disks({"n1": world.node("n1")}, lambda: 0, 1).set_up()
        assert await world.node("n1").remote.check_output("grep -c fuse.sunder /proc/mounts") == "1"

    world.run(play())
