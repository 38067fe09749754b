"""Measures the progress of a campaign."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf

from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes.database import Count
from sunder.harness.common import screen


@dataclass
class Progress:
    """What a campaign is doing, from its build to its summary. Times are seconds on the monotonic clock."""

    began: float
    budget_seconds: float | None
    doing: str = "preparing"
    has_ended: bool = False

    def tell(self, doing: str) -> None:
        self.doing = doing

    def count_seconds_left(self) -> float:
        return self.began + (self.budget_seconds or inf) - time.monotonic()

    def describe(self) -> str:
        if self.has_ended:
            return ""
        budget = f" of {screen.duration(self.budget_seconds)}" if self.budget_seconds else ""
        return f"[{screen.duration(time.monotonic() - self.began)}{budget}] {self.doing}"


class Tally:
    """Counts the results of a campaign. `now` is always in seconds on the monotonic clock."""

    def __init__(self, *, total: float, counts: Iterable[Count] = (), now: float) -> None:
        """`total` is the number of jobs, or infinite if only the budget ends the campaign. `counts` has the results so far."""
        self.total = total
        self.counts = Counter[str]()
        for count in counts:
            self.add(count.verdict, count.planted_bug, count.jobs)
        self.began = now, self.counts.total()

    def add(self, verdict: str, planted_bug: str | None, jobs: int = 1) -> None:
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
            if 0 < (seconds := (total - done) / rate) < end - now:
                words.append(f"{screen.duration(seconds)} left")
        for doing, jobs in (("running", running), ("shrinking", shrinking)):
            if jobs:
                more = f" and {len(jobs) - 1} more" if len(jobs) > 1 else ""
                words.append(f"{doing} {jobs[0]}{more}")
        return "; ".join(words)
