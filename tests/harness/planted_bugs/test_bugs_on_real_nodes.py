"""Complete runs in containers and on hosts: planted bugs are found, and the store without bugs is valid."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from commands import python
from containers import node_image
from other_process import run_each
from ssh_hosts import Hosts

from sunder.checkers.verdict import Valid
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

pytestmark = [pytest.mark.nightly, pytest.mark.docker]

SEEDS = (1, 2, 3)
"""On real nodes a seed does not reproduce a run exactly, so a bug may need several runs."""


@pytest.fixture(scope="module", autouse=True)
def image() -> None:
    node_image()


def check_is_found(name: str, **settings: Any) -> None:
    """Runs the planted bug with several seeds, until a checker that should see it does."""
    settings |= {"planted_bug": name, "preset": PLANTED_BUGS[name].preset}
    told: list[str] = []
    with closing(run_each(resolve({**settings, "seed": seed}) for seed in SEEDS)) as results:
        for result in results:
            told.append(result.message)
            assert result.verdict is not Valid.HARNESS_ERROR, result.error
            if result.verdict is Valid.INVALID:
                seen = {fingerprint.split("/")[0] for fingerprint in result.fingerprints}
                assert seen & set(PLANTED_BUGS[name].seen_by), told
                return
    pytest.fail(f"{name} was not found: {told}")


@pytest.mark.parametrize(
    ("name", "nemesis"),
    [
        ("hint-pop-first", "partition"),
        ("ack-before-fsync", "power,partition"),
    ],
)
def test_a_planted_bug_is_found_in_containers(name: str, nemesis: str) -> None:
    check_is_found(name, world="docker", nemesis=nemesis, time="20s")


def test_a_red_report_from_containers_has_a_lane_for_each_replica(tmp_path: Path) -> None:
    python("-m", "sunder", "run", "--world", "docker", "--plant", "no-dots", "--time", "4s", at=tmp_path)
    assert "What each replica held" in (tmp_path / "runs/latest/report.html").read_text()


@pytest.mark.parametrize(
    "settings",
    [
        {"preset": "register", "nemesis": "partition,kill,clock", "time": "15s"},
        # Each family must have an effect during the run. So each run has only a few families.
        {"workload": "set", "nemesis": "wipe,rot,power", "time": "30s"},
        {"workload": "set", "nemesis": "rollback,fsync,disk-full", "time": "30s"},
    ],
    ids=["partition-kill-clock", "wipe-rot-power", "rollback-fsync-full"],
)
def test_the_store_without_bugs_is_valid_in_containers(settings: dict[str, Any]) -> None:
    result = run_settings(resolve({"world": "docker", "seed": 1, **settings}))
    assert result.verdict is Valid.VALID, f"{result.message}\n{result.error}"


@pytest.mark.ssh
def test_the_store_without_bugs_is_valid_on_hosts(lent: Hosts, tmp_path: Path) -> None:
    said = {"world": "ssh", "hosts": str(lent.written()), "preset": "register", "time": "20s", "seed": 1}
    ended = run_settings(resolve({**said, "nemesis": "partition,kill,pause"}), folder=tmp_path)
    assert ended.verdict is Valid.VALID, ended.message
    assert (tmp_path / "nodes" / "n1.log").read_text()
