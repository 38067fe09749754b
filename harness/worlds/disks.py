"""Injects disk faults, and verifies them. All worlds share this code.

Each world has a function that handles requests to the disk of a node.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from sunder.harness.common.errors import MachineProblem
from sunder.harness.common.tasks import from_each
from sunder.harness.worlds import processes
from sunder.harness.worlds.processes import Controlled
from sunder.machine.disk.file_systems import BEYOND_EXT4
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.machine.disk.sabotage import EARLY_SYNCS, UNDONE_SYNCS
from sunder.nemeses import fault as faults
from sunder.nemeses.disk import DiskFault
from sunder.nemeses.fault import Evidence

WRITE_WAIT_NS_MAX = 400_000_000
"""The maximum time that a power loss waits for an unsynced write."""

POLL_NS = 20_000_000

Probe = dict[str, Any]

Measure = Literal["files", "unsynced", "failed", "late", "refused"]
"""The fields of `DiskAnswer` that the evidence compares before and after a fault."""

Seen = tuple[Probe, Probe, bool, int | None]
"""The fields `before`, `after`, `verified` and `fired` of `Evidence`."""


@dataclass(eq=False)
class DiskFaults:
    """Injects disk faults into the nodes of one world."""

    nodes: Mapping[str, Controlled]
    ask: Callable[[str, DiskRequest], Coroutine[Any, Any, DiskAnswer]]
    """Sends a request to the disk of a node."""
    mechanisms: Mapping[str, str]
    """Describes how each family of faults is injected."""
    now_ns: Callable[[], int]
    below: Callable[..., int]
    """`below(limit, *identity)` returns a random number from 0 to `limit` - 1."""
    moment: Callable[[], int]
    """Returns a number that differs for each power loss, so that each one gets its own random numbers."""
    write_delay_ns: int
    """The maximum delay between a write and the power loss.

    After a longer delay, the write would usually be synced, and the power loss would destroy nothing.
    """
    must_lose_writes: bool
    """Whether a power loss counts as verified only if it has destroyed a write. Otherwise, it is enough that there were
    unsynced writes.
    """
    effect_ns_max: int
    """The maximum time to wait until a fault has affected an operation on every node."""
    copied: set[str] = field(default_factory=set[str])
    """The nodes that have a snapshot."""

    async def inject(self, fault: DiskFault) -> Evidence:
        injected_ns, mechanism = self.now_ns(), self.mechanisms[fault.family]
        before, after, verified, fired = await self._inject(fault, fault.nodes)
        return Evidence(verified, mechanism, injected_ns, self.now_ns(), before, after, fired)

    async def _inject(self, fault: DiskFault, nodes: tuple[str, ...]) -> Seen:
        match fault:
            case faults.PowerLoss():
                return await self._lose_power(nodes)
            case faults.Wipe():
                return await self._replace_files(nodes, nodes, wiped=True)
            case faults.Rollback():
                copied = tuple(node for node in nodes if node in self.copied)
                return await self._replace_files(nodes, copied, wiped=False)
            case faults.Snapshot():
                answers = await self._ask_all(nodes, DiskRequest("snapshot"))
                copied = {node for node, answer in answers.items() if answer.copied}
                self.copied |= copied
                return {}, await self._files(nodes), copied == set(nodes), None
            case faults.Rot():
                return await self._rot(fault)
            case faults.Damage(files=files, how=how):
                before = await self._files(nodes)
                await self._kill(nodes)
                answers = await self._ask_all(nodes, DiskRequest("damage", files=files, how=how))
                after = await self._files(nodes)
                for node, answer in answers.items():
                    after[node]["damaged"] = answer.damaged
                damaged = [len(answer.damaged) for answer in answers.values()]
                return before, after, all(damaged) and _all_differ(before, after, "files"), sum(damaged)
            case faults.FailFsync():
                return await self._disturb(nodes, "failed", DiskRequest("fail-fsync"))
            case faults.SlowFsync(factor=factor):
                return await self._disturb(nodes, "late", DiskRequest("slow-fsync", factor=factor))
            case faults.FillDisk():
                return await self._disturb(nodes, "refused", DiskRequest("fill"))
            case faults.MendDisk():
                answers = await self._ask_all(nodes, DiskRequest("mend"))
                started = await processes.restart(self._get_nodes(nodes), self.now_ns)
                fired = [answer.fired for answer in answers.values() if answer.fired is not None]
                left = [f"the disk of {node} is still full" for node in nodes if answers[node].full]
                after = started.after | ({"problem": left[0]} if left else {})
                return started.before, after, started.verified and not left, sum(fired) if fired else None

    async def _lose_power(self, nodes: tuple[str, ...]) -> Seen:
        """Kills the nodes and drops their unsynced writes. If there were none, the fault is not verified, because a
        kill would have had the same effect.
        """
        try:
            await self._ask_all(nodes, DiskRequest("cut-power"))
            is_frozen = {*(await processes.states(self._get_nodes(nodes))).values()} == {
                "paused"
            }  # for example, frozen at a failpoint
            if not is_frozen:
                await self._wait_for_write(nodes)
            before = await self._probe(nodes, "unsynced")
            for node in self._get_nodes(nodes):
                await node.unplug()
            await self._kill(nodes)
            cached = await self._files(nodes)
            # Decide at random whether the machines had already written a part of the page cache to disk. The decision
            # is the same for all nodes, because similar machines write to disk at similar times. A node that is frozen
            # at a failpoint loses power alone, so there the decision is left to its disk, which makes it for each file.
            written_back = not self.below(2, "power-written-back", self.moment()) or is_frozen
            answers = await self._ask_all(nodes, DiskRequest("lose-unsynced", written_back=written_back))
        except BaseException:
            with contextlib.suppress(MachineProblem):
                await self._ask_all(nodes, DiskRequest("release"))
            raise
        lost = sum(sum(answer.lost.values()) for answer in answers.values())
        at_risk = any(seen["unsynced"] for seen in before.values()) and not self.must_lose_writes
        verified = await self._files(nodes) != cached if lost else at_risk
        after = await self._probe(nodes, "unsynced")
        dead = all(seen["process"] == "dead" for seen in after.values())
        for node, answer in answers.items():
            if answer.early_syncs is not None:
                after[node] |= {EARLY_SYNCS: answer.early_syncs, UNDONE_SYNCS: answer.undone_syncs}
        kinds = ", ".join(sorted({kind for answer in answers.values() for kind in answer.beyond_ext4}))
        return before, {**after, BEYOND_EXT4: kinds} if kinds else after, verified and dead, lost

    async def _wait_for_write(self, nodes: tuple[str, ...]) -> None:
        """Waits for a short time until a node has unsynced writes. Otherwise, a power loss would rarely lose any."""
        moment, tries = self.moment(), 0
        deadline_ns = self.now_ns() + WRITE_WAIT_NS_MAX
        while self.now_ns() < deadline_ns:
            if await self._is_at_risk(nodes):
                delay_ns = self.below(self.write_delay_ns, "power-delay", moment, tries)
                await asyncio.sleep((delay_ns >> tries) / 1e9)
                tries += 1
                if await self._is_at_risk(nodes):
                    return
            await asyncio.sleep(self.write_delay_ns // 10 / 1e9)

    async def _is_at_risk(self, nodes: tuple[str, ...]) -> bool:
        return any(answer.at_risk for answer in (await self._ask_all(nodes, DiskRequest("probe"))).values())

    async def _replace_files(self, nodes: tuple[str, ...], affected: tuple[str, ...], *, wiped: bool) -> Seen:
        """Kills the affected nodes, and deletes their files or restores their snapshots."""
        before = await self._files(nodes)
        await self._kill(affected)
        await self._ask_all(affected, DiskRequest("put-back", wiped=wiped))
        after = await self._files(nodes)
        dead = all(seen["process"] == "dead" for seen in after.values())
        return before, after, dead and _all_differ(before, after, "files"), None

    async def _rot(self, fault: faults.Rot) -> Seen:
        before = await self._files(fault.nodes)
        if fault.stopped:
            await self._kill(fault.nodes)
        answers = await self._ask_all(
            fault.nodes, DiskRequest("rot", flips=fault.flips, unreadable=fault.unreadable)
        )
        after = await self._files(fault.nodes)
        # Unreadable sectors do not change checksums.
        changed = fault.unreadable or _all_differ(before, after, "files")
        for node, answer in answers.items():
            after[node]["rotten"] = answer.rotten
        places = [answer.rotten for answer in answers.values()]
        return before, after, changed and all(places), sum(map(len, places))

    async def _disturb(self, nodes: tuple[str, ...], counter: Measure, request: DiskRequest) -> Seen:
        """Starts a disk fault, and waits until it has affected an operation on every node, or until `effect_ns_max` has passed.

        A full disk counts as effective if at least one node had a write refused. One is enough, because if the leader
        cannot write, the other nodes have nothing to write. The other faults must affect every node.
        """
        before = await self._probe(nodes, counter)
        await self._ask_all(nodes, request)
        deadline_ns = self.now_ns() + self.effect_ns_max
        after = await self._probe(nodes, counter)
        while not _all_differ(before, after, counter) and self.now_ns() < deadline_ns:
            await asyncio.sleep(POLL_NS / 1e9)
            after = await self._probe(nodes, counter)
        hit = [before[node][counter] != after[node][counter] for node in nodes]
        return before, after, any(hit) if counter == "refused" else all(hit), None

    def _get_nodes(self, nodes: tuple[str, ...]) -> list[Controlled]:
        return [self.nodes[name] for name in nodes]

    async def _kill(self, nodes: tuple[str, ...]) -> None:
        await processes.kill(self._get_nodes(nodes), self.now_ns)

    async def _ask_all(self, nodes: tuple[str, ...], request: DiskRequest) -> dict[str, DiskAnswer]:
        return await from_each(self._get_nodes(nodes), lambda node: self.ask(node.name, request))

    async def _probe(self, nodes: tuple[str, ...], what: Measure) -> dict[str, Probe]:
        """Returns one measure of each disk, and the state of the node's process."""
        states = await processes.states(self._get_nodes(nodes))
        answers = await self._ask_all(nodes, DiskRequest("digests" if what == "files" else "probe"))
        return {node: {"process": states[node], what: getattr(answers[node], what)} for node in nodes}

    async def _files(self, nodes: tuple[str, ...]) -> dict[str, Probe]:
        return await self._probe(nodes, "files")


def _all_differ(before: Mapping[str, Probe], after: Mapping[str, Probe], what: str) -> bool:
    """Whether this value has changed on every node."""
    return all(before[node][what] != after[node][what] for node in before)
