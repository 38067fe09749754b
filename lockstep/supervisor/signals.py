"""Signals, and the calls that wait for one.

The kernel keeps the pending signals and runs their handlers. The supervisor only ends the wait of a thread that must
take one. It also models SIGSTOP, because a stopped process is simply one that gets no turns.
"""

import errno
import os
import signal
import struct
from collections.abc import Iterable
from contextlib import suppress

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import NEVER, SCRATCH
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
    Wait,
)
from sunder.lockstep.supervisor.time import read_span_ns
from sunder.lockstep.supervisor.tracee import RESTART, RESTART_UNLESS_HANDLED, Address
from sunder.machine.syscalls import Call

SIGNAL_INFO_BYTES = 128


def _as_mask(*numbers: int) -> int:
    return sum(1 << number - 1 for number in numbers)


HARMLESS = _as_mask(signal.SIGCHLD, signal.SIGURG, signal.SIGWINCH, signal.SIGCONT)
"""The signals that do nothing unless a program handles them."""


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
    def __init__(self, scheduler: Scheduler, processes: Processes, descriptors: Descriptors) -> None:
        self._scheduler, self._processes, self._descriptors = scheduler, processes, descriptors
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

    def is_pending(self, process: Process, target: Thread | None, number: int) -> bool:
        return bool(_read_pending(linux.Status(target.tid if target else process.pid)) & _as_mask(number))

    def queue(self, process: Process, target: Thread | None, number: int, info: bytes) -> None:
        """Sends a signal with this `siginfo_t` to a process, or to one of its threads."""
        if number in (signal.SIGKILL, signal.SIGSTOP):
            self.send([process], number)
            return
        info = info.ljust(SIGNAL_INFO_BYTES, b"\0")
        if target:
            linux.call(Call.rt_tgsigqueueinfo, process.pid, target.tid, number, info)
        else:
            linux.call(Call.rt_sigqueueinfo, process.pid, number, info)
        self._notice_signal(process, number, target)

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
        self._find_new_signals(ended.node)
        self._retry(ended.node)  # it may have held a lock, or have been a child

    def _retry(self, node: Node) -> None:
        for thread in [*self._attempting]:
            if thread.node is node:
                self._scheduler.wake(thread)

    def _tell_parents(self, targets: Iterable[Process], number: int) -> None:
        """Lets `wait` report a stop, or its end. A pause by the controller is no such stop, because it hits all."""
        for process in targets:
            if number == (signal.SIGCONT if process.is_stopped else signal.SIGSTOP):
                process.unreported = number
                self._retry(process.node)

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
        self._tell_parents(targets, number)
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
        self._tell_parents([target.process] if target else [], number)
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
        return self.attempt(thread, NEVER, timeout)

    def attempt(self, thread: Thread, retry_ns: int, timeout: Address = 0) -> Blocking:
        """Lets the kernel make a call until it would block. The kernel repeats it when the thread next runs.

        So these calls need no model: the kernel alone knows the locks, the semaphores and the children.
        """
        now_ns, deadline_ns, thread.deadline_ns = self._scheduler.now_ns, thread.deadline_ns, None
        if deadline_ns is None:
            span_ns = read_span_ns(thread, timeout) if timeout else NEVER
            deadline_ns = span_ns and thread.node.clock.find_tick_ns(now_ns, span_ns)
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


def _read_pending(status: linux.Status) -> int:
    return int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)


def _find_pending(process: Process) -> int:
    try:
        return _read_pending(linux.Status(process.pid))
    except FileNotFoundError, ProcessLookupError:  # its status has already arrived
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
