"""Alarms, POSIX timers and timer files."""

import errno
import signal
import struct
from collections.abc import Callable

from sunder.lockstep.supervisor.clock import SECOND, US, WALL_CLOCKS, Clock
from sunder.lockstep.supervisor.descriptors import Descriptor, Descriptors, Invented, Transfer
from sunder.lockstep.supervisor.scheduler import (
    Node,
    Process,
    Scheduler,
    Thread,
    Timer,
)
from sunder.lockstep.supervisor.signals import Signals
from sunder.lockstep.supervisor.time import (
    IS_ABSOLUTE,
    PROCESS_CPU,
    Time,
    check_timer_clock,
    read_span_ns,
    write_span_ns,
)
from sunder.lockstep.supervisor.tracee import Address

SIGEV_SIGNAL, SIGEV_NONE, SIGEV_THREAD_ID, SI_TIMER = 0, 1, 4, -2
CANCEL_ON_SET = 2


class IntervalTimer:
    """Calls a function once, or again and again. It gets the number of expirations, and returns whether to go on."""

    def __init__(self, scheduler: Scheduler, clock: Clock, expire: Callable[[int], bool]) -> None:
        self._scheduler, self._clock, self._expire = scheduler, clock, expire
        self._timer: Timer | None = None
        self.interval_ns = self._due_ns = 0

    @property
    def left_ns(self) -> int:
        """The time until the next expiration, or 0 if there is none."""
        return 0 if self._timer is None else max(US, self._due_ns - self._scheduler.now_ns)

    def set(self, first_ns: int, interval_ns: int) -> None:
        """`first_ns` counts from now, and may be negative. 0 stops the timer."""
        if self._timer is not None:
            self._timer[2] = None
        scheduler = self._scheduler
        self._due_ns, self.interval_ns = scheduler.now_ns + first_ns, interval_ns
        tick_ns = self._clock.find_tick_ns(scheduler.now_ns, first_ns)
        self._timer = scheduler.call_at(tick_ns, self._fire) if first_ns else None

    def report(self, thread: Thread, address: Address, unit_ns: int) -> None:
        if address:
            write_span_ns(thread, address, self.interval_ns, unit_ns)
            write_span_ns(thread, address + 16, self.left_ns, unit_ns)

    def _fire(self) -> None:
        late_ns, self._timer = self._scheduler.now_ns - self._due_ns, None
        count = 1 + late_ns // self.interval_ns if self.interval_ns else 1
        if self._expire(count) and self.interval_ns:
            self.set(count * self.interval_ns - late_ns, self.interval_ns)


class TimerFile(Invented):
    def __init__(self, scheduler: Scheduler, clock: Clock, clock_id: int) -> None:
        self.clock_id = clock_id
        self.timer = IntervalTimer(scheduler, clock, self._expire)
        self.expirations = 0
        self.is_cancelled = False
        """Whether the next read reports a jump of the clock."""

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        if self.is_cancelled:
            self.is_cancelled, self.expirations = False, 0
            self.set_unreadable(descriptor)
            return -errno.ECANCELED
        if transfer.size < 8 or not self.expirations:
            return -errno.EINVAL if transfer.size < 8 else -errno.EAGAIN
        content, self.expirations = struct.pack("q", self.expirations), 0
        self.set_unreadable(descriptor)
        return transfer.scatter(thread, content)

    def _expire(self, count: int) -> bool:
        self.expirations += count
        return self.set_readable()


class PosixTimer:
    """`notify` sends its signal. While that may still be pending, further expirations only count as overruns."""

    def __init__(
        self,
        scheduler: Scheduler,
        clock: Clock,
        clock_id: int,
        notify: Callable[[], None],
        is_pending: Callable[[], bool],
    ) -> None:
        self.clock_id, self._notify, self._is_pending = clock_id, notify, is_pending
        self.timer = IntervalTimer(scheduler, clock, self._expire)
        self.expirations = 0
        """Their number since the last signal, including that one."""

    def _expire(self, count: int) -> bool:
        if self.expirations and self._is_pending():
            self.expirations += count
        else:
            self.expirations = count
            self._notify()
        return True


