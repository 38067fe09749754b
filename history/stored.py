"""Large histories, whose events stay in the file and are decoded when needed."""

import contextlib
import gc
from array import array
from collections.abc import Generator, Iterable, Iterator, Sequence
from functools import cached_property
from heapq import merge
from mmap import mmap
from typing import Any, overload

import msgspec

from sunder.history import compiled
from sunder.history.compiled import NoColumns
from sunder.history.history import LARGE_EVENTS, History, Malformed, Operation, TooLarge, pair_events
from sunder.history.op import NEMESIS, PROBE, Header, Op

_OP = msgspec.json.Decoder(Op)

CHUNK_LINES = 4096
"""The maximum number of lines that a loop over the events decodes at a time."""


class Shortened(Malformed):
    """The file was truncated after it was opened."""


def check_length(text: bytes | mmap, end: int) -> None:
    """Raises Shortened if the file no longer contains all of `text[:end]`.

    Call this before reading `text`. Otherwise, reading a mapped file beyond its end would kill the process.
    """
    if isinstance(text, mmap) and text.size() < end:
        raise Shortened("the file was truncated while it was being read; try again when it is complete")


class Lines(Sequence[Op]):
    """Event i is the text in `text[starts[i]:starts[i + 1]]`. The last entry of `starts` is the end of the last event."""

    def __init__(self, text: bytes | mmap, starts: array[int]) -> None:
        self.text = text
        self.starts = starts

    def __len__(self) -> int:
        return len(self.starts) - 1

    @overload
    def __getitem__(self, index: int) -> Op: ...

    @overload
    def __getitem__(self, index: slice) -> Sequence[Op]: ...

    def __getitem__(self, index: int | slice) -> Op | Sequence[Op]:
        if isinstance(index, slice):
            return self.some(range(*index.indices(len(self))))
        at = index + len(self) if index < 0 else index
        if not 0 <= at < len(self):
            raise IndexError(f"there are {len(self)} events, and none with index {index}")
        return self.some([at])[0]

    def __iter__(self) -> Iterator[Op]:
        begin = 0
        size = 16  # begin with few lines, because many loops stop at the first event of some kind
        while begin < len(self):
            yield from self._between(begin, min(begin + size, len(self)))
            begin, size = begin + size, min(2 * size, CHUNK_LINES)

    def some(self, indexes: Iterable[int]) -> list[Op]:
        """Returns the events with these indexes, in the given order."""
        return [op for index in indexes for op in self._between(index, index + 1)]

    def _between(self, begin: int, end: int) -> list[Op]:
        check_length(self.text, self.starts[end])
        return _OP.decode_lines(self.text[self.starts[begin] : self.starts[end]])


def lines_of(events: Sequence[Op]) -> Lines:
    """Returns the events as text. If they are objects in memory, encodes them first."""
    if isinstance(events, Lines):
        return events
    text = msgspec.json.Encoder().encode_lines(events)
    starts = array("q", [0])
    while starts[-1] < len(text):
        starts.append(text.index(b"\n", starts[-1]) + 1)
    return Lines(text, starts)


EVENT_BYTES = 1_500
"""The memory in bytes that checkers in ordinary Python need for each event."""


class Stored(History):
    allowed_bytes: int | None = None
    """The maximum amount of memory for loading all operations as objects. If they need more, `operations` raises
    TooLarge. None means no limit."""

    def __init__(self, header: Header, lines: Lines, harness_events: Iterable[Op]) -> None:
        """Raises Malformed if a completion has no invocation."""
        self.header = header
        self.torn = ""
        self.events = self._lines = lines
        self.harness_events = tuple(_with_shared_hints(harness_events))
        self.harness_operations = pair_events(self.harness_events)

    @property
    def large(self) -> bool:
        return super().large or len(self._lines.text) >= LARGE_EVENTS * compiled.EVENT_BYTES

    @property
    def suits_kernels(self) -> bool:
        return True

    def mentions(self, word: str) -> bool:
        return self._lines.text.find(word.encode()) >= 0

    @cached_property
    def operations(self) -> tuple[Operation, ...]:
        return tuple(merge(self.client, self.harness_operations, key=lambda o: o.index))

    @cached_property
    def client(self) -> tuple[Operation, ...]:
        self._check_memory(len(self.events))
        with without_gc():
            return pair_events(event for event in self.events if event.process not in (NEMESIS, PROBE))

    def _check_memory(self, events: int) -> None:
        """Raises TooLarge if this number of events would need more memory than allowed."""
        needed = events * EVENT_BYTES
        if self.allowed_bytes is not None and needed > self.allowed_bytes:
            raise TooLarge(needed, self.allowed_bytes)

    def at_rows(self, rows: Sequence[int]) -> list[Operation]:
        self._check_memory(2 * len(rows))
        return super().at_rows(rows)

    def _some(self, indexes: Iterable[int]) -> list[Op]:
        return self._lines.some(indexes)

    def at(self, indexes: Iterable[int]) -> list[Operation]:
        import numpy as np  # noqa: PLC0415  small histories do not need it

        wanted = sorted(set(indexes))
        try:
            invoked = self.columns.invoked
        except NoColumns:
            return super().at(wanted)
        clients = self.at_rows(np.flatnonzero(np.isin(invoked, wanted)).tolist())
        others = [o for o in self.harness_operations if o.index in wanted]
        return sorted((*clients, *others), key=lambda o: o.index)


def _with_shared_hints(events: Iterable[Op]) -> Iterator[Op]:
    """Saves memory by storing equal hints only once. Most observations repeat the hints of the previous observation."""
    known: dict[bytes, Any] = {}
    for event in events:
        if event.f == "hints" and event.value.__class__ is list:
            hints = [known.setdefault(msgspec.json.encode(hint), hint) for hint in event.value]
            event = msgspec.structs.replace(event, value=hints)  # noqa: PLW2901
        yield event


@contextlib.contextmanager
def without_gc() -> Generator[None]:
    """Pauses garbage collection. Loading events creates no garbage, but the collector would take a third of the time."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()


GARBAGE_OBJECTS = 2_000_000
"""The number of new objects after which `with_rare_gc` collects garbage."""


@contextlib.contextmanager
def with_rare_gc() -> Generator[None]:
    """Collects garbage only after many new objects. Checkers build large structures, and leave little garbage."""
    thresholds = gc.get_threshold()
    gc.set_threshold(GARBAGE_OBJECTS)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)
