"""Runs the system under test on real nodes, injects faults, and verifies each one."""

import asyncio
import contextlib
import re
import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import accumulate, pairwise
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from sunder.checkers.health.faults import KILLED_LATE, SPARE_PROCESSES, UNCONFIRMED
from sunder.checkers.health.resources import Usage
from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.processes import interruptible
from sunder.harness.common.tasks import concurrently, explain_delay, from_each
from sunder.harness.core.spec.client import Client, Node
from sunder.harness.core.spec.running_world import (
    DatabaseFault,
    Output,
    Pool,
    PoolOutput,
    RunningWorld,
    Summary,
    Support,
    Unsupported,
    Use,
    Written,
    by_others,
)
from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.nodes import names, usage
from sunder.harness.worlds.nodes.client_processes import ClientProcesses
from sunder.harness.worlds.nodes.collection import Collection
from sunder.harness.worlds.nodes.diagnosis import ALWAYS, select_mechanisms
from sunder.harness.worlds.nodes.health_checks import await_health, list_unhealthy
from sunder.harness.worlds.nodes.log_files import lost_at
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.mechanisms.disks import Disks
from sunder.harness.worlds.nodes.mechanisms.failpoints import Failpoints
from sunder.harness.worlds.nodes.node import NotReady, RunningNode
from sunder.harness.worlds.nodes.observer import observe
from sunder.harness.worlds.nodes.program import VERSION, BuildProgram, Program
from sunder.harness.worlds.nodes.provider import Provider
from sunder.harness.worlds.nodes.standbys import await_life
from sunder.harness.worlds.nodes.start_order import StartOrder
from sunder.harness.worlds.nodes.transport import NodeTransport
from sunder.harness.worlds.processes import STOP_S, Processes, restart, states
from sunder.history import alarms
from sunder.history.cluster_state import EXITED, ClusterState
from sunder.history.generator import NEVER
from sunder.history.recorder import Recorder
from sunder.models.disk.file_systems import DEFAULT_FILE_SYSTEM, FileSystemName
from sunder.models.disk.requests import DiskRequest
from sunder.nemeses.client import ClientFault
from sunder.nemeses.disk import MendDisk
from sunder.nemeses.failpoint import FailpointFault, PowerLossAtFailpoint, StopAtFailpoint
from sunder.nemeses.fault import SUPPORT_FAMILIES, Action, Evidence, Quiesce, Settle
from sunder.nemeses.process import Kill, NewAddress, Pause, PowerLoss, ProcessFault, Restart, Resume, Stop
from sunder.nemeses.target import nodes_in

T = TypeVar("T")

SCRAPE_NS = 1_000_000_000

LAST_ANSWER_S = 10.0
"""How long to wait for each node at the end of a run."""

LAST_PROBE_S = 3.0
"""How long a run that ends early looks for the last exits and alarms."""

FRESH_S = 0.1
"""A fault needs no probe of all processes if the last one has ended less than this time ago."""

SETTLE_S = 0.5
"""The minimum time from the last request until the last probe of the processes, because a request may cause an exit."""


