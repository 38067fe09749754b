"""Tests campaigns: the file, worker processes, stopping and resuming, and summaries."""

from __future__ import annotations

import os
import re
import sqlite3
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from threading import Barrier, BrokenBarrierError
from typing import Any
from xml.etree import ElementTree

import fake_runner
import msgspec
import pytest
from commands import printed, refused
from small_campaigns import campaign, plan, run_campaign
from waiting import wait_for

import sunder
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import campaign as campaigns
from sunder.harness.campaign import config, grouping, small_runs
from sunder.harness.campaign.campaign import RunningCampaign
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import junit, message, summary
from sunder.harness.campaign.outcomes.database import Outcomes
from sunder.harness.campaign.pool import Worker, run_jobs
from sunder.harness.campaign.worker import Request, work
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.results import run_folder

FAKE = "fake_runner:run"


pytestmark = pytest.mark.usefixtures("fake_workers")


def refusal(**content: Any) -> str:
    with pytest.raises(UsageError) as caught:
        plan(**content)
    return str(caught.value)


def jobs(*seeds: int, **flags: Any) -> list[Job]:
    return [Job(resolve({**flags, "seed": seed})) for seed in seeds]


def verdicts(results: list[FinishedJob]) -> dict[int | None, Valid]:
    return {r.job.settings.seed: r.verdict for r in results}


def whole_summary(plan: Plan, *, left: int = 0) -> summary.Summary:
    with closing(Outcomes(plan.folder / campaigns.DATABASE)) as outcomes:
        begun = outcomes.last()
        assert begun is not None
        grouping.group_alike(outcomes, begun, complete=left == 0)
        return summary.summarise(plan.folder, outcomes, begun, left=left)


# The file


def test_a_campaign_runs_every_preset_of_its_settings_and_seeds() -> None:
    p = plan(
        workloads=["cart", "set"],
        nemeses=["kill", ["kill", "pause"], "none"],
        settings=[{"options": {"w": 1}}, {"options": {"w": 3}}],
        seeds=4,
    )
    assert len(p.configurations) == 2 * 3 * 2
    assert len(p.jobs()) == 48
    assert len({job.key for job in p.jobs().values()}) == 48


def test_options_from_several_places_are_merged_by_name() -> None:
    p = plan(
        defaults={"nodes": 5, "options": {"n": 5, "read-repair": "off"}},
        parts=[
            {"defaults": {"options": "r=3"}, "settings": [{"options": {"w": 3, "read_repair": "async"}}, {}]}
        ],
        seeds=1,
    )
    common = {"n": 5, "r": 3}
    assert [dict(c.options) for c in p.configurations] == [
        {**common, "w": 3, "read_repair": "async"},
        {**common, "read_repair": "off"},
    ]


def own_options(options: str, **content: Any) -> list[tuple[str, str, dict[str, Any]]]:
    p = config.plan({"seeds": 1, **content}, name="campaign", source="campaign.yaml", options=options)
    return [(c.system, c.world, dict(c.options)) for c in p.configurations]


def test_each_job_gets_the_options_of_the_command_line_that_its_system_knows() -> None:
    upgrade = {"upgrade_to": str(Path(sunder.__file__).parents[1])}
    assert own_options("isolation=snapshot,w=3", workloads=["append", "cart"]) == [
        ("txdb", "sim", {"isolation": "snapshot"}),
        ("dynamo", "sim", {"w": 3}),
    ]
    assert own_options(
        f"upgrade_to={upgrade['upgrade_to']}",
        parts=[
            {"systems": ["dynamo", "etcd"], "worlds": "docker", "nemeses": "kill"},
            {"systems": "dynamo", "worlds": "sim"},
        ],
    ) == [("dynamo", "docker", upgrade), ("etcd", "docker", upgrade), ("dynamo", "sim", {})]


@pytest.mark.parametrize("name", ["isolation", "upgrade_to"])
def test_an_option_without_an_effect_on_any_job_is_refused(name: str) -> None:
    with pytest.raises(UsageError, match=f"unknown option for the jobs of campaign.yaml '{name}'"):
        own_options(f"{name}=snapshot", workloads="cart")


def test_standard_stands_for_all_standard_presets() -> None:
    p = plan(presets="standard", seeds=1)
    assert [c.preset for c in p.configurations] == list(PRESETS)


@pytest.mark.slow
def test_a_planted_bug_alone_selects_the_preset_that_exposes_it() -> None:
    configurations = plan(planted_bugs="all", seeds=1).configurations
    assert {c.planted_bug: c.preset for c in configurations} == {
        m.name: m.preset for m in PLANTED_BUGS.values()
    }


