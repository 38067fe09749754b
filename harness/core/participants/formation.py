"""Records the proof that the nodes form one cluster: before the first fault, and again at the end."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import msgspec

from sunder.harness.core.client import sockets
from sunder.harness.core.cluster import controls
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session


class FormationProof(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return session.cluster.formation.first is not None

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Ends the run if the cluster has not formed, because faults would then test something else."""
        session, formed = self.session, self.session.cluster.formation.first
        session.recorder.observe("formation", msgspec.to_builtins(formed))
        if formed and formed.outsiders and controls.are_wanted(session.cluster.test):
            session.stopping.set()
        yield

    async def finish(self) -> None:
        """Also records whether the clients have talked to the nodes. A node that is down leaves its own obligation open."""
        session = self.session
        if not await session.world.absent() and (formed := await session.cluster.formation.prove_again()):
            session.recorder.observe("formation", msgspec.to_builtins(formed))
        session.recorder.observe("connections", msgspec.to_builtins(sockets.summarize()))
