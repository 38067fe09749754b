"""Injects faults into real nodes, verifies each one, and keeps them active when a node restarts."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec

from sunder.checkers.health.stops import KILLED_LATE
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import concurrently, from_each
from sunder.harness.core.spec.running_world import (
    DatabaseFault,
    Unsupported,
    by_others,
)
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.mechanisms.failpoints import Failpoints
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.process_watch import ProcessWatch
from sunder.harness.worlds.nodes.program import VERSION
from sunder.harness.worlds.nodes.provider import Provider
from sunder.harness.worlds.nodes.start_order import StartOrder
from sunder.harness.worlds.processes import STOP_S, Processes, restart, states
from sunder.history import alarms
from sunder.history.concerns import Concern
from sunder.history.generator import NEVER
from sunder.nemeses.client import ClientFault
from sunder.nemeses.disk import MendDisk
from sunder.nemeses.failpoint import FailpointFault, PowerLossAtFailpoint, StopAtFailpoint
from sunder.nemeses.fault import Action, Evidence, Quiesce, Settle, spares_processes
from sunder.nemeses.harm import WHOLE_DISK
from sunder.nemeses.process import Kill, NewAddress, Pause, PowerLoss, ProcessFault, Restart, Resume, Stop
from sunder.nemeses.target import nodes_in
from sunder.timeline.steps import UNCONFIRMED

FRESH_S = 0.1
"""Before a fault, sunder probes all processes for exits. It skips this if the last probe ended less than this time ago."""


class Injector:
    """Injects faults into the nodes of `watch`. A fault at a random failpoint prefers those that match `failpoints`."""

    def __init__(
        self,
        watch: ProcessWatch,
        provider: Provider,
        now_ns: Callable[[], int],
        report: Callable[[alarms.Deviation | Concern], None],
        failpoints: Sequence[str],
    ) -> None:
        self._watch, self._nodes, self._provider = watch, watch.nodes, provider
        self._now_ns, self._report, self._failpoints = now_ns, report, failpoints
        self._processes = Processes(self._nodes, now_ns)
        self.order = StartOrder(self._nodes, report)
        self.mechanisms: list[Mechanism] = []
        """Empty until the nodes exist."""
        self.in_progress = 0
        """The number of running injections. The nemesis decides which may overlap (core/nemesis/lanes.py)."""

    def close(self) -> None:
        self._processes.end_throttling(tuple(self._nodes))
        self.order.close()

    async def inject(self, fault: Action, until_ns: int) -> Evidence:
        """Implements `NodesWorld.inject` for all faults on nodes."""
        hold_ns = until_ns - self._now_ns()
        # Probing all nodes takes longer than some faults are meant to last. So a restart or a resume runs first, and
        # the probe follows.
        is_urgent = isinstance(fault, Restart | Resume) and not any(
            n.lacks_faults for n in self._nodes.values()
        )
        if not is_urgent:
            await self.notice_restarts(FRESH_S)
        self.in_progress += 1
        try:
            if isinstance(fault, Pause) and until_ns != NEVER:
                evidence = await self._pause_briefly([self._nodes[name] for name in fault.nodes], hold_ns)
            elif spares_processes(fault.family):
                async with self.order.changing_faults():
                    evidence = await self._inject(fault, until_ns)
            else:
                evidence = await self._inject(fault, until_ns)
        finally:
            self.in_progress -= 1
        if is_urgent:
            await self.notice_restarts()
        return evidence

    async def put_back(self, node: RunningNode) -> None:
        """Makes sure that active faults continue after a node has restarted."""
        for each in self.mechanisms:
            if node.name in each.nodes:
                await each.put_back(node)
        await self._processes.put_back(node)
        node.lacks_faults = False

    async def notice_restarts(self, fresh_s: float = 0) -> None:
        """Records exits. Injects the active faults again on nodes that an engine or a service manager has restarted."""
        async with self._watch.lock:
            await self._watch.notice_exits(fresh_s)
            if not self.in_progress:  # otherwise, an injection is changing the active faults
                await self._put_back_where_lacking()

    async def _put_back_where_lacking(self) -> None:
        for node in self._nodes.values():
            if node.lacks_faults:
                with contextlib.suppress(NodeProblem):  # the next call tries again
                    await self.put_back(node)

    async def _inject(self, fault: Action, until_ns: int) -> Evidence:
        if isinstance(fault, Restart):
            members = tuple(name for name in fault.nodes if not self._nodes[name].has_left)
            fault = msgspec.structs.replace(fault, nodes=members)
        if isinstance(fault, NewAddress):
            return _add_addresses(
                await self._inject(Kill(fault.nodes), until_ns), await self._move(fault.nodes)
            )
        if isinstance(fault, Restart) and fault.new_address:
            moved, plain = await self._move(fault.nodes), msgspec.structs.replace(fault, new_address=False)
            return _add_addresses(await self._inject(plain, until_ns), moved)
        if isinstance(fault, Stop):
            return await self._stop_nodes(fault)
        if isinstance(fault, Restart) and fault.upgraded:
            return await self._upgrade([self._nodes[name] for name in fault.nodes], fault.version)
        if isinstance(fault, ProcessFault):
            return await self._processes.inject(fault, until_ns)
        if isinstance(fault, DatabaseFault | Quiesce | Settle):
            raise by_others(fault)
        assert not isinstance(fault, ClientFault) and set(nodes_in(fault)) <= self._nodes.keys(), fault
        if isinstance(fault, FailpointFault):
            return await self._inject_at_failpoint(fault)
        if fault.harm & WHOLE_DISK:
            await concurrently(self._notice_outside_files(self._nodes[name]) for name in nodes_in(fault))
        # MendDisk also ends disk faults of other families, so allow it even if its own family does not work.
        return await self._mechanism(fault.family, heals=isinstance(fault, MendDisk)).inject(fault)

    async def _notice_outside_files(self, node: RunningNode) -> None:
        """Records a concern if the database writes to files that no disk fault reaches."""
        if files := await node.written_outside():
            text = (
                f"{node.name} writes to {files[0]}, which disk faults do not reach, because it is outside "
                f"{node.program.directory}. Move the file into `data`. If it is a log, name it in `logs`"
            )
            self._report(Concern("storage", node.name, text))

    async def _stop_nodes(self, fault: Stop, held_ns: int = 0) -> Evidence:
        evidence = await self._processes.inject(fault, held_ns=held_ns)
        for name in fault.nodes:
            if self._nodes[name].stop_seconds is None and KILLED_LATE in str(evidence.after[name]):
                text = (
                    f"sunder killed {name} {STOP_S:g} s after asking it to stop (set `stop_grace_period` in the "
                    "compose file, or `stop_seconds` in `sunder.Timing`)"
                )
                self._report(alarms.Deviation(name, text, has_killed=True))
            for other in self._watch.all.values():
                if name in other.program.restarts_with and other.name not in fault.nodes:
                    text = f"sunder did not restart {other.name} with {name}, in spite of `restart: true`"
                    self._report(alarms.Deviation(other.name, text))
        return evidence

    async def _move(self, names: Iterable[str]) -> dict[str, tuple[str, str]]:
        """Gives a new address to each of these nodes that is dead. Returns the old and the current address of each node."""
        moved: dict[str, tuple[str, str]] = {}
        for name in names:
            node, old = self._nodes[name], self._nodes[name].address
            await node.cancel_start()
            if await node.state() == "dead":
                node.address = await self._provider.move(name)
                node.peer = node.peer._replace(address=node.address)
            moved[name] = old, node.address
        async with self.order.changing_faults():
            for each in self.mechanisms:
                await each.follow_addresses()
        return moved

    async def _pause_briefly(self, nodes: list[RunningNode], hold_ns: int) -> Evidence:
        """Pauses the nodes for `hold_ns`. Each node's machine ends the pause itself, because a second command would come too late."""
        before = await states(nodes)
        running, injected_ns = [node for node in nodes if before[node.name] == "running"], self._now_ns()
        during = before | await from_each(running, lambda node: node.pause_for(max(0, hold_ns) / 1e9))
        verified = "running" not in during.values() and any(during[node.name] == "paused" for node in running)
        mechanism = (
            f"{nodes[0].mechanisms['STOP']}, and after {hold_ns / 1e6:.0f} ms {nodes[0].mechanisms['CONT']}"
        )
        return Evidence(verified, mechanism, injected_ns, self._now_ns(), {**before}, {**during})

    async def _inject_at_failpoint(self, fault: FailpointFault) -> Evidence:
        """Holds a thread at a failpoint. Ends the process as other faults do, so that the same rules judge its exit."""
        failpoints = self._mechanism(fault.family)
        assert isinstance(failpoints, Failpoints), failpoints
        if isinstance(fault, PowerLossAtFailpoint):
            crash = partial(self._mechanism("power").inject, PowerLoss(fault.nodes))
        elif isinstance(fault, StopAtFailpoint):
            crash = partial(self._stop_nodes, Stop(fault.nodes), fault.hold_ns)
        else:
            crash = partial(self._processes.inject, Kill(fault.nodes))
        return await failpoints.inject_at(fault, crash, self._failpoints)

    async def _upgrade(self, nodes: list[RunningNode], version: str) -> Evidence:
        """Starts another version of the system on each node whose process has exited.

        The upgrade is verified if these nodes answer and run the new version.
        """
        await concurrently(node.kill_children() for node in nodes)
        before = await states(nodes)
        dead = [node for node in nodes if before[node.name] == "dead"]
        wanted: dict[str, str] = {}
        unchanged: dict[str, object] = {}
        for node in dead:
            if node.program.another is None:
                raise Unsupported("there is no other version to start")
            program = node.program.another(version)
            wanted[node.name] = program.environment[VERSION]
            if program.is_like(node.program):
                unchanged[UNCONFIRMED] = (
                    f"the upgrade started the same program on {node.name}: let `image`, `command`, `files` or "
                    "`environment` depend on `self.version`"
                )
            await node.change(program)
        started = await restart(dead, self._now_ns)
        found = await from_each(dead, lambda node: node.version())
        return msgspec.structs.replace(
            started,
            verified=started.verified and bool(dead) and found == wanted,
            mechanism="a new process of another version with the same data directory",
            after={name: f"{started.after[name]}, version {each}" for name, each in found.items()}
            | unchanged,
        )

    def _mechanism(self, family: str, *, heals: bool = False) -> Mechanism:
        """Returns the mechanism that injects these faults. Raises Unsupported if it is not set up, or does not work."""
        for each in self.mechanisms:
            if family in each.families:
                if not each.supported[family].mechanism and not heals:
                    raise Unsupported(each.supported[family].remedy)
                return each
        raise Unsupported(
            f"The nodes were not prepared for {family} faults: add {family} to the run's faults."
        )


def _add_addresses(evidence: Evidence, moved: Mapping[str, tuple[str, str]]) -> Evidence:
    after = evidence.after | {"addresses": {name: new for name, (_, new) in moved.items()}}
    if kept := [name for name, (old, new) in moved.items() if old == new]:
        after[UNCONFIRMED] = f"{kept[0]} kept its address, because it was running: kill or stop it first"
    return msgspec.structs.replace(
        evidence,
        mechanism=f"{evidence.mechanism}, and a new address",
        before=evidence.before | {"addresses": {name: old for name, (old, _) in moved.items()}},
        after=after,
    )