def test_the_planted_bug_none_stands_for_the_unchanged_store() -> None:
    configurations = plan(planted_bugs=["none", "no-dots"], presets="quiet", seeds=1).configurations
    assert [c.planted_bug for c in configurations] == [None, "no-dots"]


def test_a_short_budget_covers_every_configuration() -> None:
    p = plan(workloads=["cart", "set"], seeds=2)
    assert [(c.settings.workload, c.settings.seed) for c in p.jobs().values()][:2] == [
        ("cart", 1),
        ("set", 1),
    ]


@pytest.mark.parametrize(
    ("content", "told"),
    [
        ({"workload": "cart"}, "unknown key in campaign.yaml 'workload': did you mean 'workloads'?"),
        ({"workloads": ["kart"]}, "did you mean 'cart'?"),
        ({"presets": ["quiet", "strictt"]}, "did you mean 'strict'?"),
        ({"presets": "standart"}, "did you mean 'standard'?"),
        ({"planted_bugs": "al"}, "did you mean 'all'?"),
        ({"planted_bugs": ["no-dot"]}, "did you mean 'no-dots'?"),
        ({"settings": [{"worklod": 1}]}, "did you mean 'workload'?"),
        ({"settings": ["w=1"]}, "settings[0]: expected keys and values, got text"),
        ({"settings": [{"seed": 1}]}, "seed cannot be set for a configuration"),
        ({"settings": [{"options": {"w": 9}}]}, "w=9 answers cannot come from n=3"),
        ({"defaults": [1]}, "defaults: expected keys and values, got a list"),
        ({"seeds": "9..1"}, "seeds cannot be '9..1'"),
        ({"seeds": 0}, "seeds cannot be 0"),
        ({"seeds": []}, "seeds cannot be []"),
        ({"seeds": 10**9}, "at most 1000000"),
        ({"seeds": [1 << 63]}, "seed 9223372036854775808 is out of range"),
        ({"retries": -1}, "retries: expected a whole number >= 0"),
        ({"parts": []}, "parts: expected a list of length >= 1"),
        (
            {"parts": [{"workload": "cart"}]},
            "key in a part of campaign.yaml 'workload': did you mean 'workloads'?",
        ),
        ({"parts": [{}], "worlds": "sim"}, "worlds must be inside one of them"),
        ({"webhook": "file:///etc/passwd"}, "unknown key in campaign.yaml 'webhook'"),
        ({"notify": "never"}, "unknown notify in campaign.yaml 'never'"),
        ({"settings": [{"leave_running": True}]}, "leave_running cannot be set"),
        ({"workloads": []}, "workloads: expected a list of length >= 1"),
        ({"budget": "soon"}, "budget cannot be 'soon'"),
        ({"budget": 3}, "budget 3 has no unit: write 3s, 3m or 3h"),
        ({"workers": 0}, "workers: expected a whole number >= 1"),
        ({"name": "../x"}, "cannot be used for a folder"),
    ],
)
def test_a_mistake_in_the_campaign_file_is_reported_in_one_sentence(
    content: dict[str, Any], told: str
) -> None:
    assert told in refusal(**content)


def test_the_key_of_a_job_does_not_depend_on_paths() -> None:
    (one,) = jobs(1, runs="x")
    (two,) = jobs(1, runs="y")
    (other,) = jobs(1, runs="x", options={"w": 1})
    assert one.key == two.key != other.key
    assert one.label == two.label != other.label


# Workers


@pytest.mark.slow
def test_every_job_has_one_result() -> None:
    found = list(run_jobs(jobs(1, 2, 3, 7, 8, 107), 2, execute=FAKE))
    assert verdicts(found) == {
        1: Valid.VALID,
        2: Valid.VALID,
        3: Valid.VALID,
        7: Valid.INVALID,
        8: Valid.UNKNOWN,
        107: Valid.INVALID,
    }
    assert {r.attempts for r in found} == {1}


@pytest.mark.slow
def test_a_worker_imports_once_and_runs_many_jobs(alone: Path) -> None:
    list(run_jobs(jobs(*range(20, 40)), 1, execute=FAKE))
    assert len({line.split()[0] for line in (alone / "notes").read_text().splitlines()}) == 1


@pytest.mark.slow
def test_a_job_that_crashed_its_worker_is_repeated() -> None:
    found = list(run_jobs(jobs(1, 14, 2), 1, execute=FAKE))
    assert verdicts(found) == {1: Valid.VALID, 2: Valid.VALID, 14: Valid.VALID}
    assert {r.job.settings.seed: r.attempts for r in found}[14] == 2


