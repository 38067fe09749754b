"""Fills the database before the test, because some bugs appear only in large clusters. Reads the data back at the end."""

import asyncio
import random
from collections.abc import Iterator
from contextlib import closing
from functools import lru_cache

import msgspec

from sunder.checkers.health.preload import ReadBack
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.participant import Participant
from sunder.harness.core.parts import Replication, Timing
from sunder.harness.core.progress import Progress
from sunder.harness.core.session import Session
from sunder.history.op import READER
from sunder.workloads.connection import Connection, Definite, Indefinite

VALUE_BYTES = 100_000
"""The size of each value. Many databases refuse values of more than 1 MB."""

RETRY_NS = 100_000_000

ATTEMPTS_MAX = 100
"""The run ends if this many attempts to write the same value fail, for example because the database is full."""

MB = 1_000_000

KEY = "preload{}"

SAMPLE_MAX = 500
"""The number of values that are read back through each node. If there are more, the seed chooses a sample."""


class Preload(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return bool(session.test.preload_mb)

    async def set_up(self) -> None:
        await preload(self._session)

    async def finish(self) -> None:
        await read_preloaded(self._session)


async def preload(session: Session) -> None:
    """Writes values until the database has the size that the user wants. The history does not contain them.

    Raises NodeProblem if a value cannot be written.
    """
    test, world = session.test, session.world
    waiting = iter(range(_count(session)))

    async def write(connection: Connection, numbers: Iterator[int]) -> None:
        for number in numbers:
            await _write_key(session, connection, KEY.format(number), _value(session.test.seed, number))
            if session.progress is not None:
                done = f"preload {number * VALUE_BYTES // MB} of {test.preload_mb} MB"
                session.progress(Progress(phase=done, seconds=world.now_ns() / 1e9, total_seconds=0))

    nodes = [world.nodes[i % len(world.nodes)] for i in range(test.concurrency)]
    connections = [_connection(session, node, "preload") for node in nodes]
    try:
        await asyncio.gather(*(write(each, waiting) for each in connections))
    finally:
        for connection in connections:
            connection.close()
    await world.start()  # the nodes are already running, so this only sets the clock to zero


async def _write_key(session: Session, connection: Connection, key: str, value: str) -> None:
    error = ""
    for _ in range(ATTEMPTS_MAX):
        try:
            await connection.put(key, value)
            return
        except (Definite, Indefinite) as problem:
            error = str(problem)
            await session.world.sleep(RETRY_NS)
    raise NodeProblem(f"the database cannot store {session.test.preload_mb} MB: {key} failed with {error}")


async def read_preloaded(session: Session) -> None:
    """Reads the values back through each node that must have them, and records which are lost or changed."""
    world, count = session.world, _count(session)
    sample = sorted(random.Random(session.test.seed).sample(range(count), min(count, SAMPLE_MAX)))
    absent = await world.absent()
    present = [node for node in world.nodes if node not in absent]
    # A reader stays on its node. Any other client follows the leader, if the database's clients do so.
    has_all = session.cluster.clients_use_every_node or Replication.of(session.database).replicas_agree
    readers = {node: f"{READER}-{node}" for node in present if has_all}
    readers = readers or dict.fromkeys(present[:1], "preload")

    async def read(node: str) -> None:
        with closing(_connection(session, node, readers[node])) as connection:
            found = await _read_back(session, connection, sample)
            session.recorder.observe("preload", msgspec.to_builtins(found), node=connection.node or node)

    await asyncio.gather(*map(read, readers))


async def _read_back(session: Session, connection: Connection, sample: list[int]) -> ReadBack:
    """Reads each value. Repeats wrong answers and errors while others still improve, because a node may be catching up."""
    world, patience_ns = session.world, int(Timing.of(session.database).last_read_seconds * 1e9)
    waiting, wrong, error = dict.fromkeys(sample), dict[int, str](), ""
    end_ns = world.now_ns() + patience_ns
    while waiting and world.now_ns() < end_ns:
        for number in [*waiting]:
            try:
                values = (await connection.get(KEY.format(number))).values
            except (Definite, Indefinite) as problem:
                error = str(problem)
                if world.now_ns() > end_ns:
                    break
                continue
            if _value(session.test.seed, number) in values:
                del waiting[number]
                wrong.pop(number, None)
                end_ns = world.now_ns() + patience_ns
            else:
                wrong[number] = "changed" if values else "lost"
        if waiting:
            await world.sleep(5 * RETRY_NS)
    lost, changed = (tuple(KEY.format(n) for n in wrong if wrong[n] == kind) for kind in ("lost", "changed"))
    unread = error if len(waiting) > len(wrong) else ""
    return ReadBack(len(sample), len(sample) - len(waiting), lost, changed, unread)


def _connection(session: Session, node: str, client: str) -> Connection:
    """Returns a connection that stores text under plain keys, whatever the workload of the run is."""
    return session.cluster.open_connection("register", node, client)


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
