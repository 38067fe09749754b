"""Stops the nodes in order at the end of a run, and copies the files that the database names in `collect`.

Many programs write their coverage or their profile only when they exit normally.
"""

import tarfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from shutil import copyfileobj
from tempfile import TemporaryFile
from typing import IO

from sunder.harness.common import screen
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.program import FOLDER

PROBLEMS = "problems.txt"

BYTES_MAX = 4 << 30
"""The maximum size of the files that one pattern copies from one node."""


@dataclass(frozen=True)
class Collection:
    """The files to copy into `folder`. Each node gets a folder there, in which the files keep their paths."""

    patterns: Sequence[str]
    folder: Path
    stops_nodes: bool
    """False if the nodes must continue after the run."""

    async def collect(self, nodes: Sequence[RunningNode]) -> None:
        """Stops the nodes one by one, the last first, and copies their files.

        A problem does not change the verdict. It is printed, and written to a file beside the copies.
        """
        problems: list[str] = []
        for node in reversed(nodes):
            try:
                if self.stops_nodes and not await node.shut_down():
                    problems.append(
                        f"{node.name} did not exit after SIGTERM and was killed, so its files may be incomplete"
                    )
            except Exception as problem:  # the clean-up must follow in any case
                problems.append(f"{node.name} could not be stopped: {problem}")
        for node in nodes:
            for pattern in self.patterns:
                try:
                    await self._copy(node, PurePosixPath(FOLDER, pattern))
                except Exception as problem:
                    problems.append(f"{pattern} could not be copied from {node.name}: {problem}")
        for problem in problems:
            screen.note(problem)
        with suppress(OSError):  # the run itself reports a full disk
            self.folder.mkdir(exist_ok=True)
            if problems:
                (self.folder / PROBLEMS).write_text("".join(f"{problem}\n" for problem in problems))

    async def _copy(self, node: RunningNode, pattern: PurePosixPath) -> None:
        with TemporaryFile() as archive:
            above = await node.pack_files(pattern, archive)
            if archive.tell():
                archive.seek(0)
                unpack(archive, above, pattern, self.folder / node.name)


def unpack(archive: IO[bytes], above: PurePosixPath, pattern: PurePosixPath, folder: Path) -> None:
    """Writes the files of a tar archive that match a pattern, or are in a folder that does. `above` is the node's folder
    to which the names in the archive are relative.

    The tested program may have made the files. So this skips links and devices, and writes nothing outside `folder`.
    Raises OSError if the files are too large.
    """
    size = 0
    with tarfile.open(fileobj=archive) as tar:
        for member in tar:
            parts = (above / member.name).parts
            matches = len(parts) >= len(pattern.parts) and all(
                map(fnmatchcase, parts, pattern.parts, strict=False)
            )
            if matches and ".." not in parts and member.isfile() and (content := tar.extractfile(member)):
                if (size := size + member.size) > BYTES_MAX:
                    raise OSError(f"the files have more than {BYTES_MAX >> 30} GiB")
                target = folder.joinpath(*parts[1:])
                target.parent.mkdir(parents=True, exist_ok=True)
                with target.open("wb") as file:
                    copyfileobj(content, file)
