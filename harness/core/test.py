"""Defines a test: everything that is decided before the first node starts."""

from typing import Any, ClassVar

import msgspec

from sunder.checkers.obligations import Obligation
from sunder.checkers.verdict import Valid, Verdict
from sunder.harness.config.settings import Settings
from sunder.history.history import History
from sunder.nemeses.schedule import Schedule, TimedFault
from sunder.workloads.workload import Options, Workload


class Test(msgspec.Struct, frozen=True, kw_only=True):
    """A test that can be run. `plans.plan` makes it from settings. Nothing in it changes during the run."""

    __test__: ClassVar[bool] = False  # pytest would take this class for a group of tests

    settings: Settings
    """The user's choices: database, world, number of nodes and clients, times, checkers. The seed is always set."""
    workload: Workload
    """The kind of operations that clients send."""
    load: Options
    """How many keys the clients use, and how many operations they send per second."""
    faults: tuple[TimedFault, ...]
    """The planned faults and heals, in order of time."""
    families: tuple[str, ...]
    """The kinds of faults that must have an effect. If one of them has none, the verdict is `unknown`."""
    schedule: Schedule | None = None
    """The recorded operations and faults to repeat. None for a new test."""
    lean: bool = False
    """Whether to save time. In the simulator, the history then contains only the client operations and the final state of
    the nodes. On real nodes, the run ends when the clients have finished."""

    @property
    def seed(self) -> int:
        assert self.settings.seed is not None, self.settings
        return self.settings.seed

    @property
    def observes(self) -> bool:
        """Whether to record the state of the nodes during the run.

        On real nodes this is always done, because leaving it out would change the timing of the other requests.
        """
        return not self.lean or self.settings.world != "sim"

    @property
    def ends_with_clients(self) -> bool:
        """Whether the run ends as soon as the clients have finished."""
        return self.lean and self.settings.world != "sim"

    @property
    def recovery_ns(self) -> int:
        return int(self.settings.recovery_time_seconds * 1e9)


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a run for the progress line. `faults` has the names of the faults that have not been healed."""

    phase: str
    seconds: float
    total_seconds: float
    ok: int = 0
    fail: int = 0
    info: int = 0
    faults: tuple[str, ...] = ()


class Recorded(msgspec.Struct, frozen=True, kw_only=True):
    """A run that has not been judged. `journal` is the history as bytes."""

    journal: bytes
    errors: tuple[str, ...] = ()
    is_partial: bool = False
    """Whether an error ended the run early. In this case, events that are missing in the history do not prove an error
    of the system.
    """
    logs: dict[str, str]
    environment: dict[str, Any]
    samples: bytes = b""
    """The nodes' metrics after a run in the emulated machine. All other runs write them directly to the run folder."""
    trace: str | None = None
    """A hash of all events in the simulator."""
    situations: dict[str, bool] = {}
    """The rare situations that can occur in the simulator, and whether each occurred in this run."""


class Outcome(Recorded, frozen=True, kw_only=True):
    """A finished run with its verdict."""

    verdict: Valid
    message: str
    verdicts: list[Verdict]
    obligations: tuple[Obligation, ...] = ()
    history: History
    schedule: Schedule
    seed: int
    duration_seconds: float
