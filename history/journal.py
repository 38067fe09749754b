"""Writes and reads the journal: the file that contains the history of a run, with one line of JSON for each event."""

import builtins
import io
import os
import threading  # noqa: TID251  only runs on real nodes start a thread
from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from mmap import PROT_READ, mmap
from pathlib import Path
from typing import BinaryIO

import msgspec

from sunder.history import compiled, migrations, plural, versions
from sunder.history.blocks import GZIP, Blocks, compress
from sunder.history.history import HARNESS, History, Malformed, match_events
from sunder.history.limits import (
    COMPRESSED,
    HISTORY_BYTES_MAX,
    decode_text,
    printable,
    read_limited,
    regular,
    size,
    unpack_body,
    unreadable,
)
from sunder.history.op import FORMAT, NEMESIS, PROBE, Header, Op
from sunder.history.stored import Lines, Stored, check_length, without_gc

HEADER_BYTES_MAX = 16 * 1024 * 1024
"""The maximum length of the first line of a history. If it is longer, the file is rejected."""

MAPPED_BYTES_MIN = 1024 * 1024
"""Files larger than this are memory-mapped."""


RUN_BYTES_MAX = 256 * 1024 * 1024
"""The events of a run stay in memory if their text has at most this size."""

CHUNK_BYTES = 512 * 1024
"""About this much text is decoded at a time."""

BLOCK_NS = 400_000_000
BLOCK_BYTES = 256 * 1024
"""A block is written when its events span this time, or have this size."""

Mask = Callable[[bytes], bytes]
"""Hides the secrets in whole lines, before anything reads or stores them."""


class MemoryJournal:
    """Keeps the journal in memory."""

    is_cut = False
    """Whether the disk was full, so that the file lacks events."""

    def __init__(self, header: Header, mask: Mask = builtins.bytes) -> None:
        self._mask = mask
        self._encode = msgspec.json.Encoder().encode_lines
        self._lines: bytearray = bytearray(self._encode([header]))
        self.listener: Callable[[Sequence[Op]], None] | None = None
        """Receives all events that are appended."""

    def append(self, op: Op) -> None:
        self.extend([op])

    def extend(self, ops: Sequence[Op]) -> None:
        if ops:
            self._add(self._encode(ops), ops[-1].time)
        if self.listener is not None:
            self.listener(ops)

    def flush(self) -> None:
        """Does nothing, because the journal is in memory."""

    def close(self) -> None:
        self.flush()

    def bytes(self) -> bytes:
        """Returns the whole journal, as plain text."""
        return self._mask(bytes(self._lines))

    def _add(self, lines: builtins.bytes, time_ns: int) -> None:
        self._lines += lines


class Journal(MemoryJournal):
    """Appends events to a new compressed file (history/blocks.py). Raises FileExistsError instead of overwriting a file.

    Each event is written within a second, so all earlier ones survive if the harness is killed. In a simulation, this is
    a simulated second, so that equal runs have equal files. The file is not synced, so a power failure may lose more.

    If the disk is full, the remaining events stay in memory, so that the run can still be judged.
    """

    def __init__(self, path: str | Path, header: Header, mask: Mask = builtins.bytes) -> None:
        self.path = Path(path)
        self._fd = os.open(
            self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o644
        )
        super().__init__(header, mask)
        self._unwritten = bytearray()
        self._turn = threading.RLock()
        self._closed = threading.Event()
        self._is_watched = bool(header.simulated)
        self._due_ns = BLOCK_NS
        self.flush()

    def flush(self) -> None:
        """Writes all events to the file."""
        with self._turn:
            block = compress(super().bytes()) if self._lines else b""
            self._lines.clear()
            # If the disk is almost full, `os.write` may write only a part of the data. In this case, the next attempt
            # raises the error.
            while block and not self.is_cut:
                try:
                    block = block[os.write(self._fd, block) :]
                except OSError:
                    self.is_cut = True
            self._unwritten += block

    def close(self) -> None:
        with self._turn:
            if not self._closed.is_set():
                self._closed.set()
                self.flush()
                os.close(self._fd)
                self._fd = -1

    def bytes(self) -> bytes:
        with self._turn:
            return _unpack(io.BytesIO(self.path.read_bytes() + self._unwritten))[0] + super().bytes()

    def _add(self, lines: builtins.bytes, time_ns: int) -> None:
        with self._turn:
            self._lines += lines
            if time_ns >= self._due_ns or len(self._lines) >= BLOCK_BYTES:
                self._due_ns = time_ns + BLOCK_NS
                self.flush()
        if not self._is_watched:
            self._is_watched = True
            threading.Thread(target=self._flush_regularly, name="journal", daemon=True).start()

    def _flush_regularly(self) -> None:
        """Writes the last events even if no further one follows, for example because a client blocks the event loop."""
        seen_ns = -1
        while not self._closed.wait(BLOCK_NS / 1e9):
            if seen_ns == self._due_ns:
                self.flush()
            seen_ns = self._due_ns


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
    return _read(source, progress)[0]


