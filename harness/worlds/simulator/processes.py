"""Starts simulated node processes, and controls them with signals, as on real nodes."""

import asyncio
import contextlib
from bisect import bisect_left
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import ClassVar

from sunder.harness.core.spec.running_world import State
from sunder.harness.core.spec.transport import Refused, Silence, Transport
from sunder.harness.worlds.processes import SIGNALS, Signal, describe_signal
from sunder.harness.worlds.simulator.loop import SimLoop
from sunder.harness.worlds.simulator.network import Network
from sunder.harness.worlds.simulator.runtime import Build, Machine, SimRuntime
from sunder.history.alarms import Frame
from sunder.machine.draws import Draws, moment

START_NS_MIN, START_NS_MAX = 20_000_000, 80_000_000
"""The minimum and maximum time from the launch of a process until its code starts."""

ANSWER_NS_MAX = 5_000_000_000
"""The maximum time until a launched node answers."""

DRAIN_NS_MAX = 5_000_000_000
CLOSE_NS_MAX = 10_000_000_000
"""The time limits for a process that has received SIGTERM. It has DRAIN_NS_MAX to answer its open requests, and then
CLOSE_NS_MAX to close its files.
"""

LOOP_LINES_MAX = 100

PING_POLL_NS = 20_000_000
DRAIN_POLL_NS = 10_000_000
_PING = b"GET /ping HTTP/1.1\r\nHost: node\r\n\r\n"


