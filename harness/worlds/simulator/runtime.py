"""Runs node processes in simulated time. Implements store.runtime.Runtime, and the machines of the nodes."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from heapq import heappush
from typing import Any, Literal, Protocol

import msgspec

from sunder.harness.core.spec.transport import Refused, Silence
from sunder.harness.worlds.simulator.disk import Platter, SimDisk
from sunder.harness.worlds.simulator.future import Future, Tasks
from sunder.harness.worlds.simulator.loop import Gate, Handle, SimLoop
from sunder.harness.worlds.simulator.network import Network, SimNet
from sunder.harness.worlds.simulator.trace import Trace
from sunder.history.capture import Event
from sunder.machine.draws import Draws, Latencies, moment, table_of
from sunder.machine.wallclock import TRUE
from sunder.store import steps
from sunder.store.api import format_traceback
from sunder.store.invariants import Invariant
from sunder.store.runtime import Runtime

EPOCH_NS = 1_767_225_600_000_000_000
"""The true time at the start of every simulation: 2026-01-01T00:00:00Z."""

CLIENT_NS = table_of(((0, 200_000), (950, 600_000), (1000, 1_000_000)))
"""How long a message between a client and a node takes, in each direction. Faults do not change this."""

TIMER_NS_MIN = 1_000
"""The minimum duration of a timer. Without a minimum, simulated time would stand still while a loop repeatedly sleeps
for zero seconds."""


class SimNode(Protocol):
    """The interface of a node that the simulator can run. `store.node.Node` implements it."""

    async def start(self) -> None: ...

    async def http(self, request: bytes) -> bytes:
        """Takes a complete HTTP request and returns the complete response."""
        ...

    def exposition(self) -> bytes:
        """Returns the metrics page. This must not change the node."""
        ...

    async def stop(self) -> None:
        """Shuts down the node. Its process exits when this method returns."""
        ...


Build = Callable[[str, Runtime], SimNode]
"""Creates a node from its name and its runtime. Called for each new process."""


class Call(msgspec.Struct, eq=False):
    """One request of a client, until it is answered or fails."""

    payload: bytes
    future: asyncio.Future[bytes]
    reply: Callable[..., None]
    """Calls a function when a response would arrive at the client."""

    def succeed(self, response: bytes) -> None:
        if not self.future.done():
            self.future.set_result(response)

    def fail(self, problem: Refused | Silence) -> None:
        if not self.future.done():
            self.future.set_exception(problem)

    def connection_lost(self) -> None:
        """Makes the request fail, because the process has exited."""
        self.reply(self.fail, Silence("the connection broke before the answer"))


class Machine:
    """The machine of one node. Its disk, wall clock and log remain when a process exits."""

    def __init__(self, name: str, draws: Draws) -> None:
        self.name = name
        self.platter = Platter(name, draws)
        self.snapshot: dict[str, bytes] = {}
        """A copy of the disk, for the fault `rollback`."""
        self.deviation = TRUE
        """The error of the machine's wall clock."""
        self.skewed_readings = 0
        """The number of times that the node has read its wall clock while the clock was wrong."""
        self.booted_ns = -draws.below(10 * 86_400_000_000_000, "uptime", name)
        """The time at which the machine booted. Its monotonic clock started then. A power loss reboots the machine."""
        self.damaged_ns = -1
        """The time at which a fault last destroyed durable data, or -1."""
        self.resumed_ns = -1
        """The time at which a paused process last resumed, or -1."""
        self.log_lines: list[tuple[int, str]] = []
        self.request_ns = Latencies(draws.seed, CLIENT_NS, "request", name)
        self.response_ns = Latencies(draws.seed, CLIENT_NS, "response", name)
        """The delays of requests and of responses. They are the same for all clients."""

        self.process: SimRuntime | None = None
        self.node: SimNode | None = None
        """The node that the current process runs."""
        self.serving = False
        """Whether the node accepts requests."""
        self.stopping = False
        """Whether the process has received SIGTERM."""
        self.calls: dict[Call, None] = {}
        """The requests that the process has not answered yet, as an ordered set."""
        self.lost_at_death = 0
        """How much was lost when a process last died: the number of tasks, requests and frames.

        After a power loss, this is the number of lost writes and file names instead.
        """
        self.dead_processes: list[SimRuntime] = []

    @property
    def state(self) -> Literal["running", "paused", "dead"]:
        if self.process is None:
            return "dead"
        return "running" if self.process.gate.open else "paused"


class SimClock:
    """The clocks of one node process. Implements store.runtime.Clock."""

    __slots__ = ("_booted_ns", "_loop", "_machine")

    def __init__(self, loop: SimLoop, machine: Machine) -> None:
        self._loop = loop
        self._machine = machine
        self._booted_ns = machine.booted_ns

    @property
    def boot(self) -> str:
        return str(self._booted_ns)

    def mono_ns(self) -> int:
        return self._loop.now_ns - self._booted_ns

    def wall_ns(self) -> int:
        now_ns = self._loop.now_ns
        deviation = self._machine.deviation
        if deviation is TRUE:
            return EPOCH_NS + now_ns
        off_ns = deviation.at(now_ns)
        if off_ns:
            self._machine.skewed_readings += 1
        return EPOCH_NS + now_ns + off_ns


