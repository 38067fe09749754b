"""Proves that the client's methods for single replicas work (replicas/control.py). Otherwise, any replicas would seem to agree."""

from contextlib import ExitStack, closing

from sunder.harness.common.errors import UsageError
from sunder.harness.core.participant import Participant
from sunder.harness.core.replicas import control, member_digests
from sunder.harness.core.replicas.digests import ask_for_digests, connect
from sunder.harness.core.replicas.inspector import ClientInspector
from sunder.harness.core.replicas.replica_reads import ReplicaInspector

FIRST_DIGEST_ATTEMPTS = 8


class Instruments(Participant):
    async def set_up(self) -> None:
        session = self.session
        if isinstance(session.inspector, ReplicaInspector):
            try:
                await control.prove_write_is_shown(session.cluster, self._choose_writer())
            except control.WrongMethod as problem:
                raise UsageError(f"`read_replica` does not show a write: {problem}") from None
        if member_digests.are_compared(session.test):
            await self._record_first_digests()

    async def finish(self) -> None:
        """Cuts off a node. A run that is invalid or lacks a node needs no such proof, and a quick replay saves its time."""
        session, inspector = self.session, self.session.inspector
        if not isinstance(inspector, ClientInspector) or session.test.lean or session.has_failed.is_set():
            return
        if session.cluster.unusable or await session.world.absent():
            return
        try:
            await control.prove_stale_copy_is_shown(
                session.cluster, self._choose_writer(), reads_replicas=isinstance(inspector, ReplicaInspector)
            )
        except control.WrongMethod as problem:
            control.record_problem(session.recorder, problem.method, str(problem))

    def _choose_writer(self) -> str:
        return self.session.cluster.leader_name or self.session.world.nodes[0]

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
