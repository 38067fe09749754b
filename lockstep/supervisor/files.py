"""The system calls of regular files and folders. The files are real, and are kept in memory.

The supervisor notes what a node reads and changes. contents.py has the calls that read and write.
"""

import errno
import mmap
import os
import re
import stat
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path, PurePosixPath
from weakref import WeakKeyDictionary

from sunder.history.capture import Event
from sunder.lockstep.supervisor import bytecode, linux
from sunder.lockstep.supervisor.clock import SCRATCH, SECOND, US
from sunder.lockstep.supervisor.contents import RegularFiles
from sunder.lockstep.supervisor.descriptors import Descriptor, Descriptors
from sunder.lockstep.supervisor.disk import Disk
from sunder.lockstep.supervisor.fifos import Fifos
from sunder.lockstep.supervisor.futexes import list_shared_mappings
from sunder.lockstep.supervisor.gaps import Gaps, Missing
from sunder.lockstep.supervisor.linux import AT_FDCWD
from sunder.lockstep.supervisor.metadata import BLOCK_BYTES, Metadata
from sunder.lockstep.supervisor.output import Naming, name_open, name_path
from sunder.lockstep.supervisor.procfs import ProcFiles
from sunder.lockstep.supervisor.sandbox import LINKS
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Node,
    Outcome,
    Process,
    Thread,
)
from sunder.lockstep.supervisor.splits import COPY, Key
from sunder.lockstep.supervisor.tracee import NUMBER, R8, RDI, RDX, RSI, Address, Long
from sunder.machine.disk.journal import ALLOCATION_MODES, KEEP_SIZE, File, list_pages, punch_hole
from sunder.machine.disk.names import USER, Folder
from sunder.machine.syscalls import Call

MS_SYNC, NO_FOLLOW, REMOVE_FOLDER, RENAME_NOREPLACE, RENAME_EXCHANGE = 4, 0x100, 0x200, 1, 2
PATH_MAX, IDS = 4096, 1 << 32
UTIME_NOW, UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2
EXT4, BLOCKS = 0xEF53, 1 << 24
INVENTED = "/dev/.proc"
"""The file that a program really opens when it asks for an invented one."""
IN_USE = "a change to an open or linked file or folder beside a mount (work in a copy without mounts)"
NOT_COPIED = "a change to a huge or unreadable file beside a mount (work in a copy without mounts)"

Place = tuple[Key | None, str]
"""A folder, if it exists, and a name in it."""
Times = list[tuple[int, int]]
"""The times of the last access and of the last modification, each as seconds and nanoseconds."""
NOW: Times = [(0, UTIME_NOW)] * 2


