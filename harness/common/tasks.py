"""Runs coroutines side by side, and says what a long wait is for."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable
from typing import Any, Protocol

WARN_S = 30.0

LOGGER = logging.getLogger(__name__)


class Named(Protocol):
    name: str


async def from_each[N: Named, T](
    nodes: Iterable[N], ask: Callable[[N], Coroutine[Any, Any, T]]
) -> dict[str, T]:
    """Asks all nodes concurrently. Returns their answers by the names of the nodes."""
    asked = {node.name: ask(node) for node in nodes}
    return dict(zip(asked, await concurrently(asked.values()), strict=True))


async def concurrently[T](coroutines: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Runs all coroutines concurrently and returns their results. If one fails, cancels the others and raises the error."""
    tasks = [asyncio.ensure_future(each) for each in coroutines]
    try:
        return await asyncio.gather(*tasks)
    except BaseException:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        raise


async def wait_at_most(sleep: Awaitable[None], *futures: asyncio.Future[Any]) -> None:
    """Waits until all futures are done, or until `sleep` ends. Does not cancel them."""
    alarm = asyncio.ensure_future(sleep)
    try:
        for each in futures:
            await asyncio.wait([each, alarm], return_when=asyncio.FIRST_COMPLETED)
    finally:
        alarm.cancel()


@contextlib.contextmanager
def explain_delay(name: str, reason: Callable[[], str]) -> Generator[None]:
    """Logs a warning that says why `name` is not ready, if the `with` block takes longer than WARN_S."""

    def warn() -> None:
        LOGGER.warning("%s is still not ready after %g s: %s", name, WARN_S, reason() or "no answer")

    timer = asyncio.get_running_loop().call_later(WARN_S, warn)
    try:
        yield
    finally:
        timer.cancel()
