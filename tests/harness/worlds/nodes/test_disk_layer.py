"""The FUSE file system with a real kernel: programs use files, then the power fails.

Each file system is mounted in its own mount namespace. This process sees the plain files at the same path.
"""

import errno
import os
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from agent_requests import Requested
from waiting import wait_for

from sunder.harness.worlds.nodes.agents.disk import fuse
from sunder.harness.worlds.nodes.agents.disk.layer import Layer
from sunder.machine.disk.tree import Tree

WAIT_S = 600.0


START = """
import pathlib, sys
from agents.disk import __main__
__main__.serve_files(sys.argv[1], pathlib.Path(sys.argv[2]))
"""


class Mounted:
    """A directory with the FUSE file system mounted over it."""

    def __init__(self, folder: Path) -> None:
        self.directory = folder / "data"
        self.directory.mkdir()
        program = [
            sys.executable,
            "-S",
            "-c",
            START,
            str(self.directory),
            str(folder / "state"),
        ]
        self._requested = Requested(folder / "state", ["unshare", "--mount", *program])
        self.agent = self._requested.process
        if not self.ask("probe"):
            pytest.skip(f"no FUSE here: {self._requested.close().strip().splitlines()[-1:]}")

    def ask(self, do: str, **more: Any) -> dict[str, Any]:
        return self._requested.ask(do=do, **more)

    def inside(self, program: str) -> subprocess.Popen[str]:
        """Starts a Python program that uses the directory, as a node does."""
        command = [
            "nsenter",
            f"--mount=/proc/{self.agent.pid}/ns/mnt",
            sys.executable,
            "-c",
            PRELUDE + program,
        ]
        return subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={"AT": str(self.directory)},
        )

    def run(self, program: str) -> str:
        running = self.inside(program)
        said, _ = running.communicate(timeout=WAIT_S)
        assert running.returncode == 0, said
        return said.strip()

    def lose(self, *, written_back: bool = False) -> dict[str, int]:
        self.ask("cut-power")
        return self.ask("lose-unsynced", seed=[1, "n1", 1], written_back=written_back)["lost"]

    def content(self, name: str) -> bytes:
        return (self.directory / name).read_bytes()

    def close(self) -> None:
        self._requested.close()


PRELUDE = """
import errno, fcntl, mmap, os, time
os.chdir(os.environ["AT"])
def make(name, content=b"", sync=True):
    fd = os.open(name, os.O_RDWR | os.O_CREAT | os.O_APPEND)
    os.write(fd, content)
    if sync:
        os.fsync(fd)
        names()
    return fd
def names(of="."):
    fd = os.open(of, os.O_RDONLY)
    os.fsync(fd)
    os.close(fd)
def fails(do, *args):
    try:
        do(*args)
    except OSError as problem:
        return errno.errorcode[problem.errno]
"""


@pytest.fixture
def layer(tmp_path: Path) -> Iterator[Mounted]:
    if os.geteuid() != 0 or not os.path.exists("/dev/fuse"):
        pytest.skip("needs root and /dev/fuse")
    mounted = Mounted(tmp_path)
    yield mounted
    mounted.close()


def test_synced_writes_survive_a_power_loss_and_unsynced_ones_do_not(layer: Mounted) -> None:
    layer.run('fd = make("log", b"synced"); os.write(fd, b" and not")')
    assert layer.content("log") == b"synced and not"
    assert layer.ask("probe")["unsynced"] == 1
    assert layer.lose() == {"writes": 1, "torn": 0, "names": 0}
    assert layer.content("log") == b"synced"
    assert layer.run('print(open("log").read(), os.stat("log").st_size)') == "synced 6"
    layer.run('make("log", b" again")')
    layer.lose()
    assert layer.content("log") == b"synced again"


def test_only_fsync_keeps_the_new_name_of_an_unchanged_file(layer: Mounted) -> None:
    layer.run('fd = make("old", b"old"); os.rename("old", "new"); os.fdatasync(fd)')
    assert layer.ask("probe")["unsynced"] == 1
    layer.run('os.fsync(os.open("new", os.O_RDWR))')
    assert layer.ask("probe")["unsynced"] == 0


def test_writes_to_mapped_files_can_be_lost(layer: Mounted) -> None:
    layer.run("""
fd = make("db", bytes(8192))
m = mmap.mmap(fd, 8192)
m[0:6] = b"synced"
m.flush()  # msync: as good as an fsync
m[4096:4103] = b"dirtied"
assert os.pread(fd, 7, 4096) == b"dirtied"
""")
    assert layer.content("db")[4096:4103] == b"dirtied"
    assert layer.lose()["writes"]
    assert (layer.content("db")[:6], layer.content("db")[4096:4103]) == (b"synced", bytes(7))


