"""Fills the database before the test, because some bugs appear only in large clusters. Reads the data back at the end."""

import asyncio
import random
from contextlib import ExitStack, closing
from functools import lru_cache, partial

import msgspec

from sunder.checkers.health.preload import ReadBack
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.interpreter import OwnClient, is_ok, perform_all
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Replication, Timing
from sunder.harness.core.spec.progress import Progress
from sunder.history.generator import Ask
from sunder.history.op import READER, Op
from sunder.history.own_keys import PRELOAD
from sunder.history.recorder import Recorder
from sunder.workloads.connection import Connection, Definite, Indefinite

VALUE_BYTES = 100_000
"""The size of each value. Many databases refuse values of more than 1 MB."""

MB = 1_000_000

SAMPLE_MAX = 500
"""The number of values that are read back through each node. If there are more, the seed chooses a sample."""


class Preload(Participant):
    async def set_up(self) -> None:
        """Writes values until the database has the size that the user wants. The history does not contain them.

        Raises NodeProblem if a value cannot be written.
        """
        session, test, world = self.session, self.session.test, self.session.world

        def show_progress(done: Op) -> bool:
            if session.progress is not None:
                phase = f"preload {done.value * VALUE_BYTES // MB} of {test.preload_mb} MB"
                session.progress(Progress(phase=phase, seconds=world.now_ns() / 1e9, total_seconds=0))
            return True

        asks = [_ask("put", n) for n in range(_count(session))]
        seconds = Timing.of(session.database).last_read_seconds
        with ExitStack() as stack:
            nodes = (world.nodes[i % len(world.nodes)] for i in range(test.concurrency))
            clients = [stack.enter_context(closing(_open(session, "preload", node))) for node in nodes]
            results = await perform_all(world, clients, asks, patience_seconds=seconds, accepts=show_progress)
        for done in results:
            if done and not is_ok(done):
                raise NodeProblem(
                    f"the database cannot store {test.preload_mb} MB: {done.key} failed with {done.error}"
                )
        await world.start()  # the nodes are already running, so this only sets the clock to zero

    async def finish(self) -> None:
        """Reads the values back through each node that must have them, and records which are lost or changed."""
        session, world, count = self.session, self.session.world, _count(self.session)
        sample = sorted(random.Random(session.test.seed).sample(range(count), min(count, SAMPLE_MAX)))
        absent = await world.absent()
        present = [node for node in world.nodes if node not in absent]
        # A client named as a reader stays on its node. Any other client follows the leader, if the database's clients do so.
        has_all = session.cluster.clients_use_every_node or Replication.of(session.database).replicas_agree
        readers = {node: f"{READER}-{node}" for node in present if has_all}
        readers = readers or dict.fromkeys(present[:1], "preload")

        async def read(node: str) -> None:
            # Reads with wrong answers are retried as long as other reads still make progress, because a node may be
            # catching up.
            with closing(_open(session, readers[node], node)) as client:
                results = await perform_all(
                    world,
                    [client],
                    [_ask("get", number) for number in sample],
                    patience_seconds=Timing.of(session.database).last_read_seconds,
                    accepts=lambda done: done.value == "intact",
                )
            tried = [done for done in results if done]
            intact, lost, changed = (
                tuple(done.key for done in tried if done.value == state)
                for state in ("intact", "lost", "changed")
            )
            error = next((done.error or "" for done in tried if not is_ok(done)), "")
            asked = next((done.node for done in reversed(tried) if done.node), node)
            found = ReadBack(len(sample), len(intact), lost, changed, error)
            session.recorder.observe("preload", msgspec.to_builtins(found), node=asked)

        await asyncio.gather(*map(read, readers))


class _Values:
    """Writes and reads large values under plain keys, whatever the workload is. Each operation has the number of its value."""

    def __init__(self, session: Session, process: str, node: str) -> None:
        self._connection: Connection = session.cluster.open_connection("register", node, process, pads=False)
        self._seed = session.test.seed

    def prepare(self, op: Op) -> Op:
        return msgspec.structs.replace(op, node=self._connection.node)

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        value = _value(self._seed, op.value)
        try:
            if op.f == "put":
                await self._connection.put(op.key, value)
                return op.complete_as("ok", op.value)
            found = (await self._connection.get(op.key)).values
        except (Definite, Indefinite) as problem:
            return op.complete_as("fail", error=str(problem))
        return op.complete_as("ok", "intact" if value in found else "changed" if found else "lost")

    def close(self) -> None:
        self._connection.close()


def _open(session: Session, name: str, node: str) -> OwnClient:
    return session.open_client(name, [node], invokers=partial(_Values, session), is_recorded=False)


def _ask(f: str, number: int) -> Ask:
    return Ask(f, PRELOAD.format(number), number)


def _count(session: Session) -> int:
    return session.test.preload_mb * MB // VALUE_BYTES


def _value(seed: int, number: int) -> str:
    """Every value is different, so that the database cannot deduplicate them."""
    block = _block(seed)
    cut = number * 7919 % len(block)
    return block[cut:] + block[:cut]


@lru_cache(maxsize=1)
def _block(seed: int) -> str:
    return random.Random(seed).randbytes(VALUE_BYTES // 2).hex()
