"""Futexes, on which all locks and condition variables are built. The oldest waiter is woken first."""

import errno
import operator
import os
import re
from collections.abc import Callable, Hashable

from msgspec import Struct

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import NEVER
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Node,
    Outcome,
    Process,
    Scheduler,
    SharedMapping,
    Thread,
    Wait,
)
from sunder.lockstep.supervisor.time import MONOTONIC, REALTIME, Time, read_span_ns
from sunder.lockstep.supervisor.tracee import (
    RESTART,
    RESTART_UNLESS_HANDLED,
    Address,
    Unmodelled,
)

WAIT, WAKE, REQUEUE, COMPARE_AND_REQUEUE, WAKE_AND_CHANGE, WAIT_FOR_BITS, WAKE_BITS = 0, 1, 3, 4, 5, 9, 10
IS_PRIVATE, IS_WALL_CLOCK = 128, 256
ALL = -1

CHANGES: tuple[Callable[[int, int], int], ...] = (
    lambda _, new: new,
    operator.add,
    int.__or__,
    lambda old, bits: old & ~bits,
    int.__xor__,
)
COMPARISONS = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge)


class _Waiter(Struct, eq=False):
    thread: Thread
    bits: int
    key: Hashable
    """The futex. None once the waiter is woken."""


class Futexes:
    def __init__(self, scheduler: Scheduler, time: Time) -> None:
        self._scheduler, self._time = scheduler, time
        self._queues: dict[Hashable, list[_Waiter]] = {}

    def futex(
        self,
        thread: Thread,
        address: Address,
        flags: int,
        value: int,
        timeout: Address,
        other: Address,
        last: int,
    ) -> Outcome:
        operation, key = flags & 127, _identify(thread.process, address, flags)
        if operation in (WAKE, WAKE_BITS):
            return self._wake(key, value, ALL if operation == WAKE else last)
        if operation in (WAIT, WAIT_FOR_BITS):
            if thread.memory.unpack("i", address)[0] != value:
                return -errno.EAGAIN
            end_ns = read_span_ns(thread, timeout) if timeout else NEVER
            if operation == WAIT:
                end_ns += self._time.read_ns(thread, MONOTONIC) if timeout else 0
                return self._wait(_Waiter(thread, ALL, key), MONOTONIC, end_ns)
            return self._wait(
                _Waiter(thread, last, key), REALTIME if flags & IS_WALL_CLOCK else MONOTONIC, end_ns
            )
        second, count = _identify(thread.process, other, flags), timeout & 0x7FFFFFFF
        if operation in (REQUEUE, COMPARE_AND_REQUEUE):
            if operation == COMPARE_AND_REQUEUE and thread.memory.unpack("i", address)[0] != last:
                return -errno.EAGAIN
            woken = self._wake(key, value, ALL) if value else 0
            moved = self._queues.get(key, [])[:count]
            for waiter in moved:
                self._leave(waiter)
                self._enter(waiter, second)
            return woken + len(moved)
        if operation == WAKE_AND_CHANGE:
            holds = _change(thread, other, last)
            return self._wake(key, value, ALL) + (self._wake(second, count, ALL) if holds else 0)
        raise Unmodelled("uses a lock with priority inheritance")

    def notice_exit(self, thread: Thread) -> None:
        """Wakes the thread that joins this one."""
        self._wake(_identify(thread.process, thread.exit_futex, 0), 1, ALL)

    def notice_death(self, node: Node) -> None:
        """Wakes all who wait for a lock in shared memory, because the kernel frees the robust locks of a dead process."""
        for key, queue in [*self._queues.items()]:
            if isinstance(key, str) and queue[0].thread.node is node:
                self._wake(key, len(queue), ALL)

    def _wait(self, waiter: _Waiter, clock_id: int, end_ns: int) -> Blocking:
        self._enter(waiter, waiter.key)
        try:
            while waiter.key is not None:
                if end_ns == NEVER:
                    yield Wait(interrupted=RESTART)
                elif until_ns := self._time.find_wake_up_ns(waiter.thread, clock_id, end_ns):
                    yield Wait(until_ns, interrupted=RESTART_UNLESS_HANDLED)
                else:
                    return -errno.ETIMEDOUT
            return 0
        finally:
            if waiter.key is not None:
                self._leave(waiter)

    def _wake(self, key: Hashable, count: int, bits: int) -> int:
        woken = 0
        for waiter in [*self._queues.get(key, ())]:
            if waiter.bits & bits:
                self._leave(waiter)
                self._scheduler.wake(waiter.thread)
                if (woken := woken + 1) >= count:
                    break
        return woken

    def _enter(self, waiter: _Waiter, key: Hashable) -> None:
        waiter.key = key
        self._queues.setdefault(key, []).append(waiter)

    def _leave(self, waiter: _Waiter) -> None:
        queue = self._queues[waiter.key]
        queue.remove(waiter)
        if not queue:
            del self._queues[waiter.key]
        waiter.key = None


def list_shared_mappings(process: Process) -> list[SharedMapping]:
    """Returns the mappings that other processes may have too."""
    if process.shared_mappings is None:
        process.shared_mappings = []
        for line in linux.read_proc(process.pid, "maps").splitlines():
            if (fields := line.split())[1][3] == "s":
                start, end, offset, major, minor = (
                    int(each, 16) for each in re.split("[-: ]", " ".join([fields[0], *fields[2:4]]))
                )
                process.shared_mappings.append(
                    SharedMapping(start, end, offset, (os.makedev(major, minor), int(fields[4])))
                )
    return process.shared_mappings


def _identify(process: Process, address: Address, flags: int) -> Hashable:
    """Names a futex in shared memory by its file and offset, as text. Names any other by its process and address."""
    if not flags & IS_PRIVATE:
        for start, end, offset, file in list_shared_mappings(process):
            if start <= address < end:
                return f"{process.node.name} {file} {address - start + offset}"
    return process.memory_of or process.pid, address


def _change(thread: Thread, address: Address, code: int) -> bool:
    """Changes a number as FUTEX_WAKE_OP says, and returns whether its old value meets the condition."""
    argument, limit = (((code >> shift & 0xFFF) ^ 0x800) - 0x800 for shift in (12, 0))
    [old] = thread.memory.unpack("i", address)
    new = CHANGES[code >> 28 & 7](old, 1 << (argument & 31) if code < 0 else argument)
    thread.memory.pack("I", address, new & 0xFFFFFFFF)
    return COMPARISONS[code >> 24 & 7](old, limit)
