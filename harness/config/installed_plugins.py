"""Loads the user's plugins. Imports `plugins` only if there are any, because this import takes half a second."""

import os
import sys
from functools import cache
from pathlib import Path


def load_plugins() -> None:
    """Loads the installed plugins and those in SUNDER_PLUGINS. Raises UsageError if one cannot be loaded."""
    if os.environ.get("SUNDER_PLUGINS") or _any_installed(tuple(sys.path)):
        from sunder.harness.config import plugins

        plugins.load_all(with_projects=False)  # a project needs its build first (loading.py)


@cache
def _any_installed(folders: tuple[str, ...]) -> bool:
    """Whether a package in these folders offers plugins. Reads the files itself, because `importlib.metadata` loads slowly."""
    found = (file for folder in folders for file in Path(folder).glob("*-info/entry_points.txt"))
    return any(b"[sunder.plugins]" in file.read_bytes() for file in found)
