"""Finds `sunder.yaml`, and remembers which of these files are the user's own.

The file runs commands. A stranger could put one beside a history, and wait until somebody judges it in that folder. So a
command that is given other files uses it only after a command without such files, such as `sunder run`, has used it.
"""

import os
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from sunder.history.user_folders import find_user_folder

CLIENT_FOLDER = "sunder-client"
"""Has the source of a client program. Commits that are older than the test borrow its files."""

FILE = "sunder.yaml"


def is_project_file(name: str) -> bool:
    """Whether the name of a plugin is that of such a file, and not a command that ends with one."""
    return name.endswith((".yaml", ".yml")) and (" " not in name or Path(name).is_file())


def find_file() -> Path | None:
    """Returns the file in the current folder, or in a folder above it within the user's own git repository."""
    here = Path.cwd()
    folders = [here, *here.parents]
    depth = next((i for i, each in enumerate(folders) if os.path.exists(each / ".git")), 0)
    for file in (each / FILE for each in folders[: depth + 1]):
        if os.path.isfile(file) and (file.parent == here or file.lstat().st_uid == os.getuid()):
            return file.resolve()
    return None


def trust(file: Path) -> None:
    """Remembers that the file at this path is the user's own."""
    with suppress(OSError):  # later commands then ask for --plugin
        (record := _find_record(file)).parent.mkdir(parents=True, exist_ok=True)
        record.write_bytes(bytes(file))


def is_trusted(file: Path) -> bool:
    return os.path.isfile(_find_record(file))


def _find_record(file: Path) -> Path:
    return find_user_folder("XDG_STATE_HOME") / "trusted" / sha256(bytes(file)).hexdigest()
