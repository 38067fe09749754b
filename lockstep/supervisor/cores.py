"""Writes core dumps, in the format of Linux. All threads stand still anyway, so the run does not notice."""

import ctypes
import os
import shutil
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import PAGE_BYTES
from sunder.lockstep.supervisor.scheduler import Node, Process, Thread
from sunder.lockstep.supervisor.tracee import GETFPREGS, GETREGS

HEADER, SEGMENT = struct.Struct("<16sHHIQQQIHHH6x"), struct.Struct("<IIQQQQQQ")
ET_CORE, X86_64, PT_LOAD, PT_NOTE = 4, 62, 1, 4
NT_PRSTATUS, NT_FPREGSET, NT_PRPSINFO, NT_AUXV, NT_FILE = 1, 2, 3, 6, 0x46494C45
PF_X, PF_W, PF_R = 1, 2, 4
CHUNK_BYTES = 1 << 16


class Region(NamedTuple):
    start: int
    end: int
    rights: str
    offset: int
    path: str


def dump(process: Process, folder: Path, current: Thread | None) -> None:
    """Makes a folder with the files `core` and `program`, and with the libraries. A debugger selects the `current` thread."""
    folder.mkdir(parents=True)
    regions, program = [*list_regions(process)], Path(f"/proc/{process.pid}/exe")
    for path in {each.path for each in regions if "x" in each.rights} - {"", os.readlink(program)}:
        with suppress(OSError):  # the file may have been deleted
            _copy_library(process.node, Path(path), folder)
    shutil.copy(program, folder / "program")
    with (folder / "core").open("wb") as file:
        _write_core(file, process, regions, current)


def list_regions(process: Process) -> Iterator[Region]:
    for line in Path(f"/proc/{process.pid}/maps").read_bytes().splitlines():
        span, rights, offset, _, inode, *name = os.fsdecode(line).split(maxsplit=5)
        start, end = (int(each, 16) for each in span.split("-"))
        if "r" in rights and start < 1 << 63:
            yield Region(start, end, rights, int(offset, 16), name[0] if int(inode) else "")


def _copy_library(node: Node, path: Path, folder: Path) -> None:
    """Also copies the links to it, because a debugger looks for the name that the program has asked for."""
    with open(linux.open_in_root(node.root, str(path), os.O_RDONLY), "rb") as file:
        (folder / path.name).write_bytes(file.read())
    with linux.closing(linux.open_in_root(node.root, str(path.parent), os.O_DIRECTORY)) as parent:
        for each in [*os.scandir(parent)]:
            if each.is_symlink() and os.readlink(each.name, dir_fd=parent) == path.name:
                (folder / each.name).symlink_to(path.name)


def _write_core(file: BinaryIO, process: Process, regions: list[Region], current: Thread | None) -> None:
    notes = b"".join(
        struct.pack("<III8s", 5, len(content), kind, b"CORE") + content + bytes(-len(content) % 4)
        for kind, content in _list_notes(process, regions, current)
    )
    at = HEADER.size + SEGMENT.size * (1 + len(regions))
    segments = [SEGMENT.pack(PT_NOTE, 0, at, 0, 0, len(notes), 0, 4)]
    at += len(notes)
    for each in regions:
        at += -at % PAGE_BYTES
        size, flags = (
            _copy_memory(process, each, file, at),
            PF_R | (PF_W if "w" in each.rights else 0) | (PF_X if "x" in each.rights else 0),
        )
        segments.append(SEGMENT.pack(PT_LOAD, flags, at, each.start, 0, size, size, PAGE_BYTES))
        at += size
    file.truncate(at)
    file.seek(0)
    sizes = HEADER.size, SEGMENT.size, len(segments)
    file.write(HEADER.pack(b"\x7fELF\2\1\1", ET_CORE, X86_64, 1, 0, HEADER.size, 0, 0, *sizes))
    file.writelines([*segments, notes])


def _copy_memory(process: Process, region: Region, file: BinaryIO, at: int) -> int:
    """Returns how many bytes could be read, because a mapping may be longer than its file. Zeros become holes."""
    size = 0
    for address in range(region.start, region.end, CHUNK_BYTES):
        try:
            content = process.memory.read(address, min(CHUNK_BYTES, region.end - address))
        except OSError:
            break
        if content != bytes(len(content)):
            file.seek(at + address - region.start)
            file.write(content)
        size = address - region.start + len(content)
    return size


def _list_notes(
    process: Process, regions: list[Region], current: Thread | None
) -> Iterator[tuple[int, bytes]]:
    command = Path(f"/proc/{process.pid}/cmdline").read_bytes().replace(b"\0", b" ")
    yield NT_PRPSINFO, struct.pack("<24xi12x16s79sx", process.local_id, process.name.encode(), command)
    yield NT_AUXV, Path(f"/proc/{process.pid}/auxv").read_bytes()
    files = [each for each in regions if each.path]
    places = [struct.pack("<3Q", each.start, each.end, each.offset // PAGE_BYTES) for each in files]
    names = [os.fsencode(each.path) + b"\0" for each in files]
    yield NT_FILE, b"".join([struct.pack("<2Q", len(files), PAGE_BYTES), *places, *names])
    for thread in sorted(process.threads, key=lambda each: each is not current):
        general, floating = ctypes.create_string_buffer(216), ctypes.create_string_buffer(512)
        linux.ptrace(GETREGS, thread.tid, 0, ctypes.byref(general))
        linux.ptrace(GETFPREGS, thread.tid, 0, ctypes.byref(floating))
        yield NT_PRSTATUS, struct.pack("<32xi76x216sq", thread.local_id, general.raw, 1)
        yield NT_FPREGSET, floating.raw
