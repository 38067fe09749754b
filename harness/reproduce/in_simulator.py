"""Shrinks a failure in the simulator, where the same schedule always fails in the same way.

A complete run sends many requests that only record the state of the nodes. To save time, smaller schedules run without
these requests if possible. At the end, the result is confirmed in a complete run.
"""

import time
from collections.abc import Iterable, Sequence

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.common import screen
from sunder.harness.config.build import run_settings
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Failure, Result
from sunder.harness.reproduce.inputs import Input
from sunder.harness.reproduce.reseeding import variant
from sunder.harness.reproduce.shrinking import Judged, Minimiser, Shrunk, guesses
from sunder.nemeses.schedule import Schedule

VARIANTS_MAX = 8
"""The maximum number of times that the simulator tries the schedule of a run that failed on real nodes. Each attempt
uses different message delays.
"""

SHORT_RECOVERY_SECONDS = 5.0
"""How long the fast tests wait for the store to recover."""

GONE = "the failure disappears"


class CandidateTest(msgspec.Struct, frozen=True):
    """How to run smaller schedules, and which failure they must show.

    If `lean` is True, the runs leave out requests that only record the state of the nodes.
    """

    settings: Settings
    wanted: Failure
    lean: bool

    def judge(self, candidate: Schedule) -> Judged:
        result = run_settings(self.settings, candidate, lean=self.lean)
        return Judged(same=self.wanted in result.failures, message=difference(result, self.wanted))


def tests_of(settings: Settings, wanted: Failure) -> tuple[CandidateTest, CandidateTest]:
    """Returns a fast test and a complete one. The complete test records everything, and waits for the full recovery time."""
    settings = msgspec.structs.replace(settings, checkers=(wanted[0],))
    recovery_seconds = min(SHORT_RECOVERY_SECONDS, settings.recovery_time_seconds)
    short = msgspec.structs.replace(settings, recovery_time_seconds=recovery_seconds)
    return CandidateTest(short, wanted, lean=True), CandidateTest(settings, wanted, lean=False)


def difference(result: Result, wanted: Failure) -> str:
    """Says how an result differs from the failure that it should show, such as `another key fails`."""
    if any(v.valid is Valid.HARNESS_ERROR for v in result.checks):
        return "the harness fails"
    kinds = sorted({kind for _, kind, _ in result.failures})
    if wanted[1] in kinds:
        return "another key fails"
    return f"it fails in another way: {', '.join(kinds)}" if kinds else GONE


def shrink(source: Input, settings: Settings, wanted: Sequence[Failure], budget_s: float) -> Shrunk:
    """Shrinks the schedule of a run. The result shows a failure of the same kind as one in `wanted`.

    After an interrupt, returns the smallest schedule so far.
    """
    until = time.monotonic() + budget_s
    message = ""
    for number in range(VARIANTS_MAX if source.settings.world != settings.world else 1):
        schedule = variant(source.schedule, settings.world, number)
        first = run_settings(settings, schedule)
        message = first.message
        failure = _most_similar(first.failures, wanted)
        if failure is not None and (shrunk := _smallest(source, settings, schedule, failure, until)):
            return shrunk
    return Shrunk(schedule=source.schedule, attempts=0, why=message)


def _smallest(
    source: Input, settings: Settings, schedule: Schedule, failure: Failure, until: float
) -> Shrunk | None:
    """Shrinks a schedule with the fastest test that shows the failure. Returns None if no test shows it."""
    executions = 0
    for test in tests_of(settings, failure):
        if not test.judge(schedule).same:
            continue
        if source.settings.world != settings.world and not executions:
            screen.note(f"the simulator shows {'/'.join(failure[:2])} too, so sunder shrinks the run there")
        with screen.line() as show:

            def tell(minimiser: Minimiser, step: str) -> None:
                left = f"{len(minimiser.best.events)} of {len(schedule.events)} operations and faults left"
                show(lambda: f"{left} after {minimiser.attempts} executions; removed {step}")

            shrunk = Minimiser(
                schedule,
                test.judge,
                keys=[key]
                if isinstance(key := failure[2], str) and any(o.key == key for o in schedule.ops)
                else [],
                guesses=guesses(schedule, source.anomaly(failure)),
                until=until,
                tell=tell,
            ).run()
        last = run_settings(settings, shrunk.schedule)
        executions += shrunk.attempts + 1
        fails = failure in last.failures
        if fails or shrunk.interrupted:
            result = last if fails else None
            return msgspec.structs.replace(shrunk, attempts=executions, failure=failure, result=result)
        # The smallest schedule does not fail in a complete run. So shrink again, with complete runs only.
    return None


def _most_similar(shown: Iterable[Failure], wanted: Sequence[Failure]) -> Failure | None:
    """Returns the failure that is most similar to the first one in `wanted`. Returns None if no failure is of the same
    kind.

    Accepts an anomaly on another key, because in another world, the same faults may affect another key.
    """
    kinds = [failure[:2] for failure in wanted]
    order = {failure: place for place, failure in enumerate(wanted)}
    alike = [failure for failure in shown if failure[:2] in kinds]
    return min(alike, key=lambda f: (kinds.index(f[:2]), order.get(f, len(order)), str(f)), default=None)
