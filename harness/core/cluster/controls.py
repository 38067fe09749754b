"""The positive controls that work in every world (history/controls.py). A control sends a known signal through the
clients, to prove that the test can see it. They run before the run's clock starts.

If a control cannot be carried out, for example because the client cannot use new keys, it proves nothing, and it does
not stop the run.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from sunder.checkers.health.formation import Formed
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.cluster.canaries import Canaries, Canary
from sunder.harness.core.spec.declaration import is_leaderless
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.parts import Timing
from sunder.harness.core.spec.running_world import Callers, CountCallers, RunningWorld
from sunder.harness.core.spec.test import Test
from sunder.history.controls import Controls
from sunder.history.generator import Ask
from sunder.workloads.canaries import CanaryOperations, Signal
from sunder.workloads.several import parts_of

POLL_S = 0.05

OWN_READ_S = 0.5
"""If the reader does not see a write for this long, the writer reads it too.

If the writer does not see it either, the key is not usable.
"""

REQUESTS_MIN, REQUESTS_MAX, BURST_S = 3, 8, 0.1
"""A burst has as many requests as fit into BURST_S, within these limits."""

VISITS = 3
"""A client's mistake must show in this many visits in a row, because a driver may choose its nodes at random."""

Counts = dict[str, Callers]


def refuse_set_up(problem: str) -> UsageError:
    return UsageError(
        f"a control before the load has failed: {problem}. To run the test anyway, add --waive formation"
    )


def are_wanted(test: Test) -> bool:
    return "formation" not in (*test.waive, *Checks.of(test.database).waived)


def list_signals(test: Test) -> list[Signal]:
    """Returns the signals of the workloads: operations that a workload offers for the controls in place of canaries."""
    checks, found = Checks.of(test.database), list[Signal | None]()
    for part in parts_of(test.workload):
        with suppress(ValueError):  # `sunder try` also starts a database that lacks a guarantee
            found.append(part.make_signal(test.workload_options, checks.guarantees_by_checker(part)))
    return [*filter(None, found)]


async def prove_clients(test: Test, formed: Formed, canaries: Canaries, controls: Controls) -> None:
    """Raises UsageError if a value does not pass from node to node, or from client to client.

    If a node has not joined after a crash in a first start, the crash may be to blame. That raises NodeProblem, like
    any failed start.
    """
    if formed.outsiders and test.first_crashes:
        raise NodeProblem(formed.problem())
    if formed.unanswered or formed.exited:
        return
    if formed.unreached or formed.missed:
        advice = ". `sunder try` shows the nodes' logs" if formed.missed else ""
        raise refuse_set_up(formed.problem() + advice)
    if formed.outsiders:  # the run ends at once, and its verdict says why
        return
    controls.add("replication", formed.saw if formed.saw[1:] else ())
    with controls.timing("clients", asyncio.get_running_loop().time):
        controls.add("clients", filter(None, [await _pass_value(test, canaries)]))


async def _pass_value(test: Test, canaries: Canaries) -> str:
    """Writes a value as a client of the load, and reads it as a final reader. Returns their node, or "".

    The writer and the reader are open at the same time. So if clients run in processes of their own, the value passes
    from one process to another.
    """
    for operations in (
        *(each.canary_operations for each in list_signals(test) if each.write),
        *canaries.list_operations(),
    ):
        for node in canaries.list_writers():
            with (
                closing(canaries.make(operations, "load")) as writer,
                closing(canaries.make(operations, "checks", writer.key)) as reader,
            ):
                empty = await writer.read(node)
                if empty.type == "ok" and await _write(writer, node):
                    if await _await_value(test, node, writer, reader, empty.value):
                        return node
                    break
    return ""


async def _write(writer: Canary, node: str) -> bool:
    """Writes the canary, and returns whether that succeeded.

    Retries once on a new connection, so that one bad connection does not cause the control to be skipped.
    """
    if (outcome := (await writer.write(node)).type) == "fail":
        writer.close()
        outcome = (await writer.write(node)).type
    return outcome == "ok"


async def _await_value(test: Test, node: str, writer: Canary, reader: Canary, empty: object) -> bool:
    async def shows(canary: Canary, seconds: float) -> bool | None:
        """Reads until the canary has a new value, for at most `seconds`.

        Returns whether it did, or None if the last read has failed.
        """
        end, reads = clock.time() + seconds, 0
        while (read := await canary.read(node)).type != "ok" or read.value == empty:
            if clock.time() >= end:
                return False if read.type == "ok" else None
            # Reconnect at doubling intervals: an old connection may keep its snapshot, but a new one may need time to
            # subscribe.
            if (reads := reads + 1).bit_count() == 1:
                reader.close()
            await asyncio.sleep(POLL_S)
        return True

    clock, patience = asyncio.get_running_loop(), Timing.of(test.database).formation_seconds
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


# Connections


class _Unmeasured(Exception):
    """A request has failed, or a node cannot count."""


class _Visit(NamedTuple):
    """The result of opening one new client for a node, and tracing where its reads arrive."""

    readers: frozenset[str]
    """The nodes at which all its reads have arrived."""
    mistake: str = ""