def read_with_text(path: Path) -> tuple[History, bytes]:
    """Returns the results of both `read_journal` and `read_text`, but reads the file only once."""
    history, text = _read(path, lambda share: None)
    return history, text[:]


def _read(source: str | Path | bytes, progress: Progress) -> tuple[History, bytes | mmap]:
    name = "the given bytes" if isinstance(source, bytes) else printable(str(source))
    try:
        text, is_cut = _open_journal(source)
        first = text[: text.find(b"\n", 0, HEADER_BYTES_MAX + 1) + 1 or HEADER_BYTES_MAX + 1]
        history = _history(decode_header(first), text, len(first), progress)
        if is_cut and not history.torn:
            history.torn = describe_cut(len(history), 0)
        return history, text
    except Malformed as problem:
        raise Malformed(f"{name}: {problem}") from None


def read_text(path: Path) -> bytes:
    """Returns a journal as plain text. Raises Malformed if it cannot be read."""
    try:
        return _open_journal(path)[0][:]
    except Malformed as problem:
        raise Malformed(f"{printable(str(path))}: {problem}") from None


def _open_journal(source: str | Path | bytes) -> tuple[bytes | mmap, bool]:
    """Returns the text of a journal, and whether it ends inside a compressed block."""
    if isinstance(source, bytes):
        return _unpack(io.BytesIO(source)) if source.startswith(GZIP) else (unpack_body(source), False)
    path = Path(source)
    if path.is_dir():
        inside = [*sorted(path.glob("history.jsonl*")), "a history.jsonl.gz"]
        raise Malformed(f"this is a directory; use {inside[0]} instead")
    try:
        with regular(path) as file:
            begin = file.read(8)
            file.seek(0)
            if begin.startswith(GZIP):
                return _unpack(file)
            return read_limited(path) if begin.startswith(COMPRESSED) else _map_file(
                file
            ) or file.read(), False
    except (OSError, ValueError) as problem:
        raise unreadable(problem) from None


def _unpack(file: BinaryIO) -> tuple[bytes, bool]:
    blocks, text = Blocks(file, is_compressed=True), io.BytesIO()
    while text.write(blocks.read()):
        if text.tell() > HISTORY_BYTES_MAX:
            raise Malformed(
                f"the file has more than {size(HISTORY_BYTES_MAX)}, which is the limit; split it into parts"
            )
    if not text.tell():
        raise Malformed("the compressed file is damaged (it has no text); get another copy")
    return text.getvalue(), blocks.border is None


def decode_header(line: bytes) -> Header:
    """Reads the first line of a journal. Raises Malformed if it is no header of this version."""
    reason = f"line 1 is not a header with the format {FORMAT!r} and a version"
    try:
        text = decode_text(line)
        kind = _KIND.decode(text) if len(line) <= HEADER_BYTES_MAX else _Kind()
        if kind.format == FORMAT and kind.version is not None:
            versions.HISTORY.check(kind.version, Malformed)
            return _HEADER.decode(text)
    except UNDECODABLE as problem:
        reason = f"line 1: {describe_decoding_error(problem)}" if line.strip() else "line 1 is empty"
    raise Malformed(f"this is not a history written by sunder ({reason}); use the history.jsonl.gz of a run")


