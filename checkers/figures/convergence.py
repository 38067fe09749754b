"""The convergence figure of a run: the slowest of its measurements, unless a verdict refutes or doubts it."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from sunder.checkers.guarantees import ConvergenceGuarantee, guarantee_of
from sunder.checkers.health.agreement import (
    After,
    Last,
    Means,
    Measurement,
    Observed,
    Seconds,
    Time,
    TimeOutcome,
    Unit,
    read_measurements,
    to_seconds,
)
from sunder.history.history import History, Operation
from sunder.history.op import SETTLE
from sunder.timeline.steps import seen_after


class Bounds(Time, frozen=True, kw_only=True):
    """The convergence time of one heal or round."""

    round: int
    at_seconds: float
    """When the time began, since the start of the run."""
    siblings: int | None = None
    """The number of keys that had several values after the round. None if no key was read."""
    came_last: str = ""
    """Names the node and the key that caught up last, and the mechanism that repaired it."""
    last: Last | None = None
    source: Means


class Agreement(msgspec.Struct, frozen=True, kw_only=True):
    """The convergence time of a run, which is that of its slowest heal. All times are seconds since that heal."""

    outcome: TimeOutcome
    seconds: Seconds | None = None
    """The time by which all replicas agreed. None unless they did."""
    differed_seconds: Seconds = 0
    """The last time at which replicas were seen to differ. The true convergence time lies between this and `seconds`."""
    watched_seconds: Seconds = 0
    limit_seconds: float | None = None
    note: str = ""
    """Names the replica that came last. If nothing was measured, says why."""
    advice: str = ""
    """Why only answers were compared. Empty if the replicas were observed."""
    unit: Unit = "keys"
    curve: Annotated[tuple[tuple[Seconds, int], ...], msgspec.Meta(min_length=1)] = ((0, 0),)
    """The number of keys or token ranges that differed at each time."""
    after: After = "heal"
    is_quiet: bool = False
    """Whether the replicas were compared only while no client was writing.

    Under load, a replica may then have lagged longer.
    """
    rounds: tuple[Bounds, ...] = ()
    """One entry for each measurement that was not interrupted."""
    cut_short: tuple[Bounds, ...] = ()
    """The heals after which the next fault came first."""
    source: Means | None = None
    """How the slowest time was observed."""

    @property
    def time(self) -> Time:
        return Time(self.outcome, self.differed_seconds, self.seconds)

    def list_times(self) -> list[Time]:
        """Returns the time of each heal. If a verdict has overruled the measurements, the figure stands for them."""
        if self.outcome is TimeOutcome.UNMEASURED:
            return [self.time]
        times = [Time(each.outcome, each.lower, each.upper) for each in (*self.rounds, *self.cut_short)]
        return times if any(each.outcome is self.outcome for each in times) else [*times, self.time]


def read_agreement(history: History) -> Agreement | None:
    """Returns the convergence time as the watcher has measured it, with the bounds of all heals. None if it has not tried.

    Raises Undecidable if an observation is damaged.
    """
    guarantee = guarantee_of(history, "convergence", ConvergenceGuarantee)
    observed = read_measurements(history)
    measurements = [each for _, each in observed]
    if not measurements:
        return None
    slowest = max(measurements, key=lambda each: each.time.rank)
    time, note = slowest.time, slowest.came_last
    if time.outcome is TimeOutcome.UNMEASURED:
        note = next((each.what for each in measurements if each.what), "no heal could be followed")
        return Agreement(outcome=time.outcome, note=note, limit_seconds=guarantee.seconds_max)
    lost = next((each for each in measurements if each.time.outcome is TimeOutcome.LOST), None)
    if lost and time.outcome is TimeOutcome.AGREED:
        time, note = replace(time, outcome=TimeOutcome.LOST), lost.came_last
    settles = [op for op in history.nemesis if op.f == SETTLE]
    bounds = [_make_bounds(history, settles, each) for each in observed if each.measurement.is_measured]
    has_only_answers = all(each.source == "answers" for each in measurements)
    return Agreement(
        outcome=time.outcome,
        seconds=time.upper,
        differed_seconds=time.lower,
        watched_seconds=to_seconds(slowest.curve[-1][0]),
        limit_seconds=guarantee.seconds_max,
        note=note,
        advice=(slowest.note or NO_REPLICAS) if has_only_answers else "",
        unit=slowest.unit,
        curve=tuple((to_seconds(at_ns), count) for at_ns, count in slowest.curve),
        after=slowest.after,
        is_quiet=slowest.is_quiet,
        rounds=tuple(each for each in bounds if each.outcome is not TimeOutcome.INTERRUPTED),
        cut_short=tuple(each for each in bounds if each.outcome is TimeOutcome.INTERRUPTED),
        source=slowest.source,
    )


NO_REPLICAS = "replicas were not measured"


def refute(time: Agreement | None, why: str) -> Agreement:
    """Returns the figure of a run in which an anomaly shows that the replicas still differed at the end."""
    if time and time.outcome is TimeOutcome.NEVER:
        return time
    return _overrule(time, TimeOutcome.NEVER, why)


def doubt(time: Agreement, why: str) -> Agreement:
    """Returns the figure of a run that has not proved its measurements. A difference that was seen still counts."""
    return time if time.outcome is TimeOutcome.NEVER else _overrule(time, TimeOutcome.UNMEASURED, why)


def _overrule(time: Agreement | None, outcome: TimeOutcome, why: str) -> Agreement:
    figure = Agreement(outcome=outcome, note=why, limit_seconds=time and time.limit_seconds)
    if time is None or outcome is TimeOutcome.UNMEASURED:
        return figure
    return replace(figure, rounds=time.rounds, cut_short=time.cut_short, source=time.source)


def _make_bounds(history: History, settles: Sequence[Operation], observed: Observed) -> Bounds:
    op, each = observed
    time, seen = each.time, _find_seen(history, settles, op, each)
    return Bounds(
        time.outcome,
        time.lower,
        time.upper,
        round=each.round,
        at_seconds=to_seconds(each.began_ns),
        siblings=count if seen.get("keys") and isinstance(count := seen.get("siblings"), int) else None,
        came_last=each.came_last,
        last=each.last,
        source=each.source,
    )


def _find_seen(
    history: History, settles: Sequence[Operation], op: Operation, measurement: Measurement
) -> dict[str, Any]:
    """Returns the evidence of the settle step that ended the round of a measurement, or {} if the history lacks it.

    It matches by position and not by round number, because a window of a long run may begin with any round.
    """
    if measurement.is_quiet:
        at = bisect_left(settles, op.index, key=lambda each: each.index) - 1
        return seen_after(settles[at]) if at >= 0 and op.index < settles[at].end else {}
    if measurement.began_ns < history.event(0).time:  # its round may have ended before this window
        return {}
    at = bisect_left(settles, measurement.began_ns, key=lambda each: each.end_ns)
    return seen_after(settles[at]) if at < len(settles) else {}
