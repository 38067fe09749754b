"""Writes paths for readers."""

from contextlib import suppress
from pathlib import Path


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
