"""Provides the machines of the nodes, by asking the supervisor to build them."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network
from itertools import count
from pathlib import Path, PurePosixPath

from sunder.harness.common.dates import to_epoch_ns
from sunder.harness.common.errors import FailedStart, NodeProblem
from sunder.harness.common.tasks import from_each
from sunder.harness.core.spec.running_world import Support
from sunder.harness.core.spec.test import Test
from sunder.harness.worlds.containers.compose import Project
from sunder.harness.worlds.containers.lifecycle import adapt_program
from sunder.harness.worlds.link_quality import link_states
from sunder.harness.worlds.lockstep.blueprint import CLIENTS_ADDRESS, RESOLVER, Blueprint
from sunder.harness.worlds.lockstep.controller import first_start, supervisor
from sunder.harness.worlds.lockstep.controller.mechanisms import (
    MECHANISMS,
    SimulatedDisks,
)
from sunder.harness.worlds.lockstep.controller.node import SimulatedNode
from sunder.harness.worlds.lockstep.controller.sensors import split_lines
from sunder.harness.worlds.lockstep.stalls import choose_go_mode
from sunder.harness.worlds.lockstep.supports import SUPPORTS
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.node import NotReady, RunningNode, connection_problem
from sunder.harness.worlds.nodes.observer import PROBE, probe_process
from sunder.harness.worlds.nodes.program import ASSERTIONS, FOLDER, Program
from sunder.harness.worlds.nodes.provider import Provider, choose_address
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.history.cluster_state import EXITED, ClusterState
from sunder.lockstep import BEGIN_NS, CONTROLLER, CONTROLLER_ADDRESS, Machine, Mount
from sunder.machine.disk.sabotage import SABOTAGE
from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.schedule import Schedule

POLL_S = 0.2
DEPENDENCY_SHARE = 0.8
"""The share of its time to start that a service may wait for another one."""
NO_DATA = "sunder does not know the directory of the database's files: add `data` to the database's class"


class Machines(Provider):
    def __init__(
        self, test: Test, folder: Path, blueprints: Mapping[str, Blueprint], project: Project
    ) -> None:
        super().__init__((*test.nodes, *test.supporting_nodes), folder)
        self._test, self._blueprints, self._project = test, blueprints, project
        self._former: list[str] = []
        self.other_logs = tuple(name for name in blueprints if name not in self._nodes)
        self._made: dict[str, SimulatedNode] = {}
        self._starting: list[asyncio.Task[SimulatedNode]] = []
        fixed = {each.address for each in blueprints.values()}
        free = (address for number in count(1) if (address := f"10.0.0.{number}") not in fixed)
        self._addresses = {name: each.address or next(free) for name, each in blueprints.items()}

    async def prepare(self) -> dict[str, str]:
        self._folder.mkdir(parents=True, exist_ok=True)
        for path, content in self._list_names().items():
            supervisor.write_file(CONTROLLER, path, content)
        idle = Program(port=0, ready=connection_problem)
        self._starting = [asyncio.create_task(self.machine(name, idle)) for name in self.other_logs]
        return {name: self._addresses[name] for name in self._nodes}

    async def machine(self, node: str, program: Program) -> SimulatedNode:
        blueprint, has_data = self._blueprints[node], node in self._test.nodes and self._knows_data()
        program = adapt_program(program, self._project, node)
        trees = [Mount(target, (str(source.resolve()),)) for target, source in program.trees.items()]
        machine = Machine(
            name=node,
            address=self._addresses[node],
            hostname=blueprint.hostname,
            mounts=(*blueprint.mounts, *trees, Mount(ASSERTIONS)),
            links=blueprint.links,
            files={**self._list_names(), **blueprint.files},
            data=program.directory if has_data else "",
            data_mb=program.directory_mb,
            has_disk_faults=has_data and bool({*SimulatedDisks.families} & {*self._test.needed_families}),
            sabotage=getattr(self._test.world, SABOTAGE, ""),
            logs=tuple(str(PurePosixPath(FOLDER, each)) for each in program.logs),
            assertion_folders=(ASSERTIONS,),
            go_mode=choose_go_mode(self._test),
        )
        supervisor.add_node(machine)
        made = SimulatedNode(node, machine.address, program, blueprint, has_data=has_data)
        await made.write_files()
        if blueprint.entrypoint is not None:
            for other, condition in blueprint.conditions.items():
                try:
                    await self._await_service(
                        node, other, condition, program.start_seconds * DEPENDENCY_SHARE
                    )
                except NotReady:
                    if other not in program.optional:
                        raise
            await made.launch()
        self._made[node] = made
        return made

    async def check(self, nodes: Mapping[str, RunningNode]) -> None:
        await asyncio.gather(*self._starting)
        for name in self.other_logs:
            await self._meets(name, "service_completed_successfully")
        if self._test.jitter:
            supervisor.set_jitter([*nodes], self._test.jitter_ns)

    async def move(self, node: str) -> str:
        old, taken = self._addresses[node], {*self._addresses.values(), CONTROLLER_ADDRESS, CLIENTS_ADDRESS}
        new = self._addresses[node] = choose_address(IPv4Network(f"{old}/24", False), taken, self._former)
        self._former.append(old)
        for name in supervisor.set_address(node, new):  # a start script may have added lines
            hosts = supervisor.read_file(name, "/etc/hosts").replace(
                f"\n{old} ".encode(), f"\n{new} ".encode()
            )
            supervisor.write_file(name, "/etc/hosts", hosts)
        return new

    async def watch_others(self) -> dict[str, RunningNode]:
        return {name: self._made[name] for name in self.other_logs}

    async def _await_service(self, waiting: str, name: str, condition: str, limit_s: float) -> None:
        began = time.monotonic()
        while not await self._meets(name, condition):
            if (waited_s := time.monotonic() - began) > limit_s:
                log = await self._made[name].log_end() if name in self._made else "it has not started"
                raise NotReady(
                    f"{waiting} depends on {name}, which has not met `{condition}` after {limit_s:g} s; {log}."
                )
            await asyncio.sleep(max(POLL_S, waited_s / 10))

    async def _meets(self, name: str, condition: str) -> bool:
        """Whether a service meets a condition of `depends_on`. Raises NotReady if it has failed."""
        if (node := self._made.get(name)) is None:
            return False
        if (status := supervisor.read_status(node.job)) and not node.will_restart:
            raise NotReady(f"The service {name} exited with status {status}; {await node.log_end()}.")
        if condition == "service_healthy":
            return await node.is_healthy()
        return condition != "service_completed_successfully" or status == 0

    def _knows_data(self) -> bool:
        return bool(self._test.database.data)

    def _list_names(self) -> dict[str, bytes]:
        """Returns the files through which programs resolve the names of all nodes."""
        lines = ["127.0.0.1 localhost", f"{CONTROLLER_ADDRESS} {CONTROLLER}"]
        for name, each in self._blueprints.items():
            lines.append(
                " ".join(dict.fromkeys([self._addresses[name], each.hostname or name, name, *each.aliases]))
            )
        return {**RESOLVER, "/etc/hosts": "".join(f"{line}\n" for line in lines).encode()}

    def read_wall_ns(self) -> int:
        """Each reading puts the wall clock ahead. A log line would then seem to come before its cause."""
        return to_epoch_ns(self._test.date) + time.monotonic_ns() - BEGIN_NS

    async def copy_log(self, node: str) -> None:
        lines, times = split_lines(supervisor.read_log(node) if node in self._made else [])
        offset_ns = self.read_wall_ns() - time.monotonic_ns()
        self.log(node).write_bytes(b"".join(line + b"\n" for line in lines))
        self.line_times[node] = [at_ns + offset_ns for at_ns in times]

    async def take_log(self, node: str) -> bytes:
        return supervisor.take_logs(node)

    def examine(self) -> dict[str, Support]:
        missing = () if self._knows_data() else SimulatedDisks.families
        return SUPPORTS | {family: Support(family, remedy=NO_DATA) for family in missing}

    def release(self) -> None:
        """Does nothing, because all nodes end with the supervisor."""


class SimulatedNodes(NodesWorld):
    """The running world. It differs from that of containers only in how it injects and observes faults, and is a `Tap`."""

    late_start_advice = (
        "These are simulated seconds, so the speed of this machine does not matter. Check the port and the command of the "
        "nodes. If they need longer to start, raise `start` in `timing`."
    )
    schedule: Schedule | None = None
    first_crashes: Sequence[FirstStartFault] = ()
    _last_crash: tuple[str, int] | None = None
    """The node and the time of the last of these that was injected."""

    async def start(self) -> None:
        try:
            await super().start()
        except NodeProblem as problem:
            if self._last_crash is None:
                raise
            victim, self._started_ns = self._last_crash
            await self._notice_early_exits()
            dead = [name for name, node in self._nodes.items() if node.pid and await node.stays_dead()]
            late = {
                name: f"{name} did not become ready: {node.obstacle}; {await node.log_end()}"
                for name, node in self._nodes.items()
                if node.obstacle
            }
            if victim in late:  # the others may be waiting for it
                late = {victim: late[victim]}
            raise FailedStart(dict.fromkeys(dead, EXITED) or late or {victim: str(problem)}) from None
        if self.schedule and (self.schedule.skipped_ticks or self.schedule.roles):
            supervisor.skip_draws(self.schedule.skipped_ticks, self.schedule.roles)
        if self.schedule and self.schedule.pins:
            supervisor.pin(self.schedule.pins)

    async def _launch_first(self, node: RunningNode) -> None:
        await node.launch()
        is_starting = True
        for fault in (each for each in self.first_crashes if node.name in each.nodes):
            evidence = None
            failpoint = await first_start.await_moment(node, fault) if is_starting else ""
            if failpoint:
                evidence = await first_start.crash(fault, failpoint, self.inject)
                self._last_crash = node.name, time.monotonic_ns()
                await node.launch()
                assert self._start_limit is not None
                self._start_limit.reschedule(time.monotonic() + node.program.start_seconds)
            is_starting = evidence is not None
            first_start.record(self._recorder, fault, evidence)

    def listens(self, node: str) -> bool:
        ports, own = supervisor.list_ports(node), self._nodes[node].program.port
        return own in ports if own else bool(ports)

    async def await_message(self, nodes: Sequence[str], count: int, limit_ns: int) -> tuple[str, str] | None:
        return await self.call_blocking(supervisor.await_message, nodes, count, limit_ns)

    def _select_mechanisms(self, families: tuple[str, ...]) -> list[type[Mechanism]]:
        possible = {each for each in families if self.provider.support(each).mechanism}
        return [each for each in MECHANISMS if possible.intersection(each.families)]

    async def _observe(self) -> ClusterState:
        states, links = (
            await from_each(self._nodes.values(), probe_process),
            supervisor.measure_links([*self._nodes], PROBE),
        )
        return ClusterState(
            processes={name: state for name, state in states.items() if state not in ("running", "silent")},
            silent=tuple(name for name, state in states.items() if state == "silent"),
            clocks={
                name: clock
                for each in self._injector.mechanisms
                for name, clock in (await each.clocks()).items()
            },
            **link_states(links, lambda link: round(links[link].late_ms * 1e6)),
        )
