"""The classic kind of round: a steady load, and faults at planned times."""

from functools import partial

from sunder.harness.core.assembly import Assembly
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.spec.test import Test

from .round import TimetableRound


class Timetable(Assembly):
    timetable_class = TimetableRound

    @classmethod
    def fits(cls, test: Test, *, has_judge: bool) -> bool:
        return True

    def open_round(self, clients: Clients) -> Round:
        replan = partial(self.plan_faults, self.test)
        return self.timetable_class(self.session, self.nemesis, self.keys, clients, replan)
