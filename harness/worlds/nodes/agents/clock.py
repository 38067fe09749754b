"""Gives the processes of one node a wrong wall clock. Does not change the machine's clock or the monotonic clocks.

    python3 -m agents.clock SHELL FOLDER    changes the clocks until the process SHELL exits
    python3 clock.py try                    tests this with a child process, and prints `works` or an error

Programs read the time with functions that the kernel maps into each process (the vDSO). In the node's processes only,
this program overwrites the first bytes of these functions with a jump to `CODE`. This works for every program, even
without a C library. It needs x86-64 and the permission to trace the processes.

This program answers requests in FOLDER (see requests.py). A request contains `root` and the fields of
sunder.machine.wallclock.Deviation. `root` is the PID of a process. The request changes the clocks of this
process and its descendants. An empty request changes nothing. Every answer has this form:

    {"readings": [[AT, OFF, WITHIN], ...], "processes": [PID, ...], "unreachable": {PID: REASON}}

This program also changes its own wall clock, and reads it regularly. `readings` has the latest: AT is the
monotonic time, OFF the error of the wall clock, and WITHIN the uncertainty of OFF, all in nanoseconds.

Before the program exits, it corrects all clocks.
"""

import contextlib
import ctypes
import os
import platform
import select
import signal
import struct
import sys
import time
from collections import deque
from typing import Any

POLL_S = 0.05
STROBE_POLL_S = 0.02
"""The time between two readings of this program's own clock: usually POLL_S, and STROBE_POLL_S while the clock jumps
back and forth."""
REST_S = 1.0
"""The time between two readings of this program's own clock while all clocks are correct. Each request causes an
additional reading."""
SCAN_S = 0.1
"""How often to look for new processes. A new process sees the true time until it is found."""
STOP_S = 5.0
"""The maximum time to wait until no thread uses the functions that must be overwritten."""
READINGS_MAX = 400
SAMPLES = 3
SECOND = 1_000_000_000
SLOT = struct.Struct("<qqq")
"""One slot of data in `CODE`: the offset in ns, the drift in units of 1/2**32, and the time at which the drift began."""

CODE = bytes.fromhex(
    """
    b8e40000000f0585c0754885ff740583ff05753f4c690600ca9a3b4c0346084c8d0d820000004d03094c89c0492b4118
    49f76910480facd0204c01c04903410831d2b900ca9a3b48f7f14889064889560831c0c3b8600000000f054885ff741e
    574889fe31ffe895ffffff5f488b470831d2b9e803000048f7f14889470831c0c3574883ec1031ff4889e6e870ffffff
    488b04244883c4105f4885ff7403488907c3660f1f440000000000000000000000000000000000000000000000000000
    0000000000000000000000000000000000000000000000000000000000000000
    """
)
"""The machine code of the assembly program `clock.s`. tests/harness/worlds/nodes/test_clocks.py checks that they match."""
ENTRIES = {"__vdso_clock_gettime": 0, "__vdso_gettimeofday": 84, "__vdso_time": 129}
TURN = 168
"""The offset of `turn` in `CODE`. `CODE` has two slots for clock settings, and `turn` says which one is in use. A change
fills the other slot, and then switches to it.
"""


class Unreachable(Exception):
    """The clock of a process cannot be changed. The message says why."""


class Vdso:
    """The kernel's functions that read the time (vDSO). The kernel maps identical copies into all processes."""

    def __init__(self) -> None:
        start, end = span(os.getpid())
        with open("/proc/self/mem", "rb", 0) as memory:
            memory.seek(start)
            self.image = memory.read(end - start)
        if len(self.image.rstrip(b"\0")) > len(self.image) - len(CODE) - 16:
            raise Unreachable("the kernel's time functions (vDSO) leave no room for sunder's code")
        self.code = len(self.image) - len(CODE)
        """The offset of the unused end of the mapping, where `CODE` goes."""
        library = ctypes.CDLL("linux-vdso.so.1", os.RTLD_NOLOAD)
        self.entries = {
            (ctypes.cast(library[name], ctypes.c_void_p).value or 0) - start: offset
            for name, offset in ENTRIES.items()
        }

    def jump(self, entry: int) -> bytes:
        """Returns machine code that jumps into `CODE`. It replaces the first eight bytes of the kernel's function at `entry`."""
        target = self.code + self.entries[entry]
        return b"\xe9" + struct.pack("<i", target - entry - 5) + self.image[entry + 5 : entry + 8]


def span(pid: int) -> tuple[int, int]:
    """Returns the start and the end of a process's vDSO.

    Raises ProcessLookupError if the process has none, because it is exiting or is just starting another program.
    """
    with open(f"/proc/{pid}/maps") as maps:
        for line in maps:
            if line.rstrip().endswith("[vdso]"):
                start, end = line.split()[0].split("-")
                return int(start, 16), int(end, 16)
    raise ProcessLookupError(f"process {pid} has no vDSO")


