"""sunder's own reads of the workload's keys."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any

from msgspec.structs import replace

from sunder.harness.core.interpreter import OwnClient, begin_at, is_ok, perform_all
from sunder.harness.core.session import Session
from sunder.history.generator import NEVER, Ask
from sunder.history.op import AUDITOR

KEYS_PER_READER = 10


def count_readers(session: Session, keys: int = NEVER) -> int:
    """Returns how many reads of this many keys run at the same time through one node."""
    return min(session.test.world.pacing.readers_max, keys // KEYS_PER_READER + 1)


def ask_for(session: Session, key: Any, **meta: Any) -> Ask:
    """Returns the operation of the session's workload that reads a key."""
    if meta.get("final"):  # the invoker completes a final read itself
        return Ask(session.workload.final_f, key, None, meta)
    return replace(session.workload.make_read(key, session.test.workload_options), meta=meta)


async def read_keys(
    session: Session,
    clients: Sequence[OwnClient],
    keys: Sequence[Any],
    find_meta: Callable[[Any], Mapping[str, Any]],
    patience_seconds: float,
    goes_on: Callable[[], bool] = lambda: True,
) -> list[Any]:
    """Reads each key, and closes the clients. Returns the keys that could not be read."""

    def note_progress(_: object) -> bool:
        session.report_progress()
        return True

    with ExitStack() as stack:
        results = await perform_all(
            session.world,
            [stack.enter_context(closing(client)) for client in clients],
            [ask_for(session, key, **find_meta(key)) for key in keys],
            patience_seconds=patience_seconds,
            accepts=note_progress,
            goes_on=goes_on,
        )
    return [key for key, done in zip(keys, results, strict=True) if not is_ok(done)]


async def audit(
    session: Session,
    keys: Sequence[Any],
    nodes: Sequence[str] = (),
    *,
    patience_seconds: float = 0,
    goes_on: Callable[[], bool] = lambda: True,
    meta: Mapping[Any, Mapping[str, Any]] = {},
) -> list[Any]:
    """Reads each key as a client would, through one of the nodes. Checkers judge the answers. Returns the keys that could
    not be read.

    By default, uses all nodes, and begins at the one that has answered last. `meta` has that of the reads of some keys.
    """
    nodes, answered = nodes or session.world.nodes, session.recorder.answered
    first = nodes.index(answered) if answered in nodes else 0
    # Each reader begins at a different node, because a single node may have lost old data. Each connection is recorded
    # as a separate process, because it may see older data than the previous connection did.
    clients = [
        session.open_client(lambda: f"{AUDITOR}{next(session.auditors)}", begin_at(nodes, first + reader))
        for reader in range(count_readers(session, len(keys)))
    ]
    return await read_keys(session, clients, keys, lambda key: meta.get(key, {}), patience_seconds, goes_on)
