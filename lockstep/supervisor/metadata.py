"""What programs can find out about files: their times, numbers and owners, and the order in a directory.

The real values depend on the host and on the real clock, so the supervisor replaces them.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import struct
from bisect import bisect
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from sunder.lockstep.supervisor.clock import SECOND
from sunder.lockstep.supervisor.scheduler import Node, Scheduler, Thread
from sunder.lockstep.supervisor.time import REALTIME
from sunder.lockstep.supervisor.tracee import NUMBER, Address
from sunder.machine.syscalls import Call

Key = tuple[int, int]
"""The real device and inode of a file."""

STAT = struct.Struct("QQQIII4xQqqqqqqqqq")
DEVICE = os.makedev(8, 0)
BLOCK_BYTES = 4096
PYCACHE = "__pycache__"
TYPE_AT = 18
"""The offset of the type in a `struct linux_dirent64`."""
LISTINGS_KEPT = 1_000
"""Later listings are forgotten at their end, so `seekdir` cannot return to them."""


@dataclass(slots=True)
class Attributes:
    number: int
    changed_ns: int | None = None
    """The node's wall clock at the last change."""
    modified_ns: int | None = None
    accessed_ns: int | None = None
    """Reads do not change this time, as with the mount option `noatime`."""
    user: int | None = None
    """None for a file that nobody has given away. It belongs to whoever asks."""
    group: int | None = None


class Listing(NamedTuple):
    """The entries of a folder that a program has begun to read. The position of its descriptor names the next one."""

    start: int
    end: int
    """The next listing starts right after this position, because some file systems allow only 31 bits."""
    entries: list[bytes]


class Metadata:
    """`began_ns` is a real time. Regular files that are older come from the host, and keep their dates."""

    def __init__(self, scheduler: Scheduler, began_ns: int) -> None:
        self._scheduler = scheduler
        self.began_ns = began_ns
        self._known: dict[Node, dict[Key, Attributes]] = {}
        self._first_numbers: dict[Node, int] = {}
        self._listings: dict[Node, list[Listing]] = {}

    def find(self, node: Node, key: Key) -> Attributes:
        known = self._known.setdefault(node, {})
        if key not in known:
            known[key] = Attributes(len(known) + self._first_numbers.get(node, 2))
        return known[key]

    def forget(self, node: Node) -> None:
        """Gives all files of a node new numbers. A loader that has seen the old ones must not meet them again."""
        self._known[node], self._first_numbers[node] = {}, 1 << 20
        self._listings.pop(node, None)

    def touch(self, node: Node, key: Key) -> None:
        known = self.find(node, key)
        known.changed_ns = known.modified_ns = self.read_clock_ns(node)
        if known.accessed_ns is None:
            known.accessed_ns = known.changed_ns

    def read_clock_ns(self, node: Node) -> int:
        return node.clock.read_ns(REALTIME, self._scheduler.now_ns)

    def repair_stat(self, thread: Thread, address: Address, changes: Mapping[int, int] = {}) -> int:
        """Makes the current call, which writes a `struct stat` to this address. `changes` is as for `execute`."""
        if failed := thread.execute(changes):
            return failed
        device, inode, links, mode, owner, _, special, size, *_, seconds, rest_ns, _, _ = STAT.unpack(
            thread.memory.read(address, STAT.size)
        )
        known, first_ns = self.find(thread.node, (device, inode)), seconds * SECOND + rest_ns
        if first_ns >= self.began_ns or not stat.S_ISREG(mode):
            first_ns = thread.node.clock.epoch_ns
        if stat.S_ISDIR(mode):
            size, links = BLOCK_BYTES, min(links, 1)  # 1 says that the number of subfolders is unknown
        user = thread.users[1] if known.user is None else known.user
        group = thread.groups[1] if known.group is None else known.group
        # Only the caller's own files have a real owner here, which is 0.
        if owner and not thread.node.has_root:
            user = group = 0
        blocks, times = -(-size // BLOCK_BYTES) * 8, list[int]()
        for time_ns in (known.accessed_ns, known.modified_ns, known.changed_ns):
            times += divmod(first_ns if time_ns is None else time_ns, SECOND)
        thread.memory.write(
            address,
            STAT.pack(
                DEVICE, known.number, links, mode, user, group, special, size, BLOCK_BYTES, blocks, *times
            ),
        )
        return 0

    def read_folder(
        self, thread: Thread, fd: int, address: Address, room: int, only: list[str] | None
    ) -> int:
        """Answers `getdents64` in the order of the names. `only` limits them."""
        listings = self._listings.setdefault(thread.node, [Listing(0, 0, [])])
        if not (position := os.lseek(fd, 0, os.SEEK_CUR)):
            position = listings[-1].end + 1
            entries = self._list(thread.node, fd, only, position)
            listings.append(Listing(position, position + len(entries), entries))
        number = bisect(listings, position, key=lambda each: each.start) - 1
        start, _, entries = listings[number]
        index, content = position - start, bytearray()
        is_old = thread.registers[NUMBER] == Call.getdents  # it puts the type last
        while index < len(entries) and len(content) + len(entries[index]) <= room:
            entry = entries[index]
            content += entry[:TYPE_AT] + entry[TYPE_AT + 1 :] + entry[TYPE_AT:][:1] if is_old else entry
            index += 1
        os.lseek(fd, start + index, os.SEEK_SET)
        if content:
            thread.memory.write(address, content)
        elif index < len(entries):
            return -errno.EINVAL
        elif number > LISTINGS_KEPT:
            entries.clear()
        return len(content)

    def remove_hidden(self, node: Node, fd: int) -> None:
        """Empties a folder that looks empty to the node."""
        if os.listdir(fd) == [PYCACHE] and self._is_hidden(node, PYCACHE, os.lstat(PYCACHE, dir_fd=fd)):
            shutil.rmtree(PYCACHE, dir_fd=fd)

    def _is_hidden(self, node: Node, name: str, status: os.stat_result) -> bool:
        """Listings leave out the compiled Python of the host (bytecode.py)."""
        return name == PYCACHE and (status.st_dev, status.st_ino) not in self._known.get(node, ())

    def _list(self, node: Node, fd: int, only: list[str] | None, start: int) -> list[bytes]:
        """Returns the entries of a folder as `struct linux_dirent64`. Each names the position of the next one."""
        entries: list[bytes] = []
        for name in [".", "..", *sorted(os.listdir(fd) if only is None else only)]:
            try:
                status = os.stat(name, dir_fd=fd, follow_symlinks=False)
            except OSError:  # it has just been deleted, or is a link that only the node can read
                continue
            if self._is_hidden(node, name, status):
                continue
            number, text = self.find(node, (status.st_dev, status.st_ino)).number, os.fsencode(name)
            size = (19 + len(text)) // 8 * 8 + 8
            head = struct.pack(
                "QqHB", number, start + len(entries) + 1, size, stat.S_IFMT(status.st_mode) >> 12
            )
            entries.append((head + text).ljust(size, b"\0"))
        return entries
