"""Divides the time of a search among its steps, and counts its attempts."""

import math
import time
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, suppress

from sunder.harness.core.spec.world import World
from sunder.harness.judging.resource_limits import TimeIsUp, at_most


class BudgetSpent(Exception):
    """No time is left for another attempt in the current step."""


class Budget:
    """The time of one search. A step is a `with` block of `until` or `within`, and steps may be nested.

    A step ends quietly when `check` finds no time for another attempt. Ctrl-C ends the current step, and leaves no
    time for later ones.
    """

    def __init__(self, end: float) -> None:
        self.end = end
        """The end of the search on the monotonic clock. A campaign drops the results of a search that takes much longer."""
        self.attempts = 0
        self.last_attempt_seconds = 0.0
        self.is_interrupted = False
        self.has_cut_attempt = False
        self._step_end: float = end

    @property
    def step_end(self) -> float:
        """The end of the current step on the monotonic clock."""
        return 0 if self.is_interrupted else self._step_end

    @contextmanager
    def until(self, deadline: float) -> Generator[None]:
        """A step that ends at this time on the monotonic clock, or with the enclosing step."""
        outer = self._step_end
        self._step_end = min(outer, deadline)
        try:
            with suppress(BudgetSpent):
                yield
        except KeyboardInterrupt:
            self.is_interrupted = True
        finally:
            self._step_end = outer

    def within(self, share: float) -> AbstractContextManager[None]:
        """A step that gets this share of the time that is left in the enclosing step."""
        now = time.monotonic()
        return self.until(now + share * (self.step_end - now))

    def check(self, *, is_repeat: bool = False) -> None:
        """Raises BudgetSpent unless there is time for an attempt as long as the last one.

        A candidate's first attempt may overrun its step, but a repeat may not. The first attempt of a search always runs.
        """
        now, limit = time.monotonic(), self.step_end if is_repeat else self.end
        if self.attempts and (now > self.step_end or now + self.last_attempt_seconds > limit):
            raise BudgetSpent

    @contextmanager
    def attempt(self, world: type[World]) -> Generator[None]:
        """Counts the `with` block as an attempt, and measures its time.

        An attempt with real programs may take much longer than the last one. Unless it is the first, it is cut off by
        BudgetSpent once the search is late by the time of a short run.
        """
        self.attempts += 1
        began = time.monotonic()
        is_limited = self.attempts > 1 and not world.simulated and self.end < math.inf
        try:
            with at_most(max(0, self.end - began) + world.attempt_seconds if is_limited else None):
                yield
        except TimeIsUp:
            self.has_cut_attempt = True
            raise BudgetSpent from None
        self.last_attempt_seconds = time.monotonic() - began