class Process:
    """The clock of one process."""

    def __init__(self, pid: int, vdso: Vdso) -> None:
        """Overwrites the functions that read the time. The process stops for less than a millisecond."""
        self.pid = pid
        self._vdso = vdso
        self._start, end = span(pid)
        if end - self._start != len(vdso.image):
            raise Unreachable("it is a program for another architecture")
        self._memory = open(f"/proc/{pid}/mem", "r+b", 0)  # noqa: SIM115 # the file stays open
        self._slot = 0
        try:
            self._take_over()
        except BaseException:
            self._memory.close()
            raise

    def _take_over(self) -> None:
        pid, vdso = self.pid, self._vdso
        entry = next(iter(vdso.entries))
        # A forked process inherits the overwritten functions of its parent.
        if self._read(entry, 8) == vdso.jump(entry):
            self._slot = self._read(vdso.code + TURN, 1)[0]
            return
        self._write(vdso.code, CODE)
        if pid == os.getpid():
            self._redirect()
            return
        deadline = time.monotonic() + STOP_S
        while time.monotonic() < deadline:
            with pause_process(pid):
                for _ in range(20):
                    if self._is_outside():
                        self._redirect()
                        return
                    time.sleep(0.0002)
            time.sleep(0.0001)
        raise Unreachable("at every attempt, one of its threads was just reading the time")

    def set(self, offset_ns: int, rate_ppm: int, since_ns: int) -> None:
        """Changes the clock atomically, because the process may be reading it."""
        self._slot = SLOT.size - self._slot
        data = SLOT.pack(offset_ns, (rate_ppm << 32) // 1_000_000, since_ns)
        self._write(self._vdso.code + TURN + 8 + self._slot, data)
        self._write(self._vdso.code + TURN, bytes([self._slot]))

    def is_another(self) -> bool:
        """Whether the patch is gone: the process has exited, has called `exec`, or has its original vDSO functions again."""
        entry = next(iter(self._vdso.entries))
        try:
            # Open the file again. After `vfork`, the file that is already open shows the parent's memory for as long as
            # the parent lives.
            with open(f"/proc/{self.pid}/mem", "rb", 0) as memory:
                memory.seek(self._start + entry)
                return memory.read(8) != self._vdso.jump(entry)
        except OSError:
            return True

    def restore(self) -> None:
        """Restores the kernel's functions. This is safe while threads run: the replaced bytes are a single machine
        instruction, so no thread can be in the middle of them."""
        with contextlib.suppress(OSError):  # the process has exited
            for entry in self._vdso.entries:
                self._write(entry, self._vdso.image[entry : entry + 8])
            self._memory.close()

    def _redirect(self) -> None:
        for entry in self._vdso.entries:
            self._write(entry, self._vdso.jump(entry))

    def _is_outside(self) -> bool:
        """Whether all threads are stopped, and none of them is in a function that reads the time."""
        places = range(self._start, self._start + len(self._vdso.image))
        for thread in os.listdir(f"/proc/{self.pid}/task"):
            with (
                contextlib.suppress(FileNotFoundError),
                open(f"/proc/{self.pid}/task/{thread}/syscall") as file,
            ):
                fields = file.read().split()
                if fields[0] == "running" or int(fields[-1], 16) in places:
                    return False
        return True

    def _read(self, place: int, size: int) -> bytes:
        self._memory.seek(self._start + place)
        return self._memory.read(size)

    def _write(self, place: int, data: bytes) -> None:
        self._memory.seek(self._start + place)
        self._memory.write(data)


@contextlib.contextmanager
def pause_process(pid: int):
    """Pauses a process during the `with` block, unless it is paused already."""
    with open(f"/proc/{pid}/stat") as file:
        paused = file.read().rpartition(")")[2].split()[0] in "Tt"
    if not paused:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        if not paused:
            os.kill(pid, signal.SIGCONT)


def descendants(root: int) -> list[int]:
    """Returns a process and all its descendants."""
    found = [root] if os.path.exists(f"/proc/{root}") else []
    for pid in found:
        with contextlib.suppress(OSError):
            for thread in os.listdir(f"/proc/{pid}/task"):
                with open(f"/proc/{pid}/task/{thread}/children") as file:
                    found += map(int, file.read().split())
    return found


def true_ns() -> int:
    """Returns the machine's true wall clock. This program's own `time` functions show the injected error."""
    timespec = (ctypes.c_int64 * 2)()
    LIBC.syscall(228, 0, timespec)
    return timespec[0] * SECOND + timespec[1]


def measure_boot_ns() -> int:
    """Returns the true time at which the monotonic clock was 0.

    This program may be preempted between two readings, so it uses the sample that took the least time.
    """
    samples = [(true_ns(), time.monotonic_ns(), true_ns()) for _ in range(SAMPLES)]
    before, steady_ns, after = min(samples, key=lambda each: each[2] - each[0])
    return (before + after) // 2 - steady_ns


LIBC = ctypes.CDLL(None)


class Clocks:
    """The clocks of the node's processes and of this program."""

    def __init__(self) -> None:
        self._vdso = Vdso()
        self._processes: dict[int, Process] = {}
        self._unreachable: dict[int, str] = {}
        self._failed: dict[int, str] = {}
        """The processes whose memory could not be written. Each scan tries again, since they may have been in `exec`."""
        self._readings: deque[tuple[int, int, int]] = deque(maxlen=READINGS_MAX)
        self._deviation: dict[str, int] = dict.fromkeys(
            ("root", "offset_ns", "rate_ppm", "anchor_ns", "step_ns", "period_ns", "phase_ns"), 0
        )
        self._now = (0, 0, 0)
        self._scanned_s = 0.0

    def answer(self, request: dict[str, Any]) -> dict[str, Any]:
        if request:
            self._deviation = request
            self._scanned_s = 0.0
        self.step()
        return {
            "readings": list(self._readings),
            "processes": [pid for pid in self._processes if pid != os.getpid()],
            "unreachable": self._unreachable | self._failed,
        }

    def step(self) -> float:
        """Updates the clocks, and looks for new processes. Returns the number of seconds until the next call."""
        now = self._offset(time.monotonic_ns())
        if now != self._now:
            self._now = now
            for pid in [*self._processes]:
                self._change(pid)
        if time.monotonic() - self._scanned_s > SCAN_S:
            self._scan()
        self._read_clock()
        if not self._deviation["root"]:
            return REST_S
        half = self._deviation["period_ns"] // 2
        if not half:
            return POLL_S
        left_ns = half - (time.monotonic_ns() - self._deviation["phase_ns"]) % half
        return min(STROBE_POLL_S, left_ns / SECOND)

    def restore(self) -> None:
        for process in self._processes.values():
            process.restore()

    def _offset(self, steady_ns: int) -> tuple[int, int, int]:
        """Returns the current offset and drift, and the true wall clock time at which the drift began."""
        d = self._deviation
        half = d["period_ns"] // 2
        jumped = half and (steady_ns - d["phase_ns"]) % d["period_ns"] < half
        # The calculated start of the drift moves slightly when the machine adjusts its clock. Ignore changes of less
        # than one millisecond.
        since = measure_boot_ns() + d["anchor_ns"] if d["rate_ppm"] else 0
        if d["rate_ppm"] and self._now[1] == d["rate_ppm"] and abs(since - self._now[2]) < SECOND // 1000:
            since = self._now[2]
        return d["offset_ns"] + (d["step_ns"] if jumped else 0), d["rate_ppm"], since

    def _scan(self) -> None:
        """Finds new processes, and forgets those that have exited."""
        self._scanned_s = time.monotonic()
        found = {os.getpid(), *descendants(self._deviation["root"])}
        for pid, process in [*self._processes.items()]:
            if pid not in found or process.is_another():
                self._processes.pop(pid).restore()
        self._unreachable = {pid: why for pid, why in self._unreachable.items() if pid in found}
        self._failed = {}
        for pid in found - self._processes.keys() - self._unreachable.keys():
            try:
                self._processes[pid] = Process(pid, self._vdso)
                self._change(pid)
            except Unreachable as problem:
                self._unreachable[pid] = str(problem)
            except (FileNotFoundError, ProcessLookupError):
                continue  # the process has exited
            except OSError as problem:
                self._failed[pid] = problem.strerror or str(problem)

    def _change(self, pid: int) -> None:
        try:
            self._processes[pid].set(*self._now)
        except OSError:
            del self._processes[pid]  # the process has exited

    def _read_clock(self) -> None:
        before = true_ns()
        wall_ns, steady_ns = time.time_ns(), time.monotonic_ns()
        after = true_ns()
        self._readings.append((steady_ns, wall_ns - (before + after) // 2, (after - before) // 2 + 1))


def attempt() -> str:
    """Sets the clock of a child process an hour ahead. Returns `works`, or the reason why this failed."""
    if platform.machine() != "x86_64":
        return f"it needs an x86-64 processor, not {platform.machine()}"
    later = time.time() + 1800
    child = os.fork()
    if not child:
        for _ in range(200):
            time.sleep(0.01)
            if time.time() > later:
                os._exit(0)
        os._exit(1)
    try:
        Process(child, Vdso()).set(3600 * SECOND, 0, 0)
    except (Unreachable, OSError, AttributeError) as problem:  # AttributeError: the kernel lacks a function
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        return str(problem)
    return (
        "works"
        if os.waitpid(child, 0)[1] == 0
        else "programs on this machine do not read the time through the kernel's vDSO functions"
    )


def end(*_signal: object) -> None:
    """Ends this program. Before it exits, it resets all clocks."""
    sys.exit()


def main() -> None:
    if sys.argv[1] == "try":
        print(attempt())
        return
    from .requests import Requests  # `try` reads this file from standard input, so relative imports fail

    shell, folder = sys.argv[1:]
    requests, clocks = Requests(folder), Clocks()
    try:
        while os.path.exists(f"/proc/{shell}"):
            if select.select([requests.fd], [], [], clocks.step())[0]:
                requests.handle(clocks.answer)
    finally:
        clocks.restore()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, end)
    main()
