"""Converts a schedule between the full time for a recovery and a short one.

A hang is proved by a wait, and a schedule contains this wait as a long pause between two faults or heals. Time is cut
out of such a pause, or put back, shortly after it begins. So the first and the last requests of the wait keep their timing.
"""

from itertools import pairwise

from msgspec.structs import replace

from sunder.harness.core.spec.test import Test
from sunder.harness.reproduce.shrinking import edits
from sunder.history.history import History
from sunder.nemeses import pacing
from sunder.nemeses.schedule import Schedule


def has_waited(test: Test, history: History) -> bool:
    """Whether a run has had no fault or heal for a whole recovery timeout, and a short wait would save most of that."""
    times = [0, *(op.invoke.time for op in history.nemesis), history.last_ns]
    longest_ns = max(later - earlier for earlier, later in pairwise(times))
    return 2 * test.short_wait_ns < test.recovery_ns <= longest_ns


def shorten(schedule: Schedule, test: Test) -> Schedule:
    """Returns the schedule for a run with short waits. The operations in the middle of each wait are gone."""
    saved_ns = test.recovery_ns - test.short_wait_ns
    for cut_ns in _list_cuts(schedule, test, test.recovery_ns):
        inside = [each for each in schedule.ops if cut_ns < each.time <= cut_ns + saved_ns]
        schedule = _move(edits.without(schedule, inside), cut_ns, -saved_ns)
    return schedule


def lengthen(schedule: Schedule, test: Test) -> Schedule:
    """Extends each pause that is longer than a short wait, so that it is longer than the full wait."""
    for cut_ns in _list_cuts(schedule, test, test.short_wait_ns):
        schedule = _move(schedule, cut_ns, test.recovery_ns - test.short_wait_ns)
    return schedule


def _list_cuts(schedule: Schedule, test: Test, wait_ns: int) -> list[int]:
    """Returns a time in each pause after a fault or heal that is longer than this wait, the latest first."""
    times = sorted({*(each.time for each in schedule.faults), schedule.length_ns})
    begins = [earlier for earlier, later in pairwise(times) if later - earlier >= wait_ns]
    return [begin_ns + test.short_wait_ns // 2 for begin_ns in reversed(begins)]


def _move(schedule: Schedule, after_ns: int, by_ns: int) -> Schedule:
    """Moves everything that comes after a time."""

    def move(ns: int) -> int:
        return ns if ns <= after_ns else max(after_ns, ns + by_ns)

    moved = pacing.change_events(schedule, lambda event: {"time": move(event.time)})
    questions = tuple(dict.fromkeys(map(move, schedule.leader_questions)))
    return replace(moved, end=move(schedule.end), leader_questions=questions)
