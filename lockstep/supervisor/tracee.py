"""One thread under ptrace: its registers, its memory, and how to let it run until its next stop."""

import ctypes
import errno
import os
import signal
import struct
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from typing import Any

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.linux import ptrace
from sunder.machine.syscalls import Call

CONT, SINGLESTEP, GETREGS, SETREGS, GETFPREGS, SYSCALL = 7, 9, 12, 13, 14, 24
GETEVENTMSG, SEIZE, INTERRUPT, GETSIGMASK, SETSIGMASK = 0x4201, 0x4206, 0x4207, 0x420A, 0x420B
OPTIONS = 0x10009F
"""Reports fork, vfork, clone, exec and seccomp, marks stops at system calls, and kills all threads if the tracer dies."""

FORK, VFORK, CLONE, EXEC, SECCOMP, INTERRUPTION = 1, 2, 3, 4, 7, 128
"""The events of ptrace. They are in the third byte of a status."""
AT_RETURN = (signal.SIGTRAP | 0x80) << 8 | 0x7F
AT_INVALID = signal.SIGILL << 8 | 0x7F
ALL_THREADS = 0x40000000

RBP, RBX, R10, R9, R8, RAX, RCX, RDX, RSI, RDI, NUMBER, RIP, FLAGS, RSP = (
    4,
    5,
    7,
    8,
    9,
    10,
    11,
    12,
    13,
    14,
    15,
    16,
    18,
    19,
)
FS_BASE = 21
ARGUMENTS = (RDI, RSI, RDX, R10, R8, R9)
ARITHMETIC_FLAGS = 0x8D5

RESTART, RESTART_UNLESS_HANDLED = -512, -514
"""The kernel's results for a call that a signal has interrupted. It repeats the call, or returns EINTR. After a signal
handler, it repeats only the first kind, and only with SA_RESTART."""


TICK_S = 0.02
ASLEEP_TICKS_MAX = 500
SUSPECT_NS = 10_000_000
"""A thread that has computed for this long may be waiting in a loop."""
COMPUTE_NS_MAX, GRACE_NS = 30_000_000_000, 1_000_000_000
"""A node's process is killed after the first time without a stop (deaths.py). Any other ends the run a little later."""

type Address = int
type Long = int
"""Both are arguments of system calls that have 64 bits. An argument that is declared as `int` has 32."""


class Unmodelled(Exception):
    """The thread that runs has done something that lockstep cannot model. The message says what, such as "calls bpf"."""