class Files:
    def __init__(
        self,
        descriptors: Descriptors,
        regular: RegularFiles,
        metadata: Metadata,
        proc: ProcFiles,
        fifos: Fifos,
        gaps: Gaps,
    ) -> None:
        self._descriptors, self._regular, self._metadata = descriptors, regular, metadata
        self._proc, self._fifos, self._gaps = proc, fifos, gaps
        self.disks: dict[Node, Disk] = {}
        self.opened: dict[Node, dict[str, None]] = {}
        """The paths that each node has tried to read or to execute."""
        self._nameless = WeakKeyDictionary[Descriptor, File]()
        """Keeps the journals of the files that were opened with O_TMPFILE."""

    def add_disk(self, node: Node, disk: Disk) -> None:
        self.disks[node] = self._regular.disks[disk.device] = disk

    def notice_program(self, process: Process) -> None:
        self.opened.setdefault(process.node, {})[os.readlink(f"/proc/{process.pid}/exe")] = None

    def notice_placed(self, node: Node, path: str) -> None:
        """Adds a file that the controller has written, and its folders, to the journal. They are durable."""
        for each in (*reversed(PurePosixPath(path).parents), PurePosixPath(path)):
            key = _find_key(node, str(each.parent))
            disk, folder = self._regular.find_journal(key) if key else (None, None)
            if disk and isinstance(folder, Folder):
                disk.tree.notice([(folder, each.name)])
                disk.tree.sync(folder)

    # Opening

    def only_reads(self, thread: Thread) -> bool:
        """Whether the thread's call of `open` or `openat` changes nothing."""
        return not thread.registers[RSI if thread.registers[NUMBER] == Call.open else RDX] & (
            os.O_CREAT | os.O_TRUNC
        )

    def open(self, thread: Thread, name: Address, flags: int) -> Outcome:
        return self.openat(thread, AT_FDCWD, name, flags)

    def creat(self, thread: Thread, name: Address) -> Outcome:
        return self.openat(thread, AT_FDCWD, name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)

    def openat(self, thread: Thread, folder: int, name: Address, flags: int) -> Outcome:
        path = self._resolve(thread, folder, name)
        if "proc/" in path and (plain := "/" + os.path.normpath(path).lstrip("/")).startswith("/proc/"):
            return self._open_proc(thread, plain, flags)
        if "dev/" in path:
            _check_device(thread.node, "/" + os.path.normpath(path).lstrip("/"))
        if self._fifos.is_fifo(thread.node, path):
            return self._fifos.open(thread, path, flags)
        if flags & os.O_DIRECT and not linux.has_direct_tmpfs():
            raise Missing("O_DIRECT on a host older than Linux 6.6", errno.EINVAL)
        if flags & os.O_TMPFILE == os.O_TMPFILE:
            return self._open_nameless(thread)
        if flags & (os.O_ACCMODE | os.O_TRUNC):
            self._prepare_change(thread, path)
        self._regular.outputs.notice_open(thread, path, lambda: _can_open(thread.node, path, flags))
        if not flags & (os.O_CREAT | os.O_TRUNC):
            source = bytecode.provide(thread.node.root, path, self._metadata.began_ns)
            self.opened[thread.node][source] = None
            return _execute_change(thread) if flags & os.O_ACCMODE else None
        old = _find_key(thread.node, path)
        if old and flags & os.O_TRUNC and not flags & os.O_EXCL:
            self._capture_truncation(thread, path, 0)
            self._resize(thread, old, 0)
        if (result := _execute_change(thread)) >= 0 and (flags & os.O_TRUNC or not old):
            descriptor = self._descriptors.find(thread, result)
            if not old:  # the path may end in a link, whose target is the new name
                self._notice_names(thread.node, [_find_place(thread.node, descriptor.path or path)])
            self._metadata.touch(thread.node, descriptor.key)
        return result

    def _open_nameless(self, thread: Thread) -> int:
        if (result := thread.execute()) >= 0:
            descriptor = self._descriptors.find(thread, result)
            self._metadata.touch(thread.node, descriptor.key)
            if disk := self._regular.disks.get(descriptor.key[0]):
                self._nameless[descriptor] = disk.tree.notice_nameless(descriptor.fd)
        return result

    def _open_proc(self, thread: Thread, path: str, flags: int) -> int | None:
        if (content := self._proc.render(thread, path[len("/proc/") :])) is None:
            return None
        if flags & os.O_ACCMODE:
            return -errno.EACCES
        return thread.execute_other(Call.openat, AT_FDCWD, _invent(thread, content), flags)

    def _resolve(self, thread: Thread, folder: int, name: Address) -> str:
        """Returns the absolute path in the node's root. It may still contain links.

        If that would be too long for the kernel, returns a relative path that begins in the real /proc.
        """
        path = thread.memory.read_text(name) if name else ""
        if path.startswith("/"):
            return path
        link = (
            f"{thread.tid}/cwd"
            if folder == AT_FDCWD
            else f"self/fd/{self._descriptors.find(thread, folder).fd}"
        )
        base = linux.read_path(f"/proc/{link}")
        if not base or len(os.fsencode(f"{base}/{path}")) >= PATH_MAX:
            base = link
        return os.path.join(base, path) if path else base

    def _prepare_change(self, thread: Thread, path: str, flags: int = 0, *, is_of_name: bool = False) -> None:
        """Replaces a part of a split folder by a copy (splits.py). For a subfolder, only a change of its name needs that."""
        node = thread.node
        key = _find_key(node, path, flags) if node.splits.parts else None
        if key and key in node.splits.parts and (is_of_name or not _find_key(node, f"{path}/.")):
            self._check_unused(thread, path, flags)
            try:
                node.splits.replace(key, partial(self._metadata.notice_copy, node))
            except OSError as problem:
                raise Missing(NOT_COPIED, problem.errno or errno.EIO) from None

    def _check_unused(self, thread: Thread, path: str, flags: int) -> None:
        """Records a gap if a copy of this path would leave a user of the original behind.

        The call continues, because most programs only close the original afterwards.
        """
        with _opening(thread.node, path, os.O_PATH | flags) as fd:
            status, top = os.fstat(fd), linux.read_path(f"/proc/self/fd/{fd}")
        is_linked = stat.S_ISREG(status.st_mode) and status.st_nlink > 1
        if is_linked or any(f"{each}/".startswith(f"{top}/") for each in _list_used_paths(thread.node)):
            self._gaps.add(thread.process, Missing(IN_USE, errno.EBUSY, IN_USE))

    # Names

    def change_name(self, thread: Thread, name: Address) -> int:
        return self.change_name_at(thread, AT_FDCWD, name)

    def change_name_at(self, thread: Thread, folder: int, name: Address) -> int:
        """Makes a call that creates or removes a file of any kind."""
        path = self._resolve(thread, folder, name)
        if not (failed := self._change_names(thread, path)) and (
            made := _find_key(thread.node, path, os.O_NOFOLLOW)
        ):
            self._metadata.touch(thread.node, made)
        return failed

    def rmdir(self, thread: Thread, name: Address) -> int:
        return self.unlinkat(thread, AT_FDCWD, name, REMOVE_FOLDER)

    def unlinkat(self, thread: Thread, folder: int, name: Address, flags: int) -> int:
        path, event = self._resolve(thread, folder, name), None
        if flags & REMOVE_FOLDER:
            with suppress(OSError), _opening(thread.node, path, os.O_DIRECTORY | os.O_NOFOLLOW) as fd:
                if os.fstat(fd).st_dev not in self._regular.disks:  # a journal must see each change
                    self._metadata.remove_hidden(thread.node, fd)
                if _find_key(thread.node, path) in thread.node.splits.parts and os.listdir(fd):
                    return -errno.ENOTEMPTY  # a copy could be large, and would be in vain
            self._prepare_change(thread, path, os.O_NOFOLLOW, is_of_name=True)
        else:
            self._prepare_change(thread, path, os.O_NOFOLLOW)
            with suppress(OSError), _opening(thread.node, path, os.O_PATH | os.O_NOFOLLOW) as fd:
                event = self._regular.outputs.capture_destruction(thread, "unlink", fd)
        if not (failed := self.change_name_at(thread, folder, name)) and event:
            event.done_ns = event.at_ns
        return failed

    def unlink(self, thread: Thread, name: Address) -> int:
        return self.unlinkat(thread, AT_FDCWD, name, 0)

    def mknod(self, thread: Thread, name: Address) -> int:
        return self.mknodat(thread, AT_FDCWD, name)

    def mknodat(self, thread: Thread, folder: int, name: Address) -> int:
        self._fifos.may_exist = True
        return self.change_name_at(thread, folder, name)

    def rename(self, thread: Thread, old: Address, new: Address) -> int:
        return self.renameat(thread, AT_FDCWD, old, AT_FDCWD, new)

    def renameat(self, thread: Thread, source: int, old: Address, target: int, new: Address) -> int:
        origin, path = self._resolve(thread, source, old), self._resolve(thread, target, new)
        flags = thread.registers[R8] if thread.registers[NUMBER] == Call.renameat2 else 0
        # `mv FILE FOLDER` first tries RENAME_NOREPLACE, which must not cause a copy of the folder.
        for each in (origin,) if flags & RENAME_NOREPLACE else (origin, path):
            self._prepare_change(thread, each, os.O_NOFOLLOW, is_of_name=True)
        event = self._capture_naming(
            thread, "exchange" if flags & RENAME_EXCHANGE else "rename", origin, path
        )
        failed = self._change_names(thread, origin, path)
        if failed == -errno.EXDEV:
            places = [_find_place(thread.node, each) for each in (origin, path)]
            if not (failed := self._rename_in_overlay(thread, origin, path, flags)):
                self._notice_names(thread.node, places)
        if not failed:
            if event:
                event.done_ns = event.at_ns
            with suppress(OSError), _opening(thread.node, path, os.O_PATH | os.O_NOFOLLOW) as fd:
                self._regular.outputs.notice_rename(thread, fd)
        return failed

    def _capture_naming(self, thread: Thread, kind: Naming, old: str, new: str) -> Event | None:
        folder, name = os.path.split(new.rstrip("/"))
        with (
            suppress(OSError),
            _opening(thread.node, old, os.O_PATH | os.O_NOFOLLOW) as moved,
            _opening(thread.node, folder, os.O_PATH) as parent,
        ):
            return self._regular.outputs.capture_naming(
                thread, kind, moved, os.path.join(name_open(parent), name)
            )
        return None

    def _rename_in_overlay(self, thread: Thread, old: str, new: str, flags: int) -> int:
        """An overlay refuses to rename a folder of the host. So this moves its content instead."""
        node, moved = thread.node, _find_key(thread.node, old, os.O_NOFOLLOW)
        (here, name), (there, new_name) = (os.path.split(each.rstrip("/")) for each in (old, new))
        with (
            _opening(thread.node, here, os.O_PATH) as source,
            _opening(thread.node, there, os.O_PATH) as target,
        ):
            if linux.find_mount(source) != linux.find_mount(target):
                if is_one_mount := _is_one_mount(node, old, new):
                    if flags & RENAME_EXCHANGE or (moved and node.splits.is_split(moved)):
                        raise Missing("such a rename beside a mount", errno.EXDEV, "cross-device link")
                    self._check_unused(thread, old, os.O_NOFOLLOW)
                    notice = partial(self._metadata.notice_copy, node)
                    node.splits.move(source, name, target, new_name, flags, notice)
                    return 0
                if is_one_mount is False or node.is_controller or self._regular.outputs.machines[node].data:
                    return -errno.EXDEV  # as between the volumes of a container
                raise Missing("a rename between two top folders", errno.EXDEV, "cross-device link")
            _copy_up(source, name)
            if flags & RENAME_EXCHANGE:
                _copy_up(target, new_name)
            return linux.call(Call.renameat2, source, name, target, new_name, flags)

    def link(self, thread: Thread, old: Address, new: Address) -> int:
        return self.linkat(thread, AT_FDCWD, old, AT_FDCWD, new)

    def linkat(self, thread: Thread, source: int, old: Address, target: int, new: Address) -> int:
        path, origin, event = self._resolve(thread, target, new), "", None
        with suppress(OSError):  # the kernel reports a wrong source
            origin = self._resolve(thread, source, old)
            self._prepare_change(thread, origin, os.O_NOFOLLOW)
            event = self._capture_naming(thread, "link", origin, path)
        if not (failed := self._change_names(thread, path)) and event:
            event.done_ns = event.at_ns
        if failed == -errno.EXDEV and _is_one_mount(thread.node, origin, path):
            raise Missing("a hard link between two folders beside a mount", errno.EXDEV, "cross-device link")
        return failed

    def symlink(self, thread: Thread, content: Address, name: Address) -> int:
        return self.symlinkat(thread, content, AT_FDCWD, name)

    def symlinkat(self, thread: Thread, content: Address, folder: int, name: Address) -> int:
        return self.change_name_at(thread, folder, name)

    def _change_names(self, thread: Thread, *paths: str) -> int:
        """Makes the current call, which creates, removes or renames these paths."""
        node = thread.node
        places = [_find_place(node, path) for path in paths]
        keys = [_find_key(node, path, os.O_NOFOLLOW) for path in paths]
        if (result := _execute_change(thread)) >= 0:
            self._notice_names(node, places)
            for key in filter(None, [*keys, _find_key(node, paths[-1], os.O_NOFOLLOW)]):
                self._metadata.touch_status(node, key)
        return result

    def _notice_names(self, node: Node, places: list[Place]) -> None:
        journaled: list[tuple[Folder, str]] = []
        for parent, name in places:
            if parent:
                self._metadata.touch(node, parent)
                _, folder = self._regular.find_journal(parent)
                journaled += [(folder, name)] if isinstance(folder, Folder) else []
        if journaled:
            self.disks[node].tree.notice(journaled)

    def getdents(self, thread: Thread, number: int, address: Address, room: int) -> int | None:
        descriptor = self._descriptors.find(thread, number)
        if descriptor.kind != stat.S_IFDIR:
            return None
        only = self._proc.list_top(thread.node) if descriptor.path == "/proc" else None
        return self._metadata.read_folder(thread, descriptor.fd, address, room, only)

    # Sizes and syncs

    def truncate(self, thread: Thread, name: Address, size: Long) -> int | None:
        path = self._resolve(thread, AT_FDCWD, name)
        self._prepare_change(thread, path)
        self._capture_truncation(thread, path, size)
        key = _find_key(thread.node, path)
        return key and self._resize(thread, key, size)

    def _capture_truncation(self, thread: Thread, path: str, size: int) -> None:
        with suppress(OSError), _opening(thread.node, path, os.O_PATH) as fd:
            self._regular.outputs.capture_destruction(thread, "truncate", fd, size)

    def ftruncate(self, thread: Thread, number: int, size: Long) -> int | None:
        descriptor = self._descriptors.find(thread, number)
        if not descriptor.flags & os.O_ACCMODE:
            return None
        self._regular.outputs.capture_destruction(thread, "truncate", descriptor.fd, size)
        return self._resize(thread, descriptor.key, size)

    def fallocate(self, thread: Thread, number: int, mode: int, offset: Long, size: Long) -> int | None:
        """Leaves a hole, because databases allocate large files in advance, and memory would have to be cleared."""
        descriptor = self._descriptors.find(thread, number)
        if descriptor.kind != stat.S_IFREG or not descriptor.flags & os.O_ACCMODE or offset < 0 or size <= 0:
            return None
        if mode not in ALLOCATION_MODES:
            raise Missing(f"the mode {mode} of fallocate", errno.EOPNOTSUPP)
        grown = 0 if mode & KEEP_SIZE else max(0, offset + size - os.fstat(descriptor.fd).st_size)
        if grown or mode & ~KEEP_SIZE:
            self._metadata.touch(thread.node, descriptor.key)
        disk, file = self._regular.find_journal(descriptor.key)
        if disk and isinstance(file, File):
            if grown:
                disk.faults.take_room(grown, whole=True)
            with disk.changing(file):
                file.allocate(mode, offset, size)
            return 0
        if grown:
            os.ftruncate(descriptor.fd, offset + size)
        if mode & ~KEEP_SIZE:
            punch_hole(descriptor.fd, offset, size)
        return 0

    def _resize(self, thread: Thread, key: Key, size: int) -> int | None:
        self._metadata.touch(thread.node, key)
        disk, file = self._regular.find_journal(key)
        if disk is None or not isinstance(file, File) or size < 0:
            return None
        disk.faults.take_room(max(0, size - file.size), whole=True)
        with disk.changing(file):
            file.truncate(size)
        return 0

    def fsync(self, thread: Thread, number: int) -> Outcome:
        descriptor = self._descriptors.find(thread, number)
        if descriptor.file is not self._regular:
            return None
        is_data_only = thread.registers[NUMBER] == Call.fdatasync
        return self._regular.sync(thread, descriptor.key, descriptor, is_data_only=is_data_only)

    def sync(self, thread: Thread) -> Outcome:
        return self._regular.sync_all(thread, self.disks.get(thread.node))

    def notice_mapping(self, key: Key, *, is_writable: bool) -> None:
        disk, file = self._regular.find_journal(key)
        if disk and isinstance(file, File):
            disk.notice_mapping(file, is_writable=is_writable)

    def msync(self, thread: Thread, address: Address, size: Long, flags: int) -> Blocking:
        if (failed := thread.execute()) or not flags & MS_SYNC:  # the kernel checks the arguments
            return failed
        for key, pages, link in _list_mapped(thread.process, address, size):
            path = "a mapped file"
            with suppress(OSError):
                path = name_path(os.readlink(link))
            if failed := (yield from self._regular.sync(thread, key, path, pages, is_data_only=True)):
                return failed
        return 0

    def mprotect(self, thread: Thread, address: Address, size: Long, rights: int) -> None:
        is_relevant = rights & mmap.PROT_WRITE and thread.node in self.disks
        for key, _, _ in _list_mapped(thread.process, address, size) if is_relevant else ():
            self.notice_mapping(key, is_writable=True)

    # Attributes

    def stat(self, thread: Thread, name: Address, result: Address) -> int:
        changes = {RDI: _invent(thread, "")} if self._proc.is_invented(thread, name) else {}
        return self._metadata.repair_stat(thread, result, changes)

    def fstat(self, thread: Thread, number: int, result: Address) -> int:
        return self._metadata.repair_stat(thread, result)

    def fstatat(self, thread: Thread, folder: int, name: Address, result: Address) -> int:
        changes = {RSI: _invent(thread, "")} if self._proc.is_invented(thread, name) else {}
        return self._metadata.repair_stat(thread, result, changes)

    def access(self, thread: Thread, name: Address, rights: int) -> int | None:
        return self.faccessat(thread, AT_FDCWD, name, rights)

    def faccessat(self, thread: Thread, folder: int, name: Address, rights: int) -> int | None:
        if self._proc.is_invented(thread, name):
            return -errno.EACCES if rights & ~os.R_OK else 0
        if not rights & os.W_OK:
            return None
        # A part is read-only just until its first change. The kernel checks the permissions before the mount.
        if (result := thread.execute()) != -errno.EROFS:
            return result
        key = _find_key(thread.node, self._resolve(thread, folder, name))
        return 0 if key in thread.node.splits.parts else result

    def statfs(self, thread: Thread, file: Long, result: Address) -> int:
        """Shows a large disk that is half full, unless a fault has filled it."""
        if failed := thread.execute():
            return failed
        room = self.disks[thread.node].faults.room if thread.node in self.disks else None
        free = BLOCKS // 2 if room is None else room // BLOCK_BYTES
        thread.memory.pack(
            "11q", result, EXT4, BLOCK_BYTES, BLOCKS, free, free, BLOCKS, BLOCKS // 2, 0, 255, BLOCK_BYTES, 0
        )
        return 0

    def chmod(self, thread: Thread, name: Address) -> int:
        return self.fchmodat(thread, AT_FDCWD, name)

    def fchmod(self, thread: Thread, number: int) -> int:
        return self.fchmodat(thread, number, 0)

    def fchmodat(self, thread: Thread, folder: int, name: Address) -> int:
        key = self._find_key_at(thread, folder, name, 0)
        if not (failed := _execute_change(thread)) and key:
            self._metadata.touch_status(thread.node, key)
        return failed

    def chown(self, thread: Thread, name: Address, user: int, group: int) -> int:
        return self.fchownat(thread, AT_FDCWD, name, user, group, 0)

    def lchown(self, thread: Thread, name: Address, user: int, group: int) -> int:
        return self.fchownat(thread, AT_FDCWD, name, user, group, NO_FOLLOW)

    def fchown(self, thread: Thread, number: int, user: int, group: int) -> int:
        return self.fchownat(thread, number, 0, user, group, 0)

    def fchownat(self, thread: Thread, folder: int, name: Address, user: int, group: int, flags: int) -> int:
        if (key := self._find_key_at(thread, folder, name, flags)) is None:
            return 0 if thread.memory.read_text(name).startswith(("/dev/", "/proc/")) else -errno.ENOENT
        is_own = user in (-1, thread.users[1]) and group in (
            -1,
            thread.groups[1],
            *thread.supplementary_groups,
        )
        if not (is_own or thread.node.has_root):
            return -errno.EPERM
        known = self._metadata.touch_status(thread.node, key)
        known.user = known.user if user == -1 else user % IDS
        known.group = known.group if group == -1 else group % IDS
        return 0

    def utime(self, thread: Thread, name: Address, times: Address) -> int:
        pairs = [(each, 0) for each in thread.memory.unpack("qq", times)] if times else NOW
        return self._set_times(thread, self._find_key_at(thread, AT_FDCWD, name, 0), pairs)

    def utimes(self, thread: Thread, name: Address, times: Address) -> int:
        return self.futimesat(thread, AT_FDCWD, name, times)

    def futimesat(self, thread: Thread, folder: int, name: Address, times: Address) -> int:
        return self._set_times(
            thread, self._find_key_at(thread, folder, name, 0), _read_times(thread, times, US)
        )

    def utimensat(self, thread: Thread, folder: int, name: Address, times: Address, flags: int) -> int:
        return self._set_times(
            thread, self._find_key_at(thread, folder, name, flags), _read_times(thread, times, 1)
        )

    def _set_times(self, thread: Thread, key: Key | None, times: Times) -> int:
        if (failed := _execute_change(thread)) or key is None:
            return failed
        known = self._metadata.touch_status(thread.node, key)
        known.accessed_ns, known.modified_ns = (
            {UTIME_NOW: known.changed_ns, UTIME_OMIT: old_ns}.get(rest_ns, seconds * SECOND + rest_ns)
            for (seconds, rest_ns), old_ns in zip(times, (known.accessed_ns, known.modified_ns), strict=True)
        )
        return 0

    # Extended attributes

    def getxattr(self, thread: Thread, file: Long, attribute: Address) -> int:
        """Other attributes fail as on a file system without ACLs and security labels."""
        is_user = thread.memory.read_text(attribute).startswith(USER)
        return _execute_xattr(thread) if is_user else -errno.EOPNOTSUPP

    def listxattr(self, thread: Thread, file: Long, address: Address, room: Long) -> int:
        """Sorts the names, because kernels differ in their order."""
        if (size := thread.execute()) <= 0 or not room:
            return size
        names = sorted(thread.memory.read(address, size).split(b"\0"))
        content = b"".join(name + b"\0" for name in names if name.startswith(USER.encode()))
        thread.memory.write(address, content.ljust(size, b"\0"))
        return len(content)

    def change_xattr(self, thread: Thread, name: Address, attribute: Address) -> int:
        """Also serves the calls that follow no link. They fail for a link, and so change nothing."""
        return self._change_xattr(thread, self._find_key_at(thread, AT_FDCWD, name, 0), attribute)

    def change_open_xattr(self, thread: Thread, number: int, attribute: Address) -> int:
        return self._change_xattr(thread, self._find_key_at(thread, number, 0, 0), attribute)

    def _change_xattr(self, thread: Thread, key: Key | None, attribute: Address) -> int:
        if not thread.memory.read_text(attribute).startswith(USER):
            raise Missing("an extended attribute outside `user.`", errno.EOPNOTSUPP)
        disk, inode = self._regular.find_journal(key) if key else (None, None)
        with disk.tree.changing_attributes(inode) if disk and inode else nullcontext():
            failed = _execute_xattr(thread)
        if key and not failed:
            self._metadata.touch_status(thread.node, key)
        return failed

    def _find_key_at(self, thread: Thread, folder: int, name: Address, flags: int) -> Key | None:
        """Returns the file whose attributes a call is about to change."""
        if not (name and thread.memory.read_text(name)):
            if folder == AT_FDCWD:
                return None
            descriptor = self._descriptors.find(thread, folder)
            if descriptor.kind == stat.S_IFREG and descriptor.key in thread.node.splits.parts:
                raise Missing(IN_USE, errno.EROFS)
            return descriptor.key
        path, flags = self._resolve(thread, folder, name), os.O_NOFOLLOW if flags & NO_FOLLOW else 0
        self._prepare_change(thread, path, flags)
        return _find_key(thread.node, path, flags)