def test_a_mapped_file_shows_later_writes_as_bbolt_needs(layer: Mounted) -> None:
    layer.run("""
fd = os.open("db", os.O_RDWR | os.O_CREAT)
os.ftruncate(fd, 32768)
m = mmap.mmap(fd, 32768, mmap.MAP_SHARED, mmap.PROT_READ)
for page in range(8):
    os.pwrite(fd, bytes([page + 1]) * 4096, page * 4096)
    os.fdatasync(fd)
    assert m[page * 4096] == page + 1
""")


def test_directories_renames_links_and_locks_work(layer: Mounted) -> None:
    layer.run("""
os.makedirs("wal/inner")
make("wal/a", b"a")
os.rename("wal/a", "wal/inner/b")
os.link("wal/inner/b", "c")
assert os.stat("c").st_nlink == 2 and open("c").read() == "a"
assert sorted(os.listdir(".")) == ["c", "wal"] and os.listdir("wal/inner") == ["b"]
os.rename("wal", "log")
assert fails(os.rmdir, "log") == "ENOTEMPTY" and fails(os.open, "gone", 0) == "ENOENT"
os.chmod("c", 0o600)
os.utime("c", (1, 2))
assert (os.stat("c").st_mode & 0o777, os.stat("c").st_mtime) == (0o600, 2)
fd = os.open(".", os.O_RDONLY)
fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
assert fails(fcntl.flock, os.open(".", os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"
big = os.open("big", os.O_RDWR | os.O_CREAT)
os.posix_fallocate(big, 0, 1 << 20)
assert os.pwrite(big, bytes(range(256)) * 4096, 0) == 1 << 20
assert os.pread(big, 1 << 20, 0) == bytes(range(256)) * 4096
os.ftruncate(big, 10)
assert os.fstat(big).st_size == 10
for number in range(300):
    os.close(os.open(f"many-{number}", os.O_CREAT | os.O_WRONLY))
assert len(os.listdir(".")) == 303
""")


def test_links_holes_and_attributes_work_and_need_a_sync(layer: Mounted) -> None:
    layer.run("""
import ctypes
fd = make("log", b"abc")
os.symlink("log", "current")
os.lchown("current", 7, 8)
os.setxattr("current", "user.kept", b"1")
os.setxattr(fd, "user.gone", b"")
os.removexattr(fd, "user.gone")
os.fsync(fd)
names()
assert not ctypes.CDLL(None).fallocate(fd, 3, ctypes.c_long(1), ctypes.c_long(1))
assert open("current").read() == "a\\0c"
""")
    layer.lose()
    layer.run("""
assert (os.lstat("current").st_uid, os.stat("current").st_uid, open("current").read()) == (7, 0, "abc")
assert (os.listxattr("log"), os.getxattr("log", "user.kept")) == (["user.kept"], b"1")
""")


def test_after_a_failed_fsync_the_writes_are_lost_with_the_power(layer: Mounted) -> None:
    layer.ask("fail-fsync")
    layer.run("""
fd = make("log", b"dropped", sync=False)
assert fails(os.fdatasync, fd) == "EIO"
os.fdatasync(fd)
names()
assert os.pread(fd, 7, 0) == b"dropped"
""")
    assert layer.ask("probe")["failed"] == 1
    assert layer.lose()["writes"] == 1
    assert layer.content("log") == b""


def test_slow_fsyncs_do_not_delay_reads(layer: Mounted) -> None:
    layer.ask("slow-fsync", factor=200)
    said = layer.run("""
fd = make("log", b"v", sync=False)
began = time.monotonic()
os.fdatasync(fd)
took = time.monotonic() - began
print(took >= 0.2)
""")
    assert said == "True"
    assert layer.ask("mend")["fired"] == 1


def test_a_full_disk_rejects_appends_but_allows_reads_and_overwrites(layer: Mounted) -> None:
    layer.run('make("log", b"v" * 5000)')
    layer.ask("fill", seed=[1])
    said = layer.run("""
fd = os.open("log", os.O_RDWR | os.O_APPEND)
short = os.write(fd, b"w" * 5000)
assert 0 < short < 4096, short
assert fails(os.write, fd, b"w") == "ENOSPC"
assert os.pread(fd, 5, 4999) == b"vwwww"
assert os.statvfs(".").f_bavail == 0
inside = os.open("log", os.O_RDWR)
assert os.pwrite(inside, b"x", 0) == 1
print(short)
""")
    assert layer.ask("probe")["refused"] == 2
    assert len(layer.content("log")) == 5000 + int(said)
    layer.ask("mend")
    layer.run('fd = os.open("log", os.O_RDWR | os.O_APPEND); assert os.write(fd, b"w" * 5000) == 5000')