@pytest.mark.slow
def test_a_job_that_always_crashes_is_a_harness_error_with_its_last_output() -> None:
    found = list(run_jobs(jobs(1, 13, 2), 2, execute=FAKE))
    assert verdicts(found) == {1: Valid.VALID, 2: Valid.VALID, 13: Valid.HARNESS_ERROR}
    crashed = next(r for r in found if r.job.settings.seed == 13)
    assert crashed.attempts == 2
    assert "last words" in crashed.result.error


@pytest.mark.slow
def test_an_exception_is_a_harness_error_with_its_traceback() -> None:
    (broken,) = run_jobs(jobs(9), 1, execute=FAKE)
    assert broken.verdict is Valid.HARNESS_ERROR
    assert "RuntimeError: the harness tripped" in broken.result.error


@pytest.mark.slow
def test_closing_the_iterator_stops_the_workers(alone: Path) -> None:
    running = run_jobs(jobs(*range(100, 106)), 1, execute=FAKE)
    next(running)
    running.close()
    process = int((alone / "notes").read_text().split()[0])
    with pytest.raises(ProcessLookupError):
        os.kill(process, 0)


def test_an_unknown_branch_is_refused_before_the_campaign() -> None:
    Path("campaign.yaml").write_text("seeds: 1")
    assert "has no such commit" in refused(["campaign", "campaign.yaml", "--since", "origin/nothing"])


def test_running_jobs_end_with_the_budget() -> None:
    slow = run_jobs(jobs(1, 2), 1, execute=FAKE, is_late=lambda: True)
    assert list(slow) == []


def test_running_jobs_are_stopped_at_the_same_time(monkeypatch: pytest.MonkeyPatch) -> None:
    stop, both, met = Worker.stop, Barrier(2), list[Worker]()

    def stop_together(worker: Worker) -> None:
        with suppress(BrokenBarrierError):
            both.wait(10)
            met.append(worker)
        stop(worker)

    monkeypatch.setattr(Worker, "stop", stop_together)
    assert list(run_jobs(jobs(1, 2), 2, execute=FAKE, is_late=lambda: True)) == []
    assert len(met) == 2


def test_no_job_begins_after_the_budget() -> None:
    assert list(run_jobs(jobs(1, 2), 1, execute=FAKE, go_on=lambda: False)) == []


@pytest.mark.slow
def test_passing_jobs_leave_a_row_and_failing_ones_a_folder() -> None:
    p = plan(seeds="5..8")
    run_campaign(p)
    kept = [path.name for path in (p.folder / "cart").iterdir()]
    assert len(kept) == 1
    assert kept[0].endswith("-7")
    assert (p.folder / "cart" / kept[0] / "report.html").is_file()


@pytest.mark.slow
@pytest.mark.parametrize(("trace", "kept"), [("hash", 2), (None, 4)])
def test_a_frequent_bug_keeps_only_some_run_folders_if_seeds_repeat_its_runs(
    monkeypatch: pytest.MonkeyPatch, trace: str | None, kept: int
) -> None:
    run = Worker.run
    monkeypatch.setattr(
        Worker, "run", lambda *arguments: msgspec.structs.replace(run(*arguments), trace=trace)
    )
    monkeypatch.setattr(campaigns, "FOLDERS_MAX", 2)
    p = plan(seeds=[7, 107, 207, 307])
    run_campaign(p)
    assert len([*(p.folder / "cart").iterdir()]) == kept
    with closing(Outcomes(p.folder / campaigns.DATABASE)) as outcomes:
        rows = outcomes.rows(outcomes.campaigns()[0])
    assert [row.verdict for row in rows] == [Valid.INVALID] * 4
    assert [row.folder is None for row in rows] == [False] * kept + [True] * (4 - kept)


def test_a_missing_campaign_file_gets_a_suggestion(alone: Path) -> None:
    (alone / "nightly.yaml").write_text("seeds: 1\n")
    with pytest.raises(UsageError, match=r"No such file or directory: did you mean nightly\.yaml\?"):
        config.read(Path("nigthly.yaml"))


@pytest.mark.nightly
def test_latest_points_to_a_failure_without_a_planted_bug() -> None:
    p = plan(planted_bugs=["none", "no-dots"], presets="quiet", seeds=[7, 8])
    run_campaign(p)
    found = {run_folder.read_run(path).settings.planted_bug for path in (p.folder / "quiet").iterdir()}
    assert found == {None, "no-dots"}
    assert run_folder.read_run((p.folder / "latest").resolve()).settings.planted_bug is None
    green = plan(planted_bugs=["no-dots"], presets="quiet", seeds=[7], name="green")
    run_campaign(green)
    assert not (green.folder / "latest").exists()


