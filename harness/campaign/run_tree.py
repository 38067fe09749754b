"""Lists and measures what sunder has written below `runs`, and tells it from the user's own files. Follows no links."""

import os
import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from sunder.harness.campaign import log
from sunder.harness.common.run_locks import RUN_NAME
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.recording import DISCARDED
from sunder.harness.results.report.lists import INDEX

BLOCK_BYTES = 512
"""The size of the blocks that `st_blocks` counts. It is the same on every file system."""

_SMALL_RUN = re.compile(r"[\w-]+-[0-9a-f]{6}")
_TEMPORARY = re.compile(r"^\.(.+)-\d+$")
"""Matches a file that a killed command was writing, and captures its name."""


@dataclass
class Tree:
    runs: list[Path] = field(default_factory=list[Path])
    remains: list[Path] = field(default_factory=list[Path])
    """What is left of the runs that a killed command was deleting."""
    campaigns: list[Path] = field(default_factory=list[Path])
    """The folders with a log, sorted. One may lie above the directory that was searched."""
    with_pages: list[Path] = field(default_factory=list[Path])
    linked: set[Path] = field(default_factory=set[Path])
    """The paths that the user's links lead to, or into."""

    def select(self, campaign: Path) -> Tree:
        """Returns the part that belongs to one campaign, with all links."""
        runs, remains = (
            [p for p in each if p.parent.parent == campaign] for each in (self.runs, self.remains)
        )
        return Tree(runs, remains, [campaign], linked=self.linked)


def read_tree(roots: Iterable[Path], depth_max: int | None) -> Tree:
    tree, marked = Tree(), set[Path]()
    for root in roots:
        for directory, folders, files in os.walk(root):
            here = Path(directory)
            links = {each for each in (*folders, *files) if os.path.islink(here / each)}
            for target in (Path(os.path.realpath(here / each)) for each in links - {run_files.LATEST}):
                tree.linked.update((target, *target.parents))
            inner, is_last = {*folders} - links, len(here.relative_to(root).parts) + 1 == depth_max
            runs = sorted(each for each in inner if RUN_NAME.fullmatch(each.removeprefix(DISCARDED)))
            for each in runs:
                (tree.remains if each.startswith(DISCARDED) else tree.runs).append(here / each)
            folders[:] = [each for each in inner.difference(runs) if not (is_last or each.startswith("."))]
            marked.update([here] if log.LOCK in files else [], [here.parent] if runs else [])
            tree.with_pages += [here] if INDEX in files else []
    logs = (each / log.FILE for each in sorted(marked))
    tree.campaigns = [each.parent for each in logs if os.path.isfile(each) and not each.is_symlink()]
    return tree


def find_own_file(run: Path) -> Path | None:
    """Returns a file or link that the user has put into a run folder, or into its small run. Raises OSError.

    The output of `sunder debug` counts as the user's.
    """
    more = run_folder.list_more_files(run)
    for path in sorted(run.iterdir()):
        name = _TEMPORARY.sub(r"\1", path.name)
        if path.is_symlink():
            return path
        # The earliest releases gave a small run no hash, but saved its conditions.
        if path.is_dir() and (_SMALL_RUN.fullmatch(name) or (path / "conditions.json").is_file()):
            found = find_own_file(path)
        elif name in run_files.FILLED:
            found = _find_added_file(path, {run / each for each in more if each.startswith(f"{name}/")})
        else:
            found = None if name in run_files.NAMES or name in more else path
        if found:
            return found
    return None


def _find_added_file(folder: Path, written: Collection[Path]) -> Path | None:
    """A killed run, and one of an earlier release, have not listed what they have `written`. Only the endings tell."""
    for path in sorted(folder.rglob("*")):
        whole = path.with_name(_TEMPORARY.sub(r"\1", path.name))
        is_written = whole in written if written else whole.name.endswith(run_files.FILLED[folder.name])
        if path.is_symlink() or not (is_written or path.is_dir()):
            return path
    return None


def measure_files(folder: Path) -> int:
    """Returns the disk space of a folder and of the files in it, without the folders in it."""
    files = next(os.walk(folder), ("", (), ()))[2]
    return count_bytes((folder, *(folder / each for each in files)))


def measure(path: Path) -> int:
    """Returns the disk space of a file, or of a folder with all its content."""
    inner = (Path(parent, name) for parent, folders, files in os.walk(path) for name in (*folders, *files))
    return count_bytes((path, *inner))


def count_bytes(paths: Iterable[Path]) -> int:
    blocks = 0
    for path in paths:
        with suppress(OSError):  # a running job has just replaced it
            blocks += path.lstat().st_blocks
    return BLOCK_BYTES * blocks
