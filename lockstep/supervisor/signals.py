"""Signals, timers, and the calls that wait inside the kernel for another process.

The kernel keeps the pending signals and runs their handlers. The supervisor only ends the wait of a thread that must
take one. It also models SIGSTOP, because a stopped process is simply one that gets no turns.
"""

from __future__ import annotations

import errno
import os
import signal
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from fcntl import F_OFD_SETLKW, F_SETLKW

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import MS, NEVER, SCRATCH, SECOND, US
from sunder.lockstep.supervisor.descriptors import Descriptor, Descriptors, Invented, Transfer
from sunder.lockstep.supervisor.processes import Processes
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Interrupted,
    Node,
    Outcome,
    Process,
    Scheduler,
    Thread,
    Timer,
    Wait,
)
from sunder.lockstep.supervisor.time import IS_ABSOLUTE, Time, read_span_ns, write_span_ns
from sunder.lockstep.supervisor.tracee import RESTART, RESTART_UNLESS_HANDLED, RSI, Address
from sunder.models.syscalls import Call

RETRY_NS = 2 * MS
"""The time between two attempts to get a file lock or a semaphore."""
SIGNAL_INFO_BYTES, USAGE_BYTES = 128, 144


def _as_mask(*numbers: int) -> int:
    return sum(1 << number - 1 for number in numbers)


HARMLESS = _as_mask(signal.SIGCHLD, signal.SIGURG, signal.SIGWINCH, signal.SIGCONT)
"""The signals that do nothing unless a program handles them."""


class IntervalTimer:
    """Calls a function once, or again and again. The function returns whether the timer is still needed."""

    def __init__(self, scheduler: Scheduler, expire: Callable[[], bool]) -> None:
        self._scheduler, self._expire = scheduler, expire
        self._timer: Timer | None = None
        self.interval_ns = 0

    @property
    def left_ns(self) -> int:
        """The time until the next call, or 0 if there is none."""
        return 0 if self._timer is None else max(US, self._timer[0] - self._scheduler.now_ns)

    def set(self, first_ns: int, interval_ns: int) -> None:
        """`first_ns` counts from now, and 0 stops the timer."""
        if self._timer is not None:
            self._timer[2] = None
        self._timer = (
            self._scheduler.call_at(self._scheduler.now_ns + first_ns, self._fire) if first_ns else None
        )
        self.interval_ns = interval_ns

    def report(self, thread: Thread, address: Address, unit_ns: int) -> None:
        if address:
            write_span_ns(thread, address, self.interval_ns, unit_ns)
            write_span_ns(thread, address + 16, self.left_ns, unit_ns)

    def _fire(self) -> None:
        assert self._timer is not None
        due_ns, self._timer = self._timer[0], None
        if self._expire() and self.interval_ns:
            self._timer = self._scheduler.call_at(due_ns + self.interval_ns, self._fire)


class TimerFile(Invented):
    def __init__(self, scheduler: Scheduler, clock_id: int) -> None:
        self.clock_id = clock_id
        self.timer = IntervalTimer(scheduler, self._expire)
        self.expirations = 0

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if transfer.size < 8 or not self.expirations:
            return -errno.EINVAL if transfer.size < 8 else -errno.EAGAIN
        content, self.expirations = struct.pack("q", self.expirations), 0
        self.set_unreadable(descriptor)
        return transfer.scatter(thread, content)

    def _expire(self) -> bool:
        self.expirations += 1
        return self.set_readable()


class SignalFile(Invented):
    """A real signalfd shows the signals of the process that polls it, so the supervisor could not wait for one."""

    mask = 0

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if transfer.size < SIGNAL_INFO_BYTES:
            return -errno.EINVAL
        thread.memory.pack("Qqq", SCRATCH, self.mask, 0, 0)
        number = thread.execute_other(Call.rt_sigtimedwait, SCRATCH, SCRATCH + 24, SCRATCH + 8, 8)
        if not _read_pending(linux.Status(thread.tid)) & self.mask:
            self.set_unreadable(descriptor)
        if number < 0:
            return number
        code, pid, status = thread.memory.unpack("8xi4xi4xi", SCRATCH + 24)
        return transfer.scatter(thread, struct.pack("IiiI24xi84x", number, 0, code, pid, status))


