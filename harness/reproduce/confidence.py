"""Estimates how often a failure appears, and how certain it is that one build shows it less often than another."""

from math import ceil, comb, log

import msgspec

from sunder.history import plural

CHECKPOINTS = (5, 10, 20, 40, 80, 160)
"""The numbers of attempts after which two rates are compared. Each comparison is another chance of a false positive, so
they share the risk equally (Bonferroni's correction). A comparison may then stop at any of them."""

CERTAINTY_MIN = 0.95

FACTOR_MIN = 1.5
"""One rate exceeds another only if it is at least this many times as high."""

OVERLOOKED = 0.05
"""The accepted chance that all attempts miss a failure."""
ATTEMPTS_NEEDED_MAX = 10


class Rate(msgspec.Struct, frozen=True):
    """The number of attempts (`times`), and how many of them showed the failure (`matched`)."""

    matched: int = 0
    times: int = 0
    void: int = 0
    """How many of the attempts had no verdict."""

    @property
    def interval(self) -> tuple[float, float]:
        """Wilson's 95 % confidence interval (1927) for the failure rate of attempts with a verdict.

        >>> [round(p, 3) for p in Rate(3, 10).interval], [round(p, 3) for p in Rate(0, 10).interval], Rate().interval
        ([0.108, 0.603], [0.0, 0.278], (0.0, 1.0))
        """
        if not (times := self.times - self.void):
            return 0.0, 1.0
        z2, rate = 1.959964**2, self.matched / times
        middle = rate + z2 / (2 * times)
        spread = (z2 * (rate * (1 - rate) / times + z2 / (4 * times**2))) ** 0.5
        scale = 1 + z2 / times
        return max(0.0, (middle - spread) / scale), min(1.0, (middle + spread) / scale)

    def certainty_below(self, other: Rate) -> float:
        """Returns how certain it is that this rate is below the other one: 1 minus the p-value, corrected for all CHECKPOINTS.

        Failures must be rarer, and also verdicts without the failure more frequent. So it does not help a build to
        turn failures into attempts without a verdict.

        >>> round(Rate(0, 5).certainty_below(Rate(5, 5)), 3), Rate(0, 40, void=20).certainty_below(Rate(20, 40))
        (0.976, 0.0)
        """
        chance = max(
            _chance_of_so_few(self.matched, self.times, other.matched, other.times),
            _chance_of_so_few(self.matched + self.void, self.times, other.matched + other.void, other.times),
        )
        return max(0.0, 1 - len(CHECKPOINTS) * chance)

    def is_lower_than(self, other: Rate) -> bool:
        """Whether this failure rate is clearly lower than the other one.

        >>> Rate(0, 20).is_lower_than(Rate(8, 20)), Rate(0, 20).is_lower_than(Rate(5, 20))
        (True, False)
        """
        return self.certainty_below(other) >= CERTAINTY_MIN

    def exceeds(self, other: Rate) -> bool:
        """Whether this rate is at least FACTOR_MIN times the other one, and their confidence intervals do not overlap.

        >>> Rate(19, 20).exceeds(Rate(3, 20)), Rate(8, 20).exceeds(Rate(3, 20)), Rate(20, 20).exceeds(Rate())
        (True, False, False)
        """
        return self.interval[0] > other.interval[1] and self.likely >= FACTOR_MIN * other.likely

    def accounts_for(self, other: Rate) -> bool:
        """Whether this rate is above zero, and at least half of the other one.

        >>> [Rate(3, 10).accounts_for(each) for each in (Rate(6, 10), Rate(7, 10), Rate(0, 10, void=10))]
        [True, False, False]
        """
        judged, other_judged = self.times - self.void, other.times - other.void
        return 0 < 2 * self.matched * other_judged >= other.matched * judged

    @property
    def likely(self) -> float:
        """The estimated failure rate (Laplace's rule of succession)."""
        return (self.matched + 1) / (self.times + 2)

    def __str__(self) -> str:
        """
        >>> str(Rate(3, 10))
        '3 of 10 attempts (rate 11% to 60%)'
        """
        low, high = self.interval
        void = f", {self.void} without a verdict" if self.void else ""
        return f"{self.matched} of {plural.count(self.times, 'attempt')}{void} (rate {low:.0%} to {high:.0%})"


def _chance_of_so_few(hits: int, times: int, other_hits: int, other_times: int) -> float:
    """Fisher's exact test, one-sided: the chance that so few of all hits fall on the first side, if both are alike."""
    total = hits + other_hits
    ways = sum(comb(times, n) * comb(other_times, total - n) for n in range(hits + 1))
    return ways / comb(times + other_times, total)


def attempts_needed(rate: float) -> int:
    """Returns how many attempts are needed to see the failure with a probability of 95 %. Returns at most 10.

    >>> attempts_needed(0.95), attempts_needed(0.5), attempts_needed(0.01)
    (1, 5, 10)
    """
    if rate >= 1 - OVERLOOKED:
        return 1
    wanted = ceil(log(OVERLOOKED) / log(1 - rate)) if rate > 0 else ATTEMPTS_NEEDED_MAX
    return min(wanted, ATTEMPTS_NEEDED_MAX)
