"""Tests consecutive campaigns: new seeds, yesterday's failures, missing worlds, kill -9, and webhooks."""

from __future__ import annotations

import ast
import json
import os
import random
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from commands import ROOT, TESTS
from small_campaigns import campaign, plan, run_campaign

import sunder
from sunder.checkers.verdict import Valid
from sunder.harness.campaign import campaign as campaigns
from sunder.harness.campaign import config, pool, repository
from sunder.harness.campaign.campaign import RunningCampaign
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import webhook
from sunder.harness.campaign.queue import Queue
from sunder.harness.cli.main import call
from sunder.harness.common import exits
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.configuration import variables
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.registry import DATABASES, Databases, MissingDriver
from sunder.harness.core.spec.database import Database
from sunder.harness.judging.result import Result

REALLY = pool.run_jobs
FAKED = (
    "from sunder.harness.campaign import scheduler; scheduler.EXECUTE = 'fake_runner:run';"
    "from sunder.harness.cli.main import main; main()"
)
"""Runs the command line with the fake runner."""
NIGHTLY = ROOT / "nightly.yaml"
DAY = 86_400
MIDNIGHT = 1_800_000_000 - 1_800_000_000 % DAY


@pytest.fixture(autouse=True)
def no_workers(alone: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces worker processes with `at_once`."""
    monkeypatch.setattr(pool, "run_jobs", at_once)


def at_once(waiting: Queue, workers: int | None, **_: Any) -> Iterator[FinishedJob]:
    """Replaces the workers. Returns an invented result for each job: one seed in a hundred is invalid."""
    while (taken := waiting.take(())) is not None:
        bad = (taken[0].settings.seed or 0) % 100 == 7
        answer = Result(
            verdict=Valid.INVALID if bad else Valid.VALID,
            message="",
            fingerprints=("lost_writes/lost/kill",) if bad else (),
        )
        yield FinishedJob(taken[0], answer)


def plan_with(containers: str, **content: Any) -> Plan:
    return config.plan(content, name="campaign", source="campaign.yaml", containers=containers)


def begin_at(monkeypatch: pytest.MonkeyPatch, second: int) -> None:
    """Makes the next campaign start at this Unix time."""
    monkeypatch.setattr(campaigns, "_now", lambda: time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second)))


# Seeds


def test_each_campaign_has_seeds_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    p = plan(seeds=[1, "3 new"])
    first = MIDNIGHT + 20
    for day in range(3):
        begin_at(monkeypatch, first + day * DAY)
        assert run_campaign(p) == [1, *(first + day * DAY + i for i in range(3))]


def test_a_resumed_campaign_keeps_its_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    p = plan(seeds="4 new")
    begin_at(monkeypatch, MIDNIGHT + 20)
    assert run_campaign(p, most=1) == [MIDNIGHT + 20]
    begin_at(monkeypatch, MIDNIGHT + 7_000)
    assert run_campaign(p, resume=True) == [MIDNIGHT + 21, MIDNIGHT + 22, MIDNIGHT + 23]


@pytest.mark.slow
def test_resuming_a_finished_campaign_runs_nothing() -> None:
    complete = "campaign 1 is complete: leave out --resume to start a new one"
    assert complete not in campaign("seeds: 2").err
    assert complete in campaign("seeds: 2", "--resume").err
    Path("runs/campaign/summary.json").unlink()  # as if it was killed after its last job
    assert complete not in campaign("seeds: 2", "--resume").err


@pytest.mark.slow
@pytest.mark.parametrize(("system", "is_possible"), [("dynamo", True), ("etcd", False)])
def test_only_a_possible_search_for_commits_is_continued(
    monkeypatch: pytest.MonkeyPatch, system: str, is_possible: bool
) -> None:
    def is_late(running: RunningCampaign) -> bool:
        return True

    with monkeypatch.context() as short:
        short.setattr(RunningCampaign, "is_late", is_late)
        told = campaign(f"seeds: 7..7\nsystems: {system}", code=1).err
    assert ("some bugs are not traced to a commit yet" in told) == is_possible
    told = campaign(f"seeds: 7..7\nsystems: {system}", "--resume", code=1).err
    assert ("leave out --resume" not in told) == ("checking its bugs again" in told) == is_possible


@pytest.mark.slow
def test_a_resumed_campaign_reports_each_bug_once(monkeypatch: pytest.MonkeyPatch) -> None:
    posted: list[str] = []

    def post(url: str, body: dict[str, Any]) -> None:
        posted.append(body["text"])

    monkeypatch.setattr(webhook, "post", post)
    monkeypatch.setenv("SUNDER_WEBHOOK", "http://127.0.0.1/hook")
    new: list[bool] = []
    for words in ([], ["--resume"], []):
        campaign("seeds: 7..7", *words, code=1)
        [bug] = json.loads(Path("runs/campaign/summary.json").read_text())["bugs"]
        new.append(bug["new"])
    assert new == [True, False, False]
    assert len(posted) == 2


def test_the_metrics_say_when_the_campaign_ended() -> None:
    campaign("seeds: 1")
    assert (
        'sunder_campaign_finished_seconds{campaign="campaign"} '
        in Path("runs/campaign/metrics.prom").read_text()
    )


def test_each_configuration_gets_new_seeds_of_its_own() -> None:
    jobs = plan(workloads=["cart", "set"], seeds="2 new").jobs(100)
    assert sorted(job.settings.seed or 0 for job in jobs.values()) == [100, 101, 102, 103]


def test_a_job_that_is_in_two_parts_runs_once() -> None:
    jobs = plan(parts=[{"seeds": "2 new"}, {"seeds": ["3 new", 1]}]).jobs(100)
    assert sorted(job.settings.seed or 0 for job in jobs.values()) == [1, 100, 101, 102]


# Worlds that are not available


@pytest.mark.parametrize(("variable", "jobs"), [("SUNDER_NO_DOCKER", 3), ("SUNDER_REQUIRE_DOCKER", 4)])
def test_optional_jobs_run_only_if_their_world_is_available(
    monkeypatch: pytest.MonkeyPatch, variable: str, jobs: int
) -> None:
    monkeypatch.setenv(variable, "1")
    parts = "[{seeds: 2}, {worlds: [docker, sim], workloads: set, optional: true, seeds: 1}]"
    out, err = campaign(f"parts: {parts}")
    assert out.splitlines()[0] == f"VALID  campaign found no bug. {jobs} of {jobs} jobs passed."
    assert ("skipping containers: SUNDER_NO_DOCKER=1" in err) == (jobs == 3)


# Several systems

MIXED = """
workers: 1
parts:
  - {workloads: register, seeds: 3}
  - {systems: txdb, workloads: [append, bank], settings: {options: {isolation: snapshot}}, seeds: 2}
  - {systems: [etcd, redis], seeds: 4}
"""


def test_each_system_has_its_own_result() -> None:
    assert "13 of 15 jobs passed" in campaign(MIXED.replace("seeds: 2", "seeds: 6..7"), code=1).out
    page = Path("runs/campaign/index.html").read_text()
    assert "<td>txdb</td><td>2 invalid, 2 valid</td>" in page
    assert "<td>etcd</td><td>4 valid</td>" in page


def without_etcd(
    ran: Counter[str], problem: str, waiting: Queue, workers: int | None, **_: Any
) -> Iterator[FinishedJob]:
    """Replaces the workers: all jobs of etcd fail, and all others are valid. Counts the jobs of each system in
    `ran`."""
    broken = Result(verdict=Valid.HARNESS_ERROR, message=f"The harness failed: {problem}")
    while (taken := waiting.take(())) is not None:
        system = taken[0].settings.system
        ran[system] += 1
        yield FinishedJob(taken[0], broken if system == "etcd" else Result(verdict=Valid.VALID, message=""))


@pytest.mark.slow
def test_a_missed_planted_bug_counts_even_if_a_system_could_not_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "run_jobs", partial(without_etcd, Counter(), "NoEngine: No engine."))
    assert "Planted bug missed" in campaign(f"{MIXED}  - {{planted_bugs: no-dots, seeds: 2}}", code=1).out


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["NoEngine: No Docker engine answers.", "NoImage: It cannot be built."])
def test_a_system_without_an_engine_or_image_costs_one_job(
    monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    ran: Counter[str] = Counter()
    monkeypatch.setattr(pool, "run_jobs", partial(without_etcd, ran, problem))
    out = campaign(MIXED, code=255).out
    assert ran == {"dynamo": 3, "txdb": 4, "redis": 4, "etcd": 1}
    reason = problem.partition(": ")[2].rstrip(".")
    assert f"campaign found no bug. 11 of 12 jobs passed; not tested: etcd ({reason})." in out
    assert 'name="etcd is tested"' in Path("runs/campaign/junit.xml").read_text()
    monkeypatch.setattr(pool, "run_jobs", at_once)
    assert "15 of 15 jobs passed." in campaign(MIXED, "--resume").out


@pytest.mark.slow
def test_a_system_without_a_driver_does_not_stop_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    known = Databases.__getitem__

    def installed(self: Databases, name: str) -> type[Database]:
        if name == "etcd":
            raise MissingDriver("etcd needs a driver: install it")
        return known(self, name)

    monkeypatch.setattr(Databases, "__getitem__", installed)
    told = campaign(MIXED, code=255).out
    assert "not tested: etcd (etcd needs a driver: install it)." in told
    optional = MIXED.replace("systems: [etcd", "optional: true, systems: [etcd")
    monkeypatch.setenv("SUNDER_REQUIRE_DOCKER", "1")
    assert "skipping etcd: etcd needs a driver: install it\n" in campaign(optional).err
    with pytest.raises(UsageError, match="etcd needs a driver"):
        plan(systems="etcd")


def test_a_campaign_can_test_a_system_of_a_plugin(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("own_store.py").write_text(
        "from sunder.harness.databases.txdb import Txdb\nclass Own(Txdb):\n    name = 'own'\n"
    )
    monkeypatch.setenv(plugins.VARIABLE, "")
    plugins.load("own_store.py")
    try:
        assert [c.system for c in plan(systems=["own", "txdb"], seeds=1).configurations] == ["own", "txdb"]
    finally:
        del DATABASES["own"], sys.modules["own_store"]


def test_running_containers_are_only_for_the_system_that_needs_them(monkeypatch: pytest.MonkeyPatch) -> None:
    class Own(sunder.Database):
        port = 1
        client = type("Client", (sunder.Client,), {"workloads": ("register",)})

    monkeypatch.setitem(DATABASES, "own", Own)
    mixed = plan_with(containers="a,b,c", systems=["own", "etcd", "dynamo"], workloads="register")
    assert [c.containers for c in mixed.configurations] == [("a", "b", "c"), (), ()]


# Very many jobs


def resident_mb() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 1e6


@pytest.mark.nightly
def test_the_memory_of_a_campaign_does_not_grow_with_its_jobs() -> None:
    with closing(RunningCampaign(plan(seeds="100000 new"), resume=False)) as running:
        for number, result in enumerate(running.results(), 1):
            assert result.attempts == 1
            if number == 1_000:
                before = resident_mb()
        assert running.finish()
    # SQLite caches two megabytes of its file.
    assert resident_mb() - before < 5


# kill -9


def executions() -> Counter[int]:
    """Returns how many times each seed was started."""
    notes = Path("notes")
    return (
        Counter(int(line.split()[1]) for line in notes.read_text().splitlines())
        if notes.exists()
        else Counter()
    )


def stored() -> set[int]:
    """Returns the seeds of the jobs that have ended. An unfinished job must run again."""
    with closing(sqlite3.connect("runs/campaign/campaign.sqlite", timeout=60)) as file:
        rows = [seed for (seed,) in file.execute("SELECT seed FROM result WHERE cause IS NOT 'unfinished'")]
    assert len(rows) == len(set(rows))
    return set(rows)


@pytest.mark.nightly
def test_a_campaign_killed_at_random_moments_loses_and_repeats_no_job(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(TESTS / "harness"), prepend=os.pathsep)
    monkeypatch.setenv("FAKE_NOTES", "notes")
    # With these seeds, runs of the fake runner never fail, crash or hang.
    seeds = [seed for seed in range(200) if seed % 100 >= 20]
    Path("campaign.yaml").write_text(f"seeds: {seeds}\nworkers: 2\nagain: 0\n")
    draw = random.Random(1)
    done: set[int] = set()
    kills = 0
    while True:
        begun = executions()
        command = [sys.executable, "-c", FAKED, "campaign", "campaign.yaml", *(["--resume"] if kills else [])]
        child = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        until = begun.total() + draw.randrange(1, 100)
        while child.poll() is None and executions().total() < until:
            time.sleep(draw.random() / 100)
        child.send_signal(signal.SIGKILL)
        killed = child.wait() == -signal.SIGKILL
        assert not done & (executions() - begun).keys()
        done = stored()
        if not killed:
            break
        kills += 1
    assert kills  # the number of kills depends on the speed of the machine
    assert done == set(seeds)
    # After each kill, at most four jobs run again. For each of the two workers, these are the running job and one
    # whose answer was not read yet.
    assert executions().total() <= len(seeds) + 4 * kills


@pytest.mark.nightly
def test_no_killed_process_of_a_campaign_hides_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(TESTS / "harness"), prepend=os.pathsep)
    monkeypatch.setenv("FAKE_NOTES", "notes")
    red = {100 * n + 7 for n in range(60)}  # with these seeds, runs of the fake runner are invalid
    seeds = [*red, *(100 * n + 50 for n in range(60))]
    Path("campaign.yaml").write_text(f"seeds: {seeds}\nworkers: 2\nagain: 0\nretries: 20\n")
    draw = random.Random(1)
    kills, known, resume = 0, set[int](), list[str]()
    while kills < 50:
        command = [sys.executable, "-c", FAKED, "campaign", "campaign.yaml", *resume]
        child = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        resume = ["--resume"]
        while child.poll() is None and kills < 50:
            time.sleep(draw.random() / 2)
            running = [child.pid, *children_of(child.pid)]
            with suppress(ProcessLookupError):
                os.kill(draw.choice(running), signal.SIGKILL)
                kills += 1
        if child.poll() is not None and child.returncode != -signal.SIGKILL:
            break
        child.kill()
        child.wait()
        now = invalid()
        assert known <= now
        known = now
    subprocess.run(
        [sys.executable, "-c", FAKED, "campaign", "campaign.yaml", "--resume"],
        check=False,
        capture_output=True,
    )
    assert kills > 10
    assert invalid() == red


KILLED = """
import os, signal, sqlite3, sys
import sunder.harness.campaign.scheduler as scheduler
from sunder.harness.cli.main import call

def run(number, folder, *words):
    "Runs a campaign in a new process, and kills the process directly before its write with this number."
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    writes, inside = 0, False
    def write():
        nonlocal writes
        writes += 1
        if writes == number:
            os.kill(os.getpid(), signal.SIGKILL)
    def execute(statement):
        nonlocal inside
        word = statement.split()[0].strip(";")
        if word == "COMMIT" or (word in ("INSERT", "UPDATE", "DELETE") and not inside):
            write()
        inside = word not in ("COMMIT", "ROLLBACK") and (inside or word == "BEGIN")
    def connect(*words, **options):
        connection = connected(*words, **options)
        connection.set_trace_callback(execute)
        return connection
    connected, sqlite3.connect = sqlite3.connect, connect
    sys.addaudithook(lambda event, _: write() if event == "os.rename" else None)
    os._exit(call(["campaign", "campaign.yaml", "--runs", folder, *words]))

scheduler.EXECUTE = "fake_runner:run"
codes, number = [], 0
while not codes or codes[-1][0] == -signal.SIGKILL:
    number += 1
    codes.append((run(number, f"runs-{number}"), run(0, f"runs-{number}", "--resume")))
print(codes, file=open("codes", "w"))
"""


@pytest.mark.nightly
def test_a_campaign_killed_before_or_after_any_write_stays_red(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(TESTS / "harness"), prepend=os.pathsep)
    Path("campaign.yaml").write_text("seeds: [7, 50]\nworkers: 1\nagain: 0\n")  # seed 7 is invalid
    done = subprocess.run([sys.executable, "-c", KILLED], check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    *killed, last = ast.literal_eval(Path("codes").read_text())
    assert len(killed) > 10
    assert killed == [(-signal.SIGKILL, 1)] * len(killed)
    assert last == (1, 1)
    for number in range(1, len(killed) + 2):
        found = json.loads(Path(f"runs-{number}/campaign/summary.json").read_text())["bugs"]
        assert [bug["jobs"] for bug in found] == [1], number


def test_the_next_campaign_reports_the_failures_of_a_killed_one() -> None:
    run_campaign(plan(seeds=[7, 1]), most=1)  # seed 7 is invalid
    said = campaign("seeds: [1]\n", code=exits.INVALID)  # one other seed proves no fix
    assert "that may be chance" in said.err
    assert "lost_writes/lost/kill" in Path("runs/campaign/summary.json").read_text()


def children_of(pid: int) -> list[int]:
    try:
        return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


def invalid() -> set[int]:
    """Returns the seeds that are stored as invalid."""
    try:
        with closing(sqlite3.connect("runs/campaign/campaign.sqlite", timeout=60)) as file:
            return {seed for (seed,) in file.execute("SELECT seed FROM result WHERE verdict = 'invalid'")}
    except sqlite3.OperationalError:  # the first kill came before the tables
        return set()


# The webhook


def test_a_silent_webhook_does_not_delay_the_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhook, "TIMEOUT_SECONDS", 0.05)
    written: list[bool] = []
    original = webhook.post

    def tell(url: str, body: dict[str, Any]) -> str | None:
        written.append(Path("runs/campaign/junit.xml").is_file())
        return original(url, body)

    monkeypatch.setattr(webhook, "post", tell)
    # A server that accepts connections but never answers.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("SUNDER_WEBHOOK", f"http://127.0.0.1:{silent.getsockname()[1]}/secret")
        told = campaign("seeds: [1, 7]", code=1).err
    assert written == [True]
    assert "the webhook at 127.0.0.1 did not accept the summary: timed out" in told


def test_other_commands_ignore_the_webhook_variable() -> None:
    assert variables({webhook.VARIABLE: "https://chat.example.org/hooks/1234"}) == {}


# The file nightly.yaml


def nightly(seeds: int) -> Plan:
    """The project's nightly.yaml with this many seeds for each part."""
    content = yaml.safe_load(NIGHTLY.read_text())
    for part in content["parts"]:
        part["seeds"] = seeds
    return config.plan(content, name="nightly", source=str(NIGHTLY))


def test_the_nightly_file_has_every_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUNDER_REQUIRE_DOCKER", "1")
    p = config.read(NIGHTLY)
    clean = {job.settings.preset for job in nightly(1).jobs().values() if job.settings.planted_bug is None}
    assert clean >= set(PRESETS)
    assert all(min(part.seeds) < 0 for part in p.parts)
    assert any(one.planted_bug for one in p.configurations)
    assert [part.optional for part in p.parts if any(one.world != "sim" for one in part.configurations)] == [
        True
    ]
    assert p.budget_seconds is not None


def test_every_job_of_the_nightly_file_gets_an_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUNDER_REQUIRE_DOCKER", "1")
    tiny = nightly(1)
    with closing(RunningCampaign(tiny, resume=False)) as running:
        assert len(list(running.results())) == len(tiny.configurations)
        assert running.finish()


@pytest.mark.nightly
def test_a_short_campaign_with_the_nightly_file_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "run_jobs", REALLY)
    monkeypatch.setenv("SUNDER_NO_DOCKER", "1")
    tiny = nightly(1)
    with closing(RunningCampaign(tiny, resume=False)) as running:
        found = list(running.results())
    wrong: list[Job] = [
        r.job
        for r in found
        if r.verdict is Valid.HARNESS_ERROR
        or (r.verdict is Valid.INVALID and r.job.settings.planted_bug is None)
    ]
    assert wrong == []
    assert len(found) == len(tiny.configurations)


@pytest.mark.slow
def test_a_red_campaign_ends_with_a_small_run_and_a_test_that_fails(
    alone: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool, "run_jobs", REALLY)
    # This folder is not a git repository, so the campaign skips the long search for the commit that
    # introduced the bug.
    monkeypatch.setattr(repository, "top", lambda: alone)
    options = "{isolation: snapshot, guaranteed_isolation: serializable}"
    campaign(
        f"{{systems: txdb, workloads: append, seeds: [2], settings: {{time: 10s, options: {options}}}}}",
        code=1,
    )
    summary = Path("runs/campaign/summary.md").read_text()
    assert summary.startswith("# campaign shows 1 new bug.\n")
    assert 'failures="1"' in Path("runs/campaign/junit.xml").read_text()
    found = re.search("`sunder replay (.*)`", summary)
    assert found is not None
    assert call(["replay", found[1]]) == 0
    test = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"{found[1]}/test_bug.py"]
    assert subprocess.run(test, check=False, stdout=subprocess.DEVNULL).returncode == 1
