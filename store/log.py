"""The append-only log: everything that a node must remember after a restart.

Theory of operation. The design follows Bitcask: all data is in memory, and each change is appended to a
file. Many appends share one write and one fsync (a *batch*). Files are called segments; when one is full,
the log begins the next one. Old segments are replaced with a copy of the data in memory (store/compaction.py).

Recovery must distinguish two kinds of broken records:

- A *torn tail*: the crash interrupted the last batch. The batch was never reported as durable, so it can be cut off.
- *Damage*: the disk lost data that was durable. Recovery skips and counts it, and keeps what follows.

*Marks* tell the two kinds apart: everything before the last mark was durable. Each batch begins with a mark. The log
also writes a closing mark when a file is full, when the node stops, and when there are no new writes.

Valid records after the last mark may exist only in the page cache, because an fsync may have failed. So recovery
writes these records again and syncs them before it relies on them.

The first letter of a payload is its kind. A later payload replaces an earlier one for the same key, hint or range:

    P  record of a key              X  key removed
    H  hint                         D  hint delivered
    E  generation of this node      A  age of the oldest exchange
    R  era of a token range         G  ring
    M  mark (written by the log itself)
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Annotated

import msgspec

from .frames import Part, Reader, encode_frames, read, seed_of
from .knobs import Knob
from .runtime import DiskError, Future

if TYPE_CHECKING:
    from .node import Node

VERSION = 1
"""The version of this format. A node states it in its file `identity`, and refuses a directory with a later one."""

PUT, DROP, HINT, HINT_DONE, LIFE, AGE, ERA, MARK = b"P", b"X", b"H", b"D", b"E", b"A", b"R", b"M"
RING = b"G"

RECOVERY_SLICE_BYTES: Annotated[int, Knob(128, 1 << 20)] = 1 << 20

MERGE = "merge"
"""The temporary name of a merged or rewritten segment. It is renamed once it is complete."""

_NAME = re.compile(r"log-(\d{6,})(?:-(\d{6,}))?")


class Recovered(msgspec.Struct):
    """The broken data that was found in the log during recovery."""

    bytes_cut: int = 0
    bad_records: int = 0


def mark(size: int) -> bytes:
    """Returns the payload of a mark. It says that the first `size` bytes of the file are durable."""
    return MARK + size.to_bytes(8, "big")


class Segment:
    """One log file. `log-000003` is a single segment. `log-000003-000007` replaces five segments."""

    def __init__(self, first: int, last: int) -> None:
        self.first = first
        self.last = last
        self.name = f"log-{first:06d}" if first == last else f"log-{first:06d}-{last:06d}"
        self.seed = seed_of(self.name)
        self.size = 0

    def batch(self, payloads: Iterable[bytes] = ()) -> bytes:
        """Encodes a batch: a mark and the payloads. A batch without payloads is a closing mark."""
        return encode_frames([mark(self.size), *payloads], self.seed, self.size)


def inventory(names: list[str]) -> tuple[list[Segment], list[str]]:
    """Returns the segments in order, and the names of files left over by an interrupted merge."""
    found = [match for name in names if (match := _NAME.fullmatch(name))]
    segments = [Segment(int(match[1]), int(match[2] or match[1])) for match in found]
    kept: list[Segment] = []
    left = [MERGE] if MERGE in names else []
    for segment in sorted(segments, key=lambda segment: (segment.first, -segment.last)):
        if kept and segment.last <= kept[-1].last:
            left.append(segment.name)
        else:
            kept.append(segment)
    return kept, left


class Log:
    """The log of one node. `append` returns a future that is set once the data is durable. If a write or fsync fails,
    the node stops."""

    def __init__(self, node: Node) -> None:
        config = node.config
        self._node = node
        self._runtime, self._metrics = node.runtime, node.metrics
        self._disk = node.runtime.disk
        self._segment_bytes = config.log_segment_bytes
        self._idle_ns = config.log_idle_ms * 1_000_000
        self._batch: list[bytes] = []
        self._keys: set[bytes] = set()
        """The keys whose records are in `_batch`."""
        self._future: Future | None = None
        self._writing: set[bytes] = set()
        self._written: Future | None = None
        """The future of the batch that is being written."""
        self._flushing = False
        self._closing: Future | None = None
        """A future that is set once the requested closing mark is durable. None if no mark was requested."""
        self._rotation_due = False
        """Whether to begin a new segment after writing the requested closing mark."""
        self._closed = True
        """Whether the active segment ends with a closing mark."""
        self._watched = False
        self.segments: list[Segment] = []
        """The segments in order. The last one is the active segment, to which new payloads are appended."""

    @property
    def size_bytes(self) -> int:
        return sum(segment.size for segment in self.segments)

    async def open(self, restore: Callable[[bytes], None]) -> Recovered:
        """Restores all payloads, cuts off a torn tail and cleans up after an interrupted merge."""
        disk = self._disk
        self.segments, left = inventory(disk.names())
        for name in left:
            disk.unlink(name)
        found = Recovered()
        for segment in self.segments:
            await self._recover(segment, restore, found)
        if not self.segments:
            self.segments.append(Segment(1, 1))
            disk.append(self.segments[-1].name, b"")
            await disk.fsync(self.segments[-1].name)
        await disk.fsync_dir()
        return found

    async def _recover(
        self, segment: Segment, restore: Callable[[bytes], None], recovered: Recovered
    ) -> None:
        size = segment.size = self._disk.size(segment.name)
        reader = Reader(self._disk, segment.name, size)
        tail: list[Part] = []
        """The parts of the file since the last mark, including this mark."""
        while (part := reader.slice(RECOVERY_SLICE_BYTES)) is not None:
            for f in part:
                if f.payload is not None and f.payload[:1] == MARK:
                    for durable in tail:
                        if durable.payload is None:
                            recovered.bad_records += 1
                        elif durable.payload[:1] != MARK:
                            restore(durable.payload)
                    tail = []
                tail.append(f)
        end = next((f.offset for f in tail if f.payload is None), tail[-1].end if tail else 0)
        tail = [f for f in tail if f.end <= end]
        for f in tail:
            if f.payload is not None and f.payload[:1] != MARK:
                restore(f.payload)
        recovered.bytes_cut += size - end
        if not tail or end < size or tail[-1].payload != mark(tail[-1].offset):
            await self._rewrite(segment, end)

    async def _rewrite(self, segment: Segment, end: int) -> None:
        """Replaces a segment with a copy of its first `end` bytes and a closing mark."""
        disk = self._disk
        segment.size = end
        disk.append(MERGE, read(disk, segment.name, 0, end) + segment.batch())
        await disk.fsync(MERGE)
        disk.rename(MERGE, segment.name)
        await disk.fsync_dir()
        segment.size = disk.size(segment.name)

    def append(self, payload: bytes, key: bytes = b"") -> Future:
        """Adds a payload to the next batch. Returns a future that is set once the batch is durable. If the payload
        contains a record, `key` is the key of this record."""
        self._batch.append(payload)
        self._keys.add(key)
        future = self._future
        if future is None:
            future = self._future = self._runtime.future()
            self._flush_soon()
        return future

    @property
    def settled(self) -> Future | None:
        """Returns a future that is set once everything appended so far is durable, or None if it already is."""
        return self._future or self._written

    def get_pending_sync(self, key: bytes) -> Future | None:
        """Returns a future that is set once the record of this key is durable, or None if it already is."""
        if key in self._keys:
            return self._future
        return self._written if key in self._writing else None

    async def close(self, *, rotate: bool = False) -> None:
        """Ends the file with a closing mark, and waits until everything appended so far is durable. If `rotate` is
        true, also begins a new segment."""
        self._rotation_due |= rotate
        self._closing = closed = self._closing or self._runtime.future()
        self._flush_soon()
        await closed

    def _flush_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            self._runtime.spawn(self._flush(), name="log-flush")

    async def _flush(self) -> None:
        try:
            while self._batch or self._closing is not None:
                # Write the closing mark without waiting for a pause, because with many clients there may never be one.
                closed, self._closing = self._closing, None
                rotate, self._rotation_due = self._rotation_due, False
                if self._batch:
                    await self._write_batch()
                if closed is not None:
                    await (self._rotate() if rotate else self._mark())
                    closed.set_result(None)
        except DiskError as problem:
            # After a failed fsync, the kernel may drop data and still report it as written. Only a restart shows what
            # is left.
            self._runtime.halt(f"the log is broken: {problem}")
            return
        self._flushing = False

    async def _write_batch(self) -> None:
        if self.segments[-1].size >= self._segment_bytes:
            await self._rotate()
        batch, future = self._batch, self._future
        assert future is not None
        self._writing, self._written = self._keys, future
        self._batch, self._keys, self._future = [], set(), None
        await self._write(batch)
        self._closed = False
        self._metrics.fsyncs += 1
        self._metrics.fsync_records += len(batch)
        self._writing, self._written = set(), None
        if not self._watched:
            self._watched = True
            self._runtime.call_later(self._idle_ns, self._idle, self._metrics.fsyncs)
        future.set_result(None)

    async def _write(self, batch: Iterable[bytes]) -> None:
        segment = self.segments[-1]
        content = segment.batch(batch)
        self._disk.append(segment.name, content)
        await self._disk.fsync(segment.name)
        segment.size += len(content)

    def _idle(self, syncs: int) -> None:
        """Writes a closing mark if the log has been idle. The mark shows that the last batch was written completely."""
        self._watched = self._metrics.fsyncs != syncs or self._flushing
        if self._watched:
            self._runtime.call_later(self._idle_ns, self._idle, self._metrics.fsyncs)
        elif not self._closed:
            self._closing = self._runtime.future()
            self._flush_soon()

    async def _mark(self) -> None:
        """Writes a closing mark if the active segment has none."""
        if not self._closed:
            await self._write(())
            self._closed = True

    async def _rotate(self) -> None:
        await self._mark()
        active = self.segments[-1]
        if active.size:
            following = Segment(active.last + 1, active.last + 1)
            self._disk.append(following.name, b"")
            await self._disk.fsync_dir()
            self.segments.append(following)
            self._node.compaction.wake()
