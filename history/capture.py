"""The capture of a run: what its nodes have sent, logged, written, synced and destroyed, on one clock.

Only a world with simulated time has one. Such a world handles these bytes anyway, so it keeps them in every run.
Usually, only a red run saves them.
"""

import gzip
import re
import zlib
from collections import deque
from collections.abc import Callable, Reversible, Sequence
from itertools import islice
from pathlib import Path
from posixpath import basename
from typing import Annotated, Literal

import msgspec

from sunder.history import blocks, limits, versions
from sunder.history.history import Malformed

BYTES_MAX = 64 << 20
"""A longer capture loses its oldest events."""
EVENT_BYTES = 150
"""The memory that an event needs beside its content."""
WRITE_BYTES_MAX = 256 << 10
"""Only this much of each write to a file is kept."""
RECENT_EVENTS = 100
_LONG_ARRAY = 0xDD
"""In MessagePack, the length of an array follows this byte."""

Time = Annotated[int, msgspec.Meta(ge=-(1 << 60), le=1 << 60)]
Size = Annotated[int, msgspec.Meta(ge=0)]
Endpoint = tuple[str, Annotated[int, msgspec.Meta(ge=0, le=65_535)]]


MessageKind = Literal["tcp", "udp", "FIN", "RST"]
FileKind = Literal["open", "write", "sync", "truncate", "unlink", "rename", "exchange", "link", "loss"]
"""What happens to the file `target`. An `open` is the first one of a process. In a `rename`, an `exchange` of two
names and a hard `link`, `content` is the other path. A `sync` without a size covers its whole file, and without a target all.
A `loss` is the work of a fault: like a write, it replaces some bytes, and those that `content` lacks are gone."""
WordedKind = Literal["start", "exit", "disk", "stall", "hold", "note"]
"""The world words these events itself, as in `etcd starts`. A `disk` event says what a fault has done to the disk."""


class Event(msgspec.Struct, array_like=True, gc=False):
    """Something that a node, its disk or a client did."""

    at_ns: Time
    kind: Literal[MessageKind, FileKind, WordedKind, "log", "step"]
    """Only the built-in store has steps (store/steps.py)."""
    node: str
    target: str = ""
    """The receiver of a message, or the path of a file."""
    content: bytes = b""
    done_ns: Time | None = None
    """When the message arrived, the sync or the change of a name succeeded, or the hold ended. None if that never happened."""
    route: tuple[Endpoint, Endpoint] | None = None
    """The addresses and ports of the sender and the receiver, if the world has any."""
    offset: Size = 0
    size: Size = 0
    """The bytes of the file that the event concerns. A truncation, an unlink and a rename reach to the file's end."""

    @property
    def is_message(self) -> bool:
        return self.kind in ("tcp", "udp", "FIN", "RST")