@dataclass(eq=False)
class SimProcess:
    """The process on one simulated machine. Implements sunder.harness.worlds.processes.Controlled."""

    mechanisms: ClassVar[Mapping[Signal, str]] = SIGNALS | {
        "KILL": "the process's tasks never run again; the page cache stays",
        "TERM": "the process answers its open requests, closes its log and exits",
        "STOP": "the process is frozen, and handles its pending work in order when it resumes",
        "CONT": "the waiting events of the process happen, in order",
    }
    stop_seconds = None
    needs = ()

    machine: Machine
    loop: SimLoop
    network: Network
    draws: Draws
    build: Build
    runtime: Callable[[], SimRuntime]
    """Creates the runtime of a new process."""
    connect: Callable[[], Transport]
    """Creates a connection to the process."""
    closed: bool = False
    delayed: int = 0
    """How many events have waited while the process was paused."""

    def __post_init__(self) -> None:
        self.name = self.machine.name
        self.exits: list[tuple[int, str]] = []
        """The time of each exit, and what sunder did to cause it."""
        self.loops: list[tuple[int, tuple[Frame, ...]]] = []
        """The time and the stack of each endless loop."""

    async def state(self) -> State:
        return self.machine.state

    async def signal(self, name: Signal) -> None:
        process = self.machine.process
        if process is None:
            return
        match name:
            case "TERM":
                # A paused process receives the signal when it resumes.
                self.loop.post_ns(self.loop.now_ns, self._terminate, process, gate=process.gate)
            case "STOP":
                process.gate.open = False
            case "CONT":
                self.delayed += len(process.gate.backlog)
                self.machine.resumed_ns = self.loop.now_ns
                self.loop.release(process.gate)
            case _:  # the process handles no other signal
                self.exits.append((self.loop.now_ns, describe_signal(name)))
                self.kill()

    async def launch(self) -> None:
        if self.closed:
            return
        machine = self.machine
        process = machine.process = self.runtime()
        process.ended = self._on_exit
        machine.serving = machine.stopping = False
        now_ns = self.loop.now_ns
        delay_ns = self.draws.between(START_NS_MIN, START_NS_MAX, "start", machine.name, moment(now_ns))
        self.loop.post_ns(now_ns + delay_ns, self._spawn_boot, process, gate=process.gate)

    async def recovers(self) -> str:
        if await self.answers():
            return ""
        _, last = self.machine.log_lines[-1] if self.machine.log_lines else (0, "it is empty")
        return f"does not answer; its log ends: {last}"

    async def answers(self) -> bool:
        """Waits until the node answers `/ping`. Returns False after a timeout, or if the process exits."""
        transport = self.connect()
        deadline_ns = self.loop.now_ns + ANSWER_NS_MAX
        while self.loop.now_ns < deadline_ns and self.machine.process is not None:
            with contextlib.suppress(Refused, Silence):
                response = await transport.request(_PING, deadline_ns - self.loop.now_ns)
                if response.startswith(b"HTTP/1.1 200"):
                    return True
            await asyncio.sleep(PING_POLL_NS / 1e9)
        return False

    async def unplug(self) -> None:
        """Does nothing: the simulator carries messages, and has no connections that could stay half open."""

    async def refuses(self) -> bool:
        return self.machine.process is None

    async def cancel_start(self) -> None:
        """Does nothing, because only `launch` starts a process."""

    async def kill_children(self) -> None:
        """Does nothing, because simulated processes have no children."""

    def hits(self) -> int:
        hits = self.delayed + self.machine.lost_at_death
        self.delayed = self.machine.lost_at_death = 0
        return hits

    def kill(self) -> None:
        """Kills the process, if there is one. No event reaches it any more, and none of its tasks continues."""
        machine, process = self.machine, self.machine.process
        if process is None:
            return
        process.gate.open = False
        process.gate.shut = True
        process.gate.backlog.clear()
        machine.dead_processes.append(process)
        machine.process = machine.node = None
        machine.serving = False
        machine.lost_at_death += (
            self.network.disconnect_node(machine.name) + len(machine.calls) + len(process.tasks.living)
        )
        for call in machine.calls:
            call.connection_lost()
        machine.calls.clear()

    def end_loop(self, stack: tuple[Frame, ...]) -> None:
        """Kills a process that loops forever. Keeps only the first lines that the loop has logged."""
        now_ns, lines = self.loop.now_ns, self.machine.log_lines
        del lines[bisect_left(lines, (now_ns, "")) + LOOP_LINES_MAX :]
        self.loops.append((now_ns, stack))
        self.kill()

    def close(self) -> None:
        """Kills the process. No other process can start on this machine."""
        self.closed = True
        self.kill()

    def _spawn_boot(self, process: SimRuntime) -> None:
        process.tasks.spawn(self._boot(process), "start")

    async def _boot(self, process: SimRuntime) -> None:
        try:
            node = self.machine.node = self.build(process.node, process)
            await node.start()
        except Exception as problem:
            process.log(f"could not start: {problem!r}")
            self._end_soon(process)
            raise
        self.machine.serving = True

    def _end_soon(self, process: SimRuntime, delay_ns: int = 0) -> None:
        """Ends the process from the event loop. The process cannot end itself, because the current task belongs to it."""
        self.loop.post_ns(self.loop.now_ns + delay_ns, self._on_exit, process, gate=process.gate)

    def _on_exit(self, process: SimRuntime) -> None:
        if self.machine.process is process:
            self.exits.append((self.loop.now_ns, describe_signal("TERM") if self.machine.stopping else ""))
            self.kill()

    def _terminate(self, process: SimRuntime) -> None:
        """Delivers SIGTERM to the process. A process that is still starting exits immediately."""
        machine = self.machine
        if machine.process is not process or machine.stopping:
            return
        machine.stopping = True
        if not machine.serving:
            self._on_exit(process)
            return
        machine.serving = False
        process.tasks.spawn(self._shut_down(process), "stop")

    async def _shut_down(self, process: SimRuntime) -> None:
        """Ends a process after SIGTERM. First lets it answer its open requests, as store/server/process.py does on real
        nodes.
        """
        machine = self.machine
        deadline_ns = self.loop.now_ns + DRAIN_NS_MAX
        while machine.calls and self.loop.now_ns < deadline_ns:
            await process.sleep(DRAIN_POLL_NS)
        machine.lost_at_death += self.network.disconnect_node(machine.name)
        self._end_soon(process, CLOSE_NS_MAX)
        assert machine.node is not None, "a machine that serves clients must have a node"
        await machine.node.stop()
        self._end_soon(process)
