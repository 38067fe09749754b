"""Checks that the nodes formed one cluster. Otherwise a run tests single nodes, and its faults prove little.

The best evidence is a marker: before the first fault, the harness writes a new key through one node, and reads it through
each node (harness/systems/formation.py). Some clients cannot use a new key, such as those of one fixed queue. Then the
workload's own values must have passed from node to node.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import msgspec

from sunder.checkers.verdict import Proof, Verdict, conclude, met, unmet
from sunder.history.history import History, Operation

VALUES_MIN = 20
"""A node that has returned this many values, but none that came through another node, is not part of the cluster."""


class Formed(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the harness saw before the first fault. It is the value of the observation `formation`."""

    writer: str = ""
    """The node through which the markers were written. Empty if none could be written."""
    saw: tuple[str, ...] = ()
    """The nodes that returned their marker."""
    missed: tuple[str, ...] = ()
    """The nodes that answered reads, but never returned their marker."""
    standbys: tuple[str, ...] = ()
    """The nodes that refuse reads by design."""
    silent: dict[str, str] = {}
    """The nodes that answered no read, each with its last error."""
    seconds: float = 0
    """How long the harness waited."""
    unmarked: str = ""
    """Why no marker could be written."""

    def problem(self) -> str:
        """Says why the cluster has not formed. Returns "" if nothing shows this."""
        if self.missed:
            return (
                f"the cluster never formed: a write through {self.writer} was not seen through {', '.join(self.missed)} "
                f"within {self.seconds:.0f} s. Check how the nodes find each other, or increase `formation_seconds`"
            )
        if self.silent:
            return (
                f"the cluster never formed: {', '.join(self.silent)} answered no read within {self.seconds:.0f} s "
                f"({next(iter(self.silent.values()))}). If such nodes refuse reads by design, add the exception to `definite`"
            )
        return ""

    def summary(self) -> str:
        refusing = f"; {', '.join(self.standbys)} served no reads" if self.standbys else ""
        return f"a write through {self.writer} was seen through {', '.join(self.saw)}{refusing}"


class Formation:
    name = "formation"

    def check(self, history: History) -> Verdict:
        return conclude(history, self, proofs=[_proof(history)])


def _proof(history: History) -> Proof:
    name = Formation.name
    if len(history.header.nodes) == 1:
        return met(name, "the database has only one node")
    try:
        [formed, *_] = [msgspec.convert(op.value, Formed) for op in history.observed(name)]
    except (ValueError, msgspec.ValidationError):
        return unmet(name, "the history does not show whether the cluster had formed")
    if problem := formed.problem():
        return unmet(name, problem)
    if formed.saw:
        return met(name, formed.summary())
    linked, alone = _by_workload(history)
    weaker = f"no marker could be written ({formed.unmarked})"
    if alone:
        return unmet(
            name,
            f"the cluster never formed: {', '.join(alone)} never returned data that came through another node. "
            "Check how the nodes find each other",
        )
    if linked:
        return met(name, f"{weaker}, but {', '.join(linked)} shared data of the workload")
    return met(name, f"{weaker}, so it is only known that all nodes accepted connections")


def _by_workload(history: History) -> tuple[list[str], list[str]]:
    """Returns the nodes that shared values with other nodes, and those that returned many values, but only their own."""
    origins: dict[Any, str] = {}
    """Maps each value to the node at which it appeared first."""
    own, linked = Counter[str](), set[str]()
    counted = set[Any]()
    first: dict[str | None, Any] = {}
    """The first balances that each node returned. All nodes begin with the same ones, even if they share nothing."""
    for op in history.client:
        if op.f == "balances" and op.type == "ok" and first.setdefault(op.node, op.value) == op.value:
            continue
        for value, is_read in _values(op) if op.node else ():
            origin = origins.setdefault(value, str(op.node))
            if is_read and origin == op.node:
                own[origin] += value not in counted
                counted.add(value)
            elif is_read:
                linked |= {origin, str(op.node)}
    written = Counter(origins.values())
    alone = [
        node
        for node in sorted(own.keys() - linked)
        if own[node] >= VALUES_MIN and written.total() - written[node] >= VALUES_MIN
    ]
    return sorted(linked), alone


def _values(op: Operation) -> Iterator[tuple[Any, bool]]:
    """Yields the messages, records and balances of an operation, each with whether the operation has read it."""
    if op.f in ("enqueue", "send") and op.type == "ok":
        yield repr(op.invoke.value), False
    elif (op.f == "dequeue" and op.type == "ok" and op.value is not None) or (
        op.f == "balances" and op.type == "ok"
    ):
        yield repr(op.value), True
    elif op.f == "poll" and op.type == "ok":
        with suppress(msgspec.ValidationError):
            records = msgspec.convert(op.value, list[tuple[Any, Any, Any]])
            yield from ((repr(record), True) for _, _, record in records)
