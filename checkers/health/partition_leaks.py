"""Finds data that crossed a partition. Such a partition may block heartbeats, but not the path that the data takes."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator

from sunder.history.history import History, Operation
from sunder.timeline.formation import connections_of


def find(
    history: History, blocked: Collection[tuple[str, str]], first: int, last: int
) -> tuple[Operation, Operation] | None:
    """Returns a write and a read of its value, both between the events `first` and `last`, whose nodes no open links connect.

    Returns None unless each client has talked only to its own node, because other drivers choose their nodes themselves.
    """
    if not connections_of(history).direct:
        return None
    begin, end = (bisect_left(history.client, index, key=lambda op: op.index) for index in (first, last))
    nodes, counts = history.header.nodes, history.once(_count_writes)
    reached = {node: _reached(node, nodes, {*blocked}) for node in nodes}
    writes: dict[str, Operation] = {}
    for op in history.client[begin:end]:
        if op.node not in nodes:
            continue
        for value in _read(op) if op.type == "ok" and op.end < last else ():
            if (write := writes.get(value)) and op.node not in reached[str(write.node)]:
                return write, op
        writes |= {value: op for value in _written(op) if counts[value] == 1}
    return None


def _reached(start: str, nodes: tuple[str, ...], blocked: set[tuple[str, str]]) -> list[str]:
    found = [start]
    for node in found:
        found += [other for other in nodes if other not in found and (node, other) not in blocked]
    return found


def _count_writes(history: History) -> Counter[str]:
    return Counter(value for op in history.client for value in _written(op))


def _written(op: Operation) -> Iterator[str]:
    """Yields the values that an operation writes, each with its key."""
    match op.f, op.invoke.value:
        case ("cas", [_, value]) | ("put" | "enqueue", value):
            yield repr((op.key, value))
        case "txn", [*steps]:
            for step in steps:
                match step:
                    case ["w" | "append", key, value]:
                        yield repr((key, value))
                    case _:
                        pass
        case _:
            pass


def _read(op: Operation) -> Iterator[str]:
    """Yields the values that an operation has read, each with its key."""
    match op.f, op.value:
        case "get", [*values]:
            yield from (repr((op.key, value)) for value in values)
        case "dequeue", value:
            yield repr((op.key, value))
        case "txn", [*steps]:
            for step in steps:
                match step:
                    case ["r", key, [*_, value]] | ["r", key, value]:
                        yield repr((key, value))
                    case _:
                        pass
        case _:
            pass
