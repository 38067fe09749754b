"""Futures and tasks for node code. They replace those of asyncio, and are three times as fast.

Unlike in asyncio, tasks cannot be cancelled. As in asyncio, `set_result` does not run the waiting tasks itself, but
adds them to the loop's queue.
"""

from asyncio import InvalidStateError
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from typing import Any

import msgspec

Entry = tuple[Callable[..., object], tuple[Any, ...]]
"""A callback with its arguments, in the format of the loop's queue."""


class Future(msgspec.Struct, eq=False):
    """Implements store.runtime.Future. It may be awaited more than once."""

    ready: deque[tuple[Any, Any]]
    """The loop's queue."""
    failed: Callable[[BaseException], None]
    """A function that is called with each exception that a callback raised."""
    state: bool = False
    value: Any = None
    error: BaseException | None = None
    waiter: Entry | None = None
    """The first task that waits for this future. Usually, it is the only one. `more` has the other tasks."""
    more: list[Entry] | None = None

    def done(self) -> bool:
        return self.state

    def result(self) -> Any:
        if not self.state:
            raise InvalidStateError("the result is not set")
        if self.error is not None:
            raise self.error
        return self.value

    def exception(self) -> BaseException | None:
        if not self.state:
            raise InvalidStateError("the result is not set")
        return self.error

    def set_result(self, result: Any = None, /) -> None:
        if self.state:
            raise InvalidStateError("the result is set already")
        self.state = True
        self.value = result
        if self.waiter is not None:
            self.ready.append(self.waiter)
            # Break reference cycles here, because no garbage is collected during a run.
            self.waiter = None
            if self.more is not None:
                self.ready.extend(self.more)
                self.more = None

    def set_exception(self, exception: BaseException, /) -> None:
        self.set_result()
        self.error = exception

    def add_done_callback(self, fn: Callable[[Any], object], /) -> None:
        if self.state:
            self.ready.append((fn, (self,)))
        else:
            self.wake((fn, (self,)))

    def wake(self, waiter: Entry) -> None:
        """Calls the waiter as soon as the result is set. Do not use this if the result is already set."""
        if self.waiter is None:
            self.waiter = waiter
        elif self.more is None:
            self.more = [waiter]
        else:
            self.more.append(waiter)

    def __await__(self) -> Generator[Future, None, Any]:
        if not self.state:
            yield self
        if self.error is not None:
            raise self.error
        return self.value


class Tasks:
    """The tasks of one node process. They never continue after the process has died."""

    __slots__ = ("failed", "living", "ready")

    def __init__(self, ready: deque[tuple[Any, Any]], failed: Callable[[str, BaseException], None]) -> None:
        self.ready = ready
        self.failed = failed
        """A function that is called when a task fails. It gets the task's name (for example `task http`) and the
        exception.
        """
        self.living: dict[_Task, None] = {}
        """The tasks that have not ended, as an ordered set."""

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str) -> None:
        task = _Task(self, coroutine, coroutine.send, name)
        self.living[task] = None
        self.ready.append((task.step, ()))

    def close(self) -> None:
        """Closes all coroutines. Ignores exceptions from their `finally` blocks."""
        for task in self.living:
            task.close()
        self.living.clear()


class _Task(msgspec.Struct, eq=False):
    tasks: Tasks
    coroutine: Coroutine[Any, Any, None]
    send: Callable[[None], Any]
    name: str

    def step(self) -> None:
        try:
            awaited = self.send(None)
        except StopIteration:
            del self.tasks.living[self]
        except MemoryError, KeyboardInterrupt, SystemExit:
            raise
        except BaseException as problem:
            del self.tasks.living[self]
            self.tasks.failed(f"task {self.name}", problem)
        else:
            if type(awaited) is not Future:
                self._awaited_foreign(awaited)
            elif awaited.waiter is None:
                awaited.waiter = (self.step, ())
            else:
                awaited.wake((self.step, ()))

    def _awaited_foreign(self, awaited: object) -> None:
        del self.tasks.living[self]
        self.close()
        problem = TypeError(f"node code awaited {awaited!r}, which did not come from its Runtime")
        self.tasks.failed(f"task {self.name}", problem)

    def close(self) -> None:
        for _ in range(100):
            try:
                self.coroutine.close()
            except RuntimeError:
                # A `finally` block awaited something, which is impossible now. Close the coroutine again.
                continue
            except BaseException:
                return
            return
