"""Gives threads their turns. A turn ends when the thread waits, or before a system call that the seed chooses.

Every stop passes this file and `Tracee.resume`, so the usual path calls few functions.
"""

from __future__ import annotations

import errno
import os
import signal
from functools import partial
from types import GeneratorType
from typing import Any

from sunder.history.capture import Event
from sunder.lockstep.protocol import BEGIN_NS, Start
from sunder.lockstep.supervisor import go, preemption, processor
from sunder.lockstep.supervisor.clock import NOW, READINGS_LEFT, SPIN, US
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.scheduler import Interrupted, Job, Thread, spread
from sunder.lockstep.supervisor.syscalls import (
    OWN_CALLS,
    Table,
)
from sunder.lockstep.supervisor.tracee import (
    CLONE,
    CONT,
    EXEC,
    FORK,
    INTERRUPTION,
    NUMBER,
    RAX,
    RESTART,
    RESTART_UNLESS_HANDLED,
    SECCOMP,
    VFORK,
    Unmodelled,
)
from sunder.models.syscalls import Call

STEP_NS = 2 * US
"""The simulated time that a thread needs from one system call to the next. Quiet calls do not count."""

SWITCH_SHARE = 1 / 8
"""The share of the system calls before which a turn ends, although the thread could continue."""
CONTROLLER_SWITCH_SHARE = 1 / 64
"""The controller is not under test, and each switch lets its threads contend for their locks."""
BUSY_TURNS = 12
"""A thread that has had this many turns without waiting stalls too, for up to 10 ms. Otherwise, time would hardly pass."""
QUIET_CALLS_MAX = 100_000
SHORTCUTS_MAX = 16
"""In one turn of a lean process, this many reads and writes of sockets may take a shortcut, and no time."""

