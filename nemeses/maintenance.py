"""Plans the maintenance of a database, such as compactions, and aims faults at it (docs/guides/maintenance.md)."""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import filterfalse

from msgspec.structs import replace

from sunder.history.generator import SECOND
from sunder.history.op import MAINTENANCE
from sunder.nemeses.custom import Custom
from sunder.nemeses.draw import Draw, between, log_uniform, shuffle_items
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import FAMILY, Action, Disruption, Settle, keeps_away
from sunder.nemeses.harm import Harm
from sunder.nemeses.schedule import SERIES_MAX, TimedFault
from sunder.nemeses.target import FOLLOWER, LAST, LEADER, group_of, list_victims, nodes_in

LEAD_NS = (1_000_000, 200_000_000)
"""The limits for the time from an operation to the fault that is aimed at it."""

FIRST_INJECTION = 1_000_000
"""Operations in the background are numbered from here, so that they share no number with an injection."""


def make_operation(name: str, node: str, *, awaited: bool = False, repeated: bool = False) -> Custom:
    """Returns the request to begin an operation on a node.

    If it is `awaited`, later faults wait until it has ended. If it is `repeated`, it runs until the next fault has been injected.
    """
    values = (("operation", name), ("awaited", awaited), *([("repeated", True)] if repeated else []))
    return Custom((node,), MAINTENANCE, values, instant=True)


def choose_operations(operations: Mapping[str, str], draw: Draw) -> dict[str, str]:
    """Leaves out about a quarter of the operations, because one of them may hide the bugs of another. Keeps at least two."""
    order = shuffle_items(tuple(operations), draw, "maintenance-kept")
    kept = {*order[:2], *(name for name in order if draw("maintenance-left-out", name) % 3)}
    return {name: target for name, target in operations.items() if name in kept}


def add_maintenance(
    planned: Sequence[TimedFault],
    operations: Mapping[str, str],
    nodes: tuple[str, ...],
    window_ns: tuple[int, int],
    draw: Draw,
    unit_ns: int = SECOND,
) -> list[TimedFault]:
    """Returns a plan with maintenance in the background, and just before half of the faults that stop a process or a thread.

    Also adds an operation before each step that waits for an acknowledged write. The operation then waits for the
    write, and the step follows it.

    `operations` maps each name to its target, such as `leader`, or to "" if the operation can run on any node. The time
    between two operations in the background is a quarter to twice `unit_ns`.
    """
    calm = _find_failover_tests(planned)

    def is_calm(step: TimedFault) -> bool:
        return any(begin_ns <= step.time <= end_ns for begin_ns, end_ns in calm)

    events = [*filterfalse(is_calm, _in_background(planned, operations, nodes, window_ns, draw, unit_ns))]
    earlier_ns = window_ns[0]
    for event in planned:
        # The nodes of a step that awaits a message are not known before it.
        stops = isinstance(event.fault, Disruption) and (
            _halts(event.fault) or isinstance(event.fault, AtFailpoint)
        )
        is_aimed = (
            stops and not (event.awaits_messages or is_calm(event)) and draw("aimed", event.order) % 2 == 1
        )
        if is_aimed or event.awaits_write_ns:
            operation, step = _precede(event, operations, earlier_ns, draw, is_aimed=is_aimed)
            # The operation has waited for a write. If none came, the step must not wait as long again.
            events += [operation, replace(step, awaits_write_ns=min(step.awaits_write_ns, unit_ns))]
        else:
            events.append(event)
        earlier_ns = event.time + 1
    return sorted(events, key=lambda each: (each.time, each.order))


def _halts(step: Action) -> bool:
    """Whether a step is a fault that keeps processes from running, or the heal of one."""
    return keeps_away(step) and bool(FAMILY[step.family].harm & (Harm.DOWN | Harm.FROZEN))


def _find_failover_tests(planned: Sequence[TimedFault]) -> list[tuple[int, int]]:
    """Returns the periods before failover tests. Each runs from the end of a round to a fault whose next step waits for a write.

    No background operation begins in these periods, because a node that is still busy with one could delay the
    failover.
    """
    steps = [TimedFault(0, Settle()), *planned]
    return [
        (before.time, fault.time)
        for before, fault, after in zip(steps, steps[1:], steps[2:], strict=False)
        if isinstance(before.fault, Settle) and after.awaits_write_ns
    ]


def _in_background(
    planned: Sequence[TimedFault],
    operations: Mapping[str, str],
    nodes: tuple[str, ...],
    window_ns: tuple[int, int],
    draw: Draw,
    unit_ns: int,
) -> Iterator[TimedFault]:
    """Yields operations at random times, on nodes that run. Each of them runs once before any runs again."""
    at_ns, number, later, down = window_ns[0], 0, deque(planned), set[str]()
    while (at_ns := at_ns + between(unit_ns // 4, 2 * unit_ns, draw, "maintenance-gap", at_ns)) < window_ns[
        1
    ]:
        while later and later[0].time <= at_ns:
            if _halts(fault := later.popleft().fault):
                down = (
                    down | {*nodes_in(fault)} if isinstance(fault, Disruption) else down - {*nodes_in(fault)}
                )
        if 2 * len(down) >= len(nodes):  # an administrator would first bring the nodes back
            continue
        turn, place = divmod(number, len(operations))
        name = shuffle_items(tuple(operations), draw, "maintenance-order", turn)[place]
        running = tuple(node for node in nodes if node not in down)
        node = operations[name] or shuffle_items(running, draw, "maintenance-node", number)[0]
        yield TimedFault(at_ns, make_operation(name, node), SERIES_MAX * (FIRST_INJECTION + number))
        number += 1


def _precede(
    event: TimedFault, operations: Mapping[str, str], earliest_ns: int, draw: Draw, *, is_aimed: bool
) -> tuple[TimedFault, TimedFault]:
    """Returns a maintenance operation, and the step `event` that is injected during the operation or right after it.

    If `is_aimed`, the operation runs on a node that the step will hit. A fault at a failpoint must then first learn the
    operation's failpoints, and then hit one of them. So in that case the operation repeats.
    """
    name = shuffle_items(tuple(operations), draw, "aimed-operation", event.order)[0]
    nodes = tuple(list_victims(event.fault)) if is_aimed else (LAST,)
    node = operations[name] or shuffle_items(nodes, draw, "aimed-node", event.order)[0]
    if group := group_of(node):
        node = LEADER if "with" in group else FOLLOWER
    lead_ns = log_uniform(*LEAD_NS, draw, "aimed-lead", event.order)
    repeated = is_aimed and isinstance(event.fault, AtFailpoint)
    awaited = not repeated and bool(draw("aimed-after", event.order) % 2)
    operation = TimedFault(
        min(max(earliest_ns, event.time - lead_ns), event.time - 1),
        make_operation(name, node, awaited=awaited, repeated=repeated),
        event.order + SERIES_MAX // 2,  # it belongs to the same injection
        awaits_write_ns=event.awaits_write_ns,
    )
    return operation, replace(event, fault=replace(event.fault, during=name)) if repeated else event
