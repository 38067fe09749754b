"""Injects clock faults into real nodes: jumps, drifts and strobes. Only the system under test sees them.

A program on each node (agents/clock.py) changes how the system's processes read the wall clock.
"""

import time
from collections.abc import Iterable
from pathlib import Path

import msgspec

from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.clocks import ClockFaults, ClockReport, with_fault
from sunder.harness.worlds.nodes.agent import Agent
from sunder.harness.worlds.nodes.agents import clock as program
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.history import cluster_state
from sunder.machine.wallclock import TRUE, Deviation
from sunder.nemeses.clock import ClockFault, ResetClocks
from sunder.nemeses.fault import Evidence
from sunder.nemeses.target import nodes_in

MECHANISM = "the system's processes read the time through replaced functions of the kernel (vDSO); the machine's clock is not changed"
REMEDY = "Clock faults do not work: {}. Remove `clock` from the faults."


class Clocks(Mechanism):
    families = ("clock",)
    capabilities = ("SYS_PTRACE",)
    probe = t"python3 -I -S - try <<<{Path(program.__file__).read_text()}"

    def __post_init__(self) -> None:
        self._settings = dict.fromkeys(self.nodes, TRUE)
        self._agents = {name: Agent(node, "clock") for name, node in self.nodes.items()}
        self._faults = ClockFaults(MECHANISM, self.now_ns, self._read_clocks, self._change_all)

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        why = printed.strip().splitlines()[-1] if printed.strip() else "python3 is missing"
        if why == "works":
            return {"clock": Support("clock", MECHANISM)}
        return {"clock": Support("clock", remedy=REMEDY.format(why))}

    async def set_up(self) -> None:
        await super().set_up()
        if self.supported["clock"].mechanism:
            await concurrently(self._start(node) for node in self.nodes.values())

    async def put_back(self, node: RunningNode) -> None:
        if self.supported["clock"].mechanism and not await self._start(node):
            await self._change(node)

    async def inject(self, fault: ClockFault) -> Evidence:
        every = tuple(self.nodes) if isinstance(fault, ResetClocks) else nodes_in(fault)
        names = [name for name in every if self.nodes[name].has_network]
        await concurrently(self._start(self.nodes[name]) for name in names)
        for name in set(every) - set(names):
            # A node without a network is a stopped container. Remember its clock setting, which is applied when the
            # container starts again.
            self._settings[name] = with_fault(self._settings[name], fault, name, time.monotonic_ns())
        return await self._faults.inject(fault, names)

    async def _change_all(self, settings: dict[str, Deviation]) -> None:
        self._settings |= settings
        await concurrently(self._change(self.nodes[name]) for name in settings)

    async def clocks(self) -> dict[str, cluster_state.Clock]:
        if not self.supported["clock"].mechanism:
            return {}
        seen = await self._read_clocks(name for name, node in self.nodes.items() if node.has_network)
        return {
            name: cluster_state.Clock(each.readings[-1].off_ns, each.readings[-1].within_ns)
            for name, each in seen.items()
        }

    async def _start(self, node: RunningNode) -> bool:
        """Starts the program that changes clocks. Returns False if it was already running."""
        if not await self._agents[node.name].ensure_running():
            return False
        await self._change(node)
        return True

    async def _change(self, node: RunningNode) -> ClockReport:
        """Applies the current clock settings to a node."""
        settings = self._settings[node.name]
        # The program corrects all clocks if `root` is 0.
        root = 0 if settings == TRUE else node.pid
        return await self._read(node.name, root=root, **msgspec.structs.asdict(settings))

    async def _read(self, name: str, **request: int) -> ClockReport:
        seen = msgspec.convert(await self._agents[name].ask(**request), ClockReport, strict=False)
        return msgspec.structs.replace(seen, settings=self._settings[name], hits=len(seen.processes))

    async def _read_clocks(self, names: Iterable[str]) -> dict[str, ClockReport]:
        return {name: await self._read(name) for name in names}
