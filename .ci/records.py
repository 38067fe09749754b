"""The record of a part: one JSON line for each test or command when it is planned, and one when it has ended."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

Outcome = Literal["passed", "failed", "skipped", "left out", "removed"]


ATTEMPT = "the part itself"
"""The name of the entry for a whole attempt: its commit, its time, and failures outside of all tests, such as an installation."""


class Entry(NamedTuple):
    """What became of a test or a command. It is `left out` from the moment at which it is planned until it ends.

    It is `removed` if a resumed part no longer has it.
    """

    name: str
    outcome: Outcome = "left out"
    seconds: float = 0.0
    reason: str = ""
    commit: str = ""


def append(file: Path, entries: Iterable[Entry]) -> None:
    with file.open("a", encoding="utf-8") as record:
        # The line begins with its separator, because `kill -9` may have cut off the one before it.
        record.writelines(f"\n{json.dumps(entry)}" for entry in entries)


def plan(file: Path, names: Collection[str]) -> None:
    """Records what an attempt is going to run. This is all that the part has, except what has passed."""
    gone = {entry.name for entry in latest(file) if entry.outcome != "passed"} - {ATTEMPT, *names}
    append(file, [*(Entry(name, "removed") for name in gone), *map(Entry, names)])


def read(file: Path) -> list[Entry]:
    """Returns all entries of a record, oldest first. A missing file has none."""
    entries: list[Entry] = []
    for line in file.read_text("utf-8").splitlines() if file.exists() else ():
        with suppress(json.JSONDecodeError):  # the test of a line that was cut off stays left out
            entries.append(Entry(*json.loads(line)))
    return entries


def latest(file: Path) -> list[Entry]:
    """Returns the last entry of each test or command."""
    return [
        entry for entry in {entry.name: entry for entry in read(file)}.values() if entry.outcome != "removed"
    ]


def passed(file: Path) -> set[str]:
    return {entry.name for entry in latest(file) if entry.outcome == "passed"}