def test_a_full_disk_rejects_writes_into_a_hole(layer: Mounted) -> None:
    layer.run('os.pwrite(make("log", b"header"), b"\\0", 65535)')
    layer.ask("fill", seed=[1])
    layer.run("""
fd = os.open("log", os.O_RDWR)
short = os.pwrite(fd, b"w" * 5000, 6)
assert 0 < short < 4096, short
assert fails(os.pwrite, fd, b"w", 6 + short) == "ENOSPC"
assert os.pwrite(fd, b"HEADER", 0) == 6
""")


def test_rot_affects_files_that_are_open(layer: Mounted) -> None:
    running = layer.inside("""
fd = make("log", b"v" * 4096)
assert os.pread(fd, 4096, 0) == b"v" * 4096
print("read", flush=True)
until = time.monotonic() + 600
while os.pread(fd, 4096, 0) == b"v" * 4096 and time.monotonic() < until:
    time.sleep(0.01)
print("rotten", flush=True)
while not fails(os.pread, fd, 4096, 0) and time.monotonic() < until:
    time.sleep(0.01)
print(fails(os.pread, fd, 4096, 0))
""")
    assert running.stdout is not None
    assert running.stdout.readline() == "read\n"
    assert len(layer.ask("rot", flips=1, unreadable=False, seed=[1])["rotten"]) == 1
    assert running.stdout.readline() == "rotten\n"
    layer.ask("rot", flips=1, unreadable=True, seed=[2])
    assert running.communicate(timeout=WAIT_S)[0].strip() == "EIO"


def test_after_a_power_cut_syncs_wait_and_killed_programs_end_at_once(layer: Mounted) -> None:
    running = layer.inside("""
fd = make("log", b"synced")
print("writing", flush=True)
os.write(fd, b" and not")
os.fdatasync(fd)
print("synced in the dark", flush=True)
""")
    layer.ask("cut-power")
    assert running.stdout is not None
    wait_for(lambda: layer.ask("probe")["unsynced"])
    running.kill()
    said, _ = running.communicate(timeout=WAIT_S)
    assert "dark" not in said
    layer.ask("lose-unsynced", seed=[1], written_back=False)
    assert b"not" not in (layer.content("log") if (layer.directory / "log").exists() else b"")


def test_held_syncs_succeed_when_they_are_released(layer: Mounted) -> None:
    layer.ask("cut-power")
    running = layer.inside('fd = make("log", b"v", sync=False); os.fsync(fd); print("synced")')
    wait_for(lambda: layer.ask("probe")["unsynced"] >= 2)
    layer.ask("release")
    assert running.communicate(timeout=WAIT_S)[0] == "synced\n"
    layer.run('make("log", b"w")')
    layer.lose()
    assert layer.content("log") == b"vw"


def test_a_bug_in_one_request_does_not_end_the_file_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    ours, kernels = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setblocking(False)
    layer = Layer(ours.fileno(), Tree())

    def mistaken(*_request: object) -> bytes:
        raise ZeroDivisionError

    monkeypatch.setitem(layer._answers, 3, mistaken)  # pyright: ignore[reportPrivateUsage]
    kernels.send(fuse.IN.pack(fuse.IN.size, 3, 77, 1, 0, 0, 0, 0))
    assert layer.serve()
    length, error, unique = struct.unpack("<IiQ", kernels.recv(4096))
    assert (length, error, unique) == (16, -errno.EIO, 77)
    ours.close()
    kernels.close()


def test_files_belong_to_the_process_that_created_them_and_keep_their_owner(layer: Mounted) -> None:
    layer.run("""
os.chown(".", 7, 8)
os.setgid(8)
os.setuid(7)
os.mkdir("folder", 0o700)
os.close(make("folder/log", b"v"))
names("folder")
os.chmod("folder/log", 0o600)
""")

    def owners() -> set[tuple[int, int]]:
        found = (os.stat(layer.directory / name) for name in ("folder", "folder/log"))
        return {(each.st_uid, each.st_gid) for each in found}

    assert owners() == {(7, 8)}
    layer.run('os.setuid(7); print(open("folder/log").read())')
    layer.lose()
    assert owners() == {(7, 8)}
    assert layer.ask("snapshot")["copied"]
    layer.ask("put-back", wiped=False)
    assert owners() == {(7, 8)}


def test_the_file_system_can_be_unmounted_while_a_file_is_open(layer: Mounted) -> None:
    holder = layer.inside('fd = make("log", b"v", sync=False); print("open", flush=True); time.sleep(30)')
    assert holder.stdout is not None
    assert holder.stdout.readline() == "open\n"
    layer.run('assert os.system("umount -l $AT") == 0')
    said = layer.run('print(open("/proc/mounts").read().count("fuse.sunder"))')
    assert said == "0"
    # The file system serves open files until they are closed.
    assert layer.agent.poll() is None
    holder.kill()
    holder.communicate()
    assert layer.agent.wait(timeout=WAIT_S) == 0
    assert layer.content("log") == b"v"
