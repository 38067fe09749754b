"""Answers the kernel's FUSE requests.

The kernel does not cache names and attributes, so restored files are visible immediately. It caches the pages of open
files, because mmap needs this, but it still sends all writes to this program immediately.
"""

from __future__ import annotations

import errno
import math
import os
import stat
import struct
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import TypeVar

from sunder.machine.disk.faults import Faults
from sunder.machine.disk.journal import (
    ALLOCATION_MODES,
    JOURNAL_BYTES_MAX,
    PUNCH_HOLE,
    File,
    Inode,
)
from sunder.machine.disk.names import USER, Folder, read_attributes
from sunder.machine.disk.tree import Tree

from . import fuse

T = TypeVar("T", bound=Inode)


class Layer:
    """The mounted file system. Call `serve` to answer new requests, and `due` to answer slow syncs."""

    def __init__(self, device: int, tree: Tree) -> None:
        self.tree = tree
        self.faults = Faults()
        self.power_cut = False
        """Whether the power is cut. If so, syncs wait until `release` is called."""
        self.device = device
        self._buffer = bytearray(fuse.WRITE_BYTES_MAX + fuse.PAGE_BYTES)
        self._view = memoryview(self._buffer)
        self._caller = [0, 0]
        """The user and the group of the process that sent the request. New files will belong to them."""
        self._handles: dict[int, File] = {}
        self._last_handle = 0
        self._waiting: dict[int, tuple[float, Callable[[], None]]] = {}
        """The delayed syncs: for each request id, the monotonic time at which to answer, and a function that syncs.

        The time is infinite for syncs that wait for `release`.
        """
        # Other requests fail with ENOSYS. The kernel works without them.
        self._answers: dict[int, Callable[[int, int, memoryview], bytes | None]] = {
            1: self._lookup,
            3: self._getattr,
            4: self._setattr,
            5: self._readlink,
            6: self._symlink,
            9: self._mkdir,
            10: self._unlink,
            11: self._unlink,  # rmdir
            12: self._rename,
            13: self._link,
            14: self._open,
            15: self._read,
            16: self._write,
            17: self._statfs,
            18: self._release,
            20: self._fsync,
            21: self._setxattr,
            22: self._getxattr,
            23: self._listxattr,
            24: self._removexattr,
            26: self._init,
            27: self._opendir,
            28: self._readdir,
            30: self._fsyncdir,
            35: self._create,
            36: self._interrupt,
            43: self._fallocate,
        }

    # Requests

    def serve(self) -> bool:
        """Answers all pending requests.

        Returns False when the file system is unmounted and no process uses it any more.
        """
        while True:
            try:
                length = os.readv(self.device, [self._buffer])
            except OSError as problem:
                if problem.errno == errno.EAGAIN:
                    return True
                if problem.errno in (errno.ENOENT, errno.EINTR):
                    continue  # the request was interrupted
                print(f"the file system ends: {problem}", file=sys.stderr, flush=True)
                return False
            _, opcode, unique, node, *caller, _, _ = fuse.IN.unpack_from(self._buffer)
            self._caller = caller
            try:
                if opcode not in self._answers:
                    raise OSError(errno.ENOSYS, "")
                said = self._answers[opcode](unique, node, self._view[fuse.IN.size : length])
                if said is not None:
                    self._reply(unique, 0, said)
            except OSError as problem:
                self._reply(unique, -(problem.errno or errno.EIO))
            except Exception:
                # Continue after a bug, because the node needs the file system.
                traceback.print_exc()
                sys.stderr.flush()
                self._reply(unique, -errno.EIO)

    def due(self) -> float:
        """Answers the delayed syncs that are due. Returns the seconds until the next sync is due."""
        now = time.monotonic()
        for unique, (at, _) in [*self._waiting.items()]:
            if at <= now:
                self._finish(unique)
        return min((at - now for at, _ in self._waiting.values()), default=math.inf)

    def cut_power(self) -> None:
        """Simulates a power cut: nothing becomes durable any more.

        Processes that call fsync wait until `release` is called, or until they are killed.
        """
        self.power_cut = True
        self._waiting = {unique: (math.inf, sync) for unique, (_, sync) in self._waiting.items()}

    def release(self) -> None:
        """Answers all waiting syncs. They fail with EIO if the power is cut."""
        for unique in [*self._waiting]:
            self._finish(unique)

    def invalidate(self) -> None:
        """Removes all files from the kernel's page cache."""
        nodes = [inode.id for inode in self.tree.ids.values() if isinstance(inode, File)]

        def notify() -> None:
            for node in nodes:
                try:
                    os.write(self.device, struct.pack("<IiQQqq", 40, fuse.INVALIDATE_INODE, 0, node, 0, 0))
                except OSError:  # the kernel has no cached pages of this file
                    continue

        # Use a thread, because `os.write` can block until this process has answered the kernel's pending reads.
        threading.Thread(target=notify, daemon=True).start()

    def _reply(self, unique: int, error: int, content: bytes = b"") -> None:
        try:
            os.writev(self.device, [fuse.OUT.pack(fuse.OUT.size + len(content), error, unique), content])
        except OSError as problem:
            if problem.errno != errno.ENOENT:  # ENOENT: the process that waited for the reply was killed
                raise

    def _finish(self, unique: int) -> None:
        _, sync = self._waiting.pop(unique)
        if self.power_cut:
            self._reply(unique, -errno.EIO)
        else:
            sync()
            self._reply(unique, 0)

    # Names and attributes

    def _find(self, kind: type[T], node: int, handle: int = 0) -> T:
        found = self._handles.get(handle) or self.tree.ids.get(node)
        if not isinstance(found, kind):
            raise OSError(errno.ESTALE, "")
        return found

    def _attributes(self, inode: Inode) -> bytes:
        status = os.fstat(inode.fd)
        return fuse.ATTR.pack(
            inode.id,
            status.st_size,
            status.st_blocks,
            *(ns // 1_000_000_000 for ns in (status.st_atime_ns, status.st_mtime_ns, status.st_ctime_ns)),
            *(ns % 1_000_000_000 for ns in (status.st_atime_ns, status.st_mtime_ns, status.st_ctime_ns)),
            status.st_mode,
            status.st_nlink,
            status.st_uid,
            status.st_gid,
            0,
            fuse.PAGE_BYTES,
            0,
        )

    def _entry(self, inode: Inode) -> bytes:
        return fuse.ENTRY.pack(inode.id, 0, 0, 0, 0, 0) + self._attributes(inode)

    def _lookup(self, unique: int, node: int, body: memoryview) -> bytes:
        return self._entry(self.tree.find(self._find(Folder, node), _name(body)))

    def _getattr(self, unique: int, node: int, body: memoryview) -> bytes:
        flags, _, handle = struct.unpack_from("<IIQ", body)
        inode = self._find(Inode, node, handle if flags & 1 else 0)
        return fuse.ATTR_OUT.pack(0, 0, 0) + self._attributes(inode)

    def _setattr(self, unique: int, node: int, body: memoryview) -> bytes:
        valid, _, handle, size, _, atime, mtime, _, atime_ns, mtime_ns, _, mode, _, uid, gid, _ = (
            fuse.SETATTR_IN.unpack_from(body)
        )
        inode = self._find(Inode, node, handle if valid & fuse.HANDLE else 0)
        if valid & fuse.SIZE and isinstance(inode, File):
            if size > inode.size:
                self.faults.take_room(size - inode.size, whole=True)
            inode.truncate(size)
        if valid & fuse.MODE:
            os.fchmod(inode.fd, stat.S_IMODE(mode))
        if valid & (fuse.UID | fuse.GID):
            os.chown(inode.path, uid if valid & fuse.UID else -1, gid if valid & fuse.GID else -1)
        if valid & (fuse.ATIME | fuse.MTIME | fuse.ATIME_NOW | fuse.MTIME_NOW):
            now, was = time.time_ns(), os.fstat(inode.fd)
            times = [was.st_atime_ns, was.st_mtime_ns]
            if valid & (fuse.ATIME | fuse.ATIME_NOW):
                times[0] = now if valid & fuse.ATIME_NOW else atime * 1_000_000_000 + atime_ns
            if valid & (fuse.MTIME | fuse.MTIME_NOW):
                times[1] = now if valid & fuse.MTIME_NOW else mtime * 1_000_000_000 + mtime_ns
            os.utime(inode.path, ns=(times[0], times[1]))
        return fuse.ATTR_OUT.pack(0, 0, 0) + self._attributes(inode)

    def _mkdir(self, unique: int, node: int, body: memoryview) -> bytes:
        mode, umask = struct.unpack_from("<II", body)
        made = self.tree.make_folder(self._find(Folder, node), _name(body[8:]), mode & ~umask & 0o7777)
        os.fchown(made.fd, *self._caller)
        return self._entry(made)

    def _symlink(self, unique: int, node: int, body: memoryview) -> bytes:
        name, target = map(os.fsdecode, bytes(body).split(b"\0")[:2])
        made = self.tree.make_symlink(self._find(Folder, node), name, target)
        os.chown(made.path, *self._caller)
        return self._entry(made)

    def _readlink(self, unique: int, node: int, body: memoryview) -> bytes:
        return os.readlink(b"", dir_fd=self._find(Inode, node).fd)

    def _unlink(self, unique: int, node: int, body: memoryview) -> bytes:
        self.tree.unlink(self._find(Folder, node), _name(body))
        return b""

    def _rename(self, unique: int, node: int, body: memoryview) -> bytes:
        (target,) = struct.unpack_from("<Q", body)
        old, new = map(os.fsdecode, bytes(body[8:]).split(b"\0")[:2])
        self.tree.rename(self._find(Folder, node), old, self._find(Folder, target), new)
        return b""

    def _link(self, unique: int, node: int, body: memoryview) -> bytes:
        (old,) = struct.unpack_from("<Q", body)
        file = self._find(Inode, old)
        self.tree.link(self._find(Folder, node), _name(body[8:]), file)
        return self._entry(file)

    def _opendir(self, unique: int, node: int, body: memoryview) -> bytes:
        return fuse.OPEN_OUT.pack(0, 0, 0)

    def _readdir(self, unique: int, node: int, body: memoryview) -> bytes:
        _, offset, size, *_ = fuse.READ_IN.unpack_from(body)
        folder = self._find(Folder, node)
        # The id of `..` is wrong here. The kernel does not use it, because it knows the real parent.
        entries: list[tuple[str, Inode]] = [(".", folder), ("..", folder), *sorted(folder.live.items())]
        said = bytearray()
        for number, (name, inode) in enumerate(entries[offset:], start=offset + 1):
            encoded = os.fsencode(name)
            kind = stat.S_IFMT(os.fstat(inode.fd).st_mode)
            entry = fuse.DIRENT.pack(inode.id, number, len(encoded), kind >> 12) + encoded
            entry += bytes(-len(entry) % 8)
            if len(said) + len(entry) > size:
                break
            said += entry
        return bytes(said)

    def _statfs(self, unique: int, node: int, body: memoryview) -> bytes:
        found = os.statvfs(".")
        free = found.f_bavail if self.faults.room is None else self.faults.room // found.f_frsize
        return fuse.STATFS.pack(
            found.f_blocks,
            free,
            free,
            found.f_files,
            found.f_ffree,
            found.f_bsize,
            fuse.NAME_BYTES_MAX,
            found.f_frsize,
        )

    # Extended attributes

    def _setxattr(self, unique: int, node: int, body: memoryview) -> bytes:
        size, flags = struct.unpack_from("<II", body)
        inode = self._find(Inode, node)
        with self.tree.changing_attributes(inode):
            os.setxattr(inode.path, _attribute_name(body[8:]), body[len(body) - size :], flags)
        return b""

    def _removexattr(self, unique: int, node: int, body: memoryview) -> bytes:
        inode = self._find(Inode, node)
        with self.tree.changing_attributes(inode):
            os.removexattr(inode.path, _attribute_name(body))
        return b""

    def _getxattr(self, unique: int, node: int, body: memoryview) -> bytes:
        name = _attribute_name(body[8:])
        return _fit(os.getxattr(self._find(Inode, node).path, name), body)

    def _listxattr(self, unique: int, node: int, body: memoryview) -> bytes:
        names = read_attributes(self._find(Inode, node))
        return _fit(b"".join(os.fsencode(name) + b"\0" for name in names), body)

    # Contents

    def _create(self, unique: int, node: int, body: memoryview) -> bytes:
        _, mode, umask, _ = fuse.CREATE_IN.unpack_from(body)
        file = self.tree.create(self._find(Folder, node), _name(body[16:]), mode & ~umask & 0o7777)
        os.fchown(file.fd, *self._caller)
        return self._entry(file) + self._open_handle(file)

    def _open(self, unique: int, node: int, body: memoryview) -> bytes:
        return self._open_handle(self._find(File, node))

    def _open_handle(self, file: File) -> bytes:
        self._last_handle += 1
        self._handles[self._last_handle] = file
        return fuse.OPEN_OUT.pack(self._last_handle, 0, 0)

    def _release(self, unique: int, node: int, body: memoryview) -> bytes:
        (handle,) = struct.unpack_from("<Q", body)
        self._handles.pop(handle, None)
        return b""

    def _read(self, unique: int, node: int, body: memoryview) -> bytes:
        handle, offset, size, *_ = fuse.READ_IN.unpack_from(body)
        return self._find(File, node, handle).read(size, offset)

    def _write(self, unique: int, node: int, body: memoryview) -> bytes:
        handle, offset, size, *_ = fuse.WRITE_IN.unpack_from(body)
        file = self._find(File, node, handle)
        content = bytes(body[fuse.WRITE_IN.size : fuse.WRITE_IN.size + size])
        done = file.write(offset, self.faults.fit(content, file.count_allocated(offset)))
        if file.journal_bytes > JOURNAL_BYTES_MAX:
            file.write_back()
        return struct.pack("<II", done, 0)

    def _fallocate(self, unique: int, node: int, body: memoryview) -> bytes:
        handle, offset, length, mode, _ = fuse.FALLOCATE_IN.unpack_from(body)
        file = self._find(File, node, handle)
        if mode not in ALLOCATION_MODES:
            raise OSError(errno.EOPNOTSUPP, "")
        grown = 0 if mode & PUNCH_HOLE else max(0, offset + length - file.size)
        self.faults.take_room(grown, whole=True)
        file.allocate(mode, offset, length)
        return b""

    # Syncs

    def _fsync(self, unique: int, node: int, body: memoryview) -> bytes | None:
        handle, flags = struct.unpack_from("<QI", body)
        file, faults = self._find(File, node, handle), self.faults
        if faults.fsyncs_to_fail and not self.power_cut:
            faults.fsyncs_to_fail -= 1
            faults.failed += 1
            file.fail_sync(file.last)
            raise OSError(errno.EIO, "")
        return self._sync(unique, self.tree.begin_sync(file, is_data_only=bool(flags & fuse.DATA_ONLY)))

    def _fsyncdir(self, unique: int, node: int, body: memoryview) -> bytes | None:
        return self._sync(unique, self.tree.begin_sync(self._find(Folder, node)))

    def _sync(self, unique: int, sync: Callable[[], None]) -> bytes | None:
        """Syncs and returns the answer. Returns None if a fault delays the sync."""
        faults = self.faults
        if self.power_cut:
            self._waiting[unique] = (math.inf, sync)
        elif faults.slow_ns:
            faults.late += 1
            self._waiting[unique] = (time.monotonic() + faults.slow_ns / 1e9, sync)
        else:
            sync()
            return b""
        return None

    def _interrupt(self, unique: int, node: int, body: memoryview) -> None:
        """Handles a signal to a process that waits for a sync.

        After a power cut, the sync fails immediately, so that the process can exit.
        """
        (interrupted,) = struct.unpack_from("<Q", body)
        if self.power_cut and interrupted in self._waiting:
            self._finish(interrupted)

    def _init(self, unique: int, node: int, body: memoryview) -> bytes:
        _, minor, readahead, flags = fuse.INIT_IN.unpack_from(body)
        pages = fuse.WRITE_BYTES_MAX // fuse.PAGE_BYTES
        return fuse.INIT_OUT.pack(
            7, min(minor, 38), readahead, flags & fuse.FLAGS, 16, 12, fuse.WRITE_BYTES_MAX, 1, pages, 0, 0, 0
        )


def _fit(content: bytes, body: memoryview) -> bytes:
    """Answers an xattr request, which begins with the size of its buffer. A size of 0 asks only for the size of the content."""
    (room,) = struct.unpack_from("<I", body)
    if 0 < room < len(content):
        raise OSError(errno.ERANGE, "")
    return content if room else struct.pack("<II", len(content), 0)


def _attribute_name(body: memoryview) -> str:
    if not (name := _name(body)).startswith(USER):
        raise OSError(errno.EOPNOTSUPP, "")
    return name


def _name(body: memoryview) -> str:
    return os.fsdecode(bytes(body).split(b"\0", 1)[0])
