"""Finds the bytes that a fault has changed in a data directory, by comparing its files before and after."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from sunder.machine.disk.journal import BLOCK, list_blocks


class Content(NamedTuple):
    size: int
    blocks: dict[int, bytes]
    """By their offsets. Holes are left out."""


class Change(NamedTuple):
    """A range of a file that differs. `content` is shorter than `size` if the file now ends earlier."""

    name: str
    offset: int
    size: int
    content: bytes


MISSING = Content(0, {})


def read_files(folder: Path) -> dict[str, Content]:
    """Returns the regular files below a folder, by their relative paths."""
    found: dict[str, Content] = {}
    for parent, _, names in os.walk(folder):
        for path in (os.path.join(parent, name) for name in names):
            if stat.S_ISREG((status := os.lstat(path)).st_mode):
                with open(path, "rb") as file:
                    found[os.path.relpath(path, folder)] = Content(
                        status.st_size, dict(list_blocks(file.fileno()))
                    )
    return found


def compare(before: dict[str, Content], after: dict[str, Content]) -> Iterator[Change]:
    """Yields one change for each block that differs, from its first to its last different byte.

    >>> [*compare({"log": Content(5, {0: b"ab cd"})}, {"log": Content(4, {0: b"ab x"})})]
    [Change(name='log', offset=3, size=2, content=b'x')]
    """
    for name in sorted(before.keys() | after.keys()):
        old, new = before.get(name, MISSING), after.get(name, MISSING)
        for at in sorted(old.blocks.keys() | new.blocks.keys()):
            one, other = _read_block(old, at), _read_block(new, at)
            if one != other:
                start, end = _find_difference(one, other)
                yield Change(name, at + start, end - start, other[start:end])


def _read_block(file: Content, at: int) -> bytes:
    return file.blocks.get(at) or bytes(max(0, min(BLOCK, file.size - at)))


def _find_difference(one: bytes, other: bytes) -> tuple[int, int]:
    common = min(len(one), len(other))
    changed = (int.from_bytes(one[:common]) ^ int.from_bytes(other[:common])).to_bytes(common)
    end = len(changed.rstrip(b"\0")) if len(one) == len(other) else max(len(one), len(other))
    return common - len(changed.lstrip(b"\0")), end
