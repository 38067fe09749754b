"""Proves that the client's methods for single replicas work (replicas/control.py). Otherwise, any replicas would seem to agree."""

from contextlib import ExitStack, closing

from sunder.harness.common.errors import UsageError
from sunder.harness.core.participant import Participant
from sunder.harness.core.replicas import control, member_digests
from sunder.harness.core.replicas.digests import ask_for_digests, connect
from sunder.harness.core.replicas.inspector import ClientInspector
from sunder.harness.core.replicas.replica_reads import ReplicaInspector
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Inspector

FIRST_DIGEST_ATTEMPTS = 8


class Instruments(Participant):
    """Proves before the first fault that the methods show a write."""

    def __init__(self, session: Session, inspector: Inspector) -> None:
        super().__init__(session)
        self._inspector = inspector

    async def set_up(self) -> None:
        session = self.session
        if isinstance(self._inspector, ReplicaInspector):
            try:
                await control.prove_write_is_shown(session.cluster, _choose_writer(session))
            except control.WrongMethod as problem:
                raise UsageError(f"`read_replica` does not show a write: {problem}") from None
        if member_digests.are_compared(session.test):
            await self._record_first_digests()

    async def _record_first_digests(self) -> None:
        """A digest that is still the same at the end proves nothing."""
        session, nodes = self.session, self.session.world.nodes
        for attempts_left in reversed(range(FIRST_DIGEST_ATTEMPTS)):
            with ExitStack() as stack:
                connections = [stack.enter_context(closing(each)) for each in connect(session.cluster, nodes)]
                answers = await ask_for_digests(connections)
            if not attempts_left or not all(each.error for each in answers):
                member_digests.record_digests(
                    session.recorder, zip(nodes, answers, strict=True), {"stage": "before"}
                )
                return
            await session.world.sleep(member_digests.PAUSE_NS)


class StaleCopyProof(Participant):
    """Proves at the end that the methods show a stale copy."""

    def __init__(self, session: Session, inspector: Inspector) -> None:
        super().__init__(session)
        self._inspector = inspector

    async def finish(self) -> None:
        """Cuts off a node. A run that is invalid or lacks a node needs no such proof."""
        session, inspector = self.session, self._inspector
        if not isinstance(inspector, ClientInspector) or session.has_failed.is_set():
            return
        if session.cluster.unusable or await session.world.absent():
            return
        try:
            await control.prove_stale_copy_is_shown(
                session.cluster,
                _choose_writer(session),
                reads_replicas=isinstance(inspector, ReplicaInspector),
            )
        except control.WrongMethod as problem:
            control.record_problem(session.recorder, problem.method, str(problem))


def _choose_writer(session: Session) -> str:
    return session.cluster.leader_name or session.world.nodes[0]
