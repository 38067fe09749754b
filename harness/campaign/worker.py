"""A worker process of a campaign: runs requests and returns their results. All its requests have the same planted bug."""

from __future__ import annotations

import gc
import pkgutil
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.small_runs import Shrinker
from sunder.harness.common.child import serve_parent
from sunder.harness.common.errors import UsageError
from sunder.harness.common.processes import exit_with_parent
from sunder.harness.config import configuration, plugins
from sunder.harness.config.settings import Settings
from sunder.harness.core import samples
from sunder.harness.planted_bugs import apply
from sunder.harness.report import agreement, costs, results
from sunder.harness.report.recording import Recording
from sunder.harness.reproduce.determinism import SAME, SecondProcess, add_verdict
from sunder.harness.reproduce.reseeding import RareMoments

if TYPE_CHECKING:
    from sunder.harness.core.outcome import Outcome

KEPT = (Valid.INVALID, Valid.HARNESS_ERROR)
"""The folder of a simulated run is kept only if the run has one of these verdicts. The folders of runs on real nodes
are always kept.
"""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A job to run.

    `runs` is the directory for its run folder, if any. `twice` says when to run the job a second time and compare the
    results. True means always, False means only if it fails, and None means never. Only the simulator can repeat runs.

    `branches` says how many times to continue a valid run from its first rare moment, each time with another seed (see
    `reseeding.RareMoments`).

    If `failure` is the run folder of an earlier job, the worker shrinks this failure instead of running a job.
    """

    settings: Settings
    runs: str | None = None
    twice: bool | None = None
    branches: int = 0
    failure: str | None = None


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a request.

    `events` is the length of the history. `again` is the result of a second run: `same`, or the first difference. It is
    None if there was no second run.
    """

    verdict: Valid
    message: str
    fingerprints: tuple[str, ...] = ()
    seconds: float = 0.0
    events: int = 0
    trace: str | None = None
    folder: str | None = None
    archive: bytes = b""
    """The run folder as a ZIP archive, if the job ran on another machine."""
    error: str = ""
    again: str | None = None
    outages: dict[str, float] = {}
    """The longest time without service in seconds, for each type of fault."""
    convergence: tuple[bool, float] | None = None
    """Whether the replicas agreed after the last heal, and after how many seconds. If they never did, the time for which
    they were watched."""
    situations: dict[str, bool] = {}
    """The situations that should occur at least once in a night, and whether each occurred in this job."""


def work(
    request: Request,
    execute: Any,
    second: SecondProcess | None = None,
    rare: RareMoments | None = None,
) -> Answer:
    """Runs one job. Exceptions become harness errors.

    `second` is the process that repeats the run if the request asks for it. `rare` continues a valid run from a rare moment
    with other seeds. If one of these new runs fails, the answer describes the new run.
    """
    settings = request.settings
    began = time.monotonic()
    recording: Recording | None = None
    try:
        if request.runs is not None and settings.world != "sim":
            recording = Recording.begin(settings, campaign=request.runs)
        outcome: Outcome = execute(settings, folder=recording and recording.folder)
        if rare is not None and (found := rare.failing_branch(settings, outcome, request.branches, execute)):
            settings, outcome = found
            if recording is not None:
                recording.settings = settings
                # Delete the metrics in the run folder, because they belong to the first run, which was valid.
                (recording.folder / samples.FILE).unlink(missing_ok=True)
    except Exception as problem:
        if recording is not None:
            recording.discard()
        return Answer(
            verdict=Valid.HARNESS_ERROR,
            message=f"The harness failed: {type(problem).__name__}: {problem}",
            seconds=time.monotonic() - began,
            error=traceback.format_exc(),
        )
    error = results.traceback_of(outcome.verdicts)
    again: str | None = None
    repeats = request.twice or (request.twice is False and outcome.verdict in KEPT)
    if second is not None and outcome.trace and repeats:
        again = second.compare(outcome, settings)
        outcome = outcome if again == SAME else add_verdict(outcome, again)
    try:
        if request.runs is not None and recording is None and outcome.verdict in KEPT:
            recording = Recording.begin(settings, campaign=request.runs)
        if recording is not None:
            recording.save_all(outcome)
            error = "\n".join(filter(None, (error, *recording.problems)))
    except (OSError, UsageError) as problem:
        # Writing the run folder failed. Keep the verdict, because it is known without the folder.
        error = error or f"The run folder is incomplete: {problem}"
    except Exception:
        error = traceback.format_exc()
    # After a harness error, don't measure outages, because they may not be the database's fault.
    cost = None if outcome.verdict is Valid.HARNESS_ERROR else costs.read_costs(outcome.verdicts)
    agreed = None if outcome.verdict is Valid.HARNESS_ERROR else agreement.read_agreement(outcome.verdicts)
    return Answer(
        verdict=outcome.verdict,
        message=f"{outcome.message} (with --reseed {configuration.BY_KEY['reseed'].text(settings.reseed)})"
        if settings.reseed
        else outcome.message,
        fingerprints=results.fingerprints(outcome.history.header, outcome.verdicts),
        seconds=time.monotonic() - began,
        events=len(outcome.history),
        trace=outcome.trace,
        folder=str(recording.folder) if recording is not None else None,
        error=error,
        again=again,
        outages=cost.down_seconds if cost else {},
        convergence=agreed
        and (
            agreed.seconds is not None,
            agreed.watched_seconds if agreed.seconds is None else agreed.seconds,
        ),
        situations=situations(outcome),
    )


def situations(outcome: Outcome) -> dict[str, bool]:
    """Returns the rare situations of the simulator and the `sometimes` of the user's client and database, and whether
    each occurred.
    """
    found = [verdict.evidence for verdict in outcome.verdicts if verdict.checker in ("properties", "logs")]
    return {
        **outcome.situations,
        **{name: False for each in found for name in each.get("never", ())},
        **{name: True for each in found for name in each.get("happened", ())},
    }


def may_shrink(settings: Settings, answer: Answer) -> bool:
    """Returns whether to shrink a job's failures. Shrinking would take too long in the emulated machine."""
    kept = answer.folder is not None and Path(answer.folder).is_dir()
    failed = answer.verdict is Valid.INVALID and kept and answer.again in (None, SAME)
    return failed and settings.world != "vm" and settings.mutant is None


def answering(execute_name: str) -> Callable[[Request], Answer]:
    """Loads everything that a request needs, and returns the function that runs a request."""
    execute = pkgutil.resolve_name(execute_name)
    apply.current()  # raises an error if this process has not imported the planted bug
    plugins.load_all()
    second, shrinker, rare = SecondProcess(execute_name), Shrinker(), RareMoments()

    def answer(request: Request) -> Answer:
        # Simulated runs are short, so it is faster to collect garbage only once, after the run.
        (gc.disable if request.settings.world == "sim" else gc.enable)()
        if request.failure is not None:
            try:
                shrinker.shrink(Path(request.failure), request.settings)
            except Exception as problem:
                return Answer(verdict=Valid.HARNESS_ERROR, message=str(problem), error=traceback.format_exc())
            return Answer(verdict=Valid.UNKNOWN, message="")
        return work(request, execute, second, rare)

    return answer


if __name__ == "__main__":
    exit_with_parent()
    serve_parent(Request, lambda: answering(sys.argv[1]))