class NodesWorld:
    """Implements sunder.harness.core.spec.running_world.RunningWorld."""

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
        self._failpoints = failpoints
        self._file_system: FileSystemName = file_system
        self._synced_start = synced_start
        self.provider = provider
        self.nodes = tuple(nodes)
        self._all = (*self.nodes, *supporting)
        self._make_program = programs
        self._families = ("partition", *families)
        self._begin = begin
        self._collection = collection
        self._ended_ns: int | None = None
        """The wall-clock time at which the nodes were stopped for `collection`. Their later output is not judged."""
        self._log_bytes: dict[str, int] = {}
        """The size of each node's log at that time."""
        self._clients, self._open_pool = clients, open_pool
        self._nodes: dict[str, RunningNode] = {}
        self._others: dict[str, RunningNode] = {}
        """The services that get neither clients nor faults."""
        self._made = {name: asyncio.Event() for name in self._all}
        self._ready = {name: asyncio.Event() for name in self._all}
        self._processes = Processes(self._nodes, self.now_ns)
        self._mechanisms: list[Mechanism] = []
        self._order = StartOrder(self._nodes, self._report)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._transports = WeakKeyDictionary[NodeTransport, None]()
        self._noticing = asyncio.Lock()
        self._noticed = 0.0
        self._has_looked_last = False
        self._recorder = Recorder(None, self.now_ns)
        self._taken: dict[str, int] = {}
        """For each node, the number of assertions that `take_output` has returned."""
        self._injections = 0
        """The number of injections in progress. The nemesis decides which may overlap (core/nemesis/lanes.py)."""
        self._started_ns: int | None = None
        self._answered_ns = NEVER
        """When all nodes had answered for the first time."""
        self._unhealthy: set[str] = set()
        """The services whose health checks failed before the run."""
        self.loop: asyncio.AbstractEventLoop | None = None
        """The event loop that `run` uses. If it is None, `run` makes a new one. Set it if you call `start` before `run`."""
        self._stopping: asyncio.Future[None] | None = None

    def now_ns(self) -> int:
        return 0 if self._started_ns is None else time.monotonic_ns() - self._started_ns

    def sleep(self, delay_ns: int) -> Awaitable[None]:
        return asyncio.sleep(delay_ns / 1e9)

    async def call_blocking(self, function: Callable[..., T], *arguments: Any) -> T:
        return await limits.in_thread(None, function, *arguments)

    def spawn(self, coroutine: Coroutine[Any, Any, T], *, name: str) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(coroutine, name=name)
        self._tasks.add(task)  # keep a reference, because the event loop has only a weak one
        task.add_done_callback(self._tasks.discard)
        return task

    def node(self, name: str) -> RunningNode:
        """Returns the node with this name, which must have been started."""
        return self._nodes[name]

    @property
    def _watched(self) -> dict[str, RunningNode]:
        return self._nodes | self._others

    def list_watched(self) -> list[RunningNode]:
        """Returns the nodes and the other services whose exits and logs are judged."""
        return [*self._watched.values()]

    def report_to(self, recorder: Recorder) -> None:
        self._recorder = recorder

    def _report(self, departure: alarms.Departure) -> None:
        self._recorder.observe(alarms.DEPARTURE, departure)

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
            async with asyncio.timeout(start_seconds):
                await concurrently(self._make_node(*each) for each in programs.items())
                # `_make_node` adds each node when it has started. Put the nodes back into their original order.
                self._nodes = {name: self._nodes[name] for name in self._all}
                self._processes = Processes(self._nodes, self.now_ns)
                own = {name: self._nodes[name] for name in self.nodes}
                self._mechanisms = [
                    each(
                        self._nodes if {*each.families} <= {*SUPPORT_FAMILIES} else own,
                        self.now_ns,
                        self.seed,
                    )
                    for each in self._select_mechanisms(self._families)
                ]
                for each in self._mechanisms:
                    await each.set_up()
                await self._prepare_power_losses(
                    DiskRequest("set-file-system", file_system=self._file_system)
                )
                await concurrently(self._start_node(node) for node in self._nodes.values())
        except TimeoutError:
            late = [node for node in self._nodes.values() if node.obstacle]
            why = "; ".join(f"{node.name}: {node.obstacle}" for node in late)
            with contextlib.suppress(NodeProblem):
                why += f"; {await late[0].log_end()}" if late else ""
            advice = "If this machine is busy, use fewer nodes, or try again later."
            if gaps := dict.fromkeys(gap.text for node in late for gap in node.list_gaps()):
                advice = f"Meanwhile, {'; '.join(gaps)}. If the database needs that, use --world docker."
            raise NotReady(
                f"Not every node was ready after {start_seconds:g} s ({why or 'no answer'}). {advice}"
            ) from None
        self._answered_ns = time.monotonic_ns()
        await self.provider.check(self._nodes)
        self._others = await self.provider.watch_others()
        for node in self._nodes.values():
            node.on_restart = self._put_back
        if self._begin is not None:
            await self._begin(self._nodes)
        if self._clients is not None:
            await self._clients.warm_up()
            if "client" in self._families:
                await self._clients.launcher.prepare_signals()
        for node in self._watched.values():
            node.meet(self._watched)
            node.start_order = self._order
        self._unhealthy = await list_unhealthy(self.list_watched())
        await self._notice_restarts()  # some databases keep exiting until the other nodes are ready
        if self._synced_start:
            await self._prepare_power_losses(DiskRequest("sync"))
        await concurrently(node.announce_run() for node in self._nodes.values())
        self._started_ns = time.monotonic_ns()

    async def _prepare_power_losses(self, request: DiskRequest) -> None:
        for each in self._mechanisms:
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
        await node.launch()
        await self._await_node(node)
        self._ready[node.name].set()

    async def _await_node(self, node: RunningNode) -> None:
        with explain_delay(node.name, lambda: node.obstacle):
            is_ready = await node.answers(node.program.start_seconds)
        if not is_ready:
            raise NotReady(f"{node.name} does not answer: {node.obstacle}; {await node.log_end()}")

    async def _put_back(self, node: RunningNode) -> None:
        """Makes sure that active faults continue after a node has restarted."""
        for each in self._mechanisms:
            if node.name in each.nodes:
                await each.put_back(node)
        await self._processes.put_back(node)
        node.lacks_faults = False

    async def _notice_restarts(self, fresh_s: float = 0) -> None:
        """Records exits. Injects the active faults again on nodes that an engine or a service manager has restarted."""
        async with self._noticing:
            if time.monotonic() >= self._noticed + fresh_s:
                await from_each(self._watched.values(), _notice_exits)
                self._noticed = time.monotonic()
            if not self._injections:  # otherwise, the active faults are just changing
                await self._put_back_where_lacking()

    async def _put_back_where_lacking(self) -> None:
        for node in self._nodes.values():
            if node.lacks_faults:
                with contextlib.suppress(NodeProblem):  # the next call tries again
                    await self._put_back(node)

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
        self._processes.end_throttling(self._all)
        self._order.close()
        await self.provider.settle()
        if self._started_ns is not None and not self._has_looked_last:
            with contextlib.suppress(Exception):  # the clean-up must follow in any case
                async with asyncio.timeout(LAST_PROBE_S):
                    await from_each(self._watched.values(), partial(_notice_exits, is_last=True))
        if self._collection is not None and not is_interrupted:
            if self._collection.stops_nodes:
                self._ended_ns = self.provider.read_wall_ns()
                self._log_bytes = {name: node.log_sizes[-1][1] for name, node in self._nodes.items()}
            await self._collection.collect([self._nodes[name] for name in self._all if name in self._nodes])
        for transport in [*self._transports]:
            transport.close()
        await asyncio.gather(
            *(self.provider.collect(name) for name in (*self._all, *self.provider.other_logs))
        )
        for node in self._watched.values():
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

    def run(self, main: Coroutine[Any, Any, T]) -> T:
        """Runs `main` on a new event loop. Always calls `stop` at the end.

        Raises KeyboardInterrupt after Ctrl-C, SIGTERM or SIGHUP.
        """
        with interruptible(), names.resolving(self.provider.names):
            try:
                with asyncio.Runner(loop_factory=lambda: self.loop or names.Loop()) as runner:
                    return runner.run(self._run_and_stop(main))
            finally:
                # `stop` frees the machines, but a second Ctrl-C may have interrupted it. So free them again.
                self._release()

    async def _run_and_stop(self, main: Coroutine[Any, Any, T]) -> T:
        try:
            return await main
        finally:
            await self.stop()

    def logs(self) -> dict[str, str]:
        paths = {name: self.provider.log(name) for name in (*self._all, *self.provider.other_logs)}
        logs = {
            name: path.read_text(errors="replace") if path.exists() else "" for name, path in paths.items()
        }
        for name, node in self._watched.items():
            for path, output in node.log_files.outputs(0).items():
                logs[name + re.sub(r"[^\w.]+", "-", path.removesuffix(".log"), flags=re.ASCII)[-150:]] = (
                    output.text + "\n"
                )
        return logs

    async def copy_logs(self) -> None:
        unread = dict(self.provider.unread)
        await asyncio.gather(*map(self.provider.copy_log, self._watched))
        self.provider.unread = unread  # only the last copy must be complete

    async def take_output(self, node: str) -> Output:
        running, log = self._watched[node], await self.provider.take_log(node)
        new, self._taken[node] = (
            running.assertions.lines[self._taken.get(node, 0) :],
            len(running.assertions.lines),
        )
        return Output(log.decode(errors="replace") + running.log_files.take_text(), assertions=new)

    def output(self, node: str) -> Output:
        path, running, zero_ns = self.provider.log(node), self._watched[node], self._started_ns or 0
        log = path.read_bytes() if path.exists() else b""
        if (stamps := self.provider.line_times.get(node)) is not None:
            if self._ended_ns is not None and (judged := bisect_left(stamps, self._ended_ns)) < len(stamps):
                stamps, log = stamps[:judged], b"".join(log.splitlines(keepends=True)[:judged])
            began_ns = self.provider.read_wall_ns() - self.now_ns()
            times = [Written(line, at_ns - began_ns, at_ns - began_ns) for line, at_ns in enumerate(stamps)]
            times.append(Written(len(stamps), 0, self.now_ns()))  # the provider may have added lines
        else:
            log = log[: self._log_bytes.get(node)]
            sizes = [*running.log_sizes, (time.monotonic_ns(), len(log))]
            times = [*_times_by_size(log, [(at_ns - zero_ns, size) for at_ns, size in sizes])]
        files, problem = running.log_files.outputs(zero_ns), running.log_files.problem
        if running.log_files.diverted and not (log or files or problem):
            problem = lost_at(f"a {running.log_files.diverted} from which no line arrived")
        if running.has_control_in_log and alarms.CONTROL.encode() not in log:
            problem = (
                "it has lost its first lines. Let programs append to their output: use >>/dev/stderr, not >"
            )
        return Output(
            b"\n".join(log.splitlines()).decode(errors="replace"),
            times,
            [
                (line, earliest_ns - zero_ns, at_ns - zero_ns)
                for line, earliest_ns, at_ns in (
                    *running.assertions.lines,
                    *running.assertions.unfinished.values(),
                )
            ],
            self.provider.unread.get(node, problem if path.exists() else "it was not copied from the node"),
            files,
        )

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
            except (Refused, Silence):
                return None
        head, _, page = response.partition(b"\r\n\r\n")
        return page if head.startswith(b"HTTP/1.1 200") else None

    async def measure(self, node: str) -> Usage:
        return await usage.measure(self._nodes[node])

    async def cluster_state(self) -> ClusterState:
        """Returns the current state of every node and link.

        This takes about 300 ms longer if a link is broken although no fault has cut it.
        """
        if not self._injections:
            await self._notice_restarts()
        held = [name for name, node in self._nodes.items() if node.is_held_back]  # they count as starting
        state = await self._observe()
        return msgspec.structs.replace(state, silent=(*dict.fromkeys([*state.silent, *held]),))

    async def _observe(self) -> ClusterState:
        return await observe(self._nodes, self._mechanisms)

    async def processes(self, *, recovered: bool) -> alarms.Processes:
        settled = time.monotonic() + SETTLE_S * recovered
        watched = self._watched
        down = await from_each(watched.values() if recovered else (), _down)
        back = [watched[name] for name, problem in down.items() if not (problem or watched[name].has_left)]
        # Only a node can take the place of another one.
        back = [each for each in back if each.name in self.nodes or each.name not in self._unhealthy]
        down |= await await_health(back, self._unhealthy)
        await asyncio.sleep(max(0, settled - time.monotonic()))
        async with self._noticing:
            unseen = await from_each(watched.values(), partial(_notice_exits, is_last=True))
        up = {name: _describe_return(watched[name]) for name, problem in down.items() if not problem}
        for name, other in self._others.items():
            if (
                down.get(name)
                and not other.is_launched
                and [each.how for each in other.exits[-1:]] == ["exit status 0"]
            ):
                down[name], up[name] = "", "it had done its job"
        self._has_looked_last = recovered
        return alarms.Processes(
            self.list_exits(),
            {name: problem for name in watched if (problem := down.get(name) or unseen[name])},
            up if recovered else msgspec.UNSET,
            {
                name: count
                for name in watched
                if watched[name].children.is_proved and (count := watched[name].children.ordinary) is not None
            },
            tuple(self._convert_gap_time(gap) for node in watched.values() for gap in node.list_gaps())
            or msgspec.UNSET,
        )

    def list_exits(self) -> tuple[alarms.Exit, ...]:
        return tuple(
            self._convert_exit_times(each)
            for node in self._watched.values()
            for each in (*node.exits, *node.children.failures)
        )

    def _convert_gap_time(self, gap: alarms.Gap) -> alarms.Gap:
        zero_ns = self._started_ns or 0
        return msgspec.structs.replace(gap, at_ns=gap.at_ns - zero_ns, last_ns=gap.last_ns - zero_ns)

    def _convert_exit_times(self, ended: alarms.Exit) -> alarms.Exit:
        """Returns an exit with the times of the run."""
        zero_ns = self._started_ns or 0
        has_served = ended.running_ns > self._answered_ns and not (ended.is_job or ended.program)
        early = alarms.PEERS_READY if has_served else alarms.PEERS_STARTING
        node = self._watched[ended.node]
        gap = node.find_gap(ended)
        if gap and any(
            each.text == gap.text and each.at_ns < zero_ns <= ended.at_ns for each in node.list_gaps()
        ):
            gap = None  # the node has become ready in spite of it
        return msgspec.structs.replace(
            ended,
            gap=gap and self._convert_gap_time(gap),
            running_ns=ended.running_ns - zero_ns,
            at_ns=ended.at_ns - zero_ns,
            cause=ended.cause or (early if ended.at_ns < zero_ns else ""),
        )

    async def absent(self) -> dict[str, str]:
        problems = await from_each(self._nodes.values(), _obstacle)
        return {name: problem for name, problem in problems.items() if problem}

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
        for each in self._mechanisms:
            if family in each.families:
                return each.supported[family]
        always = {each.family: each for each in ALWAYS} if self._mechanisms else {}  # the nodes have started
        return always.get(family) or self.provider.support(family)

    async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
        """Injects a fault.

        After a restart, waits until the nodes answer, or until the time `until_ns`. A pause with such a time ends by
        itself, and lasts as long as is left until then.

        Raises Unsupported if the nodes do not support the fault, and NodeProblem if the injection fails.
        """
        if isinstance(fault, ClientFault):
            if self._clients is None:
                raise Unsupported("the clients have no processes of their own: add --nemesis client")
            return await self._clients.inject(fault, self.now_ns)
        hold_ns = until_ns - self.now_ns()
        # Looking at all nodes takes longer than some faults are meant to last. So these heals do that afterwards.
        is_urgent = isinstance(fault, Restart | Resume) and not any(
            n.lacks_faults for n in self._nodes.values()
        )
        if not is_urgent:
            await self._notice_restarts(FRESH_S)
        self._injections += 1
        try:
            if isinstance(fault, Pause) and until_ns != NEVER:
                evidence = await self._pause_briefly([self._nodes[name] for name in fault.nodes], hold_ns)
            elif fault.family in SPARE_PROCESSES:
                async with self._order.changing_faults():
                    evidence = await self._inject(fault, until_ns)
            else:
                evidence = await self._inject(fault, until_ns)
        finally:
            self._injections -= 1
        if is_urgent:
            await self._notice_restarts()
        return evidence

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
        # MendDisk also ends disk faults of other families, so allow it even if its own family does not work.
        return await self._mechanism(fault.family, heals=isinstance(fault, MendDisk)).inject(fault)

    async def _stop_nodes(self, fault: Stop) -> Evidence:
        evidence = await self._processes.inject(fault)
        for name in fault.nodes:
            if self._nodes[name].stop_seconds is None and KILLED_LATE in str(evidence.after[name]):
                text = (
                    f"sunder killed {name} {STOP_S:g} s after asking it to stop (set `stop_grace_period` in the "
                    "compose file, or `stop_seconds` in `sunder.Timing`)"
                )
                self._report(alarms.Departure(name, text, has_killed=True))
            for other in self._watched.values():
                if name in other.program.restarts_with and other.name not in fault.nodes:
                    text = f"sunder did not restart {other.name} with {name}, in spite of `restart: true`"
                    self._report(alarms.Departure(other.name, text))
        return evidence

    async def _move(self, names: Iterable[str]) -> dict[str, tuple[str, str]]:
        """Gives the dead ones of these nodes new addresses. Returns the old and the present address of each node."""
        moved: dict[str, tuple[str, str]] = {}
        for name in names:
            node, old = self._nodes[name], self._nodes[name].address
            await node.cancel_start()
            if await node.state() == "dead":
                node.address = await self.provider.move(name)
                node.peer = node.peer._replace(address=node.address)
            moved[name] = old, node.address
        async with self._order.changing_faults():
            for each in self._mechanisms:
                await each.follow_addresses()
        return moved

    async def _pause_briefly(self, nodes: list[RunningNode], hold_ns: int) -> Evidence:
        """Lets each node's machine end a pause, because a second command from here would come too late."""
        before = await states(nodes)
        running, injected_ns = [node for node in nodes if before[node.name] == "running"], self.now_ns()
        during = before | await from_each(running, lambda node: node.pause_for(max(0, hold_ns) / 1e9))
        verified = "running" not in during.values() and any(during[node.name] == "paused" for node in running)
        mechanism = (
            f"{nodes[0].mechanisms['STOP']}, and after {hold_ns / 1e6:.0f} ms {nodes[0].mechanisms['CONT']}"
        )
        return Evidence(verified, mechanism, injected_ns, self.now_ns(), {**before}, {**during})

    async def _inject_at_failpoint(self, fault: FailpointFault) -> Evidence:
        """Holds a thread at a failpoint. Ends the process as other faults do, so that the same rules judge its exit."""
        failpoints = self._mechanism(fault.family)
        assert isinstance(failpoints, Failpoints), failpoints
        if isinstance(fault, PowerLossAtFailpoint):
            crash = partial(self._mechanism("power").inject, PowerLoss(fault.nodes))
        elif isinstance(fault, StopAtFailpoint):
            crash = partial(self._stop_nodes, Stop(fault.nodes))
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
        started = await restart(dead, self.now_ns)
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
        for each in self._mechanisms:
            if family in each.families:
                if not each.supported[family].mechanism and not heals:
                    raise Unsupported(each.supported[family].remedy)
                return each
        raise Unsupported(
            f"The nodes were not prepared for {family} faults: add {family} to the run's faults."
        )


