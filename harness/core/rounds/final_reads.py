"""The end of a run: nodes report what they store, and clients read every key."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing

from sunder.harness.core.parts import Replication, Timing
from sunder.harness.core.rounds.reads import READERS, RETRY_NS, ask_for, perform
from sunder.harness.core.session import Session
from sunder.history.op import READER, Op


async def read_final_state(session: Session, new_key: str) -> None:
    """Reads the state of every node, then every key through the cluster, then the state of every node again.

    `new_key` is the key that clients used only after the heal, or "" if there is none.
    """
    keys = [*dict.fromkeys([*session.list_final_keys(), *filter(None, [new_key])])]
    await session.inspector.before_final_reads(keys)
    await _read_each(session, await _read_through_every_node(session, keys))
    await session.inspector.after_final_reads()
    if not session.test.world.simulated:
        await session.nemesis.record_state()  # a node may have exited since the recovery


async def _read_through_every_node(session: Session, keys: Sequence[str]) -> list[str]:
    """Reads every key through each node that serves clients. Returns the keys for which this failed on any node.

    If clients do not use all nodes, reads nothing and returns all keys.
    """
    world = session.world
    if not (Replication.of(session.database).read_every_node and session.cluster.clients_use_every_node):
        return [*keys]
    end_ns = world.now_ns() + Timing.of(session.database).last_read_seconds * 1e9
    unread = set(keys)
    failed: set[str] = set()

    async def read_all(node: str) -> None:
        silent = False

        async def read(key: str, reader: str) -> None:
            nonlocal silent
            while (
                silent or (await _read_through(session, key, node, f"{READER}-{node}{reader}")).type != "ok"
            ):
                if silent or world.now_ns() >= end_ns:
                    silent = True  # each further read would probably time out as well
                    failed.add(key)
                    return
                await world.sleep(RETRY_NS)
            unread.discard(key)
            session.report_progress()

        await _side_by_side(session, keys, read)

    absent = await world.absent()
    await asyncio.gather(*(read_all(node) for node in world.nodes if node not in absent))
    return [key for key in keys if key in unread | failed]


async def _read_each(session: Session, keys: Sequence[str]) -> None:
    """Makes the final read of each key. After an error, tries the next node.

    All keys share one time limit. When it is reached, each remaining key gets only a few attempts.
    """
    world = session.world
    end_ns = world.now_ns() + Timing.of(session.database).last_read_seconds * 1e9
    turn, attempts_min = 0, len(world.nodes)

    async def read(key: str, reader: str) -> None:
        nonlocal turn, attempts_min
        attempts = 1
        while (
            await _read_through(session, key, world.nodes[turn % len(world.nodes)], f"{READER}{reader}")
        ).type != "ok":
            turn += 1
            if world.now_ns() >= end_ns and attempts >= attempts_min:
                attempts_min = 1  # no node answers, so try the remaining keys only once
                return
            attempts += 1
            await world.sleep(RETRY_NS)
        attempts_min = len(world.nodes)

    await _side_by_side(session, keys, read)


async def _side_by_side(
    session: Session, keys: Sequence[str], read: Callable[[str, str], Awaitable[None]]
) -> None:
    """Calls `read` for every key. Unless the world is deterministic, up to READERS reads run at the same time.

    `read` gets the key, and a suffix for the name of its process.
    """
    waiting = iter(keys)

    async def work(suffix: str) -> None:
        for key in waiting:
            await read(key, suffix)

    if session.test.world.deterministic:
        await work("")
    else:
        await asyncio.gather(*(work(f"/{number}" if number else "") for number in range(READERS)))


async def _read_through(session: Session, key: str, node: str, reader: str = READER) -> Op:
    """Makes the final read of a key through this node, and returns its completion."""
    with closing(session.invoker(reader, node)) as client:
        return await perform(client, session.recorder, reader, node, ask_for(session, key, final=True))
