"""Creates temporary folders, and removes those of dead processes."""

import atexit
import re
import shutil
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from sunder.harness.common.own_processes import is_alive, unique_id

_NAME = re.compile(r"sunder-[a-z]+-(?P<owner>[0-9a-f-]{36}\.\d+\.\d+\.\d+|pid\.\d+)-\w+")


def _prefix(kind: str) -> str:
    return f"sunder-{kind}-{unique_id().replace('/', '.')}-"


@contextmanager
def folder(kind: str) -> Generator[Path]:
    """Creates a temporary folder, and removes it at the end of the `with` block."""
    with tempfile.TemporaryDirectory(prefix=_prefix(kind)) as made:
        yield Path(made).resolve()


def until_exit(kind: str, parent: str | None = None) -> Path:
    """Creates a temporary folder that is removed when this process exits."""
    made = Path(tempfile.mkdtemp(prefix=_prefix(kind), dir=parent))
    atexit.register(shutil.rmtree, made, ignore_errors=True)
    return made


def find_name(text: str) -> str:
    """Returns the name of the innermost temporary folder in a path or another text, or ""."""
    return ["", *(each[0] for each in _NAME.finditer(text))][-1]


def is_gone(name: str) -> bool:
    """Whether the temporary folder with this name belongs to a dead process, or this process has removed it."""
    if _read_owner(name) == unique_id():
        return not Path(tempfile.gettempdir(), name).exists()
    return not is_alive(_read_owner(name))


def _read_owner(name: str) -> str:
    return _NAME.findall(name)[0].replace(".", "/")


def orphans() -> list[Path]:
    """Returns the temporary folders of dead processes."""
    found: list[Path] = []
    for path in Path(tempfile.gettempdir()).glob("sunder-*"):
        if _NAME.fullmatch(path.name) and not path.is_symlink() and path.is_dir() and is_gone(path.name):
            found.append(path)
    return sorted(found)


def remove_orphans() -> list[Path]:
    """Removes the temporary folders of dead processes. Returns the folders that were removed."""
    found = orphans()
    for orphan in found:
        shutil.rmtree(orphan, ignore_errors=True)
    return [orphan for orphan in found if not orphan.exists()]
