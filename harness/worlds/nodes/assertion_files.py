"""Collects the lines that a node's programs write through the Antithesis SDK. The SDK truncates its file when it starts."""

import time
from collections.abc import Iterable
from pathlib import Path, PurePosixPath
from string.templatelib import Template

from sunder.harness.core.logs.assertions import read_assertions
from sunder.harness.worlds.nodes.agents import logs
from sunder.harness.worlds.nodes.program import SDK_FOLDER, SDK_OUTPUT
from sunder.history.alarms import CONTROL_ASSERTION, GAP


def call_agent(*arguments: str) -> Template:
    """Returns the command that runs agents/logs.py. The command includes the source, because some helper containers lack it."""
    return t"python3 -IS -c {Path(logs.__file__).read_text()} {arguments}"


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
    """The assertion files of one node, and the lines read from them. Times are those of `time.monotonic_ns`."""

    def __init__(self) -> None:
        self.paths: set[str] = set()
        """The assertion files that the environments of the node's processes have named so far."""
        self.lines: list[tuple[str, int, int]] = []
        """Each line, with the earliest and the latest time at which it may have been written."""
        self.unfinished: dict[str, tuple[str, int, int]] = {}
        """The last line of each file that does not end with a newline."""
        self.controlled: set[str] = set()
        """The files in which sunder has found its control line (log_controls.py)."""
        self.versions: dict[str, str] = {}
        """The size and the modification time of each file when it was last read."""
        self._contents: dict[str, tuple[int, str]] = {}
        self._seen: set[tuple[int, str]] = set()

    def add_lines(self, path: str, lines: Iterable[str], pid: int, since_ns: int) -> None:
        """Adds lines, skipping those already seen since the node last started. `pid` identifies that start."""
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
        """Adds the new lines from the whole content of a file.

        If the file was truncated while the node ran, lines may be lost, so this adds a GAP line. It does not if an
        agent has tailed the file (`is_followed`).
        """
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
        # Forget a final control line: the program may overwrite it.
        while lines and CONTROL_ASSERTION.endswith(lines[-1]):
            lines.pop()
        self._contents[path] = pid, old + "".join(f"{line}\n" for line in lines)
