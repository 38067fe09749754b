"""Sums up what the jobs of a campaign have measured, and says what is clearly worse than in earlier campaigns.

Only jobs of the same configuration are compared. The rounds of a job share the choices of its seed, so each job counts
once, with its mean. A time is clearly worse if chance does not explain the rise, and if the rise is large enough to
matter.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import log, prod, sqrt
from statistics import NormalDist, fmean, median

from sunder.checkers.figures.counts import add_counts
from sunder.checkers.verdict import Valid
from sunder.harness.campaign.records import Convergence, Outcome, Reported, Spread, Totals, Worse
from sunder.harness.common.wording import format_seconds

CONVERGENCE, OUTAGE = "convergence", "the outage after {}"
"""The names of the measures. Each type of fault has an outage of its own."""

EARLIER_MAX = 7
"""A campaign is compared with at most this many earlier ones."""

RISK = 0.01
"""The accepted probability of falsely reporting slower convergence for an unchanged system.

The same probability is divided among all its types of outage.
"""

FACTOR_MIN, SECONDS_MIN = 1.5, 0.1
"""A smaller rise of the mean does not matter. Times far below SECONDS_MIN all count as alike."""

VARIANCE_MIN = 0.01
"""The smallest variance that is assumed for the logarithms of the times, even if a few jobs agree by chance.

