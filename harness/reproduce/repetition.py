"""Plays a short schedule in several rounds of one run, so that a failure that depends on chance shows with most seeds.

A short run in lockstep spends most of its time on its start. So further rounds cost much less than further attempts.
"""

from msgspec.structs import replace

from sunder.harness.core.spec.declaration import DAMAGES
from sunder.harness.core.spec.planning import families_in
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import races
from sunder.history.op import MAINTENANCE
from sunder.nemeses import pacing
from sunder.nemeses.fault import FAMILY, Settle
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp

COPIES_MAX = 10

EVENTS_MAX = 400
"""The most operations and faults in all copies together."""

LASTING = (*DAMAGES, "membership")
"""The end of a round may not undo these families. A correct database need not survive them a second time."""


def repeat_in_rounds(schedule: Schedule, copies_max: int) -> Schedule:
    """Returns copies of a schedule, each on new keys and in a round of its own. Returns it unchanged if that is impossible."""
    copies = min(copies_max, EVENTS_MAX // (1 + len(schedule.events)))
    is_undone = families_in(schedule.faults) <= {*FAMILY, MAINTENANCE} - {*LASTING}
    if copies < 2 or not (is_undone and races.can_change_keys(schedule)) or count_copies(schedule) > 1:
        return schedule
    end_ns, last = max(schedule.end, *(each.time for each in schedule.events)), races.ops_step(schedule)
    whole = replace(schedule, faults=(*schedule.faults, TimedFault(end_ns, Settle(), last)))
    ops, faults = list[TimedOp](), list[TimedFault]()
    for turn in range(copies):
        later = _delay(whole, turn * end_ns, turn * (last + 1))
        ops += [races.change_keys(each, turn) for each in later.ops]
        faults += later.faults
    keys = tuple(f"{key}-{turn}" for turn in range(copies) for key in schedule.keys)
    return replace(schedule, ops=tuple(ops), faults=tuple(faults[:-1]), keys=keys, end=copies * end_ns)


def count_copies(schedule: Schedule) -> int:
    """Returns how many copies `repeat_in_rounds` has made, or 1 for any other schedule."""
    steps = [*(each.fault for each in schedule.faults), Settle()]
    ops = [(each.thread, each.f) for each in schedule.ops]
    possible = range(1, 1 + COPIES_MAX) if ops else (1,)
    return max(
        n for n in possible if steps == n * steps[: len(steps) // n] and ops == n * ops[: len(ops) // n]
    )


def count_failed_copies(result: Result, checker: str) -> int:
    """Returns in how many copies a checker has found an anomaly, as far as their keys show it."""
    return len({str(key).rpartition("-")[2] for name, _, key in result.failures if name == checker})


def _delay(schedule: Schedule, by_ns: int, orders: int) -> Schedule:
    def delay(event: pacing.Event) -> dict[str, object]:
        after = tuple(each + orders for each in event.after)
        return {"time": event.time + by_ns, "order": event.order + orders, "after": after}

    return pacing.change_events(schedule, delay)