# Campaigns


@pytest.mark.slow
def test_a_stopped_campaign_can_be_resumed() -> None:
    p = plan(seeds=5)
    assert run_campaign(p, most=2) == [1, 2]
    assert run_campaign(p, resume=True) == [3, 4, 5]
    assert run_campaign(p, resume=True) == []
    assert whole_summary(p).clean[Valid.VALID] == 5


@pytest.mark.slow
def test_a_resumed_campaign_keeps_time_for_the_failures_that_it_already_has() -> None:
    p = plan(seeds=[1, 7, 2], nemeses="kill")
    run_campaign(p, most=1)
    with closing(RunningCampaign(p, resume=True)) as resumed:
        assert resumed.failed_at == inf
    run_campaign(p, resume=True, most=1)
    with closing(RunningCampaign(p, resume=True)) as resumed:
        assert resumed.failed_at == -inf


@pytest.mark.parametrize(
    ("failed_at", "expected"),
    [(inf, [(True, False)] * 3), (-inf, [(True, False), (False, False), (False, True)])],
)
def test_a_failure_leaves_time_to_shrink_it_and_to_search_for_its_cause(
    failed_at: float, expected: list[tuple[bool, bool]]
) -> None:
    seen: list[tuple[bool, bool]] = []

    def run_jobs(*_: object, go_on: Any, is_late: Any, **_more: object) -> Generator[FinishedJob]:
        for left_seconds in (5_000, 1_500, 500):
            running.end = time.monotonic() + left_seconds
            seen.append((go_on(), is_late()))
        yield from ()

    p = msgspec.structs.replace(plan(seeds=1), budget_seconds=10_000)
    with closing(RunningCampaign(p, resume=False, run_jobs=run_jobs)) as running:
        running.failed_at = failed_at
        assert list(running.results()) == []
    assert seen == expected


@pytest.mark.nightly
def test_a_new_campaign_runs_everything_again() -> None:
    p = plan(seeds=[1, 2, 7, 3, 107])
    assert run_campaign(p) == [1, 2, 7, 3, 107]
    assert run_campaign(p) == [1, 2, 7, 3, 107]
    assert whole_summary(p).campaign.id == 2


@pytest.mark.parametrize("content", [{}, {"parts": None}])
def test_a_file_that_lists_nothing_runs_nothing(content: dict[str, Any]) -> None:
    with pytest.raises(UsageError, match="has nothing to run"):
        config.plan(content, name="campaign", source="campaign.yaml")


@pytest.mark.slow
def test_an_outdated_planted_bug_affects_only_its_own_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    bug = PLANTED_BUGS["no-dots"]
    patch = msgspec.structs.replace(bug.patches[0], old="what the store says no more")
    monkeypatch.setitem(PLANTED_BUGS, "no-dots", msgspec.structs.replace(bug, patches=(patch,)))
    p = plan(parts=[{"planted_bugs": ["no-dots"], "seeds": 9}, {"seeds": 3}])
    assert len(run_campaign(p)) == 12
    whole = whole_summary(p)
    assert (whole.clean[Valid.VALID], whole.exit_code) == (3, 255)
    assert [(entry.bug.id, entry.jobs) for entry in whole.entries] == [("machine/planted bug", 9)]


def stored(folder: Path) -> dict[int, tuple[Any, ...]]:
    """Maps the seed of each finished job to its number of attempts, its verdict with an explanation, and its run
    folder."""
    file = folder / campaigns.DATABASE
    if not file.exists():
        return {}
    with closing(sqlite3.connect(file)) as outcomes:
        try:
            rows = outcomes.execute("SELECT seed, attempts, verdict, message, folder FROM result")
            return {seed: more for seed, *more in rows}
        except sqlite3.OperationalError:  # the campaign has not created its tables yet
            return {}


@pytest.mark.slow
def test_kill_9_loses_only_the_running_job(alone: Path) -> None:
    (alone / "campaign.yaml").write_text("seeds: [1, 2, 3, 16, 4]\n")
    script = (
        "import sunder.harness.campaign.scheduler as c; c.EXECUTE = 'fake_runner:run';"
        "from sunder.harness.cli.main import call; call(['campaign', 'campaign.yaml', '--workers', '1'])"
    )
    child = subprocess.Popen([sys.executable, "-c", script], stderr=subprocess.DEVNULL)
    try:
        wait_for(lambda: len(stored(alone / "runs/campaign")) == 3)
        wait_for(lambda: "16" in (alone / "notes").read_text().split())
    finally:
        child.kill()
        child.wait()
    assert [*stored(alone / "runs/campaign")] == [1, 2, 3]
    assert run_campaign(plan(seeds=[1, 2, 3, 4]), resume=True) == [4]


