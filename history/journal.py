"""Writes and reads the journal: the file that contains the history of a run, with one line of JSON for each event."""

from __future__ import annotations

import os
from array import array
from collections.abc import Callable, Iterator, Sequence
from mmap import PROT_READ, mmap
from pathlib import Path
from typing import BinaryIO

import msgspec

from sunder.history import compiled
from sunder.history.history import History, Malformed, match_events
from sunder.history.limits import (
    COMPRESSED,
    describe_other_version,
    printable,
    read_limited,
    regular,
    unpack_body,
    unreadable,
)
from sunder.history.op import BOM, FORMAT, NEMESIS, PROBE, VERSION, Header, Op
from sunder.history.stored import CHUNK_LINES, Lines, Stored, check_length, without_gc

HEADER_BYTES_MAX = 16 * 1024 * 1024
"""The maximum length of the first line of a history. If it is longer, the file is rejected."""

MAPPED_BYTES_MIN = 1024 * 1024
"""Files larger than this are memory-mapped."""


class MemoryJournal:
    """Keeps the journal in memory."""

    def __init__(self, header: Header) -> None:
        self._encode = msgspec.json.Encoder().encode_lines
        self._kept: bytearray = bytearray()
        self._write(self._encode([header]))

    def append(self, op: Op) -> None:
        self.extend([op])

    def extend(self, ops: Sequence[Op]) -> None:
        self._write(self._encode(ops))

    def close(self) -> None:
        """Does nothing, because the journal is in memory."""

    def bytes(self) -> bytes:
        """Returns the whole journal."""
        return bytes(self._kept)

    def _write(self, lines: bytes) -> None:
        self._kept += lines


class Journal(MemoryJournal):
    """Appends events to a new file. Each event is written immediately, so it survives if the harness is killed. The
    file is not synced, so its end may be lost in a power failure. Raises FileExistsError instead of overwriting a
    file.

    If the disk is full, the remaining events stay in memory, so that the run can still be judged.
    """

    def __init__(self, path: str | Path, header: Header) -> None:
        self.path = Path(path)
        self._fd = os.open(
            self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o644
        )
        super().__init__(header)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def bytes(self) -> bytes:
        return self.path.read_bytes() + self._kept

    def _write(self, lines: bytes) -> None:
        # If the disk is almost full, `os.write` may write only a part of the data. In this case, the next attempt
        # raises the error.
        while lines and not self._kept:
            try:
                lines = lines[os.write(self._fd, lines) :]
            except OSError:
                break
        self._kept += lines


class _Kind(msgspec.Struct):
    """The first two fields of a header. In files that sunder did not write, they are None."""

    format: str | None = None
    version: int | None = None


_KIND = msgspec.json.Decoder(_Kind)
_HEADER = msgspec.json.Decoder(Header)
_OP = msgspec.json.Decoder(Op)

Progress = Callable[[float], None]
"""A function that receives the progress of reading a large journal, as a number from 0 to 1."""


def read_journal(source: str | Path | bytes, progress: Progress = lambda share: None) -> History:
    """Reads a history from a file, or from a file's content. Raises Malformed if it is not a valid history.

    An incomplete last line is dropped and described in `History.torn`. The events of a large journal stay in the file
    and are decoded when needed (`history.stored`).
    """
    name = "the given bytes" if isinstance(source, bytes) else printable(str(source))
    try:
        header, begin, text = _open_journal(source)
        return _history(header, text, begin, progress)
    except Malformed as problem:
        raise Malformed(f"{name}: {problem}") from None


def _open_journal(source: str | Path | bytes) -> tuple[Header, int, bytes | mmap]:
    """Returns the journal's header, the position after the header, and the whole journal."""
    if isinstance(source, bytes):
        source = unpack_body(source)
        first = source[: source.find(b"\n") + 1] or source
        return _header(first), len(first), source
    path = Path(source)
    if path.is_dir():
        inside = path / "history.jsonl"
        hint = f"use {inside}" if inside.is_file() else "use a history.jsonl"
        raise Malformed(f"this is a directory; {hint} instead")
    try:
        with regular(path) as file:
            first = file.readline(HEADER_BYTES_MAX + 1)
            if first.startswith(COMPRESSED):
                return _open_journal(read_limited(path))
            return _header(first), len(first), _map_file(file) or first + file.read()
    except (OSError, ValueError) as problem:
        raise unreadable(problem) from None