def _is_one_mount(node: Node, old: str, new: str) -> bool | None:
    source, target = (_find_place(node, each)[0] for each in (old, new))
    return node.splits.is_one_mount(source, target) if source and target else None


def _list_used_paths(node: Node) -> Iterator[str]:
    """Yields the working directories, the open files and the shared mappings of all processes."""
    for process in node.processes:
        for thread in process.threads[:1]:  # the first thread of the process may have ended
            with suppress(OSError):
                links = [f"/proc/{thread.tid}/cwd", *map(str, Path(f"/proc/{thread.tid}/fd").iterdir())]
                yield from map(linux.read_path, links)
                yield from (linux.read_path(link) for _, _, link in _list_mapped(process, 0, sys.maxsize))


def _check_device(node: Node, path: str) -> None:
    """Raises Missing for a device that the host has, and the node lacks."""
    if (
        not path.startswith("/dev/")
        or path.startswith(("/dev/.", "/dev/shm/", *LINKS))
        or _find_key(node, path)
    ):
        return
    if Path(path).is_char_device() or Path(path).is_block_device():
        is_terminal = re.match(r"/dev/(ptmx|pts/|tty|console)", path)
        raise Missing(f"the {'terminal' if is_terminal else 'device'} {path}", errno.ENOENT, path)


