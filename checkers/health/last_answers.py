"""Finds each node's last answered request and its first unanswered one. They are the context of a hang or an outage."""

from collections.abc import Callable, Iterable

from sunder.checkers.health.errors import is_answer
from sunder.checkers.verdict import Step
from sunder.history.history import History, Operation


def is_served(op: Operation) -> bool:
    return op.type == "ok" or is_answer(op)


def list_last_answers(
    history: History,
    operations: Iterable[Operation],
    end_ns: int,
    is_answered: Callable[[Operation], bool] = is_served,
    verb: str = "served",
) -> list[Step]:
    """Returns the last operation that each node answered before `end_ns`, followed by each node's first unanswered one after it.

    Leaves out the nodes that have no such unanswered operation.

    Returns nothing for an excerpt, because it may lack these operations.
    """
    if history.is_excerpt:
        return []
    begun = [op for op in operations if op.node and op.parent is None and op.invoke.time < end_ns]
    last: dict[str | None, Operation] = {}
    for op in begun:
        if is_answered(op) and last.get(op.node, op).end_ns <= op.end_ns < end_ns:
            last[op.node] = op
    first: dict[str | None, Operation] = {}
    for op in begun:
        if not is_answered(op) and (op.node not in last or op.end_ns > last[op.node].end_ns):
            first.setdefault(op.node, op)
    return [
        *(
            (last[node], f"the last one that {node} {verb} before the failure")
            for node in first
            if node in last
        ),
        *((op, f"the first one that {node} no longer {verb}") for node, op in first.items()),
    ]
