"""A file with a journal of the writes that a power loss may destroy.

The real file always contains all writes. The journal lists the writes that are not durable yet, and the content that
each of them replaced. A power loss undoes all writes in the journal, and then repeats a random subset of them.
"""

import ctypes
import errno
import hashlib
import math
import os
from collections.abc import Container, Iterator
from dataclasses import dataclass
from itertools import takewhile

from sunder.machine.disk.file_systems import RENAMED_CONTENT
from sunder.machine.disk.transactions import Transaction, Transactions

SECTOR_BYTES = 512
PAGE_BYTES = 4096
READ_BYTES = 4096
"""The size of an unreadable sector."""

JOURNAL_BYTES_MAX = 64 << 20
"""The maximum size of a file's journal. If it would grow further, its writes become durable, as if the kernel had
written them to disk."""

WRONG_SIZE_ODDS = 8
"""If a growing file loses a random subset of its writes, there is a chance of 1 in this number that its size is wrong too."""

BLOCK = 1 << 16
"""The number of bytes that `list_blocks` reads at a time."""

KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16
ALLOCATION_MODES = (0, KEEP_SIZE, PUNCH_HOLE | KEEP_SIZE, ZERO_RANGE, ZERO_RANGE | KEEP_SIZE)
"""The modes of `fallocate` that ext4, XFS and btrfs all have."""

_libc = ctypes.CDLL(None, use_errno=True)


class Draws:
    """Random numbers. Each number depends only on the seed and on the argument `identity`."""

    def __init__(self, *seed: object) -> None:
        self._seed = seed

    def below(self, limit: int, *identity: object) -> int:
        text = "/".join(map(str, (*self._seed, *identity)))
        return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big") % limit


class Lost:
    """Counts the writes that a power loss destroyed, the writes that survived in part, and the lost file names."""

    def __init__(self) -> None:
        self.writes = self.torn = self.names = 0
        self.files: list[str] = []
        """What happened to each damaged file, in words."""
        self.beyond_ext4: set[str] = set()
        """The kinds of these losses that ext4 would have prevented."""

    def count(self, *, is_torn: bool, is_renamed: bool) -> None:
        """Counts one damaged write. `is_renamed` means that its file has replaced another one, so ext4 would have kept the write."""
        if is_torn:
            self.torn += 1
        else:
            self.writes += 1
        if is_renamed:
            self.beyond_ext4.add(RENAMED_CONTENT)


