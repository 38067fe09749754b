"""Divides the time of a campaign among its phases.

Each phase gets a share of the remaining time, so the time that one phase does not use goes to the later ones.
"""

import time
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf

from sunder.harness.common import screen
from sunder.harness.common.progress import Board, Row

PREPARE, RECHECK = 0.15, 0.5
"""The largest shares for a trial or the build of a clean clone, and for repeating the runs of open failures."""

BACKLOG = 0.5
"""The largest share that a resumed campaign spends on shrinking left over from the last command.

The same limit then applies to leftover tracing (finding the commit that caused a failure).
"""

SHRINK, TRACE, TRACE_SECONDS_MAX = 0.2, 0.4, 3600.0
"""The shares that the search reserves for shrinking and for testing other commits, if those phases have work."""

FIRST_TRACE = 0.25
"""The share that a first campaign may spend on its preparation and on testing other commits, together.

It is small because the failures of a first campaign may all be old.
"""

BASE_MIN = 0.05
"""The smallest share that the search of a pull request leaves for trying its last failure on the base."""

CLOSE, CLOSE_SECONDS_MAX = 0.04, 60.0
"""The share for judging the last jobs, and for writing the results."""


@dataclass(frozen=True)
class Deadline:
    """A time on the monotonic clock."""

    at: float

    @property
    def seconds_left(self) -> float:
        return self.at - time.monotonic()

    def has_passed(self) -> bool:
        return self.seconds_left <= 0


@dataclass(frozen=True)
class Turn:
    """One cycle of searching, shrinking and tracing.

    The two deadlines apply only if there is something to shrink or to trace.
    """

    last_job: Deadline
    """No job begins after it."""
    search: Deadline
    """Jobs that are still running at this time are stopped."""
    shrink_share: float
    """The part of the remaining time that shrinking gets."""


@dataclass
class Budget:
    """The time from the start of the command to its summary, and what it is spent on."""

    began: float
    seconds: float = inf
    doing: str = "preparing"
    """Empty when the campaign has ended."""
    counts: str = ""
    """How the jobs have ended so far."""
    done_share: float = 0.0
    """The part of the listed jobs that have ended."""
    list_rows: Callable[[], Sequence[Row]] = tuple
    """Returns one progress row for each busy worker."""
    paused_at: float | None = None

    @property
    def end(self) -> Deadline:
        """The time at which all phases end."""
        return Deadline(self.began + self.seconds - min(CLOSE * self.seconds, CLOSE_SECONDS_MAX))

    def take(self, share: float) -> Deadline:
        """Returns the time at which this share of the remaining time will be used up."""
        return Deadline(time.monotonic() + share * self.end.seconds_left) if share else Deadline(0)

    def take_seconds(self, seconds: float) -> Deadline:
        return Deadline(min(self.end.at, time.monotonic() + seconds))

    def allow_tracing(self, *, is_first: bool) -> float:
        """Returns the total number of seconds that may be taken from the search to test other commits.

        Call it when the preparation has ended.
        """
        if is_first:
            return min(self.began + FIRST_TRACE * self.seconds - time.monotonic(), TRACE_SECONDS_MAX)
        return min(TRACE * self.seconds, TRACE_SECONDS_MAX)

    def leave_for_base(self, job_seconds: float) -> Deadline:
        """Returns when the search of a pull request must end.

        That leaves time to build the base commit, and to repeat a job of `job_seconds` on it.
        """
        if self.seconds == inf:
            return self.end
        return Deadline(self.end.at - min(BASE_MIN * self.seconds + job_seconds, TRACE * self.seconds))

    def plan_turn(self, *, shrinks: bool, trace_seconds: float) -> Turn:
        """Divides the remaining time among the search, shrinking (if `shrinks`) and tracing."""
        trace = min(TRACE, max(0, trace_seconds) / max(1, self.end.seconds_left))
        reserve = (shrink := SHRINK if shrinks else 0) + trace
        return Turn(self.take(1 - reserve), self.take(1 - reserve / 2), shrink and shrink / reserve)

    @contextmanager
    def paused(self) -> Generator[None]:
        """Stops the clock for work that a machine does only once, such as building an image."""
        self.paused_at = time.monotonic()
        try:
            yield
        finally:
            self.began += time.monotonic() - self.paused_at
            self.paused_at = None

    def tell(self, doing: str) -> None:
        self.doing = doing

    def make_board(self) -> Board | None:
        """Returns the progress, or None after the end. The bar follows the time or the jobs, whichever is further."""
        spent = (self.paused_at or time.monotonic()) - self.began
        clock = screen.duration(spent) + (
            f" of {screen.duration(self.seconds)}" if self.seconds < inf else ""
        )
        share, texts = max(spent / self.seconds, self.done_share), [*filter(None, (self.doing, self.counts))]
        return Board(clock, share, texts, self.list_rows()) if self.doing else None

    def describe(self) -> str:
        """Returns the progress in one line."""
        return str(self.make_board() or "")