def _map_file(file: BinaryIO) -> mmap | None:
    """Maps a file into memory.

    Returns None if the file is small, or if it cannot be mapped. For example, a pipe cannot be mapped.
    """
    if os.fstat(file.fileno()).st_size < MAPPED_BYTES_MIN:
        return None
    try:
        return mmap(file.fileno(), 0, prot=PROT_READ)
    except OSError, ValueError:
        return None


def _history(header: Header, text: bytes | mmap, begin: int, progress: Progress) -> History:
    """Reads the events in `text[begin:]`."""
    check_length(text, len(text))
    end = len(text)
    if end > begin and text[end - 1 : end] != b"\n":
        last = text.rfind(b"\n") + 1
        if not is_event(text[last:]):  # keep a complete last event, even if its line break is missing
            end = last
    # The checkers of every run need all its operations as objects, so decode them only once.
    is_run = bool(header.obligations) and len(text) <= RUN_BYTES_MAX
    large = not is_run and compiled.worthwhile_for(text, begin)
    history = read_events(header, text, begin, end, progress, large=large)
    if end < len(text):
        history.torn = describe_cut(len(history), len(text) - end)
    return history


def describe_cut(events: int, rest_bytes: int) -> str:
    """Describes a journal that has the beginning of a further line after this number of events."""
    return f"line {events + 2} was cut off after {plural.count(rest_bytes, 'byte')} and was ignored"


def is_event(line: bytes) -> bool:
    """Whether a line is a complete event."""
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
    if not large:
        history = History(header, chain.from_iterable(_decode_chunks(text, begin, end, progress)))
        _ = history.operations  # raises Malformed if a completion has no invocation
        return history
    starts = array("q", [begin])
    events = match_events(chain.from_iterable(_decode_chunks(text, begin, end, progress, starts)))
    kept = tuple(op for op, _ in events if op.process in (NEMESIS, PROBE))
    return Stored(header, Lines(text, starts), kept)


def _decode_chunks(
    text: bytes | mmap, begin: int, end: int, progress: Progress, starts: array[int] | None = None
) -> Iterator[list[Op]]:
    """Yields the events in `text[begin:end]`, many at a time. Also appends the end of each line to `starts`."""
    at, count = begin, 0
    while at < end:
        check_length(text, end)
        after = text.find(b"\n", at + CHUNK_BYTES, end) + 1 or end
        events = decode_events(text[at:after], count)
        while starts is not None and starts[-1] < after:
            starts.append(text.find(b"\n", starts[-1], end) + 1 or end)
        yield events
        at, count = after, count + len(events)
        progress((at - begin) / (end - begin))


def decode_events(text: bytes, first: int) -> list[Op]:
    """Decodes one event from each line. `first` is the index of the first event. Raises Malformed for a wrong line."""
    events = _decode_lines(text, first)
    for index, op in enumerate(events, start=first):
        if op.index != index:
            raise Malformed(
                f'line {index + 2}: the event has no index; add "index": {index}'
                if op.index < 0
                else f"line {index + 2}: the event has index {op.index} but is at position {index}; "
                "a line was lost, added or moved: use an intact copy"
            )
        if op.key.__class__ not in SCALARS:
            raise Malformed(
                f"line {index + 2}: a key must be text or a number, not {type(op.key).__name__}; correct the line"
            )
        if op.process in HARNESS and (migrate := migrations.EVENTS.get(op.f)):
            events[index - first] = migrate(op)
    return events


def _decode_lines(text: bytes, first: int) -> list[Op]:
    try:
        found = _OP.decode_lines(text)
        if len(found) == text.count(b"\n") + (not text.endswith(b"\n")):
            return found
    except UNDECODABLE:
        pass
    found: list[Op] = []
    for number, line in enumerate(text.removesuffix(b"\n").split(b"\n"), start=first + 2):
        try:
            found.append(_OP.decode(line))
        except UNDECODABLE as problem:
            cause = describe_decoding_error(problem) if line.strip() else "the line is empty"
            raise Malformed(f"line {number}: this is not an event ({cause}); use an intact copy") from None
    return found
