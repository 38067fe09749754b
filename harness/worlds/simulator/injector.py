"""Injects faults into the simulated world, and checks whether each one had an effect."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from itertools import permutations
from zlib import crc32

from msgspec.structs import replace

from sunder.harness.core.spec.running_world import FIXED_ADDRESSES, DatabaseFault, Unsupported, by_others
from sunder.harness.worlds.clocks import ClockFaults, ClockReport, simulate_report
from sunder.harness.worlds.disks import DiskFaults
from sunder.harness.worlds.links import Impairments, PartitionFaults
from sunder.harness.worlds.processes import Processes, mechanisms
from sunder.harness.worlds.simulator.loop import SimLoop
from sunder.harness.worlds.simulator.network import Network
from sunder.harness.worlds.simulator.processes import SimProcess
from sunder.harness.worlds.simulator.runtime import Machine
from sunder.harness.worlds.simulator.trace import Trace
from sunder.machine.disk.requests import DiskAnswer, DiskRequest
from sunder.machine.draws import Draws, moment
from sunder.machine.links import Quality, Train
from sunder.machine.wallclock import Deviation
from sunder.nemeses import fault as faults
from sunder.nemeses.base import Link
from sunder.nemeses.client import ClientFault, ClientLinkFault
from sunder.nemeses.clock import ClockFault
from sunder.nemeses.disk import DiskFault
from sunder.nemeses.failpoint import FailpointFault
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.partition import Mode
from sunder.nemeses.process import ProcessFault
from sunder.nemeses.target import nodes_in

MECHANISMS = {
    "partition": "the simulated network cuts each link",
    **mechanisms(SimProcess.mechanisms),
    "clock": "the node's simulated wall clock is made wrong; monotonic clocks are not affected",
    "network": "packets are delayed, dropped, duplicated and reordered at random; TCP hides most of this",
    "power": "the process is killed, and a random subset of its unsynced writes and names is dropped or torn",
    "wipe": "the process is killed, and its simulated disk is emptied",
    "rollback": "the process is killed, and an earlier copy of its simulated disk replaces the current one",
    "rot": "random bits of durable files are flipped, or their sectors become unreadable",
    "fsync": "an fsync fails and its writes are lost",
    "slow-disk": "every fsync takes longer",
    "disk-full": "an append fails after a part of its data was written",
}

NO_FAILPOINTS = "the simulator runs no program that could be held at a failpoint: use --world docker"

Probe = dict[str, object]


@dataclass(eq=False)
class FaultInjector:
    """Injects faults into one simulated world."""

    machines: Mapping[str, Machine]
    processes: Mapping[str, SimProcess]
    loop: SimLoop
    network: Network
    draws: Draws
    trace: Trace
    now_ns: Callable[[], int]

    def __post_init__(self) -> None:
        now_ns = self.now_ns
        self._code = self.trace.code("fault")
        self._signals = Processes(self.processes, now_ns)
        self._partitions = PartitionFaults(MECHANISMS["partition"], now_ns, self._cut, self._carrying)
        healthy = {link: Quality(1) for link in permutations(self.machines, 2)}
        self._impairments = Impairments(MECHANISMS["network"], now_ns, self._impair, self._trains, healthy)
        self._clocks = ClockFaults(MECHANISMS["clock"], now_ns, self._read_clocks, self._set_clocks)
        self._disks = DiskFaults(
            self.processes,
            self._ask_disk,
            MECHANISMS,
            now_ns,
            self.draws.below,
            lambda: moment(self.loop.now_ns),
            write_delay_ns=4_000_000,
            must_lose_writes=True,
            effect_ns_max=600_000_000,
        )

    async def inject(self, fault: faults.Action) -> faults.Evidence:
        """Injects a fault. Raises Unsupported if the simulator does not support it."""
        assert set(nodes_in(fault)) <= self.machines.keys(), fault
        await self.loop.sleep(0)
        self.trace.add((self.loop.now_ns, self._code, repr(fault).encode()))
        self.trace.flush()
        if isinstance(fault, faults.Restart) and fault.upgraded:
            raise Unsupported("the simulator runs one version of the store: use real nodes for upgrades")
        if isinstance(fault, faults.NewAddress) or (isinstance(fault, faults.Restart) and fault.new_address):
            raise Unsupported(FIXED_ADDRESSES)
        if isinstance(fault, ProcessFault):
            return await self._signals.inject(fault)
        if isinstance(fault, ClockFault):
            resets = isinstance(fault, faults.ResetClocks)
            return await self._clocks.inject(fault, tuple(self.machines) if resets else nodes_in(fault))
        if isinstance(fault, faults.Damage):
            raise Unsupported("the simulator damages only random places: use the fault `rot`, or real nodes")
        if isinstance(fault, FailpointFault | FirstStartFault):
            raise Unsupported(NO_FAILPOINTS)
        if isinstance(fault, DiskFault):
            seen = await self._disks.inject(fault)
            # Do not report the number of lost writes here, because the restart after the power loss reports it.
            return replace(seen, fired=None) if isinstance(fault, faults.PowerLoss) else seen
        assert not isinstance(fault, ClientFault | ClientLinkFault), fault
        if isinstance(fault, DatabaseFault | faults.Quiesce | faults.Settle):
            raise by_others(fault)
        match fault:
            case faults.Partition() | faults.HealPartition():
                return await self._partitions.inject(fault)
            case faults.Impair() | faults.RestoreLinks():
                return await self._impairments.inject(fault)
            case faults.ResetConnections(links):
                broken, lost = self.network.reset(links)
                after: Probe = {"connections broken": broken, "frames lost": lost}
                now_ns = self.now_ns()
                return faults.Evidence(broken > 0, MECHANISMS["network"], now_ns, now_ns, {}, after, broken)
            case _:
                raise Unsupported(f"the simulator has no mechanism for {faults.tag_of(fault)}")

    # Clocks

    async def _set_clocks(self, settings: dict[str, Deviation]) -> None:
        for name, deviation in settings.items():
            self.machines[name].deviation = deviation
            self.machines[name].skewed_readings = 0

    async def _read_clocks(self, names: Iterable[str]) -> dict[str, ClockReport]:
        machines = (self.machines[name] for name in names)
        return {
            each.name: simulate_report(each.deviation, self.loop.now_ns, hits=each.skewed_readings)
            for each in machines
        }

    # Links

    async def _carrying(self, _expected_lost: Collection[Link]) -> dict[Link, bool]:
        return {link: self.network.carries(*link) for link in permutations(self.machines, 2)}

    async def _cut(self, blocked: frozenset[Link], mode: Mode) -> int:
        fired, self.network.hit = self.network.hit, 0
        self.network.partition(blocked, "reject" if mode == "reject" else "drop")
        return fired

    async def _impair(self, fault: faults.Impair | None) -> Counter[str]:
        return self.network.impair(fault)

    async def _trains(self, sent: Train, _fault: object, _dead: object) -> dict[Link, Quality]:
        return self.network.trains(sent)

    # Disks

    async def _ask_disk(self, node: str, request: DiskRequest) -> DiskAnswer:
        machine, now_ns = self.machines[node], self.loop.now_ns
        platter = machine.platter
        match request.do:
            case "digests":
                files = sorted(platter.snapshot().items())
                return DiskAnswer(
                    files={name: f"{len(content)} bytes, {crc32(content):08x}" for name, content in files}
                )
            case "lose-unsynced":
                # A power loss that loses nothing tests no more than a kill. So a single unsynced write never survives.
                written_back = request.written_back and platter.count_unsynced() > 1
                machine.lost_at_death = platter.power_loss(now_ns, written_back=written_back)
                machine.booted_ns = now_ns
                if (capture := self.trace.capture) and machine.lost_at_death:
                    capture.note(
                        now_ns,
                        node,
                        f"the disk drops or tears {machine.lost_at_death} of its unsynced changes",
                        "disk",
                    )
                return DiskAnswer(lost={"changes": machine.lost_at_death})
            case "snapshot":
                machine.snapshot = platter.snapshot()
                return DiskAnswer(copied=True)
            case "put-back":
                platter.put_back({} if request.wiped else machine.snapshot)
                machine.damaged_ns = now_ns
            case "rot":
                machine.damaged_ns = now_ns
                return DiskAnswer(
                    rotten=platter.rot(request.flips, unreadable=request.unreadable, now_ns=now_ns)
                )
            case "fail-fsync":
                platter.fsyncs_to_fail = 1
            case "slow-fsync":
                platter.slowed_by = request.factor
            case "fill":
                platter.full = True
            case "mend":
                platter.full, platter.slowed_by, platter.fsyncs_to_fail = False, 1, 0
                fired = platter.late + platter.failed + platter.refused
                platter.late = platter.failed = platter.refused = 0
                return DiskAnswer(fired=fired)
            case _:
                pass  # `cut-power` does nothing here, because the node dies before its next sync completes
        return DiskAnswer(
            unsynced=platter.count_unsynced(),
            at_risk=platter.at_risk(),
            failed=platter.failed,
            late=platter.late,
            refused=platter.refused,
        )
