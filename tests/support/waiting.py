"""Lets tests wait for something that happens in another process, thread or task."""

import asyncio
import time
from collections.abc import Callable


def wait_for[T](condition: Callable[[], T], seconds: float = 600.0) -> T:
    """Calls the function until its result is true, and returns this result. Fails after the given time."""
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < deadline, "nothing happened for a long time"
        time.sleep(0.02)
    return found


async def until[T](condition: Callable[[], T], seconds: float = 600.0) -> T:
    """Like `wait_for`, but lets other tasks run."""
    async with asyncio.timeout(seconds):
        while not (found := condition()):
            await asyncio.sleep(0.005)
    return found
