"""Tests campaigns on a Dask cluster, with workers that die, join or are refused, and a scheduler that is lost."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from commands import refused
from dask_machines import Machines, machines
from test_campaign import stored
from waiting import wait_for

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import batch, config, scheduler
from sunder.harness.campaign import dask as cluster
from sunder.harness.campaign.campaign import RunningCampaign
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.worker import Request
from sunder.harness.config.configuration import resolve
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce import attempts
from sunder.harness.results import environment

FAKE, RUNNER = "fake_runner:run", scheduler.EXECUTE


pytestmark = pytest.mark.usefixtures("fake_workers")


@pytest.fixture
def processes() -> Generator[None]:
    yield
    for worker in list(batch._idle):
        batch._end(worker)


def answers(*seeds: int, seconds: float = 60.0) -> list[FinishedJob]:
    """Runs the jobs as a Dask worker does."""
    requests = [Request(settings=resolve({"seed": seed}), runs="runs") for seed in seeds]
    reply = batch.run(environment.build(), FAKE, batch.pack(requests), seconds)
    assert isinstance(reply, bytes)
    return batch.unpack(reply)


@pytest.mark.slow
@pytest.mark.usefixtures("processes")
def test_a_batch_returns_every_outcome_and_the_folders_of_failures() -> None:
    passed, failed = answers(1, 7)
    assert (passed.verdict, passed.archive) == (Valid.VALID, b"")
    assert failed.verdict is Valid.INVALID
    assert failed.result.path is not None
    assert not Path(failed.result.path).exists()
    here = batch.unpack_folder(failed, Job(resolve({"seed": 7})), "my runs").result.path
    assert here is not None
    assert here.startswith("my runs/cart/")
    assert (Path(here) / "history.jsonl.gz").is_file()
    report = (Path(here) / "report.html").read_text()
    assert f"sunder explain &#x27;{here}&#x27;" in report
    assert failed.result.path not in report


@pytest.mark.slow
@pytest.mark.usefixtures("processes")
def test_a_verdict_is_kept_if_the_disk_has_no_space_for_the_folder(alone: Path) -> None:
    (sent,) = answers(7)
    (alone / "full").write_text("")
    answer = batch.unpack_folder(sent, Job(resolve({"seed": 7})), "full")
    assert (answer.verdict, answer.result.path) == (Valid.INVALID, None)
    assert "could not be written" in answer.result.error


@pytest.mark.slow
@pytest.mark.usefixtures("processes")
def test_a_folder_that_is_too_large_to_send_is_mentioned_in_the_outcome(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(batch, "FOLDER_BYTES_MAX", 100)
    (answer,) = answers(7)
    assert (answer.verdict, answer.result.path, answer.archive) == (Valid.INVALID, None, b"")
    kept = Path(answer.result.error.rpartition(", in ")[2])
    assert (kept / "history.jsonl.gz").exists()
    shutil.rmtree(kept.parent)


@pytest.mark.usefixtures("processes")
def test_a_batch_returns_unstarted_jobs_when_its_time_is_up() -> None:
    assert answers(1, 2, 3, seconds=0) == []


@pytest.mark.slow
@pytest.mark.usefixtures("processes")
def test_a_worker_continues_after_a_job_crashed_its_process() -> None:
    crashed, passed = answers(13, 1)
    assert crashed.result.message == "The worker crashed (exit code 3)."
    assert "last words" in crashed.result.error
    assert passed.verdict is Valid.VALID


@pytest.mark.slow
@pytest.mark.usefixtures("processes")
def test_a_batch_can_run_another_version_of_the_code(tmp_path: Path) -> None:
    variant = apply.apply(PLANTED_BUGS["no-dots"], tmp_path / "copy")
    requests = batch.pack([Request(settings=resolve({"preset": "quiet", "seed": 1}))])
    found: list[Valid] = []
    for code in (batch.pack_folders(variant.environment({})), b""):
        reply = batch.run(environment.build(), RUNNER, requests, 60.0, code)
        assert isinstance(reply, bytes)
        found += [answer.verdict for answer in batch.unpack(reply)]
    assert found == [Valid.INVALID, Valid.VALID]


@pytest.mark.slow
@pytest.mark.usefixtures("processes")
def test_batches_share_an_idle_process_until_it_ends(alone: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answers(1)
    monkeypatch.setattr(batch, "IDLE_SECONDS", 0.0)
    answers(2)
    first, second = (int(line.split()[0]) for line in (alone / "notes").read_text().splitlines())
    assert first == second
    wait_for(lambda: not batch._idle and not Path(f"/proc/{first}").exists())


class ReplacedWorker:
    """A Dask client whose only worker is replaced after the first poll. So the replay on this worker never ends."""

    status = "running"
    polls = 0

    def nthreads(self) -> dict[str, int]:
        self.polls += 1
        return {"lost" if self.polls == 1 else "new": 1}

    def run(self, function: Callable[[], Any], *, workers: list[str], on_error: str) -> dict[str, Any]:
        return {worker: function() for worker in workers}

    def submit(self, *_: object, **_more: object) -> ReplacedWorker:
        return self

    def result(self, timeout: float) -> Any:
        raise TimeoutError

    def cancel(self) -> None:
        pass


def test_a_replay_does_not_wait_for_a_worker_that_was_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed = attempts.Attempt(1, "failed")
    monkeypatch.setattr(attempts, "repeat", lambda run, build, numbers, go_on, workers: [failed] * go_on())
    budget = iter([True] * 10)
    replays = cluster.Replays(ReplacedWorker())
    assert [*replays.replay(tmp_path, attempts.Build(), [1], lambda: next(budget, False), 1)] == [failed]


def test_a_client_that_has_closed_itself_has_no_workers() -> None:
    assert cluster.Replays(SimpleNamespace(status="closed", scheduler=None)).workers() == {}


def test_a_build_is_identified_by_its_sources_and_plugins() -> None:
    ours = environment.build()
    for other in ({"source": "another"}, {"python": "3.10"}, {"plugins": {"mine.py": "1234567890"}}):
        assert str(ours) != str(msgspec.structs.replace(ours, **other))


def test_without_dask_the_command_says_what_to_install(alone: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    (alone / "campaign.yaml").write_text("seeds: 1\n")
    told = refused(["campaign", "campaign.yaml", "--cluster", "tcp://127.0.0.1:1"])
    assert told == "sunder: --cluster needs Dask: pip install -e '.[cluster]'\n"
    assert not Path("runs").exists()


# A cluster of processes


@pytest.fixture
def dask(tmp_path: Path) -> Generator[Machines]:
    pytest.importorskip("distributed", reason="Dask is not installed: pip install -e '.[cluster]'")
    with machines(tmp_path / "dask") as running:
        yield running


def begun(alone: Path, seed: int) -> int | None:
    """Returns the PID of the Dask worker that runs the job with this seed. Returns None if the job has not
    started."""
    notes = alone / "notes"
    for line in notes.read_text().splitlines() if notes.exists() else ():
        process, its, _ = line.split()
        if int(its) == seed:
            return int(Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[1])
    return None


def campaign(address: str) -> subprocess.Popen[str]:
    """Starts `sunder campaign` in its own process, with the fake runner."""
    script = (
        "import sunder.harness.campaign.scheduler as c; c.EXECUTE = 'fake_runner:run'; from sunder.harness.cli.main import call;"
        f"raise SystemExit(call(['campaign', 'campaign.yaml', '--cluster', '{address}']))"
    )
    return subprocess.Popen(
        [sys.executable, "-W", "error", "-c", script],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def ends(results: Iterator[FinishedJob]) -> dict[str, Any]:
    """The results of all jobs, without times, paths and attempts."""
    found = [
        (r.job.key, (r.verdict, r.result.message, r.result.fingerprints, r.events, r.trace)) for r in results
    ]
    assert len(found) == len(dict(found))
    return dict(found)


@pytest.mark.nightly
def test_every_job_has_one_outcome_although_workers_die_and_join(alone: Path, dask: Machines) -> None:
    seeds = [17, 117, *range(1, 9), *range(201, 209), 314]  # the first two jobs hang once
    (alone / "campaign.yaml").write_text(f"seeds: {seeds}\nagain: 0\n")
    dask.worker()
    dask.worker()
    process = campaign(dask.address)
    try:
        first, second = wait_for(lambda: begun(alone, 17)), wait_for(lambda: begun(alone, 117))
        assert first != second
        os.kill(first, signal.SIGKILL)
        dask.worker()
        # One worker still hangs, so the new worker runs all other jobs.
        wait_for(lambda: len(stored(alone / "runs/campaign")) == len(seeds) - 1)
        os.kill(second, signal.SIGKILL)
        _, complaints = process.communicate(timeout=240)
    finally:
        process.kill()
        process.wait()
    told = stored(alone / "runs/campaign")
    assert sorted(told) == sorted(seeds)
    assert {seed: attempts for seed, (attempts, *_) in told.items() if attempts > 1} == {
        17: 2,
        117: 2,
        314: 2,
    }
    assert process.returncode == 1, complaints
    assert "Traceback" not in complaints
    kept = [Path(folder) for *_, folder in told.values() if folder]
    assert sorted(path.name.rpartition("-")[2] for path in kept) == ["207", "7"]
    assert all((path / "report.html").is_file() for path in kept)
    with closing(RunningCampaign(config.read(Path("campaign.yaml"), runs="here"), resume=False)) as local:
        here = {r.job.settings.seed: (r.verdict, r.result.message) for r in local.results()}
    assert here == {seed: (verdict, message) for seed, (_, verdict, message, _) in told.items()}


@pytest.mark.nightly
def test_the_simulator_gives_the_same_results_on_other_machines(
    dask: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduler, "EXECUTE", RUNNER)
    plan = config.plan(
        {"planted_bugs": ["none", "hint-pop-first"], "defaults": {"time": "2s"}, "seeds": 3, "again": 0.5},
        name="campaign",
        source="campaign.yaml",
    )
    dask.worker(threads=2, PYTHONHASHSEED="7")
    with (
        cluster.connect_machines(dask.address, lambda told: None) as machines,
        closing(RunningCampaign(plan, resume=False, run_jobs=machines.run_jobs)) as remote,
    ):
        there = ends(remote.results())
    with closing(RunningCampaign(plan, resume=False)) as local:
        here = ends(local.results())
    assert there == here
    assert len({trace for *_, trace in here.values()} - {None}) == 6


@pytest.mark.nightly
def test_a_campaign_can_be_resumed_after_its_scheduler_was_lost(alone: Path, dask: Machines) -> None:
    (alone / "campaign.yaml").write_text("seeds: [1, 2, 17, 3]\n")
    dask.worker()
    process = campaign(dask.address)
    try:
        wait_for(lambda: begun(alone, 17))
        dask.scheduler.kill()
        _, complaints = process.communicate(timeout=240)
    finally:
        process.kill()
        process.wait()
    assert process.returncode == 255
    resuming = f"sunder campaign campaign.yaml --cluster {dask.address} --resume"
    assert complaints.splitlines()[-1] == (
        f"the Dask scheduler {dask.address} does not answer: restart it and its workers, then continue with `{resuming}`"
    )
    done = {*stored(alone / "runs/campaign")}
    with closing(RunningCampaign(config.read(Path("campaign.yaml")), resume=True)) as local:
        rest = {r.job.settings.seed for r in local.results()}
    assert done | rest == {1, 2, 3, 17}
    assert not done & rest


@pytest.mark.nightly
def test_a_worker_with_another_build_gets_no_jobs(alone: Path, dask: Machines) -> None:
    (alone / "other.py").write_text("WORKLOADS = ()\n")
    dask.worker(SUNDER_PLUGINS=str(alone / "other.py"), FAKE_NOTES=str(alone / "others"))
    (alone / "campaign.yaml").write_text("seeds: 2\n")
    told: list[str] = []

    def tell(message: str) -> None:
        if "other.py" in message:
            told.append(message)
            dask.worker()

    with (
        cluster.connect_machines(dask.address, tell) as machines,
        closing(
            RunningCampaign(config.read(Path("campaign.yaml")), resume=False, run_jobs=machines.run_jobs)
        ) as running,
    ):
        assert {r.job.settings.seed for r in running.results()} == {1, 2}
    (message,) = told
    assert f"runs {environment.build()}, plugin other.py" in message
    assert message.endswith("fix that, then restart the worker")
    assert not (alone / "others").exists()
