"""Creates temporary folders, and removes those of dead processes."""

import atexit
import re
import shutil
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from sunder.harness.common.processes import is_alive, unique_id

_NAME = re.compile(r"sunder-[a-z]+-(?P<owner>[0-9a-f-]{36}\.\d+\.\d+\.\d+|pid\.\d+)-\w+")


def _prefix(kind: str) -> str:
    return f"sunder-{kind}-{unique_id().replace('/', '.')}-"


@contextmanager
def folder(kind: str) -> Generator[Path]:
    """Creates a temporary folder, and removes it at the end of the `with` block."""
    with tempfile.TemporaryDirectory(prefix=_prefix(kind)) as made:
        yield Path(made).resolve()


def until_exit(kind: str) -> Path:
    """Creates a temporary folder that is removed when this process exits."""
    made = Path(tempfile.mkdtemp(prefix=_prefix(kind)))
    atexit.register(shutil.rmtree, made, ignore_errors=True)
    return made


def orphans() -> list[Path]:
    """Returns the temporary folders of dead processes."""
    found: list[Path] = []
    for path in Path(tempfile.gettempdir()).glob("sunder-*"):
        match = _NAME.fullmatch(path.name)
        if (
            match
            and not path.is_symlink()
            and path.is_dir()
            and not is_alive(match["owner"].replace(".", "/"))
        ):
            found.append(path)
    return sorted(found)


def remove_orphans() -> list[Path]:
    """Removes the temporary folders of dead processes. Returns the folders that were removed."""
    found = orphans()
    for orphan in found:
        shutil.rmtree(orphan, ignore_errors=True)
    return [orphan for orphan in found if not orphan.exists()]
