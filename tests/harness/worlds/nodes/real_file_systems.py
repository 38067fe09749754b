"""Measures what ext4, XFS and btrfs lose in each scene of real_losses.txt, and writes the answers into that file.

    sudo unshare --mount python real_file_systems.py

A copy of the image of a mounted file system is its disk after a power loss. This needs loop devices and `mkfs`.
"""

import os
import subprocess
import tempfile
from collections.abc import Generator
from contextlib import chdir, contextmanager
from pathlib import Path

TABLE = Path(__file__).with_name("real_losses.txt")
START = "mkdir a, mkdir b, append a/old, append a/other, append b/log, syncfs ."
"""The steps before each scene."""
PAGE = 4096


def list_steps(scene: str) -> list[list[str]]:
    return [step.split() for step in scene.split(",")]


def make_page(path: str, action: str) -> bytes:
    return f"{action} {path}".encode().ljust(PAGE)


def read_files() -> set[tuple[str, bytes]]:
    return {(str(each), each.read_bytes() if each.is_file() else b"") for each in Path().rglob("*")}


def list_changed(old: set[tuple[str, bytes]]) -> set[str]:
    return {path for path, _ in old ^ read_files()}


def play(scene: str) -> None:
    for action, *paths in list_steps(scene):
        if action in ("append", "overwrite"):
            with open(paths[0], "ab" if action == "append" else "r+b") as file:
                file.write(make_page(paths[0], action))
        elif action in ("fsync", "fdatasync"):
            getattr(os, action)(fd := os.open(paths[0], os.O_RDONLY))
            os.close(fd)
        elif action == "syncfs":
            run("sync", "--file-system", *paths)
        else:
            getattr(os, "mknod" if action == "touch" else action)(*paths)


def run(*words: str | Path) -> None:
    subprocess.run(words, check=True, stdout=subprocess.DEVNULL)


@contextmanager
def mount_copy(image: Path) -> Generator[Path]:
    with tempfile.TemporaryDirectory() as folder:
        run("cp", "--sparse=always", image, copy := Path(f"{image}-mounted"))
        run("mount", "-o", "loop,noatime", copy, folder)
        try:
            with chdir(folder):
                yield copy
        finally:
            run("umount", folder)


def measure(empty: Path, scene: str) -> str:
    """Returns the paths that a power loss changes."""
    with mount_copy(empty) as image:
        play(f"{START}, {scene}")
        files = read_files()
        run("cp", image, crashed := empty.with_name("crashed"))
    with mount_copy(crashed):
        return " ".join(sorted(list_changed(files)))


def main() -> None:
    head, *rows = (line.split(" | ") for line in TABLE.read_text().splitlines())
    for column, name in enumerate(head[1:-1], start=1):
        with tempfile.TemporaryDirectory() as folder:
            run("truncate", "--size=512M", empty := Path(folder, "empty"))
            run(f"mkfs.{name}", "-q", empty)
            run("fallocate", "--dig-holes", empty)
            for row in rows:
                row[column] = measure(empty, row[0]) or "-"
    TABLE.write_text("".join(" | ".join(row) + "\n" for row in (head, *rows)))


if __name__ == "__main__":
    main()
