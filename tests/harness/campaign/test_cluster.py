"""Campaigns on Dask workers that lack the user's checkout."""

from __future__ import annotations

import gzip
import json
import os
import shlex
import subprocess
from pathlib import Path

import pytest
from commands import ROOT
from dask_machines import machines
from tiny_projects import CALM, KILLS, Project, finish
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


@pytest.mark.nightly
def test_workers_without_go_name_the_guilty_commit_although_one_is_killed(tmp_path: Path) -> None:
    power_loss = "[{at: 0.5s, fault: power-loss, nodes: [n1, n2, n3], for: 0.2s}]"
    campaign = {"workloads": "register", "seeds": 4, "shrink": "10s", "budget": "20m"}
    campaign["defaults"] = {"faults": power_loss, "time": "1s"}
    project = Project(tmp_path, ROOT / "examples/go-store", "", campaign)
    disk, project.name = project.folder / "server/disk.go", "kv"
    disk.write_text(disk.read_text().replace("must(disk.file.Sync())", ""))
    guilty = project.commit("Write faster")
    project.commit("Document")
    (temporary := tmp_path / "tmp").mkdir()  # other commits are built there
    project.variables["TMPDIR"] = str(temporary)
    go = subprocess.check_output(["go", "env", "GOROOT", "GOCACHE"], text=True).splitlines()
    hidden = [project.folder, temporary, *filter(Path.is_dir, map(Path, go))]
    with machines(tmp_path / "dask", PYTHONPATH=project.variables["PYTHONPATH"]) as cluster:
        first, second = cluster.worker(hides=hidden), cluster.worker(hides=hidden)
        running = project.start("campaign", "--cluster", cluster.address)
        # Both workers have a job, and the first job has ended.
        wait_for(lambda: len([*project.results.glob("kv-register/*")]) > 2 or running.poll() is not None)
        assert not any(
            os.listdir(f"/proc/{each.pid}/root{path}") for each in (first, second) for path in hidden
        )
        first.kill()
        said = finish(running, code=1).said
    assert "Dask worker" not in said
    assert (project.summary["jobs"], project.summary["unfinished"]) == ({"invalid": 4}, [])
    bug = project.entries[0]
    assert guilty.startswith(bug["commit"]["id"][:7]), said
    assert not find_paths_of_workers(project.results)
    assert "REPRODUCED" in project.sunder(*shlex.split(bug["command"])[1:], code=0).said

    there = min(project.results.glob("kv-register/*"))
    project.sunder("run", "--config", str(there / "settings.json"), code=1)
    histories = [each / "history.jsonl.gz" for each in (there, project.folder / "runs/latest")]
    assert gzip.decompress(histories[0].read_bytes()) == gzip.decompress(histories[1].read_bytes())


@pytest.mark.nightly
def test_a_worker_that_lacks_a_library_is_refused_and_blames_no_build(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny_c", "", FORGETFUL)
    (libraries := project.folder / "libraries").mkdir()
    subprocess.run(["cc", "-shared", "-o", libraries / "librare.so", "-x", "c", os.devnull], check=True)
    project.configure(
        build="cc -o server server.c -Wl,--no-as-needed,-rpath,$PWD/libraries -Llibraries -lrare"
    )
    with machines(tmp_path / "dask", PYTHONPATH=project.variables["PYTHONPATH"]) as cluster:
        cluster.worker(hides=[project.folder])
        said = project.campaign("--cluster", cluster.address, "--no-shrink", code=255).said
    assert "cannot run this build" in said and "librare.so" in said, said
    assert not project.entries


@pytest.mark.nightly
def test_two_campaigns_share_a_worker_and_a_killed_one_leaves_nothing_there(tmp_path: Path) -> None:
    endless = Project(tmp_path / "a", "tiny", "", CALM | {"seeds": 5000})
    branch = Project(tmp_path / "b", "tiny", "", KILLS)
    branch.git("switch", "--quiet", "--create", "faster")
    guilty = branch.commit("Start faster", "forgets-at-start")
    with machines(tmp_path / "dask", PYTHONPATH=branch.variables["PYTHONPATH"]) as cluster:
        cluster.worker(2, hides=[endless.folder, branch.folder])
        running = endless.start("campaign", "--cluster", cluster.address)
        try:
            branch.campaign("--cluster", cluster.address, "--since", "main", code=1)
        finally:
            running.kill()
            finish(running)
        wait_for(lambda: not list_leftovers(cluster.folder))
    assert guilty.startswith(branch.entries[0]["commit"]["id"][:7])
    assert len(endless.list_seeds()) > 2 and not endless.has_failure()
