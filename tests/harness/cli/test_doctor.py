"""Tests `sunder doctor`."""

from __future__ import annotations

import pytest
from commands import printed, refused
from containers import node_image
from docker_nodes import docker_engine

from sunder import Docker
from sunder.harness.common.processes import unique_id
from sunder.harness.core.spec.running_world import Support
from sunder.harness.core.spec.world import Diagnosis
from sunder.harness.worlds.containers.engine import OWNER_LABEL

CLOCK = Support("clock", remedy="Use x86-64.")


def stage(monkeypatch: pytest.MonkeyPatch, *supports: Support) -> None:
    found = Diagnosis({support.family: support for support in supports}, ())
    monkeypatch.setattr(Docker, "diagnose", lambda world: found)


def test_faults_with_the_same_remedy_share_a_row(monkeypatch: pytest.MonkeyPatch) -> None:
    stage(monkeypatch, CLOCK, Support("kill", "SIGKILL"))
    lines = printed(["doctor", "--world", "docker"]).out.splitlines()
    assert [" ".join(line.split()) for line in lines] == [
        "Faults in docker",
        "no skew, drift, strobe Use x86-64.",
        "yes kill SIGKILL",
        "",
    ]


def test_one_world_can_be_selected() -> None:
    told = printed(["doctor", "--world", "sim"]).out
    assert [line for line in told.splitlines() if "Faults in" in line] == ["Faults in sim"]
    assert "did you mean 'docker'?" in refused(["doctor", "--world", "dcker"])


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
