"""Finds the bytes that a fault has changed in a data directory. It reads only the blocks that can have changed."""

import os
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from sunder.machine.disk.journal import BLOCK, File, find_data

CONTENT_BYTES_MAX = 4 << 20
"""The further changes of one fault come without their content, so that a large rollback does not fill the capture."""


class Change(NamedTuple):
    """A range of a file that differs. It has no `content` if the file now ends before it, or beyond CONTENT_BYTES_MAX."""

    name: str
    offset: int
    size: int
    content: bytes


class Before:
    """The files before a fault. They stay open, so those that the fault deletes or replaces can still be read."""

    def __init__(self, files: Iterable[tuple[str, File]]) -> None:
        self._files = {name: (file, file.size) for name, file in files}
        self._blocks: dict[File, dict[int, bytes]] = {file: {} for file, _ in self._files.values()}

    def save(self, file: File, offset: int, size: int) -> None:
        """Keeps the blocks of a range that is about to change in place."""
        if (blocks := self._blocks.get(file)) is not None:
            for at in _list_offsets(offset, min(offset + size, file.size)):
                if at not in blocks:
                    blocks[at] = os.pread(file.fd, BLOCK, at)

    def compare(self, files: Iterable[tuple[str, File]]) -> Iterator[Change]:
        """Yields a change for each block that differs, from its first to its last different byte, and one for a lost end."""
        after, room = dict(files), CONTENT_BYTES_MAX
        for name in sorted(self._files.keys() | after.keys()):
            old, old_size = self._files.get(name, (None, 0))
            size = new.size if (new := after.get(name)) else 0
            for at, one, other in self._pair_blocks(old, old_size, new) if new else ():
                if one != other:
                    start, end = _find_difference(one, other)
                    room -= end - start
                    yield Change(name, at + start, end - start, other[start:end] if room >= 0 else b"")
            if size < old_size:
                yield Change(name, size, old_size - size, b"")

    def _pair_blocks(self, old: File | None, old_size: int, new: File) -> Iterator[tuple[int, bytes, bytes]]:
        """Yields the offset, the old and the new content of each block that may differ, up to the end of the new file."""
        saved = self._blocks[old] if old else {}
        if old and os.path.sameopenfile(old.fd, new.fd):
            offsets = {*saved, *_list_data(new, old_size)}
        else:
            offsets = {*saved, *_list_data(new, 0), *(_list_data(old, 0) if old else ())}
        for at in sorted(each for each in offsets if each < new.size):
            block = saved.get(at) or (os.pread(old.fd, BLOCK, at) if old else b"")
            yield at, block[: max(0, min(old_size, new.size) - at)], os.pread(new.fd, BLOCK, at)


def _list_offsets(start: int, end: int) -> range:
    return range(start - start % BLOCK, end, BLOCK)


def _list_data(file: File, at: int) -> Iterator[int]:
    """Yields the offsets of the blocks from `at` on, except for holes."""
    while (start := find_data(file.fd, at)) is not None:
        yield from _list_offsets(start, at := os.lseek(file.fd, start, os.SEEK_HOLE))


def _find_difference(old: bytes, new: bytes) -> tuple[int, int]:
    """`new` may be longer.

    >>> _find_difference(b"ab cd", b"ab xd"), _find_difference(b"ab", b"abc")
    ((3, 4), (2, 3))
    """
    changed = (int.from_bytes(old) ^ int.from_bytes(new[: len(old)])).to_bytes(len(old))
    end = len(changed.rstrip(b"\0")) if len(old) == len(new) else len(new)
    return len(old) - len(changed.lstrip(b"\0")), end
