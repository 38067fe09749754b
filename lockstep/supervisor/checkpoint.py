"""Saves the memory of a controller that has loaded its code, so that later runs begin there (`Supervisor.checkpoint`).

Addresses are not randomized, so a new process of the same command can take over the memory of an earlier one.
"""

import mmap
import os
import re
import stat
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import msgspec
from xxhash import xxh3_128_hexdigest

from sunder.lockstep.host import find_cache
from sunder.lockstep.protocol import Command
from sunder.lockstep.supervisor import clock, linux
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.scheduler import Thread
from sunder.lockstep.supervisor.tracee import NUMBER, RAX, RIP, Address
from sunder.machine.syscalls import Call

FOLDER = find_cache() / "checkpoints"
KEPT = 8
"""The number of checkpoints in the cache. Each has about 50 MB."""

MAP_FIXED, SYSCALL_BYTES = 0x10, 2
PRIVATE = mmap.MAP_PRIVATE | MAP_FIXED
REGION = re.compile(r"(?m)^(\w+)-(\w+) (\S+) (\w+) \S+ \S+ *(.*)\n(?:.*\n)*?Anonymous: +(\d+)")
"""Matches an entry of /proc/PID/smaps."""


class Stamp(NamedTuple):
    size: int
    modified_ns: int
    changed_ns: int


class Region(msgspec.Struct, array_like=True):
    start: Address
    end: Address
    rights: int
    name: str
    offset: int
    content: memoryview | None
    """None if it is that of the file `name`."""


class Checkpoint(msgspec.Struct):
    stamps: dict[str, Stamp | None]
    """The files and folders that the process has tried to read."""
    registers: list[int]
    next_mapping: Address
    exit_futex: Address
    regions: list[Region]


class Checkpoints:
    """The checkpoint of one command. It only saves time, so a cache that fails is no error."""

    def __init__(self, kernel: Kernel, command: Command) -> None:
        self._kernel, self._is_restored = kernel, False
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()  # the same kernel, and the same processor
        self._file = FOLDER / xxh3_128_hexdigest(msgspec.json.encode((command, boot)))

    def save(self, thread: Thread) -> None:
        """Saves the process of a thread that is about to make a system call. A restored one makes that call again."""
        process = thread.process
        assert len(process.threads) == 1, process.threads
        if self._is_restored:
            return
        registers = thread.registers[:]
        registers[RIP] -= SYSCALL_BYTES
        registers[RAX], registers[NUMBER] = registers[NUMBER], -1
        stamps = dict(self._stamp(thread, self._kernel.files.opened[thread.node]))
        if any(each and each.changed_ns >= self._kernel.metadata.began_ns for each in stamps.values()):
            return  # the process may have read the file before its change
        regions = [*_read_regions(thread)]
        saved = Checkpoint(stamps, registers, process.next_mapping, thread.exit_futex, regions)
        with suppress(OSError):
            FOLDER.mkdir(parents=True, exist_ok=True)
            for old in sorted(FOLDER.iterdir(), key=os.path.getmtime, reverse=True)[KEPT - 1 :]:
                old.unlink(missing_ok=True)
            with tempfile.NamedTemporaryFile(dir=FOLDER) as file:
                file.write(msgspec.msgpack.encode(saved))
                file.flush()
                self._file.unlink(missing_ok=True)
                os.link(file.name, self._file)

    def restore(self, thread: Thread) -> None:
        """Brings a process that has just called exec to its checkpoint, unless one of its files has changed since."""
        try:
            with self._file.open("rb") as file:
                content = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
            saved = msgspec.msgpack.decode(content, type=Checkpoint)
            os.utime(self._file)
        except OSError, ValueError, msgspec.DecodeError:
            return
        if any(saved.stamps[path] != stamp for path, stamp in self._stamp(thread, saved.stamps)):
            return
        thread.registers[RIP] = clock.SCRATCH_CODE  # the program's own code is about to be replaced
        for name, regions in groupby(saved.regions, lambda each: each.name if each.content is None else ""):
            if name:
                _map_file(thread, name, regions)
            else:
                _restore_contents(thread, regions)
        thread.registers[:] = saved.registers
        thread.save_registers()
        thread.process.next_mapping, thread.exit_futex = saved.next_mapping, saved.exit_futex
        self._kernel.files.opened[thread.node] |= dict.fromkeys(saved.stamps)
        self._is_restored = True

    def _stamp(self, thread: Thread, paths: Iterable[str]) -> Iterator[tuple[str, Stamp | None]]:
        """Yields None for a path that is missing, and for a folder or a device that this run has made."""
        for path in paths:
            try:
                fd = linux.open_in_root(thread.node.root, path, os.O_PATH)
            except OSError:
                yield path, None
                continue
            status = os.fstat(fd)
            os.close(fd)
            is_own = status.st_ctime_ns >= self._kernel.metadata.began_ns and not stat.S_ISREG(status.st_mode)
            yield path, None if is_own else Stamp(status.st_size, status.st_mtime_ns, status.st_ctime_ns)


def _read_regions(thread: Thread) -> Iterator[Region]:
    for *span, rights, offset, name, changed_kb in REGION.findall(linux.read_proc(thread.tid, "smaps")):
        start, end = (int(each, 16) for each in span)
        if name != clock.FILE and not name.startswith("[v"):  # each process has its own clock and vDSO
            is_file = name.startswith("/") and not (int(changed_kb) or name.endswith(" (deleted)"))
            content = None if is_file else memoryview(thread.memory.read(start, end - start))
            bits = sum(1 << place for place, letter in enumerate("rwx") if letter in rights)
            yield Region(start, end, bits, name, int(offset, 16), content)


def _map_file(thread: Thread, name: str, regions: Iterable[Region]) -> None:
    thread.memory.write(clock.SCRATCH, os.fsencode(name) + b"\0")
    fd = _call(thread, Call.open, clock.SCRATCH, os.O_RDONLY)
    for each in regions:
        _call(thread, Call.mmap, each.start, each.end - each.start, each.rights, PRIVATE, fd, each.offset)
    _call(thread, Call.close, fd)


def _restore_contents(thread: Thread, regions: Iterable[Region]) -> None:
    for each in regions:
        assert each.content is not None, each
        if each.name == "[heap]":
            _call(thread, Call.brk, each.end)
        elif each.name == "[stack]":  # it grows only when the process itself writes there
            _call(thread, Call.getcwd, each.start, clock.PAGE_BYTES)
        else:
            place = each.start, each.end - each.start, each.rights
            _call(thread, Call.mmap, *place, PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)
        thread.memory.write(each.start, each.content)


def _call(thread: Thread, number: Call, *arguments: int) -> int:
    result = thread.inject(number, *arguments)
    assert result >= 0, (number, arguments, result)
    return result