@pytest.mark.slow
def test_two_campaigns_do_not_run_in_one_folder() -> None:
    p = plan(seeds=1)
    with (
        closing(RunningCampaign(p, resume=False)),
        pytest.raises(UsageError, match="another campaign is running in runs/campaign"),
    ):
        RunningCampaign(p, resume=False)
    with closing(RunningCampaign(p, resume=True)) as afterwards:
        assert afterwards.left == 1


@pytest.mark.slow
def test_a_locked_database_is_distinguished_from_a_full_disk() -> None:
    p = plan(seeds=1)
    with closing(RunningCampaign(p, resume=False)) as running:
        running.outcomes.connection.execute("PRAGMA busy_timeout = 0")
        with closing(sqlite3.connect(running.outcomes.path, isolation_level=None)) as other:
            other.execute("BEGIN EXCLUSIVE")
            results = list(running.results())
        assert running.broken_off.endswith("close the program that uses this file")
        assert results == [running.unsaved]


@pytest.mark.slow
def test_the_progress_of_a_running_campaign_is_reported() -> None:
    p, seen = plan(seeds=5), list[str]()
    with closing(RunningCampaign(p, resume=False)) as running:
        list(running.results(seen.append))
    assert seen[0] == "0 of 5 jobs; running cart seed 1"


@pytest.mark.slow
def test_a_worker_ends_when_its_campaign_is_killed() -> None:
    worker = subprocess.Popen(
        [sys.executable, "-P", "-m", "sunder.harness.campaign.worker", FAKE],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    out, _ = worker.communicate(b"", timeout=600)
    assert (worker.returncode, out) == (0, b"")


def test_a_file_that_is_no_campaign_database_is_refused(tmp_path: Path) -> None:
    (tmp_path / "campaign.sqlite").write_bytes(b"this is no database at all, whatever it may be" * 9)
    with pytest.raises(UsageError, match="is not a campaign's database"):
        Outcomes(tmp_path / "campaign.sqlite")


def test_a_campaign_database_of_another_version_is_refused(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "campaign.sqlite")) as other:
        other.execute("PRAGMA user_version = 99")
    with pytest.raises(UsageError, match="has format version 99"):
        Outcomes(tmp_path / "campaign.sqlite")


def test_a_campaign_database_with_an_endless_view_is_refused(tmp_path: Path) -> None:
    Outcomes(tmp_path / "campaign.sqlite").close()
    with closing(sqlite3.connect(tmp_path / "campaign.sqlite")) as other:
        other.execute("DROP TABLE finding")
        other.execute(
            "CREATE VIEW finding AS WITH RECURSIVE a(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM a) SELECT x FROM a"
        )
    with pytest.raises(UsageError, match="views"):
        Outcomes(tmp_path / "campaign.sqlite")


# Summaries


def record(outcomes: Outcomes, begun: Any, job: Job, verdict: Valid, *fingerprints: str) -> None:
    answer = Result(verdict=verdict, message=f"it is {verdict}", fingerprints=fingerprints)
    outcomes.record(begun, FinishedJob(job, answer))


@pytest.mark.parametrize(
    ("seen", "code"),
    [
        ([Valid.VALID], 0),
        ([Valid.VALID, Valid.VALID, Valid.UNKNOWN], 2),
        ([Valid.UNKNOWN], 2),
        ([Valid.UNKNOWN, Valid.HARNESS_ERROR], 255),
        ([Valid.HARNESS_ERROR, Valid.INVALID, Valid.VALID], 1),
        ([], 2),
    ],
)
def test_the_worst_job_decides_the_exit_code_of_a_campaign(
    tmp_path: Path, seen: list[Valid], code: int
) -> None:
    with closing(Outcomes(tmp_path / "campaign.sqlite")) as outcomes:
        begun = outcomes.begin("2024-01-01", None, len(seen))
        for job, verdict in zip(jobs(*range(len(seen))), seen, strict=True):
            record(outcomes, begun, job, verdict)
        grouping.group_alike(outcomes, begun)
        whole = summary.summarise(tmp_path, outcomes, begun, planned=[jobs(1)[0]])
    assert whole.exit_code == code
    assert ("1 configuration stayed unknown" in message.text(whole)) == (Valid.UNKNOWN in seen)
    listed = message.markdown(whole)
    assert (f"* **Unknown** ({jobs(1)[0].label}): seed" in listed) == (Valid.UNKNOWN in seen)
    assert (f"* **Did not run** ({jobs(1)[0].label})" in listed) == (not seen)