class Timers:
    def __init__(self, scheduler: Scheduler, time: Time, signals: Signals, descriptors: Descriptors) -> None:
        self._scheduler, self._time, self._signals, self._descriptors = scheduler, time, signals, descriptors
        self._alarms: dict[Process, IntervalTimer] = {}
        self._posix: dict[Process, dict[int, PosixTimer]] = {}
        self._on_wall_clock: dict[Node, dict[TimerFile | PosixTimer, int]] = {}
        """The timers that wait until the wall clock shows a time, each with its flags."""

    def notice_program(self, process: Process) -> None:
        for each in self._posix.pop(process, {}).values():
            each.timer.set(0, 0)

    def notice_end(self, process: Process) -> None:
        self.notice_program(process)
        if alarm := self._alarms.pop(process, None):
            alarm.set(0, 0)

    def notice_jump(self, node: Node, jump_ns: int) -> None:
        for each, flags in self._on_wall_clock.get(node, {}).items():
            if left_ns := each.timer.left_ns:
                each.timer.set(left_ns - jump_ns or 1, each.timer.interval_ns)
            if isinstance(each, TimerFile) and flags & CANCEL_ON_SET:
                each.is_cancelled = True
                each.set_readable()

    def _set(
        self, thread: Thread, owner: TimerFile | PosixTimer, flags: int, new: Address, old: Address
    ) -> int:
        interval_ns, first_ns = read_span_ns(thread, new), read_span_ns(thread, new + 16)
        on_wall_clock = self._on_wall_clock.setdefault(thread.node, {})
        on_wall_clock.pop(owner, None)
        if first_ns and flags & IS_ABSOLUTE:
            first_ns = first_ns - self._time.read_ns(thread, owner.clock_id) or 1
            if owner.clock_id in WALL_CLOCKS:
                on_wall_clock[owner] = flags
        owner.timer.report(thread, old, 1)
        owner.timer.set(first_ns, interval_ns)
        owner.expirations = 0
        return 0

    # POSIX timers

    def timer_create(self, thread: Thread, clock_id: int, event: Address, result: Address) -> int:
        check_timer_clock(clock_id)
        process, own = thread.process, self._posix.setdefault(thread.process, {})
        timer_id = max(own, default=-1) + 1
        usual = timer_id, signal.SIGALRM, SIGEV_SIGNAL, 0
        value, number, how, tid = thread.memory.unpack("qiii", event) if event else usual
        target = thread.node.threads.get(tid) if how == SIGEV_THREAD_ID else None
        if (how == SIGEV_THREAD_ID and target not in process.threads) or (
            how != SIGEV_NONE and not 0 < number < signal.NSIG
        ):
            return -errno.EINVAL

        def is_heard() -> bool:
            return how != SIGEV_NONE and not (target and target.is_dead)

        def notify() -> None:
            if is_heard():
                info = struct.pack("i4xi4xi4xq", number, SI_TIMER, timer_id, value)
                self._signals.queue(process, target, number, info)

        thread.memory.pack("i", result, timer_id)
        own[timer_id] = PosixTimer(
            self._scheduler,
            thread.node.clock,
            clock_id,
            notify,
            lambda: is_heard() and self._signals.is_pending(process, target, number),
        )
        return 0

    def timer_settime(self, thread: Thread, timer_id: int, flags: int, new: Address, old: Address) -> int:
        return self._set(thread, self._find(thread, timer_id), flags, new, old)

    def timer_gettime(self, thread: Thread, timer_id: int, old: Address) -> int:
        self._find(thread, timer_id).timer.report(thread, old, 1)
        return 0

    def timer_getoverrun(self, thread: Thread, timer_id: int) -> int:
        return max(0, self._find(thread, timer_id).expirations - 1)

    def timer_delete(self, thread: Thread, timer_id: int) -> int:
        self._find(thread, timer_id).timer.set(0, 0)
        del self._posix[thread.process][timer_id]
        return 0

    def _find(self, thread: Thread, timer_id: int) -> PosixTimer:
        if (found := self._posix.get(thread.process, {}).get(timer_id)) is None:
            raise OSError(errno.EINVAL, "")
        return found

    # Alarms and timer files

    def alarm(self, thread: Thread, seconds: int) -> int:
        alarm = self._get_alarm(thread.process)
        left_ns = alarm.left_ns
        alarm.set((seconds & 0xFFFFFFFF) * SECOND, 0)
        return left_ns and max(1, round(left_ns / SECOND))

    def getitimer(self, thread: Thread, kind: int, old: Address) -> int:
        return self.setitimer(thread, kind, 0, old)

    def setitimer(self, thread: Thread, kind: int, new: Address, old: Address) -> int:
        if not signal.ITIMER_REAL <= kind <= signal.ITIMER_PROF:
            return -errno.EINVAL
        if kind != signal.ITIMER_REAL:
            if new and read_span_ns(thread, new + 16, US):
                check_timer_clock(PROCESS_CPU)
            thread.memory.pack("32x", old)
            return 0
        alarm = self._get_alarm(thread.process)
        spans = (read_span_ns(thread, new + 16, US), read_span_ns(thread, new, US)) if new else None
        alarm.report(thread, old, US)
        if spans:
            alarm.set(*spans)
        return 0

    def timerfd_create(self, thread: Thread, clock_id: int, flags: int) -> int:
        check_timer_clock(clock_id)
        return self._descriptors.create(
            thread, TimerFile(self._scheduler, thread.node.clock, clock_id), flags
        )

    def timerfd_settime(self, thread: Thread, number: int, flags: int, new: Address, old: Address) -> int:
        descriptor, file = self._descriptors.find_file(thread, number, TimerFile)
        file.is_cancelled = False
        file.set_unreadable(descriptor)
        return self._set(thread, file, flags, new, old)

    def timerfd_gettime(self, thread: Thread, number: int, old: Address) -> int:
        self._descriptors.find_file(thread, number, TimerFile)[1].timer.report(thread, old, 1)
        return 0

    def _get_alarm(self, process: Process) -> IntervalTimer:
        def expire(_count: int) -> bool:
            self._signals.send([process], signal.SIGALRM)
            return True

        if process not in self._alarms:
            self._alarms[process] = IntervalTimer(self._scheduler, process.node.clock, expire)
        return self._alarms[process]
