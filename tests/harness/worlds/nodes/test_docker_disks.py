"""The FUSE file system outlives the shell of its node. If it crashes, this is an error of the harness, not of the node."""

from __future__ import annotations

from pathlib import Path

import pytest
from containers import contained, node_image
from docker_nodes import outside

from sunder.harness.common.errors import NodeProblem
from sunder.nemeses.fault import Kill, Restart

pytestmark = pytest.mark.docker


def test_a_restart_fails_after_the_fuse_file_system_of_the_node_died(tmp_path: Path) -> None:
    world = contained(("n1", "n2", "n3"), node_image(), tmp_path, families=("power",))

    async def play() -> None:
        await world.start()
        world.node("n1").remote.close()
        await world.inject(Kill(("n1",)))
        assert (await world.inject(Restart(("n1",)))).verified
        await world.inject(Kill(("n1",)))
        outside(world, "n1", "kill -9 $(cat /run/sunder/disk/pid)")
        with pytest.raises(NodeProblem, match="The program `disk` on n1 failed: it does not answer"):
            await world.inject(Restart(("n1",)))

    world.run(play())
