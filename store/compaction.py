"""Replaces old log segments with a copy of the data in memory, to free disk space and to repair damage.

The copy needs nothing from the old files, because all data is also in memory. The old files are deleted only after the
copy has been synced and renamed. After a crash, the file names show which files are valid (store/log.py).

The node also reads all files regularly ("scrubbing"). This finds damage while other copies still exist.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

from .frames import Reader
from .invariants import DiskChecked
from .knobs import Knob
from .log import MERGE, Segment
from .pages import pages
from .runtime import DiskError
from .timing import Sleeper, vary_interval

if TYPE_CHECKING:
    from .node import Node

SLICE_BYTES: Annotated[int, Knob(256, 64 << 10)] = 64 << 10

SEGMENTS_MIN: Annotated[int, Knob(1, 3)] = 3
"""The minimum number of full segments by which the log must grow before it is merged again."""
FILES_MAX = 64
"""The number of new files after which the log is merged, even if the files are small. Each disk check begins a new
file, so files accumulate even without writes."""


class Compaction:
    def __init__(self, node: Node) -> None:
        config = node.config
        self._node = node
        self._runtime, self._disk = node.runtime, node.runtime.disk
        self._log, self._metrics = node.log, node.metrics
        self._check_ns = config.anti_entropy_rebuild_ms * 1_000_000
        self._segment_bytes = config.log_segment_bytes
        self._pause_ns = SLICE_BYTES * 1_000_000_000 // config.log_merge_bytes_per_second
        self._retry_bytes = 0
        """If a merge failed because the disk was full: the size that the log must reach before the next attempt.
        Otherwise 0."""
        self._sleeper = Sleeper(node.runtime)
        self.wake = self._sleeper.wake
        """Wakes the task that merges the log. Called when a segment is complete."""

    def start(self) -> None:
        self._runtime.spawn(self._work(), name="compaction")

    async def _work(self) -> None:
        mono_ns = self._runtime.clock.mono_ns
        turn = due_ns = 0
        while True:
            if mono_ns() >= due_ns:
                if turn:
                    await self.check()
                turn += 1
                due_ns = mono_ns() + vary_interval(self._check_ns, self._runtime.draw("check-jitter", turn))
            if not self._is_worthwhile() or not await self.merge():
                await self._sleeper.sleep(max(due_ns - mono_ns(), 1))

    def _is_worthwhile(self) -> bool:
        """Returns whether a merge is worthwhile. This is the case after the log has doubled, because about half of it may then
        be garbage."""
        if self._log.size_bytes < self._retry_bytes:
            return False
        first, *later = self._log.segments
        later = later[:-1]
        grown_bytes = sum(segment.size for segment in later)
        return grown_bytes >= max(first.size, SEGMENTS_MIN * self._segment_bytes) or len(later) >= FILES_MAX

    async def merge(self) -> bool:
        """Replaces all complete segments with one new file. Returns False if the disk has too little space."""
        log, disk = self._log, self._disk
        await log.close(rotate=True)
        old = log.segments[:-1]
        new = Segment(old[0].first, old[-1].last)
        try:
            if MERGE in disk.names():
                disk.unlink(MERGE)
            for page in pages(self._node.payloads(), len, SLICE_BYTES):
                content = new.batch(page)
                disk.append(MERGE, content)
                new.size += len(content)
                await self._runtime.sleep(self._pause_ns)
            disk.append(MERGE, new.batch())
        except DiskError as problem:
            # Delete the unfinished copy to free disk space.
            self._retry_bytes = log.size_bytes * 5 // 4
            with suppress(DiskError):
                disk.unlink(MERGE)
            self._runtime.log(f"cannot merge {len(old)} log segments, will try again later: {problem}")
            return False
        try:
            await disk.fsync(MERGE)
            disk.rename(MERGE, new.name)
            await disk.fsync_dir()
            new.size = disk.size(new.name)
            log.segments[: len(old)] = [new]
            self._retry_bytes = 0
            for segment in old:
                if segment.name != new.name:
                    disk.unlink(segment.name)
            await disk.fsync_dir()
        except DiskError as problem:
            self._runtime.halt(f"a failed merge left the log in doubt: {problem}")
        return True

    async def check(self) -> None:
        """Reads all complete segments. If any data is damaged, writes the log again from memory."""
        await self._log.close(rotate=True)
        damaged = 0
        for segment in self._log.segments[:-1]:
            damaged += self._disk.size(segment.name) < segment.size
            reader = Reader(self._disk, segment.name, segment.size)
            while (found := reader.slice(SLICE_BYTES)) is not None:
                damaged += sum(part.payload is None for part in found)
                await self._runtime.sleep(self._pause_ns)
        if damaged:
            self._metrics.bad_records += damaged
            self._runtime.log(f"found {damaged} damaged parts of the log; writing it again from memory")
            if not await self.merge():
                return
        self._runtime.check_invariant(DiskChecked())
