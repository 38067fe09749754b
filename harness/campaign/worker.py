"""A worker process of a campaign: runs requests and returns their results. All its requests have the same planted bug."""

from __future__ import annotations

import gc
import pkgutil
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import begun_jobs, small_runs
from sunder.harness.campaign.jobs import DATABASE, FinishedJob, Job, fail_job
from sunder.harness.campaign.reach import (
    add_missing_fault,
    judge_job,
    list_drawn,
    list_gaps,
    list_proved,
    measure_coverage,
    prefer_new_failpoints,
)
from sunder.harness.campaign.small_runs import Order
from sunder.harness.common.child import serve_parent
from sunder.harness.common.errors import UsageError
from sunder.harness.common.options import Phrase
from sunder.harness.common.processes import exit_with_parent
from sunder.harness.config import configuration, plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import find_world
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import draw_settings
from sunder.harness.core import samples
from sunder.harness.core.execution import LateMistake
from sunder.harness.core.spec.live_judging import wants_windows
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce.determinism import SAME, SecondProcess
from sunder.harness.reproduce.reseeding import RareMoments
from sunder.harness.results.recording import Recording
from sunder.harness.results.report import costs
from sunder.harness.results.running import save_interrupted
from sunder.harness.results.tally import make_tally, read_measured_agreement
from sunder.harness.results.unusual import list_templates
from sunder.history.history import Malformed

KEPT = (Valid.INVALID, Valid.HARNESS_ERROR)
"""The folder of a simulated run is kept only if the run has one of these verdicts. The folders of runs on real nodes
are always kept.
"""

SECOND_RUN_SHARE = 0.05
"""The share of the remaining budget that a second run may take."""

SECOND_RUN_SECONDS = 10
"""If both runs of a job take longer than this, or run real programs, further failures of its system do not run twice."""

GARBAGE_OBJECTS = 200_000
"""How many new objects start a garbage collection. With Python's default, collections slow short runs down."""


class Shrinking(msgspec.Struct, frozen=True, kw_only=True):
    """Which failures a campaign shrinks, and for how long."""

    failure_seconds: float | None = None
    """The time limit for one failure, instead of the usual one. With 0, nothing is shrunk."""
    total_seconds: float | None = None
    """The time limit for all failures that one worker shrinks."""
    planted: str | None = None
    """The planted bug that counts as a real one."""
    muted: frozenset[str] = frozenset()
    """The symptoms of the bugs that are muted or known. Only shrinking can tell a new bug from them."""
    is_hurried: bool = False
    """Whether a search for commits follows, and time is short. Any short run that fails often is then enough."""

    def covers(self, settings: Settings, result: Result) -> bool:
        """Returns whether a job has failures that can be shrunk."""
        kept = result.folder is not None and result.folder.is_dir()
        failed = result.verdict is Valid.INVALID and kept and result.again in (None, SAME)
        is_wanted = self.failure_seconds != 0 and settings.planted_bug in (None, self.planted)
        return failed and is_wanted


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A job to run.

    `runs` is the directory for its run folder, if any. `twice` says when to run the job a second time and compare the
    results. True means always, False means only if it fails, and None means never. Only deterministic worlds can repeat runs.

    `branches` says how many times to continue a valid run from its first rare moment, each time with another seed (see
    `reseeding.RareMoments`).

    With a `failure`, the worker shrinks it instead of running the job.
    """

    settings: Settings
    runs: str | None = None
    twice: bool | None = None
    branches: int = 0
    failure: Order | None = None
    seconds_left: float | None = None
    """How long the campaign still waits for the answer."""
    shrinking: Shrinking = Shrinking()
    seen: frozenset[str] = frozenset()
    """The symptoms that earlier jobs have proved. They do not end this one, because they could hide other bugs."""
    reached: frozenset[str] | None = None
    """As in `Test`."""


def work(
    request: Request,
    execute: Any,
    second: SecondProcess | None = None,
    rare: RareMoments | None = None,
) -> FinishedJob:
    """Runs one job. Exceptions become harness errors.

    `second` is the process that repeats the run if the request asks for it. `rare` continues a valid run from a rare moment
    with other seeds. If one of these new runs fails, the answer describes the new run.
    """
    settings = request.settings
    began = time.monotonic()
    recording: Recording | None = None
    try:
        if request.runs is not None and settings.vary:
            database = Path(request.runs, DATABASE)
            settings = prefer_new_failpoints(draw_settings(add_missing_fault(settings, database)), database)
        else:
            settings = draw_settings(settings)
        settings = _end_at_first_proof(settings, request.shrinking.muted | request.seen)
        recording = _begin_recording(request, settings)
        watching = {} if request.reached is None else {"reached": request.reached}
        result: Result = execute(settings, folder=recording and recording.folder, **watching)
        if rare is not None and (found := rare.failing_branch(settings, result, request.branches, execute)):
            settings, result = found
            if recording is not None:
                recording.settings = settings
                for name in (
                    run_files.HISTORY,
                    samples.FILE,
                ):  # they belong to the first run, which was valid
                    (recording.folder / name).unlink(missing_ok=True)
                recording.save(result)  # now, because the job may be stopped at any moment
    except KeyboardInterrupt as stop:
        if recording is not None:
            save_interrupted(recording, stop)
        raise
    except LateMistake as mistake:
        result = msgspec.structs.replace(mistake.result, message=f"The harness failed: UsageError: {mistake}")
    except Exception as problem:
        if recording is not None and request.runs is not None:
            recording.discard()
            cut = begun_jobs.judge(Path(request.runs), Job(request.settings), "")
            if cut.verdict is Valid.INVALID:
                return cut.change_result(error=traceback.format_exc())
        return fail_job(
            request.settings,
            f"The harness failed: {type(problem).__name__}: {problem}",
            seconds=time.monotonic() - began,
            error=traceback.format_exc(),
            path=str(recording.folder) if recording and recording.folder.exists() else None,
        )
    repeats = request.twice or (request.twice is False and result.verdict in KEPT)
    if request.seconds_left is not None:
        repeats = repeats and time.monotonic() - began < SECOND_RUN_SHARE * request.seconds_left
    if second is not None and result.recorded.trace and repeats:
        result = second.confirm(result, settings)
    path, error = _save(request, settings, recording, result)
    # After a harness error, don't measure outages, because they may not be the database's fault.
    cost = None if result.verdict is Valid.HARNESS_ERROR else costs.read_costs(result.checks)
    agreed = None if result.verdict is Valid.HARNESS_ERROR else read_measured_agreement(result.checks)
    gaps, result = list_gaps(result), judge_job(request.settings, result)
    brief = Result(
        verdict=result.verdict,
        message=f"{result.message} (with --reseed {configuration.list_options()['reseed'].text(settings.reseed)})"
        if settings.reseed
        else result.message,
        fingerprints=result.fingerprints,
        seconds=time.monotonic() - began,
        seed=result.seed,
        path=path,
        error=error,
        again=result.again,
    )
    return FinishedJob(
        Job(request.settings),
        brief,
        events=len(result.history),
        trace=result.recorded.trace,
        outages=cost.down_seconds if cost else {},
        convergence=agreed
        and (
            agreed.seconds is not None,
            agreed.watched_seconds if agreed.seconds is None else agreed.seconds,
        ),
        tally={} if result.verdict is Valid.HARNESS_ERROR else make_tally(result.checks),
        coverage=measure_coverage(request.settings, settings, result),
        proved=list_proved(result),
        gaps=gaps,
        functions=result.recorded.functions,
        drawn=list_drawn(request.settings, settings),
        templates=tuple(sorted(list_templates(result.history, result.recorded.logs)))
        if result.verdict is Valid.VALID
        else (),
    )


def _save(
    request: Request, settings: Settings, recording: Recording | None, result: Result
) -> tuple[str | None, str]:
    """Completes or removes the job's folder. Returns its path, and the errors of the run and of saving it."""
    error = result.error
    if recording is not None and find_world(settings.world).simulated and result.verdict not in KEPT:
        shutil.rmtree(recording.folder, ignore_errors=True)
        recording = None
    try:
        if request.runs is not None and recording is None and result.verdict in KEPT:
            recording = Recording.begin(settings, campaign=request.runs)
        if recording is not None:
            recording.save_all(result)
            error = "\n".join(filter(None, (error, *recording.problems)))
            if result.verdict is Valid.INVALID:
                with suppress(Malformed):  # the failure then stays a symptom
                    small_runs.write_conditions(recording.folder, settings, result.schedule)
    except (OSError, UsageError) as problem:
        # Writing the run folder failed. Keep the verdict, because it is known without the folder.
        error = error or f"The run folder is incomplete: {problem}"
    except Exception:
        error = traceback.format_exc()
    return recording and str(recording.folder), error


