"""Injects faults by requests to the supervisor. The code that all worlds share verifies them."""

import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import count, permutations, product

from sunder.harness.worlds.clocks import ClockFaults, ClockReport, simulate_report
from sunder.harness.worlds.disks import DiskFaults
from sunder.harness.worlds.links import Impairments, PartitionFaults
from sunder.harness.worlds.lockstep.blueprint import CLIENTS
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.lockstep.supports import HOW, SUPPORTS
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.mechanisms.client_links import ClientLinks
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.harness.worlds.nodes.mechanisms.failpoints import Failpoints
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.history.cluster_state import Clock
from sunder.lockstep import CONTROLLER
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.machine.failpoints.requests import FailpointAnswer, FailpointRequest
from sunder.machine.links import Quality, Train
from sunder.machine.wallclock import Deviation
from sunder.nemeses.base import Link
from sunder.nemeses.clock import ClockFault, ResetClocks
from sunder.nemeses.fault import Evidence, HealPartition, Partition
from sunder.nemeses.network import Impair, ResetConnections, RestoreLinks
from sunder.nemeses.partition import Mode
from sunder.nemeses.target import nodes_in


class _Simulated(Mechanism):
    async def set_up(self) -> None:
        self.supported = {family: SUPPORTS[family] for family in self.families}

    async def put_back(self, node: RunningNode) -> None:
        """Does nothing, because faults belong to a node, and not to its processes."""


class SimulatedLinks(_Simulated):
    families = ("partition", "network")

    def __post_init__(self) -> None:
        healthy = {link: Quality(1) for link in permutations(self.nodes, 2)}
        self._partitions = PartitionFaults(HOW["partition"], self.now_ns, self._cut, self._carrying)
        self._impairments = Impairments(HOW["network"], self.now_ns, self._impair, self._trains, healthy)

    async def inject(
        self, fault: Partition | HealPartition | Impair | RestoreLinks | ResetConnections
    ) -> Evidence:
        match fault:
            case Partition() | HealPartition():
                return await self._partitions.inject(fault)
            case Impair() | RestoreLinks():
                return await self._impairments.inject(fault)
            case ResetConnections(links):
                broken, now_ns = supervisor.reset_connections(links), self.now_ns()
                return Evidence(
                    broken > 0, HOW["network"], now_ns, now_ns, {}, {"connections broken": broken}, broken
                )

    async def _cut(self, blocked: frozenset[Link], mode: Mode) -> int:
        return supervisor.partition(sorted(blocked), mode)

    async def _carrying(self, _expected_lost: Collection[Link]) -> dict[Link, bool]:
        return {
            link: not seen.dead for link, seen in supervisor.measure_links([*self.nodes], Train()).items()
        }

    async def _impair(self, fault: Impair | None) -> Counter[str]:
        return Counter(supervisor.impair(fault))

    async def _trains(self, sent: Train, _fault: object, _dead: object) -> dict[Link, Quality]:
        return supervisor.measure_links([*self.nodes], sent)


class SimulatedClocks(_Simulated):
    families = ("clock",)

    async def inject(self, fault: ClockFault) -> Evidence:
        names = tuple(self.nodes) if isinstance(fault, ResetClocks) else nodes_in(fault)
        return await ClockFaults(HOW["clock"], self.now_ns, self._read_clocks, self._change).inject(
            fault, names
        )

    async def clocks(self) -> dict[str, Clock]:
        errors = {name: supervisor.read_clock(name).at(time.monotonic_ns()) for name in self.nodes}
        return {name: Clock(error_ns) for name, error_ns in errors.items() if error_ns}

    async def _change(self, settings: Mapping[str, Deviation]) -> None:
        for name, deviation in settings.items():
            supervisor.set_clock(name, deviation)

    async def _read_clocks(self, names: Iterable[str]) -> dict[str, ClockReport]:
        now_ns, reports = time.monotonic_ns(), dict[str, ClockReport]()
        for name in names:
            error = supervisor.read_clock(name)
            reports[name] = simulate_report(error, now_ns, hits=await self.nodes[name].state() != "dead")
        return reports


class SimulatedDisks(_Simulated, Disks):
    def __post_init__(self) -> None:
        self._requests = 0
        self._faults = DiskFaults(
            self.nodes,
            self._ask,
            HOW,
            self.now_ns,
            self._below,
            count().__next__,
            write_delay_ns=20_000_000,
            must_lose_writes=False,
            effect_ns_max=3_000_000_000,
        )

    async def _send(self, node: RunningNode, request: DiskRequest) -> DiskAnswer:
        return supervisor.ask_disk(node.name, request)


class SimulatedClientLinks(_Simulated, ClientLinks):
    mechanism = "the simulated network drops what clients send to the node"

    async def _renew(self) -> None:
        supervisor.block([*product((CONTROLLER, CLIENTS), self._cut)])


class SimulatedFailpoints(_Simulated, Failpoints):
    can_fail_calls = True

    async def _start_agent(self, node: RunningNode) -> None:
        """Does nothing, because the supervisor follows all threads anyway."""

    async def _prepare_names(self, node: RunningNode) -> None:
        """Does nothing, because the supervisor demangles the symbols itself."""

    async def _ask(self, node: RunningNode, request: FailpointRequest) -> FailpointAnswer:
        return supervisor.ask_failpoints(node.name, request)


MECHANISMS = (SimulatedLinks, SimulatedClocks, SimulatedDisks, SimulatedClientLinks, SimulatedFailpoints)