class Signals:
    def __init__(
        self, scheduler: Scheduler, time: Time, processes: Processes, descriptors: Descriptors
    ) -> None:
        self._scheduler, self._time, self._processes, self._descriptors = (
            scheduler,
            time,
            processes,
            descriptors,
        )
        self._alarms: dict[Process, IntervalTimer] = {}
        self._files: dict[Process, list[SignalFile]] = {}
        self._attempting: dict[Thread, None] = {}
        """The threads whose calls the kernel will repeat."""
        processes.on_end.append(self._notice_end)
        processes.on_parent_end.append(self._find_new_signals)

    # Delivery

    def send(self, processes: Iterable[Process], number: int) -> None:
        """Sends a signal from the supervisor."""
        if number == signal.SIGKILL:
            self._processes.kill(processes)
            return
        for process in [*processes]:
            if number == signal.SIGSTOP:
                process.is_stopped = True
            elif process.threads:
                os.kill(process.pid, number)
                self._notice_signal(process, number)

    def is_due(self, thread: Thread, mask: Address) -> bool:
        """Whether a signal must end the wait of a thread. `mask` is as in `Wait`."""
        status = linux.Status(thread.tid)
        if not (pending := _read_pending(status)):
            thread.is_signalled = False
            return False
        blocked = thread.memory.unpack("Q", mask)[0] if mask else int(status["SigBlk"], 16)
        ignored = int(status["SigIgn"], 16) | HARMLESS & ~int(status["SigCgt"], 16)
        return bool(pending & ~blocked & ~ignored)

    def _notice_signal(self, process: Process, number: int, target: Thread | None = None) -> None:
        """Wakes a thread that can take a signal which the kernel has just queued."""
        if number == signal.SIGCONT:
            self._scheduler.let_continue(process)
        for file in self._files.get(process, ()):
            if file.mask & _as_mask(number):
                file.set_readable()
        for thread in process.threads:
            if thread in self._attempting:
                self._scheduler.wake(thread)
        for thread in [target] if target else process.threads:
            wait = thread.wait
            if (wait is None or wait.interrupted is not None) and self.is_due(
                thread, wait.mask if wait else 0
            ):
                thread.is_signalled = True
                self._scheduler.wake(thread)
                self._scheduler.preferred = self._scheduler.preferred if target else thread
                return
        for thread in [target] if target else process.threads:  # one of them may unblock it in its next wait
            thread.is_signalled = True

    def _notice_end(self, ended: Process) -> None:
        self._files.pop(ended, None)
        if alarm := self._alarms.pop(ended, None):
            alarm.set(0, 0)
        self._find_new_signals(ended.node)
        for thread in [*self._attempting]:  # it may have held a lock, or have been a child
            if thread.node is ended.node:
                self._scheduler.wake(thread)

    def _find_new_signals(self, node: Node) -> None:
        """Finds the signals that the kernel sends when a parent or a child ends. SIGKILL needs no turn to take effect."""
        pending = {process: _find_pending(process) for process in node.processes}
        self._processes.kill(process for process, mask in pending.items() if mask & _as_mask(signal.SIGKILL))
        for process, mask in pending.items():
            for number in range(1, mask.bit_length() + 1):
                if mask & _as_mask(number) and process.threads:
                    self._notice_signal(process, number)

    # Sending

    def kill(self, thread: Thread, pid: int, number: int) -> Outcome:
        targets = _find_targets(thread, pid)
        if targets and number in (signal.SIGKILL, signal.SIGSTOP):
            self.send(targets, number)
            return 0
        return self._send_by_kernel(thread, targets, number)

    def _send_by_kernel(self, thread: Thread, targets: list[Process], number: int) -> Blocking:
        result = thread.execute()
        for process in targets if number and not result else ():
            self._notice_signal(process, number)
        if thread.process in targets:  # as in Linux, the first thread takes the signal if it can
            yield Wait(self._scheduler.now_ns, interrupted=None)
        return result

    def tgkill(self, thread: Thread, pid: int, tid: int, number: int) -> int | None:
        return self.tkill(thread, tid, number)

    def tkill(self, thread: Thread, tid: int, number: int) -> int | None:
        target = thread.node.threads.get(tid)
        if target is not None and number in (signal.SIGKILL, signal.SIGSTOP):
            self.send([target.process], number)
            return 0
        result = thread.execute()
        if target is not None and number and not result:
            self._notice_signal(target.process, number, target)
        return result

    # Waiting

    def pause(self, thread: Thread) -> Blocking:
        return self.sigsuspend(thread, 0)

    def sigsuspend(self, thread: Thread, mask: Address) -> Blocking:
        while True:
            yield Wait(mask=mask)

    def sigtimedwait(self, thread: Thread, mask: Address, info: Address, timeout: Address) -> Blocking:
        return self._attempt(thread, NEVER, timeout)

    def wait4(self, thread: Thread, pid: int, status: Address, options: int, usage: Address) -> Blocking:
        result = yield from self._attempt(thread, NEVER)
        if usage and (result or 0) > 0:
            thread.memory.write(usage, bytes(USAGE_BYTES))
        return result

    def waitid(self, thread: Thread) -> Blocking:
        return self._attempt(thread, NEVER)

    def lock(self, thread: Thread) -> Blocking:
        return self._attempt(thread, RETRY_NS)

    def semtimedop(
        self, thread: Thread, semaphore: int, changes: Address, count: int, timeout: Address
    ) -> Blocking:
        return self._attempt(thread, RETRY_NS, timeout)

    def is_no_lock(self, thread: Thread) -> bool:
        """Whether the thread's call of `fcntl` cannot wait."""
        return thread.registers[RSI] & 0xFFFFFFFF not in (F_SETLKW, F_OFD_SETLKW)

    def fcntl(self, thread: Thread) -> Outcome:
        return None if self.is_no_lock(thread) else self.lock(thread)

    def _attempt(self, thread: Thread, retry_ns: int, timeout: Address = 0) -> Blocking:
        """Lets the kernel make a call until it would block. The kernel repeats it when the thread next runs.

        So these calls need no model: the kernel alone knows the locks, the semaphores and the children.
        """
        now_ns, deadline_ns, thread.deadline_ns = self._scheduler.now_ns, thread.deadline_ns, None
        if deadline_ns is None:
            deadline_ns = now_ns + read_span_ns(thread, timeout) if timeout else NEVER
        result = thread.execute(may_block=True)
        if result not in (-errno.EINTR, RESTART, RESTART_UNLESS_HANDLED):
            return result
        if now_ns >= deadline_ns:
            return -errno.EAGAIN
        self._attempting[thread] = None
        try:
            with suppress(Interrupted):
                yield Wait(min(deadline_ns, now_ns + retry_ns))
                thread.deadline_ns = None if self.is_due(thread, 0) else deadline_ns
        finally:
            del self._attempting[thread]
        return RESTART if result == RESTART else RESTART_UNLESS_HANDLED

    def signalfd(self, thread: Thread, number: int, mask: Address, size: int, flags: int) -> int:
        file = SignalFile() if number < 0 else self._descriptors.find_file(thread, number, SignalFile)[1]
        [file.mask] = thread.memory.unpack("Q", mask)
        if number < 0 and (number := self._descriptors.create(thread, file, flags)) >= 0:
            self._files.setdefault(thread.process, []).append(file)
        if number >= 0 and _read_pending(linux.Status(thread.tid)) & file.mask:
            file.set_readable()
        return number

    # Timers

    def alarm(self, thread: Thread, seconds: int) -> int:
        alarm = self._get_alarm(thread.process)
        left_ns = alarm.left_ns
        alarm.set((seconds & 0xFFFFFFFF) * SECOND, 0)
        return left_ns and max(1, round(left_ns / SECOND))

    def getitimer(self, thread: Thread, kind: int, old: Address) -> int:
        return self.setitimer(thread, kind, 0, old)

    def setitimer(self, thread: Thread, kind: int, new: Address, old: Address) -> int:
        if kind != signal.ITIMER_REAL:  # the others count CPU time, and computing takes none
            thread.memory.pack("32x", old)
            return 0
        alarm = self._get_alarm(thread.process)
        spans = (read_span_ns(thread, new + 16, US), read_span_ns(thread, new, US)) if new else None
        alarm.report(thread, old, US)
        if spans:
            alarm.set(*spans)
        return 0

    def timerfd_create(self, thread: Thread, clock_id: int, flags: int) -> int:
        return self._descriptors.create(thread, TimerFile(self._scheduler, clock_id), flags)

    def timerfd_settime(self, thread: Thread, number: int, flags: int, new: Address, old: Address) -> int:
        descriptor, file = self._descriptors.find_file(thread, number, TimerFile)
        interval_ns, first_ns = read_span_ns(thread, new), read_span_ns(thread, new + 16)
        if first_ns and flags & IS_ABSOLUTE:
            first_ns = max(1, first_ns - self._time.read_ns(thread, file.clock_id))
        file.timer.report(thread, old, 1)
        file.timer.set(first_ns, interval_ns)
        file.expirations = 0
        file.set_unreadable(descriptor)
        return 0

    def timerfd_gettime(self, thread: Thread, number: int, old: Address) -> int:
        self._descriptors.find_file(thread, number, TimerFile)[1].timer.report(thread, old, 1)
        return 0

    def _get_alarm(self, process: Process) -> IntervalTimer:
        def expire() -> bool:
            self.send([process], signal.SIGALRM)
            return True

        if process not in self._alarms:
            self._alarms[process] = IntervalTimer(self._scheduler, expire)
        return self._alarms[process]


def _read_pending(status: linux.Status) -> int:
    return int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)


def _find_pending(process: Process) -> int:
    try:
        return _read_pending(linux.Status(process.pid))
    except (FileNotFoundError, ProcessLookupError):  # its status has already arrived
        return _as_mask(signal.SIGKILL)


def _find_targets(thread: Thread, pid: int) -> list[Process]:
    """Returns the processes that `kill` reaches. The sender comes last, because it may die."""
    node: Node = thread.node
    if pid > 0:
        return [node.threads[pid].process] if pid in node.threads else []
    if pid == -1:
        return [each for each in node.processes if each is not thread.process]
    group = -pid or find_group(thread.process)
    found = [each for each in node.processes if find_group(each) == group]
    return sorted(found, key=lambda each: each is thread.process)


def find_group(process: Process) -> int:
    """Returns the id of the process group, as the node sees it."""
    return int(linux.Status(process.pid)["NSpgid"].split()[-1])
