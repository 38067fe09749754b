"""What a user finds in the morning can be trusted: no bug hides behind another, and no stray timeout fails a check."""

import json
import shlex
import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from tiny_projects import CALM, KILLS, POWER_LOSSES, Ended, Project, finish
from waiting import wait_for

from sunder.harness.campaign import log

pytestmark = pytest.mark.slow

WARNING = "WARN catchup failed, too many retries"

SEARCH = {"defaults": {"nemesis": ["kill", "power", "pause"], "time": "2s"}, "shrink": False}
"""A campaign that only its budget ends."""


def search(project: Project, is_enough: Callable[[], object], *words: str) -> Ended:
    """Runs a campaign that only its budget would end, until the test has seen enough."""
    running = project.start("campaign", "--workers", "1", *words)
    wait_for(lambda: running.poll() is not None or is_enough())
    running.terminate()
    return finish(running)


def count_jobs(project: Project) -> int:
    """Returns about how many jobs have begun. The store notes the seed of each run."""
    return len(project.list_seeds())


def test_lost_data_is_not_listed_under_a_stale_read_and_replays_as_itself(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "stale-cache no-sync", {"parts": [CALM | {"seeds": 4}, POWER_LOSSES]})
    project.campaign("--no-shrink", code=1)
    assert [each["title"] for each in project.entries] == ["Lost write", "Stale read"]

    project.commit("Sync, but keep the cache", "stale-cache")
    replays = [project.sunder("replay", str(each)) for each in project.results.glob("*/*Z-[123]*")]
    assert any("NOT REPRODUCED" in each.said and "now invalid" in each.said for each in replays)


def test_a_rare_warning_makes_a_variant_that_no_mute_covers_and_no_other_bug_reproduces(
    tmp_path: Path,
) -> None:
    project = Project(tmp_path, "tiny", "stale-cache", CALM | {"shrink": False})
    project.campaign(code=1)
    project.sunder("bugs", project.entries[0]["id"], "--mute", code=0)
    project.commit("Catch up", "stale-cache stale-catchup")
    assert f"Seen in no valid run: {WARNING}" in project.campaign(code=1).said
    variant, plain = project.entries
    assert (variant["lines"], variant["accepted"], plain["lines"], plain["accepted"]) == (
        [WARNING],
        False,
        [],
        True,
    )
    assert WARNING in (project.results / "index.html").read_text()

    replay = shlex.split(variant["command"])[1:]
    project.sunder(*replay, code=0)
    project.commit("Mend the catchup, but read from the cache more often", "stale-always")
    assert (
        f"no longer shown: linearizability/stale-read/tiny with the log line `{WARNING}`"
        in project.sunder(*replay, code=1).said
    )


def test_a_known_failure_gets_a_kinder_file_system_and_keeps_its_fault(tmp_path: Path) -> None:
    defaults = {"nemesis": ["power"], "time": "2s", "synced_start": True}
    project = Project(tmp_path, "tiny_c", "-DRENAMES=1", {"defaults": defaults, "shrink": False})

    def list_ended(*, has_stopped: bool = False) -> list[tuple[str, str]]:
        """Returns the file system and the verdict of each job, but not of one that may still be writing them."""
        runs = sorted(project.results.glob("*/*Z-*"), key=lambda each: each.name)
        return [
            (
                json.loads((run / "settings.json").read_text())["file_system"],
                json.loads((run / "results.json").read_text())["verdict"],
            )
            for run in (runs if has_stopped else runs[:-1])
            if (run / "results.json").exists()
        ]

    # A job may also pass by chance, so only one with the workaround counts.
    worked_around, blocked = ("ext4", "valid"), ("linux", "invalid")
    search(
        project,
        lambda: worked_around in list_ended() or list_ended().count(blocked) > 5,
        "--world",
        "lockstep",
    )
    assert worked_around in list_ended(has_stopped=True)
    counts = project.summary["counts"]
    assert "avoided: power" not in counts
    assert counts["avoided: file systems harsher than ext4"] > 0


def test_an_error_is_not_repeated_and_names_its_setting(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "spins", SEARCH)
    said = search(project, lambda: count_jobs(project) > 12, "--world", "sim").said
    assert Counter(project.list_seeds(threads=4)).most_common(1)[0][1] == 1
    assert said.count("harness-error: ") == 1
    [error] = [each for each in project.entries if each["kind"] == "error"]
    assert "threads=4" in error["about"]
    assert project.summary["jobs"]["harness-error"] < 3


def test_an_error_does_not_keep_innocent_families_out_of_later_jobs(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "first-job-spins", SEARCH)
    search(project, lambda: count_jobs(project) > 4, "--world", "sim")
    assert project.summary["jobs"]["harness-error"] == 1
    assert not {"avoided: kill", "avoided: power", "avoided: pause"} & project.summary["counts"].keys()


