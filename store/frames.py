"""The frames in which the log stores its records, and a reader that skips damage.

    frame = magic (2 bytes) | length (4) | checksum (4) | payload

A copy of a frame may appear in the wrong place: inside a stored value, or in a misplaced disk sector. To detect such
copies, the checksum also covers the file's name and the frame's offset.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable

import msgspec

from .runtime import Disk, DiskError

MAGIC = b"\x53\xd7"
_HEAD = struct.Struct(">2sII")
HEAD_BYTES = _HEAD.size
_head = _HEAD.pack
_crc = zlib.crc32

_SPREAD = 0x9E3779B1
"""A factor that mixes the offset into the checksum's start value. It is odd, so that different offsets give different
values.
"""

SECTOR_BYTES = 4096
"""Unreadable parts of a file are skipped in units of this size."""


def seed_of(name: str) -> int:
    """Returns the start value for the checksums in the file with this name."""
    return _crc(name.encode())


def encode_frames(payloads: Iterable[bytes], seed: int, offset: int) -> bytes:
    """Encodes payloads as frames. `seed` identifies the file (`seed_of`), and `offset` is the position of the
    first frame."""
    parts: list[bytes] = []
    for payload in payloads:
        length = len(payload)
        start = (seed ^ offset * _SPREAD ^ length) & 0xFFFFFFFF
        parts.append(_head(MAGIC, length, _crc(payload, start)))
        parts.append(payload)
        offset += HEAD_BYTES + length
    return b"".join(parts)


class Part(msgspec.Struct, frozen=True, gc=False):
    """A part of a file: either a valid frame, or damaged bytes. For damaged bytes, `payload` is None."""

    offset: int
    end: int
    payload: bytes | None


class Reader:
    """Reads the frames of a file from the position `start` up to `size`. It skips damaged and unreadable parts and reports them."""

    def __init__(self, disk: Disk, name: str, size: int, start: int = 0) -> None:
        self._disk = disk
        self._name = name
        self._seed = seed_of(name)
        self._size = size
        self._buffer = b""
        self._start = start
        """Position of the buffer in the file."""
        self._damaged_from: int | None = None

    def slice(self, bytes_max: int) -> list[Part] | None:
        """Reads up to `bytes_max` more bytes and returns the frames that are now complete. Returns None at the end
        of the file."""
        have = self._start + len(self._buffer)
        if have >= self._size and not self._buffer and self._damaged_from is None:
            return None
        more = read(self._disk, self._name, have, min(bytes_max, self._size - have))
        if not more:
            self._size = have  # end here, because the file is shorter than expected
        self._buffer += more
        whole = self._start + len(self._buffer) >= self._size
        found: list[Part] = []
        at = 0
        while at < len(self._buffer):
            end, payload = self._frame_at(at)
            if payload is not None:
                self._end_damage(found, self._start + at)
                found.append(Part(self._start + at, self._start + end, payload))
                at = end
            elif end and not whole:
                break  # read more first, because this may be only a part of a frame
            else:
                if self._damaged_from is None:
                    self._damaged_from = self._start + at
                at = self._buffer.find(MAGIC, at + 1)
                if at == -1:
                    # Keep the last byte if it may be the first half of the magic number.
                    at = len(self._buffer) - (not whole and self._buffer.endswith(MAGIC[:1]))
                    break
        self._buffer = self._buffer[at:]
        self._start += at
        if whole:
            self._end_damage(found, self._start)
        return found

    def _end_damage(self, found: list[Part], end: int) -> None:
        if self._damaged_from is not None:
            found.append(Part(self._damaged_from, end, None))
            self._damaged_from = None

    def _frame_at(self, at: int) -> tuple[int, bytes | None]:
        """Reads the frame at this position of the buffer.

        Returns (end, payload) if the frame is valid, and (0, None) if there is no valid frame. Returns (1, None) if
        more bytes are needed to decide.
        """
        buffer = self._buffer
        start = at + HEAD_BYTES
        offset = self._start + at
        if start > len(buffer):
            return int(offset + HEAD_BYTES <= self._size), None
        magic, length, check = _HEAD.unpack_from(buffer, at)
        if magic != MAGIC or not length or offset + HEAD_BYTES + length > self._size:
            return 0, None
        end = start + length
        if end > len(buffer):
            return 1, None
        payload = buffer[start:end]
        if _crc(payload, (self._seed ^ offset * _SPREAD ^ length) & 0xFFFFFFFF) != check:
            return 0, None
        return end, payload


def read(disk: Disk, name: str, offset: int, size: int) -> bytes:
    """Reads a part of a file, with zeros in place of unreadable sectors."""
    try:
        return disk.read(name, offset, size)
    except DiskError:
        parts: list[bytes] = []
        while size > 0:
            step = min(size, SECTOR_BYTES - offset % SECTOR_BYTES)
            try:
                parts.append(disk.read(name, offset, step))
            except DiskError:
                parts.append(bytes(step))
            offset += step
            size -= step
        return b"".join(parts)
