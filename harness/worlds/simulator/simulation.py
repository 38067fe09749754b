"""The simulated world, with nodes, clients and faults on one deterministic event loop.

Everything depends only on the seed, the nodes' code and the calls of the harness. If these are the same in two runs, the
runs have the same hash in `trace`, even in different processes.
"""

import asyncio
import contextlib
import gc
import signal
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, partial
from types import FrameType
from typing import Any

from sunder.checkers.health.resources import Usage
from sunder.harness.common.errors import format_traceback
from sunder.harness.common.own_processes import handling, interruptible
from sunder.harness.core.spec.client import Client
from sunder.harness.core.spec.running_world import (
    BY_THE_DATABASE,
    UNMOVABLE,
    NodeControl,
    Output,
    Summary,
    Support,
    Unsupported,
    Written,
)
from sunder.harness.core.spec.transport import Transport
from sunder.harness.worlds.link_quality import link_states
from sunder.harness.worlds.simulator.client_faults import ClientFaults
from sunder.harness.worlds.simulator.endless_loops import LoopWatch
from sunder.harness.worlds.simulator.injector import MECHANISMS, NO_FAILPOINTS, FaultInjector
from sunder.harness.worlds.simulator.loop import SimLoop
from sunder.harness.worlds.simulator.network import Network
from sunder.harness.worlds.simulator.processes import SimProcess
from sunder.harness.worlds.simulator.reachability import Reachability
from sunder.harness.worlds.simulator.runtime import Build, Machine, SimRuntime, SimTransport
from sunder.harness.worlds.simulator.trace import Trace
from sunder.history import alarms, capture
from sunder.history.cluster_state import EXITED, Clock, ClusterState, Process
from sunder.history.generator import NEVER
from sunder.history.recorder import Recorder
from sunder.history.stored import without_gc
from sunder.machine.draws import Draws
from sunder.machine.links import Train
from sunder.nemeses.client import ClientFault, ClientLinkFault
from sunder.nemeses.fault import Action, Evidence
from sunder.store.invariants import Invariant

PROBE = Train(packets=20)
"""The test packets with which `cluster_state` examines each link. The simulator only calculates which of them would
arrive."""

INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGALRM)
"""The signals that end a run: from the user, from another program, from a closed terminal, and from a time limit."""

PARTIAL_COLLECTIONS_MAX = 10
"""After this many garbage collections of the young generations, the next one is full. Python has the same default."""


@cache
def _freeze_once() -> None:
    gc.collect()
    gc.freeze()


@contextmanager
def _no_garbage_collection() -> Generator[None]:
    """Turns garbage collection off during a run, because its timing would depend on earlier runs.

    Collects garbage before some of the runs instead. This is rarely needed, because a run leaves only a few hundred
    objects. To make it fast, objects from before the first run are skipped (`gc.freeze`), and most collections skip
    the oldest generation.
    """
    with without_gc():
        _freeze_once()
        new_objects, _, partial_collections = gc.get_count()
        if new_objects > 1_000:
            gc.collect(generation=2 if partial_collections >= PARTIAL_COLLECTIONS_MAX else 1)
        yield


@contextmanager
def _signals_between_events(loop: SimLoop, main: asyncio.Task[Any]) -> Generator[None]:
    """Makes signals wait until the current event has ended, because their handlers may raise KeyboardInterrupt.

    An exception in the middle of an event could interrupt asyncio while it creates a task. This task would then continue
    after the run. If an event never ends, a second signal interrupts it.
    """
    waiting: dict[int, Callable[..., object]] = {}

    def between_events(handler: Callable[..., object]) -> Callable[..., None]:
        def handle(number: int, frame: FrameType | None) -> None:
            if waiting:
                handler(number, frame)
            else:
                waiting[number] = handler
                loop.ready.appendleft((finish, (number,)))

        return handle

    def finish(number: int) -> None:
        if not main.done():  # otherwise, the loop ends by itself, and its last event must not be left behind
            waiting.pop(number)(number, None)

    handlers = {number: signal.getsignal(number) for number in INTERRUPTS}
    with handling({number: between_events(each) for number, each in handlers.items() if callable(each)}):
        yield
    for number, handler in waiting.items():
        handler(number, None)


def find_support(family: str) -> Support:
    """Returns how the simulator injects a family of faults."""
    if family == BY_THE_DATABASE.family:
        return BY_THE_DATABASE
    if family == "client":
        return Support(family, "frozen and cut connections of clients")
    if family == UNMOVABLE.family:
        return UNMOVABLE
    if family == "failpoint":
        return Support(family, remedy=NO_FAILPOINTS)
    if family in MECHANISMS:
        return Support(family, MECHANISMS[family])
    return Support(
        family, remedy=f"the simulator has no {family} faults: choose from {', '.join(MECHANISMS)}"
    )


