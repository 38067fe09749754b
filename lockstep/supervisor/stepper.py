"""Gives threads their turns. A turn ends when the thread waits, or at a step that the seed chooses.

A *step* is a stop that may concern another thread. Quiet calls and log lines are none, so they change no choice.
Every stop passes this file and `Tracee.resume`, so the usual path calls few functions.
"""

import errno
import os
import signal
from functools import partial
from types import GeneratorType
from typing import Any

from sunder.history.capture import Event
from sunder.lockstep.protocol import BEGIN_NS, Hang, Start
from sunder.lockstep.supervisor import go, preemption, processor
from sunder.lockstep.supervisor.clock import (
    COARSE_TICK_CALLS,
    MS,
    NEVER,
    RANDOM,
    READING_NS,
    READINGS_LEFT,
    READINGS_MAX,
    SPIN,
    TICK_NS,
    US,
)
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.scheduler import OTHERS_FIRST, Interrupted, Job, Thread, spread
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
from sunder.machine.draws import moment
from sunder.machine.syscalls import Call

STEP_NS, REAL_READING_NS = 2 * US, 200
"""The CPU time that a program sees for a step, and for a reading of the clock. No other clock counts it."""
ERLANG_READING_NS = 25
"""A reading usually moves the clock by 1 ns, so that log lines move nothing. But Erlang corrects its time in steps of up to
20 ns, and aborts if one of them leads backwards. No real machine reads its clock that fast."""

SWITCH_SHARE = 1 / 8
"""The share of the system calls before which a turn ends, although the thread could continue."""
OVERTAKEN_SHARE = 1 / 8
"""After this share of the calls that may wake a thread, all others run before the caller's next instruction."""
STALL_READINGS = (0, 0, 2, 2, 2, 3)
"""A stall begins before the turn, or at this reading of the clock. So a millisecond may end between any two readings."""

BUSY_STEPS, BUSY_NS_MAX = 100, 10 * MS
"""After so many steps without a wait, a thread rests, each time longer. Otherwise, time would never pass."""
INSTANT_TURNS_MAX = 500
"""Likewise for threads that keep waking each other: a node has at most this many turns in an instant."""
CONTROLLER_FACTOR = 20
"""The controller gets so many times more of both, so that sunder's own work moves nothing."""
QUIET_CALLS_MAX = 100_000
SHORTCUTS_MAX = 16
"""Between two steps of a lean process, this many reads and writes of sockets may take a shortcut, and are no steps."""

