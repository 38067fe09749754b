"""Scenes of file operations, such as `write a/old 100 4096, fsync a/old`, and the states in which they leave a disk.

A step has an action and a path. Some also have a second path, or an offset and a size.
"""

import os
import re
from pathlib import Path
from string import ascii_letters
from typing import NamedTuple

START = "mkdir a, mkdir b, append a/old, append a/other, append b/log, syncfs ."
"""The steps before each scene."""
PAGE = 4096

WRITES = {"write": 0, "write-zeros": 0, "write-dsync": os.O_DSYNC, "write-sync": os.O_SYNC}
"""The actions that call `pwrite`, with their flags for `open`."""
ALLOCATIONS = {"allocate": 0, "reserve": 1, "punch": 3, "zero": 16, "zero-inside": 17}
"""The actions that call `fallocate`, with their modes."""

State = dict[str, bytes | None]
"""The content of each path. A folder has None."""


class Step(NamedTuple):
    action: str
    path: str
    letter: str
    """Each step writes another letter, so a byte shows where it came from."""
    offset: int = 0
    size: int = PAGE
    target: str = ""

    @property
    def end(self) -> int:
        return self.offset + self.size

    @property
    def content(self) -> bytes:
        return bytes(self.size) if self.action == "write-zeros" else self.letter.encode() * self.size


def list_steps(scene: str) -> list[Step]:
    return [_parse_step(text, ascii_letters[at]) for at, text in enumerate(scene.split(","))]


def _parse_step(text: str, letter: str) -> Step:
    action, path, *more = text.split()
    step = Step(action, path, letter)
    match more:
        case [offset, size]:
            return step._replace(offset=int(offset), size=int(size))
        case [size] if action == "truncate":
            return step._replace(size=int(size))
        case [target]:
            return step._replace(target=target)
        case _:
            return step


def read_state() -> State:
    """Reads the current directory."""
    return {str(each): each.read_bytes() if each.is_file() else None for each in Path().rglob("*")}


def list_changed(old: State, new: State) -> set[str]:
    return {path for path, _ in old.items() ^ new.items()}


def format_state(state: State) -> str:
    """Returns text such as `a a/old=100c50_`: a folder, and a file with 100 times "c" and 50 zeros."""
    return " ".join(
        path if content is None else f"{path}={_pack(content)}" for path, content in sorted(state.items())
    )


def parse_state(text: str) -> State:
    entries = (word.partition("=") for word in text.split())
    return {path: _unpack(runs) if is_file else None for path, is_file, runs in entries}


def _pack(content: bytes) -> str:
    return re.sub(r"(.)\1*", lambda run: f"{len(run[0])}{run[1]}", content.decode().replace("\0", "_"))


def _unpack(runs: str) -> bytes:
    return re.sub(r"(\d+)(.)", lambda run: int(run[1]) * run[2], runs).replace("_", "\0").encode()
