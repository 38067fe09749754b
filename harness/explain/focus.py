"""What an explanation hands to the commands that look closer at a failure."""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from sunder.checkers.verdict import Anomaly


class Step(msgspec.Struct, frozen=True):
    purpose: str
    command: str


class Focus(NamedTuple):
    """What an explanation has found out about an anomaly."""

    anomaly: Anomaly
    node: str
    begin_ns: int
    """Shortly before the decisive event."""
    decisive_ns: int
    losses: Sequence[tuple[str, int]]
    """Where and when disks have lost something."""
