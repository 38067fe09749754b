"""Keeps the order of events when a schedule from the simulator runs on real nodes, which are slower.

In the simulator a fault takes effect immediately and a request takes a millisecond. Real nodes need a tenth of a second to be
partitioned and half a second to start. So a put that ran during a partition in the simulator could run before
the partition on real nodes. To prevent this, `order_schedule` makes each event wait for the events that had completed before
it in the recorded run.
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import pairwise
from math import ceil, inf
from typing import Any

import msgspec

from sunder.history.generator import NEMESIS_THREAD
from sunder.history.history import History, Operation
from sunder.history.op import NEMESIS
from sunder.nemeses.failpoint import WAIT_NS_MAX, AtFailpoint
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp, select_scheduled_operations

Event = TimedOp | TimedFault
Matched = dict[int, list[tuple[Event, Operation]]]
"""Maps each thread to its scheduled events. Each event is paired with its operation in the history."""


def order_schedule(schedule: Schedule, history: History) -> Schedule:
    """Makes the events of a schedule wait for one another, so that they keep their order from `history`.

    A fault waits for all events that had completed before it began. Later events wait for the fault, unless it is a
    fault at a failpoint. A client operation also waits for earlier operations on the same key. If `history` does not belong
    to this schedule, nothing changes.
    """
    matching = match_schedule(schedule, history)
    return schedule if matching is None else order_events(schedule, matching)


def order_events(schedule: Schedule, matching: Matched) -> Schedule:
    """Like `order_schedule`, for events that are already paired with their operations."""
    after = {id(event): tuple(sorted(orders)) for event, orders in _predecessors(matching)}
    return loosen(change_events(schedule, lambda event: {"after": after[id(event)]}))


def loosen(schedule: Schedule) -> Schedule:
    """Removes the parts of a schedule that are valid only with the exact timing of the original run."""

    def loosen_step(step: TimedFault) -> TimedFault:
        if isinstance(fault := step.fault, AtFailpoint) and step.lookahead:
            fault = msgspec.structs.replace(
                fault, delay_ns=0, wait_ns=min(fault.delay_ns + fault.wait_ns, WAIT_NS_MAX)
            )
        return msgspec.structs.replace(step, fault=fault, lookahead=None)

    faults = tuple(map(loosen_step, schedule.faults))
    return msgspec.structs.replace(schedule, faults=faults, leader_questions=(), fails_fast=False, pins=None)


def match_schedule(schedule: Schedule, history: History) -> Matched | None:
    """Pairs each event of the schedule with its operation in the history.

    Returns None if the history does not belong to this schedule.
    """
    threads, found = schedule.threads(), _list_played(schedule, history)
    if any(len(queue) != len(found[thread]) for thread, queue in threads.items()):
        return None
    return {thread: list(zip(queue, found[thread], strict=True)) for thread, queue in threads.items()}


def list_unplayed(schedule: Schedule, history: History) -> list[Event]:
    """Returns the events that a run of the schedule has not begun."""
    found = _list_played(schedule, history)
    return [event for thread, queue in schedule.threads().items() for event in queue[len(found[thread]) :]]


def _list_played(schedule: Schedule, history: History) -> dict[int, list[Operation]]:
    found: dict[int, list[Operation]] = {each: [] for each in range(NEMESIS_THREAD, schedule.concurrency)}
    for o in select_scheduled_operations(history):
        thread = o.process % schedule.concurrency if isinstance(o.process, int) else NEMESIS_THREAD
        found[thread].append(o)
    return found


def reconnect_events(part: Schedule, whole: Schedule) -> Schedule:
    """Repairs the field `after` in a schedule from which events were removed.

    If event A waited for event B, and B was removed, A now waits for the last remaining event before B on B's thread.
    """
    if not any(event.after for event in part.events):
        return part
    remaining = {event.order for event in part.events}
    replacement: dict[int, int] = {}
    for queue in whole.threads().values():
        last: int | None = None
        for event in queue:
            last = event.order if event.order in remaining else last
            if last is not None:
                replacement[event.order] = last

    def after(event: Event) -> dict[str, Any]:
        return {"after": tuple(dict.fromkeys(replacement[o] for o in event.after if o in replacement))}

    return change_events(part, after)


def change_events(schedule: Schedule, changes: Callable[[Event], dict[str, Any]]) -> Schedule:
    """Changes all events of a schedule. `changes` returns the new values of an event's fields."""
    replace = msgspec.structs.replace
    return replace(
        schedule,
        ops=tuple(replace(o, **changes(o)) for o in schedule.ops),
        faults=tuple(replace(f, **changes(f)) for f in schedule.faults),
    )


def change_gaps(schedule: Schedule, change: Callable[[int, int], float]) -> Schedule:
    """Changes the gap before each event. `change` gets the time of the event and this gap, in nanoseconds."""
    times = {0: 0}
    for before_ns, at_ns in pairwise(sorted({0, *(event.time for event in schedule.events)})):
        times[at_ns] = times[before_ns] + ceil(change(at_ns, at_ns - before_ns))
    moved, last_ns = change_events(loosen(schedule), lambda event: {"time": times[event.time]}), max(times)
    return msgspec.structs.replace(moved, end=max(0, schedule.end + times[last_ns] - last_ns))


def _predecessors(matching: Matched) -> Iterator[tuple[Event, list[int]]]:
    """Yields each event, and the `order` of every event that it must wait for.

    These are the last events that the other threads had completed before it.
    """
    events = [(o, event, thread) for thread, queue in matching.items() for event, o in queue]
    completions = deque(
        sorted(((_completion(o), o, event, thread) for o, event, thread in events), key=lambda each: each[0])
    )
    completed: defaultdict[Any, list[tuple[int, int]]] = defaultdict(list)
    for o, event, thread in sorted(events, key=lambda each: each[0].index):
        while completions and completions[0][0] < (o.invoke.time, o.index):
            _, earlier, before, other = completions.popleft()
            if isinstance(before, TimedFault) and isinstance(before.fault, AtFailpoint):
                # Nothing waits for this fault, because a node reaches most failpoints only while clients keep sending.
                continue
            completed[other].append((before.time, before.order))
            completed[other, earlier.key].append((before.time, before.order))
        orders: list[int] = []
        for other in matching.keys() - {thread}:
            queue = completed[other if NEMESIS_THREAD in (thread, other) else (other, o.key)]
            if place := bisect_left(queue, (event.time, event.order)):
                orders.append(queue[place - 1][1])
        yield event, orders


def _completion(o: Operation) -> tuple[float, int]:
    """Returns the time and the index at which an operation completed.

    A fault counts as completed as soon as it takes effect, although its evidence is recorded later.
    """
    if o.complete is None:
        return inf, 0
    is_fault = o.process == NEMESIS and o.type == "ok" and not o.invoke.meta.get("heal")
    match o.complete.value:
        case {"injected_ns": int(at_ns)} if is_fault:
            return at_ns, o.index
        case _:
            return o.complete.time, o.complete.index
