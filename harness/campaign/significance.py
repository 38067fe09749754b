"""Tests whether chance explains the difference between the figures of two groups of jobs.

The tests are one-sided t-tests of logarithms, because a slowdown multiplies a time. Each figure has an `offset`, which
is added first, so that zero has a logarithm, and all values far below the offset count as alike.
"""

from collections.abc import Iterable, Sequence
from math import copysign, log, prod, sqrt
from statistics import NormalDist, fmean, variance
from typing import NamedTuple

from sunder.harness.campaign.records import Spread

VARIANCE_MIN = 0.01
"""The smallest variance that is assumed for the logarithms, even if a few jobs agree by chance.

It corresponds to a deviation of about a tenth of each value.
"""

FREEDOM_MIN = 2
"""With fewer degrees of freedom, nothing is significant."""


class Change(NamedTuple):
    """The means of a figure in two groups of jobs, and the `rise` of its mean logarithm, with the standard error."""

    before: float
    after: float
    rise: float
    error: float
    freedom: int

    def chance_above(self, rise: float = 0) -> float:
        """Returns the chance of measuring at least this change, if the true one is `rise`."""
        return _chance_of_t((self.rise - rise) / self.error, self.freedom)

    def chance_below(self, rise: float = 0) -> float:
        return _chance_of_t((rise - self.rise) / self.error, self.freedom)


def make_spread(values: Sequence[float], offset: float) -> Spread:
    logs = [log(each + offset) for each in values]
    mean = fmean(logs)
    return Spread(len(values), fmean(values), mean, sum((each - mean) ** 2 for each in logs))


def pool(spreads: Sequence[Spread]) -> Spread:
    """Returns the spread of all their jobs."""
    jobs = [each.jobs for each in spreads]
    mean = fmean([each.log_mean for each in spreads], jobs)
    squares = sum(each.log_squares + each.jobs * (each.log_mean - mean) ** 2 for each in spreads)
    return Spread(sum(jobs), fmean([each.mean for each in spreads], jobs), mean, squares)


def compare_groups(groups: Sequence[tuple[Spread, Spread]]) -> Change:
    """Compares independent jobs. Each item has the jobs of one configuration, before and after.

    Each configuration has a level of its own (two-way analysis of variance without interaction).
    """
    freedom = sum(before.jobs + after.jobs - 1 for before, after in groups) - 1
    weights = [before.jobs * after.jobs / (before.jobs + after.jobs) for before, after in groups]
    rises = [after.log_mean - before.log_mean for before, after in groups]
    rise = fmean(rises, weights)
    squares = sum(before.log_squares + after.log_squares for before, after in groups)
    squares += sum(weight * (each - rise) ** 2 for weight, each in zip(weights, rises, strict=True))
    old, new = (fmean([each.mean for each in side], weights) for side in zip(*groups, strict=True))
    return Change(old, new, rise, sqrt(max(VARIANCE_MIN, squares / max(1, freedom)) / sum(weights)), freedom)


def compare_pairs(pairs: Sequence[tuple[float, float]], offset: float) -> Change:
    """Compares the values of the same jobs on two builds. There must be at least two pairs."""
    rises = [log((after + offset) / (before + offset)) for before, after in pairs]
    old, new = map(fmean, zip(*pairs, strict=True))
    return Change(
        old, new, fmean(rises), sqrt(max(VARIANCE_MIN, variance(rises)) / len(pairs)), len(pairs) - 1
    )


def chance_of_order(groups: Iterable[tuple[Spread, Spread]]) -> float:
    """Returns the chance that the new jobs have the highest values of each configuration, if nothing has changed."""
    return prod(n / (before.jobs + n) for before, after in groups for n in range(1, after.jobs + 1))


def _chance_of_t(t: float, freedom: int) -> float:
    """Returns the upper tail of Student's t distribution, by Wallace's approximation (1959).

    >>> round(_chance_of_t(4.604, 4), 3), round(_chance_of_t(2.042, 30), 3), round(_chance_of_t(-2.042, 30), 3)
    (0.005, 0.025, 0.975)
    """
    if freedom < FREEDOM_MIN:
        return 1
    z = (8 * freedom + 1) / (8 * freedom + 3) * sqrt(freedom * log(1 + t * t / freedom))
    return NormalDist().cdf(-copysign(z, t))
