"""The first half of a round in a soak."""

from sunder.harness.core.kinds.timetable.round import TimetableRound
from sunder.history.generator import Generator


class SoakRound(TimetableRound):
    def add_sentinels(self, operations: Generator) -> Generator:
        """Needs none, because audits read the retired keys."""
        return operations

    def _count_unjudged(self) -> int:
        assert self.session.judge is not None
        return self.keys.events - self.session.judge.events

    def _find_stretch(self) -> float:
        """A soak must end in time."""
        return 1

    @property
    def _is_quiet(self) -> bool:
        return False
