"""The last phase of a run: nodes report what they store, and clients read every key."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

import msgspec

from sunder.checkers.faults import BACKUP
from sunder.harness.config.settings import REPEATABLE
from sunder.harness.run.observation import OBSERVE_EVERY_NS, report_progress
from sunder.harness.run.recovery import RETRY_NS
from sunder.harness.run.session import Session
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import PROBE, READER, Header, Op
from sunder.history.recorder import Recorder

REPAIR_NS = 500_000_000
"""How long to wait for the background repairs that the final reads trigger."""

READERS = 8
"""The number of final reads that run at the same time through one node."""

REST_LOOKS = 4
"""How many times to check, at the end of a run, whether anti-entropy has stopped sending keys."""

COMPARISON_PAUSES_NS = (0, 250_000_000, 500_000_000, 1_000_000_000, 2_000_000_000, 4_000_000_000)
"""The pause before each comparison of the replicas. Only keys that still differ are compared again."""


async def read_final_state(session: Session, new_key: str) -> None:
    """Reads the state of every node, then every key through the cluster, then the state of every node again.

    `new_key` is the key that clients used only after the heal, or "" if there is none.
    """
    test, world, system, inspector = session.test, session.world, session.system, session.inspector
    keys = [*_keys(session), *filter(None, [new_key])]
    for node in inspector.probes:
        if await inspector.ask("homes", node, keys=keys) is not None:
            break
    await inspector.ask_all("hints", "replica", stage="quiet")
    await _read_each(session, await _read_through_every_node(session, keys))
    if system.compares_replicas:
        await _compare_replicas(session, keys)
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
        for marked in await session.system.restored_markers(
            [n for n in session.world.nodes if n not in absent]
        ):
            session.recorder.observe("restored", msgspec.to_builtins(marked))


def _keys(session: Session) -> list[str]:
    """Returns the keys to read at the end."""
    test = session.test
    if test.schedule is not None and test.schedule.keys:
        return list(test.schedule.keys)
    workload = test.workload
    usual = workload.keys(test.load)
    has_transactions = workload.final_f == "txn"
    if not has_transactions and not session.system.chooses_keys:
        return usual
    # Clients may have used new keys, so look for them in the history.
    events = [op for op in read_journal(session.journal.bytes()).events if op.f in workload.operations]
    if has_transactions:
        # An operation that was abandoned at the end has no value.
        return [*dict.fromkeys(step[1] for op in events for step in op.value or ())] or usual
    return [*dict.fromkeys([*usual, *(op.key for op in events if isinstance(op.key, str))])]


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


async def _compare_replicas(session: Session, keys: Sequence[str]) -> None:
    """Reads every key through each node, even if clients never use the node.

    Replicas may lag behind, so keys whose answers differ are read again for a few seconds. The last answers may still
    be stale, so the history records them as observations of the process PROBE, and not as reads by clients.
    """
    world = session.world
    absent = await world.absent()
    nodes = [node for node in world.nodes if node not in absent]
    limit_ns = session.system.last_read_seconds * 1e9
    end_ns = world.now_ns() + limit_ns
    unrecorded = Recorder(MemoryJournal(Header()), world.now_ns)
    answers: dict[str, dict[str, Op]] = {}
    """Maps each key to the last answer of each node."""
    errors: dict[str, str | None] = {}
    """Says for each node why its last answers are missing or incomplete."""
    serving = set[str]()

    async def read_all(node: str, keys: Sequence[str]) -> None:
        stop_ns = world.now_ns() + limit_ns
        errors.pop(node, None)

        async def read(key: str, reader: str) -> None:
            if node in errors:
                return
            if world.now_ns() >= stop_ns:
                errors[node] = f"it had answered only some keys after {session.system.last_read_seconds:g} s"
                return
            done = await _read_through(session, key, node, f"{READER}-{node}{reader}", unrecorded)
            if done.type != "ok":
                errors[node] = done.error
                return
            answers[key][node] = done
            serving.add(node)
            report_progress(session)

        await _side_by_side(session, keys, read)

    for turn, pause_ns in enumerate(COMPARISON_PAUSES_NS):
        await world.sleep(pause_ns)
        answers |= {key: {} for key in keys}
        await asyncio.gather(*(read_all(node, keys) for node in nodes))
        if turn:  # a node that has refused two reads probably refuses all of them
            nodes = [node for node in nodes if node in serving]
        keys = [key for key in keys if len(answers[key]) < len(nodes) or _differ(answers[key].values())]
        if not keys or world.now_ns() >= end_ns:
            break
    recorder = session.recorder
    for node, error in errors.items():
        recorder.complete(
            recorder.invoke(Op(PROBE, "invoke", "answer", node=node)).completed("fail", error=error)
        )
    for key, each in answers.items():
        for node, done in each.items():
            value = done.value[0][2] if done.f == "txn" else done.value
            recorder.observe("answer", value, key, node)


def _differ(answers: Iterable[Op]) -> bool:
    first, *others = [answer.value for answer in answers] or [None]
    return any(other != first for other in others)


async def _read_through(
    session: Session, key: str, node: str, reader: str = READER, recorder: Recorder | None = None
) -> Op:
    """Makes the final read of a key through this node, and returns its completion."""
    client, recorder = session.client(reader, node), recorder or session.recorder
    op = client.prepare(
        Op(reader, "invoke", session.test.workload.final_f, key, node=node, meta={"final": True})
    )
    done = recorder.complete(await client.invoke(recorder.invoke(op), recorder))
    client.close()
    return done
