"""Sums up what the jobs of a campaign have measured, and names the measures that later campaigns are compared by."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from math import ceil
from statistics import fmean, median
from typing import NamedTuple

from sunder.checkers.figures.counts import add_counts
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.records import Convergence, Outcome, Totals
from sunder.harness.campaign.significance import Change, make_spread
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import format_share

CONVERGENCE, OUTAGE = "convergence", "the outage after "
STALE_READS, SIBLINGS, HINTS = "stale reads", "siblings", "hint queue"
ANOMALIES = "anomalies of "
"""The names of the measures, as the log has them. A type of fault follows OUTAGE, and a symptom follows ANOMALIES."""


class Measure(NamedTuple):
    """A number that each job measures once, and for which more is worse."""

    title: str
    sentence: str
    """Says what its mean is."""
    format: Callable[[float], str]
    offset: float
    """As in significance.py. The log has sums that depend on it, so it must never change."""
    rise_min: float
    """A smaller rise of the mean does not matter."""
    has_steps: bool = False
    """Whether it is often zero, and else far more. A few jobs then prove nothing, however high their values are."""

    def has_grown(self, change: Change, factor: float) -> bool:
        return change.after >= max(factor * change.before, change.before + self.rise_min)


def _format_count(mean: float) -> str:
    return f"{round(mean, 1 if mean < 100 else None):,g}"


_MEASURES = {
    CONVERGENCE: Measure("slower convergence", "convergence takes {} on average", format_seconds, 0.1, 0.03),
    SIBLINGS: Measure("more siblings", "the most siblings in a job are {} on average", _format_count, 1, 1),
    STALE_READS: Measure(
        "more stale reads", "{} of a job's reads are stale on average", format_share, 0.02, 0.01, True
    ),
    HINTS: Measure("deeper hint queue", "the hint queue reaches {} on average", _format_count, 10, 5, True),
}


def find_measure(name: str) -> Measure:
    if name in _MEASURES:
        return _MEASURES[name]
    literal = name.replace("{", "{{").replace("}", "}}")
    if name.startswith(ANOMALIES):
        return Measure(f"more {name}", f"a failed job has {{}} {literal} on average", _format_count, 1, 1)
    title = f"longer outage after {name.removeprefix(OUTAGE)}"
    return Measure(title, literal + " takes {} on average", format_seconds, 0.1, 0.1, has_steps=True)


def measure_job(job: Outcome) -> dict[str, float]:
    """Returns the job's value for each measure that it has.

    The rounds of a job share the choices of its seed, so they count once, with their mean. A round without agreement
    counts with the job's longest time. In an invalid job it does not count, because that failure has its own entry.
    """
    slowest = job.convergence[1] if job.convergence and job.verdict is not Valid.INVALID else None
    rounds = [time for each in job.rounds if (time := slowest if each is None else each) is not None]
    values = {
        CONVERGENCE: fmean(rounds) if rounds else None,
        STALE_READS: job.reads.stale_share if job.reads else None,
        SIBLINGS: job.siblings.most if job.siblings and job.siblings.most else None,
        HINTS: job.hints_max,
        **{OUTAGE + fault: seconds for fault, seconds in job.outages.items()},
        **{ANOMALIES + symptom: number for symptom, number in job.anomalies.items()},
    }
    return {name: value for name, value in values.items() if value is not None}


def sum_up(jobs: Iterable[Outcome]) -> dict[str, Totals]:
    """Returns the figures of each system."""
    by_system = defaultdict[str, list[Outcome]](list)
    for job in jobs:
        by_system[job.settings.system].append(job)
    return {system: _sum_up_system(own) for system, own in sorted(by_system.items())}


def _sum_up_system(jobs: Sequence[Outcome]) -> Totals:
    values = defaultdict[str, defaultdict[str, list[float]]](lambda: defaultdict(list))
    for job in jobs:
        for name, value in measure_job(job).items():
            values[name][job.configuration].append(value)
    return Totals(
        passed=sum(job.verdict is Valid.VALID for job in jobs),
        plain=sum(job.is_plain for job in jobs),
        writes=add_counts(job.writes for job in jobs),
        siblings=add_counts(job.siblings for job in jobs),
        reads=add_counts(job.reads for job in jobs),
        hints_max=max((job.hints_max for job in jobs if job.hints_max is not None), default=None),
        compared_answers=any(job.compared_answers for job in jobs),
        members=_sum_up_catchups([each for job in jobs for each in job.catchups]),
        convergence=_sum_up_rounds(jobs),
        outage_seconds=max((each for job in jobs for each in job.outages.values()), default=None),
        spreads={
            name: {label: make_spread(each, find_measure(name).offset) for label, each in own.items()}
            for name, own in sorted(values.items())
        },
    )


def _sum_up_rounds(jobs: Sequence[Outcome]) -> Convergence | None:
    """A round in which the replicas never agreed counts with the longest time that any job measured or waited."""
    slowest = max((job.convergence[1] for job in jobs if job.convergence), default=0)
    rounds = [slowest if each is None else each for job in jobs for each in job.rounds]
    rounds = sorted(
        [each for each in rounds if each] or rounds
    )  # after most heals, no replica lacks anything
    if not rounds:
        return None
    never, p99 = sum(job.rounds.count(None) for job in jobs), rounds[ceil(99 * len(rounds) / 100) - 1]
    return Convergence(len(rounds), median(rounds), rounds[-1], never, p99)


def _sum_up_catchups(catchups: Sequence[float | None]) -> Convergence | None:
    times = [each for each in catchups if each is not None] or [0]
    return Convergence(len(catchups), median(times), max(times), catchups.count(None)) if catchups else None
