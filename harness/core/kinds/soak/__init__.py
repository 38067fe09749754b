"""A soak: a long run whose clients never rest. A second process judges it while it lasts, one window of keys at a time."""

from msgspec.structs import replace

from sunder.harness.core.kinds.timetable import Timetable
from sunder.harness.core.live.fail_fast import FailFast
from sunder.harness.core.participant import Participant
from sunder.harness.core.spec.live_judging import is_judged_live
from sunder.harness.core.spec.test import Test
from sunder.history.excerpt import Excerpt
from sunder.history.history import History
from sunder.history.op import Header

from .audits import Audits
from .retirement import SoakKeys
from .round import SoakRound
from .under_load import SoakComparisons, SoakExaminer


class Soak(Timetable):
    keys_class, timetable_class = SoakKeys, SoakRound
    comparisons_class, examiner_class = SoakComparisons, SoakExaminer

    @classmethod
    def fits(cls, test: Test, *, has_judge: bool) -> bool:
        return has_judge and is_judged_live(test)

    def make_header(self) -> Header:
        return replace(super().make_header(), windows=True)

    @property
    def awaits_writes(self) -> bool:
        return False

    def list_followers(self) -> list[Participant]:
        assert isinstance(self.keys, SoakKeys)
        audits = Audits(self.session, self.nemesis, self.keys, self.inspector, self.polling)
        return [audits, FailFast(self.session, self.alarms)] if self.test.fail_fast else [audits]

    async def settle(self) -> None:
        await self.examiner.settle()

    async def read_recent_history(self) -> History:
        return Excerpt(self.session.header, (await self.session.ask_judge("latest")).latest)
