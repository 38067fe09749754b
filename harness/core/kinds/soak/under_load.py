"""Examines the cluster between the rounds of a soak, while the clients keep working."""

from sunder.harness.core.replicas.comparisons import Comparisons
from sunder.harness.core.replicas.inspected import Differences, DifferencesUnderLoad
from sunder.harness.core.replicas.member_digests import MembersUnderLoad
from sunder.harness.core.rounds.settle import Examiner
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Moment
from sunder.harness.core.spec.parts import Replication

LOADED_SHARE_MAX = 0.05
"""The largest share of a soak that is spent on comparing members. A digest of much data is slow, and keeps the node busy."""


class SoakExaminer(Examiner):
    clients_work = True

    @property
    def _judges_losses(self) -> bool:
        """The participant `Audits` does that."""
        return False

    async def _examine(self) -> str:
        return await self._load.clients.work_during(super()._examine())

    async def _await_replicas(self, rest: Moment) -> None:
        await self._watcher.await_heal_under_load()

    async def _end_heal(self, difference: str, *, must_agree: bool) -> None:
        """Under load, a difference is a reason to give up only if the run has waited for the agreement."""
        await self._watcher.end_heal(gives_up=must_agree and bool(difference))


class SoakComparisons(Comparisons):
    members, stage = MembersUnderLoad, "loaded"
    _spent_ns = 0
    """The time that comparisons of members have taken."""

    def _open_differences(self, *, is_last: bool) -> Differences:
        if is_last:
            return super()._open_differences(is_last=True)
        return DifferencesUnderLoad(
            self._inspector, repairs_itself=Replication.of(self._session.database).converges
        )

    def _may_differ(self, part: Session, key: str) -> bool:
        """A soak forgets old writes."""
        return True

    async def compare_members(self, number: int) -> str:
        began_ns = self._session.world.now_ns()
        if self._spent_ns > began_ns * LOADED_SHARE_MAX:
            return ""
        problem = await super().compare_members(number)
        self._spent_ns += self._session.world.now_ns() - began_ns
        return problem
