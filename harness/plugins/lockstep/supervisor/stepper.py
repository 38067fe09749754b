"""Gives threads their turns. In one turn, a thread finishes its system call, and runs until it reaches the next one."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable
from functools import partial
from types import GeneratorType
from typing import Any

from sunder.harness.plugins.lockstep.supervisor import preemption, processor
from sunder.harness.plugins.lockstep.supervisor.clock import NOW, READINGS_LEFT, SPIN, US
from sunder.harness.plugins.lockstep.supervisor.kernel import Kernel
from sunder.harness.plugins.lockstep.supervisor.scheduler import Interrupted, Outcome, Thread, spread
from sunder.harness.plugins.lockstep.supervisor.syscalls import (
    EXECVE,
    EXECVEAT,
    EXIT,
    EXIT_GROUP,
    Modelled,
    Table,
)
from sunder.harness.plugins.lockstep.supervisor.tracee import (
    CLONE,
    CONT,
    EXEC,
    FORK,
    INTERRUPTION,
    NUMBER,
    SECCOMP,
    VFORK,
    Unmodelled,
)

TURN_NS = 2 * US
"""The simulated time that a turn takes."""

STALL_SHARE = 1 / 2_000
"""In this share of its turns, a thread of a node first stalls for 0.2 to 50 ms, as on a busy machine."""
BUSY_TURNS = 100
"""A thread that has had this many turns without waiting stalls too, for up to 10 ms. Otherwise, time would hardly pass."""
QUIET_CALLS_MAX = 100_000

MAY_END = (EXIT, EXIT_GROUP, EXECVE, EXECVEAT)
POLLING = (7, 23, 24, 232, 270, 271, 281, SPIN)
"""The calls that may be part of a loop that polls."""
OF_SUPERVISOR = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""If a model gets one of these errors, the supervisor is at its limit, and not the program."""


class Stepper:
    def __init__(self, kernel: Kernel, table: Table, preemption_share: float) -> None:
        """In `preemption_share` of its turns, a thread of a node is stopped between two instructions."""
        self._kernel, self._scheduler, self._preemption_share = kernel, kernel.scheduler, preemption_share
        self._table = {
            number: (name, how) for number, (name, how) in table.items() if not isinstance(how, int)
        }
        self._random = self._scheduler.get_stream("stalls")
        self.current: Thread | None = None

    def run(self, is_over: Callable[[], bool]) -> None:
        """Raises Unmodelled if the `current` thread does something that has no model."""
        scheduler, last = self._scheduler, None
        while not is_over():
            self.current = thread = scheduler.choose(last)
            assert thread is not None, "all threads wait for ever"
            can_continue = not self._stalls(thread) and self._finish_call(thread) and self._run(thread)
            last = thread if can_continue else None

    def _stalls(self, thread: Thread) -> bool:
        thread.turns += 1
        if not thread.turns % BUSY_TURNS:
            duration_ns = min(thread.turns, 10_000) * US
        elif not thread.node.is_controller and self._random.random() < STALL_SHARE:
            duration_ns = spread(self._random, 200 * US, 8)
        else:
            return False
        self._scheduler.suspend(thread, duration_ns)
        return True

    def _finish_call(self, thread: Thread) -> bool:
        """Starts or continues the model of the thread's system call. Returns False if the thread cannot run yet."""
        wait = None
        try:
            outcome: Any = thread.call
            if thread.is_new_call:
                thread.is_new_call = False
                outcome = self._start_call(thread)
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
            outcome = -problem.errno
        thread.call = None
        if outcome is not None and not thread.is_dead:
            thread.answer(outcome)
        return not thread.is_dead

    def _start_call(self, thread: Thread) -> Outcome:
        _, (model, read_arguments, _) = self._table[thread.registers[NUMBER]]
        arguments = read_arguments(thread.registers)
        if (points := self._kernel.points.get(thread.node)) and points.watches_call(thread):
            return points.watch_call(thread, partial(model, thread, *arguments))
        return model(thread, *arguments)

    def _run(self, thread: Thread) -> bool:
        """Lets a thread run until another may have the turn. Returns whether it could continue."""
        scheduler, clock = self._scheduler, thread.node.clock
        clock.show(scheduler.now_ns)
        may_walk = self._preemption_share and not thread.node.is_controller
        walks = may_walk and self._random.random() < self._preemption_share
        for _ in range(QUIET_CALLS_MAX):
            number = thread.registers[NUMBER] if thread.is_before_call else -1
            status = self._resume(thread, number, walks=bool(walks))
            scheduler.now_ns, walks = max(scheduler.now_ns, clock.page[NOW]), False
            if status >> 16 != SECCOMP:
                if what := self._notice(thread, status, number):
                    break
                continue
            number = thread.registers[NUMBER]
            what, (_, _, is_quiet) = self._find(number)
            thread.is_new_call = True
            if is_quiet is False or not (is_quiet is True or is_quiet(thread)):
                thread.polls *= number in POLLING
                break
            if not self._finish_call(thread):
                return False
        else:
            what, thread.call = "makes quiet calls in a loop", self._scheduler.give_way(thread)
        scheduler.now_ns += TURN_NS
        scheduler.trace.add(scheduler.now_ns, thread.node.name, f"thread {thread.local_id}: {what}")
        return not thread.is_dead

    def _resume(self, thread: Thread, number: int, *, walks: bool) -> int:
        """Returns the status of the thread's next stop. `number` is the call that the kernel makes first, or -1."""
        tracer, due, thread.signal = thread.tracer, thread.signal, 0
        pid = thread.process.pid if due or number in MAY_END else 0
        if walks and not pid and (status := self._walk(thread)) != preemption.UNDECIDED:
            return status
        while (status := thread.resume(CONT, due, pid)) >> 16 == INTERRUPTION:
            due = 0
            if (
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

    def _find(self, number: int) -> tuple[str, Modelled]:
        if number not in self._table:
            raise Unmodelled(f"makes system call {number}")
        return self._table[number]

    def _notice(self, thread: Thread, status: int, number: int) -> str:
        """Handles a stop that is no system call. Says what has happened if the turn is over, and otherwise returns ""."""
        kernel, event = self._kernel, status >> 16
        if status == preemption.PREEMPTED:
            thread.call = self._scheduler.stall(spread(self._random, 50 * US, 6))
            return "is preempted"
        if status == preemption.SPINNING:
            thread.polls = max(thread.polls, 10)
            thread.call = self._scheduler.give_way(thread)
            return "spins"
        if not os.WIFSTOPPED(status):
            kernel.processes.notice_end(thread, status, is_alone=number == EXIT)
            return "ends"
        if event in (FORK, VFORK, CLONE):
            kernel.processes.notice_child(thread, event)
            return "has a child"
        if event == EXEC:
            kernel.processes.notice_exec(thread)
            return "starts a program"
        return "" if event else self._notice_signal(thread, os.WSTOPSIG(status))

    def _notice_signal(self, thread: Thread, number: int) -> str:
        clock, points = thread.node.clock, self._kernel.points.get(thread.node)
        if number == signal.SIGSEGV and processor.emulate(thread, thread.memory, clock):
            if clock.page[READINGS_LEFT] > 0:
                return ""
            thread.call = self._scheduler.give_way(thread)
            return "reads the clock in a loop"
        if number == signal.SIGTRAP and points and points.notice_trap(thread):
            return "reaches a point" if thread.call else ""
        thread.signal = number
        return f"gets signal {number}"
