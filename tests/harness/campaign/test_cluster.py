"""Campaigns on Dask workers that lack the user's checkout."""

import gzip
import json
import os
import re
import shlex
import subprocess
import zlib
from base64 import b64decode
from contextlib import closing
from itertools import chain, repeat
from pathlib import Path

import pytest
from commands import ROOT
from dask_machines import machines
from tiny_projects import CALM, KILLS, Project, finish
from waiting import wait_for

from sunder.harness.campaign.cluster import requirements
from sunder.harness.config.settings import Settings
from sunder.harness.reproduce.executor import LOST, Build, Executor, NotRun, Task
from sunder.harness.worlds.containers.engine import open_engine
from sunder.harness.worlds.containers.world import Docker

OF_WORKERS = "sunder-build-", "sunder-jobs-"
"""The temporary folders of a worker begin with these."""

FORGETFUL = {"workloads": "register", "nemeses": "none", "seeds": 1, "defaults": {"time": "1s"}}


def list_leftovers(folder: Path) -> list[Path]:
    return [each for start in OF_WORKERS for each in folder.glob(f"{start}*")]


def list_sent(folder: Path, project: Project, campaign: subprocess.Popen[str]) -> set[str]:
    """Waits for the first job, and returns the files that the worker has of the project."""
    wait_for(lambda: [*folder.glob("sunder-jobs-*/runs/*/*")] or campaign.poll() is not None)
    assert campaign.poll() is None, finish(campaign).said
    [copy] = folder.glob(f"sunder-build-*/root{project.folder}")
    files = (each for each in copy.rglob("*") if each.is_file() and each.suffix != ".pyc")
    return {str(each.relative_to(copy)) for each in files}


def find_files(folder: Path, *words: str) -> list[Path]:
    """Returns the files with one of the words, also in their compressed parts."""

    def read(file: Path) -> bytes:
        content = gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes()
        packed = re.findall(rb'id="data">([^<]+)', content) if file.suffix == ".html" else []
        return b"".join([content, *(zlib.decompress(b64decode(each)) for each in packed)])

    files = filter(Path.is_file, folder.rglob("*"))
    return [each for each in files if re.search("|".join(words).encode(), read(each))]


@pytest.mark.slow
def test_a_worker_without_the_checkout_finds_a_bug_and_its_run_has_the_paths_of_this_machine(
    tmp_path: Path,
) -> None:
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
    assert not find_files(project.results, *OF_WORKERS)


@pytest.mark.nightly
def test_workers_without_go_name_the_guilty_commit_although_one_is_killed(tmp_path: Path) -> None:
    power_loss = "[{at: 0.5s, fault: power-loss, nodes: [n1, n2, n3], for: 0.2s}]"
    campaign = {"workloads": "register", "seeds": 3, "shrink": "1s", "budget": "30m"}
    campaign["defaults"] = {"faults": power_loss, "time": "1s", "keys": 30}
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
    assert (project.summary["jobs"], project.summary["unfinished"]) == ({"invalid": 3}, [])
    bug = project.entries[0]
    assert guilty.startswith(bug["commit"]["id"][:7]), said
    assert not find_files(project.results, *OF_WORKERS)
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


@pytest.mark.nightly
def test_secrets_work_on_a_worker_and_are_in_no_file_there_or_here(tmp_path: Path) -> None:
    given, built, unused = "g1v3n-Zq8wLm2x", "bu1lt-Hh7tRv4k", "un7s3d-Pp5yNc9d"
    project = Project(tmp_path, "tiny_c", "", FORGETFUL | {"shrink": "5s"})
    (project.folder / ".git/info/exclude").write_text("*.env\nlicence\n")
    (project.folder / "prod.env").write_text(f"DEPLOY_TOKEN={unused}\n")
    project.variables |= {"LICENCE_KEY": built, "CLOUD_TOKEN": unused}
    project.configure(
        build="cc -o server server.c $(cat defects) && echo $LICENCE_KEY >licence",
        files=["server", "licence"],
        options={"password": "none"},
        command=f"echo has $PASSWORD $(cat licence); echo $PASSWORD | grep -q ^{given[:4]} && ./server $DATA",
    )
    project.commit("Ask for a password")
    guilty = project.commit("Cache", "-DFORGETS=10")
    option, there = f"--option=password={given}", {"XDG_CACHE_HOME": str(tmp_path / "dask/cache")}
    with machines(tmp_path / "dask", PYTHONPATH=project.variables["PYTHONPATH"], **there) as cluster:
        cluster.worker(hides=[project.folder])
        running = project.start("campaign", "--cluster", cluster.address, option)
        sent = list_sent(cluster.folder, project, running)
        said = finish(running, code=1).said
        wait_for(lambda: not list_leftovers(cluster.folder))
    assert sent == {"client.py", "licence", "server", "sunder.yaml"}
    bug = project.entries[0]
    assert guilty.startswith(bug["commit"]["id"][:7]), said
    assert "has MASKED MASKED" in min(project.results.glob("tiny-register/*/nodes/n1.log")).read_text()
    assert given not in said and built not in said
    assert not find_files(project.results, given, built, unused, *OF_WORKERS)
    assert not find_files(cluster.folder, given, built, unused)
    words = [each.replace("MASKED", given) for each in shlex.split(bug["command"])[1:]]
    assert "REPRODUCED byte for byte" in project.sunder(*words, code=0).said


