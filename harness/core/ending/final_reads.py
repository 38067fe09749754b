"""The end of a run: nodes report what they store, and clients read every key."""

import asyncio
from collections.abc import Sequence

from sunder.harness.core.cluster.formation import REFUSAL_S
from sunder.harness.core.keys.reads import count_readers, read_keys
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.session import Session
from sunder.harness.core.spec.guarantees import WHOLE_READS
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.parts import Replication, Timing
from sunder.history.generator import SECOND
from sunder.history.op import READER


async def read_final_state(
    session: Session, keys: Sequence[str], inspector: Inspector, watcher: Watcher
) -> None:
    """Reads the state of every node, then every key through the cluster, then the state of every node again."""
    await inspector.before_final_reads(keys)
    await _read(session, await _read_through_every_node(session, keys), READER, session.world.nodes)
    for source in inspector.follow_repairs():
        await watcher.await_agreement(source, is_owed=watcher.promise.must_agree, shares_rest=True)
    await inspector.after_final_reads()


async def _read_through_every_node(session: Session, keys: Sequence[str]) -> list[str]:
    """Reads every key through each node that serves clients. Returns the keys for which this failed on any node.

    If clients do not use all nodes, reads nothing and returns all keys.
    """
    world = session.world
    if not (Replication.of(session.database).read_every_node and session.cluster.clients_use_every_node):
        return [*keys]
    absent = await world.absent()
    present = [node for node in world.nodes if node not in absent]

    async def read(node: str, keys: Sequence[str], *, is_brief: bool = False) -> list[str]:
        return await _read(session, keys, f"{READER}-{node}", [node], is_brief=is_brief)

    refusing = {*filter(session.cluster.formation.refuses_by_design, present)}
    unread = await asyncio.gather(*(read(node, keys, is_brief=node in refusing) for node in present))
    left = dict(zip(present, unread, strict=True))
    # If some of the nodes that should refuse reads have served one after all, the others may just be slow. Try them
    # again with the full time limit.
    if any(len(left[node]) < len(keys) for node in refusing):
        left |= {node: await read(node, left[node]) for node in sorted(refusing) if left[node]}
    failed = {key for own in left.values() for key in own}
    return [key for key in keys if key in failed or not present]


async def _read(
    session: Session, keys: Sequence[str], name: str, nodes: Sequence[str], *, is_brief: bool = False
) -> list[str]:
    """Makes the final read of each key through one of these nodes. Returns the keys for which this failed."""
    # Other final reads may take a lock or move a position, so each has a connection of its own.
    changes_nothing = session.workload.final_f in WHOLE_READS
    clients = [
        session.open_client(f"{name}/{number}" if number else name, nodes, keeps_connection=changes_nothing)
        for number in range(count_readers(session))
    ]
    seconds = Timing.of(session.database).last_read_seconds
    if is_brief:
        seconds = min(seconds, REFUSAL_S)
    patience, began_ns = session.cluster.patience, session.world.now_ns()
    limit_ns = patience.find_limit_ns(seconds * SECOND, *nodes)
    unread = await read_keys(session, clients, keys, lambda _: {"final": True}, limit_ns / SECOND)
    if len(unread) < len(keys) and len(nodes) == 1:
        patience.note_service(*nodes)
    elif keys and len(unread) == len(keys) and not is_brief:
        patience.give_up(began_ns, *nodes)
    return unread