class Watcher:
    """Checks what the nodes claim through `Runtime.check_invariant`, while it sees all of them. This class checks nothing."""

    def report_to(self, recorder: Recorder) -> None:
        """Says where to record broken invariants."""

    def check(self, node: str, invariant: Invariant) -> None:
        """Called at the moment of a claim. It must not change any node."""

    def finish(self) -> None:
        """Records how much it has checked. Called before the nodes stop."""

    def get_coverage(self) -> dict[str, bool]:
        """Returns the coverage goals that it can recognize, and whether the run has reached each."""
        return {}

    def close(self) -> None:
        """Called when the run has ended."""


class SimWorld:
    """Implements sunder.harness.core.spec.running_world.RunningWorld. Each simulated world can run only once."""

    def __init__(
        self,
        nodes: tuple[str, ...],
        seed: int,
        build: Build,
        *,
        begin: Callable[[], Awaitable[None]] | None = None,
        around: Callable[[], AbstractContextManager[None]] = nullcontext,
        watch: Callable[[SimWorld], Watcher] = lambda world: Watcher(),
        clients: int = 0,
        captures: bool = False,
        jitter_ns: int = 0,
    ) -> None:
        """`begin` is called when all nodes answer, and `around` stays open during the run. `clients` is the number of
        workers, if faults may hit them.
        """
        self._begin = begin
        self._around = around
        self._clients = ClientFaults(self, clients) if clients else None
        self.seed = seed
        self.nodes = nodes
        self.loop = SimLoop()
        self.trace = Trace(capture.Capture() if captures else None)
        self._captured = b""
        self.started_ns = 0
        """The simulated time at which the run began."""
        draws = Draws(seed, "world")
        self.machines = {name: Machine(name, draws) for name in nodes}
        self.network = network = Network(self.loop, nodes, draws, self.trace, jitter_ns)
        self.reachability = Reachability(self.machines, network, lambda: self.loop.now_ns)
        self.watcher = watch(self)
        self._taken: dict[str, int] = {}
        """For each node, the number of log lines that `take_output` has returned."""
        self._processes = {
            name: SimProcess(
                machine,
                self.loop,
                network,
                draws,
                build,
                partial(SimRuntime, self.loop, machine, network, seed, self.trace, self._check_invariant),
                partial(self.transport, name, client="probe"),
            )
            for name, machine in self.machines.items()
        }
        self._loops = LoopWatch(self.loop, [*self._processes.values()], SimWorld._check_invariant.__code__)
        self._faults = FaultInjector(
            self.machines, self._processes, self.loop, network, draws, self.trace, self.now_ns
        )
        self.errors: list[str] = []
        """Errors in the checks of invariants."""
        self._ran = False
        self._tasks: dict[asyncio.Task[Any], None] = {}

    def _check_invariant(self, name: str, invariant: Invariant) -> None:
        """Checks an invariant of a node. An error in the check must not affect the node."""
        try:
            self.watcher.check(name, invariant)
        except Exception as problem:
            self.errors.append(format_traceback(problem))

    def now_ns(self) -> int:
        return self.loop.now_ns - self.started_ns

    def sleep(self, delay_ns: int) -> Awaitable[None]:
        return self.loop.sleep(delay_ns)

    async def call_blocking(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)  # a thread would not be deterministic

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> asyncio.Task[Any]:
        task = self.loop.create_task(coroutine, name=name)
        self._tasks[task] = None
        task.add_done_callback(lambda task: self._tasks.pop(task, None))
        return task

    async def start(self) -> None:
        for process in self._processes.values():
            await process.launch()
        await asyncio.gather(*(process.answers() for process in self._processes.values()))
        silent = [node for node, machine in self.machines.items() if not machine.serving]
        if silent:
            log = self.logs()[silent[0]][-2000:] or "(empty)"
            raise RuntimeError(f"{', '.join(silent)} did not start; the end of its log: {log}")
        if self._begin is not None:
            await self._begin()
        self.started_ns = self.loop.now_ns

    async def stop(self) -> None:
        await self.sleep(0)
        if self._loops.has_open_storm:
            self.loop.give_up()
        self.watcher.finish()
        self._stop_nodes()

    def node(self, name: str) -> NodeControl:
        raise Unsupported("simulated nodes have no processes: use real nodes")

    def endpoint(self, node: str) -> tuple[str, int]:
        return node, 0

    def transport(self, node: str, *, client: str) -> Transport:
        plain = SimTransport(self.loop, self.trace, self.machines[node], client)
        return self._clients.wrap(plain, node, int(client)) if self._clients and client.isdecimal() else plain

    def open_pool(self, output: object) -> None: ...

    def host(self, client: type[Client], use: str) -> type[Client]:
        return client

    def keep(self) -> None:
        """Does nothing, because the seed brings a simulation to the same state again."""

    def report_to(self, recorder: Recorder) -> None:
        self.watcher.report_to(recorder)

    async def scrape(self, node: str) -> bytes | None:
        machine = self.machines[node]
        if machine.node is None or not machine.serving or machine.state != "running":
            return None
        return machine.node.exposition()

    async def measure(self, node: str) -> Usage:
        return Usage(disk=sum(len(file.cache) for file in self.machines[node].platter.names.values()))

    restart_ns = 0

    async def absent(self) -> dict[str, str]:
        return {}

    async def cluster_state(self) -> ClusterState:
        """Returns the current state of every node and link. This does not affect the run."""
        processes: dict[str, Process] = {}
        silent: list[str] = []
        clocks: dict[str, Clock] = {}
        for node, machine in self.machines.items():
            state = machine.state
            if state != "running":
                processes[node] = state
            elif not machine.serving:
                silent.append(node)
            if offset_ns := machine.deviation.at(self.loop.now_ns):
                clocks[node] = Clock(offset_ns)
        trains = self.network.trains(PROBE)
        links = link_states(trains, lambda link: round(trains[link].late_ms * 1e6))
        return ClusterState(processes=processes, silent=tuple(silent), clocks=clocks, **links)

    def support(self, family: str) -> Support:
        return find_support(family)

    async def inject(self, fault: Action, until_ns: int = NEVER) -> Evidence:
        if isinstance(fault, ClientFault | ClientLinkFault):
            if self._clients is None:
                raise Unsupported(
                    "this run was not prepared for faults on clients: add `client` to its fault families"
                )
            return await self._clients.inject(fault)
        evidence = await self._faults.inject(fault)
        self.reachability.note_change()
        return evidence

    def summary(self) -> Summary:
        return Summary(
            trace="" if self._loops.has_interrupted else self.trace.hash,
            coverage=self.watcher.get_coverage(),
            errors=self.errors,
            capture=self._captured,
        )

    def logs(self) -> dict[str, str]:
        return {node: self._log(node) for node in self.machines}

    def _log(self, node: str) -> str:
        lines = self.machines[node].log_lines
        return "".join(f"{(at_ns - self.started_ns) / 1e9:+.6f} {text}\n" for at_ns, text in lines)

    async def copy_logs(self) -> None:
        """Does nothing, because the logs are in memory."""

    def output(self, node: str) -> Output:
        times: list[Written] = []
        line = 0
        for at_ns, text in self.machines[node].log_lines:
            times.append(Written(line, at_ns - self.started_ns, at_ns - self.started_ns))
            line += text.count("\n") + 1
        return Output(self._log(node), times)

    async def take_output(self, node: str) -> Output:
        lines = self.machines[node].log_lines
        new, self._taken[node] = lines[self._taken.get(node, 0) :], len(lines)
        return Output("".join(f"{text}\n" for _, text in new))

    def list_exits(self) -> tuple[alarms.Exit, ...]:
        exits = (
            alarms.Exit(
                node=node, how="" if cause else "it ended itself", running_ns=at_ns, at_ns=at_ns, cause=cause
            )
            for node, process in self._processes.items()
            for at_ns, cause in ((at_ns - self.started_ns, cause) for at_ns, cause in process.exits)
        )
        loops = (
            alarms.Exit(node=node, how=alarms.ENDLESS_LOOP, running_ns=at_ns, at_ns=at_ns, stack=stack)
            for node, process in self._processes.items()
            for at_ns, stack in ((at_ns - self.started_ns, stack) for at_ns, stack in process.loops)
        )
        return (*exits, *loops)

    async def processes(self, *, recovered: bool) -> alarms.Processes:
        down = {
            node: EXITED if machine.state == "dead" else "it does not answer"
            for node, machine in self.machines.items()
            if recovered and not (machine.state == "running" and machine.serving)
        }
        return alarms.Processes(self.list_exits(), down)

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        """Runs `main`, seals the trace and closes the world."""
        if self._ran:
            main.close()
            raise RuntimeError("a simulated world runs only once: create a new one")
        self._ran = True
        with self._around(), interruptible(), _no_garbage_collection():
            try:
                task = self.spawn(main, name="main")
                with _signals_between_events(self.loop, task), self._loops.watching():
                    result = self.loop.run_until_complete(task)
            except BaseException:
                # Do not continue, because the loop may be in an inconsistent state.
                with contextlib.suppress(Exception):
                    self._close()
                raise
            self._close()
            return result

    def _close(self) -> None:
        self.trace.seal()
        if self.trace.capture:
            self._captured = capture.pack(self.trace.capture.encode(), self.started_ns)
        self._stop_nodes()
        self.watcher.close()
        # Drop the pending callbacks of nodes, but not those of asyncio, which have None instead of arguments.
        of_nodes = [entry for entry in self.loop.ready if entry[1] is not None]
        for entry in of_nodes:
            self.loop.ready.remove(entry)
        unfinished = [*self._tasks]
        unfinished += [task for task in asyncio.all_tasks(self.loop) if task not in self._tasks]
        for task in unfinished:
            # The main task is the oldest. It ends the operations of the clients, so they must not be cancelled before it.
            task.cancel()
            self.loop.run_until_complete(_gather([task]))
        for machine in self.machines.values():
            for process in machine.dead_processes:
                process.tasks.close()
        self.loop.close()

    def _stop_nodes(self) -> None:
        for process in self._processes.values():
            process.close()


async def _gather(tasks: list[asyncio.Task[Any]]) -> None:
    await asyncio.gather(*tasks, return_exceptions=True)
