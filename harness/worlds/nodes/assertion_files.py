"""Collects the lines that a node's programs write for the Antithesis SDK. An SDK empties its file when it starts."""

import shlex
import time
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from sunder.harness.core.logs.assertions import read_assertions
from sunder.harness.worlds.nodes.agents import logs
from sunder.harness.worlds.nodes.program import SDK_FOLDER, SDK_OUTPUT
from sunder.history.alarms import CONTROL_ASSERTION, GAP


def call_agent(*arguments: str) -> str:
    """Returns the command that runs agents/logs.py. It contains the program, because some helpers have no agents."""
    return shlex.join(["python3", "-IS", "-c", Path(logs.__file__).read_text(), *arguments])


def list_paths(variables: Iterable[str], folder: str) -> list[str]:
    """Returns the files with assertions that the environment of a process names. `folder` is its working directory.

    >>> list_paths(["HOME=/", "ANTITHESIS_SDK_LOCAL_OUTPUT=sdk.json", "ANTITHESIS_OUTPUT_DIR=/out"], "/db")
    ['/db/sdk.json', '/out/sdk.jsonl']
    """
    files = {SDK_OUTPUT: "", SDK_FOLDER: "sdk.jsonl"}
    pairs = (each.partition("=") for each in variables)
    return [
        str(PurePosixPath("/", folder, path, files[name]))
        for name, _, path in pairs
        if name in files and path
    ]


class AssertionFiles:
    """The files of one node. Times are those of `time.monotonic_ns`."""

    def __init__(self) -> None:
        self.paths: set[str] = set()
        """The files that the node's processes have named so far."""
        self.lines: list[tuple[str, int, int]] = []
        """Each line has the earliest and the latest time at which it was written."""
        self.unfinished: dict[str, tuple[str, int, int]] = {}
        """The last line of each file that does not end with a newline."""
        self.controlled: set[str] = set()
        """The files in which the control was found."""
        self.versions: dict[str, str] = {}
        """The size and the time of each file when it was read."""
        self._contents: dict[str, tuple[int, str]] = {}
        self._seen: set[tuple[int, str]] = set()

    def add_lines(self, path: str, lines: Iterable[str], pid: int, since_ns: int) -> None:
        """Keeps each line once for each start of the node. `pid` stands for this start."""
        for written in lines:
            line, control, _ = written.strip("\0").partition(CONTROL_ASSERTION)
            if control and read_assertions([(control, 0, 0)]).controls:
                self.controlled.add(path)
            if line and (pid, line) not in self._seen:
                self._seen.add((pid, line))
                self.lines.append((line, since_ns, time.monotonic_ns()))

    def add_content(
        self, path: str, content: str, pid: int, since_ns: int, *, is_followed: bool = False
    ) -> None:
        """Takes a whole file. If it was emptied while the node ran, it has a gap, unless an agent has followed it."""
        old_pid, old = self._contents.get(path, (pid, ""))
        if not content.startswith(old):
            if old_pid == pid and not is_followed:
                self.add_lines(path, [f"{GAP}{path}"], pid, since_ns)
            old = ""
        *lines, rest = content[len(old) :].split("\n")
        if (earlier := self.unfinished.pop(path, None)) and earlier[0] not in content:
            self.lines.append(earlier)
        self.add_lines(path, lines, pid, since_ns)
        if rest:
            self.unfinished[path] = rest, since_ns, time.monotonic_ns()
        while lines and CONTROL_ASSERTION.endswith(lines[-1]):  # a program that does not append overwrites it
            lines.pop()
        self._contents[path] = pid, old + "".join(f"{line}\n" for line in lines)