def _require_names(programs: Mapping[str, Program], addresses: Mapping[str, str]) -> None:
    """Raises UsageError if a program would start with an address that is no longer right."""
    for name, program in programs.items():
        if any(map(program.mentions, addresses.values())):
            raise UsageError(
                f"nodes cannot get new addresses, because the command, the environment or a file of {name} contains "
                "one: use `node.name` instead of `node.address` there, or leave out new-address"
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


async def _notice_exits(node: RunningNode, *, is_last: bool = False) -> str:
    """Does the same as `node.notice_exits`. Returns the problem if the machine does not answer."""
    try:
        await node.notice_exits(is_last=is_last)
    except NodeProblem as problem:  # the next call tries again
        return str(problem)
    return ""


async def _down(node: RunningNode) -> str:
    """Waits a little for a node. Returns why it does not serve clients, or ""."""
    with contextlib.suppress(NodeProblem):
        if await node.answers(LAST_ANSWER_S):
            if not node.program.port:
                return await _await_ports(node)
            return "" if node.is_cut_off or node.has_left else await await_life(node, LAST_ANSWER_S)
        if await node.state() == "dead":
            return await _obstacle(node) if node.is_held_back else EXITED
    return node.obstacle or "no answer"


async def _await_ports(node: RunningNode) -> str:
    end = time.monotonic() + LAST_ANSWER_S
    while (problem := await node.explain_closed_ports()) and time.monotonic() < end:
        await asyncio.sleep(SETTLE_S)
    return problem


def _describe_return(node: RunningNode) -> str:
    """Says what `_down` has seen of a node that is back."""
    if node.program.port:
        return "it was ready for clients"
    return "it listened on its ports" if node.usual_ports else "it ran, and it had never opened a port"


def _times_by_size(log: bytes, sizes: Sequence[tuple[int, int]]) -> Iterator[Written]:
    """Says when the lines of a log were written. `sizes` has some times, each with the size of the log."""
    starts = [0, *accumulate(map(len, log.splitlines(keepends=True)))]
    for (earliest_ns, before), (latest_ns, after) in pairwise(sizes):
        if before < after:
            yield Written(bisect_left(starts, before), earliest_ns, latest_ns)


async def _obstacle(node: RunningNode) -> str:
    """Returns why the node does not serve clients, or ""."""
    if node.is_held_back:
        return f"it waits for {', '.join(node.needs)}"
    obstacle = await node.unready()
    try:
        return EXITED if obstacle and await node.stays_dead() else obstacle
    except NodeProblem as problem:  # the machine may still come back
        return f"{obstacle}; {problem}"