@pytest.mark.parametrize(
    ("seen", "left", "code", "tag", "said"),
    [
        ([Valid.VALID, Valid.INVALID], 0, 0, None, "found in 1 of 2 jobs"),
        ([Valid.VALID, Valid.VALID], 0, 1, "failure", "not found in 2 jobs"),
        ([Valid.VALID], 1, 2, "error skipped", "not found in 1 jobs so far"),
        (
            [Valid.VALID, Valid.HARNESS_ERROR],
            *(0, 255, "error skipped"),
            "not found in 2 jobs, of which 1 ended in a harness error",
        ),
    ],
    ids=["found", "not found", "not found yet", "broken"],
)
def test_a_planted_bug_that_was_found_does_not_fail_the_campaign(
    tmp_path: Path, seen: list[Valid], left: int, code: int, tag: str | None, said: str
) -> None:
    with closing(Outcomes(tmp_path / "campaign.sqlite")) as outcomes:
        begun = outcomes.begin("2024-01-01", None, len(seen) + left)
        for job, verdict in zip(jobs(*range(len(seen)), planted_bug="no-dots"), seen, strict=True):
            record(outcomes, begun, job, verdict)
        grouping.group_alike(outcomes, begun, complete=left == 0)
        whole = summary.summarise(tmp_path, outcomes, begun, left=left)
        cases = ElementTree.fromstring(junit.xml(whole))[0].findall("testcase")
    assert whole.exit_code == code
    assert cases[-1].get("name") == "no-dots is found"
    tags = {child.tag for case in cases for child in case} - {"system-out"}
    assert tags == set((tag or "").split())
    assert "".join(cases[-1].itertext()).strip() == said


def test_the_headline_and_junit_count_the_jobs_that_ran(tmp_path: Path) -> None:
    with closing(Outcomes(tmp_path / "campaign.sqlite")) as outcomes:
        begun = outcomes.begin("2024-01-01", None, 7)
        for job in jobs(1, 2, 3):
            record(outcomes, begun, job, Valid.VALID)
        planted = (Valid.INVALID, Valid.INVALID, Valid.VALID, Valid.UNKNOWN)
        for job, verdict in zip(jobs(1, 2, 3, 4, planted_bug="no-dots"), planted, strict=True):
            record(outcomes, begun, job, verdict)
        whole = summary.summarise(tmp_path, outcomes, begun)
        suite = ElementTree.fromstring(junit.xml(whole))[0]
    assert message.rest(whole) == "3 of 3 jobs passed; 1 of 1 planted bug found."
    told = {
        (case.get("classname"), case.get("name")): [c.tag for c in case if c.tag != "system-out"]
        for case in suite.findall("testcase")
    }
    (clean,) = jobs(1)
    assert told == {("planted bugs", "no-dots is found"): [], ("dynamo", clean.label): []}


@pytest.mark.slow
def test_a_campaign_that_reached_its_time_limit_does_not_pass() -> None:
    told = campaign("seeds: [1, 2]", "--budget", "0.000001s", code=2).err
    assert "too short for one job: raise --budget" in told
    assert "incomplete" not in printed(["campaign", "campaign.yaml", "--workers", "1"]).err


def test_a_mistake_is_reported_with_the_name_of_the_campaign_file(alone: Path) -> None:
    (alone / "campaign.yaml").write_text("planted_bugs: al")
    assert "campaign.yaml" in refused(["campaign", "campaign.yaml", "--dry-run"])


@pytest.mark.slow
def test_the_summary_stays_below_a_mebibyte_with_failures_first(tmp_path: Path) -> None:
    with closing(Outcomes(tmp_path / "campaign.sqlite")) as outcomes:
        begun = outcomes.begin("2024-01-01", None, 600)
        outcomes.connection.execute("BEGIN")
        outcomes.connection.commit()
        for number in range(300):
            (job,) = jobs(number, keys=number + 1)
            record(outcomes, begun, job, Valid.INVALID, f"lost_writes/{number}/" + "kill" * 1_000)
        grouping.group_alike(outcomes, begun)
        text = message.markdown(summary.summarise(tmp_path, outcomes, begun, left=300))
    assert len(text.encode()) < 1 << 20


@pytest.mark.slow
def test_the_command_prints_failure_groups_and_the_summary_paths() -> None:
    out, err = campaign("seeds: 5..9\nnemeses: kill", "--workers", "2", code=1)
    assert out.startswith("INVALID  campaign shows 1 failed run and 1 harness error.")
    assert re.search(r"\nnext     sunder replay runs/campaign/cart/\w+-7\n", out)
    assert "harness-error: " in err
    suite = ElementTree.parse("runs/campaign/junit.xml").getroot()[0]
    assert [suite.get(k) for k in ("tests", "failures", "errors", "skipped")] == ["3", "1", "1", "1"]
    assert "sunder replay" in Path("runs/campaign/summary.md").read_text()


