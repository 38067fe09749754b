"""The controller's event loop. Sets of its tasks and futures have the same order in each run.

Python orders such sets by address, and addresses depend even on the length of an environment variable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from itertools import count
from typing import Any

from sunder.harness.worlds.nodes import names

_numbers = count()


class _Numbered:
    _number: int | None = None

    def __hash__(self) -> int:
        if self._number is None:
            self._number = next(_numbers)
        return self._number


class _Future(_Numbered, asyncio.Future[Any]):
    pass


class _Task(_Numbered, asyncio.Task[Any]):
    pass


def _create_task(
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **options: Any
) -> _Task:
    return _Task(coroutine, loop=loop, **options)


class Loop(names.Loop):
    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(_create_task)  # pyright: ignore[reportArgumentType]  no generator becomes a task

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(loop=self)