def _execute_change(thread: Thread) -> int:
    """An overlay cannot copy a file whose owner is unknown in the namespace. Unless the caller is root, only its own ids are known."""
    if (result := thread.execute()) == -errno.EOVERFLOW:
        raise Missing(
            "a change to a file of another user or group (work in a copy of your own)", errno.EOVERFLOW
        )
    return result


def _execute_xattr(thread: Thread) -> int:
    if (result := thread.execute()) == -errno.EOPNOTSUPP:
        raise Missing("an extended attribute that the host refuses (as before Linux 6.6)", errno.EOPNOTSUPP)
    return result


def _invent(thread: Thread, content: str) -> Address:
    """Makes a file with this content, and returns the address of its path."""
    parent, name = os.path.split(INVENTED)
    with _opening(thread.node, parent, os.O_PATH) as folder:
        with suppress(FileNotFoundError):  # a program may still read the previous one
            os.unlink(name, dir_fd=folder)
        with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o444, dir_fd=folder), "wb") as file:
            file.write(os.fsencode(content))
    thread.memory.write(SCRATCH, f"{INVENTED}\0".encode())
    return SCRATCH


def _copy_up(parent: int, name: str) -> None:
    """Replaces a folder, and all below it, by new ones with the same content. Leaves any other file as it is."""
    if not stat.S_ISDIR(mode := os.lstat(name, dir_fd=parent).st_mode):
        return
    os.mkdir(COPY, dir_fd=parent)
    os.chmod(COPY, mode, dir_fd=parent)
    with linux.closing(os.open(name, os.O_DIRECTORY, dir_fd=parent)) as folder:
        for entry in os.listdir(folder):
            _copy_up(folder, entry)
            os.rename(entry, f"{COPY}/{entry}", src_dir_fd=folder, dst_dir_fd=parent)
    os.rename(COPY, name, src_dir_fd=parent, dst_dir_fd=parent)


