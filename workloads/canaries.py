"""Says how a client changes a canary: a key that no workload uses (harness/core/cluster/canaries.py)."""

from collections.abc import Callable
from typing import Any

import msgspec

from sunder.history.generator import Ask

FIRST = 900_000_001
"""Canaries and their values are numbered from here, far beyond those of the workloads."""


class CanaryOperations(msgspec.Struct, frozen=True):
    """The operations that change a key and read it. They go straight to the client, and not to the workload's invoker."""

    workload: str
    write: Callable[[str, int], Ask]
    """Gets the key, and counts its writes from 1."""
    read: Callable[[str], Ask]
    show: Callable[[Any], Any] = lambda answer: answer
    """Removes from the answer of a read what differs between keys with equal data."""


SIGNALS = (FIRST + 1, FIRST + 2)
"""What the two writes of a control store. They differ, because a queue may drop duplicates."""


class Signal(msgspec.Struct, frozen=True):
    """What a control may do with a workload's own data before the load, where a client need not accept new keys."""

    workload: str
    read: Ask
    write: Callable[[int], Ask] | None = None
    """Stores one of SIGNALS, which the workload's invoker then keeps out of the history. None if any write would be judged."""

    @property
    def canary_operations(self) -> CanaryOperations:
        """The same operations for every key. Without a write, it only reads."""
        return CanaryOperations(
            self.workload,
            lambda key, turn: self.write(SIGNALS[turn > 1]) if self.write else self.read,
            lambda key: self.read,
        )


def canary_with(workload: str, write: str, read: str, argument: Any = None) -> CanaryOperations:
    """Returns canary operations whose writes store a number, and whose reads have this argument."""
    return CanaryOperations(
        workload, lambda key, turn: Ask(write, key, FIRST + turn), lambda key: Ask(read, key, argument)
    )


def canary_in_transactions(workload: str, write: str) -> CanaryOperations:
    """Returns canary operations that are transactions of one step."""
    return CanaryOperations(
        workload,
        lambda key, turn: Ask("txn", key, [[write, key, turn]]),
        lambda key: Ask("txn", key, [["r", key, None]]),
        lambda steps: steps[0][2],
    )


IN_REGISTER = canary_with("register", "put", "get")
"""Any client with the methods `read` and `write` can do this."""

BY_CAS = CanaryOperations(
    "set",
    lambda key, turn: Ask("cas", key, [f"[{turn - 1}]" if turn > 1 else None, f"[{turn}]"]),
    lambda key: Ask("get", key),
)
"""A client with the methods `read` and `cas` can do this, if it stores text."""
