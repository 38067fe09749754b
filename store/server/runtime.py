"""The real Runtime, based on asyncio and the system's clocks."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

from ..api import format_traceback
from ..changes import RecentSteps
from ..config import Config
from ..invariants import Invariant
from ..steps import Step
from .disk import RealDisk
from .peers import RealNetwork

HALTED = 74
"""Exit status after a disk failure (EX_IOERR in sysexits.h)."""


class RealClock:
    def __init__(self) -> None:
        try:
            self.boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        except OSError:
            self.boot = ""  # only Linux has a boot id; without it, store/horizon.py uses the wall clock

    mono_ns = staticmethod(time.monotonic_ns)
    wall_ns = staticmethod(time.time_ns)


class RealRuntime:
    """The runtime of one node process."""

    def __init__(self, config: Config, loop: asyncio.AbstractEventLoop) -> None:
        self.node = config.node
        self.clock = RealClock()
        self.disk = RealDisk(config.directory, loop)
        self.net = RealNetwork(config, loop, self.log)
        self.future = loop.create_future
        self.steps = RecentSteps()
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop = loop

    def draw(self, what: str, *identity: object) -> int:
        return int.from_bytes(os.urandom(8), "big")

    def sleep(self, delay_ns: int) -> Awaitable[None]:
        return asyncio.sleep(delay_ns / 1e9)

    def call_later(self, delay_ns: int, callback: Callable[..., None], *args: Any) -> asyncio.TimerHandle:
        return self._loop.call_later(delay_ns / 1e9, callback, *args)

    def spawn(self, coroutine: Coroutine[Any, Any, None], *, name: str) -> None:
        task = self._loop.create_task(coroutine, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_end)

    def _on_task_end(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (problem := task.exception()) is not None:
            self.log(f"bug in {task.get_name()}: {format_traceback(problem)}")

    def log(self, text: str) -> None:
        now = time.time()
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now))
        sys.stderr.write(f"{stamp}.{int(now % 1 * 1000):03d}Z {self.node} {text}\n")
        sys.stderr.flush()

    def check_invariant(self, invariant: Invariant) -> None:
        pass  # a node cannot see what the others store

    def note(self, step: Step) -> None:
        self.steps.add(self.clock.mono_ns(), step)

    def halt(self, reason: str) -> None:
        self.log(f"ends itself: {reason}")
        # Exit immediately, because an exception or a normal shutdown would still write to the disk and answer clients.
        os._exit(HALTED)