@dataclass
class ConnectionControl:
    """Proves that the reads of a client arrive at the node for which it was opened.

    The nodes' kernels count what arrives, so this works for drivers in any language, and with encryption. Reads that go
    to another node are a mistake in the client, unless the driver may have chosen that node itself. In that case the
    verdict says which nodes were bypassed. Other traffic to a node, such as a frequent health check, can hide a
    mistake. Reads over UDP prove nothing.
    """

    test: Test
    world: RunningWorld
    canaries: Canaries
    count: CountCallers
    find_leader: Callable[[], str | None]
    _operations: CanaryOperations = field(init=False)
    _may_write: bool = False
    _older: Counts = field(default_factory=Counts)
    """The callers of the visited node before its client was opened."""

    async def prove(self, formed: Formed, controls: Controls) -> Formed:
        """Returns `formed` with the nodes that were bypassed. Raises UsageError for a mistake in the client."""
        if not self.world.nodes[1:] or self.test.world.has_service:
            return formed
        ways = [
            *(self.canaries.list_operations() if formed.saw else ()),
            *(each.canary_operations for each in list_signals(self.test)),
        ]
        if not ways or formed.unanswered or formed.outsiders:
            return formed
        self._operations, self._may_write = ways[0], bool(formed.saw)
        # One node after the other, so that the requests of one client cannot count for another.
        visits = {
            node: found for node in formed.saw or self.world.nodes if (found := await self._examine(node))
        }
        if not any(each.readers for found in visits.values() for each in found):
            return formed
        for node, found in visits.items():
            if all(each.mistake for each in found):
                targets = ", ".join(sorted(frozenset[str].intersection(*(each.readers for each in found))))
                if targets or not any(each.readers for each in found):
                    advice = "Send each request to the node that `open` gets"
                    if not is_leaderless(self.test.database):
                        advice += (
                            ". If the driver talks only to the leader, give the client the operation `leader`"
                        )
                    raise refuse_set_up(
                        f"the client {found[-1].mistake}, so it tests {targets or 'another database'} in place of {node}. "
                        + advice
                    )
        bypassed = tuple(node for node, found in visits.items() if node not in found[-1].readers)
        controls.add("connections", (node for node in visits if node not in bypassed))
        if bypassed:
            controls.passed.pop("replication", None)  # other nodes have answered for the bypassed ones
        return replace(formed, bypassed=bypassed)

    async def _examine(self, node: str) -> list[_Visit]:
        """Visits a node until one visit shows no mistake. Returns nothing if a visit could not be measured."""
        try:
            visits = [await self._visit(node)]
            while visits[-1].mistake and len(visits) < VISITS:
                visits.append(await self._visit(node))
        except _Unmeasured:
            return []
        return visits

    async def _visit(self, node: str) -> _Visit:
        read = self._operations.read
        with closing(self.canaries.make(self._operations)) as client:
            self._older = await self._count([node])
            before = self._older[node]
            if (await client.read(node)).type != "ok":  # the handshake must not count as reads
                raise _Unmeasured
            if readers := await self._trace(client, node, read, [node]):
                return _Visit(readers)
            readers = await self._trace(client, node, read, self.world.nodes)
            after = (await self._count([node]))[node]
            if node in readers:
                return _Visit(readers)
            own = {caller: n for caller, n in after.segments.items() if caller not in before.segments}
            # If the node has received any data, it may have redirected the driver. It would then redirect writes too.
            if any(after.segments.values()) or after.accepted - before.accepted > len(own):
                if self._may_write and await self._takes_writes(client, node, readers):
                    return _Visit(readers, f"sends its writes to {node}, but not its reads")
                return _Visit(readers)
        if self.find_leader() in readers:
            return _Visit(readers)
        return _Visit(
            readers, f"connects to {node}, but sends no read there" if own else f"never connects to {node}"
        )

    async def _takes_writes(self, client: Canary, node: str, readers: frozenset[str]) -> bool:
        """Whether writes arrive at this node when its client sends them, and likewise at one of the `readers`.

        Then neither is the only primary, so the driver had no reason to send the reads elsewhere.
        """
        write = self._operations.write

        async def arrive(client: Canary, node: str) -> bool:
            if (await client.write(node)).type != "ok":
                return False
            return bool(await self._trace(client, node, lambda key: write(key, 1), [node], is_strict=True))

        with closing(self.canaries.make(self._operations)) as other:
            return bool(readers) and await arrive(client, node) and await arrive(other, min(readers))

    async def _trace(
        self,
        client: Canary,
        node: str,
        ask: Callable[[str], Ask],
        watched: Sequence[str],
        *,
        is_strict: bool = False,
    ) -> frozenset[str]:
        """Sends a burst of requests. Returns the watched nodes that got a segment or a connection for each.

        If it `is_strict`, connections do not count, because other nodes may make them to replicate a write.
        """
        clock, before, sent = asyncio.get_running_loop(), await self._count(watched), 0
        end = clock.time() + BURST_S
        while sent < REQUESTS_MAX and (sent < REQUESTS_MIN or is_strict or clock.time() < end):
            if (await client.perform(node, ask(self.canaries.make_key()))).type != "ok":
                raise _Unmeasured
            sent += 1
        return frozenset(
            name
            for name, now in (await self._count(watched)).items()
            if self._count_segments(name, before[name], now) >= sent
            or (not is_strict and now.accepted - before[name].accepted >= sent)
        )

    def _count_segments(self, node: str, before: Callers, now: Callers) -> int:
        """Returns how many segments the node has received between two counts.

        Counts only connections opened during this visit, because older ones belong to others, such as sunder's search
        for the leader. If the driver has opened no new connection, counts all of them.
        """
        new = now.segments.keys() - self._older.get(node, now).segments.keys()
        return sum(now.segments[each] - before.segments.get(each, 0) for each in new or now.segments)

    async def _count(self, nodes: Sequence[str]) -> Counts:
        """Returns the callers of each node, without the open connections from other nodes."""
        peers = {self.world.node(each).address for each in self.world.nodes}
        counts: Counts = {}
        for node, found in zip(nodes, await concurrently(map(self.count, nodes)), strict=True):
            if found is None:
                raise _Unmeasured
            outside = {caller: n for caller, n in found.segments.items() if caller[0] not in peers}
            counts[node] = Callers(found.accepted, outside)
        return counts
