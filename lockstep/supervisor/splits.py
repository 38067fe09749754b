"""Lets a node change a folder of the host that has a mount below it, such as a project with a volume inside.

In a user namespace, the kernel refuses an overlay of such a folder. So the sandbox *splits* it: it makes a folder in
memory, copies the small files there, and mounts each other entry on its own. Such a mount is a *part*. A file is a
read-only part, and a subfolder is an overlay.

The host has no mounts at these places, so programs must not notice them. A part is replaced by a copy just before a
program changes it in a way that a mount forbids. A rename between two parts is a copy too. A process that
uses the original does not follow to the copy, so files.py then records a gap.
"""

import os
import shutil
import stat
from contextlib import suppress
from pathlib import Path

from sunder.lockstep.supervisor import linux
from sunder.machine.disk.journal import list_blocks
from sunder.machine.disk.tree import NoticeCopy
from sunder.machine.syscalls import Call

Key = tuple[int, int]
"""The real device and inode of a file."""

COPY = ".lockstep-copy"
COPIED_BYTES_MAX = 16 << 20
"""The memory for the small files of one split folder. Each entry has an equal share."""


class Splits:
    """The split folders of one node."""

    def __init__(self, *, has_root: bool) -> None:
        self._has_root = has_root
        self.parts: dict[Key, list[tuple[int, str]]] = {}
        """Each part with its open folder, as the supervisor sees that, and its name. Hard links have several."""
        self._folders: dict[Key, int] = {}
        self._volumes: dict[int, int] = {}
        """For each device, a number of its mount on the host. A split folder and its overlays have the same one."""

    def add_folder(self, folder: Path) -> None:
        device, _ = key = _read_key(folder)
        self._folders[key], self._volumes[device] = os.open(folder, os.O_PATH), device

    def add_part(self, part: Path) -> None:
        key, parent = _read_key(part), _read_key(part.parent)
        self.parts.setdefault(key, []).append((self._folders[parent], part.name))
        if part.is_dir():
            self._volumes[key[0]] = parent[0]

    def copy_if_small(self, source: Path, target: Path, *, entries: int) -> bool:
        """Returns whether the file was copied. One that would lose its owner or its hard links must become a part."""
        status = source.stat()
        is_plain = status.st_nlink == 1 and (self._has_root or not status.st_uid)
        if is_plain and status.st_size * entries <= COPIED_BYTES_MAX:
            with suppress(OSError):  # the caller may be unable to read it
                shutil.copy2(source, target)
                return True
        return False

    def add_volume(self, folder: Path) -> None:
        """Notes a mount that the host has too."""
        device, _ = _read_key(folder)
        self._volumes[device] = device

    def is_one_mount(self, one: Key, other: Key) -> bool | None:
        """Whether two folders are on the same mount of the host. Returns None unless both are below split folders."""
        volumes = {self._volumes.get(device) for device, _ in (one, other)}
        return None if None in volumes else len(volumes) == 1

    def is_split(self, key: Key) -> bool:
        return key in self._folders

    def replace(self, key: Key, notice: NoticeCopy) -> None:
        """Replaces a part by a copy. Raises OSError if it cannot be copied, and then it stays a part."""
        while self.parts[key]:
            folder, name = self.parts[key][-1]
            part, copy = _name(folder, name), _name(folder, COPY)
            try:
                self._copy(part, copy, notice)
                linux.unmount(str(part))
                copy.rename(part)  # this also removes the node's mount
            finally:
                _remove(copy)
            self.parts[key].pop()
        del self.parts[key]

    def move(self, source: int, old: str, target: int, new: str, flags: int, notice: NoticeCopy) -> None:
        """Does what `renameat2` does, between two open folders on different parts. Raises OSError."""
        try:
            self._copy(_name(source, old), _name(target, COPY), notice)
            linux.call(Call.renameat2, target, COPY, target, new, flags)
        finally:
            _remove(_name(target, COPY))
        _remove(_name(source, old))

    def _copy(self, source: Path, target: Path, notice: NoticeCopy) -> None:
        status = source.lstat()
        if stat.S_ISDIR(status.st_mode):
            target.mkdir()
            for name in sorted(os.listdir(source)):
                self._copy(source / name, target / name, notice)
        elif stat.S_ISREG(status.st_mode):
            copy_with_holes(source, target)
        elif stat.S_ISLNK(status.st_mode):
            target.symlink_to(os.readlink(source))
        else:
            os.mknod(target, status.st_mode)
        shutil.copystat(source, target, follow_symlinks=False)
        if status.st_uid and not (self._has_root or target.is_symlink()):
            # The copy belongs to the caller, who must keep the rights of a stranger.
            target.chmod(status.st_mode & ~stat.S_IRWXU | (status.st_mode & stat.S_IRWXO) << 6)
        notice(status, target.lstat())


def copy_with_holes(source: Path, target: Path) -> None:
    """Copies the content of a file, and keeps its holes. Tests make sparse files that no disk could hold."""
    with source.open("rb") as old, target.open("wb") as new:
        for at, block in list_blocks(old.fileno()):
            new.seek(at)
            new.write(block)
        new.truncate(source.stat().st_size)


def _name(folder: int, name: str) -> Path:
    return Path(f"/proc/self/fd/{folder}", name)


def _read_key(path: Path) -> Key:
    status = path.lstat()
    return status.st_dev, status.st_ino


def _remove(path: Path) -> None:
    with suppress(FileNotFoundError):
        if stat.S_ISDIR(path.lstat().st_mode):
            shutil.rmtree(path)
        else:
            path.unlink()