class SimRuntime:
    """The runtime of one node process. Its `gate` holds back events while the process is paused."""

    steps = None

    def __init__(
        self,
        loop: SimLoop,
        machine: Machine,
        network: Network,
        seed: int,
        trace: Trace,
        check: Callable[[str, Invariant], None],
    ) -> None:
        """`check(node, invariant)` is called for each invariant of the node."""
        self.node = machine.name
        self._check = check
        self._capture = trace.capture
        self.born = moment(loop.now_ns)
        """The start time of this process, rounded. No two processes of a node have the same one."""
        self.gate = Gate(partial(self._log_failure, "a callback"))
        self.ended: Callable[[SimRuntime], None] = lambda process: None
        """A function that is called if the process exits without a signal."""
        self.clock = SimClock(loop, machine)
        self.net = SimNet(loop, network, machine.name, self.gate, trace)
        self.disk = SimDisk(loop, self.gate, machine.platter, trace)
        self.tasks = Tasks(loop.ready, self._log_failure)
        self._loop = loop
        self._machine = machine
        self._draws = Draws(seed, "node", machine.name)
        self._ready = loop.ready
        self._heap = loop.heap
        self._sequence = loop.sequence

    def draw(self, what: str, *identity: object) -> int:
        # Each process gets its own random numbers. Otherwise, a node could generate the same ids again after its disk
        # was wiped.
        return self._draws(what, self.born, *identity)

    def future(self) -> Future:
        return Future(self._ready, self.gate.failed)

    def call_later(self, delay_ns: int, callback: Callable[..., None], *args: Any) -> Handle:
        if delay_ns < TIMER_NS_MIN:  # noqa: PLR1730 # max() is slow in the hot path
            delay_ns = TIMER_NS_MIN
        when_ns = self._loop.now_ns + delay_ns
        handle = Handle(when_ns, callback, args)
        heappush(self._heap, (when_ns, self._sequence(), handle, None, self.gate))
        return handle

    def sleep(self, delay_ns: int) -> Future:
        if delay_ns < TIMER_NS_MIN:  # noqa: PLR1730 # max() is slow in the hot path
            delay_ns = TIMER_NS_MIN
        done = Future(self._ready, self.gate.failed)
        heappush(self._heap, (self._loop.now_ns + delay_ns, self._sequence(), done.set_result, (), self.gate))
        return done

    def spawn(self, coroutine: Coroutine[Any, Any, None], *, name: str) -> None:
        if self.gate.shut:
            coroutine.close()
        else:
            self.tasks.spawn(coroutine, name)

    def log(self, text: str) -> None:
        if not self.gate.shut:
            self._machine.log_lines.append((self._loop.now_ns, text))

    def check_invariant(self, invariant: Invariant) -> None:
        if not self.gate.shut:
            self._check(self.node, invariant)

    def note(self, step: steps.Step) -> None:
        if self._capture:
            self._capture.add(Event(self._loop.now_ns, "step", self.node, "", steps.encode(step)))

    def halt(self, reason: str) -> None:
        if self.gate.shut:
            return
        self.log(f"ends itself: {reason}")
        self.gate.open = False
        self.gate.shut = True
        # The current task belongs to the process, so it cannot end the process. Let the event loop do this.
        self._loop.post_ns(self._loop.now_ns, self.ended, self)

    def _log_failure(self, what: str, problem: BaseException) -> None:
        self.log(f"{what} failed:\n{format_traceback(problem)}")


class SimTransport:
    """One client's connection to one node. Implements sunder.harness.core.spec.transport.Transport."""

    def __init__(self, loop: SimLoop, trace: Trace, machine: Machine, client: str) -> None:
        self._machine = machine
        self._loop = loop
        self._trace = trace
        self._busy = False
        self._closed = False
        self._code = trace.code(f"http {client}>{machine.name}")
        self._request_ns, self._response_ns = machine.request_ns, machine.response_ns

    async def request(self, payload: bytes, timeout_ns: int) -> bytes:
        assert not self._closed, "this transport is closed"
        assert not self._busy, "a transport can handle only one request at a time"
        loop = self._loop
        future: asyncio.Future[bytes] = asyncio.Future(loop=loop)
        call = Call(payload, future, self._reply)
        loop.requests += 1
        now_ns = loop.now_ns
        arrives_ns = now_ns + self._request_ns(now_ns)
        heappush(loop.heap, (arrives_ns, loop.sequence(), self._on_arrival, (call,), None))
        timeout = loop.call_at_ns(now_ns + timeout_ns, call.fail, Silence("no answer in time"))
        self._busy = True
        try:
            return await future
        finally:
            self._busy = False
            timeout.cancel()

    def close(self) -> None:
        self._closed = True

    def _on_arrival(self, call: Call) -> None:
        """Handles the arrival of a request at the node.

        The request is refused if the process is dead, and waits if the process is paused.
        """
        machine = self._machine
        self._trace.add((self._loop.now_ns, self._code, call.payload))
        self._trace.flush()
        process = machine.process
        if process is None or not machine.serving:
            self._reply(call.fail, Refused("connection refused"))
            return
        machine.calls[call] = None
        if process.gate.open:
            self._accept(call, process)
        else:
            process.gate.defer(self._accept, (call, process))

    def _accept(self, call: Call, process: SimRuntime) -> None:
        process.tasks.spawn(self._serve(call), "http")

    async def _serve(self, call: Call) -> None:
        machine = self._machine
        node = machine.node
        assert node is not None, "a request reached a node that does not exist"
        try:
            response = await node.http(call.payload)
        except Exception:
            del machine.calls[call]
            call.connection_lost()
            raise  # the node's log will contain the exception
        del machine.calls[call]
        self._trace.add((self._loop.now_ns, self._code, response))
        self._reply(call.succeed, response)

    def _reply(self, callback: Callable[..., None], *args: Any) -> None:
        """Calls `callback` when the response arrives at the client."""
        loop = self._loop
        heappush(
            loop.heap, (loop.now_ns + self._response_ns(loop.now_ns), loop.sequence(), callback, args, None)
        )
