"""`sunder.Result`: what a run, a replay and a check return. Campaigns and the command line use it too."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from sunder.checkers.figures.counts import NOTHING_MEASURED, Figures
from sunder.checkers.health.formation import has_never_formed
from sunder.checkers.obligations import Decision
from sunder.checkers.verdict import PRECEDENCE, Anomaly, Valid, Verdict
from sunder.harness.common.errors import UsageError
from sunder.harness.judging.failure import list_failures
from sunder.history.history import History
from sunder.history.op import Header

if TYPE_CHECKING:
    from sunder.history.formats.meaning import Reading
    from sunder.nemeses.schedule import Schedule
else:
    Reading = Schedule = (
        Any  # msgspec evaluates the annotations, but most callers need only one of these modules
    )


class Recorded(msgspec.Struct, frozen=True, kw_only=True):
    """What a world has recorded in a run. `journal` is the history as bytes, unless the run had windows."""

    journal: bytes = b""
    is_cut: bool = False
    """Whether the disk was full, so that the file with the history lacks events."""
    errors: tuple[str, ...] = ()
    raised: tuple[str, str] | None = None
    """Identifies the exception that ended the run, if one did (`identify_error`)."""
    is_partial: bool = False
    """Whether an error ended the run early. In this case, events that are missing in the history do not prove an error
    of the system.
    """
    has_failed_start: bool = False
    """Whether the cluster has not come up after a crash in a first start."""
    mistake: str = ""
    """The message of the UsageError that ended the run, if one did."""
    logs: dict[str, str] = {}
    environment: dict[str, Any] = {}
    trace: str | None = None
    """A hash of all events in the simulator."""
    capture: bytes = b""
    """The messages and disk events of a failed run, if the world can record them."""
    changes: bytes = b""
    """The changes to the records on the built-in store's real nodes during a failed run."""
    coverage: dict[str, bool] = {}
    """The coverage goals of the simulator, and whether this run reached each."""
    functions: dict[str, bool] | None = None
    """Maps the database's own functions, except those of `Test.reached`, to whether they were called.

    None if not recorded.
    """


class Attempts(msgspec.Struct, frozen=True, kw_only=True):
    """How the attempts of a replay compare with the original run."""

    times: int
    matched: int | None
    """How many attempts had the original verdict, and one of its failures. None if the original result is unknown."""
    is_identical: bool = False
    """Whether the first attempt had the original history, byte for byte."""
    missing: tuple[str, ...] = ()
    """The failures of the original run that no attempt showed."""
    ineffective: dict[int, str] = {}
    """The names of the faults that had no effect in at least one attempt. Faults are numbered from 1 in order of time."""


NO_HISTORY = History(Header(), ())
NOTHING_RECORDED = Recorded()


class Judgement(Decision, frozen=True, kw_only=True):
    """The verdict on one history, and its figures."""

    figures: Figures = NOTHING_MEASURED
    """The lost writes, the unresolved siblings and the convergence time, as far as they apply to the history."""

    @classmethod
    def of(cls, decision: Decision, figures: Figures) -> Judgement:
        return cls(**msgspec.structs.asdict(decision), figures=figures)


class Result(Judgement, frozen=True, kw_only=True, omit_defaults=True):
    """The verdict on one history, with its reasons. `str(result)` explains the worst anomaly."""

    fingerprints: tuple[str, ...] = ()
    """A name for each kind of failure, such as `lost_writes/lost`, the worst first."""
    error: str = ""
    """The details of a harness error."""
    history: History = NO_HISTORY
    """The events that were judged, or an excerpt if the run had windows.

    It is empty if the result was read from a run folder, or came from another process."""
    seed: int = 0
    seconds: float = 0.0
    """How long the run took."""
    path: str | None = None
    """The run folder, if one was written. `folder` has it as a `Path`."""
    again: str | None = None
    """If a second run checked that the seed gives the same history: `same`, or the first difference."""
    attempts: Attempts | None = None
    """For a replay: how many attempts it made (`times`), and how many of them reproduced the original run (`matched`)."""
    recorded: Recorded = NOTHING_RECORDED
    """What the run recorded, such as the `logs` of the nodes, and the history as the bytes of its `journal`."""
    repeated: Schedule | None = None
    """The schedule that the run followed, if it was a replay."""
    reading: Reading | None = None
    """For a check: the format of the history, and how it was interpreted."""

    @property
    def anomalies(self) -> tuple[Anomaly, ...]:
        """Every anomaly that counts against the database, the worst first."""
        return tuple(a for v in self.checks if v.fails for a in v.anomalies)

    @property
    def failures(self) -> frozenset[tuple[str, str, Any]]:
        """The checker, the kind and the key of each of these anomalies."""
        return frozenset((each.checker, each.kind, each.key) for each in self.anomalies)

    @property
    def never_formed(self) -> bool:
        """Whether some nodes never joined the cluster. The obligation `formation` is then open, and no anomaly counts."""
        return any(each.judged and has_never_formed(each) for each in self.checks)

    @property
    def folder(self) -> Path | None:
        """The run folder with `report.html`, if one was written."""
        return None if self.path is None else Path(self.path)

    @property
    def raised(self) -> Sequence[str]:
        """Identifies the exception that ended the run, or that caused a harness error in an operation (`identify_error`).

        Empty if none.
        """
        events = self.history.events if self.error else ()
        spoiled = (each.meta["raised"] for each in events if {"harness_error", "raised"} <= {*each.meta})
        return self.recorded.raised or next(spoiled, ())

    @property
    def reproduced(self) -> bool | None:
        """Whether a replay showed the failure of the original run again. None if there is no original result."""
        return None if self.attempts is None or self.attempts.matched is None else self.attempts.matched > 0

    @property
    def schedule(self) -> Schedule:
        """The operations and faults of the run, for `sunder.replay`. Raises UsageError for the result of a check."""
        from sunder.nemeses.schedule import Schedule

        if self.reading is not None or (self.repeated is None and self.history is NO_HISTORY):
            raise UsageError("this history has no schedule: replay the run that recorded it")
        if self.history.is_excerpt:
            raise UsageError(
                "this run was judged in windows, so its schedule is only in its folder: run it with `runs=`"
            )
        return self.repeated or Schedule.from_history(self.history)

    def __str__(self) -> str:
        from sunder.harness.judging.summary import list_limits, summarize  # loads several checkers

        return summarize(self, self.history, list_limits(self, self.history))

    def __repr__(self) -> str:
        return f"<Result {self.verdict}: {self.message}>"


def build_result(decision: Decision, history: History, **more: Any) -> Result:
    """Returns the result for a decision on this history. `more` sets further fields."""
    return Result(
        **msgspec.structs.asdict(decision),
        fingerprints=tuple(
            each.fingerprint for each in list_failures(history.header.system, decision.checks)
        ),
        error=_find_traceback(decision.checks),
        history=history,
        seed=history.header.seed,
        **more,
    )


def order_checks(checks: Sequence[Verdict]) -> list[Verdict]:
    """Returns the verdicts of checkers, the worst first. Those that do not affect the run's verdict come last."""
    return sorted(checks, key=lambda v: (not v.judged, PRECEDENCE.index(v.valid)))


def _find_traceback(verdicts: Sequence[Verdict]) -> str:
    """Returns the traceback of the first harness error, or an empty string."""
    broken = (v for v in verdicts if v.valid is Valid.HARNESS_ERROR)
    return next((str(v.evidence["traceback"]) for v in broken if "traceback" in v.evidence), "")
