"""Finds the user's files that a client needs besides its modules, such as a program that it copies to the nodes."""

import sys
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from threading import local
from typing import Any

_watching = local()


@cache  # Python cannot remove an audit hook, so add it only once
def _listen() -> None:
    def note(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and isinstance(arguments[0], str) and hasattr(_watching, "files"):
            _watching.files.add(Path(arguments[0]).absolute())

    sys.addaudithook(note)


@contextmanager
def watch_opens(files: set[Path]) -> Generator[None]:
    """Adds each file that this thread opens inside the `with` block to `files`."""
    _listen()
    _watching.files = files
    try:
        yield
    finally:
        vars(_watching).pop("files", None)


def name_files(files: Iterable[Path], plugins: Iterable[Path]) -> dict[Path, str]:
    """Returns the files in the folder of a plugin or in the current folder, each with its name inside this folder."""
    folders = [*(plugin.absolute().parent for plugin in plugins), Path.cwd()]
    found = ((file, next((f for f in folders if file.is_relative_to(f)), None)) for file in sorted(files))
    return {file: str(file.relative_to(folder)) for file, folder in found if folder and file.is_file()}
