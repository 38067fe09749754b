"""Computes a hash of everything that happens in a simulation. Two runs are identical if their hashes are equal.

An event is (time, code, payload). Events are hashed in chunks, because it would take too much memory to
keep all events of a long run.
"""

from collections.abc import Callable
from hashlib import sha256

import msgspec

from sunder.history.capture import Capture

CHUNK_EVENTS = 1024

_encode = msgspec.msgpack.Encoder().encode


class Trace:
    __slots__ = ("_codes", "_pending", "_state", "add", "capture", "hash")

    def __init__(self, capture: Capture | None = None) -> None:
        self.capture = capture
        """Keeps messages and disk events for the report. It is no part of the hash."""
        self._pending: list[int | bytes] = []
        self.add: Callable[[tuple[int, int, bytes]], None] = self._pending.extend
        """Adds the event (time_ns, code, payload). This is `list.extend`, because a method of this class would be
        slower."""
        self._state = b""
        self._codes: dict[str, int] = {}
        self.hash = ""
        """The hash of the whole trace, as 32 hex digits. Known after `seal`."""

    def code(self, what: str) -> int:
        """Returns the number for a kind of event, such as `frame n1>n2`."""
        code = self._codes.get(what)
        if code is None:
            code = self._codes[what] = len(self._codes)
            self.add((0, -1, what.encode()))
        return code

    def flush(self) -> None:
        """Hashes all complete chunks, which frees memory."""
        size = CHUNK_EVENTS * 3
        if len(self._pending) < size:
            return
        done = 0
        while len(self._pending) - done >= size:
            self._chunk(self._pending[done : done + size])
            done += size
        del self._pending[:done]

    def seal(self) -> None:
        """Computes the final hash. Events that are added later do not change it."""
        self.flush()
        self._chunk(self._pending)
        self.hash = self._state.hex()

    def _chunk(self, events: list[int | bytes]) -> None:
        self._state = sha256(self._state + _encode(events)).digest()[:16]
