"""Runs coroutines on an event loop whose clock advances only while all tasks wait. So a busy machine changes nothing.

Unlike the simulator's loop, it has real sockets. Both ends must be on this loop, and no work may run in a thread.
"""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any

SPEED = 100
"""Waiting is this much faster than in real time. It is not skipped, because the kernel may still be delivering bytes."""


class _Selector(selectors.DefaultSelector):
    now_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        ready = super().select(timeout and timeout / SPEED)
        if timeout and not ready:
            self.now_s += timeout
        return ready


class Loop(asyncio.SelectorEventLoop):
    has_used_threads = False

    def __init__(self) -> None:
        self._clock = _Selector()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now_s

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> Any:
        self.has_used_threads = True
        return super().call_soon_threadsafe(*arguments, **options)


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`."""
    loop = Loop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        result = runner.run(main)
        assert not loop.has_used_threads, "the clock does not wait for threads"
    return result