def _header(line: bytes) -> Header:
    reason = f"line 1 is not a header with the format {FORMAT!r} and the version {VERSION}"
    line = line.removeprefix(BOM)
    try:
        kind = _KIND.decode(line) if len(line) <= HEADER_BYTES_MAX else _Kind()
        if kind == _Kind(FORMAT, VERSION):
            return _HEADER.decode(line)
        if kind.format == FORMAT and kind.version is not None:
            raise Malformed(describe_other_version(kind.version, VERSION))
    except UNDECODABLE as problem:
        reason = f"line 1: {describe_decoding_error(problem)}" if line.strip() else "line 1 is empty"
    raise Malformed(f"this is not a history written by sunder ({reason}); use the history.jsonl of a run")


def _map_file(file: BinaryIO) -> mmap | None:
    """Maps a file into memory.

    Returns None if the file is small, or if it cannot be mapped. For example, a pipe cannot be mapped.
    """
    if os.fstat(file.fileno()).st_size < MAPPED_BYTES_MIN:
        return None
    try:
        return mmap(file.fileno(), 0, prot=PROT_READ)
    except (OSError, ValueError):
        return None


def _history(header: Header, text: bytes | mmap, begin: int, progress: Progress) -> History:
    """Reads the events in `text[begin:]`."""
    check_length(text, len(text))
    end = len(text)
    if end > begin and text[end - 1 : end] != b"\n":
        last = text.rfind(b"\n") + 1
        if not _is_event(text[last:]):  # keep a complete last event, even if its line break is missing
            end = last
    large = compiled.worthwhile_for(text, begin)
    history = read_events(header, text, begin, end, progress, large=large)
    if end < len(text):
        history.torn = f"line {len(history) + 2} was cut off after {len(text) - end} bytes and was ignored"
    return history


def _is_event(line: bytes) -> bool:
    try:
        _OP.decode(line)
    except UNDECODABLE:
        return False
    return True


UNDECODABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError)
"""All exceptions that decoding invalid input may raise. The last three are raised for invalid UTF-8, deeply
nested brackets, and integers with too many digits."""


def describe_decoding_error(problem: Exception) -> str:
    """Returns a decoder's error message as a single line."""
    return " ".join(str(problem).split())[:200]


SCALARS = frozenset({type(None), str, int, float, bool})
"""The types that keys and ids may have."""


@without_gc()
def read_events(
    header: Header,
    text: bytes | mmap,
    begin: int,
    end: int,
    progress: Callable[[float], None],
    *,
    large: bool,
) -> History:
    """Reads the events in `text[begin:end]`. If `large`, only events of the nemesis and the probe stay in memory.

    Raises Malformed if a line is invalid or misplaced.
    """
    starts = array("q", [begin])
    events = (op for op, _ in match_events(_events(text, starts, end, progress)))
    if not large:
        return History(header, events)
    kept = tuple(op for op in events if op.process in (NEMESIS, PROBE))
    return Stored(header, Lines(text, starts), None, kept)


def _events(
    text: bytes | mmap, starts: array[int], end: int, progress: Callable[[float], None]
) -> Iterator[Op]:
    """Yields the events before the position `end`. Also appends the end of each line to `starts`."""
    begin = starts[0]
    while starts[-1] < end:
        check_length(text, end)
        first = len(starts) - 1
        while starts[-1] < end and len(starts) - 1 - first < CHUNK_LINES:
            after = text.find(b"\n", starts[-1], end)
            starts.append(after + 1 if after >= 0 else end)
        for index, op in enumerate(_decode_events(text[starts[first] : starts[-1]], first), start=first):
            if op.index < 0:
                raise Malformed(f'line {index + 2}: the event has no index; add "index": {index}')
            if op.index != index:
                raise Malformed(
                    f"line {index + 2}: the event has index {op.index} but is at position {index}; "
                    "a line was lost, added or moved: use an intact copy"
                )
            if op.key.__class__ not in SCALARS:
                raise Malformed(
                    f"line {index + 2}: a key must be text or a number, not {type(op.key).__name__}; correct the line"
                )
            yield op
        progress((starts[-1] - begin) / (end - begin))


def _decode_events(text: bytes, first: int) -> list[Op]:
    """Decodes one event from each line. `first` is the index of the first event."""
    lines = text.removesuffix(b"\n").split(b"\n")
    try:
        found = _OP.decode_lines(text)
        if len(found) == len(lines):
            return found
    except UNDECODABLE:
        pass
    found: list[Op] = []
    for number, line in enumerate(lines, start=first + 2):
        try:
            found.append(_OP.decode(line))
        except UNDECODABLE as problem:
            raise Malformed(
                f"line {number}: this is not an event ({describe_decoding_error(problem)}); use an intact copy"
            ) from None
    return found
