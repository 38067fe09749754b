"""Keeps the streams of clients open for a whole run, and resumes them after they break.

A client gets a new connection after each write without an answer. Its streams must outlast that, so they have a
connection of their own, and belong to the worker instead of its current process.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Protocol

from sunder.history.errors import QUIET_STREAM
from sunder.workloads.connection import Definite, Delivery, Position


class Source(Protocol):
    """The connection from which a worker's streams are read. `DriverConnection` implements it."""

    async def read_stream(self, key: str, position: int, delivery: Delivery) -> list[Any]: ...

    def close(self) -> None: ...


@dataclass
class _Stream:
    """The changes of one key from some position on. It keeps its number when it resumes on a new connection."""

    number: int
    position: int
    """The stream has delivered all changes up to this position."""
    waiting: list[Any] = field(default_factory=list[Any])
    """What the client has yielded, but no operation has returned yet."""


class Streams:
    """The streams of all workers of a run."""

    def __init__(self) -> None:
        self.highest = 0
        """The highest position that any stream has reported."""
        self.numbers = count(1)
        self._watchers: dict[tuple[int, str], Watcher] = {}

    def get_watcher(self, worker: int, node: str, connect: Callable[[], Source]) -> Watcher:
        if (worker, node) not in self._watchers:
            self._watchers[worker, node] = Watcher(self, connect())
        return self._watchers[worker, node]

    def close(self) -> None:
        """Ends all streams, and forgets their positions. Later watches begin anew."""
        self.highest = 0
        for watcher in self._watchers.values():
            watcher.close()


class Watcher:
    """The streams of one worker: at most one for each key."""

    def __init__(self, shared: Streams, connection: Source) -> None:
        self._shared = shared
        self._connection = connection
        self._streams: dict[str, _Stream] = {}
        self._turn = asyncio.Lock()

    def find_position(self, key: str, offset: int | None) -> int:
        """Returns the position that the key's stream has reached, or the one at this distance from the present."""
        if offset is not None:
            return max(0, self._shared.highest + offset)
        return self._streams[key].position if key in self._streams else 0

    async def take_changes(self, key: str, position: int) -> Delivery:
        """Returns what the key's stream has delivered since the last call. If it is at another position, starts a new one.

        Raises Definite if it has delivered nothing, because this does not show that the node serves clients.
        """
        async with self._turn:
            stream = self._streams.get(key)
            if stream is None or stream.position != position:
                stream = self._streams[key] = _Stream(next(self._shared.numbers), position)
            delivery = Delivery(stream=stream.number)
            if not stream.waiting:
                stream.waiting = await self._connection.read_stream(key, position, delivery)
            if self._streams.get(key) is not stream:
                raise Definite("sunder has closed the stream", error_class="disconnected")
            _move_changes(stream.waiting, delivery)
            reported = [delivery.until, delivery.compacted, *(at for at, _ in delivery.changes)]
            if not any(reported):
                raise Definite(QUIET_STREAM, error_class="quiet")
            stream.position = max(position, *reported)
            self._shared.highest = max(self._shared.highest, *reported)
            return delivery

    def close(self) -> None:
        self._streams.clear()
        self._connection.close()


def _move_changes(waiting: list[Any], delivery: Delivery) -> None:
    """Moves changes and progress notifications into the delivery.

    Stops at a change whose position an earlier notification has already covered. That order is only visible in the
    history if the change is returned by a separate operation.
    """
    taken = 0
    for each in waiting:
        if isinstance(each, Position):
            delivery.until = max(delivery.until, int(each))
        elif delivery.until and each[0] <= delivery.until:
            break
        else:
            delivery.changes.append(each)
        taken += 1
    del waiting[:taken]