@pytest.mark.nightly
@pytest.mark.docker
def test_a_worker_builds_the_images_of_a_compose_file_and_removes_them(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny_c", "-DFORGETS=10", FORGETFUL)
    files = {
        "compose.yaml": "name: far\nservices: {n1: {build: ., env_file: node.env}}",
        "Dockerfile": 'FROM scratch\nCOPY server copied.env /\nWORKDIR /data\nVOLUME /data\nCMD ["/server", "."]',
        ".dockerignore": "*.txt\nruns\ndefects\n.gitignore\n*.c",
        **dict.fromkeys(("node.env", "copied.env", "prod.env"), "COLOUR=red"),
    }
    for name, text in files.items():
        (project.folder / name).write_text(text)
    build = "cc -static -o server server.c $(cat defects)"
    project.configure(build=build, compose="compose.yaml", files=None, command=None, nodes=None)
    project.commit("Compose")
    with (
        machines(tmp_path / "dask", PYTHONPATH=project.variables["PYTHONPATH"]) as cluster,
        open_engine() as docker,
    ):

        def list_tags() -> list[str]:
            return [tag for each in docker.images.list("sunder-built-far") for tag in each.tags]

        Docker.reap()  # an earlier test may have killed its worker
        cluster.worker(hides=[project.folder])
        running = project.start("campaign", "--cluster", cluster.address, "--no-shrink")
        sent = list_sent(cluster.folder, project, running)
        wait_for(lambda: any(OF_WORKERS[0] in each for each in list_tags()) or running.poll() is not None)
        assert running.poll() is None, finish(running).said
        finish(running, code=1)
        wait_for(lambda: not any(OF_WORKERS[0] in each for each in list_tags()), 60)
        assert "REPRODUCED" in project.sunder(*shlex.split(project.entries[0]["command"])[1:], code=0).said
        [own] = list_tags()
        docker.images.remove(own)
    assert sent == {*files, "client.py", "server", "sunder.yaml"} - {"prod.env"}


def test_a_script_brings_the_files_that_it_names_and_no_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    named = {
        "client.py": "import wire\nopen('certs/ca.pem'), 'docs', './', 'helper.js', 'set-up.sh'",
        "wire.py": "open('schemas/')",
        "helper.js": "require('./codec')",
        "set-up.sh": "# not prod.env\n. ./test.env",
        **dict.fromkeys(
            ("certs/ca.pem", "schemas/a", "codec.js", "package.json", "node_modules/a/b.js", "test.env"), ""
        ),
    }
    others = dict.fromkeys(
        ("prod.env", ".env", ".git/config", "schemas/.git/config", "certs/ca.key", "docs/a"), ""
    )
    for name, text in (named | others).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    files, _ = requirements._expand(requirements._follow_mentions([Path("client.py")]), runs=Path("runs"))
    assert {os.path.relpath(each) for each in files if os.path.isfile(each)} == {*named}


class Remote:
    """A worker of another machine that answers each task with its seed, or else is lost."""

    machine = "there"

    def __init__(self, is_lost: bool = False) -> None:
        self.is_lost = is_lost

    def run(self, task, build, is_late):
        return NotRun.LOST if self.is_lost else task.settings.seed


def run_seeds(seeds: list[int], *listings: list[Remote]) -> list[object]:
    """The cluster has each of these lists of workers in turn, and keeps the last."""
    turns = chain(listings, repeat(listings[-1], 100))
    with closing(Executor(1, lambda _: next(turns))) as executor:
        tasks = [Task(settings=Settings(seed=each)) for each in seeds]
        return [answer for _, answer in executor.run_all(tasks, Build())]


def test_a_cluster_without_workers_is_awaited_only_while_a_task_is_left() -> None:
    assert run_seeds([], []) == []
    assert run_seeds([1, 2], [], [], [Remote()]) == [1, 2]


def test_the_task_of_a_lost_worker_runs_again_but_not_for_ever() -> None:
    assert run_seeds([1], [Remote(is_lost=True)], [], [Remote()]) == [1]
    assert run_seeds([1], [Remote(is_lost=True)]) == [LOST]
