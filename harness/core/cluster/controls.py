"""The positive controls of the clients (history/controls.py). They run once the cluster has formed, before the load.

Each raises UsageError if it shows a mistake in the set-up. If it cannot be made, for example because the client has no
use for new keys, it proves nothing, and the run goes on without it.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from sunder.harness.common.errors import UsageError
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.cluster.markers import Marker, list_markings, writers
from sunder.harness.core.parts import Timing
from sunder.harness.core.world import Unsupported
from sunder.workloads.markers import Marking

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster

POLL_S = 0.05

OWN_READ_S = 0.5
"""If no reader sees a write for this long, its writer is asked. If that sees nothing either, the key is not usable."""

VISITS_MAX = 3


def refuse_set_up(problem: str) -> UsageError:
    return UsageError(
        f"a control before the load has failed: {problem}. To run the test anyway, add --waive formation"
    )


async def pass_value(cluster: Cluster) -> str:
    """Writes a marker as a client of the load, and reads it as a final reader. Returns their node, or "".

    Both are open at the same time. So if clients have processes, the value passes from one process to another.
    """
    for marking in list_markings(cluster):
        for node in writers(cluster):
            with (
                closing(Marker(cluster, marking, "load")) as writer,
                closing(Marker(cluster, marking, "checks", writer.key)) as reader,
            ):
                empty = await writer.read(node)
                if empty.type == "ok" and (await writer.write(node)).type == "ok":
                    if await _await_value(cluster, node, writer, reader, empty.value):
                        return node
                    break
    return ""


async def _await_value(cluster: Cluster, node: str, writer: Marker, reader: Marker, empty: object) -> bool:
    async def shows(marker: Marker, seconds: float) -> bool | None:
        """Returns None if the last read has failed."""
        end = clock.time() + seconds
        while (read := await marker.read(node)).type != "ok" or read.value == empty:
            if clock.time() >= end:
                return False if read.type == "ok" else None
            reader.close()  # a connection may keep its snapshot
            await asyncio.sleep(POLL_S)
        return True

    clock, patience = asyncio.get_running_loop(), Timing.of(cluster.database).formation_seconds
    if await shows(reader, OWN_READ_S):
        return True
    # The writer reads twice, because a read may take the value away, as `dequeue` does.
    if not (await shows(writer, 0) and await shows(writer, 0)):
        return False
    if (has_arrived := await shows(reader, patience)) is False:
        raise refuse_set_up(
            f"a client read its own write of {writer.key} through {node}, but another client did not see it there within "
            f"{patience:g} s. Let each write commit, and let all clients use the same names, tables and prefixes"
        )
    return bool(has_arrived)


async def find_reached_nodes(cluster: Cluster) -> dict[str, bool]:
    """Opens a client for each node. Returns whether the node's own sockets show it, for those that have answered.

    This works for clients in any language. Returns nothing if they show no client at all, as with UDP.
    """
    found: dict[str, bool] = {}
    if marking := next(list_markings(cluster), None):
        with suppress(Unsupported):
            nodes = cluster.world.nodes
            peers = {cluster.world.node(each).address for each in nodes}
            answers = await concurrently(_visit(cluster, marking, node, peers) for node in nodes)
            found = {node: each for node, each in zip(nodes, answers, strict=True) if each is not None}
    return found if any(found.values()) else {}


async def _visit(cluster: Cluster, marking: Marking, node: str, peers: set[str]) -> bool | None:
    """A client has reached a node if it has made a new connection, or if its driver keeps one open."""
    control = cluster.world.node(node)
    for _ in range(VISITS_MAX):
        with closing(Marker(cluster, marking)) as marker:
            before = await control.list_callers()
            read = await marker.read(node)
            after = await control.list_callers()
        if before is None or after is None or read.type != "ok":
            return None
        if after.addresses - peers or after.accepted > before.accepted:
            return True
    return False
