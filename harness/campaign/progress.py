"""Measures the progress of a campaign."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from math import inf

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes.database import Count
from sunder.harness.common import screen


class Tally:
    """Counts the results of a campaign. `now` is always in seconds on the monotonic clock."""

    def __init__(self, *, total: float, counts: Iterable[Count] = (), now: float) -> None:
        """`total` is the number of jobs, or infinite if only the budget ends the campaign. `counts` has the results so far."""
        self.total = total
        self.counts = Counter[str]()
        for count in counts:
            self.add(count.verdict, count.planted_bug, count.jobs)
        self.began = now, self.counts.total()

    def add(self, verdict: Valid, planted_bug: str | None, jobs: int = 1) -> None:
        self.counts[str(verdict) if planted_bug is None else "with a planted bug"] += jobs

    def describe(
        self, running: Sequence[Job], now: float, end: float = inf, *, shrinking: Sequence[Job] = ()
    ) -> str:
        """Returns the progress as one line of text.

        `running` has the running jobs, and `shrinking` those whose failures are being shrunk, the oldest first. `end` is
        the time at which the budget is spent.
        """
        done, (since, before) = self.counts.total(), self.began
        total = max(
            self.total, done
        )  # a resumed campaign may have results of jobs that the campaign file no longer lists
        words = [f"{done:,} of {total:,} jobs" if total < inf else f"{done:,} done"]
        if done:
            words.append(", ".join(f"{count:,} {what}" for what, count in self.counts.items()))
        # Leave out jobs that ran before this command began.
        if done > before and now > since:
            rate = (done - before) / (now - since)
            words.append(f"{rate:.1f} a second" if rate >= 1 else f"{rate * 60:.1f} a minute")
            if done < total:
                words.append(f"{screen.duration(max(0.0, min((total - done) / rate, end - now)))} left")
        elif end < inf:
            words.append(f"{screen.duration(max(0.0, end - now))} left")
        for doing, jobs in (("running", running), ("shrinking", shrinking)):
            if jobs:
                more = f" and {len(jobs) - 1} more" if len(jobs) > 1 else ""
                words.append(f"{doing} {jobs[0].label} seed {jobs[0].settings.seed}{more}")
        return "; ".join(words)
