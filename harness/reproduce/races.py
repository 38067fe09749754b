"""Repeats a short schedule many times in one run, because a race on real nodes rarely appears at the first attempt."""

from itertools import pairwise

from msgspec.structs import replace

from sunder.harness.core.client.driver import with_suffix
from sunder.harness.core.spec.world import World
from sunder.nemeses.schedule import Schedule, TimedOp
from sunder.workloads import find_workload

OPERATIONS_MAX = 1_000
"""The maximum number of requests in all copies together."""

GAP_NS = 2_000_000
"""The pause between two copies. If the nodes answer more slowly than planned, the copies overlap."""

PAUSE_NS_MAX = 20_000_000
"""The maximum pause between two operations. Longer pauses are shortened. This does no harm, because only the order and
the overlap of operations matter in a schedule without faults.
"""


def multiply(schedule: Schedule, world: type[World]) -> Schedule:
    """Returns the schedule with its operations repeated many times.

    Each copy uses new keys. The clients swap roles after each copy, so that the same operations reach other nodes. If
    an operation must come after some earlier ones, it starts as soon as these have ended, because most races need this
    timing.

    Returns the schedule unchanged if it has faults, if its workload cannot use other keys, or if this world produces
    the same history every time.
    """
    ops = sorted(schedule.ops, key=lambda o: (o.time, o.order))
    workload = find_workload(schedule.workload)
    if world.deterministic or schedule.faults or not _can_change_keys(schedule):
        return schedule
    copies = OPERATIONS_MAX // workload.calls_per_operation // len(ops)
    if copies < 2:
        return schedule
    times = [0]
    for earlier, later in pairwise(ops):
        times.append(times[-1] + (0 if later.after else min(later.time - earlier.time, PAUSE_NS_MAX)))
    length_ns, step = times[-1] + GAP_NS, ops_step(schedule)

    def move_operation(op: TimedOp, time: int, turn: int) -> TimedOp:
        return replace(
            _change_keys(op, turn),
            time=time + turn * length_ns,
            thread=(op.thread + turn) % schedule.concurrency,
            order=op.order + turn * step,
            after=tuple(order + turn * step for order in op.after),
        )

    timed = [*zip(ops, times, strict=True)]
    moved = tuple(move_operation(op, time, turn) for turn in range(copies) for op, time in timed)
    keys = tuple(f"{key}-{turn}" for turn in range(copies) for key in schedule.keys)
    return replace(schedule, ops=moved, keys=keys, end=0)


def _can_change_keys(schedule: Schedule) -> bool:
    """Whether a schedule has operations, and they would do the same on other keys."""
    have_keys = all(o.key is not None or o.f == "txn" for o in schedule.ops)
    return bool(schedule.ops) and have_keys and find_workload(schedule.workload).empty_at_first


def _change_keys(op: TimedOp, turn: int) -> TimedOp:
    """Moves an operation to the keys of the copy with this number."""
    if op.key is None:
        return replace(op, value=with_suffix("txn", (op.value,), f"-{turn}")[0])
    return replace(op, key=f"{op.key}-{turn}")


def ops_step(schedule: Schedule) -> int:
    """Returns the difference between the `order` of an operation and that of its next copy."""
    return 1 + max((event.order for event in schedule.events), default=0)
