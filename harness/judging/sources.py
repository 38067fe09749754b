"""Finds the history in a run folder, an archive or a folder of another tool."""

import os
from pathlib import Path
from typing import NamedTuple

from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.history import limits
from sunder.history.formats import catalog


def open_source(path: Path) -> Path:
    """Returns the folder with the content of a capsule or archive, and unpacks it first if necessary.

    If the archive contains only one file or folder, returns the path of that file or folder. If `path` is not an
    archive, returns it unchanged. Raises UsageError if the archive is damaged.
    """
    # Every archive has a zero byte near its start, and text has none.
    if not path.is_file() or b"\0" not in head_of(path, 512):
        return path
    from sunder.harness.judging import archives

    return archives.unpack_archive(path)


def head_of(file: Path, count: int = catalog.HEAD_BYTES) -> bytes:
    """Returns the first bytes of a file, or nothing if it cannot be read. The error is reported later, by the code that
    reads the whole file."""
    try:
        return limits.head(file, count)
    except OSError:
        return b""


def find_history_file(folder: Path) -> Path | None:
    """Returns the history file in a run folder of sunder, Jepsen or Maelstrom.

    Returns None for any other folder. The file may be a link, which `history_file` refuses.
    """
    if (own := run_files.find_history(folder)).is_file():
        return own
    # Jepsen writes the history in several formats. The first one in alphabetical order is the most detailed.
    names = sorted(format.stored for format in catalog.every_format() if format.stored)
    files = (folder / f"{name}{suffix}" for name in names for suffix in ("", *limits.COMPRESSED_SUFFIXES))
    return next((file for file in files if file.is_file() and file.stat().st_size), None)


def history_file(path: Path) -> Path:
    """Returns the history file in a file, folder or archive. Raises UsageError if there is none."""
    path = open_source(path)
    if not path.exists():
        raise UsageError(f"{path} does not exist: give a run folder or a history file")
    if path.is_dir():
        if (file := find_history_file(path)) is None:
            if (run := run_files.newest(path)) is not None:
                raise UsageError(f"{path} contains several runs: give one of them, such as {run}")
            raise UsageError(f"{path} holds no {run_files.HISTORY}: give a run folder or a history file")
        return _without_links(file, path)
    if not path.is_file():
        raise UsageError(f"{path} is neither a folder nor a file: give a run folder or a history file")
    return _without_links(path, path.parent) if (path.parent / run_files.SETTINGS).is_file() else path


def _without_links(file: Path, folder: Path) -> Path:
    """Returns a file of a run folder.

    Raises UsageError if its path contains a symbolic link, which could lead to a private file.
    """
    if link := limits.link_on_the_way(file, folder):
        raise UsageError(f"{link} is a symbolic link, but a run may contain only files: remove it")
    return file


RUN_MARKS = frozenset({run_files.SETTINGS, "jepsen.log", "test.jepsen"})
"""Files that a run of sunder or Jepsen has even if it ended before the first operation."""

JEPSEN_RESULTS = "results.edn"
"""The verdict of Jepsen's own checkers. It quotes operations, but is no history."""


def _strip_suffix(name: str) -> str:
    """Returns the name that a file had before it was compressed."""
    stem, suffix = os.path.splitext(name)
    return stem if suffix in limits.COMPRESSED_SUFFIXES else name


class Contents(NamedTuple):
    """What a folder or archive contains."""

    histories: list[Path]
    """All runs and history files."""
    empty_runs: list[Path]
    """The folders of runs that ended before the first operation."""
    others: int
    """The number of other files."""
    links: int = 0
    """The number of links to files. They are not followed, because they could lead to private files."""


def histories_within(path: Path) -> Contents:
    """Looks for histories in a folder or archive.

    If the path is a single run or file, or holds no history, the result contains only the path itself.
    """
    inside = open_source(path)
    if not inside.is_dir() or find_history_file(inside) is not None:
        return Contents([path], [], 0)
    found: list[Path] = []
    without: dict[Path, set[str]] = {}
    """The folders without a history, each with the names of its files."""
    others = links = 0
    for name, folders, entries in os.walk(inside):
        folder = Path(name)
        folders[:] = sorted(f for f in folders if not f.startswith("."))
        if find_history_file(folder) is not None:
            folders.clear()
            found.append(folder)
            continue
        files = [each for each in entries if not (folder / each).is_symlink()]
        links += len(entries) - len(files)
        candidates = [folder / each for each in sorted(files) if _strip_suffix(each) != JEPSEN_RESULTS]
        histories = [file for file in candidates if catalog.is_recognised(head_of(file))]
        found += histories
        if not histories:
            without[folder] = set(map(_strip_suffix, files))
        others += len(files) - len(histories)
    if not found:
        return Contents([inside], [], 0, links)
    runs = {file if file.is_dir() else file.parent for file in found}
    parents = {run.parent for run in runs}
    # If a folder is next to other runs and has the files of a run, but no history, the run ended before its first
    # operation.
    empty = [folder for folder, names in without.items() if folder.parent in parents and names & RUN_MARKS]
    return Contents(found, empty, others - sum(len(without[folder]) for folder in empty), links)
