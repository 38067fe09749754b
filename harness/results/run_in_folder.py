"""Runs a test in a run folder. The folder gets a verdict even if the run is interrupted, or if the harness fails."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.common import screen
from sunder.harness.common.errors import UsageError, format_traceback
from sunder.harness.core import execution
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.test import Test
from sunder.harness.judging import run_files, verdicts
from sunder.harness.judging.result import Recorded, Result, build_result
from sunder.harness.results import run_folder
from sunder.harness.results.recording import Recording
from sunder.history import plural
from sunder.history.journal import read_journal
from sunder.history.stream import find_windowed_header

Watch = Callable[[], AbstractContextManager[Callable[[Progress], None] | None]]
"""Returns a context manager that is open during one run. It may yield a function that receives the progress."""


class Interrupted(KeyboardInterrupt):
    """The user has interrupted a run. `result` is what its folder says, or None if there was nothing to judge."""

    def __init__(self, result: Result | None) -> None:
        super().__init__()
        self.result = result


def run_in_folder(
    test: Test,
    recording: Recording,
    *,
    watch: Watch = nullcontext,
    confirm: Callable[[Test, Result], Result] | None = None,
) -> Result:
    """Runs a test, and writes its files and its report. Raises Interrupted after Ctrl-C.

    Raises a mistake of the user, and an exception that leaves no history. The folder then stays if it has operations. Other
    exceptions become harness errors. `confirm` may examine the saved result further, and returns the final one.
    """
    try:
        with watch() as progress:
            result = execution.run(test, folder=recording.folder, progress=progress)
    except KeyboardInterrupt as stop:
        if (recording.folder / run_files.HISTORY).is_file():
            screen.note("interrupted: judging the history so far")
        else:
            screen.note(
                f"interrupted, so this run has no history and no verdict: repeat it with `{recording.command}`"
            )
        raise Interrupted(save_interrupted(recording, stop)) from None
    except execution.LateMistake as mistake:
        screen.note(f"the history so far is in {recording.save_all(mistake.result).folder}")
        raise
    except Exception as problem:
        if (recording.folder / run_files.HISTORY).is_file() and not isinstance(problem, UsageError):
            return _save_failure(recording, problem)
        recording.discard()
        raise
    result = recording.save(result)
    try:
        if confirm is not None and (confirmed := confirm(test, result)) is not result:
            result = recording.save(confirmed)
    except KeyboardInterrupt:
        screen.note("interrupted during the second run: the result of the first run still stands")
        recording.report(result)
        raise Interrupted(result) from None
    recording.report(result)
    return result


def save_interrupted(recording: Recording, stop: KeyboardInterrupt | None = None) -> Result | None:
    """Judges and reports the incomplete history of a run that was stopped or killed. Returns None if that is impossible."""
    folder = recording.folder
    if not (folder / run_files.HISTORY).is_file():
        return None
    judged = stop.judged if isinstance(stop, execution.Stopped) else None
    try:
        decision, history = judged or _judge_file(folder / run_files.HISTORY)
    except Exception:
        screen.note(f"the history so far could not be judged; it is in {folder}")
        return None
    if decision.verdict not in (Valid.INVALID, Valid.HARNESS_ERROR):
        message = f"Interrupted after {plural.count(len(history), 'event')}; no anomaly so far"
        decision = replace(decision, verdict=Valid.UNKNOWN, message=message)
    result = build_result(decision, history, path=str(folder))
    recording.environment["interrupted"] = True
    recording.conclude(result)
    result = replace(result, recorded=Recorded(logs=run_folder.read_logs(folder)))
    recording.report(result)
    return result


def _judge_file(path: Path) -> verdicts.Judged:
    from sunder.harness.judging.windows import judge_windows

    if find_windowed_header(path):
        return judge_windows(path)
    history = read_journal(path)
    return verdicts.Judged(verdicts.judge(history), history)


def _save_failure(recording: Recording, problem: Exception) -> Result:
    """Saves a run in which the harness raised an exception, with the traceback."""
    first_line = next(iter(str(problem).splitlines()), "")
    result = Result(
        verdict=Valid.HARNESS_ERROR,
        message=f"The harness failed: {type(problem).__name__}{f': {first_line}' if first_line else ''}",
        seed=recording.settings.seed or 0,
        error=format_traceback(problem),
        path=str(recording.folder),
    )
    recording.conclude(result)
    return result
