"""sunder's own reads of the workload's keys: those that the history records, and those that it does not."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any

from sunder.harness.core.session import Session
from sunder.history.generator import Ask
from sunder.history.journal import MemoryJournal
from sunder.history.op import AUDITOR, Header, Op
from sunder.history.recorder import Recorder
from sunder.workloads.invoker import Invoker
from sunder.workloads.pass_through import PassThrough

RETRY_NS = 250_000_000

READERS = 8
"""The number of reads that run at the same time through one node."""

KEYS_PER_READER = 10


def count_readers(session: Session, keys: int) -> int:
    """Returns how many reads of this many keys run at the same time."""
    return 1 if session.test.world.deterministic else min(READERS, keys // KEYS_PER_READER + 1)


def ask_for(session: Session, key: Any, **meta: Any) -> Ask:
    """Returns the operation of the session's workload that reads a key."""
    workload, value = session.workload, None
    if isinstance(workload, PassThrough) and not meta.get(
        "final"
    ):  # the invoker completes a final read itself
        value = workload.final_value(key, session.test.workload_options)
    return Ask(workload.final_f, key, value, meta)


async def perform(client: Invoker, recorder: Recorder, process: str, node: str, ask: Ask) -> Op:
    """Performs and records one operation. Returns its completion."""
    op = client.prepare(Op(process, "invoke", ask.f, ask.key, ask.value, node=node, meta=ask.meta))
    return recorder.complete(await client.invoke(recorder.invoke(op), recorder))


class Unrecorded:
    """Performs operations that are not in the history. Keeps its connections until `close`."""

    def __init__(self, session: Session) -> None:
        self._recorder = Recorder(MemoryJournal(Header()), session.world.now_ns)
        self._clients: dict[tuple[str, str, str], Invoker] = {}

    async def perform(self, part: Session, node: str, process: str, ask: Ask) -> Op:
        """`part` is the session of the operation's workload. Each process performs one operation at a time."""
        place = part.workload.name, node, process
        if place not in self._clients:
            self._clients[place] = part.invoker(process, node)
        done = await perform(self._clients[place], self._recorder, process, node, ask)
        if done.type != "ok":  # a late answer must not reach the next request
            self._clients.pop(place).close()
        return done

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()


async def audit(
    session: Session,
    keys: Sequence[Any],
    nodes: Sequence[str] = (),
    goes_on: Callable[[], bool] = lambda: True,
) -> list[Any]:
    """Reads each key as a client would, through one of the nodes. Checkers judge the answers.

    Gives up when no node answers, and returns the keys that are left. By default, uses all nodes, and begins at the one
    that has answered last.
    """
    waiting, nodes, answered = deque(keys), nodes or session.world.nodes, session.recorder.answered

    async def work(at: int) -> None:
        failures = 0
        while waiting and failures < len(nodes) and goes_on():
            # Each connection is a session of its own, because it may see older data than the one before it.
            process, node = f"{AUDITOR}{next(session.auditors)}", nodes[at % len(nodes)]
            with closing(session.invoker(process, node)) as client:
                while waiting and goes_on():
                    key = waiting.popleft()
                    done = await perform(client, session.recorder, process, node, ask_for(session, key))
                    if done.type != "ok":
                        waiting.append(key)
                        break
                    failures = 0
            at, failures = at + 1, failures + 1

    # Each reader begins at another node, because a single node may have lost old data.
    first = nodes.index(answered) if answered in nodes else 0
    await asyncio.gather(*(work(first + reader) for reader in range(count_readers(session, len(keys)))))
    return [*waiting]
