"""The event loop of the controller. Its timers are exact to the nanosecond, as in the simulator."""

from __future__ import annotations

import asyncio
import ctypes
import select
import selectors
import struct
from collections.abc import Coroutine
from itertools import count
from typing import Any

from sunder.history.generator import SECOND

SKIPS_MAX = 16
"""While callbacks are ready, the loop skips so many polls in a row. Each would cost a ptrace stop, and no time passes."""

_ppoll = ctypes.CDLL(None).ppoll


class Loop(asyncio.SelectorEventLoop):
    """Makes tasks and futures from classes in Python, which `hide_addresses` can change."""

    def __init__(self) -> None:
        super().__init__(_Selector())
        self._serials = count()
        self._clock_resolution = 0.5 / SECOND  # asyncio runs timers this much too early
        self.set_task_factory(_create_task)  # pyright: ignore[reportArgumentType]  no generator becomes a task

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)

    def call_at(self, when: float, *arguments: Any, **options: Any) -> asyncio.TimerHandle:  # pyright: ignore[reportIncompatibleMethodOverride]
        time = _Time(round(when, 9))
        time.rank = float(time), next(self._serials)
        return super().call_at(time, *arguments, **options)


class _Time(float):
    """Lets the older of two equal timers run first. In asyncio's heap, their order would depend on all other timers."""

    rank: tuple[float, int]

    def __lt__(self, other: float) -> bool:
        return self.rank < other.rank if isinstance(other, _Time) else float(self) < other


class _Selector(selectors.EpollSelector):
    _skipped = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Waits with `ppoll`, whose timeout the supervisor does not round."""
        if timeout == 0 and self._skipped < SKIPS_MAX:
            self._skipped += 1
            return []
        self._skipped = 0
        if not timeout:
            return super().select(timeout)
        entry = ctypes.create_string_buffer(struct.pack("ihh", self.fileno(), select.POLLIN, 0))
        span = struct.pack("qq", *divmod(round(timeout * SECOND), SECOND))
        return super().select(0) if _ppoll(entry, 1, span, None) else []


class _Future(asyncio.Future[Any]):
    pass


class _Task(asyncio.Task[Any]):
    pass


def _create_task(
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **options: Any
) -> _Task:
    return _Task(coroutine, loop=loop, **options)
