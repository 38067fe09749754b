"""Containers that no client can reach, although they still reach each other."""

from pathlib import Path

import pytest
from docker_nodes import stub_world

from sunder.harness.common.tasks import from_each
from sunder.harness.worlds.nodes.node import connection_problem
from sunder.nemeses.client import CutOffClients, ReconnectClients
from sunder.nemeses.fault import Kill, Restart

REACHES = "import urllib.request; print(urllib.request.urlopen('http://{}:8000/ping', timeout=3).status)"


@pytest.mark.docker
def test_clients_cannot_reach_a_node_that_other_nodes_reach(tmp_path: Path) -> None:
    world = stub_world(tmp_path, "n1", "n2", "n3", families=("client",))

    async def reached() -> list[str]:
        problems = await from_each(
            map(world.node, world.nodes), lambda node: connection_problem(*node.endpoint)
        )
        return [name for name, problem in problems.items() if not problem]

    async def play() -> None:
        await world.start()
        cut = await world.inject(CutOffClients(("n1", "n3")))
        assert cut.verified, cut
        assert await reached() == ["n2"]
        asked = REACHES.format(world.node("n1").address)
        assert "200" in (await world.node("n2").remote.run(f'python3 -c "{asked}"')).output
        replaced = await world.inject(CutOffClients(("n1",)))
        assert await reached() == ["n2", "n3"], replaced
        assert (await world.inject(Kill(("n1",)))).verified
        await world.inject(Restart(("n1",)))
        assert await reached() == ["n2", "n3"], "the fault continues after a restart"
        assert (await world.inject(ReconnectClients())).verified
        assert await reached() == ["n1", "n2", "n3"]

    world.run(play())
