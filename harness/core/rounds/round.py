"""The interface of a round: when do clients send their requests, and when are the faults injected?

Each folder of `core/kinds/` has an implementation, and `replay.py` repeats a schedule of any kind. `load.py` calls them, and
does not know which one it has.
"""

from abc import ABC, abstractmethod

from msgspec.structs import replace

from sunder.harness.core.client.own_load import shape_load
from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.rounds.clients import GRACE_NS, Clients
from sunder.harness.core.rounds.sentinels import Sentinels
from sunder.harness.core.session import Session
from sunder.history.generator import Generator
from sunder.nemeses.schedule import LEADER_QUESTION


class Round(ABC):
    """Runs the first half of each round.

    One object serves all rounds of a run. For each round, `Load` calls `await_service`, `inject` and `await_heals`.
    """

    def __init__(self, session: Session, nemesis: Nemesis, keys: Keys, clients: Clients) -> None:
        self.session, self.nemesis, self.keys, self.clients = session, nemesis, keys, clients
        self.test, self.plan, self.now_ns = session.test, nemesis.plan, session.world.now_ns
        self.number = 0
        """The number of the present round, from 1."""

    async def start(self) -> None:  # noqa: B027  most rounds need nothing here
        """Called once, before the first round."""

    @property
    def has_more(self) -> bool:
        """Whether faults or operations are left after the present round."""
        return self.plan.has_more

    @abstractmethod
    async def await_service(self) -> bool:
        """Returns when the faults of the round may begin. Returns False if clients are not served."""

    @abstractmethod
    async def inject(self) -> bool:
        """Injects and heals the faults of the round. Returns False if its time limit has cut them off."""

    @abstractmethod
    async def await_heals(self) -> None:
        """Returns when the last heal has completed, and the clients may rest."""

    def reseed(self, seed: int) -> None:  # noqa: B027
        """Called when the run changes to its next seed. `session.draw` already uses the new seed for later operations."""

    def end_plan(self) -> None:
        """Called after the last round, unless the run has ended early."""
        self.nemesis.record_left_out()

    async def finish(self) -> None:  # noqa: B027
        """Called once, when the interpreter's last operation has ended."""

    def close(self) -> None:  # noqa: B027
        """Ends all clients at once, even after an error."""

    # What implementations share

    def ask_for_leader(self) -> None:
        self.session.recorder.observe(LEADER_QUESTION, None)
        self.session.cluster.leaders.ask_now()

    def make_operations(self, rate: float) -> Generator:
        """Returns the operations of the workload at this rate, on the keys that are in use at each time."""
        test, effects = self.test, self.nemesis.effects
        options = replace(test.workload_options, rate=rate)
        operations = shape_load(test.workload, options, test.database.client(), effects.list_active_families)
        return self.keys.retire_during(self.add_sentinels(operations))

    def add_sentinels(self, operations: Generator) -> Generator:
        return Sentinels.around(operations, self.session, self.nemesis, self.keys)

    def find_deadline_ns(self) -> int:
        """Returns the time at which to give up on a round that begins now.

        A slow machine makes a round longer. But a fault that hangs must not hold up the run forever.
        """
        test, (steps, settle) = self.test, self.plan.next_round
        if settle is None:
            end_ns = test.time_ns + max(self.plan.lag_ns, self.now_ns())
        else:
            end_ns = max(settle.time + self.plan.lag_ns, self.now_ns())
        return end_ns + GRACE_NS + (test.recovery_ns + self.session.world.restart_ns) * len(steps)
