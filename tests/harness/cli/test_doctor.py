"""Tests `sunder doctor`."""

import re
from pathlib import Path

import pytest
from commands import printed, refused
from containers import node_image
from docker_nodes import docker_engine

from sunder import Docker, Lockstep
from sunder.harness.common.own_processes import unique_id
from sunder.harness.core.spec.world import Diagnosis
from sunder.harness.worlds.containers.engine import OWNER_LABEL


def test_one_world_can_be_selected() -> None:
    told = printed(["doctor", "--world", "sim"]).out
    assert [line for line in told.splitlines() if "Faults in" in line] == ["Faults in sim"]
    assert "did you mean 'docker'?" in refused(["doctor", "--world", "dcker"])
    assert re.search(r"yes +.*kill", told)


@pytest.mark.parametrize(
    ("world", "reason"), [("ssh", "add --hosts FILE"), ("kubernetes", "`sunder run` tries")]
)
def test_a_project_is_not_refused_for_a_world_that_cannot_be_examined(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, world: str, reason: str
) -> None:
    for each in (Docker, Lockstep):
        monkeypatch.setattr(each, "diagnose", lambda _: Diagnosis({}, ()))
    monkeypatch.chdir(tmp_path)
    Path("sunder.yaml").write_text(
        f"{{name: db, client: client.py, command: db, port: 1, defaults: {{world: {world}}}}}"
    )
    assert reason in " ".join(printed(["doctor"]).err.split())
    assert reason in refused(["doctor", "--world", world])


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