class Tracer:
    """Waits for threads to stop. Inside `watching`, no wait lasts for ever."""

    def __init__(self) -> None:
        self.suspect = 0
        """The thread that `tick` has interrupted, because it may be waiting in a loop."""
        self.computed_ns = 0
        """The CPU time that it has used since its last stop."""
        self.pages = set[int]()
        """The hashes of its memory when it was last examined (preemption.py)."""
        self.notice_invalid: Callable[[Tracee], bool] = lambda thread: False
        """Gets a thread that has met an invalid instruction, and returns whether it shall try again (coverage.py)."""
        self.intercept: Callable[[Tracee, int, int, int], int] | None = None
        """Takes the place of `Tracee.resume`, while a debugger watches."""
        self._early: dict[int, int] = {}
        """The statuses that arrived while another thread was awaited."""
        self._awaited = 0
        self._watched = 0
        """The thread whose times these are."""
        self._first_ns = self._next_poll_ns = self._asleep = 0

    def wait(self, tid: int, pid: int = 0) -> int:
        """Returns the next status of a thread.

        If its process may end or call exec, give its `pid`. The kernel reports that only after the other threads.
        """
        if tid in self._early:
            return self._early.pop(tid)
        self._awaited = tid
        while True:
            found, status = os.waitpid(-1 if pid else tid, ALL_THREADS)
            if found == tid or (found == pid and status >> 16 == EXEC):
                self._awaited = 0
                self._watched = found if found == self.suspect == self._watched else 0
                return status
            self._early[found] = status

    def forget_suspect(self) -> None:
        self.suspect = self._watched = self.computed_ns = 0
        self.pages = set[int]()

    @contextmanager
    def watching(self) -> Generator[None]:
        def handle(*_: object) -> None:
            signal.setitimer(signal.ITIMER_REAL, 0)  # a slow machine would nest the calls
            self.tick()
            # Python misses a signal that arrives just before it blocks in a wait, so the timer must repeat.
            signal.setitimer(signal.ITIMER_REAL, TICK_S, TICK_S)

        signal.signal(signal.SIGALRM, handle)
        handle()
        try:
            yield
        finally:
            signal.signal(signal.SIGALRM, lambda _number, _frame: None)
            signal.setitimer(signal.ITIMER_REAL, 0)

    def tick(self) -> None:
        """Raises Unmodelled if the awaited thread will not stop. Counts CPU time, so a busy machine changes nothing."""
        if not (tid := self._awaited):
            return
        try:
            used_ns = int(linux.read_proc(tid, "schedstat").split()[0])
            state = linux.read_proc(tid, "stat").rpartition(") ")[2][0]
        except OSError:  # it has just ended
            return
        if self._watched != tid:
            self._watched, self._first_ns, self._next_poll_ns, self._asleep = tid, used_ns, SUSPECT_NS, 0
        used_ns -= self._first_ns
        self._asleep = self._asleep + 1 if state in "SZ" else 0
        if self._asleep > ASLEEP_TICKS_MAX:
            if state == "Z":
                raise Unmodelled("was killed from outside, perhaps for lack of memory")
            number = linux.read_proc(tid, "syscall").split()[0]
            name = next((each.name for each in Call if str(each.value) == number), number)
            raise Unmodelled(f"waits inside system call {name}")
        if used_ns > COMPUTE_NS_MAX + GRACE_NS:
            raise Unmodelled(
                f"computes for {COMPUTE_NS_MAX / 1e9:g} s without a system call, perhaps to wait for another thread"
            )
        if state == "R" and used_ns > self._next_poll_ns:
            self.suspect, self.computed_ns = tid, used_ns
            self._next_poll_ns = 4 * used_ns if used_ns > COMPUTE_NS_MAX else min(4 * used_ns, COMPUTE_NS_MAX)
            ptrace(INTERRUPT, tid, 0, 0)


class Memory:
    """The memory of a process. The methods raise OSError (EFAULT) for a wrong address, as a system call would."""

    def __init__(self, pid: int) -> None:
        self._fd = os.open(f"/proc/{pid}/mem", os.O_RDWR)

    def close(self) -> None:
        os.close(self._fd)

    def read(self, address: Address, size: int) -> bytes:
        """Returns fewer bytes if the mapping ends earlier."""
        try:
            return os.pread(self._fd, size, address)
        except OSError:
            raise OSError(errno.EFAULT, "") from None

    def write(self, address: Address, content: bytes | bytearray | memoryview) -> None:
        try:
            os.pwrite(self._fd, content, address)
        except OSError:
            raise OSError(errno.EFAULT, "") from None

    def unpack(self, layout: str, address: Address) -> tuple[Any, ...]:
        content = self.read(address, size := struct.calcsize(layout))
        if len(content) < size:
            raise OSError(errno.EFAULT, "")
        return struct.unpack(layout, content)

    def pack(self, layout: str, address: Address, *values: Any) -> None:
        """Does nothing if the address is 0, because most results of system calls are optional."""
        if address:
            self.write(address, struct.pack(layout, *values))

    def read_text(self, address: Address) -> str:
        text, end, _ = self.read(address, 256).partition(b"\0")
        return os.fsdecode(text if end else self.read(address, 4096).partition(b"\0")[0])


