"""Traces all threads of a node with ptrace, records the failpoints that they pass, and holds one thread at an armed failpoint.

A function gets a breakpoint, which is removed at its first hit. Tracing system calls stops a thread twice per call, so
it is only on while needed. A breakpoint without a tracer would crash the program. So `leave` first restores the code,
and then detaches from each thread only when no SIGTRAP is pending for it. Forked children inherit breakpoints, so they
are traced too, and `attach` waits for forks that were already in progress.

If this program itself gets SIGKILL, the kernel kills the traced processes. Otherwise, they would die at a breakpoint,
which would look like a crash of the database.
"""

import contextlib
import ctypes
import os
import signal
import struct
import time
from collections.abc import Callable, Iterable

from sunder.machine.failpoints.calls import ON_DESCRIPTOR, ON_PATH, match_any, may_name_call, name_call
from sunder.machine.failpoints.functions import Code, Demangle, Process, read_program

PEEKUSER, POKEUSER, CONT, DETACH, SYSCALL = 3, 6, 7, 17, 24
GETEVENTMSG, GETSIGINFO, SEIZE, INTERRUPT, LISTEN, GET_SYSCALL_INFO = (
    0x4201,
    0x4202,
    0x4206,
    0x4207,
    0x4208,
    0x420E,
)
OPTIONS = 0x10001F
"""Marks the stops at system calls, follows fork, vfork, clone and exec, and kills the processes if the tracer dies."""
BIRTHS, EXEC, STOP = (1, 2, 3), 4, 128
RIP = 128
"""The offset of the instruction pointer among a thread's registers."""
AT_CALL = signal.SIGTRAP | 0x80
FROM_KERNEL = 0x80
ALL_THREADS = 0x40000000

ATTACH_S = 3.0
"""The maximum time to wait until all threads have stopped once. A thread that waits for a slow disk cannot stop."""

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.ptrace.argtypes = [ctypes.c_long] * 4
LIBC.ptrace.restype = ctypes.c_long
_BUFFER = ctypes.create_string_buffer(128)
_AT = ctypes.addressof(_BUFFER)


