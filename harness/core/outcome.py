"""Judges a recorded run."""

from pathlib import Path

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.judging.verdicts import Failure, judge
from sunder.harness.core.outcome import Outcome, Recorded
from sunder.harness.core.test import Test
from sunder.harness.core import samples
from sunder.harness.worlds.vm import recordings
from sunder.history.journal import read_journal
from sunder.nemeses.schedule import Schedule


def judged(test: Test, recorded: Recorded, folder: Path | None, *, seconds: float) -> Outcome:
    """Judges the history of a run by the obligations of its test. If an error of sunder ended the run early, no checker
    can make the run invalid.
    """
    history = read_journal(recorded.journal)
    emulated = test.settings.world == "vm"
    # The history lacks an error if the error kept sunder from writing it.
    failure = Failure(recorded.errors[0], recorded.is_partial) if recorded.errors else None
    decision = judge(history, failure=failure, witnesses=not test.lean or test.settings.world != "sim")
    if emulated and folder is not None:
        if recorded.samples:
            (folder / samples.FILE).write_bytes(recorded.samples)
        if decision.verdict is not Valid.INVALID:
            recordings.delete_recordings(folder)
    if test.schedule is not None:
        recorded.environment["scheduled"] = True
    return Outcome(
        **msgspec.structs.asdict(recorded),
        verdict=decision.verdict,
        message=decision.message,
        verdicts=list(decision.checks),
        obligations=decision.obligations,
        history=history,
        schedule=test.schedule or Schedule.from_history(history),
        seed=history.header.seed,
        duration_seconds=seconds,
    )