@dataclass(eq=False, slots=True)
class Write:
    """One write to a file: `new` replaces `old` at `offset`.

    If `new` is None, the file is truncated at `offset`. `size` is the size of the file before the change.
    """

    offset: int
    new: bytes | None
    old: bytes
    size: int
    new_pages: tuple[int, ...] = ()
    """The pages for which no disk block was allocated before this write."""
    transaction: Transaction | None = None
    has_freed_blocks: bool = False
    """Whether a sync of later pages has made this truncation durable, except within its own page."""
    lost: bool = False
    """Whether a failed fsync dropped this write. Reads still return such a write, but it never becomes durable."""
    synced_pages: tuple[int, ...] = ()
    """The pages that a sync of a range has made durable."""

    @property
    def end(self) -> int:
        return self.offset + len(self.new or b"")

    @property
    def pages(self) -> range:
        """The pages that the write touches. A change of the size counts as one page."""
        return list_pages(self.offset, len(self.new or b"") or 1)

    @property
    def sectors(self) -> range:
        """The sectors that the write touches. Empty for a change of the size."""
        if not self.new:
            return range(0)
        return range(self.offset // SECTOR_BYTES, -(-(self.offset + len(self.new)) // SECTOR_BYTES))

    @property
    def has_synced_pages_only(self) -> bool:
        return bool(self.synced_pages) and len(self.synced_pages) == len(self.pages)

    def grows_file_within(self, pages: range) -> bool:
        return len(self.new or b"") > len(self.old) and self.pages[-1] in pages

    def sync_pages(self, pages: range) -> None:
        if self.new is None and self.offset % PAGE_BYTES and self.pages.start < pages.start:
            self.has_freed_blocks = True
        else:
            old = {*self.synced_pages}
            self.synced_pages = tuple(n for n in self.pages if n in pages or n in old or not self.new)


class Inode:
    """An open file of any kind, such as a symbolic link. It is closed when nothing refers to it any more."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.id = 0
        self.is_logged = False
        """Whether a sync has covered one of its names. btrfs then logs the later changes of its names too."""

    @property
    def path(self) -> str:
        """A path that refers to the inode itself, even if it is a symbolic link."""
        return f"/proc/self/fd/{self.fd}"

    def __del__(self) -> None:
        os.close(self.fd)


class File(Inode):
    """A regular file. It may have several names, or none.

    The writes of a file are numbered in order. They keep their numbers when earlier writes are removed from the
    journal.
    """

    def __init__(self, fd: int) -> None:
        super().__init__(fd)
        self.size = os.fstat(fd).st_size
        self.writes: list[Write] = []
        self.applied = 0
        """The number of writes that became durable. They are no longer in `writes`."""
        self.synced = 0
        """The number of writes before the last sync."""
        self.aged = 0
        """The number of writes at the last call of `expire`."""
        self.renamed = 0
        """The number of writes at the time when the file last replaced another one, if ext4 would protect those writes."""
        self.transactions = Transactions()
        self.created_in = Transaction()
        self._is_preallocated = False
        self._allocation_ends: set[int] = set()
        """The ends of the ranges that `allocate` got since the journal was last empty."""
        self.journal_bytes = 0
        self.unreadable: set[int] = set()
        self._hole = range(0)
        """The byte range that a write beyond the end of the file has skipped, and that no later write has reached."""

    @property
    def last(self) -> int:
        """The number of writes so far."""
        return self.applied + len(self.writes)

    @property
    def unsynced_writes(self) -> list[Write]:
        return [each for each in self.writes[self.synced - self.applied :] if not each.has_synced_pages_only]

    @property
    def unsynced(self) -> int:
        return len(self.unsynced_writes)

    @property
    def awaits_blocks(self) -> bool:
        """Whether ext4 has yet to allocate blocks for some writes. It delays this, unless the program preallocates."""
        return not self._is_preallocated and any(self._needs_blocks(each) for each in self.unsynced_writes)

    def find_transaction(self, pages: range | None) -> Transaction:
        """Returns the last transaction that has changed the size, or the blocks of these pages. None means all pages."""
        writes = self.unsynced_writes
        pages = list_pages(0, self.size) if pages is None else pages
        for write in reversed(writes):
            resizes = self.size != writes[0].size and (not write.new or write.grows_file_within(pages))
            if write.transaction and (resizes or self._needs_blocks(write, pages)):
                return write.transaction
        return self.created_in

    def _needs_blocks(self, write: Write, pages: range | None = None) -> bool:
        """Whether the write has filled a hole in `pages` (None means all pages), and that data is still present and unsynced."""
        unsynced = {*write.new_pages} - {*write.synced_pages}
        return any(_has_block(self.fd, page) for page in unsynced if pages is None or page in pages)

    def count_allocated(self, offset: int) -> int:
        """Returns how many bytes can be written at `offset` without new disk space. A hole counts as unallocated."""
        return (self._hole.start if self._hole and offset < self._hole.stop else self.size) - offset

    def read(self, size: int, offset: int) -> bytes:
        """Reads from the real file. Raises OSError (EIO) if a sector is unreadable."""
        if self.unreadable:
            last = (min(offset + size, self.size) - 1) // READ_BYTES
            if any(offset // READ_BYTES <= sector <= last for sector in self.unreadable):
                raise OSError(5, "unreadable sector")
        return os.pread(self.fd, size, offset)

    def write(self, offset: int, new: bytes) -> int:
        old = b""
        if offset < self.size:
            old = os.pread(self.fd, min(len(new), self.size - offset), offset)
        pages = list_pages(offset, len(new))
        new_pages = tuple(n for n in pages if n * PAGE_BYTES >= self.size or not _has_block(self.fd, n))
        done = os.pwrite(self.fd, new, offset)
        self._add(Write(offset, new[:done], old[:done], self.size, new_pages))
        if offset > self.size:
            self._hole = range(self._hole.start if self._hole else self.size, offset)
        elif offset < self._hole.stop:
            self._hole = range(max(self._hole.start, offset + done), self._hole.stop)
        self.size = max(self.size, offset + done)
        if self.unreadable:
            # On real disks, a damaged sector becomes readable once all of it has been overwritten.
            self.unreadable -= set(range(-(-offset // READ_BYTES), (offset + done) // READ_BYTES))
        return done

    def notice_write(self, offset: int, new: bytes, old: bytes) -> None:
        """Adds a write to the journal that has already changed the real file, without changing its size."""
        self._add(Write(offset, new, old, self.size))

    def truncate(self, size: int) -> None:
        if size < self.size:
            old = os.pread(self.fd, _find_last_hole(self.fd, size) - size, size)
            os.ftruncate(self.fd, size)
            self._add(Write(size, None, old, self.size))
        elif size > self.size:
            os.ftruncate(self.fd, size)
            self._add(Write(size, b"", b"", self.size))
        self.size, self._hole = size, range(0)

    def allocate(self, mode: int, offset: int, size: int) -> None:
        """Does what `fallocate` does, but leaves a hole. `mode` is one of `ALLOCATION_MODES`."""
        self._is_preallocated |= not mode & PUNCH_HOLE
        if mode & ~KEEP_SIZE:
            self._zero(offset, size)
        if not mode & KEEP_SIZE and offset + size > self.size:
            self.truncate(offset + size)
        if self.writes:
            self._allocation_ends.add(offset + size)

    def _zero(self, offset: int, size: int) -> None:
        """Turns a range into a hole, without changing the size of the file."""
        for at, block in list_blocks(self.fd, offset):
            if at >= offset + size:
                break
            start = max(at, offset)
            if (old := block[start - at : offset + size - at]).strip(b"\0"):
                self.notice_write(start, bytes(len(old)), old)
        punch_hole(self.fd, offset, size)
        if self.journal_bytes > JOURNAL_BYTES_MAX:
            self.write_back()

    def sync_pages(self, upto: int, pages: range) -> None:
        """Does the same as `sync`, but only for these pages and for changes of the size."""
        fresh = self.writes[self.synced - self.applied : max(0, upto - self.applied)]
        for write in fresh:
            if not write.has_synced_pages_only:
                write.sync_pages(pages)
        self.sync(self.synced + len([*takewhile(lambda write: write.has_synced_pages_only, fresh)]))

    def sync(self, upto: int) -> None:
        """Makes the first `upto` writes durable, except those that a failed fsync dropped."""
        self.synced = max(self.synced, upto)
        done = 0
        for write in self.writes[: self.synced - self.applied]:
            if write.lost:
                break
            self.journal_bytes -= len(write.old) + len(write.new or b"")
            done += 1
        del self.writes[:done]
        self.applied += done

    def expire(self) -> None:
        """Makes the writes durable that already existed when this method was last called. This simulates how the kernel
        regularly writes old data to disk.
        """
        self.sync(self.aged)
        self.aged = self.last

    def fail_sync(self, upto: int) -> int:
        """Simulates a failed sync, which drops writes. Returns the number of dropped writes."""
        fresh = self.writes[max(0, self.synced - self.applied) : upto - self.applied]
        for write in fresh:
            write.lost = not write.has_synced_pages_only
        self.synced = max(self.synced, upto)
        return len(fresh)

    def lose(self, draws: Draws, name: str, written_back: bool, lost: Lost) -> None:
        """Simulates a power loss: each unsynced write may survive, disappear, or survive in part.

        The kernel writes whole sectors. So a sector that misses a write or a truncation misses all later writes too.
        If `written_back` is False, all unsynced writes disappear.
        """
        writes, first, synced, size = self.writes, self.applied, self.synced, self.size
        mood = draws.below(8, "mood", name) if written_back else 0
        dropped, torn = lost.writes, lost.torn
        stale, stale_from, grows_from = set[int](), math.inf, synced
        # `mood` selects the damage. 0 loses all unsynced writes, and 1 keeps all. 2 and 3 keep a random subset. 4 to 7
        # keep the writes up to a torn one, if any write spans several sectors, and otherwise act like 2.
        # A torn tail has its own cases because it is the commonest damage, but a random subset would rarely tear a
        # short write.
        cuts = [(n, at) for n, each in enumerate(writes, first) if n >= synced and (at := each.sectors[1:])]
        tail, inner = cuts[draws.below(len(cuts), "tail", name)] if cuts and mood >= 4 else (-1, range(0))
        is_scattered = mood > 1 and not inner
        self._undo()
        for number, write in enumerate(writes, start=first):
            if write.lost:
                lost.writes += 1
                self._redo_sectors(write, ())
                continue
            is_safe = number < max(synced, tail) or write.has_synced_pages_only or mood == 1
            is_written = is_scattered and not is_safe and draws.below(3, "write", name, number) != 0
            if write.new is None and (is_safe or is_written or write.has_freed_blocks):
                grows_from = max(synced, number + 1)
            kept = {n for n in write.sectors if n < stale_from} - stale if is_written else set[int]()
            if kept and not draws.below(2, "torn", name, number):
                kept = {n for n in kept if draws.below(2, "sector", name, number, n)}
            if number == tail:
                kept = {*range(write.sectors.start, inner[draws.below(len(inner), "cut", name)])}
            if is_safe or (is_written and len(kept) == len(write.sectors)):
                self._redo(write)
                continue
            self._redo_sectors(write, kept)
            stale |= {*write.sectors} - kept
            if write.new is None:
                clears = is_scattered and draws.below(2, "clear", name, number) == 1
                stale_from = min(stale_from, self._lose_truncation(write, stale, clears_page=clears))
            lost.count(is_torn=bool(kept), is_renamed=number < self.renamed)
        harm = {"drops": lost.writes - dropped, "tears": lost.torn - torn}
        if what := " and ".join(f"{verb} {count}" for verb, count in harm.items() if count):
            lost.files.append(f"{what} of the last {len(writes)} writes to {name}")
        if is_scattered and synced < self.last:
            sizes = _list_sizes(writes[grows_from - first :], size, self._allocation_ends) - {self.size}
            self._lose_size(sorted(sizes), draws, name, lost, is_renamed=synced < self.renamed)

    def _lose_size(self, sizes: list[int], draws: Draws, name: str, lost: Lost, *, is_renamed: bool) -> None:
        """May leave a size that does not match the data that survived, so that the file ends early or with zeros."""
        if sizes and draws.below(WRONG_SIZE_ODDS, "resized", name) == 1:
            size = sizes[draws.below(len(sizes), "size", name)]
            verb = "adds zeros to" if size > self.size else "cuts"
            lost.files.append(f"{verb} the end of {name}, which now has {size} bytes")
            lost.count(is_torn=True, is_renamed=is_renamed)
            os.ftruncate(self.fd, size)
            self.size = size

    def _lose_truncation(self, write: Write, stale: set[int], *, clears_page: bool) -> float:
        """Applies at most a part of a truncation. Returns the first sector at which no later write can survive.

        A truncation zeroes the rest of its last page, and frees the later blocks. These two effects reach the disk
        separately.
        """
        end = _round_up(write.offset)
        rest = range(write.offset // SECTOR_BYTES, end // SECTOR_BYTES)
        if clears_page and rest and rest.start not in stale:
            punch_hole(self.fd, write.offset, end - write.offset)
        else:
            stale.update(rest)
        if not write.has_freed_blocks:
            return rest.stop
        self._redo(Write(end, None, b"", self.size))
        return math.inf

    def write_back(self) -> None:
        """Empties the journal. Its writes become durable, except those that a failed fsync dropped: they disappear from
        the file."""
        writes = self.writes
        if any(write.lost for write in writes):
            self._undo()
            for write in writes:
                if write.lost:
                    self._redo_sectors(write, ())
                else:
                    self._redo(write)
        self.applied = self.synced = self.applied + len(writes)
        self.writes, self.journal_bytes = [], 0

    def _add(self, write: Write) -> None:
        if not self.writes:
            self._allocation_ends.clear()
        write.transaction = self.transactions.running
        self.writes.append(write)
        self.journal_bytes += len(write.old) + len(write.new or b"")

    def _undo(self) -> None:
        """Undoes all writes in the journal and empties it."""
        for write in reversed(self.writes):
            os.ftruncate(self.fd, write.size)
            if write.old:
                _put(self.fd, write.old, write.offset)
        if self.writes:
            self.size = self.writes[0].size
        self.applied += len(self.writes)
        self.synced, self.writes, self.journal_bytes = self.applied, [], 0

    def _redo(self, write: Write) -> None:
        if write.new is None:
            # The file may already be shorter, because earlier writes were lost.
            self.size = min(self.size, write.offset)
            os.ftruncate(self.fd, self.size)
        elif write.new:
            _put(self.fd, write.new, write.offset)
            self.size = max(self.size, write.offset + len(write.new))
        else:
            self.size = max(self.size, write.offset)
            os.ftruncate(self.fd, self.size)

    def _redo_sectors(self, write: Write, sectors: Container[int]) -> None:
        """Repeats only these sectors of a write, and its synced pages."""
        pages = {*write.synced_pages}
        for sector in write.sectors:
            start = max(write.offset, sector * SECTOR_BYTES)
            if sector in sectors or start // PAGE_BYTES in pages:
                part = (write.new or b"")[start - write.offset : (sector + 1) * SECTOR_BYTES - write.offset]
                self._redo(Write(start, part, b"", self.size))


def list_pages(offset: int, size: int) -> range:
    """Returns the numbers of the pages that a range of bytes touches."""
    return range(offset // PAGE_BYTES, -(-(offset + size) // PAGE_BYTES))


def find_data(fd: int, at: int) -> int | None:
    """Returns the first offset from `at` on that is not in a hole, or None if no data follows."""
    try:
        return os.lseek(fd, at, os.SEEK_DATA)
    except OSError as problem:
        if problem.errno != errno.ENXIO:
            raise
        return None


def list_blocks(fd: int, at: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yields each block of a file with its offset, except those in holes and those before `at`."""
    while (start := find_data(fd, at)) is not None:
        at = start // BLOCK * BLOCK
        yield at, os.pread(fd, BLOCK, at)
        at += BLOCK


def punch_hole(fd: int, offset: int, size: int) -> None:
    if _libc.fallocate(fd, PUNCH_HOLE | KEEP_SIZE, ctypes.c_int64(offset), ctypes.c_int64(size)):
        raise OSError(ctypes.get_errno(), "cannot punch a hole")


def _list_sizes(writes: list[Write], final_size: int, allocation_ends: set[int]) -> set[int]:
    """Returns the sizes that a file may have on disk before its first truncation: the ends of writes, pages and allocations."""
    start = writes[0].size if writes else final_size
    growth = [*takewhile(lambda write: write.new is not None, writes)]
    ends = {start, *(each.end for each in growth)}
    synced = (min(each.end, (page + 1) * PAGE_BYTES) for each in growth for page in each.synced_pages)
    low, high = max([start, *synced]), max(ends)
    page_ends = {(page + 1) * PAGE_BYTES for each in growth for page in each.pages}
    return {end for end in (*ends, *page_ends, *allocation_ends, _round_up(low)) if low <= end <= high}


def _round_up(offset: int) -> int:
    return offset + -offset % PAGE_BYTES


def _has_block(fd: int, page: int) -> bool:
    """Whether a page was written, even if only with zeros."""
    return find_data(fd, page * PAGE_BYTES) == page * PAGE_BYTES


def _find_last_hole(fd: int, at: int) -> int:
    """Returns the offset from which a file has no more data. Databases allocate large files in advance."""
    while (start := find_data(fd, at)) is not None:
        at = os.lseek(fd, start, os.SEEK_HOLE)
    return at


def _put(fd: int, content: bytes, offset: int) -> None:
    while content:
        done = os.pwrite(fd, content, offset)
        content, offset = content[done:], offset + done
