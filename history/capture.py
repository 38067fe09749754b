"""The capture of a run: what its nodes have sent, logged, written and synced, on one clock.

Only a world with simulated time has one. Such a world handles these bytes anyway, so it keeps them in every run.
Usually, only a red run saves them.
"""

from collections import deque
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from sunder.history import limits
from sunder.history.history import Malformed

BYTES_MAX = 64 << 20
"""A longer capture loses its oldest events."""
EVENT_BYTES = 150
"""The memory that an event needs beside its content."""
WRITE_BYTES_MAX = 8_192
"""Only this much of each write to a file is kept."""
_LONG_ARRAY = 0xDD
"""In MessagePack, the length of an array follows this byte."""

Time = Annotated[int, msgspec.Meta(ge=-(1 << 60), le=1 << 60)]
Endpoint = tuple[str, Annotated[int, msgspec.Meta(ge=0, le=65_535)]]


class Event(msgspec.Struct, array_like=True, gc=False):
    """Something that a node or a client did. The world words a `stall`, a `hold` or a `note` itself, as in `etcd starts`."""

    at_ns: Time
    kind: Literal["tcp", "udp", "FIN", "RST", "log", "write", "sync", "stall", "hold", "note"]
    node: str
    target: str = ""
    """The receiver of a message, or the path of a file."""
    content: bytes = b""
    done_ns: Time | None = None
    """When the message arrived, the sync succeeded, or the hold ended. None if that never happened."""
    route: tuple[Endpoint, Endpoint] | None = None
    """The addresses and ports of the sender and the receiver, if the world has any."""

    @property
    def is_message(self) -> bool:
        return self.kind in ("tcp", "udp", "FIN", "RST")


class Capture:
    """Collects the latest events of a run. The world may set `done_ns` of an event later."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self.events = deque[Event]()
        self._room = bytes_max

    def add(self, event: Event) -> Event:
        self.events.append(event)
        self._room -= EVENT_BYTES + len(event.content)
        while self._room < 0:
            self._room += EVENT_BYTES + len(self.events.popleft().content)
        return event

    def note(self, at_ns: int, node: str, text: str) -> None:
        self.add(Event(at_ns, "note", node, content=text.encode(errors="replace")))

    def encode(self) -> bytes:
        return msgspec.msgpack.encode([*self.events])


def pack(encoded: bytes, zero_ns: int) -> bytes:
    """Returns the content of a capture's file. `zero_ns` is the time of the events at which the history begins."""
    return msgspec.msgpack.encode((zero_ns, msgspec.Raw(encoded)))


def read(file: Path) -> list[Event]:
    """Returns the events with the times of the history, in order. Returns none if the file is missing or damaged."""
    try:
        return unpack(limits.unpack_body(limits.read_stored_file(file, 2 * BYTES_MAX), 2 * BYTES_MAX))
    except (OSError, ValueError, Malformed):
        return []


def unpack(content: bytes) -> list[Event]:
    """Does the same as `read` for the result of `pack`."""
    try:
        zero_ns, encoded = msgspec.msgpack.decode(content, type=tuple[Time, msgspec.Raw])
        head = memoryview(encoded)[:5]
        if head[0] == _LONG_ARRAY and int.from_bytes(head[1:]) > BYTES_MAX // EVENT_BYTES:
            return []  # no run keeps so many events, and they could fill the memory
        events = msgspec.msgpack.decode(encoded, type=list[Event])
    except (ValueError, msgspec.MsgspecError, RecursionError):
        return []
    for each in events:
        each.at_ns -= zero_ns
        each.done_ns = None if each.done_ns is None else each.done_ns - zero_ns
    return sorted(events, key=lambda each: each.at_ns)
