"""The last phase of a run: nodes report what they store, and clients read every key."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from sunder.checkers.health.faults import BACKUP
from sunder.harness.config.settings import REPEATABLE
from sunder.harness.core.phases.comparison import READERS, final_keys
from sunder.harness.core.inspector import OBSERVE_EVERY_NS
from sunder.harness.core.phases.observation import report_progress
from sunder.harness.core.phases.recovery import RETRY_NS
from sunder.harness.core.session import Session
from sunder.history.op import READER, Op

REPAIR_NS = 500_000_000
"""How long to wait for the background repairs that the final reads trigger."""

REST_LOOKS = 4
"""How many times to check, at the end of a run, whether anti-entropy has stopped sending keys."""


async def read_final_state(session: Session, new_key: str) -> None:
    """Reads the state of every node, then every key through the cluster, then the state of every node again.

    `new_key` is the key that clients used only after the heal, or "" if there is none.
    """
    test, world, system, inspector = session.test, session.world, session.system, session.inspector
    keys = [*dict.fromkeys([*final_keys(session), *filter(None, [new_key])])]
    for node in inspector.probes:
        if await inspector.ask("homes", node, keys=keys) is not None:
            session.recorder.observe("quorums", dict(system.quorums))
            break
    await inspector.ask_all("hints", "replica", stage="quiet")
    await _read_each(session, await _read_through_every_node(session, keys))
    if system.repairs_after_reads:
        await world.sleep(REPAIR_NS)
    began = world.now_ns()
    while world.now_ns() - began < test.recovery_ns:
        if await inspector.hints_delivered("read"):  # the final reads can cause new hints
            break
        await world.sleep(OBSERVE_EVERY_NS)
    await inspector.ask_all("hints", "replica", stage="read")
    if test.settings.world != "sim":
        await session.nemesis.record_state()  # a node may have exited since the recovery
    interval_seconds = system.exchange_interval_seconds
    if interval_seconds is not None and inspector.probes and test.observes:
        for turn in range(REST_LOOKS):
            if turn:
                await world.sleep(int(interval_seconds * 1.25e9))
            await inspector.ask_all("exchanged", stage="rest")


async def read_restored_markers(session: Session) -> None:
    """Records whether each restore has brought back the marker of its backup."""
    if BACKUP in session.test.families:
        absent = await session.world.absent()
        present = [node for node in session.world.nodes if node not in absent]
        for marked in await session.system.restored_markers(present):
            session.recorder.observe("restored", msgspec.to_builtins(marked))


async def _read_through_every_node(session: Session, keys: Sequence[str]) -> list[str]:
    """Reads every key through each node that serves clients. Returns the keys for which this failed on any node.

    If clients do not use all nodes, reads nothing and returns all keys.
    """
    world = session.world
    if not session.system.asks_every_node:
        return [*keys]
    end_ns = world.now_ns() + session.system.last_read_seconds * 1e9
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
            report_progress(session)

        await _side_by_side(session, keys, read)

    absent = await world.absent()
    await asyncio.gather(*(read_all(node) for node in world.nodes if node not in absent))
    return [key for key in keys if key in unread | failed]


async def _read_each(session: Session, keys: Sequence[str]) -> None:
    """Makes the final read of each key. After an error, tries the next node.

    All keys share one time limit. When it is reached, each remaining key gets only a few attempts.
    """
    world = session.world
    end_ns = world.now_ns() + session.system.last_read_seconds * 1e9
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
    """Calls `read` for every key. On real nodes, up to READERS reads run at the same time.

    `read` gets the key, and a suffix for the name of its process.
    """
    waiting = iter(keys)

    async def work(suffix: str) -> None:
        for key in waiting:
            await read(key, suffix)

    if session.test.settings.world in REPEATABLE:
        await work("")
    else:
        await asyncio.gather(*(work(f"/{number}" if number else "") for number in range(READERS)))


async def _read_through(session: Session, key: str, node: str, reader: str = READER) -> Op:
    """Makes the final read of a key through this node, and returns its completion."""
    client, recorder = session.client(reader, node), session.recorder
    op = client.prepare(
        Op(reader, "invoke", session.test.workload.final_f, key, node=node, meta={"final": True})
    )
    done = recorder.complete(await client.invoke(recorder.invoke(op), recorder))
    client.close()
    return done
