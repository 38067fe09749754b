"""Measures the progress of a night."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from math import inf

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.cells import Cell
from sunder.harness.campaign.outcomes.database import Count
from sunder.harness.common import screen


class Tally:
    """Counts the results of a night. `now` is always in seconds on the monotonic clock."""

    def __init__(self, *, total: int, counts: Iterable[Count] = (), now: float) -> None:
        """`total` is the number of cells, and `counts` has the results so far."""
        self.total = total
        self.counts = Counter[str]()
        for count in counts:
            self.add(count.verdict, count.mutant, count.cells)
        self.began = now, self.counts.total()

    def add(self, verdict: Valid, mutant: str | None, cells: int = 1) -> None:
        self.counts[str(verdict) if mutant is None else "with a planted bug"] += cells

    def describe(
        self, running: Sequence[Cell], now: float, end: float = inf, *, shrinking: Sequence[Cell] = ()
    ) -> str:
        """Returns the progress as one line of text.

        `running` has the running cells, and `shrinking` those whose failures are being shrunk, the oldest first. `end` is
        the time at which the budget is spent.
        """
        done, (since, before) = self.counts.total(), self.began
        total = max(
            self.total, done
        )  # a resumed night may have results of cells that the campaign file no longer lists
        words = [f"{done:,} of {total:,} cells"]
        if done:
            words.append(", ".join(f"{count:,} {what}" for what, count in self.counts.items()))
        # Leave out cells that ran before this command began.
        if done > before and now > since:
            rate = (done - before) / (now - since)
            words.append(f"{rate:.1f} a second" if rate >= 1 else f"{rate * 60:.1f} a minute")
            if done < total:
                words.append(f"{screen.duration(max(0.0, min((total - done) / rate, end - now)))} left")
        for doing, cells in (("running", running), ("shrinking", shrinking)):
            if cells:
                more = f" and {len(cells) - 1} more" if len(cells) > 1 else ""
                words.append(f"{doing} {cells[0].label} seed {cells[0].settings.seed}{more}")
        return "; ".join(words)