def test_a_search_resumed_with_another_budget_repeats_no_seed(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", {"defaults": {"nemesis": ["kill"]}, "shrink": False, "again": 0})
    search(project, lambda: count_jobs(project) > 2, "--world", "sim", "--budget", "59s")
    first, before = project.list_seeds()[0], count_jobs(project)
    search(project, lambda: count_jobs(project) > before + 1, "--world", "sim", "--budget", "1h", "--resume")
    assert project.list_seeds().count(first) == 1


def test_a_resumed_search_shrinks_before_it_searches_on(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "no-sync", {"defaults": {"nemesis": ["power"], "time": "2s"}})
    search(project, project.has_failure, "--world", "sim")
    jobs = {*project.results.glob("*/*Z-*")}
    search(
        project,
        lambda: [*project.results.glob("*/*/*/test_bug.py")] or {*project.results.glob("*/*Z-*")} - jobs,
        *("--world", "sim", "--resume"),
    )
    assert [*project.results.glob("*/*/*/test_bug.py")]


def test_a_base_that_was_not_fetched_leaves_no_green_summary(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": 1})
    project.commit("Tidy up")
    project.campaign("--since", "HEAD~1", code=0)
    project.campaign("--since", "origin/main", code=254)
    assert not [*project.results.glob("junit.xml"), *project.results.glob("summary.*")]


def test_a_configuration_ends_after_three_errors(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "spins", CALM | {"defaults": {"options": {"threads": 4}}})
    project.campaign(code=255)
    assert project.list_seeds() == [1, 2, 3]
    assert project.entries[0]["id"].startswith("harness/RuntimeError/")
    assert project.entries[0]["id"] in project.sunder("bugs", "sunder.yaml", code=0).said


def test_a_few_unknown_jobs_are_counted_and_fail_only_on_request(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "rare-timeout", CALM)
    assert "stayed unknown" in project.campaign(code=0).said
    [reason] = project.entries
    assert 0 < reason["jobs"] <= 4
    said = project.campaign("--resume", "--fail-on-unknown", code=2).said
    project.sunder(*shlex.split(said.partition("accept sunder ")[2]), code=0)
    project.campaign("--resume", "--fail-on-unknown", code=0)


def test_many_unknown_jobs_fail_and_so_does_a_workload_without_a_valid_one(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "timeout", CALM | {"seeds": 3})
    assert (
        "tiny proves too little: 3 of 3 jobs stayed unknown: no fault explains"
        in project.campaign(code=2).said
    )
    project.sunder("bugs", project.entries[0]["id"], "--mute", code=0)
    assert "no job has passed with the workload register" in project.campaign("--resume", code=2).said


def test_a_pull_request_fails_for_a_reason_that_its_base_lacks(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM)
    project.git("switch", "--quiet", "--create", "change")
    project.commit("Wait for the lock", "rare-timeout")
    assert "for a reason that the base has not shown" in project.campaign("--since", "main", code=2).said
    project.commit("Tidy up")
    project.campaign("--since", "HEAD~1", code=0)


def test_a_worse_bug_of_the_base_hides_no_new_one_in_the_same_job(tmp_path: Path) -> None:
    parts = [CALM | {"seeds": 1}, KILLS | {"seeds": 1}]
    project = Project(tmp_path, "tiny", "forgets-at-start", {"parts": parts})
    project.commit("Recover faster", "forgets-at-start garbles-after-restart")
    project.campaign("--since", "HEAD~1", "--no-shrink", code=1)
    assert {each["title"]: each["accepted"] for each in project.entries} == {
        "Phantom value": False,
        "Lost write": True,
    }


def test_a_wrong_fix_leaves_one_entry(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "no-sync", POWER_LOSSES)
    project.campaign(code=1)
    [before] = project.entries
    project.commit("Sync once a second", "lazy-sync")
    assert "ot seen" not in project.campaign("--no-shrink", code=1).said
    assert [each["id"] for each in project.entries] == [before["id"]]


def test_the_suggested_command_closes_a_bug_whose_small_run_is_gone(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "stale-cache", CALM | {"seeds": 1})
    project.campaign(code=1)
    shutil.rmtree((project.results / project.entries[0]["report"]).parent)
    with log.open_log(project.results) as opened:
        opened.replace_copies({})  # as for a run that is too large for a copy
    project.commit("Drop the cache", "")
    project.campaign(code=2)
    (file := project.folder / "sunder.yaml").rename(tmp_path / "away")  # a campaign file needs none
    project.sunder(*shlex.split(project.summary["gaps"][0].split("`")[1])[1:], code=0)
    (tmp_path / "away").rename(file)
    project.campaign("--resume", code=0)


def test_campaigns_that_start_together_have_different_seeds(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": "3 new"})
    project.configure(build=None)
    (project.folder / "built.py").write_text("DEFECTS = []")
    for each in [project.start("campaign", "--workers", "1", "--runs", name) for name in ("one", "other")]:
        finish(each, code=0)
    assert len({*project.list_seeds()}) == 6


def test_a_cluster_that_never_formed_is_the_headline(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", CALM | {"seeds": 2})
    project.configure(nodes=3)  # each keeps its own data
    assert project.campaign("--no-shrink").code in (2, 255)
    assert "the cluster never formed" in (project.results / "summary.md").read_text().splitlines()[0]