MAY_END = {Call.exit, Call.exit_group, Call.execve, Call.execveat}
ENDS_TURN = {*MAY_END, Call.kill}
"""The supervisor reads what a process has printed only between turns. That must happen before the process ends."""
POLLING = {
    Call.poll,
    Call.ppoll,
    Call.select,
    Call.pselect6,
    Call.epoll_wait,
    Call.epoll_pwait,
    Call.sched_yield,
    SPIN,
}
"""The calls that may be part of a loop that polls."""
JOB_CONTROL = (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
OF_SUPERVISOR = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""If a model gets one of these errors, the supervisor is at its limit, and not the program."""


class Stepper:
    def __init__(self, kernel: Kernel, table: Table, start: Start) -> None:
        self._kernel, self._scheduler = kernel, kernel.scheduler
        self._stall_share, self._preemption_share = start.stall_share, start.preemption_share
        self._table = {
            number: (OWN_CALLS.get(number) or Call(number).name, how)
            for number, how in table.items()
            if not isinstance(how, int)
        }
        self._random = self._scheduler.get_stream("stalls")
        self.current: Thread | None = None

    def run(self, job: Job) -> None:
        """Runs all threads until a job ends. Raises Unmodelled if the `current` one does something that has no model."""
        scheduler = self._scheduler
        while job.status is None:
            if (thread := scheduler.choose()) is None:
                raise Unmodelled("waits for ever, as all other threads do")
            self.current = thread
            thread.turns += 1
            if not thread.turns % BUSY_TURNS:
                scheduler.suspend(thread, min(8 * thread.turns, 10_000) * US)
                if monitor := thread.process.monitor:
                    go.alert(scheduler, monitor)
            elif self._random.random() < self._stall_share and not thread.node.is_controller:
                scheduler.suspend(thread, stall_ns := spread(self._random, 200 * US, 8))
                text = b"thread %d gets no CPU for %.1f ms" % (thread.local_id, stall_ns / 1e6)
                scheduler.capture.add(Event(scheduler.now_ns, "stall", thread.node.name, "", text))
            else:
                began_ns = scheduler.now_ns
                if self._take_turn(thread):
                    scheduler.add(thread)
                if not began_ns < BEGIN_NS <= scheduler.now_ns:  # the request `begin` has set the clock
                    thread.cpu_ns += scheduler.now_ns - began_ns
                    thread.process.cpu_ns += scheduler.now_ns - began_ns

    def _take_turn(self, thread: Thread) -> bool:
        """Returns whether the thread could continue."""
        scheduler, random, registers = self._scheduler, self._random.random, thread.registers
        clock, quiet_calls = thread.node.clock, 0
        preemption_share = 0 if thread.node.is_controller else self._preemption_share
        switch_share = CONTROLLER_SWITCH_SHARE if thread.node.is_controller else SWITCH_SHARE
        shortcuts = SHORTCUTS_MAX if thread.process.is_lean else 0
        while self._finish_call(thread):
            if thread.process.is_stopped:  # by its own call
                return True
            if not quiet_calls:
                clock.show(scheduler.now_ns)
            number = registers[NUMBER] if thread.is_before_call else -1
            status = self._resume(
                thread, number, preemption_share > 0 and not quiet_calls and random() < preemption_share
            )
            while shortcuts and status >> 16 == SECCOMP and go.take_shortcut(thread):
                shortcuts, number = shortcuts - 1, registers[NUMBER]
                status = self._resume(thread, number, walks=False)
            scheduler.now_ns = clock.page[NOW]
            if status >> 16 == SECCOMP:
                if (number := registers[NUMBER]) not in self._table:
                    raise Unmodelled(f"makes system call {number}")
                what, thread.new_call = self._table[number]
                is_quiet = thread.new_call.is_quiet
                if is_quiet is True or (is_quiet and is_quiet(thread)):
                    what = ""
                elif number not in POLLING:
                    thread.polls = 0
            else:
                what = self._notice(thread, status, number)
            if what:
                quiet_calls = 0
                scheduler.now_ns += STEP_NS
                scheduler.trace.add(scheduler.now_ns, thread.label, what)
                if (
                    not thread.new_call
                    or number in ENDS_TURN
                    or scheduler.preferred
                    or random() < switch_share
                ):
                    return not thread.is_dead
            elif (quiet_calls := quiet_calls + 1) > QUIET_CALLS_MAX:  # it may be waiting for a file
                scheduler.trace.add(scheduler.now_ns, thread.label, "makes quiet calls in a loop")
                scheduler.suspend(thread, QUIET_CALLS_MAX * STEP_NS)
                break
        return False

    def _finish_call(self, thread: Thread) -> bool:
        """Starts or continues the model of the thread's system call. Returns False if the thread cannot run yet."""
        wait = None
        try:
            outcome: Any = thread.call
            if new := thread.new_call:
                thread.new_call = None
                arguments = new.order(new.unpack(thread.registers))
                if (failpoints := self._kernel.failpoints.get(thread.node)) and failpoints.watches_call(
                    thread
                ):
                    outcome = failpoints.watch_call(thread, partial(new.model, thread, *arguments))
                else:
                    outcome = new.model(thread, *arguments)
            if outcome.__class__ is GeneratorType:
                thread.call = call = outcome
                wait = next(call)
                if (
                    thread.is_signalled
                    and wait.interrupted is not None
                    and self._kernel.signals.is_due(thread, wait.mask)
                ):
                    wait = call.throw(Interrupted())
                self._scheduler.block(thread, wait)
                if monitor := thread.process.monitor:
                    go.notice_wait(self._scheduler, thread, monitor, wait)
                thread.turns = 0
                return False
        except StopIteration as end:
            outcome = end.value
        except Interrupted:
            assert wait is not None and wait.interrupted is not None
            thread.interrupt(wait.interrupted, wait.mask)
            outcome = None
        except OSError as problem:
            if problem.errno is None or problem.errno in OF_SUPERVISOR:
                raise
            if isinstance(problem, Missing):
                self._kernel.gaps.add(thread.process, problem)
            outcome = -problem.errno
        thread.call = None
        if outcome is not None and not thread.is_dead:
            thread.answer(outcome)
        return not thread.is_dead

    def _resume(self, thread: Thread, number: int, walks: bool) -> int:
        """Returns the status of the thread's next stop. `number` is the call that the kernel makes first, or -1."""
        tracer, due, thread.signal = thread.tracer, thread.signal, 0
        pid = thread.process.pid if due or number in MAY_END else 0
        if walks and not pid and (status := self._walk(thread)) != preemption.UNDECIDED:
            return status
        while (status := thread.resume(CONT, due, pid)) >> 16 == INTERRUPTION:
            due = 0
            if (
                thread.registers[NUMBER] == number >= 0
                and RESTART_UNLESS_HANDLED <= thread.registers[RAX] <= RESTART
            ):
                # The real clock has interrupted the call, so the kernel repeats it. That must not count as a step.
                while status >> 16 == INTERRUPTION:
                    status = thread.resume(CONT, 0, pid)
                if status >> 16 != SECCOMP:
                    break
            elif (
                tracer.suspect == thread.tid
                and (status := preemption.examine(thread)) != preemption.UNDECIDED
            ):
                break
        if tracer.suspect:
            tracer.forget_suspect()
        return status

    def _walk(self, thread: Thread) -> int:
        if thread.is_before_call:
            thread.finish_call()
        return preemption.walk(thread, spread(self._random, 4, 10))

    def _notice(self, thread: Thread, status: int, number: int) -> str:
        """Handles a stop that is no system call. Says what has happened, or returns "" if it concerns no other thread."""
        kernel, event = self._kernel, status >> 16
        if status == preemption.PREEMPTED:
            thread.call = self._scheduler.stall(spread(self._random, 50 * US, 6))
            return "is preempted"
        if status == preemption.SPINNING:
            thread.polls = max(thread.polls, 10)
            thread.call = self._scheduler.give_way(thread)
            return "spins"
        if not os.WIFSTOPPED(status):
            kernel.processes.notice_end(thread, status, is_alone=number == Call.exit)
            return "ends"
        if event in (FORK, VFORK, CLONE):
            kernel.processes.notice_child(thread, event)
            return "has a child"
        if event == EXEC:
            kernel.processes.notice_exec(thread)
            return "starts a program"
        return "" if event else self._notice_signal(thread, os.WSTOPSIG(status))

    def _notice_signal(self, thread: Thread, number: int) -> str:
        clock, failpoints = thread.node.clock, self._kernel.failpoints.get(thread.node)
        random = self._scheduler.get_stream("rdrand", thread.node.name)
        if number == signal.SIGSEGV and processor.emulate(thread, thread.memory, clock, random):
            processor.restore_handler(thread)
            if clock.page[READINGS_LEFT] > 0:
                return ""
            thread.call = self._scheduler.give_way(thread)
            return "reads the clock in a loop"
        if number == signal.SIGTRAP and failpoints and failpoints.notice_trap(thread):
            return "reaches a failpoint" if thread.call else ""
        if number in JOB_CONTROL:
            self._kernel.gaps.add(thread.process, Missing("a stop by job control", errno.EINVAL, "SIGTSTP"))
        thread.signal = number
        return f"gets signal {number}"
