"""Makes `rdrand` and `rdseed` trap, if programs can see that the real processor has them. C++'s `random_device` uses them.

The supervisor finds them in each file of code, and replaces one byte in memory with `hlt` (see processor.py).
"""

import mmap
import os
import re
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.processor import HALT
from sunder.lockstep.supervisor.scheduler import Process

CANDIDATE = re.compile(rb"\x0f\xc7[\xf0-\xff]")
BEFORE_BYTES, AFTER_BYTES = range(96, 112), 24
TESTS_CARRY = re.compile(r"(j|set|cmov)(b|ae)|adc|sbb")

_found: dict[tuple[str, int, int], list[int]] = {}


def find_sites(fd: int) -> list[int]:
    """Returns the offsets of these instructions in an open file, without their prefixes."""
    status = os.fstat(fd)
    if (key := (os.readlink(f"/proc/self/fd/{fd}"), status.st_size, status.st_mtime_ns)) not in _found:
        _found[key] = []
        with suppress(OSError, ValueError, struct.error), mmap.mmap(fd, 0, prot=mmap.PROT_READ) as image:
            for start, end in _list_code(image):
                candidates = [each.start() for each in CANDIDATE.finditer(image, start, end)]
                _found[key] += [at for at in candidates if _is_instruction(image, at, start)]
    return _found[key]


def patch(process: Process, fd: int) -> None:
    """Patches the code that a process has mapped from this file."""
    sites, path = find_sites(fd), os.readlink(f"/proc/self/fd/{fd}")
    for line in linux.read_proc(process.pid, "maps").splitlines() if sites else ():
        span, rights, offset, _, _, *name = line.split(None, 5)
        if rights.endswith("xp") and name == [path]:
            start, end = (int(each, 16) for each in span.split("-"))
            for address in (start - int(offset, 16) + at for at in sites):
                if start <= address < end:
                    process.memory.write(address, HALT)


def _list_code(image: mmap.mmap) -> Iterator[tuple[int, int]]:
    """Yields where each section with instructions starts and ends."""
    magic, table, size, count = struct.unpack_from("5s35xQ10xHH", image)
    for number in range(count if magic == b"\x7fELF\2" else 0):
        flags, offset, length = struct.unpack_from("8xQ8xQQ", image, table + number * size)
        if flags & 4:
            yield offset, offset + length


def _is_instruction(image: mmap.mmap, at: int, start: int) -> bool:
    """The same bytes occur inside other instructions. But a disassembler falls into step wherever it begins, and real
    code then tests the carry flag."""
    import capstone  # pyright: ignore[reportMissingTypeStubs]  few files need it

    disassembler: Any = capstone.Cs(capstone.CS_ARCH_X86, capstone.CS_MODE_64)
    for first in (max(start, at - before) for before in BEFORE_BYTES):
        decoded = disassembler.disasm_lite(image[first : at + AFTER_BYTES], first)
        if names := [name for address, size, name, _ in decoded if address + size > at]:
            return names[0] in ("rdrand", "rdseed") and any(map(TESTS_CARRY.fullmatch, names))
    return False
