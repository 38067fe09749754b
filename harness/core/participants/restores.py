"""Records whether each restore has brought back the canary of its backup."""

import msgspec

from sunder.harness.core.nemesis.backup import restored_canaries
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.history.op import BACKUP


class Restores(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return BACKUP in session.test.families

    async def finish(self) -> None:
        session = self.session
        absent = await session.world.absent()
        present = [node for node in session.world.nodes if node not in absent]
        for canary in await restored_canaries(session.cluster, present):
            session.recorder.observe("restored", msgspec.to_builtins(canary))
