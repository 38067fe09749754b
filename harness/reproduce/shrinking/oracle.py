"""Runs the candidates of a search, and says whether they still show the failure."""

import time
from collections.abc import Callable
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.config.build import build_test
from sunder.harness.config.settings import Settings
from sunder.harness.core import execution
from sunder.harness.core.spec.world import World
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.result import AnomalyKey, Result
from sunder.harness.reproduce import races
from sunder.harness.reproduce.confidence import Rate, attempts_needed
from sunder.harness.reproduce.inputs import Input
from sunder.harness.results import unusual
from sunder.nemeses import pacing
from sunder.nemeses.schedule import Schedule

ATTEMPTS_MIN = 3
"""If attempts can differ, a schedule passes only if it passes this often."""

GONE = "the failure disappears"


class BudgetSpent(Exception):
    """The time allows no further attempt."""


class Failing(msgspec.Struct, frozen=True):
    """A schedule with the seed that has made it fail, and this run."""

    settings: Settings
    schedule: Schedule
    result: Result
    failure: AnomalyKey
    is_abridged: bool = False
    """Whether the run has left something out (`World.abridge`)."""
    has_witness: bool = True
    """False if it has left out so much that it is only a hint."""

    def as_input(self) -> Input:
        return Input(
            name="the smaller run",
            settings=self.settings,
            schedule=self.schedule,
            result=self.result,
            journal=self.result.recorded.journal,
            environment={"scheduled": True},
        )

    def find_proof(self) -> dict[int, str]:
        """Returns the operations that prove the failure by their `order`, each with what the history shows without it."""
        result = self.result
        shown = (a for v in result.checks for a in v.anomalies if (v.checker, a.kind, a.key) == self.failure)
        anomaly = next(shown)
        if not (self.has_witness and anomaly.witness) or anomaly.unproven:
            return {}
        without = dict(zip(anomaly.witness, anomaly.without, strict=False))
        texts = {
            o.index if o.parent is None else o.parent: without.get(o.index) or GONE
            for o in result.history.at(anomaly.witness)
            if o.index not in anomaly.context
        }
        step = races.ops_step(self.schedule)
        return {
            event.order % step: texts[o.index]
            for queue in (pacing.match_schedule(result.schedule, result.history) or {}).values()
            for event, o in queue
            if o.index in texts
        }


@dataclass(eq=False)
class Oracle:
    """Runs schedules in one world. A run counts if it shows the wanted kind of failure, on any key."""

    world: type[World]
    checker: str
    wanted: Failure
    show: Callable[[Callable[[], str]], None]
    until: float
    """The end of the current step on the monotonic clock."""
    abridges: bool = True
    """Whether runs may leave out what the world allows."""
    is_thorough: bool = False
    """Whether the question is what the bug needs, and not what one run needs. Then runs are complete, every world tries
    several seeds, and all kinds of lost data count: a fault may decide only whether a write vanishes or is overwritten."""
    count: int = 0
    instead: str = ""
    """What the last schedule that passed has shown instead of the failure."""
    _rate = Rate(1, 1)
    """The combined failure rate of all schedules that `repeat` has made fail."""
    _last_seconds = 0.0

    def repeat(self, settings: Settings, schedule: Schedule, doing: str) -> Failing | None:
        """Runs a schedule until it fails. The rarer the failure, the more attempts must pass for the answer None.

        Raises BudgetSpent if the time is over before that.
        """
        times = max(ATTEMPTS_MIN, attempts_needed(self._rate.likely))
        if not self.is_thorough:
            times = min(times, self.world.attempts_max)
        for missed in range(times):
            self.check_time(self._last_seconds if missed else 0)
            if failing := self.once(settings, schedule, doing, missed):
                self._rate = Rate(self._rate.matched + 1, self._rate.times + missed + 1)
                return failing
        if times > 1:
            self.instead += f" (0 of {times})"
        return None

    def check_time(self, needed_seconds: float = 0) -> None:
        """Raises BudgetSpent if an attempt of this length would end too late. The very first one is always allowed."""
        if self.count and time.monotonic() + needed_seconds > self.until:
            raise BudgetSpent

    def once(self, settings: Settings, schedule: Schedule, doing: str, number: int = 0) -> Failing | None:
        """Makes the attempt with this number. `doing` is for the progress line."""
        self.count += 1
        self.show(lambda: f"attempt {self.count}: {doing}")
        played = races.multiply(self.world.repeat(schedule, number), self.world)
        complete = test = build_test(settings, played)
        if self.abridges and not self.is_thorough:
            test = test.world.abridge(test, self.checker)
        began = time.monotonic()
        result = execution.run(test)
        self._last_seconds = time.monotonic() - began
        if (failure := self._find_failure(result)) is None:
            self.instead = _describe(result)
            return None
        seeded = replace(schedule, seed=played.seed)
        return Failing(settings, seeded, result, failure, test is not complete, test.observes)

    def _find_failure(self, result: Result) -> AnomalyKey | None:
        wanted = self.wanted
        shown = [(v.checker, a) for v in result.checks if v.fails for a in v.anomalies]
        found = [((name, a.kind, a.key), Failure.of(wanted.system, name, a)) for name, a in shown]
        same = [key for key, each in found if each.fingerprint == wanted.fingerprint]
        if self.is_thorough:
            same += [key for key, each in found if key[0] == self.checker and each.symptom == wanted.symptom]
        has_marks = same and wanted.is_among(unusual.add_marks([wanted], result.recorded.logs, wanted.marks))
        return same[0] if has_marks else None


def _describe(result: Result) -> str:
    """Says what a run without the wanted failure shows."""
    if any(v.valid is Valid.HARNESS_ERROR for v in result.checks):
        return "the harness fails"
    kinds = sorted({kind for _, kind, _ in result.failures})
    return f"it fails in another way: {', '.join(kinds)}" if kinds else GONE
