"""Lists the heals of a run, each with the faults that it has ended and with its convergence time."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from sunder.checkers.health.agreement import Measurement, Time, TimeOutcome, read_measurements
from sunder.harness.core.nemesis.effects import hinders_replication
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.explain.run.run_data import RunData
from sunder.history.history import NEVER, Malformed, Undecidable
from sunder.timeline.episodes import timeline_of


class Heal(NamedTuple):
    """A moment from which a convergence time counts. That may also be the last write before the clients rest."""

    at_ns: int
    faults: Sequence[FaultSpan]
    """The faults since the heal before it. The one that ended last comes first."""
    measurement: Measurement | None
    """None if sunder has not followed this heal."""

    @property
    def time(self) -> Time:
        return self.measurement.time if self.measurement else Time(TimeOutcome.UNMEASURED)

    @property
    def is_write(self) -> bool:
        return self.measurement is not None and self.measurement.after == "write"


def list_heals(run: RunData) -> list[Heal]:
    """Returns the heals in order of time. A history with damaged measurements has none, and its verdict says why."""
    try:
        measurements = [each for _, each in read_measurements(run.history)]
    except Undecidable, Malformed:
        return []
    faults = _list_hindering(run)
    moments: list[tuple[int, Measurement | None]] = [(each.began_ns, each) for each in measurements]
    if all(each.is_quiet for each in measurements):
        moments += ((at_ns, None) for at_ns in _list_unfollowed(faults, measurements))
    heals, first, own = list[Heal](), 0, list[FaultSpan]()
    for at_ns, measurement in sorted(moments, key=lambda each: each[0]):
        end = bisect_right(faults, at_ns, key=_find_earliest_end_ns)
        own = sorted(faults[first:end], key=lambda each: -each.find_last_ns()) or own
        heals.append(Heal(at_ns, own, measurement))
        first = end
    return heals


def find_slowest(heals: Sequence[Heal]) -> Heal | None:
    """Returns the heal that the convergence figure names. None if no heal was measured."""
    slowest = max(heals, key=lambda each: each.time.rank, default=None)
    return slowest if slowest and slowest.time.outcome is not TimeOutcome.UNMEASURED else None


def _list_hindering(run: RunData) -> list[FaultSpan]:
    timeline = timeline_of(run.history)
    lines = {op.index for op in timeline.faults if hinders_replication(timeline.harm_of(op))}
    return sorted((each for each in run.faults if each.line in lines), key=_find_earliest_end_ns)


def _find_earliest_end_ns(fault: FaultSpan) -> int:
    """A lasting fault that begins at the very time of a heal belongs to the next one."""
    return fault.requested_ns + (0 if fault.instant else 1)


def _list_unfollowed(faults: Sequence[FaultSpan], measurements: Sequence[Measurement]) -> Iterator[int]:
    """Yields the times at which all faults had ended, unless a measurement began before the next fault."""
    periods: list[tuple[int, int]] = []
    for each in faults:
        begin_ns, end_ns = each.requested_ns, each.find_last_ns()
        if periods and begin_ns <= periods[-1][1]:
            begin_ns, end_ns = periods[-1][0], max(end_ns, periods.pop()[1])
        periods.append((begin_ns, end_ns))
    measured = sorted(each.began_ns for each in measurements)
    for (begin_ns, end_ns), (next_ns, _) in pairwise([*periods, (NEVER, NEVER)]):
        if end_ns != NEVER and bisect_right(measured, begin_ns) == bisect_right(measured, next_ns):
            yield end_ns