LOGGING = {Call.write, Call.writev}
WAKING = {*LOGGING, Call.sendto, Call.sendmsg, Call.futex, Call.kill, Call.tgkill}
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
SPINS, READS_CLOCK = "spins", OWN_CALLS[SPIN]
ENDLESS = -5
"""Like the results of a walk (preemption.py): the thread has computed for too long."""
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
        self._is_overloaded, self._turns = start.is_overloaded, 0
        self._emulated = 0
        """How many instructions such as `rdtsc` have trapped since the last step."""
        self.current: Thread | None = None

    def run(self, job: Job, timeout_ns: int) -> Hang | None:
        """Runs all threads until a job ends. Raises Unmodelled if the `current` one does something that has no model."""
        scheduler, end_ns = self._scheduler, BEGIN_NS + timeout_ns
        while job.status is None:
            if (thread := scheduler.choose()) is None or scheduler.now_ns > end_ns:
                threads = [(each.process.name, self._describe(each)) for each in job.node.threads.values()]
                return Hang(min(scheduler.now_ns, end_ns) - BEGIN_NS, thread is None, threads)
            self.current = thread
            node, now_ns = thread.node, scheduler.now_ns
            if node.instant_ns != now_ns:
                if moment(node.instant_ns) != moment(now_ns):
                    node.clock.page[RANDOM] = scheduler.get_stream("go", node.name).getrandbits(63)
                node.instant_ns, node.turns = now_ns, 0
            node.clock.show(now_ns)
            node.turns += 1
            if node.turns > INSTANT_TURNS_MAX * (CONTROLLER_FACTOR if node.is_controller else 1):
                self._rest(thread, 2 * MS)
            elif not node.is_controller and (stall_ns := self._draw_stall_ns(thread)):
                self._stall(thread, stall_ns)
            else:
                self._take_turn(thread)
        return None

    def _describe(self, thread: Thread) -> str:
        if thread.process.is_stopped:
            return "stopped"
        if thread.call and (number := thread.registers[NUMBER]) in self._table and number != SPIN:
            return f"waiting in {self._table[number][0]}"
        return "spinning" if thread.polls else "running"

    def _take_turn(self, thread: Thread) -> None:
        scheduler, node, registers = self._scheduler, thread.node, thread.registers
        random, is_tested = scheduler.get_stream("switches", node.name).random, not node.is_controller
        busy_steps = BUSY_STEPS if is_tested else BUSY_STEPS * CONTROLLER_FACTOR
        while True:
            may_wake = is_tested and thread.new_call is not None and registers[NUMBER] in WAKING
            if not self._finish_call(thread):
                return
            # The kernel must make an accepted call at once, because it could block later.
            is_answered = not thread.is_before_call or registers[NUMBER] < 0
            if is_answered and (lead_ns := node.clock.find_lead_ns(scheduler.now_ns)) > TICK_NS:
                self._rest(thread, lead_ns)
                return
            if may_wake and random() < OVERTAKEN_SHARE:
                if not is_answered:
                    thread.finish_call()
                scheduler.defer(thread)
                return
            if not self._step(thread, walks=is_tested and 0 < self._preemption_share > random()):
                return
            if not thread.steps % busy_steps:
                self._rest(thread, min(thread.steps * US, BUSY_NS_MAX))
                return
            must_end = not thread.new_call or registers[NUMBER] in ENDS_TURN or scheduler.preferred
            if must_end or (is_tested and random() < SWITCH_SHARE):
                scheduler.add(thread)
                return

    def _step(self, thread: Thread, *, walks: bool = False, readings: int = READINGS_MAX) -> bool:
        """Runs a thread whose call is finished up to its next step. Returns False if it has ended, or waits before that."""
        scheduler, registers, page = self._scheduler, thread.registers, thread.node.clock.page
        page[READINGS_LEFT], shortcuts = readings, SHORTCUTS_MAX if thread.process.is_lean else 0
        if not thread.node.is_controller:
            usual_ns = ERLANG_READING_NS if thread.process.name.startswith("beam") else 1
            page[READING_NS] = REAL_READING_NS if thread.is_timing else usual_ns
        self._emulated = 0
        while not thread.process.is_stopped:  # its own call may stop it
            number = registers[NUMBER] if thread.is_before_call else -1
            status, walks = self._resume(thread, number, walks), False
            if status >> 16 != SECCOMP:
                what = self._notice(thread, status, number)
            elif shortcuts and go.take_shortcut(thread):
                shortcuts -= 1
                continue
            else:
                what = self._notice_call(thread)
            if what:
                used_ns = STEP_NS + REAL_READING_NS * (readings - page[READINGS_LEFT])
                thread.is_timing = readings - page[READINGS_LEFT] >= READINGS_MAX
                thread.cpu_ns += used_ns
                thread.process.cpu_ns += used_ns
                thread.steps, thread.quiet_calls = thread.steps + 1, 0
                if not thread.node.is_controller:  # only what it sends counts
                    scheduler.trace.add(scheduler.now_ns, thread.label, what)
                    if status != preemption.CYCLING:
                        self._kernel.deaths.notice_work(thread)
                return not thread.is_dead
            thread.quiet_calls += 1
            if not thread.quiet_calls % QUIET_CALLS_MAX:  # it may be waiting for a file
                scheduler.trace.add(scheduler.now_ns, thread.label, "makes quiet calls in a loop")
                self._kernel.deaths.notice_work(thread)
                self._rest(thread, QUIET_CALLS_MAX * STEP_NS)
                return False
            if not self._finish_call(thread):
                return False
        scheduler.add(thread)
        return False

    def _make_quiet_call(self, thread: Thread) -> bool:
        """Returns False if the call at which a thread has stopped is not quiet, or must wait."""
        return not self._notice_call(thread) and self._finish_call(thread)

    def _notice_call(self, thread: Thread) -> str:
        """Returns the name of the system call at which a thread has stopped, or "" if it is quiet."""
        if (number := thread.registers[NUMBER]) not in self._table:
            raise Unmodelled(f"makes system call {number}")
        name, thread.new_call = self._table[number]
        if number not in LOGGING:
            thread.node.calls += 1
            if not thread.node.calls % COARSE_TICK_CALLS:
                thread.node.clock.tick_coarse_clock()
        is_quiet = thread.new_call.is_quiet
        if is_quiet is True or (is_quiet and is_quiet(thread)):
            return ""
        if number not in LOGGING:
            thread.log_lines = 0
        if number not in POLLING:
            thread.polls = 0
        return name

    def _draw_stall_ns(self, thread: Thread) -> int:
        """Returns 0 for most turns."""
        random = self._scheduler.get_stream("stalls", thread.node.name)
        self._turns += 1
        if self._is_overloaded and random.random() < 2 / (2 + self._turns):
            return spread(random, 1600 * US, 7)
        return spread(random, 200 * US, 8) if random.random() < self._stall_share else 0

    def _stall(self, thread: Thread, stall_ns: int) -> None:
        scheduler = self._scheduler
        readings = scheduler.get_stream("stalls", thread.node.name).choice(STALL_READINGS)
        if not readings or (self._finish_call(thread) and self._step(thread, readings=readings)):
            scheduler.suspend(thread, stall_ns)
            text = b"thread %d gets no CPU for %.1f ms" % (thread.local_id, stall_ns / 1e6)
            scheduler.capture.add(Event(scheduler.now_ns, "stall", thread.node.name, "", text))

    def _rest(self, thread: Thread, rest_ns: int) -> None:
        """Lets time pass for a thread that has been busy."""
        self._scheduler.suspend(thread, rest_ns)
        if monitor := thread.process.monitor:
            go.alert(self._scheduler, monitor)

    def _finish_call(self, thread: Thread) -> bool:  # noqa: PLR0912  runs for each system call
        """Starts or continues the model of the thread's system call. Returns False if the thread cannot run yet."""
        wait = None
        if self._scheduler.watch_thread:
            self._scheduler.watch_thread(thread)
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
                if wait is OTHERS_FIRST:
                    self._scheduler.defer(thread)
                    return False
                self._scheduler.block(thread, wait)
                if monitor := thread.process.monitor:
                    go.notice_wait(self._scheduler, thread, monitor, wait)
                thread.steps = 0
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
            elif tracer.suspect == thread.tid and (status := self._examine(thread)) != preemption.UNDECIDED:
                break
        if tracer.suspect:
            tracer.forget_suspect()
        return status

    def _examine(self, thread: Thread) -> int:
        return ENDLESS if self._kernel.deaths.has_computed_too_long(thread) else preemption.examine(thread)

    def _walk(self, thread: Thread) -> int:
        if thread.is_before_call:
            thread.finish_call()
        return preemption.walk(thread, spread(self._scheduler.get_stream("walks", thread.node.name), 4, 10))

    def _notice(self, thread: Thread, status: int, number: int) -> str:
        """Handles a stop that is no system call. Says what has happened, or returns "" if it concerns no other thread."""
        kernel, event = self._kernel, status >> 16
        if status == preemption.PREEMPTED:
            thread.call = self._scheduler.stall(
                spread(self._scheduler.get_stream("walks", thread.node.name), 50 * US, 6)
            )
            return "is preempted"
        if status == ENDLESS or (status == preemption.CYCLING and kernel.deaths.notice_cycle(thread)):
            kernel.deaths.end_loop(thread, self._make_quiet_call)
            return "loops forever"
        if status in (preemption.SPINNING, preemption.CYCLING):
            thread.polls = max(thread.polls, 10)
            is_stuck = status == preemption.CYCLING and not thread.is_signalled and self._scheduler.is_idle
            give_way = kernel.deaths.doze if status == preemption.CYCLING else self._scheduler.give_way
            thread.call = self._scheduler.stall(NEVER) if is_stuck else give_way(thread)
            return SPINS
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
        failpoints = self._kernel.failpoints.get(thread.node)
        random = self._scheduler.get_stream("rdrand", thread.node.name)
        if number == signal.SIGSEGV and processor.emulate(thread, random):
            processor.restore_handler(thread)
            self._emulated += 1
            if self._emulated < READINGS_MAX:
                return ""
            thread.call = self._scheduler.give_way(thread)
            return READS_CLOCK
        if number == signal.SIGTRAP and failpoints and failpoints.notice_trap(thread):
            return "reaches a failpoint" if thread.call else ""
        if number in JOB_CONTROL:
            self._kernel.gaps.add(thread.process, Missing("a stop by job control", errno.EINVAL, "SIGTSTP"))
        self._kernel.deaths.notice_signal(thread, number)
        thread.signal = number
        return f"gets signal {number}"
