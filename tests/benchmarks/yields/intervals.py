"""Compares two rates, and says how far chance moves the result. All intervals have 90 %."""

from collections import Counter
from collections.abc import Mapping, Sequence
from math import exp, hypot, inf, lgamma, log, sqrt
from random import Random
from statistics import NormalDist, geometric_mean, stdev
from typing import NamedTuple

TAIL = 0.05
"""The probability on each side of an interval."""

RATE_FLOOR = 0.25
"""Is added to the hits per CPU minute of each tripwire, so that a silent one does not make the yield zero."""

RESAMPLES = 1000

JOBS_MIN = 5
"""With fewer jobs, resampling says too little about their spread."""


class Ratio(NamedTuple):
    value: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.value:.2f} times (90 %: {self.low:.2f} to {self.high:.2f})"


class Sample(NamedTuple):
    """What one job has cost, and how often it has hit each tripwire."""

    cpu_seconds: float
    hits: Mapping[str, int]


def compute_yield(jobs: Sequence[Sample], tripwires: Sequence[str]) -> float:
    """Returns the geometric mean of the tripwires' hits per CPU minute, so that rare ones count as much as frequent ones."""
    minutes, hits = sum(each.cpu_seconds for each in jobs) / 60, sum_hits(jobs)
    return geometric_mean(hits[each] / minutes + RATE_FLOOR for each in tripwires)


def sum_hits(jobs: Sequence[Sample]) -> Counter[str]:
    hits = Counter[str]()
    for job in jobs:
        hits.update(job.hits)
    return hits


def compare_yields(base: Sequence[Sample], head: Sequence[Sample], tripwires: Sequence[str]) -> Ratio:
    """Returns the yield of `head` over that of `base`. Resamples whole jobs, because the hits of one job come in clusters."""
    random = Random(0)

    def estimate_error(jobs: Sequence[Sample]) -> float:
        logs = (log(compute_yield(random.choices(jobs, k=len(jobs)), tripwires)) for _ in range(RESAMPLES))
        return stdev(logs) * sqrt(len(jobs) / (len(jobs) - 1))

    value = compute_yield(head, tripwires) / compute_yield(base, tripwires)
    if (fewest := min(len(base), len(head))) < JOBS_MIN:
        return Ratio(value, 0, inf)
    z = NormalDist().inv_cdf(1 - TAIL)
    t = z + (z**3 + z) / (4 * (fewest - 1))  # approximates Student's quantile
    spread = exp(t * hypot(estimate_error(base), estimate_error(head)))
    return Ratio(value, value / spread, value * spread)


def compare_finds(*, base: int, base_seconds: float, head: int, head_seconds: float) -> Ratio | None:
    """Returns the finds per CPU second of `head` over those of `base`, or None if there is no find.

    Takes the finds as Poisson counts. Given their sum, the share of `head` is then binomial (Clopper and Pearson).
    """
    if not base + head:
        return None
    low, high = _bound_odds(head, base), _divide(1, _bound_odds(base, head))
    return Ratio(*(odds * base_seconds / head_seconds for odds in (_divide(head, base), low, high)))


def _divide(count: float, other: float) -> float:
    return count / other if other else inf


def _bound_odds(wins: int, losses: int) -> float:
    """Returns the odds at which this many wins, or more, have the probability TAIL."""
    if not wins:
        return 0
    total, low, high = wins + losses, 0.0, 1.0
    ways = {k: lgamma(total + 1) - lgamma(k + 1) - lgamma(total - k + 1) for k in range(wins, total + 1)}
    while high - low > 1e-9:
        share = (low + high) / 2
        chance = sum(exp(each + k * log(share) + (total - k) * log(1 - share)) for k, each in ways.items())
        low, high = (share, high) if chance < TAIL else (low, share)
    return low / (1 - low)
