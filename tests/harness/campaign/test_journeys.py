"""What users do with campaigns, from the first green one to the closed bug. Every run is real."""

import re
import shlex
from pathlib import Path
from typing import Any

import pytest
from dask_machines import SLOW_NETWORK, machines
from tiny_projects import CALM, KILLS, POWER_LOSSES, Project, finish
from waiting import wait_for


@pytest.mark.slow
def test_a_correct_store_is_green_and_is_reported_once(
    tmp_path: Path, webhook: tuple[str, list[Any]]
) -> None:
    project, (address, bodies) = Project(tmp_path, "tiny", "", KILLS), webhook
    del project.variables["PYTHONPATH"]  # this one runs from the checkout
    assert "tiny found no bug. 3 of 3 jobs passed." in project.campaign("--webhook", address, code=0).said
    assert (project.entries, project.junit_failures) == ([], 0)
    assert project.summary["counts"]["fault: kill"] > 0
    assert (
        'sunder_campaign_jobs{campaign="tiny",verdict="valid"} 3'
        in (project.results / "metrics.prom").read_text()
    )

    assert "0 jobs to run" in project.campaign("--webhook", address, "--resume", code=0).said
    assert [each["verdict"] for each in bodies] == ["valid"]


@pytest.mark.slow
def test_a_bug_is_shrunk_traced_fixed_and_closed(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", POWER_LOSSES)
    project.commit("Tidy up")
    guilty = project.commit("Write faster", "no-sync")
    project.commit("Break the build", "'")
    project.commit("Mend the build", "no-sync")
    assert "tiny shows 1 new bug." in project.campaign(code=1).said
    [bug] = project.entries
    assert (bug["conditions"]["faults"], bug["commit"]["id"], bug["jobs"]) == (["power-loss"], guilty, 3)
    assert project.junit_failures == 1
    assert all((project.results / bug[each]).is_file() for each in ("report", "capsule"))
    assert "REPRODUCED byte for byte" in project.sunder(*shlex.split(bug["command"])[1:], code=0).said

    # Without power losses, only the small run shows the bug.
    project.configure(nightly=KILLS)
    project.commit("Test only kills")
    assert "Its small run still fails" in project.campaign(code=1).said

    project.commit("Sync again", "")
    said = project.campaign(code=0).said
    assert re.search(
        rf"Fixed and closed: {re.escape(bug['id'])} \(commit .*; this build: failed in 0 of", said
    )
    assert "no bug is open" in project.sunder("bugs").said


@pytest.mark.slow
def test_a_failure_that_no_build_repeats_stays_open_until_it_is_closed(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": 1, "shrink": False, "again": 0})
    project.configure(build="echo \"DEFECTS = ['$LUCK']\" > built.py")
    project.commit("Let luck decide")
    project.variables["LUCK"] = "stale-always"
    project.campaign(code=1)
    project.variables["LUCK"] = ""
    project.commit("Change the licence")
    said = project.campaign(code=2).said
    assert "is not proved fixed: it is too rare for a proof" in said
    runs = len(project.list_seeds())
    assert "it is too rare for a proof" in project.campaign(code=2).said
    assert len(project.list_seeds()) - runs == 1 + 3, "one job and the repetitions, but no second comparison"
    project.sunder(*shlex.split(re.search("next sunder (.*--close)", said)[1]), code=0)
    project.campaign("--resume", code=0)


@pytest.mark.slow
def test_another_default_fixes_no_bug_of_a_value_that_campaigns_still_try(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "stale-always", CALM | {"seeds": 1, "shrink": False, "again": 0})
    store = project.folder / "store.py"
    code = store.read_text().replace("return Server(runtime)", "return Server(runtime, self.threads)")
    code = code.replace(
        "__init__(self, runtime):", "__init__(self, runtime, threads):\n        self.threads = threads"
    )
    code = code.replace('self.has("stale-always")', '(self.has("stale-always") and self.threads == 1)')
    store.write_text(code.replace("varies=(4,)", "varies=(1, 4)"))
    project.commit("Serve stale values with one thread")
    project.campaign(code=1)
    store.write_text(code.replace("1, varies=(4,)", "4, varies=(4, 1)"))
    project.commit("Prefer four threads")
    assert "Its run still fails" in project.campaign(code=1).said


@pytest.mark.slow
def test_a_mute_ends_with_its_day_and_a_closed_entry_comes_back(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "stale-cache", CALM | {"seeds": 6, "shrink": False})
    project.campaign(code=1)
    [name] = [each["id"] for each in project.entries]
    project.sunder("bugs", name, "--known-until", "2999-01-01", "--assign", "bea", code=0)
    assert "found no bug, except 1 known or muted" in project.campaign("--resume", code=0).said
    assert (project.junit_failures, project.entries[0]["owner"]) == (0, "bea")
    project.sunder("bugs", name, "--known-until", "2020-01-01", "--close", code=0)
    assert "no bug is open" in project.sunder("bugs").said
    project.campaign(code=1)
    assert [each["new"] for each in project.entries] == [True]


@pytest.mark.slow
def test_a_muted_bug_does_not_hide_one_with_its_symptom_and_other_needs(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "no-sync", {"parts": [POWER_LOSSES, KILLS], "shrink": "20s"})
    project.configure(build=None)
    (built := project.folder / "built.py").write_text("DEFECTS = ['no-sync']")
    project.campaign(code=1)
    project.sunder("bugs", project.entries[0]["id"], "--mute", code=0)
    project.configure(nightly={"parts": [POWER_LOSSES, KILLS], "shrink": False})
    project.campaign(code=0)

    built.write_text("DEFECTS = ['no-sync', 'forgets-at-start']")
    project.campaign(code=1)
    assert [(each["title"], each["accepted"]) for each in project.entries] == [
        ("Lost write", False),
        ("Lost write after power-loss", True),
    ]


@pytest.mark.slow
def test_a_pull_request_fails_only_for_its_own_bug(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "stale-cache", {"parts": [CALM | {"seeds": 4}, POWER_LOSSES]})
    stamped = """echo "DEFECTS = '$(cat defects)'.split()  # $(date +%N)" > built.py"""
    project.configure(build=stamped)
    project.commit("Stamp each build")
    project.git("switch", "--quiet", "--create", "change")
    project.commit("Tidy up")
    project.campaign("--since", "main", code=0)
    assert {each["accepted"] for each in project.entries} == {True}

    guilty = project.commit("Write faster", "stale-cache no-sync")
    project.commit("Tidy up again")
    assert f"since commit {guilty} by Bea" in project.campaign("--since", "main", code=1).said


@pytest.mark.nightly
def test_a_campaign_runs_on_a_dask_cluster_although_a_worker_dies(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", {})
    del project.variables["PYTHONPATH"]  # the workers run from the checkout
    (project.folder / "store.yaml").write_text("presets: set\nseeds: 12\nshrink: 10s\ndefaults: {time: 3s}\n")
    project.name = "store-with-lww-wall-clock"
    with machines(tmp_path / "dask", TMPDIR=str(tmp_path / "dask")) as cluster:
        first = cluster.worker(1, "--preload", SLOW_NETWORK)
        words = "store.yaml", "--plant", "lww-wall-clock", "--cluster", cluster.address
        running = project.start("campaign", *words)
        wait_for(lambda: len([*project.results.glob("set/*")]) > 1 or running.poll() is not None)
        first.kill()
        cluster.worker()
        finish(running, code=1)
    assert (sum(project.summary["jobs"].values()), project.summary["unfinished"]) == (12, [])
    bug = project.entries[0]
    assert bug["kind"] == "bug", "the cluster has shrunk nothing"
    reports = [each.read_text() for each in project.results.rglob("report.html")]
    assert reports and not any("sunder-jobs" in each for each in reports), "a path of a worker is left"
    assert "REPRODUCED" in project.sunder(*shlex.split(bug["command"])[1:], code=0).said


@pytest.mark.nightly
@pytest.mark.docker
def test_a_campaign_in_containers_is_green_and_then_red(tmp_path: Path) -> None:
    campaign = {"workloads": "register", "nemeses": "none", "worlds": "docker", "seeds": 1}
    project = Project(tmp_path, "tiny_c", "", campaign | {"defaults": {"time": "2s"}})
    project.campaign("--no-shrink", code=0)
    project.commit("Cache", "-DFORGETS=10")
    project.campaign("--no-shrink", code=1)
