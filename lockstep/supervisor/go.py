"""Saves stops in programs that are written in Go, as far as the `go_mode` of their machine allows.

Go's monitor thread wakes up all the time, to see whether another thread is busy, or stuck in a system call. The
supervisor knows that anyway, so the monitor naps until it happens.

Most other stops are reads and writes of healthy connections, which need little of their model.

In every mode, `math/rand` gets its numbers from the supervisor. Go's own generator also seeds each map, so an election
timeout would depend on all earlier work.
"""

import os
from collections.abc import Generator
from contextlib import closing, suppress

from sunder.lockstep.supervisor.clock import MS, RANDOM_63, RANDOM_64, US
from sunder.lockstep.supervisor.scheduler import Monitor, Process, Scheduler, Thread, Wait
from sunder.lockstep.supervisor.tcp import BUFFER_BYTES_MIN, TcpSocket
from sunder.lockstep.supervisor.tracee import NUMBER, RDI, RDX, RIP, RSI
from sunder.machine.demangling import demangle
from sunder.machine.failpoints.functions import Code, Function, read_functions
from sunder.machine.syscalls import Call

MASK_BYTES = 8192
"""Go's runtime begins by asking for its cores with a mask of this size. C libraries use smaller ones."""
FIRST_SLEEP_NS, LONGEST_SLEEP_NS = 20 * US, 10 * MS
"""The shortest and the longest sleep that the monitor asks for."""
NAP_NS = 100 * MS
CHECKS = 2
"""The monitor must see a thread in the same call this often. Then it lets another thread run the goroutines."""
STUCK_NS = 2 * MS
"""A shorter wait would mostly end before these checks."""
POLL_EVENTS, RUNTIME_BYTES = 128, 4096
"""The runtime polls for this many events. The code of its other waits lies this close together."""
READ, WRITE, POLL = map(int, (Call.read, Call.write, Call.epoll_pwait))

GENERATORS = {
    "math/rand/v2.(*runtimeSource).Uint64": RANDOM_64,
    "math/rand.(*runtimeSource).Uint64": RANDOM_64,
    "math/rand.(*runtimeSource).Int63": RANDOM_63,
}
"""The functions behind all numbers that a program has not seeded itself, each with its replacement."""
JUMP = bytes.fromhex("ff2500000000")
"""Jumps to the address that follows. It is one instruction, so no signal finds a stack that Go's tables do not describe."""

_generators: dict[tuple[int, int, int], dict[int, Function]] = {}


def limit_cores(thread: Thread, mask_bytes: int, cores: int) -> int:
    """Returns those of its cores that a thread may know of, with a bit for each. Notices whether Go's runtime asks."""
    if mask_bytes == MASK_BYTES:
        with suppress(PermissionError):
            _replace_generators(thread.process)
    if mask_bytes != MASK_BYTES or thread.node.go_mode == "full":
        return cores
    thread.process.is_lean = True
    lowest = cores & -cores
    return lowest if thread.node.go_mode == "serial" else cores


def _replace_generators(process: Process) -> None:
    file = os.stat(path := f"/proc/{process.pid}/exe")
    if (key := (file.st_ino, file.st_size, file.st_mtime_ns)) not in _generators:
        found = read_functions(path, demangle, lambda symbol: (symbol if symbol in GENERATORS else "", ""))
        _generators[key] = {at: each for at, each in found.items() if each.name in GENERATORS}
    with closing(Code(process.pid, _generators[key])) as code:
        for address, function in code.functions.items():
            process.memory.write(address, JUMP + GENERATORS[function.name].to_bytes(8, "little"))


def nap(scheduler: Scheduler, thread: Thread, sleep_ns: int) -> Generator[Wait]:
    """Makes a sleep in a lean process longer, if it is the monitor's."""
    process = thread.process
    if process.monitor is None and sleep_ns == FIRST_SLEEP_NS:
        process.monitor = Monitor(thread, thread.registers[RIP])
    if (monitor := process.monitor) and monitor.thread is thread:
        if not monitor.checks_due:
            is_stuck = any(each.wait and not _is_idle(each, monitor) for each in process.threads)
            yield Wait(scheduler.now_ns + (LONGEST_SLEEP_NS if is_stuck else NAP_NS) - sleep_ns)
        monitor.checks_due = max(0, monitor.checks_due - 1)


def notice_wait(scheduler: Scheduler, thread: Thread, monitor: Monitor, wait: Wait) -> None:
    """Alerts the monitor if threads wait long for something such as their disk, and do not poll the network in between."""
    if not _is_idle(thread, monitor):
        monitor.stuck_ns += wait.until_ns - scheduler.now_ns
        if monitor.stuck_ns > STUCK_NS:
            alert(scheduler, monitor)
    elif thread.registers[NUMBER] == POLL:
        monitor.stuck_ns = 0


def alert(scheduler: Scheduler, monitor: Monitor) -> None:
    """Ends the monitor's nap."""
    monitor.checks_due, monitor.stuck_ns = CHECKS, 0
    scheduler.wake(monitor.thread)


def _is_idle(thread: Thread, monitor: Monitor) -> bool:
    """Whether the runtime itself waits, and not a goroutine or a library in C."""
    registers = thread.registers
    if registers[NUMBER] == POLL:
        return registers[RDX] == POLL_EVENTS
    return abs(registers[RIP] - monitor.code) < RUNTIME_BYTES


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
    if watch := descriptor.scheduler.watch_thread:
        watch(thread)
    # Taking these bytes from the Unix socket would make it report new room, and wake the program in vain.
    if is_sent := own.end.try_send(content):
        thread.answer(len(content))
    return is_sent
