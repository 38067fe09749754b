"""Runs a test in its world, and judges its history: afterwards, or in a second process while the run lasts.

A run may need a second cluster: for the trial of large values, or for a control start. That cluster is judged too, and if
it is invalid, its history and its result are those of the run.
"""

from collections.abc import Callable, Generator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING

from msgspec import structs

from sunder.checkers.obligations import Status
from sunder.checkers.verdict import Valid
from sunder.harness.common import masking, scratch
from sunder.harness.common import progress as display
from sunder.harness.common.errors import (
    MachineProblem,
    NodeProblem,
    NoProgress,
    UsageError,
    describe_error,
    identify_error,
)
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.kinds import choose_kind
from sunder.harness.core.private_folder import open_private_folder
from sunder.harness.core.spec import secrets
from sunder.harness.core.spec.live_judging import has_judge, is_judged_live
from sunder.harness.core.spec.parts import Choices
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.core.trials.value_limit import read_outcome
from sunder.harness.core.work import record_work
from sunder.harness.judging import run_files
from sunder.harness.judging.live import LiveJudge
from sunder.harness.judging.prefix_judge import PrefixJudge
from sunder.harness.judging.result import Recorded, Result, build_result
from sunder.harness.judging.verdicts import HarnessError, Judged, judge
from sunder.history.blocks import compress
from sunder.history.journal import read_journal, read_text
from sunder.history.stream import has_operations
from sunder.timeline.observations import list_exits

if TYPE_CHECKING:
    from sunder.harness.judging.judge_process import JudgeProcess


class Stopped(KeyboardInterrupt):
    """The user has interrupted a run that was judged while it lasted. `judged` is the verdict on the history so far."""

    def __init__(self, judged: Judged) -> None:
        super().__init__()
        self.judged = judged


class LateMistake(UsageError):
    """A mistake of the user has ended a run after operations had begun, and these show no anomaly.

    `result` is the verdict on them.
    """

    result: Result


def run(
    test: Test,
    *,
    folder: Path | None = None,
    progress: Callable[[Progress], None] | None = None,
    keeps_evidence: bool = False,
) -> Result:
    """Runs a test and judges its history. If a folder is given, the history is written there during the run.

    If an error ends the run, the history so far is judged. A UsageError is raised only if that is not invalid.
    The capture, and the world's large files in the folder, stay only if the run is invalid, or if it `keeps_evidence`.
    Without a `progress` function, the run adds its round to the progress line of the process, if there is one.
    """
    began, own_folder = perf_counter(), folder
    secrets.require_options(Choices.of(test.database).chosen)
    secrets.add_secrets(test)
    if progress is None and display.is_shown():
        progress = _watch_rounds()
    if test.lacks_value_limit:
        if (trial := _try_large_values(test)).verdict is Valid.INVALID:
            return _replace_history(trial, folder)
        test = _with_value_limit(test, trial)
    with ExitStack() as stack:
        if folder is None and has_judge(test) and not _is_judged_in_memory(test):
            folder = stack.enter_context(scratch.folder("run"))
        live = stack.enter_context(start_judge(test, folder))
        recorded = _record_in_world(test, folder, progress, live)
        display.detail(lambda: "judging")
        decision, history = _judge(test, recorded, live)
        if folder is not None and decision.verdict is not Valid.INVALID and not keeps_evidence:
            test.world.discard_evidence(folder)
    if recorded.has_failed_start:
        started = _start_without_crash(control := replace(test, is_control_start=True))
        if started is None:
            # The cluster does not start without the crash either, so the crash is not to blame. Replace this history with
            # a run without the crash. If a script or a schedule has the crash, the new run only reports the failed start.
            if own_folder is not None:
                (own_folder / run_files.HISTORY).unlink(missing_ok=True)
            ordinary = replace(test, crashed_start=False)
            instead = control if ordinary.first_crashes else ordinary
            return run(instead, folder=own_folder, progress=progress, keeps_evidence=keeps_evidence)
        if started.verdict is Valid.INVALID and decision.verdict is not Valid.INVALID:
            return _replace_history(started, own_folder)
    if decision.verdict is not Valid.INVALID and not keeps_evidence:
        recorded = structs.replace(recorded, capture=b"", changes=b"")
    seconds = perf_counter() - began
    result = build_result(decision, history, recorded=recorded, repeated=test.schedule, seconds=seconds)
    if recorded.mistake and result.verdict is not Valid.INVALID:
        mistake = LateMistake(recorded.mistake)
        mistake.result = result
        raise mistake
    return result


def _run_aside(test: Test) -> Result:
    """Runs and judges a test that ends before its load begins. It writes no files."""
    began, recorded = perf_counter(), _record_in_world(test, None, None, None)
    return build_result(*_judge(test, recorded, None), recorded=recorded, seconds=perf_counter() - began)


def _replace_history(aside: Result, folder: Path | None) -> Result:
    """Makes the history of a second cluster that of the run in this folder. Returns `aside`."""
    if folder is not None:
        (folder / run_files.HISTORY).write_bytes(compress(aside.recorded.journal))  # it is masked already
    return aside


def _start_without_crash(control: Test) -> Result | None:
    """Returns the result of a control start, or None if the cluster does not start."""
    display.detail(lambda: "starting the cluster without the crash")
    try:
        started = _run_aside(control)
    except UsageError, MachineProblem, NoProgress:
        return None
    return None if started.recorded.errors else started