It corresponds to a deviation of about a tenth of each time.
"""


def sum_up(jobs: Iterable[Outcome]) -> dict[str, Totals]:
    """Returns the figures of each system."""
    by_system = defaultdict[str, list[Outcome]](list)
    for job in jobs:
        by_system[job.settings.system].append(job)
    return {system: _sum_up_system(own) for system, own in sorted(by_system.items())}


def _sum_up_system(jobs: Sequence[Outcome]) -> Totals:
    times = defaultdict[str, defaultdict[str, list[float]]](lambda: defaultdict(list))
    # A round in which the replicas never agreed counts with the longest time that any job measured or waited.
    slowest = max((job.convergence[1] for job in jobs if job.convergence), default=0)
    rounds = list[float]()
    for job in jobs:
        if own := [slowest if each is None else each for each in job.rounds]:
            rounds += own
            times[CONVERGENCE][job.configuration].append(fmean(own))
        for fault, seconds in job.outages.items():
            times[OUTAGE.format(fault)][job.configuration].append(seconds)
    never = sum(job.rounds.count(None) for job in jobs)
    rounds = [each for each in rounds if each] or rounds  # after most heals, no replica lacks anything
    return Totals(
        passed=sum(job.verdict is Valid.VALID for job in jobs),
        plain=sum(job.is_plain for job in jobs),
        writes=add_counts(job.writes for job in jobs),
        siblings=add_counts(job.siblings for job in jobs),
        compared_answers=any(job.compared_answers for job in jobs),
        members=_sum_up_catchups([each for job in jobs for each in job.catchups]),
        convergence=Convergence(len(rounds), median(rounds), max(rounds), never) if rounds else None,
        outage_seconds=max((each for job in jobs for each in job.outages.values()), default=None),
        spreads={
            measure: {label: _make_spread(each) for label, each in own.items()}
            for measure, own in sorted(times.items())
        },
    )


def _sum_up_catchups(catchups: Sequence[float | None]) -> Convergence | None:
    times = [each for each in catchups if each is not None] or [0]
    return Convergence(len(catchups), median(times), max(times), catchups.count(None)) if catchups else None


def _make_spread(seconds: Sequence[float]) -> Spread:
    logs = [log(each + SECONDS_MIN) for each in seconds]
    mean = fmean(logs)
    return Spread(len(seconds), fmean(seconds), mean, sum((each - mean) ** 2 for each in logs))


def _pool(spreads: Sequence[Spread]) -> Spread:
    """Returns the spread of all their jobs."""
    jobs = [each.jobs for each in spreads]
    mean = fmean([each.log_mean for each in spreads], jobs)
    squares = sum(each.log_squares + each.jobs * (each.log_mean - mean) ** 2 for each in spreads)
    return Spread(sum(jobs), fmean([each.seconds for each in spreads], jobs), mean, squares)


def list_slower(now: Mapping[str, Totals], earlier: Sequence[Reported]) -> Iterator[Worse]:
    """Yields the times that are clearly longer than in the `earlier` campaigns, of which the oldest comes first."""
    for system, figures in now.items():
        outages = len(figures.spreads.keys() - {CONVERGENCE})
        for measure, spreads in figures.spreads.items():
            name = f"{system}: {measure}"
            before = _find_baseline(earlier, system, measure, name)
            pairs = [(before[label], each) for label, each in spreads.items() if label in before]
            risk = RISK if measure == CONVERGENCE else RISK / outages
            # The longest outage of a job varies in large steps. So a few jobs prove nothing, however much slower they
            # are.
            has_jobs = measure == CONVERGENCE or _chance_of_order(pairs) <= risk
            if has_jobs and (means := _compare(pairs, risk)):
                subject = f"{measure} in {system}" if len(now) > 1 else measure
                yield Worse(name, _describe(subject, *means))


def _find_baseline(earlier: Sequence[Reported], system: str, measure: str, name: str) -> dict[str, Spread]:
    """Returns the pooled times of the recent campaigns, by configuration.

    Leaves out campaigns that were themselves reported as slower. If all of them were, uses them all, because the slower
    time is now the normal one.
    """
    measured = [each for each in earlier if measure in each.figures.get(system, Totals()).spreads]
    recent = measured[-EARLIER_MAX:]
    usual = [each for each in recent if all(worse.name != name for worse in each.worse)]
    spreads = defaultdict[str, list[Spread]](list)
    for report in usual or recent:
        for label, spread in report.figures[system].spreads[measure].items():
            spreads[label].append(spread)
    return {label: _pool(own) for label, own in spreads.items()}


def _chance_of_order(pairs: Iterable[tuple[Spread, Spread]]) -> float:
    """Returns the chance that the new jobs are the slowest of each configuration, if nothing has changed."""
    return prod(n / (before.jobs + n) for before, now in pairs for n in range(1, now.jobs + 1))


def _compare(pairs: Sequence[tuple[Spread, Spread]], risk: float) -> tuple[float, float] | None:
    """Returns the mean times before and now, if the rise is clear. Each pair has the jobs of one configuration.

    This is a one-sided t-test of the logarithms, in which each configuration has a level of its own (two-way analysis of
    variance without interaction).
    """
    freedom = sum(before.jobs + now.jobs - 1 for before, now in pairs) - 1
    if freedom < 2:
        return None
    weights = [before.jobs * now.jobs / (before.jobs + now.jobs) for before, now in pairs]
    rises = [now.log_mean - before.log_mean for before, now in pairs]
    rise = fmean(rises, weights)
    squares = sum(before.log_squares + now.log_squares for before, now in pairs)
    squares += sum(weight * (each - rise) ** 2 for weight, each in zip(weights, rises, strict=True))
    t = rise / sqrt(max(VARIANCE_MIN, squares / freedom) / sum(weights))
    old, new = (fmean([each.seconds for each in side], weights) for side in zip(*pairs, strict=True))
    matters = new >= max(FACTOR_MIN * old, old + SECONDS_MIN)
    return (old, new) if matters and t > 0 and _chance_of_t(t, freedom) <= risk else None


def _chance_of_t(t: float, freedom: int) -> float:
    """Returns the upper tail of Student's t distribution, by Wallace's approximation (1959).

    >>> round(_chance_of_t(4.604, 4), 3), round(_chance_of_t(2.042, 30), 3)
    (0.005, 0.025)
    """
    z = (8 * freedom + 1) / (8 * freedom + 3) * sqrt(freedom * log(1 + t * t / freedom))
    return NormalDist().cdf(-z)


def _describe(subject: str, old: float, new: float) -> str:
    """
    >>> _describe("convergence", 0.7, 4.1)
    'convergence takes 4.1 s on average, up from 700 ms'
    """
    return f"{subject} takes {format_seconds(new)} on average, up from {format_seconds(old)}"
