"""Sums up what the jobs of a campaign have measured, and names the measures that later campaigns are compared by."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from math import ceil
from statistics import fmean, median
from typing import NamedTuple

from sunder.checkers.figures.counts import add_counts
from sunder.checkers.health.agreement import TimeOutcome
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.records import Convergence, Outcome, Totals
from sunder.harness.campaign.significance import Change, make_spread
from sunder.harness.common.wording import format_seconds
from sunder.harness.results.figures import format_share
from sunder.history.plural import count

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
    CONVERGENCE: Measure(
        "slower convergence", "replicas are seen to differ for {} on average", format_seconds, 0.1, 0.03
    ),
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

    The heals of a job share the choices of its seed, so they count once, with their mean. Each counts for as long as it was
    followed. Otherwise, a change that makes heals so slow that the next fault interrupts them would look like a gain. In
    an invalid job, replicas that never agreed do not count, because that failure has its own entry. A job that stopped
    at its first proof has no values, because most of them grow with its length.
    """
    if job.is_partial:
        return {}
    ignored = (
        (TimeOutcome.UNMEASURED, TimeOutcome.NEVER)
        if job.verdict is Valid.INVALID
        else (TimeOutcome.UNMEASURED,)
    )
    rounds = [each.seconds for each in job.rounds if each.outcome not in ignored]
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
        partial=sum(job.is_partial for job in jobs),
        writes=add_counts(job.writes for job in jobs),
        siblings=add_counts(job.siblings for job in jobs),
        reads=add_counts(job.reads for job in jobs),
        hints_max=max((job.hints_max for job in jobs if job.hints_max is not None), default=None),
        advice=next((job.advice for job in jobs if job.advice), ""),
        members=_sum_up_catchups([each for job in jobs for each in job.catchups]),
        convergence=_sum_up_rounds(jobs),
        outage_seconds=max((each for job in jobs for each in job.outages.values()), default=None),
        spreads={
            name: {label: make_spread(each, find_measure(name).offset) for label, each in own.items()}
            for name, own in sorted(values.items())
        },
    )


def _sum_up_rounds(jobs: Sequence[Outcome]) -> Convergence | None:
    times = [each for job in jobs for each in job.rounds]
    if not times:
        return None
    counts = Counter(each.outcome for each in times)
    longest = max(
        (job.convergence for job in jobs if job.convergence), key=lambda each: each.rank, default=times[0]
    )
    uppers = sorted(each.upper for each in times if each.upper is not None)
    uppers = [each for each in uppers if each] or uppers  # after most heals, no replica lacks anything
    return Convergence(
        rounds=len(uppers),
        median_seconds=median(uppers) if uppers else None,
        p99_seconds=uppers[ceil(99 * len(uppers) / 100) - 1] if uppers else None,
        longest_seconds=longest.seconds,
        outcome=longest.outcome,
        never=counts[TimeOutcome.NEVER],
        interrupted=counts[TimeOutcome.INTERRUPTED],
        lost=counts[TimeOutcome.LOST],
        unmeasured=counts[TimeOutcome.UNMEASURED],
    )


def _sum_up_catchups(catchups: Sequence[float | None]) -> Convergence | None:
    times, never = [each for each in catchups if each is not None] or [0], catchups.count(None)
    outcome = TimeOutcome.NEVER if never else TimeOutcome.AGREED
    return Convergence(len(catchups), median(times), max(times), never, outcome=outcome) if catchups else None


def describe_partial(totals: Totals) -> str:
    """Says that the figures are partial, or returns "".

    >>> describe_partial(Totals(partial=2))
    'These figures are partial, because 2 jobs stopped at the first proof of a failure.'
    """
    stopped = f"{count(totals.partial, 'job')} stopped at the first proof of a failure"
    return f"These figures are partial, because {stopped}." if totals.partial else ""


def describe_exceptions(time: Convergence) -> list[str]:
    """Counts the heals that have no ordinary time."""
    found = (
        time.never and f"the replicas never agreed after {count(time.never, 'heal')}",
        time.lost and f"all replicas lacked a write after {count(time.lost, 'heal')}",
        time.interrupted and f"the next fault interrupted {count(time.interrupted, 'heal')}",
        time.unmeasured and f"not measured in {count(time.unmeasured, 'job')}",
    )
    return [each for each in found if each]
