"""Proves before the load that the client's replica reads show a write. Otherwise, empty replicas would seem to agree."""

from sunder.harness.common.errors import UsageError
from sunder.harness.core.participant import Participant
from sunder.harness.core.replicas.control import control_replica_reads
from sunder.harness.core.replicas.reads import ReplicaInspector
from sunder.harness.core.session import Session


class ReplicaReadProof(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return isinstance(session.inspector, ReplicaInspector)

    async def set_up(self) -> None:
        try:
            await control_replica_reads(self.session.cluster)
        except ValueError as problem:
            raise UsageError(f"`read_replica` does not show a write: {problem}") from None