class Tracer:
    """Traces the threads from `attach` until `leave`. Keep calling `step` until `is_idle` is true."""

    def __init__(self, directory: str, demangle: Demangle) -> None:
        self.seen: dict[str, str] = {}
        """The failpoints that threads have passed, each with the `publisher` of its function (machine/failpoints/functions.py)."""
        self.reached = ""
        """The armed failpoint at which a thread is held, or was held."""
        self.reached_ns = 0
        self.held = 0
        """The thread that is held."""
        self._directory, self._demangle = directory, demangle
        self._threads: dict[int, Process | None] = {}
        self._processes: dict[int, Process] = {}
        self._gone: set[int] = set()
        self._stopped: set[int] = set()
        """The threads that have stopped at least once."""
        self._after: dict[int, str] = {}
        """The failpoint that each thread reaches when its system call returns."""
        self._is_armed: Callable[[str], object] = lambda failpoint: False
        self._breaks_at: Callable[[str], object] | None = None
        self._follows_calls = False
        self._is_leaving = False

    @property
    def is_idle(self) -> bool:
        return not self._threads

    @property
    def pids(self) -> set[int]:
        """The processes that are being traced."""
        return self._processes.keys() & self._threads.keys()

    def attach(self, pids: Iterable[int]) -> None:
        """Starts to trace these processes. Raises OSError if none of them can be traced. SIGCHLD must be blocked."""
        error, deadline = 0, time.monotonic() + ATTACH_S
        for pid in pids:
            tried = set[int]()
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                # List the threads repeatedly, because a thread may start another one before it is traced.
                while new := {*map(int, os.listdir(f"/proc/{pid}/task"))} - tried - self._threads.keys():
                    tried |= new
                    for thread in new:
                        if LIBC.ptrace(SEIZE, thread, 0, OPTIONS):
                            error = ctypes.get_errno()
                        else:
                            self._threads[thread] = self._find_process(pid)
                            LIBC.ptrace(INTERRUPT, thread, 0, 0)
                    # The kernel does not report a `fork` or `clone` that was already in progress. Its child would
                    # inherit breakpoints without a tracer. So wait until each thread has stopped once: by then, it has
                    # finished any such call.
                    while (new & self._threads.keys()) - self._stopped and time.monotonic() < deadline:
                        self.step(0.001)
        if error and not self._threads:
            raise OSError(error, f"its processes cannot be traced ({os.strerror(error)})")

    def learn(self) -> None:
        """From now on, records in `seen` every failpoint that a thread passes."""
        self._watch(lambda name: True, follows_calls=True)

    def arm(self, patterns: list[str]) -> None:
        """Holds the first thread that reaches one of these failpoints."""
        self._is_armed = match_any(patterns)
        self._watch(self._is_armed, follows_calls=any(map(may_name_call, patterns)))

    def add_functions(self) -> None:
        """Reads the programs again, and watches the functions that have got a name since."""
        for pid, process in self._processes.items() if not (self._is_leaving or self.reached) else ():
            with contextlib.suppress(OSError):  # the process has exited
                code = Code(pid, read_program(pid, self._demangle))
                process.code.close()
                process.code = code
                self._set_breakpoints(process)

    def _watch(self, breaks_at: Callable[[str], object], *, follows_calls: bool) -> None:
        if self._is_leaving or self.reached:
            return
        self._breaks_at = breaks_at
        for process in self._processes.values():
            self._set_breakpoints(process)
        if follows_calls and not self._follows_calls:
            self._after.clear()
            self._interrupt()
        self._follows_calls = follows_calls

    def _set_breakpoints(self, process: Process) -> None:
        if breaks_at := self._breaks_at:
            code = process.code
            code.set_breakpoints([at for at, each in code.functions.items() if breaks_at(each.name)])

    def _interrupt(self) -> None:
        for thread in self._threads.keys() - {self.held}:
            if LIBC.ptrace(INTERRUPT, thread, 0, 0):
                self._forget(thread)

    def leave(self) -> None:
        """Removes all breakpoints, and starts to detach from all threads except the held one."""
        if not self._is_leaving:
            self._is_leaving = True
            for process in self._processes.values():
                self._restore(process)
            self._interrupt()

    def _restore(self, process: Process) -> None:
        if self._breaks_at:
            process.code.remove_breakpoints(process.code.functions)

    def release(self) -> None:
        """Lets the held thread go on."""
        thread, self.held = self.held, 0
        if thread:
            self._resume(thread, 0)

    def close(self) -> None:
        while self._processes:
            self._processes.popitem()[1].code.close()

    def step(self, wait_s: float) -> None:
        """Handles ptrace stops for `wait_s`, or until a thread reaches an armed failpoint. SIGCHLD must be blocked."""
        deadline, reached = time.monotonic() + wait_s, self.reached
        while self._threads and reached == self.reached and (left := deadline - time.monotonic()) > 0:
            try:
                thread, status = os.waitpid(-1, os.WNOHANG | ALL_THREADS)
            except ChildProcessError:
                self._threads.clear()
                return
            if not thread:
                signal.sigtimedwait([signal.SIGCHLD], left)
            elif os.WIFSTOPPED(status):
                self._handle_stop(thread, os.WSTOPSIG(status), status >> 16)
            else:
                self._forget(thread)
                self._close_process(thread)  # a server may fork a process for each connection

    def _close_process(self, pid: int) -> None:
        if process := self._processes.pop(pid, None):
            process.code.close()

    def _forget(self, thread: int) -> None:
        self._threads.pop(thread, None)
        self._gone.add(thread)
        if thread == self.held:
            self.held = 0

    def _find_process(self, pid: int) -> Process | None:
        if pid not in self._processes:
            try:
                process = self._processes[pid] = Process(pid, self._demangle)
            except OSError:
                return None
            (self._restore if self._is_leaving else self._set_breakpoints)(process)
        return self._processes[pid]

    def _handle_stop(self, thread: int, number: int, event: int) -> None:
        self._stopped.add(thread)
        if event == EXEC:
            if (former := _read_event(thread)) != thread:
                self._forget(former)
            self._close_process(thread)
            self._threads[thread] = None
        process = self._threads.get(thread)
        if process is None:
            process = self._threads[thread] = self._find_process(int(read_status(thread, "Tgid") or 0))
        failpoint, passed = "", 0
        if event in BIRTHS:
            if (child := _read_event(thread)) not in self._gone:
                self._threads.setdefault(child, None)
        elif event == STOP and number != signal.SIGTRAP and not self._is_leaving:
            LIBC.ptrace(LISTEN, thread, 0, 0)  # the process is paused, and must stay so
            return
        elif number == AT_CALL:
            failpoint = self._pass_call(thread, process) if process and process.has_failpoints else ""
        elif not event:
            failpoint = self._pass_breakpoint(thread, process) if process and number == signal.SIGTRAP else ""
            passed = 0 if failpoint else number
        if failpoint and not (self._is_leaving or self.reached) and self._is_armed(failpoint):
            self.reached, self.reached_ns, self.held = failpoint, time.monotonic_ns(), thread
            self._follows_calls = False  # the other threads run at full speed during the hold
        else:
            self._resume(thread, passed)

    def _resume(self, thread: int, passed: int) -> None:
        """Lets a stopped thread continue, with the signal `passed`."""
        if not self._is_leaving:
            LIBC.ptrace(SYSCALL if self._follows_calls else CONT, thread, 0, passed)
        elif int(read_status(thread, "SigPnd") or "0", 16) >> (signal.SIGTRAP - 1) & 1:
            LIBC.ptrace(CONT, thread, 0, passed)  # it has hit a breakpoint, and stops again at once
        elif not LIBC.ptrace(DETACH, thread, 0, passed):  # otherwise it was killed, and `step` sees its exit
            self._forget(thread)

    def _pass_breakpoint(self, thread: int, process: Process) -> str:
        """Removes the breakpoint that a thread has hit, and returns its failpoint. Returns "" for any other trap."""
        LIBC.ptrace(GETSIGINFO, thread, 0, _AT)
        address = LIBC.ptrace(PEEKUSER, thread, RIP, 0) - 1
        function = process.code.functions.get(address)
        if function is None or struct.unpack_from("<i", _BUFFER, 8)[0] != FROM_KERNEL:
            return ""
        process.code.remove_breakpoints([address])
        LIBC.ptrace(POKEUSER, thread, RIP, address)
        self.seen[function.name] = function.publisher
        return function.name

    def _pass_call(self, thread: int, process: Process) -> str:
        """Returns the failpoint of a thread that begins or ends a system call, or ""."""
        if LIBC.ptrace(GET_SYSCALL_INFO, thread, len(_BUFFER), _AT) <= 0:
            return ""
        failpoint = self._after.pop(thread, "")
        if _BUFFER[0] == b"\1":
            number, *arguments = struct.unpack_from("<5Q", _BUFFER, 24)
            if number not in ON_DESCRIPTOR and number not in ON_PATH:
                return ""
            failpoint, self._after[thread] = name_call(
                thread, number, arguments, process.code.read, self._directory
            )
        if failpoint:
            self.seen[failpoint] = ""
        return failpoint


def _read_event(thread: int) -> int:
    LIBC.ptrace(GETEVENTMSG, thread, 0, _AT)
    return struct.unpack_from("<Q", _BUFFER)[0]


def read_status(thread: int, field: str) -> str:
    """Returns a field of the kernel's description of a thread. Returns "" if the thread has exited."""
    with contextlib.suppress(OSError), open(f"/proc/{thread}/status", errors="replace") as file:
        return next((line.split()[1] for line in file if line.startswith(f"{field}:")), "")
    return ""
