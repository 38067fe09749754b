"""`sunder.maintenance`: administrative operations that run under load, such as a compaction (docs/guides/maintenance.md)."""

import inspect
from collections.abc import Callable
from typing import Any, Literal

import msgspec

from sunder.harness.common.errors import refuse_unknown
from sunder.nemeses.target import FOLLOWER, LEADER

MARK = "_sunder_maintenance"

TARGETS = {"any": "", "leader": LEADER, "follower": FOLLOWER}


class Operation(msgspec.Struct, frozen=True):
    """A maintenance operation that a database or its client declares."""

    attribute: str = ""
    """The name of its method."""
    target: str = ""
    """The node on which it runs, such as `leader`. Empty for any node."""
    command: str = ""
    """A shell command that runs in place of the method."""
    of_client: bool = False


def maintenance(
    action: Callable[..., Any] | str | None = None, *, on: Literal["any", "leader", "follower"] = "any"
) -> Any:
    """Declares an operation that an administrator may run at any time, and that must break no guarantee.

    Mark a method of the client, which sunder calls on a client of one node. Or mark a method of the database, which
    gets `cluster` and `node`. Or give a shell command that runs on the node, as in `flush = sunder.maintenance("db flush")`.
    `on` chooses the node.

    With `--nemesis maintenance`, the operations run in the background, and faults come during and right after them.
    An operation may fail. If it returns False, it had nothing to do.
    """
    if on not in TARGETS:
        raise refuse_unknown("node for maintenance", on, TARGETS)

    def mark(action: Callable[..., Any] | str) -> Any:
        if isinstance(action, str):
            return Operation(target=TARGETS[on], command=action)
        setattr(action, MARK, Operation(target=TARGETS[on]))
        return action

    return mark if action is None else mark(action)


def find_operations(kind: type, *, of_client: bool) -> dict[str, Operation]:
    """Returns the operations that a class declares, by name. The method `move_leader` has the name `move-leader`."""
    found: dict[str, Operation] = {}
    for attribute in dir(kind):
        member = inspect.getattr_static(kind, attribute, None)
        if isinstance(declared := getattr(member, MARK, member), Operation):
            name = attribute.replace("_", "-")
            found[name] = msgspec.structs.replace(declared, attribute=attribute, of_client=of_client)
    return found