class Capture:
    """Collects the latest events of a run. The world may set `done_ns` of an event later."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self.events = deque[Event]()
        self._room = bytes_max
        self.watch: Callable[[Event], None] | None = None
        """Gets each new event, inside the code that adds it."""

    def add(self, event: Event) -> Event:
        if self.watch:
            self.watch(event)
        self.events.append(event)
        self._room -= EVENT_BYTES + len(event.content)
        while self._room < 0:
            self._room += EVENT_BYTES + len(self.events.popleft().content)
        return event

    def note(self, at_ns: int, node: str, text: str, kind: WordedKind = "note", file: str = "") -> None:
        self.add(Event(at_ns, kind, node, file, text.encode(errors="replace")))

    def encode(self) -> bytes:
        return msgspec.msgpack.encode([*self.events])


class Awaited(msgspec.Struct):
    """An event of a saved run, for which a replay waits. Several events of one instant may be equal, so it counts them."""

    event: Event
    earlier: int
    """How many events of its instant come before it in the same stream. Negative once it has happened."""
    offset: int = 0
    """If several writes make the event, the replay waits for the one with this byte of its content."""

    @classmethod
    def at(cls, events: Sequence[Event], place: int, offset: int) -> Awaited:
        event, stream = events[place], _name_stream(events[place])
        earlier = (each for each in events[:place] if each.at_ns == event.at_ns)
        return cls(event, sum(_name_stream(each) == stream for each in earlier), offset)

    def notice(self, event: Event, zero_ns: int) -> bool:
        """Counts an event of the replay, whose history begins at `zero_ns`. Returns whether it is the awaited one."""
        if event.at_ns - zero_ns != self.event.at_ns or _name_stream(event) != _name_stream(self.event):
            return False
        self.earlier -= 1
        return self.earlier == -1 and event.content == self.event.content


def _name_stream(event: Event) -> tuple[object, ...]:
    return event.node, event.kind, event.target, event.route


def hash_recent(events: Reversible[Event], node: str, before_ns: int, zero_ns: int = 0) -> int:
    """Returns a hash of what a node has last done before a time of the history. Logs do not count, as they change no run."""
    own = (each for each in reversed(events) if each.node == node and each.kind != "log")
    earlier = (each for each in own if each.at_ns - zero_ns < before_ns)
    facts = [
        (each.at_ns - zero_ns, each.kind, each.target, each.content)
        for each in islice(earlier, RECENT_EVENTS)
    ]
    return zlib.crc32(msgspec.msgpack.encode(facts))


def pack(encoded: bytes, zero_ns: int) -> bytes:
    """Returns a capture as one value. `zero_ns` is the time of the events at which the history begins."""
    return msgspec.msgpack.encode((zero_ns, msgspec.Raw(encoded)))


def compress(packed: bytes) -> bytes:
    """Returns the file for the result of `pack`. Its version is a gzip comment."""
    return gzip.compress(packed, 1, mtime=0) + blocks.make_comment(b"%d" % versions.CAPTURE.version)


def read_version(file: Path) -> int | None:
    """Returns the version that a file states. None if it states none, or cannot be read."""
    try:
        with limits.regular(file, follow_links=False) as opened:
            return int(blocks.read_comment(opened))
    except OSError, ValueError:
        return None


def read(file: Path) -> list[Event]:
    """Returns the events with the times of the history, in order.

    Returns none if the file is missing or damaged. Raises Malformed if it is from a newer release.
    """
    versions.CAPTURE.check(read_version(file), Malformed, file)
    try:
        return unpack(limits.unpack_body(limits.read_stored_file(file, 2 * BYTES_MAX), 2 * BYTES_MAX))
    except OSError, ValueError, Malformed:
        return []


def unpack(content: bytes) -> list[Event]:
    """Returns the events in the result of `pack`, as `read` does for a file."""
    try:
        zero_ns, encoded = msgspec.msgpack.decode(content, type=tuple[Time, msgspec.Raw])
        head = memoryview(encoded)[:5]
        if head[0] == _LONG_ARRAY and int.from_bytes(head[1:]) > BYTES_MAX // EVENT_BYTES:
            return []  # no run keeps so many events, and they could fill the memory
        events = msgspec.msgpack.decode(encoded, type=list[Event])
        is_version_1 = _VERSION_1.match(memoryview(encoded)[:6]) is not None
    except ValueError, msgspec.MsgspecError, RecursionError:
        return []
    for each in events:
        each.at_ns -= zero_ns
        each.done_ns = None if each.done_ns is None else each.done_ns - zero_ns
    events.sort(key=lambda each: each.at_ns)
    return _migrate(events) if is_version_1 else events


# Version 1


class PartialCapture(list[Event]):
    """The events of a capture of version 1, which has only messages, log lines, writes, syncs and notes.

    It lacks the offsets of writes, all that destroys or renames data, and the steps of the built-in store. So it cannot
    tell what a node still had on its disk, nor whether a replay does the same as the run.
    """


_VERSION_1 = re.compile(rb"(?:[\x91-\x9f]|\xdc..|\xdd....)\x97", re.DOTALL)
"""Matches the beginning of an array of events with seven fields. Early files of version 2 state no version either."""
_FAILED_SYNC = re.compile(r"the disk fails an fsync of (.+): a power loss .*")


def _migrate(capture: Sequence[Event]) -> PartialCapture:
    """Gives starts, exits and the work of disk faults their own kinds. They were notes. A failed sync also gets its path."""
    paths: dict[tuple[str, str], str] = {}
    for event in capture:
        text = event.content.decode(errors="replace") if event.kind == "note" else ""
        if event.kind == "write":
            paths[event.node, basename(event.target)] = event.target
        elif text.startswith("the process "):
            event.kind = "start" if text.endswith(" starts") else "exit"
        elif text.startswith("the disk "):
            event.kind = "disk"
            if file := _FAILED_SYNC.fullmatch(text):
                event.target = paths.get((event.node, file[1]), "")
    return PartialCapture(capture)
