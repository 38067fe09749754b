"""Writes paths for readers, and finds the user's files on a worker of a cluster."""

import os
from contextlib import suppress
from pathlib import Path

ROOT = "SUNDER_ROOT"
"""On a worker of a cluster, this variable names the folder that has copies of the user's files under their full paths."""

GENERATED = ("__pycache__", "site-packages", "node_modules", "target", ".git")
"""The folders whose files come from a tool, and not from the user."""

FOLDER_FILES_MAX = 20
"""A folder with more files holds a release or data, and not the user's settings."""


def find_copy(path: Path) -> Path:
    """Returns the copy of a file that the user has named by its absolute path, if there is one, or else the path."""
    root = os.environ.get(ROOT)
    return copy if root and path.is_absolute() and (copy := Path(f"{root}{path}")).exists() else path


def shorten_path(path: Path | str) -> str:
    """Returns a path relative to the working directory if it lies in there, and otherwise unchanged.

    So a command with this path works where sunder was started.

    >>> shorten_path(Path.cwd() / "runs/latest"), shorten_path("/elsewhere/runs"), shorten_path("../runs")
    ('runs/latest', '/elsewhere/runs', '../runs')
    """
    with suppress(ValueError, OSError):  # the working directory may be gone
        relative = str(Path(path).relative_to(Path.cwd()))
        return f"./{relative}" if relative.startswith("-") else relative
    return str(path)


def list_few_files(path: Path) -> list[Path]:
    """Returns a file itself, or the files of a small folder."""
    files = [path] if os.path.isfile(path) else []
    for folder, inner, names in os.walk(path):
        inner[:] = sorted({*inner} - {*GENERATED})
        files += [Path(folder, each) for each in sorted(names)]
        if len(files) > FOLDER_FILES_MAX:
            return []
    return files
