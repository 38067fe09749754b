"""Measures what ext4, XFS and btrfs keep after a power loss, and saves the answers for the tests.

    sudo unshare --mount python real_file_systems.py         # the written scenes, in real_losses.txt
    sudo unshare --mount python real_file_systems.py SEED    # new generated scenes, in real_states.txt.xz

A copy of the image of a mounted file system is its disk after a power loss. This needs loop devices and `mkfs`.
"""

import ctypes
import lzma
import mmap
import os
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

import hypothesis
from disk_scenes import (
    ALLOCATIONS,
    START,
    WRITES,
    State,
    Step,
    format_state,
    list_changed,
    list_steps,
    read_state,
)
from disk_strategies import scenes

TABLE = Path(__file__).with_name("real_losses.txt")
STATES = Path(__file__).with_name("real_states.txt.xz")
"""Each line has a file system, a scene, and the state after the power loss."""
SCENE_COUNTS = {"ext4": 2000, "xfs": 500, "btrfs": 500}

WRITE_AND_WAIT = 7
"""All flags of `sync_file_range`. The call promises nothing, but does what the kernel may do at any time."""
LIBC = ctypes.CDLL(None)


def play(step: Step) -> None:
    match step.action:
        case "append" | "overwrite":
            with open(step.path, "ab" if step.action == "append" else "r+b") as file:
                file.write(step.content)
        case "touch":
            os.mknod(step.path)
        case "mkdir" | "rmdir" | "unlink":
            getattr(os, step.action)(step.path)
        case "link" | "rename":
            getattr(os, step.action)(step.path, step.target)
        case "fsync" | "fdatasync" | "syncfs":
            fd = os.open(step.path, os.O_RDONLY)
            assert not getattr(LIBC, step.action)(fd), step
            os.close(fd)
        case _:
            play_on_file(step, fd := os.open(step.path, os.O_RDWR | WRITES.get(step.action, 0)))
            os.close(fd)


def play_on_file(step: Step, fd: int) -> None:
    offset, size = ctypes.c_int64(step.offset), ctypes.c_int64(step.size)
    match step.action:
        case "truncate":
            os.ftruncate(fd, step.size)
        case "msync":
            with mmap.mmap(fd, step.size, offset=step.offset) as mapping:
                mapping.flush()
        case "sync_file_range":
            assert not LIBC.sync_file_range(fd, offset, size, WRITE_AND_WAIT), step
        case action if action in WRITES:
            os.pwrite(fd, step.content, step.offset)
        case action:
            assert not LIBC.fallocate(fd, ALLOCATIONS[action], offset, size), step


def run(*words: str | Path) -> None:
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)


@contextmanager
def mount(image: Path, file_system: str) -> Generator[None]:
    with tempfile.TemporaryDirectory() as folder:
        run("mount", "-t", file_system, "-o", "loop,noatime", image, folder)
        try:
            with chdir(folder):
                yield
        finally:
            run("umount", folder)


def measure(file_system: str, batch: Iterable[str]) -> Iterator[tuple[State, State]]:
    """Yields the states before and after a power loss at the end of each scene."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        empty, used, crashed = (Path(folder, name) for name in ("empty", "used", "crashed"))
        run("truncate", "--size=512M", empty)
        run(f"mkfs.{file_system}", "-q", empty)
        with mount(empty, file_system):
            run("rm", "-rf", "lost+found")
        run("fallocate", "--dig-holes", empty)
        for scene in batch:
            run("cp", empty, used)
            with mount(used, file_system):
                for step in list_steps(f"{START}, {scene}"):
                    play(step)
                before = read_state()
                run("cp", used, crashed)
            with mount(crashed, file_system):
                after = read_state()
            yield before, after


def generate(count: int, seed: str) -> list[str]:
    """Returns this many different scenes."""
    found: list[str] = []

    @hypothesis.seed(seed)
    @hypothesis.settings(max_examples=count * 5 // 4, deadline=None)
    @hypothesis.given(scenes())
    def collect(scene: str) -> None:
        if scene not in found:
            found.append(scene)

    collect()
    assert len(found) >= count, len(found)
    return found[:count]


def measure_generated(seed: str) -> None:
    lines: list[str] = []
    for name, count in SCENE_COUNTS.items():
        batch = generate(count, f"{name} {seed}")
        for scene, (_, after) in zip(batch, measure(name, batch), strict=True):
            lines.append(f"{name} | {scene} | {format_state(after)}\n")
    STATES.write_bytes(lzma.compress("".join(lines).encode()))


def measure_written() -> None:
    head, *rows = (line.split(" | ") for line in TABLE.read_text().splitlines())
    for column, name in enumerate(head[1:-1], start=1):
        for row, states in zip(rows, measure(name, [row[0] for row in rows]), strict=True):
            row[column] = " ".join(sorted(list_changed(*states))) or "-"
    TABLE.write_text("".join(" | ".join(row) + "\n" for row in (head, *rows)))


if __name__ == "__main__":
    if sys.argv[1:]:
        measure_generated(sys.argv[1])
    else:
        measure_written()
