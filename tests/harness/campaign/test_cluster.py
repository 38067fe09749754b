"""Campaigns on Dask workers that lack the user's checkout."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from dask_machines import machines
from tiny_projects import Project, finish
from waiting import wait_for

FORGETFUL = {"workloads": "register", "nemeses": "none", "seeds": 1, "defaults": {"time": "1s"}}


def list_leftovers(folder: Path) -> list[Path]:
    return [*folder.glob("sunder-build-*"), *folder.glob("sunder-jobs-*")]


def find_paths_of_workers(runs: Path) -> list[Path]:
    files = (each for each in runs.rglob("*") if each.is_file())
    return [
        each
        for each in files
        if any(word in each.read_bytes() for word in (b"sunder-build-", b"sunder-jobs-"))
    ]


@pytest.mark.slow
def test_a_worker_without_the_checkout_finds_a_bug_that_replays_here(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny_c", "-DFORGETS=10", FORGETFUL)
    (outside := tmp_path / "outside").mkdir()
    (outside / "motto").write_text("hello")
    project.configure(files=["server", f"{outside}/motto:motto"], command="cat motto && ./server $DATA")
    commit = project.commit("Greet")
    with machines(tmp_path / "dask", PYTHONPATH=project.variables["PYTHONPATH"]) as cluster:
        cluster.worker(hides=[project.folder, outside])
        project.campaign("--cluster", cluster.address, "--no-shrink", code=1)
        wait_for(lambda: not list_leftovers(cluster.folder))
    [run] = project.results.glob("tiny-register/*")
    assert json.loads((run / "environment.json").read_text())["project"]["commit"].startswith(commit)
    assert "hello" in (run / "nodes/n1.log").read_text()
    assert not find_paths_of_workers(project.results)
    assert "REPRODUCED byte for byte" in project.sunder("replay", str(run), code=0).said
