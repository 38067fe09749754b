"""Finds the folders in which sunder keeps files between commands."""

import os
import stat
from contextlib import suppress
from pathlib import Path

BASES = {"XDG_CACHE_HOME": ".cache", "XDG_STATE_HOME": ".local/state"}
"""The variables that name such a folder, each with its default below the home."""


def find_user_folder(variable: str) -> Path:
    """Returns sunder's folder below one of the BASES. It may not exist yet.

    Containers and CI jobs often have no home, or a read-only one. The folder is then a private one in /tmp or TMPDIR.
    """
    base = os.environ.get(variable) or os.path.expanduser(f"~/{BASES[variable]}")
    usual = Path(base, "sunder")
    if usual.is_absolute() and _can_write(usual):
        return usual
    import tempfile  # noqa: PLC0415  most users do not need it

    with suppress(OSError):
        (home := Path(tempfile.gettempdir(), f"sunder.{os.geteuid()}")).mkdir(mode=0o700, exist_ok=True)
        status = home.lstat()  # a stranger may have made it, to plant code in the cache
        if (status.st_uid, status.st_mode & ~stat.S_ISGID) == (os.geteuid(), stat.S_IFDIR | 0o700):
            return home / BASES[variable]
    return usual if usual.is_absolute() else Path("/dev/null", "sunder")


def _can_write(folder: Path) -> bool:
    existing = next(each for each in (folder, *folder.parents) if os.path.exists(each))
    return os.path.isdir(existing) and os.access(existing, os.W_OK | os.X_OK)
