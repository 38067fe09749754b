"""Proves that the user's client can use a new key, before any key retires. Otherwise, the run keeps its first keys.

For example, `set_up` may have created a row for each key, and writes of other keys may do nothing.
"""

from contextlib import closing
from itertools import islice

from sunder.harness.core.interpreter import RETRY_NS
from sunder.harness.core.keys import can_retire
from sunder.harness.core.participant import Participant
from sunder.harness.core.rounds.reads import ask_for
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Replication
from sunder.history.controls import Controls
from sunder.history.generator import SECOND, sequence, skip_operations
from sunder.history.op import READER, SAME_KEYS
from sunder.workloads.keys import answer_of, find_written_key, in_generation

GENERATION = 999_999_999
"""No run reaches this generation."""

FIRST = 2_000_000_000
"""The number of the first operation. No client writes the same values."""

OPERATIONS_MAX = 40
WRITES = 3
PATIENCE_NS = 5 * SECOND
"""How long a write may need until a read through any node shows it."""


class NewKeyProof(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        # A database with an inspector would find these keys, and the history would not explain them.
        return session.keys.lifetime is not None and Replication.of(session.database).read_every_node

    async def set_up(self) -> None:
        controls = Controls()
        with controls.timing("new keys", lambda: self.session.world.now_ns() / SECOND):
            await self._try_keys()
        controls.record(self.session.recorder)

    async def _try_keys(self) -> None:
        for part in self.session.parts():
            if can_retire(part.workload) and (key := await _find_unusable_key(part)):
                self.session.keys.fix()
                self.session.recorder.observe(SAME_KEYS, f"no read showed a write of the new key {key}")
                return


async def _find_unusable_key(session: Session) -> str:
    """Writes new keys as the workload does. Returns "" as soon as a read shows this, and otherwise one of the keys."""
    world, workload = session.world, session.workload
    generator = workload.generator(session.test.workload_options)
    asks = islice(sequence(skip_operations(generator, FIRST) or generator, session.draw), OPERATIONS_MAX)
    moved = (in_generation(ask, GENERATION) for ask in asks)
    writes = [(ask, key) for ask in moved if (key := find_written_key(ask, workload.final_f))][:WRITES]
    if not writes:
        return ""
    end_ns = world.now_ns() + PATIENCE_NS
    while world.now_ns() < end_ns:
        for node in world.nodes:
            with closing(session.open_client(READER, [node], is_recorded=False)) as client:
                for ask, key in writes:
                    await client.perform(ask)
                    found = await client.perform(ask_for(session, key))
                    blank = await client.perform(ask_for(session, f"{key}9"))
                    if found.type != "ok":  # each further read would probably fail as well
                        break
                    if answer_of(found) not in (None, [], answer_of(blank)):
                        return ""
        await world.sleep(RETRY_NS)
    return writes[0][1]