def _read_times(thread: Thread, address: Address, unit_ns: int) -> Times:
    if not address:
        return NOW
    accessed, accessed_rest, modified, modified_rest = thread.memory.unpack("4q", address)
    return [(accessed, accessed_rest * unit_ns), (modified, modified_rest * unit_ns)]


def _list_mapped(process: Process, address: Address, size: int) -> list[tuple[Key, range, str]]:
    """Returns the files that have a shared mapping in this range of memory, each with its pages there and a link to it."""
    return [
        (
            key,
            list_pages(offset + first - start, last - first),
            f"/proc/{process.pid}/map_files/{start:x}-{end:x}",
        )
        for start, end, offset, key in list_shared_mappings(process)
        if (first := max(start, address)) < (last := min(end, address + size))
    ]


def _opening(node: Node, path: str, flags: int) -> AbstractContextManager[int]:
    return linux.closing(linux.open_in_root(node.root, path, flags))


def _can_open(node: Node, path: str, flags: int) -> bool:
    """Considers only whether the file exists."""
    if _find_key(node, path):
        return not (flags & os.O_CREAT and flags & os.O_EXCL)
    return bool(flags & os.O_CREAT and _find_place(node, path)[0])


def _find_place(node: Node, path: str) -> Place:
    folder, name = os.path.split(path.rstrip("/"))
    return _find_key(node, folder), name


def _find_key(node: Node, path: str, flags: int = 0) -> Key | None:
    """Returns None if the node has no such file. `path` is as `_resolve` returns it."""
    try:
        if path.startswith("/"):
            with _opening(node, path, os.O_PATH | flags) as fd:
                status = os.fstat(fd)
        else:
            status = os.stat(f"/proc/{path}", follow_symlinks=not flags & os.O_NOFOLLOW)
    except OSError:
        return None
    return status.st_dev, status.st_ino