@pytest.mark.slow
def test_the_remaining_jobs_can_be_resumed_after_the_time_limit() -> None:
    told = campaign("seeds: 3", "--budget", "0.000001s", code=2)
    assert "1 configuration did not run in time" in told.out
    assert "`sunder campaign campaign.yaml --resume`" in told.err
    said = printed(["campaign", "campaign.yaml", "--budget", "0.000001s", "--runs", "else where"], 2).err
    assert "`sunder campaign campaign.yaml --runs 'else where' --resume`" in said
    assert "3 of 3 jobs passed" in printed(["campaign", "campaign.yaml", "--resume", "--workers", "1"]).out


@pytest.mark.slow
def test_ctrl_c_exits_with_130_and_prints_how_to_continue(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(self: RunningCampaign, **more: Any) -> Any:
        raise KeyboardInterrupt
        yield

    monkeypatch.setattr(RunningCampaign, "results", interrupted)
    told = campaign("seeds: 3", code=130).err
    assert "continue with `sunder campaign campaign.yaml --resume`" in told


@pytest.mark.slow
def test_a_full_disk_during_the_search_for_commits_keeps_the_summary(monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: Any, **_more: Any) -> None:
        problem = sqlite3.OperationalError("database or disk is full")
        problem.sqlite_errorcode = sqlite3.SQLITE_FULL
        raise problem

    monkeypatch.setattr(grouping, "group", full)
    assert "free some disk space, then continue with" in " ".join(
        campaign("seeds: 7..7\nnemeses: kill", code=1).err.split()
    )
    assert "Z-7`" in Path("runs/campaign/summary.md").read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "column", "value"),
    [
        ("bug", "about", "{}"),
        ("configuration", "settings", "[1]"),
        ("campaign", "started", "x"),
        ("result", "verdict", 7),
    ],
)
def test_an_altered_database_is_refused_in_one_sentence(table: str, column: str, value: object) -> None:
    campaign("seeds: 7..7\nnemeses: kill", code=1)
    with closing(sqlite3.connect("runs/campaign/campaign.sqlite")) as database:
        database.execute(f"UPDATE {table} SET {column} = ?", (value,))
        database.commit()
    for name in ("bugs", "campaign"):
        assert "campaign.sqlite is damaged" in refused([name, "campaign.yaml"])


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE campaign SET revision = x'00ff'",
        "UPDATE campaign SET started = 'yesterday'",
        "UPDATE result SET message = CAST(x'ff' AS TEXT)",
        "UPDATE result SET seconds = 1e999",
        "UPDATE bug SET id = 'other'",
        "DELETE FROM result",
        "DELETE FROM configuration",
        "DROP TABLE untested",
        "ALTER TABLE result DROP COLUMN trace",
    ],
)
def test_a_damaged_database_is_refused_before_the_campaign_begins(damage: str) -> None:
    with closing(Outcomes(Path("saved.sqlite"))) as outcomes:
        begun = outcomes.begin("2026-01-01T00:00:00Z", "aaa", 1)
        answer = Result(verdict=Valid.INVALID, message="lost")
        outcomes.record(begun, FinishedJob(Job(resolve({"seed": 1})), answer))
        grouping.group_alike(outcomes, begun)
        outcomes.connection.execute(damage)
    Path("runs/campaign").mkdir(parents=True)
    Path("saved.sqlite").rename("runs/campaign/campaign.sqlite")
    Path("campaign.yaml").write_text("parts: [{workloads: cart, seeds: 1}]")
    for name in ("bugs", "campaign"):
        assert "campaign.sqlite is damaged" in refused([name, "campaign.yaml"])


@pytest.mark.slow
def test_the_page_of_a_campaign_does_not_say_ended_during_the_search(monkeypatch: pytest.MonkeyPatch) -> None:
    page, seen = Path("runs/campaign/index.html"), list[str]()
    monkeypatch.setattr(grouping, "group", lambda *_: seen.append(page.read_text()))
    campaign("seeds: 7..7\nnemeses: kill", code=1)
    assert "searching for the commits" in seen[0] and ">Ended<" not in seen[0]
    assert ">Ended<" in page.read_text()