def _try_large_values(test: Test) -> Result:
    """Runs the trial of large values on a cluster without faults (trials/value_limit.py)."""
    display.detail(lambda: "trying large values")
    return _run_aside(
        replace(test, faults=(), script=None, schedule=None, crashed_start=False, jitter=False, reached=None)
    )


def _with_value_limit(test: Test, trial: Result) -> Test:
    """Returns the test with the limit that its trial has found, or with 0 if no size has passed.

    Raises NodeProblem if a node has exited in the trial, and sunder cannot tell whether that was a crash.
    """
    outcome = read_outcome(trial.history)
    exited = {
        f"node:{each.node}"
        for each in list_exits(trial.history)
        if each.at_ns >= 0 and not (each.cause or each.child)
    }
    for each in trial.obligations:
        if each.name in exited and each.status is Status.OPEN:
            raise NodeProblem(
                f"In the trial of large values, {each.text}. To skip the trial, declare `tolerance: {{value_bytes_max: BYTES}}`."
            )
    errors = (f"their trial ended with {each.strip().splitlines()[-1]}" for each in trial.recorded.errors)
    return replace(
        test,
        tried_bytes_max=outcome.bytes_max,
        trial_problem=outcome.problem or next(errors, ""),
        trial_saw_damage=outcome.is_damage,
    )


def _watch_rounds() -> Callable[[Progress], None]:
    furthest_seconds = 0.0  # the plan's clock is set back after each wait

    def show(progress: Progress) -> None:
        nonlocal furthest_seconds
        furthest_seconds = max(furthest_seconds, progress.seconds)
        display.detail(lambda: str(structs.replace(progress, seconds=furthest_seconds)))

    return show


def _is_judged_in_memory(test: Test) -> bool:
    """Whether the judge needs no file, because it works in the process that records the run."""
    return test.world.simulated and not is_judged_live(test)


@contextmanager
def start_judge(test: Test, folder: Path | None) -> Generator[JudgeProcess | PrefixJudge | None]:
    """Starts the judge of a run that is judged while it lasts, or yields None.

    If the judge works in windows, Ctrl-C raises Stopped, which carries the verdict so far.
    """
    whole = None
    if has_judge(test) and not is_judged_live(test):
        wanted = test.stops_at if test.stops_at or test.schedule else None
        whole = PrefixJudge(test.go_on_after, wanted, test.world.pacing.judging_growth)
    if folder is None or not has_judge(test):
        yield whole if _is_judged_in_memory(test) else None
        return
    path, is_simulated = folder / run_files.HISTORY, test.world.deterministic
    if whole:
        whole.read_text = partial(read_text, path)
    if whole and is_simulated:  # simulated time stands still while it works, so it disturbs no client
        yield whole
        return
    from sunder.harness.judging.judge_process import JudgeProcess

    must_repeat = test.fail_fast and is_simulated  # each run of a seed must stop at the same event
    with closing(JudgeProcess(path, whole, reads_ahead=not must_repeat)) as live:
        live.start()
        try:
            yield live
        except KeyboardInterrupt:
            if not live.events:
                raise
            raise Stopped(live.conclude()) from None


def record(
    test: Test, folder: Path | None, progress: Callable[[Progress], None] | None, live: LiveJudge | None
) -> Recorded:
    """Runs a test in this process. It gets a new copy of the database, whose hooks may keep state."""
    is_private = masking.has_secrets() and not test.world.simulated
    with open_private_folder(folder) if folder and is_private else nullcontext(folder) as for_world:
        cluster = RunningCluster.open(replace(test), for_world)
        kind = choose_kind(test, has_judge=live is not None)
        assembly = kind(cluster, folder, progress, judge=live, mask=masking.mask_history)
        if isinstance(live, PrefixJudge):
            live.read_text = assembly.session.journal.bytes
        return record_work(assembly)


def _record_in_world(
    test: Test, folder: Path | None, progress: Callable[[Progress], None] | None, live: LiveJudge | None
) -> Recorded:
    """Lets the world record the run. After an error, returns the history so far, if that has operations."""
    try:
        here = partial(record, test, folder, progress, live)
        return _mask(test.world.record(test, folder, progress, live, here))
    except Exception as problem:
        if folder is None or not has_operations(folder / run_files.HISTORY):
            raise
        recorded = Recorded(
            journal=b"" if live and is_judged_live(test) else read_text(folder / run_files.HISTORY),
            errors=(describe_error(problem),),
            raised=identify_error(problem),
            is_partial=True,
            mistake=str(problem) if isinstance(problem, UsageError) else "",
        )
        return _mask(recorded)


def _mask(recorded: Recorded) -> Recorded:
    """The checkers get the masked history too, so a saved run gets the same verdict."""
    if not masking.has_secrets():
        return recorded
    names = ("errors", "mistake", "logs", "environment", "capture", "changes")
    journal = masking.mask_history(recorded.journal)
    masked = {name: masking.mask_data(getattr(recorded, name)) for name in names}
    return structs.replace(recorded, journal=journal, **masked)


def _judge(test: Test, recorded: Recorded, live: JudgeProcess | PrefixJudge | None) -> Judged:
    error = _find_error(recorded)
    if live is not None and not isinstance(live, PrefixJudge) and is_judged_live(test):
        return live.conclude(error)
    history = read_journal(recorded.journal)
    return Judged(judge(history, error=error, witnesses=test.observes), history)


def _find_error(recorded: Recorded) -> HarnessError | None:
    """Returns the first harness error of the run.

    It may be missing from the history, if it kept sunder from writing to it.
    """
    return HarnessError(recorded.errors[0], recorded.is_partial) if recorded.errors else None