def _begin_recording(request: Request, settings: Settings) -> Recording | None:
    """Makes the job's folder. If the disk is full, a simulated job does without one."""
    if request.runs is None:
        return None
    try:
        recording = Recording.begin(settings, campaign=request.runs)
        begun_jobs.remember(Path(request.runs), Job(request.settings), recording.folder)
    except (OSError, UsageError):
        if find_world(settings.world).simulated:
            return None
        raise
    return recording


def _end_at_first_proof(settings: Settings, known: frozenset[str]) -> Settings:
    """Lets a job fail fast, unless it would then need windows. In the simulator, the rest of a job costs little."""
    if not settings.dense or find_world(settings.world).simulated:
        return settings
    fast = msgspec.structs.replace(
        settings, fail_fast=True, go_on_after=tuple(map(Phrase, sorted(known))) or None
    )
    return settings if wants_windows(make_test(fast)) else fast


def answering(execute_name: str) -> Callable[[Request], FinishedJob]:
    """Loads everything that a request needs, and returns the function that runs a request."""
    execute = pkgutil.resolve_name(execute_name)
    apply.current()  # raises an error if this process has not imported the planted bug
    plugins.load_all()
    gc.set_threshold(GARBAGE_OBJECTS)
    second, rare = SecondProcess(execute_name), RareMoments()
    repeating = set[tuple[str, str]]()
    """The systems and worlds that have repeated a slow run. A second run of each failure would take much of the campaign."""

    def answer(request: Request) -> FinishedJob:
        if request.failure is not None:
            try:
                small_runs.shrink(request.failure, request.settings)
            except Exception as problem:
                return fail_job(request.settings, str(problem), error=traceback.format_exc())
            return FinishedJob(Job(request.settings), Result(verdict=Valid.UNKNOWN, message=""))
        subject = request.settings.system, request.settings.world
        if request.twice is False and subject in repeating:
            request = msgspec.structs.replace(request, twice=None)
        done = work(request, execute, second, rare)
        is_slow = done.result.seconds > SECOND_RUN_SECONDS or not find_world(request.settings.world).simulated
        if done.result.again == SAME and is_slow:
            repeating.add(subject)
        return done

    return answer


if __name__ == "__main__":
    exit_with_parent()
    # The campaign stops its workers with this signal, which a command in the background of a script ignores.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    serve_parent(Request, lambda: answering(sys.argv[1]))
