"""Remembers which jobs have begun, so that each is judged as far as it got, however it ends.

A job writes its history while it runs. Until its result is stored, a small file in the campaign's folder names its run.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import small_runs
from sunder.harness.campaign.jobs import FinishedJob, Job, run_name
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import inputs
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.harness.results.running import save_interrupted
from sunder.harness.results.tally import make_tally
from sunder.history import limits
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header

PREFIX = "begun-"
TOO_LATE = "the campaign ended first"


def remember(campaign: Path, job: Job, run: Path) -> None:
    run_folder.write_file(campaign / f"{PREFIX}{job.key}", run_name(str(run)))


def forget(campaign: Path, key: str) -> None:
    (campaign / f"{PREFIX}{key}").unlink(missing_ok=True)


def list_keys(campaign: Path) -> list[str]:
    return sorted(file.name.removeprefix(PREFIX) for file in campaign.glob(f"{PREFIX}*"))


def judge_all(campaign: Path, jobs: Mapping[str, Job]) -> Iterator[FinishedJob]:
    """Judges the jobs that were running when a campaign stopped, and forgets each once the caller has stored it.

    `jobs` has the planned jobs by their keys. The plan may have changed since.
    """
    for key in list_keys(campaign):
        if saved := _read_run(campaign, key):
            yield _judge(jobs.get(key) or Job(saved.settings), saved, TOO_LATE)
        forget(campaign, key)


def judge(campaign: Path | None, job: Job, why: str) -> FinishedJob:
    """Judges a job that has given no answer. It is invalid if its history has a proof, and otherwise unfinished for this reason."""
    return _judge(job, campaign and _read_run(campaign, job.key), why)


def _read_run(campaign: Path, key: str) -> run_folder.SavedRun | None:
    with suppress(OSError, ValueError, UsageError, Malformed):
        run = campaign / run_name(limits.read_stored_file(campaign / f"{PREFIX}{key}").decode())
        if campaign.resolve() in run.resolve().parents:  # a stranger may have written the folder
            run_folder.refuse_links(run)
            return run_folder.read_run(run)
    return None


def _complete(saved: run_folder.SavedRun) -> Result | None:
    """Writes the verdict and the report, unless the worker has done so before it ended."""
    recording = Recording(saved.folder, saved.settings, saved.environment)
    if saved.result is None:
        return save_interrupted(recording)
    with suppress(OSError, Malformed):
        file = saved.folder / run_files.HISTORY
        if not ((saved.folder / run_files.REPORT).is_file() or find_windowed_header(file)):
            recording.report(replace(saved.result, history=read_journal(file)))
    return saved.result


def _judge(job: Job, saved: run_folder.SavedRun | None, why: str) -> FinishedJob:
    path = saved and str(saved.folder)
    found = saved and _complete(saved)
    if not (saved and found and found.verdict is Valid.INVALID):
        return FinishedJob(job, Result(verdict=Valid.UNKNOWN, message=why, path=path), is_unfinished=True)
    with suppress(OSError, UsageError):
        small_runs.write_conditions(saved.folder, saved.settings, inputs.read(saved.folder).schedule)
    brief = Result(verdict=found.verdict, message=found.message, fingerprints=found.fingerprints, path=path)
    return FinishedJob(job, brief, tally=make_tally(found.checks))
