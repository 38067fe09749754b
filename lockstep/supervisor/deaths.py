"""Notes in which function a node's process has crashed, and ends a process that loops forever.

A thread that spins may only be waiting. So it loops forever if it has spun for SPIN_NS_MAX, while its node has sent
nothing, and while no fault has held up what it may wait for. It also does if it computes for COMPUTE_NS_MAX without any
system call. A loop with system calls that concern others is not judged here: time passes, and clients notice the outage.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass

from sunder.lockstep.requests import Death
from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import MS, SECOND, SPIN
from sunder.lockstep.supervisor.links import Links
from sunder.lockstep.supervisor.preemption import read_state
from sunder.lockstep.supervisor.processes import Processes, list_program
from sunder.lockstep.supervisor.scheduler import Node, Process, Scheduler, Thread, Wait
from sunder.lockstep.supervisor.stacks import Frame, Position, read_stack
from sunder.lockstep.supervisor.tracee import (
    COMPUTE_NS_MAX,
    CONT,
    INTERRUPTION,
    NUMBER,
    RIP,
    RSP,
    SECCOMP,
)
from sunder.machine.syscalls import Call

FATAL = {signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV}
AT_SEGFAULT = signal.SIGSEGV << 8 | 0x7F

SPIN_NS_MAX = 5 * SECOND
TURN_NS_MAX = 200 * MS
"""A longer time between two turns of a loop is a pause, and does not count."""
DOZE_NS = 100 * MS
"""After this time, a thread that is proved to cycle gets a turn only if something on its node may have changed."""

PROBE_NS, PROBE_CALLS = 500 * MS, 2_000
"""A function has the loop if it does not return within this CPU time, or within so many system calls."""


@dataclass
class _Spin:
    last_ns: int
    packets_sent: int
    spun_ns: int = 0
    state: tuple[int, ...] = ()
    """The registers of a cycling thread after its last turn."""


class Deaths:
    def __init__(self, scheduler: Scheduler, processes: Processes, links: Links) -> None:
        self._scheduler, self._processes, self._links = scheduler, processes, links
        self.found: dict[Node, list[Death]] = {}
        self._handled: dict[Process, Position] = {}
        """Where each process has last got a fatal signal for which it has a handler."""
        self._spins: dict[Thread, _Spin] = {}
        """The threads whose last step was a turn of a loop."""
        self._looping: set[str] = set()
        processes.on_end.append(self._forget)

    def _is_watched(self, thread: Thread) -> bool:
        return thread.node is not self._scheduler.first_node and thread.process in list_program(thread.node)

    def _forget(self, process: Process) -> None:
        self._handled.pop(process, None)
        for thread in [each for each in self._spins if each.is_dead]:
            del self._spins[thread]

    def _record(self, thread: Thread, frames: Sequence[Frame], *, is_loop: bool) -> None:
        functions = tuple(each.function for each in frames if each.function)
        death = Death(thread.process.name, self._scheduler.now_ns, functions, is_loop)
        self.found.setdefault(thread.node, []).append(death)

    # Crashes

    def notice_signal(self, thread: Thread, number: int) -> None:
        """Call it before a thread takes a signal. A handler that raises the signal again is not the place of the crash."""
        if number not in FATAL or not self._is_watched(thread):
            return
        if int(linux.Status(thread.tid)["SigCgt"], 16) >> number - 1 & 1:
            self._handled[thread.process] = Position.of(thread)
            return
        frames = read_stack(thread, Position.of(thread))
        if frames and frames[-1].is_handler and thread.process in self._handled:
            frames = read_stack(thread, self._handled[thread.process])
        self._record(thread, frames, is_loop=False)

    # Loops

    def notice_work(self, thread: Thread) -> None:
        """Notes a step that is no turn of a loop."""
        thread.node.worked_ns = self._scheduler.now_ns
        self._spins.pop(thread, None)

    def notice_spin(self, thread: Thread) -> bool:
        """Notes a turn of a loop. Returns whether the thread loops forever."""
        now_ns, node = self._scheduler.now_ns, thread.node
        spin = self._spins.setdefault(thread, _Spin(now_ns, node.packets_sent))
        if spin.packets_sent != node.packets_sent or self._is_held_up(node):
            spin.spun_ns, spin.packets_sent = 0, node.packets_sent
        else:
            before_ns = spin.spun_ns
            spin.spun_ns += min(now_ns - spin.last_ns, TURN_NS_MAX)
            if before_ns < PROBE_NS <= spin.spun_ns and self._is_known(thread):
                spin.spun_ns = SPIN_NS_MAX
        spin.last_ns = now_ns
        return spin.spun_ns >= SPIN_NS_MAX and self._is_watched(thread)

    def _is_held_up(self, node: Node) -> bool:
        """Whether the node is cut off, or one of its threads is stopped, or is held by its disk or at a failpoint."""
        if any(node.name in link for link in self._links.cut | self._links.blocked):
            return True
        others = (each for each in node.threads.values() if each not in self._spins)
        return any(
            each.process.is_stopped or (each.wait and each.wait.interrupted is None)
            for each in others
            if each.registers[NUMBER] != Call.exit
        )

    def doze(self, thread: Thread) -> Generator[Wait, None, None]:
        """Lets a cycling thread give way. Each of its turns costs a tick of real time, so it skips those that change nothing."""
        began_ns, state = self._scheduler.now_ns, read_state(thread)
        if spin := self._spins.get(thread):
            if spin.state not in ((), state):  # it has got further, and waits again
                spin.spun_ns, thread.node.worked_ns = 0, began_ns
            spin.state = state
        yield from self._scheduler.give_way(thread)
        while (
            (spin := self._spins.get(thread))
            and spin.spun_ns >= DOZE_NS
            and thread.node.worked_ns < began_ns
            and not (thread.is_signalled or self.notice_spin(thread))
            and self._is_watched(thread)
        ):
            yield from self._scheduler.give_way(thread)

    def has_computed_too_long(self, thread: Thread) -> bool:
        computed_ns = thread.tracer.computed_ns
        if computed_ns < PROBE_NS or not self._is_watched(thread):
            return False
        return computed_ns > COMPUTE_NS_MAX or self._is_known(thread)

    def _is_known(self, thread: Thread) -> bool:
        """Whether a thread is in a function that has already looped forever in this run. It then gets only PROBE_NS."""
        frames = read_stack(thread, Position.of(thread)) if self._looping else []
        return any(each.function in self._looping for each in frames)

    def end_loop(self, thread: Thread, serve: Callable[[Thread], bool]) -> None:
        """Kills the process of a thread. `serve` makes the system call at which it has stopped, unless that would wait."""
        frames = _find_loop(thread, serve)
        self._looping.update([each.function for each in frames if each.function][:1])
        self._record(thread, frames, is_loop=True)
        self._processes.kill([thread.process])


def _find_loop(thread: Thread, serve: Callable[[Thread], bool]) -> list[Frame]:
    """Returns the frames that never return. Spoils the process: each return address becomes 0, so that a return traps."""
    frames, returns, tracer = read_stack(thread, Position.of(thread)), dict[int, int](), thread.tracer
    for each in frames:
        if each.slot:
            [returns[each.slot]] = thread.memory.unpack("q", each.slot)
            thread.memory.pack("q", each.slot, 0)
    tracer.forget_suspect()
    calls = 0
    while returns and calls < PROBE_CALLS and tracer.computed_ns < PROBE_NS:
        if thread.is_before_call:
            calls += 1
            if thread.registers[NUMBER] in (SPIN, Call.sched_yield):
                thread.answer(0)
            elif not serve(thread):
                break
        status = thread.resume(CONT)
        slot = thread.registers[RSP] - 8
        if status == AT_SEGFAULT and not thread.registers[RIP] and slot in returns:
            frames = [each for each in frames if not 0 < each.slot <= slot]
            thread.registers[RIP] = returns.pop(slot)
            thread.save_registers()
        elif status >> 16 not in (INTERRUPTION, SECCOMP):
            break
    tracer.forget_suspect()
    return frames
