"""Finds the folders of all runs and campaigns below a directory."""

import os
import re
import time
from collections.abc import Iterator
from pathlib import Path

from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.judging import run_files

NAMED = re.compile(r"(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z-\d+(?:-\d+)?")
"""Matches the names that `sunder run` gives to run folders."""

DEPTH_MAX = 6


class Index:
    """The folders of runs and campaigns that existed below `root` when this object was created."""

    def __init__(self, root: Path) -> None:
        self.root = root
        found = list(_walk(root, "", 0))
        self.campaigns = sorted(path for path, name in found if name == DATABASE)
        runs = (path for path, name in found if name == run_files.SETTINGS)
        self.runs = sorted(
            runs,
            key=lambda path: (_read_start_time(path) or _read_change_time(root / path), path),
            reverse=True,
        )
        """The paths of all runs, the newest first."""


def _read_start_time(path: str) -> str:
    """Returns the time in the name of a run folder, or an empty string if it contains none.

    >>> _read_start_time("cart/20261126T042233Z-5"), _read_start_time("capsules/mine-0123")
    ('2026-11-26T04:22:33', '')
    """
    found = NAMED.fullmatch(path.rpartition("/")[2])
    return "{}-{}-{}T{}:{}:{}".format(*found.groups()) if found else ""


def _read_change_time(path: Path) -> str:
    """Returns the time of the last change, or an empty string if it is unknown."""
    try:
        return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(path.stat().st_mtime))
    except OSError:
        return ""


def _walk(root: Path, path: str, depth: int) -> Iterator[tuple[str, str]]:
    """Yields the folders of runs and campaigns, each with the name of the file that identifies it."""
    try:
        with os.scandir(root / path) as entries:
            listed = list(entries)
    except OSError:  # the directory was removed, or is not readable
        return
    for entry in listed:
        below = f"{path}/{entry.name}" if path else entry.name
        if entry.name == DATABASE:
            if entry.is_file(follow_symlinks=False):  # ignore links, which could lead to any other file
                yield path, entry.name
        elif entry.name.startswith(".") or not entry.is_dir(follow_symlinks=False):
            continue
        elif NAMED.fullmatch(entry.name) or (root / below / run_files.SETTINGS).is_file():
            yield below, run_files.SETTINGS
        elif depth < DEPTH_MAX:
            yield from _walk(root, below, depth + 1)
