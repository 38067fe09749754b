"""The real disk: one directory, locked against other processes, with a thread for fsync."""

from __future__ import annotations

import asyncio
import fcntl
import os
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from ..runtime import DiskError


class CannotServe(Exception):
    """The node can't start; the message says why and what to do."""


@contextmanager
def _report_errors(action: str) -> Generator[None]:
    """Turns an OSError into a DiskError that says which action failed."""
    try:
        yield
    except OSError as problem:
        raise DiskError(f"cannot {action}: {problem.strerror}") from problem


class RealDisk:
    """A data directory, locked while this process runs. If something fails, the constructor raises CannotServe,
    and the methods raise DiskError."""

    def __init__(self, directory: str, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._fds: dict[str, int] = {}
        # One thread is enough: concurrent fsyncs of one disk slow each other down.
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="fsync")
        try:
            os.makedirs(directory, exist_ok=True)
            self._directory = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as problem:
            raise CannotServe(
                f"cannot use the data directory {directory}: {problem.strerror}; choose another one with `directory`"
            ) from problem
        try:
            fcntl.flock(self._directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise CannotServe(
                f"another process uses the data directory {directory}; stop that process, or choose another `directory`"
            ) from None

    def names(self) -> list[str]:
        with os.scandir(self._directory) as entries:
            return sorted(entry.name for entry in entries if entry.is_file())

    def size(self, name: str) -> int:
        with _report_errors(f"stat {name}"):
            return os.fstat(self._fd(name)).st_size

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        with _report_errors(f"read {name}"):
            fd = self._fd(name)
            missing = os.fstat(fd).st_size - offset if size < 0 else size
            parts: list[bytes] = []
            while missing > 0 and (part := os.pread(fd, missing, offset)):
                parts.append(part)
                offset += len(part)
                missing -= len(part)
        return b"".join(parts)

    def append(self, name: str, content: bytes) -> None:
        with _report_errors(f"append to {name}"):
            fd = self._fds.get(name) or self._fd(name, os.O_CREAT)
            while content:
                # `os.write` may write only a part if the disk is full or the data exceeds 2 GB.
                content = content[os.write(fd, content) :]

    def truncate(self, name: str, size: int) -> None:
        with _report_errors(f"truncate {name}"):
            os.ftruncate(self._fd(name), size)

    def rename(self, old: str, new: str) -> None:
        with _report_errors(f"rename {old}"):
            os.rename(old, new, src_dir_fd=self._directory, dst_dir_fd=self._directory)
        self._close(new)
        if old in self._fds:
            self._fds[new] = self._fds.pop(old)

    def unlink(self, name: str) -> None:
        with _report_errors(f"unlink {name}"):
            os.unlink(name, dir_fd=self._directory)
        self._close(name)

    async def fsync(self, name: str) -> None:
        with _report_errors(f"fsync {name}"):
            await self._loop.run_in_executor(self._thread, os.fdatasync, self._fd(name))

    async def fsync_dir(self) -> None:
        with _report_errors("fsync the directory"):
            await self._loop.run_in_executor(self._thread, os.fsync, self._directory)

    def close(self) -> None:
        """Syncs and closes all files, at the end of a normal shutdown."""
        self._thread.shutdown()
        for fd in self._fds.values():
            os.fsync(fd)
            os.close(fd)
        self._fds.clear()
        os.close(self._directory)

    def _fd(self, name: str, flags: int = 0) -> int:
        fd = self._fds.get(name)
        if fd is None:
            fd = os.open(name, os.O_RDWR | os.O_APPEND | os.O_CLOEXEC | flags, 0o644, dir_fd=self._directory)
            self._fds[name] = fd
        return fd

    def _close(self, name: str) -> None:
        fd = self._fds.pop(name, None)
        if fd is not None:
            self._thread.submit(os.close, fd)
