"""Tests `sunder doctor`."""

from __future__ import annotations

import re

import pytest
from commands import printed, refused
from containers import node_image
from docker_nodes import docker_engine

from sunder import Docker
from sunder.harness.common.processes import unique_id
from sunder.harness.worlds.containers.engine import OWNER_LABEL


def test_one_world_can_be_selected() -> None:
    told = printed(["doctor", "--world", "sim"]).out
    assert [line for line in told.splitlines() if "Faults in" in line] == ["Faults in sim"]
    assert "did you mean 'docker'?" in refused(["doctor", "--world", "dcker"])
    assert re.search(r"yes +.*kill", told)


@pytest.mark.docker
def test_the_doctor_removes_its_container() -> None:
    tag = node_image()

    def mine() -> set[str]:
        """The containers of this test session."""
        with docker_engine() as client:
            marked = {"label": f"{OWNER_LABEL}={unique_id()}"}
            return {each["Id"] for each in client.api.containers(all=True, filters=marked)}

    before = mine()
    found = Docker().diagnose()
    assert mine() == before
    works = {family for family, support in found.supports.items() if support.mechanism}
    assert works >= {"partition", "kill", "pause", "membership"}
    told = {check.what: check.found for check in found.checks}
    assert told["engine"].startswith("Docker ")
    assert told["image"] == tag
