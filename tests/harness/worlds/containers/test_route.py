"""Only a real connection proves that this machine reaches containers. tests/machines has two real engines."""

import pytest
from containers import node_image
from docker_nodes import docker_engine

from sunder.harness.common.own_processes import unique_id
from sunder.harness.worlds.containers import route
from sunder.harness.worlds.containers.engine import OWNER_LABEL


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize("port, is_reached", [(route.PORT, True), (route.PORT + 1, False)])
def test_a_container_must_accept_a_connection(
    port: int, is_reached: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(route, "PORT", port)
    tag, own = node_image(), {"label": f"{OWNER_LABEL}={unique_id()}"}
    with docker_engine() as client:

        def count_own() -> tuple[int, int]:
            return len(client.api.containers(all=True, filters=own)), len(client.api.networks(filters=own))

        before = count_own()
        assert route._reaches_container(client, tag) == is_reached
        assert count_own() == before
