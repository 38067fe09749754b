"""Parts of the real server: the disk, and the parser for addresses."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from sunder.store.runtime import DiskError
from sunder.store.server.disk import CannotServe, RealDisk
from sunder.store.server.peers import split_address


@asynccontextmanager
async def opened(directory: Path) -> AsyncIterator[RealDisk]:
    disk = RealDisk(str(directory), asyncio.get_running_loop())
    yield disk
    disk.close()


def on_disk(scene: Callable[[RealDisk], Coroutine[Any, Any, None]], directory: Path) -> None:
    async def main() -> None:
        async with opened(directory) as disk:
            await scene(disk)

    asyncio.run(main())


def test_appended_data_can_be_read_in_parts_and_after_a_restart(tmp_path: Path) -> None:
    async def write(disk: RealDisk) -> None:
        disk.append("log", b"hello ")
        disk.append("log", b"world")
        await disk.fsync("log")
        await disk.fsync_dir()
        assert (disk.names(), disk.size("log")) == (["log"], 11)

    async def reread(disk: RealDisk) -> None:
        assert disk.read("log") == b"hello world"
        assert disk.read("log", 6) == b"world"
        assert disk.read("log", 6, 2) == b"wo"
        assert disk.read("log", 99) == b""
        disk.append("log", b"!")
        disk.truncate("log", 5)
        disk.append("log", b"?")
        assert disk.read("log") == b"hello?"

    on_disk(write, tmp_path)
    on_disk(reread, tmp_path)


def test_a_renamed_file_keeps_its_content_and_a_deleted_one_disappears(tmp_path: Path) -> None:
    async def scene(disk: RealDisk) -> None:
        disk.append("new", b"1")
        disk.append("old", b"2")
        disk.rename("new", "old")
        disk.append("old", b"3")
        assert (disk.names(), disk.read("old")) == (["old"], b"13")
        disk.unlink("old")
        assert disk.names() == []
        with pytest.raises(DiskError, match="cannot read old: No such file or directory"):
            disk.read("old")

    on_disk(scene, tmp_path)


def test_a_failed_fsync_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(fd: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    async def scene(disk: RealDisk) -> None:
        disk.append("log", b"x")
        with monkeypatch.context() as patched:
            patched.setattr(os, "fdatasync", failing)
            with pytest.raises(DiskError, match="cannot fsync log: Input/output error"):
                await disk.fsync("log")

    on_disk(scene, tmp_path)


def test_two_disks_cannot_share_a_directory(tmp_path: Path) -> None:
    async def scene(disk: RealDisk) -> None:
        with pytest.raises(CannotServe, match="another process uses the data directory"):
            RealDisk(str(tmp_path), asyncio.get_running_loop())

    on_disk(scene, tmp_path)
    on_disk(lambda disk: disk.fsync_dir(), tmp_path)


@pytest.mark.parametrize(
    ("address", "parts"),
    [("10.0.0.1:80", ("10.0.0.1", 80)), ("[::1]:80", ("::1", 80)), ("node-a:8001", ("node-a", 8001))],
)
def test_addresses_are_split_into_host_and_port(address: str, parts: tuple[str, int]) -> None:
    assert split_address(address) == parts


@pytest.mark.parametrize(
    "address", ["", "host", "host:", ":80", "host:0", "host:65536", "host:http", "host:٣"]
)
def test_invalid_addresses_are_refused(address: str) -> None:
    with pytest.raises(ValueError, match="is not host:port"):
        split_address(address)
