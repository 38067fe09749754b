"""Reads the attempts of maintenance operations, such as compactions. Each ends with an observation `maintenance`."""

import msgspec

from sunder.history.grouping import group_by
from sunder.history.history import History, Operation
from sunder.history.op import MAINTENANCE
from sunder.timeline.observations import read_observations


class Attempt(msgspec.Struct, frozen=True, kw_only=True):
    """The value of an observation `maintenance`, which is recorded when the attempt ends."""

    operation: str
    began_ns: int
    error: str = ""
    was_idle: bool = False
    """Whether the operation said that it had nothing to do."""
    was_calm: bool = False
    """Whether no fault was active during the attempt, or shortly before it."""

    @property
    def has_worked(self) -> bool:
        return not (self.error or self.was_idle)


def list_attempts(history: History) -> list[tuple[Operation, Attempt]]:
    """Returns all attempts with their observations. Raises Undecidable if one of them is damaged."""
    return read_observations(history, MAINTENANCE, Attempt)


def group_attempts(history: History) -> dict[str, list[Attempt]]:
    """Returns the attempts of each operation."""
    found = group_by((attempt for _, attempt in list_attempts(history)), lambda each: each.operation)
    return dict(sorted(found.items()))


def list_failed(history: History) -> dict[str, list[Attempt]]:
    """Returns the attempts of the operations that have never worked."""
    attempts = group_attempts(history)
    return {name: own for name, own in attempts.items() if not any(each.has_worked for each in own)}
