"""Starts and stops real nodes, and connects clients to them.

It delegates the rest: `Injector` injects faults, `ProcessWatch` records exits, and `NodeLogs` reads the output.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any
from weakref import WeakKeyDictionary

import msgspec

from sunder.checkers.health.resources import Usage
from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.own_processes import interruptible
from sunder.harness.common.tasks import concurrently, explain_delay
from sunder.harness.core.spec.client import Client, Node
from sunder.harness.core.spec.planning import FOREVER
from sunder.harness.core.spec.running_world import (
    Output,
    Pool,
    PoolOutput,
    RunningWorld,
    Summary,
    Support,
    Unsupported,
    Use,
)
from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.nodes import host_names, usage
from sunder.harness.worlds.nodes.client_processes import ClientProcesses
from sunder.harness.worlds.nodes.collection import Collection
from sunder.harness.worlds.nodes.diagnosis import ALWAYS, select_mechanisms
from sunder.harness.worlds.nodes.injector import Injector
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.harness.worlds.nodes.node import NotReady, RunningNode
from sunder.harness.worlds.nodes.node_logs import NodeLogs
from sunder.harness.worlds.nodes.observer import observe
from sunder.harness.worlds.nodes.process_watch import ProcessWatch
from sunder.harness.worlds.nodes.program import BuildProgram, Program
from sunder.harness.worlds.nodes.provider import Provider
from sunder.harness.worlds.nodes.transport import NodeTransport, read_page
from sunder.history import alarms
from sunder.history.cluster_state import ClusterState
from sunder.history.concerns import CONCERN, Concern
from sunder.history.generator import NEVER
from sunder.history.recorder import Recorder
from sunder.machine.disk.file_systems import DEFAULT_FILE_SYSTEM, FileSystemName
from sunder.machine.disk.requests import DiskRequest
from sunder.nemeses.client import ClientFault
from sunder.nemeses.fault import SUPPORT_FAMILIES, Action, Evidence
from sunder.nemeses.process import NewAddress

SCRAPE_NS = 1_000_000_000


class NodesWorld:
    """Implements sunder.harness.core.spec.running_world.RunningWorld."""

    late_start_advice = "If this machine is busy, use fewer nodes, or try again later."

    def __init__(
        self,
        nodes: Iterable[str],
        programs: BuildProgram,
        provider: Provider,
        seed: int,
        *,
        supporting: tuple[str, ...] = (),
        families: tuple[str, ...] = (),
        failpoints: tuple[str, ...] = (),
        file_system: FileSystemName = DEFAULT_FILE_SYSTEM,
        synced_start: bool = True,
        begin: Callable[[Mapping[str, RunningNode]], Awaitable[None]] | None = None,
        clients: ClientProcesses | None = None,
        open_pool: Callable[[RunningWorld, PoolOutput], Pool | None] = lambda world, output: None,
        collection: Collection | None = None,
    ) -> None:
        """`families` are the families of faults that can be injected. The seed decides random details of the faults.

        `supporting` are further nodes, which get faults but no clients. Faults at random failpoints prefer `failpoints`.

        `begin` is called with the nodes when all of them are ready, just before the run's clock starts. With
        `clients`, the clients run in processes of their own.
        """
        self.seed = seed
        self._file_system: FileSystemName = file_system
        self._synced_start = synced_start
        self.provider = provider
        self.nodes = tuple(nodes)
        self._all = (*self.nodes, *supporting)
        self._make_program = programs
        self._families = ("partition", *families)
        self._begin = begin
        self._collection = collection
        self._clients, self._open_pool = clients, open_pool
        self._nodes: dict[str, RunningNode] = {}
        self._made = {name: asyncio.Event() for name in self._all}
        self._ready = {name: asyncio.Event() for name in self._all}
        self._watch = ProcessWatch(self._nodes, self.nodes)
        self._injector = Injector(self._watch, provider, self.now_ns, self._report, failpoints)
        self._logs = NodeLogs(provider, self._all, self.now_ns)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._transports = WeakKeyDictionary[NodeTransport, None]()
        self._recorder = Recorder(None, self.now_ns)
        self._started_ns: int | None = None
        self._start_limit: asyncio.Timeout | None = None
        self.loop: asyncio.AbstractEventLoop | None = None
        """The event loop that `run` uses. If it is None, `run` makes a new one. Set it if you call `start` before `run`."""
        self._stopping: asyncio.Future[None] | None = None

    def now_ns(self) -> int:
        return 0 if self._started_ns is None else time.monotonic_ns() - self._started_ns

    def sleep(self, delay_ns: int) -> Awaitable[None]:
        return asyncio.sleep(delay_ns / 1e9)

    async def call_blocking[T](self, function: Callable[..., T], *arguments: Any) -> T:
        return await limits.in_thread(None, function, *arguments)

    def spawn[T](self, coroutine: Coroutine[Any, Any, T], *, name: str) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(coroutine, name=name)
        self._tasks.add(task)  # keep a reference, because the event loop has only a weak one
        task.add_done_callback(self._tasks.discard)
        return task

    def node(self, name: str) -> RunningNode:
        """Returns the node with this name, which must have been started."""
        return self._nodes[name]

    def list_watched(self) -> list[RunningNode]:
        """Returns the nodes and the other services whose exits and logs are judged."""
        return [*self._watch.all.values()]

    def report_to(self, recorder: Recorder) -> None:
        self._recorder = recorder

    def _report(self, seen: alarms.Deviation | Concern) -> None:
        self._recorder.observe(CONCERN if isinstance(seen, Concern) else alarms.DEVIATION, seen)

    def summary(self) -> Summary:
        addresses = {
            name: f"http://{node.address}:{node.program.port}"
            for name, node in self._nodes.items()
            if node.program.port
        }
        began_ns = self.provider.read_wall_ns() - self.now_ns()
        if not self.provider.stays_reachable:
            return Summary(began_ns)
        return Summary(began_ns, addresses, run_id=self.provider.run_id)

    # Start and stop

    async def start(self) -> None:
        """Starts all nodes, and waits until they are ready. Raises NodeProblem if this fails.

        If the nodes are already running, only sets the run's clock to zero.

        Call `stop` at the end, even after an error.
        """
        if self._started_ns is not None:  # the nodes were started before the run
            self._started_ns = time.monotonic_ns()
            return
        addresses = await self.provider.prepare()
        if self._clients is not None:
            self._clients.launcher.begin()
        serving = {name: address for name, address in addresses.items() if name in self.nodes}
        programs = {name: self._make_program(name, dict(serving)) for name in self._all}
        if NewAddress.family in self._families:
            _require_names(programs, addresses)
        start_seconds = max(program.start_seconds for program in programs.values())
        try:
            async with asyncio.timeout(start_seconds) as self._start_limit:
                await concurrently(self._make_node(*each) for each in programs.items())
                for name in self._all:  # they were added in the order in which their machines came up
                    self._nodes[name] = self._nodes.pop(name)
                await self._set_up_mechanisms()
                await concurrently(self._start_node(node) for node in self._nodes.values())
        except TimeoutError:
            await self._notice_early_exits()
            raise NotReady(await self._explain_late_start(start_seconds)) from None
        self._watch.answered_ns = time.monotonic_ns()
        await self.provider.check(self._nodes)
        self._watch.others = await self.provider.watch_others()
        for node in self._nodes.values():
            node.on_restart = self._injector.put_back
        if self._begin is not None:
            await self._begin(self._nodes)
        if self._clients is not None:
            await self._clients.warm_up()
            if "client" in self._families:
                await self._clients.launcher.prepare_signals()
        for node in self._watch.all.values():
            node.meet(self._watch.all)
            node.start_order = self._injector.order
        await self._watch.note_health()
        await self._injector.notice_restarts()  # some databases keep exiting until the other nodes are ready
        if self._synced_start:
            await self._prepare_power_losses(DiskRequest("sync"))
        await concurrently(node.announce_run() for node in self._nodes.values())
        self._started_ns = time.monotonic_ns()

    async def _explain_late_start(self, seconds: float) -> str:
        late = [node for node in self._nodes.values() if node.obstacle]
        why = "; ".join(f"{node.name}: {node.obstacle}" for node in late)
        with contextlib.suppress(NodeProblem):
            why += f"; {await late[0].log_end()}" if late else ""
        advice = self.late_start_advice
        if gaps := dict.fromkeys(gap.text for node in late for gap in node.list_gaps()):
            advice = f"Meanwhile, {'; '.join(gaps)}. If the database needs that, use --world docker."
        return f"Not every node was ready after {seconds:g} s ({why or 'no answer'}). {advice}"

    async def _set_up_mechanisms(self) -> None:
        serving = {name: self._nodes[name] for name in self.nodes}
        self._injector.mechanisms = [
            each(self._nodes if {*each.families} <= {*SUPPORT_FAMILIES} else serving, self.now_ns, self.seed)
            for each in self._select_mechanisms(self._families)
        ]
        for each in self._injector.mechanisms:
            await each.set_up()
        await self._prepare_power_losses(DiskRequest("set-file-system", file_system=self._file_system))

    async def _prepare_power_losses(self, request: DiskRequest) -> None:
        for each in self._injector.mechanisms:
            if isinstance(each, Disks) and "power" in self._families:
                await each.prepare_power_losses(request)

    def _select_mechanisms(self, families: tuple[str, ...]) -> list[type[Mechanism]]:
        return select_mechanisms(families)

    async def _make_node(self, name: str, program: Program) -> None:
        for tree in program.trees.values():
            if not tree.is_dir():
                raise NotReady(
                    f"There is no directory {tree}: give the directory that contains the package `{tree.name}`."
                )
        if program.after and program.image:  # the container of an image starts its program at once
            await self._made[program.after].wait()
            await self._await_node(self._nodes[program.after])
        self._nodes[name] = await self.provider.machine(name, program)
        self._made[name].set()

    async def _start_node(self, node: RunningNode) -> None:
        if node.program.after:
            await self._ready[node.program.after].wait()
        await self._launch_first(node)
        await self._await_node(node)
        self._ready[node.name].set()

    async def _launch_first(self, node: RunningNode) -> None:
        await node.launch()

    async def _await_node(self, node: RunningNode) -> None:
        with explain_delay(node.name, lambda: node.obstacle):
            is_ready = await node.answers(FOREVER)  # `start` has the time limit
        if not is_ready:
            await self._notice_early_exits()
            raise NotReady(f"{node.name} does not answer: {node.obstacle}; {await node.log_end()}")

    async def _notice_early_exits(self) -> None:
        """Records the exits during a failed start.

        A node may have died again and again, which is a test failure, not a harness error.
        """
        async with self._watch.lock:
            await self._watch.notice_exits(fresh_s=0)

    async def stop(self) -> None:
        """Collects the logs, and frees all machines. This ends all faults. Further calls do nothing."""
        is_interrupted = (task := asyncio.current_task()) is not None and task.cancelling() > 0
        stopping = self._stopping = self._stopping or asyncio.ensure_future(self._stop(is_interrupted))
        cancelled: asyncio.CancelledError | None = None
        while not stopping.done():
            try:
                await asyncio.shield(stopping)
            except asyncio.CancelledError as again:
                cancelled = again  # finish the clean-up first
        if cancelled is not None:
            raise cancelled
        stopping.result()

    def keep(self) -> None:
        self.provider.keep()
        if self.provider.stays_reachable and self._collection is not None:
            self._collection = replace(self._collection, stops_nodes=False)

    async def _stop(self, is_interrupted: bool) -> None:
        if (
            is_interrupted
        ):  # otherwise, clients would record the end of their machines as an error of the harness
            for task in self._tasks:
                task.cancel()
        self._injector.close()
        await self.provider.settle()
        if self._started_ns is not None:
            await self._watch.notice_last_exits()
        if self._collection is not None and not is_interrupted:
            if self._collection.stops_nodes:
                self._logs.ignore_later_output(self._nodes.values())
            await self._collection.collect([self._nodes[name] for name in self._all if name in self._nodes])
        for transport in [*self._transports]:
            transport.close()
        await self._logs.collect()
        for node in self._watch.all.values():
            node.remote.close()
        if self._clients is not None:
            self._clients.launcher.disconnect()
        await limits.in_thread(None, self._release)

    def _release(self) -> None:
        try:
            if self._clients is not None:
                self._clients.close()
        finally:
            self.provider.release()

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Runs `main` on a new event loop. Always calls `stop` at the end.

        Raises KeyboardInterrupt after Ctrl-C, SIGTERM or SIGHUP.
        """
        with interruptible(), host_names.resolving(self.provider.names):
            try:
                with asyncio.Runner(loop_factory=lambda: self.loop or host_names.Loop()) as runner:
                    return runner.run(self._run_and_stop(main))
            finally:
                # `stop` frees the machines, but a second Ctrl-C may have interrupted it. So free them again.
                self._release()

    async def _run_and_stop[T](self, main: Coroutine[Any, Any, T]) -> T:
        try:
            return await main
        finally:
            await self.stop()

    # Logs

    def logs(self) -> dict[str, str]:
        return self._logs.read_all(self._watch.all)

    async def copy_logs(self) -> None:
        await self._logs.copy(self._watch.all)

    async def take_output(self, node: str) -> Output:
        return await self._logs.take(self._watch.all[node])

    def output(self, node: str) -> Output:
        running, zero_ns = self._watch.all[node], self._started_ns or 0
        writes = [(at_ns - zero_ns, is_own) for at_ns, is_own in running.list_writes_after_errors()]
        return self._logs.read(running, zero_ns)._replace(writes_after_errors=writes)

    # Clients

    def endpoint(self, node: str) -> tuple[str, int]:
        return self._nodes[node].endpoint

    def list_endpoints(self) -> list[Node]:
        """Returns the nodes whose machines exist by now. Any thread may call this."""
        return [Node(name, *self.endpoint(name)) for name in self.nodes if name in self._nodes]

    def host(self, client: type[Client], use: Use) -> type[Client]:
        return client if self._clients is None else self._clients.host(client, use)

    def open_pool(self, output: PoolOutput) -> Pool | None:
        return self._open_pool(self, output)

    def transport(self, node: str, *, client: str) -> NodeTransport:
        """Returns a new connection to the node."""
        assert node in self.nodes, node
        transport = NodeTransport(lambda: self._nodes[node].endpoint)
        self._transports[transport] = None
        return transport

    async def scrape(self, node: str) -> bytes | None:
        request = self._nodes[node].program.scrape
        if not request:
            raise Unsupported("This system has no metrics page.")
        with closing(NodeTransport(lambda: self._nodes[node].endpoint)) as transport:
            try:
                response = await transport.request(request, SCRAPE_NS)
            except Refused, Silence:
                return None
        return read_page(response)

    async def measure(self, node: str) -> Usage:
        return await usage.measure(self._nodes[node])

    async def cluster_state(self) -> ClusterState:
        """Returns the current state of every node and link.

        This takes about 300 ms longer if a link is broken although no fault has cut it.
        """
        if not self._injector.in_progress:
            await self._injector.notice_restarts()
        held = [name for name, node in self._nodes.items() if node.is_held_back]  # they count as starting
        state = await self._observe()
        return msgspec.structs.replace(state, silent=(*dict.fromkeys([*state.silent, *held]),))

    async def _observe(self) -> ClusterState:
        return await observe(self._nodes, self._injector.mechanisms)

    async def processes(self, *, recovered: bool) -> alarms.Processes:
        return await self._watch.conclude(self._started_ns or 0, recovered=recovered)

    def list_exits(self) -> tuple[alarms.Exit, ...]:
        return self._watch.list_exits(self._started_ns or 0)

    async def absent(self) -> dict[str, str]:
        return await self._watch.list_absent()

    @property
    def restart_ns(self) -> int:
        own = {
            name: each.program.restart_seconds + (each.stop_seconds or 0)
            for name, each in self._nodes.items()
        }
        chains = ((name, *node.needs) for name, node in self._nodes.items())
        return int(max(sum(own.get(name, 0) for name in chain) for chain in chains) * 1e9)

    # Faults

    def support(self, family: str) -> Support:
        """Returns whether faults of this family can be injected.

        The answer is more accurate after `start`, which examines the nodes.
        """
        for each in self._injector.mechanisms:
            if family in each.families:
                return each.supported[family]
        has_started = bool(self._injector.mechanisms)
        always = {each.family: each for each in ALWAYS if has_started}
        return always.get(family) or self.provider.support(family)

    async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
        """Injects a fault.

        After a restart, waits until the nodes answer, or until the time `until_ns`. If `until_ns` is given for a pause,
        the pause ends by itself at about that time.

        Raises Unsupported if the nodes do not support the fault, and NodeProblem if the injection fails.
        """
        if isinstance(fault, ClientFault):
            if self._clients is None:
                raise Unsupported("the clients have no processes of their own: add --nemesis client")
            return await self._clients.inject(fault, self.now_ns)
        return await self._injector.inject(fault, until_ns)


def _require_names(programs: Mapping[str, Program], addresses: Mapping[str, str]) -> None:
    """Raises UsageError if a program contains the IP address of a node, which would be wrong after the fault `new-address`."""
    for name, program in programs.items():
        if any(map(program.mentions, addresses.values())):
            raise UsageError(
                f"nodes cannot get new addresses, because the command, the environment or a file of {name} contains "
                "one: use `node.name` instead of `node.address` there, or leave out new-address"
            )
