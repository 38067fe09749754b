"""Notes in which function a node's process has crashed, and ends a process that loops forever.

A thread loops forever if it computes for COMPUTE_NS_MAX without any system call. It also does if it is proved to cycle,
and its node is stuck for STUCK_NS_MAX: no other thread works, or waits for input, a timeout or a fault. Such a node can
serve nobody, whereas an idle one waits for input. Any other loop is not judged here, because it may be finite, or wait
for a good reason. Time passes in it, so clients notice the outage.
"""

import signal
from collections.abc import Callable, Generator, Sequence
from typing import NamedTuple

from sunder.lockstep.requests import Death
from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import MS, NEVER, SECOND, SPIN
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

STUCK_NS_MAX = 5 * SECOND
DOZE_NS = 100 * MS
"""After this time, a thread that is proved to cycle gets a turn only if something on its node may have changed."""

PROBE_NS, PROBE_CALLS = 500 * MS, 2_000
"""A function has the loop if it does not return within this CPU time, or within so many system calls."""


class _Cycle(NamedTuple):
    began_ns: int
    state: tuple[int, ...]
    """The thread's registers after each turn."""


class Deaths:
    def __init__(self, scheduler: Scheduler, processes: Processes) -> None:
        self._scheduler, self._processes = scheduler, processes
        self.found: dict[Node, list[Death]] = {}
        self._handled: dict[Process, Position] = {}
        """Where each process has last got a fatal signal for which it has a handler."""
        self._cycles: dict[Thread, _Cycle] = {}
        """The threads whose last step was a turn of a cycle."""
        processes.on_end.append(self._forget)

    def _is_watched(self, thread: Thread) -> bool:
        return thread.node is not self._scheduler.first_node and thread.process in list_program(thread.node)

    def _forget(self, process: Process) -> None:
        self._handled.pop(process, None)
        for thread in [each for each in self._cycles if each.is_dead]:
            del self._cycles[thread]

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
        """Notes a step that is no turn of a cycle."""
        thread.node.worked_ns = self._scheduler.now_ns
        self._cycles.pop(thread, None)

    def notice_cycle(self, thread: Thread) -> bool:
        """Notes that a thread's registers and memory repeat. Returns whether it loops forever."""
        cycle, state = self._cycles.get(thread), read_state(thread)
        if not cycle or cycle.state != state:  # it has got further, and waits again
            self.notice_work(thread)
            self._cycles[thread] = _Cycle(self._scheduler.now_ns, state)
        return self._is_stuck(thread)

    def _is_stuck(self, thread: Thread) -> bool:
        node = thread.node
        return (
            self._scheduler.now_ns - node.worked_ns >= STUCK_NS_MAX
            and not thread.is_signalled
            and self._is_watched(thread)
            and all(each is thread or _waits_for_own_node(each) for each in node.threads.values())
        )

    def doze(self, thread: Thread) -> Generator[Wait]:
        """Lets a cycling thread give way. Each of its turns costs a tick of real time, so it skips those that change nothing."""
        scheduler, cycle, turn_ns = self._scheduler, self._cycles[thread], self._scheduler.now_ns
        yield from scheduler.give_way(thread)
        while (
            turn_ns - cycle.began_ns >= DOZE_NS
            and thread.node.worked_ns < turn_ns
            and not (thread.is_signalled or self._is_stuck(thread))
            and self._is_watched(thread)
        ):
            yield from scheduler.give_way(thread)

    def has_computed_too_long(self, thread: Thread) -> bool:
        return thread.tracer.computed_ns > COMPUTE_NS_MAX and self._is_watched(thread)

    def end_loop(self, thread: Thread, serve: Callable[[Thread], bool]) -> None:
        """Kills the process of a thread. `serve` makes the system call at which it has stopped, unless that would wait."""
        self._record(thread, _find_loop(thread, serve), is_loop=True)
        self._processes.kill([thread.process])


def _waits_for_own_node(thread: Thread) -> bool:
    """Whether a thread has ended, or only another one can wake it. Disks and failpoints hold it without interruptions."""
    if thread.registers[NUMBER] == Call.exit:
        return True
    if thread.process.is_stopped or not (wait := thread.wait):
        return False
    return wait.until_ns >= NEVER and not wait.watched and wait.interrupted is not None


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
