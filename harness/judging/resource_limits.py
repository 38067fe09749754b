"""Limits the memory and time for judging a history. If a checker needs more, its verdict is `unknown`."""

import re
import resource
import signal
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import FrameType
from typing import Any

from sunder.checkers.search import patience
from sunder.checkers.verdict import OverBudget
from sunder.harness.common import cgroups
from sunder.history.compiled import unwrapped_signals

MEMORY_SHARE = 0.75
"""The share of free memory that judging may use by default."""

MEMORY_BYTES_MIN = 256_000_000
"""The smallest memory limit. Python and the compiled checkers already need about this much."""

SECONDS = 600.0
"""The default time limit for one history."""

_AGAIN_SECONDS = 1.0
"""The time until the signal for the time limit is sent again. One signal may not be enough, because Python ignores an
exception that the signal handler raises while a destructor runs."""


def _read_memory_amount(file: str, name: str) -> int | None:
    """Returns an amount of memory from a file in /proc, in bytes. Returns None if the file does not contain it."""
    try:
        found = re.search(rf"{name}:\s*(\d+) kB", Path(file).read_text())
    except OSError:
        return None
    return int(found[1]) * 1024 if found else None


def free_bytes() -> int | None:
    """Returns the free memory of this machine or container. Returns None if the system does not report it."""
    available = _read_memory_amount("/proc/meminfo", "MemAvailable")
    return None if available is None else int(min(available, cgroups.read_memory_bytes()[1]))


class TimeIsUp(KeyboardInterrupt):
    """The time limit is reached. `except Exception` does not catch this error, just as it does not catch Ctrl-C."""


@contextmanager
def _alarm(
    seconds: float, ring: Callable[..., None], again_seconds: float, *, counts_cpu: bool = False
) -> Generator[None]:
    """Calls `ring` if the `with` block takes longer than `seconds`.

    Does nothing outside of the main thread, because Python handles signals only there.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    clock, number = (
        (signal.ITIMER_PROF, signal.SIGPROF) if counts_cpu else (signal.ITIMER_REAL, signal.SIGALRM)
    )
    before: Any = signal.signal(number, ring)
    timer = signal.setitimer(clock, seconds, again_seconds)

    def end() -> None:
        signal.setitimer(clock, *timer)
        signal.signal(number, before)

    try:
        try:
            yield
        finally:
            end()
    except BaseException:
        end()  # call it again, because another alarm may have interrupted the call above
        raise


@contextmanager
def at_most(seconds: float | None, *, counts_cpu: bool = False) -> Generator[None]:
    """Raises TimeIsUp if the `with` block takes longer than `seconds` of wall time or CPU time. None means no limit."""

    def stop(_signal: int, _frame: FrameType | None) -> None:
        raise TimeIsUp

    with nullcontext() if seconds is None else _alarm(seconds, stop, _AGAIN_SECONDS, counts_cpu=counts_cpu):
        yield


class ResourceLimits:
    """The limits on memory and time for judging one history."""

    def __init__(self, memory_bytes: int | None = None, seconds: float = SECONDS) -> None:
        """If `memory_bytes` is None, a share of the free memory is allowed."""
        free = free_bytes() if memory_bytes is None else None
        share = None if free is None else max(int(free * MEMORY_SHARE), MEMORY_BYTES_MIN)
        self.memory_bytes = share if memory_bytes is None else memory_bytes
        self.seconds = seconds
        self.spent: dict[str, float] = {}
        """The seconds that each step took for the current history."""
        self._began = time.monotonic()
        self._within = False

    @contextmanager
    def history(self) -> Generator[None]:
        """Limits the memory and time of the `with` block, which judges one history."""
        self._began = time.monotonic()
        self.spent = {}
        before = patience.set(max(1.0, self.seconds / SECONDS))
        try:
            with self.memory(), _alarm(self.seconds, self._over, _AGAIN_SECONDS):
                yield
        finally:
            patience.reset(before)

    @contextmanager
    def step(self, name: str) -> Generator[None]:
        """Measures how long one step takes. Raises OverBudget when the time allowed for judging this history is used up."""
        left = self._began + self.seconds - time.monotonic()
        if left <= 0:
            raise OverBudget(
                f"not started, because the time limit of {self.seconds:g} s was reached; raise --time"
            )
        begun = time.perf_counter()
        self._within = True
        try:
            with unwrapped_signals():
                yield
        finally:
            self._within = False
            self.spent[name] = round(time.perf_counter() - begun, 6)

    def extend(self, seconds: float) -> None:
        """Allows more time for the current history. Raises OverBudget if the time is used up even so."""
        self._began += seconds
        self._over(signal.SIGALRM, None)

    def too_little(self, problem: OverBudget | MemoryError) -> str:
        """Returns the reason why judging stopped. Raises the problem if a limit that is not sunder's may be its cause."""
        if isinstance(problem, OverBudget):
            return str(problem)
        if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
            raise problem
        assert self.memory_bytes is not None, problem
        return f"the memory limit of {self.memory_bytes / 1e9:.1f} GB is too low; raise --memory"

    def _over(self, _signal: int, _frame: FrameType | None) -> None:
        if self._within and time.monotonic() >= self._began + self.seconds:
            raise OverBudget(f"stopped at the time limit of {self.seconds:g} s; raise --time")

    @contextmanager
    def memory(self) -> Generator[None]:
        """Limits the memory of the `with` block. Start no real nodes in it, because processes inherit the limit."""
        # RLIMIT_DATA also counts allocated memory that was never used, so set the limit relative to the memory that is
        # allocated now.
        allocated, resident = (
            _read_memory_amount("/proc/self/status", name) for name in ("VmData", "RssAnon")
        )
        if self.memory_bytes is None or allocated is None or resident is None:
            yield
            return
        soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
        limit = allocated + max(self.memory_bytes - resident, 0)
        if soft != resource.RLIM_INFINITY:
            limit = min(limit, soft)
        resource.setrlimit(resource.RLIMIT_DATA, (limit, hard))
        try:
            yield
        finally:
            resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))