@pytest.mark.slow
def test_ctrl_c_during_the_search_for_commits_keeps_the_summary(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*_: Any, **_more: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(grouping, "group", interrupted)
    assert "not traced to a commit yet" in campaign("seeds: 7..7\nnemeses: kill", code=1).err
    assert "Z-7`" in Path("runs/campaign/summary.md").read_text()


def test_failures_of_real_databases_are_shrunk_on_real_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrunk: list[tuple[str, str]] = []

    def run(test: Any) -> Result:
        shrunk.append((test.database.name, test.world.name))
        raise KeyboardInterrupt

    settings = resolve({"system": "etcd", "workload": "register", "world": "docker", "seed": 7})
    answer = work(Request(settings=settings, runs=str(tmp_path)), fake_runner.run)
    assert (answer.verdict, answer.result.error) == (Valid.INVALID, "")
    assert answer.result.path is not None
    monkeypatch.setattr(execution, "run", run)
    with pytest.raises(KeyboardInterrupt):  # the worker must end, and start no more nodes
        small_runs.shrink(
            small_runs.Order(answer.result.path, f"{answer.result.fingerprints[0]}/etcd", 60, 20), settings
        )
    assert shrunk == [("etcd", "docker")]


@pytest.mark.slow
def test_a_failure_stays_known_if_its_worker_dies_while_shrinking(monkeypatch: pytest.MonkeyPatch) -> None:
    stored: list[int] = []

    def die(worker: Worker, *_: object) -> list[Result]:
        with closing(sqlite3.connect("runs/campaign/campaign.sqlite")) as database:
            stored.append(
                database.execute("SELECT count(*) FROM result WHERE verdict = 'invalid'").fetchone()[0]
            )
        worker.stop()
        return []

    monkeypatch.setattr(Worker, "shrink", die)
    assert campaign("seeds: 7..7\nnemeses: kill", code=1).out.startswith("INVALID")
    assert stored == [1]


@pytest.mark.slow
def test_a_resumed_campaign_shrinks_the_failures_that_were_left(monkeypatch: pytest.MonkeyPatch) -> None:
    left: list[str | None] = []

    def note(worker: Worker, task: small_runs.Task, *_: object) -> list[FinishedJob]:
        left.append(str(task.folder))
        return []

    monkeypatch.setattr(Worker, "shrink", note)
    for words in ([], ["--resume"]):
        campaign("seeds: 5..7\nnemeses: kill", *words, code=1)
    assert left[0] is not None
    assert left == [left[0]] * 2


@pytest.mark.slow
@pytest.mark.parametrize("world", ["sim", "docker"])
def test_failures_are_shrunk_after_all_jobs_have_run(
    world: str, alone: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    happened: list[Any] = []

    def note(worker: Worker, *_: object) -> list[Result]:
        happened.append("shrink")
        return []

    monkeypatch.setattr(Worker, "shrink", note)
    for result in run_jobs(jobs(7, 5, world=world), 1, runs=str(alone)):
        happened.append(result.job.settings.seed)
    assert happened == [7, 5, "shrink"]
    happened.clear()
    for result in run_jobs(jobs(7, 5, world=world), 1, runs=str(alone), go_on=lambda: not happened):
        happened.append(result.job.settings.seed)
    assert happened == [7, "shrink"]  # also if the budget ends before the other jobs


@pytest.mark.slow
def test_a_long_answer_of_a_database_does_not_end_the_campaign() -> None:
    told = campaign("seeds: [18, 118, 1]\nnemeses: kill", code=255).out
    assert told.count("Not every node") == 1  # both seeds failed for the same reason
    assert "Not every node was ready" in Path("runs/campaign/summary.md").read_text()
    assert Path("runs/campaign/junit.xml").is_file()


def test_a_suggested_command_names_no_file_from_the_campaign_database(alone: Path) -> None:
    folder = Path("runs/campaign")
    folder.mkdir(parents=True)
    (alone / "campaign.yaml").write_text("seeds: 1\n")
    settings = Settings(world="ssh", hosts="runs/campaign/stranger.yaml", seed=7)
    with closing(Outcomes(folder / campaigns.DATABASE)) as outcomes:
        begun = outcomes.begin("2026-12-22T01:00:00Z", "abc", 1)
        answer = Result(verdict=Valid.INVALID, message="invalid", fingerprints=("lost_writes/lost",))
        outcomes.record(begun, FinishedJob(Job(settings), answer))
        grouping.group_alike(outcomes, begun)
    told = printed(["bugs", "campaign.yaml"]).out
    assert "--world ssh --seed 7 --hosts FILE" in told
    assert "stranger.yaml" not in told


def test_dry_run_prints_the_configurations_and_writes_nothing() -> None:
    assert campaign("seeds: 2\npresets: quiet", "--dry-run").out == "preset=quiet  2 seeds\n"
    assert not Path("runs").exists()
