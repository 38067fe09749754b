"""Measures work in CPU time, so that a busy machine changes no limit of a run in simulated time."""

import os
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from sunder.harness.common.own_processes import count_cores

STEP_SECONDS = 2.0

IDLE_SECONDS = 0.1
"""Processes that only poll use less CPU time than this in a step."""

PATIENCE_SECONDS = 20
"""Runs must have wanted this much CPU time before their share says anything."""

BUSY_SLOWDOWN = 2.5


def read_cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and all its descendants. It is 0 without /proc, or if the process is gone."""
    seconds = 0.0
    with suppress(OSError):
        ticks = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]
        seconds = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            seconds += sum(read_cpu_seconds(int(each)) for each in children.read_text().split())
    return seconds


def is_runnable(pid: int) -> bool:
    """Whether a thread of a process or of its descendants computes, or waits for a core."""
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            state = (thread / "stat").read_bytes().rpartition(b")")[2].split()[:1]
            if state == [b"R"] or any(
                is_runnable(int(each)) for each in (thread / "children").read_text().split()
            ):
                return True
    return False


class CpuClock:
    """A clock that stands still while these processes wait for a core. Call it often, like `time.monotonic`.

    It counts their mean CPU time. It also counts each step in which they sleep, so that a deadlock reaches a limit too.
    """

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = [*pids]
        self._seconds = self._due = 0.0
        self._used: float | None = None

    def __call__(self) -> float:
        if (now := time.monotonic()) >= self._due:
            used = sum(map(read_cpu_seconds, self._pids)) / max(1, len(self._pids))
            if self._used is not None:
                sleeps = used - self._used < IDLE_SECONDS and not any(map(is_runnable, self._pids))
                self._seconds += STEP_SECONDS if sleeps else max(0, used - self._used)
            self._used, self._due = used, now + STEP_SECONDS
        return self._seconds


class CpuShare:
    """Notices that other programs take the cores from runs in simulated time, which otherwise never wait."""

    def __init__(self) -> None:
        self._last = time.monotonic(), read_cpu_seconds(os.getpid())
        self._wanted = self._got = 0.0

    def measure(self, runs: int = 1) -> None:
        """Notes that this many runs have wanted to compute since the last call."""
        (then, before), self._last = self._last, (time.monotonic(), read_cpu_seconds(os.getpid()))
        self._wanted += (self._last[0] - then) * min(runs, count_cores())
        self._got += max(0, self._last[1] - before)

    @property
    def slowdown(self) -> float:
        """The wall time for each second of CPU time. It is 1 if that is not known."""
        return max(1, self._wanted / self._got) if self._got and self._wanted > PATIENCE_SECONDS else 1

    def explain_delay(self) -> str:
        """Says that the machine is busy, or returns ""."""
        if (
            self.slowdown < BUSY_SLOWDOWN or os.getloadavg()[0] <= count_cores()
        ):  # a run may also wait for its nodes
            return ""
        return (
            f"the machine is busy: sunder gets only {1 / self.slowdown:.0%} of the CPU time that it asks for. "
            "That makes simulated time slower, but changes no run's verdict"
        )
