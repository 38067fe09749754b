"""The positive controls that work in every world (history/controls.py). They run before the run's clock starts.

A control that cannot be made, for example because the client has no use for new keys, proves nothing and stops nothing.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from sunder.harness.common.errors import UsageError
from sunder.harness.core.cluster.markers import Marker, list_markings, writers
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parts import Timing
from sunder.workloads.markers import Signal
from sunder.workloads.several import parts_of

if TYPE_CHECKING:
    from sunder.harness.core.cluster.cluster import Cluster

POLL_S = 0.05

OWN_READ_S = 0.5
"""If no reader sees a write for this long, its writer is asked. If that sees nothing either, the key is not usable."""


def refuse_set_up(problem: str) -> UsageError:
    return UsageError(
        f"a control before the load has failed: {problem}. To run the test anyway, add --waive formation"
    )


def are_wanted(cluster: Cluster) -> bool:
    return "formation" not in (*cluster.test.waive, *Checks.of(cluster.database).waived)


def list_signals(cluster: Cluster) -> list[Signal]:
    """Returns what the workloads offer in place of markers."""
    test, checks, found = cluster.test, Checks.of(cluster.database), list[Signal | None]()
    for part in parts_of(test.workload):
        with suppress(ValueError):  # `sunder try` also starts a database that lacks a guarantee
            found.append(part.make_signal(test.workload_options, checks.guarantees_by_checker(part)))
    return [*filter(None, found)]


async def prove_clients(cluster: Cluster) -> None:
    """Raises UsageError if a value does not pass from node to node, or from client to client."""
    formed, controls = cluster.formation.first, cluster.controls
    if formed is None or formed.unanswered or not are_wanted(cluster):
        return
    if formed.unreached or formed.missed:
        raise refuse_set_up(formed.problem() + ". `sunder try` shows the nodes' logs" * bool(formed.missed))
    controls.add("replication", formed.saw if formed.saw[1:] else ())
    with controls.timing("clients", asyncio.get_running_loop().time):
        controls.add("clients", filter(None, [await _pass_value(cluster)]))


async def _pass_value(cluster: Cluster) -> str:
    """Writes a value as a client of the load, and reads it as a final reader. Returns their node, or "".

    Both are open at the same time. So if clients have processes, the value passes from one process to another.
    """
    for marking in (*(each.marking for each in list_signals(cluster) if each.write), *list_markings(cluster)):
        for node in writers(cluster):
            with (
                closing(Marker(cluster, marking, "load")) as writer,
                closing(Marker(cluster, marking, "checks", writer.key)) as reader,
            ):
                empty = await writer.read(node)
                if empty.type == "ok" and await _write(writer, node):
                    if await _await_value(cluster, node, writer, reader, empty.value):
                        return node
                    break
    return ""


async def _write(writer: Marker, node: str) -> bool:
    """Tries a second connection too, so that one bad connection does not leave out the control."""
    if (outcome := (await writer.write(node)).type) == "fail":
        writer.close()
        outcome = (await writer.write(node)).type
    return outcome == "ok"


async def _await_value(cluster: Cluster, node: str, writer: Marker, reader: Marker, empty: object) -> bool:
    async def shows(marker: Marker, seconds: float) -> bool | None:
        """Returns None if the last read has failed."""
        end, looks = clock.time() + seconds, 0
        while (read := await marker.read(node)).type != "ok" or read.value == empty:
            if clock.time() >= end:
                return False if read.type == "ok" else None
            # An old connection may keep its snapshot, and a new one may need time to subscribe.
            if (looks := looks + 1).bit_count() == 1:
                reader.close()
            await asyncio.sleep(POLL_S)
        return True

    clock, patience = asyncio.get_running_loop(), Timing.of(cluster.database).formation_seconds
    if await shows(reader, OWN_READ_S):
        return True
    if not await shows(writer, 0):
        return False
    if not await shows(writer, 0):  # the read has taken the value away, as `dequeue` does
        writer.close()  # its driver may fetch messages ahead
        if (await writer.write(node, turn=2)).type != "ok":
            return False
        writer.close()
    if (has_arrived := await shows(reader, patience)) is False:
        raise refuse_set_up(
            f"a client read its own write through {node}, but another client did not see it there within "
            f"{patience:g} s. Let each write commit, and let all clients use the same names, tables and prefixes"
        )
    return bool(has_arrived)
