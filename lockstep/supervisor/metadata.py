"""What programs can find out about files: their times, numbers and owners, and the order in a directory.

The real values depend on the host and on the real clock, so the supervisor replaces them.

Folders behave as in ext4. The position of an entry is a hash of its name, and the seed chooses the hash function. So
the order looks random, but an entry keeps its place while others come and go.
"""

import errno
import os
import shutil
import stat
import struct
from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass, replace

from xxhash import xxh3_64_intdigest

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import SECOND
from sunder.lockstep.supervisor.scheduler import Node, Scheduler, Thread
from sunder.lockstep.supervisor.splits import Key
from sunder.lockstep.supervisor.time import REALTIME
from sunder.lockstep.supervisor.tracee import NUMBER, Address
from sunder.machine.syscalls import Call

STAT = struct.Struct("QQQIII4xQqqqqqqqqq")
DEVICE = os.makedev(8, 0)
BLOCK_BYTES = 4096
PYCACHE = "__pycache__"
FIRST_HASH, END = 1 << 23, (1 << 31) - 1
"""Positions in a folder. Lower ones are for the numbers in /proc, and some file systems allow no higher ones."""

Listing = list[tuple[int, list[str]]]
"""The positions in a folder in ascending order, each with its names. Rarely, two names have the same hash."""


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
    listing: Listing | None = None
    """The entries of a folder that a program has begun to read, until the folder changes."""


class Metadata:
    """`began_ns` is a real time. Regular files that are older come from the host, and keep their dates."""

    def __init__(self, scheduler: Scheduler, began_ns: int) -> None:
        self._scheduler = scheduler
        self.began_ns = began_ns
        self._known: dict[Node, dict[Key, Attributes]] = {}
        self._first_numbers: dict[Node, int] = {}

    def find(self, node: Node, key: Key) -> Attributes:
        known = self._known.setdefault(node, {})
        if key not in known:
            known[key] = Attributes(len(known) + self._first_numbers.get(node, 2))
        return known[key]

    def forget(self, node: Node) -> None:
        """Gives all files of a node new numbers. A loader that has seen the old ones must not meet them again."""
        self._known[node], self._first_numbers[node] = {}, 1 << 20

    def notice_copy(self, node: Node, old: os.stat_result, new: os.stat_result) -> None:
        """Gives a copy the number, the owner and the times that the original has now."""
        if known := self._known.get(node, {}).get((old.st_dev, old.st_ino)):
            self._known[node][new.st_dev, new.st_ino] = replace(known, listing=None)

    def touch(self, node: Node, key: Key) -> None:
        """Notes a change of the content."""
        known = self.touch_status(node, key)
        known.modified_ns, known.listing = known.changed_ns, None
        if known.accessed_ns is None:
            known.accessed_ns = known.changed_ns

    def touch_status(self, node: Node, key: Key) -> Attributes:
        """Notes any change, such as one of the owner or the name."""
        known = self.find(node, key)
        known.changed_ns = node.clock.round_to_coarse_ns(self.read_clock_ns(node))
        return known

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
        """Answers `getdents64` and `getdents`. `only` limits the names."""
        if (position := os.lseek(fd, 0, os.SEEK_CUR)) >= END:
            return 0
        node, status, content = thread.node, os.fstat(fd), b""
        known = self.find(node, (status.st_dev, status.st_ino))
        if known.listing is None or not position:
            known.listing = _list(node, fd, only)
        listing, is_old = known.listing, thread.registers[NUMBER] == Call.getdents
        for index in range(bisect_left(listing, position, key=lambda each: each[0]), len(listing)):
            position, names = listing[index]
            following = listing[index + 1][0] if index + 1 < len(listing) else END
            entries = b"".join(self._pack_entry(node, fd, name, following, is_old=is_old) for name in names)
            if len(content) + len(entries) > room:
                break
            content += entries
        else:
            position, known.listing = END, None
        if content:
            thread.memory.write(address, content)
        os.lseek(fd, position, os.SEEK_SET)
        return len(content) if content or position == END else -errno.EINVAL

    def remove_hidden(self, node: Node, fd: int) -> None:
        """Empties a folder that looks empty to the node."""
        if os.listdir(fd) == [PYCACHE] and self._is_hidden(node, PYCACHE, os.lstat(PYCACHE, dir_fd=fd)):
            shutil.rmtree(PYCACHE, dir_fd=fd)

    def _is_hidden(self, node: Node, name: str, status: os.stat_result) -> bool:
        """Listings leave out the compiled Python of the host (bytecode.py)."""
        return name == PYCACHE and (status.st_dev, status.st_ino) not in self._known.get(node, ())

    def _pack_entry(self, node: Node, fd: int, name: str, following: int, *, is_old: bool) -> bytes:
        """Returns a `struct linux_dirent64`, or nothing for a name that listings leave out. The old form has the type last."""
        try:
            status = os.stat(name, dir_fd=fd, follow_symlinks=False)
        except OSError:  # it has just been deleted, or is a link that only the node can read
            return b""
        if self._is_hidden(node, name, status):
            return b""
        number, text = self.find(node, (status.st_dev, status.st_ino)).number, os.fsencode(name)
        size, kind = (19 + len(text)) // 8 * 8 + 8, bytes([stat.S_IFMT(status.st_mode) >> 12])
        head = struct.pack("QqH", number, following, size)
        text = text.ljust(size - len(head) - 1, b"\0")
        return head + (text + kind if is_old else kind + text)


def _list_names(fd: int) -> list[str]:
    os.lseek(fd, 0, os.SEEK_SET)  # `listdir` begins at the position of the descriptor
    return os.listdir(fd)


def _list(node: Node, fd: int, only: list[str] | None) -> Listing:
    """As in Linux, /proc lists the dots first, and numbers in ascending order."""
    places: dict[int, list[str]] = {}
    is_proc = f"{linux.read_path(f'/proc/self/fd/{fd}')}/".startswith("/proc/")
    for name in [".", "..", *sorted(_list_names(fd) if only is None else only)]:
        if is_proc and name in (".", ".."):
            position = len(name)
        elif is_proc and name.isdecimal():
            position = 3 + int(name)
        else:
            digest = xxh3_64_intdigest(os.fsencode(name), node.folder_seed)
            position = FIRST_HASH + digest % (END - FIRST_HASH)
        places.setdefault(position, []).append(name)
    return sorted(places.items())