class Tracee:
    """A thread that is stopped, except during the methods that let it run."""

    def __init__(self, tid: int, tracer: Tracer, memory: Memory) -> None:
        self.tid = tid
        self.tracer = tracer
        self.memory = memory
        self.registers = (ctypes.c_long * 27)()
        self._address = ctypes.byref(self.registers)
        self.is_before_call = False
        """Whether the thread is about to make a system call, which the supervisor can still replace."""

    def resume(self, how: int = CONT, signal_number: int = 0, pid: int = 0) -> int:
        """Lets the thread run until its next stop, and returns its status. `pid` is as for `Tracer.wait`."""
        if intercept := self.tracer.intercept:
            return intercept(self, how, signal_number, pid)
        return self.run(how, signal_number, pid)

    def run(self, how: int, signal_number: int, pid: int) -> int:
        """Does the same as `resume`, without a debugger."""
        while True:
            ptrace(how, self.tid, 0, signal_number)
            status = self.tracer.wait(self.tid, pid)
            ptrace(GETREGS, self.tid, 0, self._address)
            if status != AT_INVALID or not self.tracer.notice_invalid(self):
                break
            signal_number = 0
        self.is_before_call = status >> 16 == SECCOMP
        return status

    def save_registers(self) -> None:
        ptrace(SETREGS, self.tid, 0, self._address)

    def read_event(self) -> int:
        """Returns the id of the thread that this one has just created."""
        message = ctypes.c_ulong()
        ptrace(GETEVENTMSG, self.tid, 0, ctypes.byref(message))
        return message.value

    def answer(self, result: int) -> None:
        """Sets the result of the current system call. If the kernel has not made the call yet, it never does."""
        if self.is_before_call:
            self.registers[NUMBER] = -1
        elif self.registers[RAX] == result:
            return
        self.registers[RAX] = result
        ptrace(SETREGS, self.tid, 0, self._address)

    def execute(self, changes: Mapping[int, int] = {}, *, may_block: bool = False) -> int:
        """Lets the kernel make the current system call, and returns its result. An error is a negative errno.

        `changes` replaces registers during the call. With `may_block`, it returns as if by a signal where it would block.
        """
        assert self.is_before_call
        registers = self.registers
        before = [(index, registers[index]) for index in changes]
        if changes:
            for index, value in changes.items():
                registers[index] = value
            self.save_registers()
        if may_block:
            ptrace(INTERRUPT, self.tid, 0, 0)
        self.finish_call()
        if changes:
            for index, value in before:
                registers[index] = value
            self.save_registers()
        return registers[RAX]

    def execute_other(self, number: Call, *arguments: int, may_block: bool = False) -> int:
        """Does the same as `execute`, with another system call in place of the current one."""
        return self.execute(
            {NUMBER: number, **dict(zip(ARGUMENTS, arguments, strict=False))}, may_block=may_block
        )

    def finish_call(self) -> None:
        while (status := self.resume(SYSCALL)) != AT_RETURN:
            if not os.WIFSTOPPED(status):
                raise Unmodelled("was killed from outside, perhaps for lack of memory")

    def interrupt(self, result: int, mask: Address) -> None:
        """Ends the current call as a signal does. `mask` has the signals that the call blocks, if it changes them."""
        if self.is_before_call:  # the real call would compare a simulated deadline with the real clock
            self.execute_other(Call.rt_sigsuspend if mask else Call.pause, mask, 8, may_block=True)
        self.answer(result)

    def inject(self, number: Call, *arguments: int) -> int:
        """Makes a system call that the program has not asked for. The thread must have just returned from a call."""
        registers, saved = self.registers, self.registers[:]
        mask, everything = ctypes.c_long(), ctypes.c_long(-1)
        code = self.memory.read(saved[RIP], 2)
        self.memory.write(saved[RIP], b"\x0f\x05")
        for index, value in zip((RAX, *ARGUMENTS), (number, *arguments), strict=False):
            registers[index] = value
        self.save_registers()
        ptrace(GETSIGMASK, self.tid, 8, ctypes.byref(mask))
        ptrace(SETSIGMASK, self.tid, 8, ctypes.byref(everything))
        self.finish_call()  # this stop comes before the call
        self.finish_call()
        result = registers[RAX]
        ptrace(SETSIGMASK, self.tid, 8, ctypes.byref(mask))
        self.memory.write(saved[RIP], code)
        registers[:] = saved
        self.save_registers()
        return result
