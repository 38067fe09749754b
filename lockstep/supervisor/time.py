"""The system calls that read a clock or sleep."""

import errno

from sunder.lockstep.supervisor import go
from sunder.lockstep.supervisor.clock import COARSE_TICK_NS, NEVER, REALTIME_COARSE, SECOND, US
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Interrupted,
    Scheduler,
    Thread,
    Wait,
)
from sunder.lockstep.supervisor.tracee import Address

REALTIME, MONOTONIC, PROCESS_CPU, THREAD_CPU, TAI = 0, 1, 2, 3, 11
IS_OF_THREAD = 4
"""The id of another thread's or process's clock is negative. It has three such bits, and above them the inverted pid."""
IS_ABSOLUTE = 1


def read_span_ns(thread: Thread, address: Address, unit_ns: int = 1) -> int:
    """Reads a `timespec`, or a `timeval` if the unit is US."""
    seconds, rest = thread.memory.unpack("qq", address)
    if seconds < 0 or rest < 0 or (unit_ns == 1 and rest >= SECOND):
        raise OSError(errno.EINVAL, "")
    return min(seconds * SECOND + rest * unit_ns, NEVER - 1)


def write_span_ns(thread: Thread, address: Address, span_ns: int, unit_ns: int = 1) -> None:
    seconds, rest_ns = divmod(max(0, span_ns), SECOND)
    thread.memory.pack("qq", address, seconds, rest_ns // unit_ns)


def check_timer_clock(clock_id: int) -> None:
    """Raises OSError unless a program can wait for this clock."""
    if clock_id < 0 or clock_id in (PROCESS_CPU, THREAD_CPU):
        raise Missing("a timer of CPU time", errno.EOPNOTSUPP)
    if clock_id > TAI:
        raise OSError(errno.EINVAL, "")


class Time:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def read_ns(self, thread: Thread, clock_id: int) -> int:
        """Raises OSError (EINVAL) if there is no such clock."""
        if clock_id in (PROCESS_CPU, THREAD_CPU):
            return thread.cpu_ns if clock_id == THREAD_CPU else thread.process.cpu_ns
        if clock_id < 0 and (other := thread.node.threads.get(~clock_id >> 3 or thread.local_id)):
            return other.cpu_ns if clock_id & IS_OF_THREAD else other.process.cpu_ns
        if not REALTIME <= clock_id <= TAI:
            raise OSError(errno.EINVAL, "")
        return thread.node.clock.read_ns(clock_id, self._scheduler.now_ns)

    def find_wake_up_ns(self, thread: Thread, clock_id: int, end_ns: int) -> int:
        """Returns when to wake a thread that waits until a clock shows `end_ns`. Returns 0 if that time has come."""
        left_ns = end_ns - self.read_ns(thread, clock_id)
        return thread.node.clock.find_tick_ns(self._scheduler.now_ns, left_ns) if left_ns > 0 else 0

    def clock_gettime(self, thread: Thread, clock_id: int, result: Address) -> int:
        write_span_ns(thread, result, self.read_ns(thread, clock_id))
        return 0

    def clock_getres(self, thread: Thread, clock_id: int, result: Address) -> int:
        write_span_ns(thread, result, COARSE_TICK_NS if clock_id == REALTIME_COARSE else 1)
        return 0

    def gettimeofday(self, thread: Thread, result: Address) -> int:
        write_span_ns(thread, result, self.read_ns(thread, REALTIME), US)
        return 0

    def time(self, thread: Thread, result: Address) -> int:
        seconds = self.read_ns(thread, REALTIME) // SECOND
        thread.memory.pack("q", result, seconds)
        return seconds

    def nanosleep(self, thread: Thread, span: Address, rest: Address) -> Blocking:
        return self.clock_nanosleep(thread, MONOTONIC, 0, span, rest)

    def clock_nanosleep(
        self, thread: Thread, clock_id: int, flags: int, span: Address, rest: Address
    ) -> Blocking:
        check_timer_clock(clock_id)
        end_ns = read_span_ns(thread, span)
        if not flags & IS_ABSOLUTE:
            if thread.process.is_lean:
                yield from go.nap(self._scheduler, thread, end_ns)
            clock_id, end_ns = MONOTONIC, self.read_ns(thread, MONOTONIC) + max(end_ns, US)
        try:
            while until_ns := self.find_wake_up_ns(thread, clock_id, end_ns):
                yield Wait(until_ns)
        except Interrupted:
            write_span_ns(thread, 0 if flags & IS_ABSOLUTE else rest, end_ns - self._scheduler.now_ns)
            raise
        return 0

    def sched_yield(self, thread: Thread) -> Blocking:
        yield from self._scheduler.give_way(thread)
        return 0
