"""The fault `backup`: takes a backup of the database, and restores it later.

Data that was acknowledged before the backup must survive this. A canary proves that the restore had an effect: it is
written before the backup, changed after it, and must have its first value again at the end of the run.
"""

import asyncio
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from sunder.checkers.health.restore import RestoredCanary
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.cluster.canaries import Canary
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.participant import Participant
from sunder.harness.core.spec.client import Node
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.fault import Fault
from sunder.harness.core.spec.parts import Backups, Timing
from sunder.history.op import BACKUP

MARK_S = 4.0
"""How long a backup or a restore waits for its canary. Another fault may keep all writes from succeeding."""

POLL_S = 0.1


@dataclass
class Taken:
    """A backup, and what is known about its canary."""

    content: Any
    canary: Canary | None
    empty: Any
    """What the canary's key returned before it was written."""
    saved: Any
    """What it returned before the backup."""
    changed: Any = None
    """What it returned between the backup and the restore. None if no such change was seen."""
    changing: asyncio.Task[None] | None = None


class Backup(Fault):
    """Takes a backup of the database, and restores it later."""

    name = BACKUP
    call_seconds = 300.0
    affects = "processes"

    async def inject(self, cluster: Cluster, node: Node) -> str:
        assert isinstance(cluster, RunningCluster)
        canary, empty, saved = await _write_canary(cluster)
        content = await cluster.change(Backups.of(cluster.database).back_up)
        if content is None:
            raise ValueError("`back_up` returned nothing: return the backup, or the name of its file")
        if cluster.backup is not None and cluster.backup.changing is not None:
            cluster.backup.changing.cancel()
        taken = cluster.backup = Taken(content, canary, empty, saved)
        if canary is not None:
            taken.changing = asyncio.create_task(_change(cluster, taken, canary))
        size = f" of {len(content):,} bytes" if isinstance(content, bytes) else ""
        return f"a backup{size}"

    async def heal(self, cluster: Cluster, node: Node) -> None:
        """Restores the latest backup. Does nothing if it has already been restored."""
        assert isinstance(cluster, RunningCluster)
        taken: Taken | None = cluster.backup
        if taken is None:
            return
        if taken.changing is not None:
            await asyncio.wait([taken.changing], timeout=MARK_S)
            taken.changing.cancel()
        await cluster.change(Backups.of(cluster.database).restore, taken.content)
        cluster.backup = None
        cluster.restored.append(taken)
        cluster.streams.close()  # they may still hold changes that the restore has undone


async def _write_canary(cluster: RunningCluster) -> tuple[Canary | None, Any, Any]:
    """Writes a new canary. Returns it with its answers before and after this write, or None if no write succeeds."""
    with suppress(TimeoutError):
        async with asyncio.timeout(MARK_S):
            for operations in cluster.canaries.list_operations():
                for node in cluster.canaries.list_writers():
                    with closing(cluster.canaries.make(operations)) as canary:
                        empty = await canary.read(node)
                        if empty.type != "ok" or (await canary.write(node)).type != "ok":
                            continue
                        for _ in range(5):  # reads may be stale
                            # Read twice, because in a user's model a read may remove the value.
                            saved = await canary.read(node)
                            again = await canary.read(node) if saved.type == "ok" else saved
                            if again.type != "ok":
                                break
                            if empty.value != saved.value == again.value:
                                return canary, empty.value, saved.value
                            await asyncio.sleep(POLL_S)
    return None, None, None


async def _change(cluster: RunningCluster, taken: Taken, canary: Canary) -> None:
    """Writes the canary again, until a node shows the change."""
    while True:
        for node in cluster.canaries.list_writers():
            with closing(canary):
                # After a refusal, read anyway. An earlier attempt may have made the same change.
                if (await canary.write(node, 2)).type == "info":
                    continue
                await asyncio.sleep(POLL_S)
                found = await canary.read(node)
            if found.type == "ok" and found.value not in (taken.saved, taken.empty):
                taken.changed = found.value
                return
        await asyncio.sleep(POLL_S)


async def restored_canaries(cluster: RunningCluster, nodes: list[str]) -> list[RestoredCanary]:
    """Reads the canary of each restored backup through these nodes. Waits a while for nodes that lag behind."""
    clock = asyncio.get_running_loop()
    end = clock.time() + Timing.of(cluster.database).formation_seconds

    async def state(taken: Taken, node: str) -> str:
        if taken.canary is None or (found := await taken.canary.read(node)).type != "ok":
            return ""
        return "saved" if found.value == taken.saved else "empty" if found.value == taken.empty else "changed"

    async def await_canary(taken: Taken) -> RestoredCanary:
        while True:
            states = await concurrently(state(taken, node) for node in nodes)
            if taken.canary is not None:
                taken.canary.close()
            if taken.canary is None or {*states} - {""} == {"saved"} or clock.time() > end:
                shown = {node: each for node, each in zip(nodes, states, strict=True) if each}
                return RestoredCanary(
                    taken.canary.key if taken.canary else "", taken.changed is not None, shown
                )
            await asyncio.sleep(5 * POLL_S)

    return [await await_canary(taken) for taken in cluster.restored]


class Restores(Participant):
    """Records whether each restore has brought back the canary of its backup."""

    async def finish(self) -> None:
        session = self.session
        absent = await session.world.absent()
        present = [node for node in session.world.nodes if node not in absent]
        for canary in await restored_canaries(session.cluster, present):
            session.recorder.observe("restored", msgspec.to_builtins(canary))
