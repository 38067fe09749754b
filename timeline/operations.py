"""Classifies the operations of clients: by their kind, their client, and the node that answered."""

from typing import Any, cast

from sunder.history.errors import UNSENT
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import Header, Process
from sunder.timeline import formation

PLAIN_READS = ("get", "read", "poll", "watch")
READS = (*PLAIN_READS, "balances", "txn that only reads")
"""These operations end as `fail` even if they get no answer."""


MAY_CHANGE_NOTHING = ("assign", "dequeue", "drain")
"""These operations are no reads, but their success does not show that the cluster accepts writes."""


def kind_of(op: Operation) -> str:
    """Returns the kind of an operation. Transactions have several, because a database may refuse only some of them."""
    return op.f if op.f != "txn" else kind_of_request(op.f, op.invoke.value)


def kind_of_request(f: str, asked: Any) -> str:
    """Like `kind_of`, from the name and the argument of an operation."""
    if f != "txn" or type(asked) is not list:
        return f
    steps = cast("list[Any]", asked)
    if all(type(step) in (list, tuple) and [*step[:1]] == ["r"] for step in steps):
        return "txn that only reads"
    return "txn that writes" if len(steps) == 1 else "txn with several steps that writes"


def is_write(op: Operation) -> bool:
    return kind_of(op) not in (*READS, *MAY_CHANGE_NOTHING)


def get_written_value(op: Operation) -> Any:
    """Returns the value that a put, add or compare-and-set writes. Returns None for all other operations."""
    match op.f:
        case "put" | "add":
            return op.invoke.value
        case "cas":
            return op.invoke.value[1]
        case _:
            return None


def identify_client(header: Header, process: Process) -> Process:
    """Returns the client of a process. After an operation without an answer, a client continues under a new number."""
    clients = count_clients(header)
    return process % clients if isinstance(process, int) and clients < NEVER else process


def count_clients(header: Header) -> int:
    """Returns NEVER if the header does not say how many clients there were."""
    clients = header.config.get("concurrency")
    return clients if isinstance(clients, int) and clients > 0 else NEVER


def may_need_lock(history: History, op: Operation) -> bool:
    """Whether another client's lock or open transaction can hold up an operation, or one of the requests that it consists of."""
    requests = history.once(_list_requests).get(op.f, {op.f})
    return not requests <= {"get", "put", "delete"} and op.error_class not in UNSENT


def _list_requests(history: History) -> dict[str, set[str]]:
    """Returns the names of the requests inside each larger operation. For example, an `add` may be a `get` and a `put`."""
    found: dict[str, set[str]] = {}
    for op in history.client:
        if op.parent is not None:
            found.setdefault(history.event(op.parent).f, set()).add(op.f)
    return found


def has_direct_clients(history: History) -> bool:
    """Whether each client has talked only to its own node. Other drivers may report the error of any node."""
    return history.header.simulated or formation.connections_of(history).direct


def locate(history: History, op: Operation) -> str | None:
    """Returns the node that an error of this operation must come from, or None if it may come from any node.

    It is None if drivers choose their nodes themselves. It is also None if nodes have roles, because a failover may
    restart any of them.
    """
    return op.node if history.once(_refuses_alone) else None


def _refuses_alone(history: History) -> bool:
    return has_direct_clients(history) and formation.has_equal_nodes(history)
