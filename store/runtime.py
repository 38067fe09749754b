"""The interface between a node and the outside world: clocks, network, disk, random numbers and tasks.

It has two implementations: `store/server/` (asyncio, sockets, a data directory) and `harness/worlds/simulator/` (a
deterministic simulator). Node code reaches the outside world only through this interface. A lint rule keeps node code
from importing asyncio, time, random or threading.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol

from .changes import RecentSteps
from .invariants import Invariant
from .steps import Step


class DiskError(Exception):
    """A disk operation failed: the disk is full or unreadable, or an fsync failed. After a failed fsync,
    unsynced data may be lost."""


class BadMessage(Exception):
    """A peer sent an invalid message. Only this message is refused."""


class Timer(Protocol):
    def cancel(self) -> None: ...


class Future(Protocol):
    """The part of asyncio's Future that node code uses. It can be awaited several times."""

    def done(self) -> bool: ...
    def result(self) -> Any: ...
    def exception(self) -> BaseException | None: ...
    def add_done_callback(self, fn: Callable[[Any], object], /) -> None:
        """Calls `fn(future)` soon after the future is done, never immediately. This is much cheaper than a
        task."""
        ...

    def set_result(self, result: Any, /) -> None: ...
    def set_exception(self, exception: BaseException, /) -> None: ...
    def __await__(self) -> Any: ...


class Clock(Protocol):
    @property
    def boot(self) -> str:
        """An id that changes when the machine reboots, or "" if unknown.

        `mono_ns` values can be compared only within one boot.
        """
        ...

    def mono_ns(self) -> int:
        """Monotonic clock in nanoseconds, with an arbitrary start."""
        ...

    def wall_ns(self) -> int:
        """Wall clock in nanoseconds since 1970. It may jump, drift and run backwards."""
        ...


class Network(Protocol):
    def send(self, dst: str, frame: bytes) -> None:
        """Queues one frame for the node `dst`, which may be this node itself. Returns immediately and never raises.

        Frames may be lost, but never arrive twice. Frames of the same connection arrive in order.
        """
        ...

    def meet(self, node: str, address: str) -> None:
        """Adds a node or changes its address. A changed address closes the old connection."""
        ...

    def forget(self, node: str) -> None:
        """Removes a node that was added with `meet`."""
        ...

    def on_message(self, handler: Callable[[str, bytes], None]) -> None:
        """Sets the function that receives all messages: `handler(source node, frame)`."""
        ...


class Disk(Protocol):
    """A flat directory of files. All methods raise DiskError if they fail.

    `append` writes to the page cache; only `fsync` makes the data durable. If the process is killed, the page cache
    survives. After a power loss, each unsynced write may be missing, complete or cut off at a multiple of 512 bytes.
    A new, renamed or deleted file name is durable only after `fsync_dir`.
    """

    def names(self) -> list[str]: ...
    def size(self, name: str) -> int: ...
    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes: ...
    def append(self, name: str, content: bytes) -> None:
        """Appends to a file. Creates the file if it does not exist."""
        ...

    def truncate(self, name: str, size: int) -> None: ...
    def rename(self, old: str, new: str) -> None: ...
    def unlink(self, name: str) -> None: ...
    def fsync(self, name: str) -> Awaitable[None]: ...
    def fsync_dir(self) -> Awaitable[None]: ...


class Runtime(Protocol):
    """The outside world as one node process sees it. A crash ends all tasks of the process."""

    @property
    def node(self) -> str: ...
    @property
    def clock(self) -> Clock: ...
    @property
    def net(self) -> Network: ...
    @property
    def disk(self) -> Disk: ...

    def draw(self, what: str, *identity: object) -> int:
        """Returns 64 random bits. In the simulator, they depend only on the seed, the node and the arguments."""
        ...

    def future(self) -> Future: ...

    def call_later(self, delay_ns: int, callback: Callable[..., None], *args: Any) -> Timer: ...

    def sleep(self, delay_ns: int) -> Awaitable[None]: ...

    def spawn(self, coroutine: Coroutine[Any, Any, None], *, name: str) -> None:
        """Runs a coroutine as a background task. An exception in it is a bug and is logged with its traceback."""
        ...

    def log(self, text: str) -> None:
        """Writes one line to the node's log."""
        ...

    def check_invariant(self, invariant: Invariant) -> None:
        """Reports an invariant that must hold at this moment. The simulator checks it. Real nodes ignore it."""
        ...

    def note(self, step: Step) -> None:
        """Reports a step in the life of a key, for the report of a failed run."""
        ...

    @property
    def steps(self) -> RecentSteps | None:
        """The latest of these steps. None if they go into a capture instead."""
        ...

    def halt(self, reason: str) -> None:
        """Terminates the process immediately, like a crash."""
        ...
