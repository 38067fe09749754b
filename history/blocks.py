"""Compresses a history in blocks. Together they form an ordinary gzip file, which `zcat` and `zgrep` can read.

Each block is a gzip member with whole lines. So a reader can begin at any block, and can follow a file that still grows.
"""

import gzip
import os
import zlib
from typing import BinaryIO

from sunder.history.history import Malformed

GZIP = b"\x1f\x8b"

LEVEL = 3
"""Higher levels cost twice the time, and save little more."""

READ_BYTES = 1 << 16
TEXT_BYTES_MAX = 1 << 20
"""The most text that one read returns, because a small file from a stranger may unpack to gigabytes."""

COMMENT_BYTES_MAX = 1 << 10
_COMMENT_BEGIN = GZIP + b"\x08\x10" + bytes(5) + b"\xff"  # RFC 1952: deflate, FCOMMENT, no time, any system
_COMMENT_END = (
    b"\0" + b"\x03\0" + bytes(8)
)  # the end of the comment, no data, their checksum and their length


def compress(lines: bytes) -> bytes:
    """Returns one block. Equal lines give equal blocks."""
    return gzip.compress(lines, LEVEL, mtime=0)


def make_comment(text: bytes) -> bytes:
    """Returns a block without lines, which has a comment in its gzip header. Every reader of the lines skips it."""
    assert b"\0" not in text and len(text) <= COMMENT_BYTES_MAX, text
    return _COMMENT_BEGIN + text + _COMMENT_END


def read_comment(file: BinaryIO) -> bytes:
    """Returns the text of the comment with which a file ends, or nothing."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(0, size - len(_COMMENT_BEGIN) - COMMENT_BYTES_MAX - len(_COMMENT_END)))
    _, begin, rest = file.read().rpartition(_COMMENT_BEGIN)
    return rest.removesuffix(_COMMENT_END) if begin and rest.endswith(_COMMENT_END) else b""


class Blocks:
    """Reads the text of a file piece by piece, from its current position. The file may be compressed, or plain text."""

    def __init__(self, file: BinaryIO, *, is_compressed: bool) -> None:
        self._file = file
        self._is_compressed = is_compressed
        self._unpacker: zlib._Decompress | None = None  # pyright: ignore[reportPrivateUsage]
        self._waiting = b""
        """What was read from the file, but is not unpacked yet."""

    @property
    def border(self) -> int | None:
        """The position in the file at which another reader could continue. None inside a block."""
        return None if self._unpacker else self._file.tell() - len(self._waiting)

    def read(self) -> bytes:
        """Returns the next piece, or nothing at the current end of the file. Raises Malformed if a block is damaged."""
        if not self._is_compressed:
            return self._file.read(TEXT_BYTES_MAX // 4)
        while True:
            if self._unpacker is None:  # after a power failure, a file may end with zeros
                self._waiting = self._waiting.lstrip(b"\0")
            if text := self._unpack() if self._waiting or self._unpacker else b"":
                return text
            if not self._waiting:
                self._waiting = self._file.read(READ_BYTES)
                if not self._waiting:
                    return b""

    def _unpack(self) -> bytes:
        unpacker = self._unpacker = self._unpacker or zlib.decompressobj(wbits=31)
        try:
            text = unpacker.decompress(self._waiting, TEXT_BYTES_MAX)
        except zlib.error as problem:
            raise Malformed(f"the compressed file is damaged ({problem}); get another copy") from None
        self._waiting = unpacker.unused_data if unpacker.eof else unpacker.unconsumed_tail
        if unpacker.eof:
            self._unpacker = None
        return text
