"""A campaign is red after a proof, however it was stopped. It resumes only on the same build."""

import errno
import os
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from campaign_scenes import summarize
from tiny_projects import CALM, KILLS, Project, finish
from waiting import wait_for

from sunder.harness.campaign import config, render
from sunder.harness.results import run_folder

pytestmark = pytest.mark.slow

ENDLESS = {"workloads": "register", "nemeses": "none", "seeds": 1, "defaults": {"time": "20m"}}
"""One job in lockstep that takes much longer than any test."""

EVENTS_BYTES = 5_000
"""A compressed history of this size has hundreds of operations."""


def start_job(project: Project) -> subprocess.Popen[str]:
    with (project.folder / "client.py").open("a") as client:  # otherwise, the job would stop at its proof
        client.write('\nsunder.CHECKERS["linearizability"].needs_final_reads = True\n')
    running = project.start("campaign", "--workers", "1", "--no-shrink")
    histories = "*/*/history.jsonl.gz"
    wait_for(lambda: any(each.stat().st_size > EVENTS_BYTES for each in project.results.glob(histories)))
    return running


def test_a_signal_ends_a_campaign_with_the_proof_of_its_running_job(tmp_path: Path) -> None:
    running = start_job(project := Project(tmp_path, "tiny_c", "-DFORGETS=10", ENDLESS))
    os.killpg(running.pid, signal.SIGINT)
    assert "interrupted: continue with `sunder campaign" in finish(running, code=1).said
    assert project.junit_failures == 1
    assert (project.results / project.entries[0]["report"]).is_file()


def test_the_next_command_judges_the_job_of_a_killed_campaign(tmp_path: Path) -> None:
    running = start_job(project := Project(tmp_path, "tiny_c", "-DFORGETS=10", ENDLESS))
    assert "another campaign is running" in project.campaign("--resume", code=254).said
    os.killpg(running.pid, signal.SIGKILL)
    finish(running)
    assert "0 jobs to run" in project.campaign("--resume", "--no-shrink", code=1).said


def test_a_job_without_a_proof_counts_for_nothing_when_it_is_stopped(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny_c", "", ENDLESS)
    project.configure(build=None)  # on a busy machine, it would take the whole budget
    subprocess.run(["cc", "-o", "server", "server.c"], cwd=project.folder, check=True)
    running = start_job(project)
    running.terminate()
    assert "tested nothing: no job ran to its end" in finish(running, code=130).said
    said = project.campaign("--resume", "--budget", "3s", code=2).said
    assert "1 job to run" in said
    assert "too short for one job: continue with `sunder campaign --workers 1 --budget 1m --resume`" in said


def test_an_interrupted_campaign_is_not_green_and_resumes_only_with_its_options(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": 60})
    running = project.start("campaign", "--workers", "1")
    wait_for(lambda: len(project.list_seeds()) > 3 or running.poll() is not None)
    running.terminate()
    assert "it has ended early: interrupted" in finish(running, code=130).said
    assert project.summary["verdict"] == "unknown"
    assert "its options changed" in project.campaign("--resume", "--option", "threads=4", code=254).said


def test_a_resumed_campaign_runs_each_job_once(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "stale-cache", CALM | {"seeds": "15 new", "shrink": False})
    running = project.start("campaign", "--workers", "1")
    wait_for(lambda: project.has_failure() or running.poll() is not None)
    os.killpg(running.pid, signal.SIGKILL)
    finish(running)
    assert project.junit_failures == 1
    project.campaign("--resume", code=1)
    assert (sum(project.summary["jobs"].values()), project.summary["unfinished"]) == (15, [])


def test_a_campaign_resumes_after_a_change_of_the_docs_but_not_of_a_binary(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny_c", "", CALM | {"seeds": 1})
    project.configure(build=None)  # an earlier step of CI builds it
    project.commit("Build elsewhere")
    subprocess.run(["cc", "-O1", "-o", "server", "server.c"], cwd=project.folder, check=True)
    project.campaign(code=0)
    project.commit("Write docs")
    project.campaign("--resume", code=0)
    subprocess.run(["cc", "-O1", "-DFORGETS=10", "-o", "server", "server.c"], cwd=project.folder, check=True)
    assert "server changed after campaign 1 began" in project.campaign("--resume", code=254).said


def test_a_build_that_changes_during_a_campaign_is_not_green(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny_c", "", CALM | {"seeds": 2})
    running = project.start("campaign", "--workers", "1")
    wait_for(lambda: any(project.results.glob("*/*/history.jsonl.gz")))
    subprocess.run("cc -O0 -o new server.c && mv new server", shell=True, cwd=project.folder, check=True)
    assert "changed while it ran" in finish(running, code=2).said


def test_a_file_that_a_full_disk_refuses_is_missing_and_not_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(path: Path, content: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    plan, summary = (
        config.plan({"workloads": "cart"}, name="a", source="a"),
        replace(summarize([]), folder=tmp_path),
    )
    render.write_progress(plan, summary, "")
    assert (tmp_path / "metrics.prom").exists()
    monkeypatch.setattr(run_folder, "write_file", refuse)
    render.write_progress(plan, summary, "")
    assert not [*tmp_path.iterdir()]


@pytest.mark.parametrize("content", ["not a database" * 100, ""], ids=["overwritten", "emptied"])
def test_a_damaged_log_is_refused_in_one_sentence(tmp_path: Path, content: str) -> None:
    project = Project(tmp_path, "tiny", "", KILLS)
    (project.results / "register").mkdir(parents=True)
    (project.results / "log.sqlite").write_text(content)
    assert "log.sqlite is damaged" in project.campaign(code=254).said
