"""Asks each member for a digest of its own copy of the data, before and after the run (checkers/health/digests.py)."""

import asyncio
from contextlib import AsyncExitStack, aclosing

import msgspec

from sunder.checkers.health.digests import OBSERVATION, Digest, find_common_digest
from sunder.harness.core.guarantees import compares_digests
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session

DIGEST_PAUSE_NS = 250_000_000
FIRST_DIGEST_ATTEMPTS = 8


class Digests(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return compares_digests(session.database) and not session.test.ends_with_clients

    async def set_up(self) -> None:
        await record_first_digest(self._session)

    async def examine(self) -> None:
        await compare_digests(self._session)


async def record_first_digest(session: Session) -> None:
    """Records the digests before the clients start. A digest that is still the same at the end proves nothing."""
    cluster = session.cluster

    async def ask(node: str) -> Digest:
        async with aclosing(cluster.connection_to(lambda _: cluster.node(node))) as connection:
            return await connection.digest()

    for attempts_left in reversed(range(FIRST_DIGEST_ATTEMPTS)):
        answers = await asyncio.gather(*map(ask, session.world.nodes))
        if not attempts_left or not all(each.error for each in answers):
            for node, said in zip(session.world.nodes, answers, strict=True):
                _record_digest(session, node, said, "before")
            return
        await session.world.sleep(DIGEST_PAUSE_NS)


async def compare_digests(session: Session) -> None:
    """Asks all running members for their digests until they agree, or until no answer has changed for the recovery time.

    While answers still change, it waits up to three times as long.
    """
    world, cluster, limit_ns = session.world, session.cluster, session.test.recovery_ns
    away = {node: f"it was not running ({why})" for node, why in (await world.absent()).items()}
    away |= dict.fromkeys(sorted(cluster.unusable), "it had left the cluster")
    for node, why in away.items():
        _record_digest(session, node, Digest(away=why), "after")
    answers: dict[str, list[Digest]] = {node: [] for node in world.nodes if node not in away}
    began_ns = changed_ns = world.now_ns()
    async with AsyncExitStack() as stack:
        connections = [
            await stack.enter_async_context(
                aclosing(cluster.connection_to(lambda _, node=node: cluster.node(node)))
            )
            for node in answers
        ]
        while answers:
            is_last = world.now_ns() > min(changed_ns + limit_ns, began_ns + 3 * limit_ns)
            latest = await asyncio.gather(*(each.digest() for each in connections))
            for (node, own), said in zip(answers.items(), latest, strict=True):
                is_new = not own or (own[-1].digest, own[-1].position) != (said.digest, said.position)
                if is_new or is_last:
                    own.append(said)
                    _record_digest(session, node, said, "after")
                    changed_ns = world.now_ns()
            if is_last or find_common_digest(answers):
                return
            session.report_progress()
            await world.sleep(DIGEST_PAUSE_NS)


def _record_digest(session: Session, node: str, said: Digest, stage: str) -> None:
    session.recorder.observe(OBSERVATION, msgspec.to_builtins(said), node=node, stage=stage)
