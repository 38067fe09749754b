"""Helpers for waiting: callbacks for futures, sleeps that another task can end, and randomly varied intervals."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from .runtime import Future, Runtime


def when(durable: Future | None, action: Callable[..., object], *args: Any) -> None:
    """Calls `action(*args)` once the future is set, or immediately if there is no future."""
    if durable is None:
        action(*args)
    else:
        durable.add_done_callback(lambda _: action(*args))


def start_task(runtime: Runtime, function: Callable[..., Awaitable[Any]], *args: Any, name: str) -> Future:
    """Runs `function(*args)` as a task. Returns a future that gets its result.

    The task makes the call, so a node that dies before the task begins leaves no coroutine behind.
    """
    future = runtime.future()

    async def run() -> None:
        future.set_result(await function(*args))

    runtime.spawn(run(), name=name)
    return future


class Sleeper:
    """Lets one task sleep until its time has passed or another task wakes it."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._future: Future | None = None

    async def sleep(self, duration_ns: int) -> bool:
        """Sleeps until `duration_ns` has passed or `wake` is called. Returns False if `wake` ended the sleep."""
        future = self._future = self._runtime.future()
        timer = self._runtime.call_later(duration_ns, _wake, future, True)
        timed_out: bool = await future
        timer.cancel()
        return timed_out

    def wake(self) -> None:
        """Ends the sleep. Does nothing if no task is sleeping."""
        if self._future is not None:
            _wake(self._future, False)


def _wake(future: Future, timed_out: bool) -> None:
    if not future.done():
        future.set_result(timed_out)


def vary_interval(interval_ns: int, random: int) -> int:
    """Returns the interval, randomly shortened or lengthened by up to an eighth, so that the nodes do not all work at
    the same moment."""
    return interval_ns - interval_ns // 8 + random % (interval_ns // 4 + 1)
