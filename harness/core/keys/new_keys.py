"""Tests whether the user's client can use new keys, and does not confuse them with each other.

For example, `set_up` may have created a row for each key, so that writes to other keys do nothing. Or the client may
parse a number out of the key, so that `k3-w17` is the same row as `k3`. These test operations are not recorded in the
history.
"""

from contextlib import closing
from itertools import islice
from typing import Any

from msgspec.structs import replace

from sunder.harness.common.errors import UsageError
from sunder.harness.core.interpreter import RETRY_NS, OwnClient
from sunder.harness.core.keys.keys import Keys, can_retire
from sunder.harness.core.keys.reads import ask_for
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Replication
from sunder.history.controls import Controls
from sunder.history.generator import SECOND, Ask, sequence, skip_operations
from sunder.history.op import READER, SAME_KEYS
from sunder.workloads.keys import answer_of, find_written_key

SUFFIX = "999999-w999999999"
"""The suffix of the test keys. No run uses such a key, even if the client looks only at its first or its last number."""

SIMILAR = ("999999-w9999999999", "999998-w999999999", "9999999-w99999999")
"""The suffixes of keys that a client may confuse with SUFFIX: another generation, another key, and the same digits."""

FIRST = 2_000_000_000
"""The number of the first operation. It is so high that no other client writes the same values."""

OPERATIONS_MAX = 40
WRITES = 3
PATIENCE_NS = 5 * SECOND
"""How long a write may need until a read through any node shows it."""


async def explain_unusable_keys(session: Session) -> str:
    """Writes new keys as the workload does, and returns why they cannot be used. Returns "" as soon as a read shows one of
    the writes, and reads of similar keys do not.

    Raises UsageError if a write has changed a key of the workload, because no checker could explain this value.
    """
    world, workload = session.world, session.workload
    generator = workload.generator(session.test.workload_options)
    asks = islice(sequence(skip_operations(generator, FIRST) or generator, session.draw), OPERATIONS_MAX)
    writes = [(ask, key) for ask in asks if (key := find_written_key(ask, workload.final_f))][:WRITES]
    if not writes:
        return ""
    end_ns, blank = world.now_ns() + PATIENCE_NS, dict[str, Any]()
    while world.now_ns() < end_ns:
        for node in world.nodes:
            with closing(session.open_client(READER, [node], is_recorded=False)) as client:
                for ask, key in writes:
                    if key not in blank:
                        blank[key] = await _read(session, client, key + SUFFIX)
                    await client.perform(_add_suffix(ask))
                    if (read := await client.perform(ask_for(session, key + SUFFIX))).type != "ok":
                        break  # each further read would probably fail as well
                    if (found := answer_of(read)) in (None, []):
                        continue
                    confused = [each for each in SIMILAR if await _read(session, client, key + each) == found]
                    if not confused:
                        return ""
                    if found == blank[key] or not found:  # a counter without a row is 0
                        continue
                    if await _read(session, client, key) == found:
                        raise UsageError(
                            f"a write of the new key {key}{SUFFIX} has changed {key}, so the client does not keep "
                            "new keys apart, and no answer could be judged. Let it use the whole name of each key"
                        )
                    return f"the client does not keep the new keys {key}{SUFFIX} and {key}{confused[0]} apart"
        await world.sleep(RETRY_NS)
    return f"no read showed a write of the new key {writes[0][1]}{SUFFIX}"


async def _read(session: Session, client: OwnClient, key: str) -> Any:
    return answer_of(await client.perform(ask_for(session, key)))


def _add_suffix(ask: Ask) -> Ask:
    if ask.key is not None:
        return replace(ask, key=ask.key + SUFFIX)
    return replace(ask, value=[(f, key + SUFFIX, value) for f, key, value in ask.value])


class NewKeyProof(Participant):
    """Proves that the user's client can use a new key, before any key retires. Otherwise, the run keeps its first keys."""

    def __init__(self, session: Session, keys: Keys) -> None:
        super().__init__(session)
        self._keys = keys

    async def set_up(self) -> None:
        controls = Controls()
        with controls.timing("new keys", lambda: self.session.world.now_ns() / SECOND):
            for part in self.session.parts():
                if can_retire(part.workload) and (problem := await explain_unusable_keys(part)):
                    self._keys.fix()
                    self.session.recorder.observe(SAME_KEYS, problem)
                    break
        controls.record(self.session.recorder)


def has_new_keys(session: Session, keys: Keys) -> bool:
    """Whether the client is known to work with keys of sunder's choice."""
    cluster = session.cluster
    if session.test.world.simulated or not Replication.of(session.database).read_every_node:
        return True
    return bool(cluster.controls.passed.get("clients")) and not keys.are_fixed
