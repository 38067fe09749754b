"""Dense rounds, with which a campaign searches: bursts of requests around short faults. Start with `round.py`.

A dense run also gives up thorough checks after each fault, so that it can inject more faults.
"""

from collections.abc import Sequence
from functools import partial

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.kinds.timetable import Timetable
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.replicas.promise import Promise
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.rounds.settle import Examiner
from sunder.harness.core.spec import planning
from sunder.harness.core.spec.test import Test
from sunder.nemeses.dense import DenseInjections
from sunder.nemeses.schedule import TimedFault

from .other_worlds import RealTimeRound, SimulatorRound
from .round import DenseRound


class LastingKeys(Keys):
    def _find_epoch(self) -> object:
        """Faults are too frequent to begin a generation each."""
        return None


class SpreadingNemesis(Nemesis):
    """Avoids the most recent victims."""

    def _list_avoided(self) -> Sequence[str]:
        return self.effects.hit_order

    def _find_leader(self) -> str:
        """A leader that is away counts as unknown at once, even if it has not lost its role yet."""
        leader = super()._find_leader()
        return "" if leader in self.effects.list_away() else leader


class QuickExaminer(Examiner):
    keys_max = 4
    # The round ends right after its last heal, and a victim that has not rejoined yet may still depose the leader.
    rejoin_elections = 2


class Dense(Timetable):
    keys_class, nemesis_class, examiner_class = LastingKeys, SpreadingNemesis, QuickExaminer
    served_max, timed_keys_max = 5, QuickExaminer.keys_max

    @classmethod
    def fits(cls, test: Test, *, has_judge: bool) -> bool:
        return test.dense

    @classmethod
    def plan_faults(cls, test: Test, seed: int | None = None, begin_ns: int = 0) -> list[TimedFault]:
        dense = partial(DenseInjections, election_ns=test.election_ns, failover_ns=test.failover_wait_ns)
        injections = dense if test.has_own_rounds else None
        return planning.plan_faults(test, seed, begin_ns, injections, maintenance_ns=2 * test.election_ns)

    def uses_digests(self, promise: Promise) -> bool:
        """They are expensive, and not worth it if they would only measure a database that reads cannot repair."""
        return super().uses_digests(promise) and bool(promise.reads_may_repair or promise.limit_seconds)

    def open_round(self, clients: Clients) -> Round:
        if not (self.test.has_own_rounds and self.nemesis.plan.steps):
            return super().open_round(clients)
        world = self.test.world
        kind = SimulatorRound if world.simulated else DenseRound if world.deterministic else RealTimeRound
        return kind(self.session, self.nemesis, self.keys, clients)
