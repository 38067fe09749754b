"""What a run reports: its progress, what it has recorded, and its verdict."""

from typing import Any

import msgspec

from sunder.checkers.obligations import Obligation
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.judging.verdicts import Failure, judge
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.nemeses.schedule import Schedule


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a run for the progress line. `faults` has the names of the faults that have not been healed."""

    phase: str
    seconds: float
    total_seconds: float
    ok: int = 0
    fail: int = 0
    info: int = 0
    faults: tuple[str, ...] = ()


class Recorded(msgspec.Struct, frozen=True, kw_only=True):
    """A run that has not been judged. `journal` is the history as bytes."""

    journal: bytes
    errors: tuple[str, ...] = ()
    is_partial: bool = False
    """Whether an error ended the run early. In this case, events that are missing in the history do not prove an error
    of the system.
    """
    logs: dict[str, str]
    environment: dict[str, Any]
    trace: str | None = None
    """A hash of all events in the simulator."""
    situations: dict[str, bool] = {}
    """The rare situations that can occur in the simulator, and whether each occurred in this run."""


class Outcome(Recorded, frozen=True, kw_only=True):
    """A finished run with its verdict."""

    verdict: Valid
    message: str
    verdicts: list[Verdict]
    obligations: tuple[Obligation, ...] = ()
    history: History
    schedule: Schedule
    seed: int
    duration_seconds: float


def judge_run(recorded: Recorded, schedule: Schedule | None, *, witnesses: bool, seconds: float) -> Outcome:
    """Judges the history of a run by the obligations of its test. `schedule` is what the run has repeated, if anything.

    If an error of sunder ended the run early, no checker can make the run invalid.
    """
    history = read_journal(recorded.journal)
    # The history lacks an error if the error kept sunder from writing it.
    failure = Failure(recorded.errors[0], recorded.is_partial) if recorded.errors else None
    decision = judge(history, failure=failure, witnesses=witnesses)
    if schedule is not None:
        recorded.environment["scheduled"] = True
    return Outcome(
        **msgspec.structs.asdict(recorded),
        verdict=decision.verdict,
        message=decision.message,
        verdicts=list(decision.checks),
        obligations=decision.obligations,
        history=history,
        schedule=schedule or Schedule.from_history(history),
        seed=history.header.seed,
        duration_seconds=seconds,
    )
