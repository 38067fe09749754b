"""Saves stops in programs that are written in Go, as far as the `go_mode` of their machine allows.

Go's monitor thread wakes up all the time, to see whether another thread is stuck in a system call. The supervisor knows
that anyway. So the monitor naps until it happens, or for as long as it sleeps in a calm program.

Most other stops are reads and writes of healthy connections, which need little of their model.
"""

from collections.abc import Generator

from sunder.lockstep.supervisor.clock import MS, US
from sunder.lockstep.supervisor.scheduler import Scheduler, Thread, Wait
from sunder.lockstep.supervisor.tcp import BUFFER_BYTES_MIN, TcpSocket
from sunder.lockstep.supervisor.tracee import NUMBER, RDI, RDX, RSI
from sunder.models.syscalls import Call

MASK_BYTES = 8192
"""Go's runtime begins by asking for its cores with a mask of this size. C libraries use smaller ones."""
FIRST_SLEEP_NS, NAP_NS = 20 * US, 10 * MS
"""The shortest and the longest sleep of the monitor."""
CHECKS = 2
"""The monitor must see a thread in the same call this often. Then it lets another thread run the goroutines."""
IDLE = {Call.futex, Call.epoll_pwait, Call.nanosleep, Call.sched_yield}
"""The calls in which the runtime itself waits."""
STUCK_NS = 2 * MS
"""A shorter wait would mostly end before these checks."""
READ, WRITE = int(Call.read), int(Call.write)


def limit_cores(thread: Thread, mask_bytes: int, cores: int) -> int:
    """Returns those of its cores that a thread may know of, with a bit for each. Notices whether Go's runtime asks."""
    if mask_bytes != MASK_BYTES or thread.node.go_mode == "full":
        return cores
    thread.process.is_lean = True
    lowest = cores & -cores
    return lowest if thread.node.go_mode == "serial" else cores


def nap(scheduler: Scheduler, thread: Thread, sleep_ns: int) -> Generator[Wait, None, None]:
    """Makes a sleep in a lean process longer, if it is the monitor's."""
    process = thread.process
    if process.monitor is None and sleep_ns == FIRST_SLEEP_NS:
        process.monitor = thread
    if process.monitor is thread:
        if not process.checks_due:
            yield Wait(scheduler.now_ns + NAP_NS - sleep_ns)
        process.checks_due = max(0, process.checks_due - 1)


def notice_wait(scheduler: Scheduler, thread: Thread, wait: Wait) -> None:
    """Ends the monitor's nap if a thread has begun to wait for something such as its disk."""
    is_stuck = thread.registers[NUMBER] not in IDLE and wait.until_ns > scheduler.now_ns + STUCK_NS
    if is_stuck and (monitor := thread.process.monitor):
        thread.process.checks_due = CHECKS
        scheduler.wake(monitor)


def take_shortcut(thread: Thread) -> bool:
    """Serves a read or a small write of a healthy connection. Returns False if the thread's call needs its model."""
    registers = thread.registers
    if (number := registers[NUMBER]) != READ and number != WRITE:
        return False
    descriptor = thread.process.descriptors.get(registers[RDI])
    if descriptor is None or not isinstance(own := descriptor.file, TcpSocket) or own.end is None:
        return False
    if number == READ:
        return not descriptor.blocks()  # the kernel answers
    if not 0 < registers[RDX] <= BUFFER_BYTES_MIN:
        return False
    try:
        content = thread.memory.read(registers[RSI], registers[RDX])
    except OSError:
        return False
    # Taking these bytes from the Unix socket would make it report new room, and wake the program in vain.
    if is_sent := own.end.try_send(content):
        thread.answer(len(content))
    return is_sent
