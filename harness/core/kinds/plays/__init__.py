"""Plays: short rounds that tell the story of a few keys. nemeses/plays.py plans them, and `performance.py` performs them."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import cached_property, partial

from sunder.harness.core.kinds.timetable import Timetable
from sunder.harness.core.participant import Participant
from sunder.harness.core.replicas.looks import Looks
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.rounds.settle import Examiner
from sunder.harness.core.session import Session
from sunder.harness.core.spec import planning
from sunder.harness.core.spec.test import Test
from sunder.history.generator import MS
from sunder.nemeses.plays import PlayInjections
from sunder.nemeses.schedule import TimedFault

from .cast import Cast, PlayedKeys
from .performance import Performance


class PlayExaminer(Examiner):
    keys_max = 2  # the watcher has compared the replicas of all

    @asynccontextmanager
    async def _reading_victims(self, keys: Sequence[tuple[Session, Sequence[str]]]) -> AsyncGenerator[None]:
        """The play has already asked its victims."""
        yield


class FrugalWatcher(Watcher):
    """Polls less often, because the polls would otherwise outnumber the requests of a play."""

    pause_share, pause_ns_min = 0.25, 200 * MS


class Plays(Timetable):
    watcher_class = FrugalWatcher
    keys_class, examiner_class, looks_class = PlayedKeys, PlayExaminer, Looks

    @classmethod
    def fits(cls, test: Test, *, has_judge: bool) -> bool:
        return test.plays

    @classmethod
    def plan_faults(cls, test: Test, seed: int | None = None, begin_ns: int = 0) -> list[TimedFault]:
        plays = partial(PlayInjections, election_ns=test.election_ns)
        return planning.plan_faults(test, seed, begin_ns, plays, maintenance_ns=8 * test.election_ns)

    @cached_property
    def cast(self) -> Cast:
        return Cast(self.session, self.keys, self.inspector)

    def list_followers(self) -> list[Participant]:
        return [*super().list_followers(), self.cast]

    def open_round(self, clients: Clients) -> Round:
        if not self.test.has_own_rounds:  # there are no faults
            return super().open_round(clients)
        assert isinstance(self.keys, PlayedKeys)
        return Performance(self.session, self.nemesis, self.keys, clients, self.cast, self.looks)
