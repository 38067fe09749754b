"""Reads a journal from front to back without keeping its events, also while the run still writes it."""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

from sunder.history.blocks import GZIP, Blocks
from sunder.history.history import Malformed
from sunder.history.journal import HEADER_BYTES_MAX, decode_events, decode_header, describe_cut, is_event
from sunder.history.limits import STORED_BYTES_MAX, regular, unreadable
from sunder.history.op import NEMESIS, PROBE, Header, Op


class _Cursor:
    """A position in a journal."""

    def __init__(self, path: Path, position: int = 0, index: int = 0) -> None:
        try:
            self._file = regular(path)
        except (OSError, ValueError) as problem:
            raise unreadable(problem) from None
        is_compressed = self._file.read(len(GZIP)) == GZIP
        self._file.seek(position)
        self.blocks = Blocks(self._file, is_compressed=is_compressed)
        self.is_plain = not is_compressed
        self.index = index
        """The index of the next event."""
        self.rest: bytes = b""
        """Text that was read, but not decoded."""

    def take_header(self) -> Header:
        while b"\n" not in self.rest and len(self.rest) <= HEADER_BYTES_MAX and (text := self.blocks.read()):
            self.rest += text
        first, _, self.rest = self.rest.partition(b"\n")
        return decode_header(first)

    def read(self) -> list[Op]:
        """Returns the next events, or none at the current end of the file."""
        while not (end := self.rest.rfind(b"\n") + 1):
            if len(self.rest) > STORED_BYTES_MAX:
                raise Malformed(f"line {self.index + 2} is too long for an event; use an intact copy")
            if not (text := self.blocks.read()):
                return []
            self.rest += text
        lines, self.rest = self.rest[:end], self.rest[end:]
        events = decode_events(lines, self.index)
        self.index += len(events)
        return events

    def close(self) -> None:
        self._file.close()


class JournalStream:
    """A journal in a plain or gzip file. Call `close` at the end. All methods raise Malformed if the file is damaged."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._cursor = _Cursor(path)
        try:
            self.header = self._cursor.take_header()
        except Malformed:
            self.close()
            raise
        self._positions, self._indexes = array("q", [0]), array("q", [0])
        """Where reading can begin again: positions in the file, each with the index of its first event."""

    def __len__(self) -> int:
        """The number of events that were read so far."""
        return self._cursor.index

    def read(self) -> list[Op]:
        """Returns the next events, or none at the current end of the file."""
        cursor = self._cursor
        events, border = cursor.read(), cursor.blocks.border
        if events and border is not None and (cursor.is_plain or not cursor.rest):
            self._positions.append(border - len(cursor.rest))
            self._indexes.append(cursor.index)
        return events

    def read_unfinished_line(self) -> list[Op]:
        """Returns the last event if only its line break is missing. Call this when the file no longer grows."""
        cursor = self._cursor
        if not is_event(cursor.rest):
            return []
        cursor.rest += b"\n"
        return cursor.read()

    @property
    def torn(self) -> str:
        """Says what is missing at the end of the file, as `History.torn` does."""
        cursor = self._cursor
        is_torn = cursor.rest or cursor.blocks.border is None
        return describe_cut(cursor.index, len(cursor.rest)) if is_torn else ""

    def read_again(self, first: int, last: int) -> Iterator[Op]:
        """Yields the events from the index `first` to the index `last`. They must have been read before."""
        at = bisect_right(self._indexes, first) - 1
        with closing(_Cursor(self._path, self._positions[at], self._indexes[at])) as cursor:
            if not at:
                cursor.take_header()
            while cursor.index <= last and (events := cursor.read()):
                begin = events[0].index
                yield from events[max(0, first - begin) : last + 1 - begin]
            if cursor.index <= last and is_event(cursor.rest):
                yield from decode_events(cursor.rest, cursor.index)

    def close(self) -> None:
        self._cursor.close()


def has_operations(path: Path) -> bool:
    """Whether a client has begun an operation in this journal. One that is damaged after its header may have some."""
    try:
        stream = JournalStream(path)
    except Malformed, OSError:
        return False
    with closing(stream), suppress(Malformed):
        while events := stream.read():
            if any(each.process not in (NEMESIS, PROBE) for each in events):
                return True
        return False
    return True


def find_windowed_header(path: Path) -> Header | None:
    """Returns the header if a file is the journal of a run in windows, and otherwise None."""
    try:
        stream = JournalStream(path)
    except Malformed:
        return None
    stream.close()
    return stream.header if stream.header.windows else None
