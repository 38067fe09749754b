"""Keeps a run folder from being deleted while a command uses it. The kernel frees the locks of a killed command."""

import fcntl
import os
import re
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

RUN_NAME = re.compile(r"\d{8}T\d{6}Z-\d+(?:-\d+)?")
"""The name that sunder gives to a run folder: its time, its seed, and a number if that name was taken."""


@contextmanager
def using(path: Path) -> Generator[None]:
    """Protects the run folders that contain a path, if there are any, and if their file system has locks."""
    whole = Path(os.path.realpath(path))
    with ExitStack() as stack:
        for folder in (each for each in (whole, *whole.parents) if RUN_NAME.fullmatch(each.name)):
            with suppress(OSError):
                fcntl.flock(stack.enter_context(_open(folder)), fcntl.LOCK_SH)
        yield


@contextmanager
def claiming(folder: Path) -> Generator[bool]:
    """Keeps other commands out of a run folder. Yields False if one is using it. Raises OSError if it cannot be opened."""
    with _open(folder) as descriptor:
        is_free = True
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as problem:  # some network file systems cannot lock a folder
            is_free = not isinstance(problem, BlockingIOError)
        yield is_free


@contextmanager
def waiting_for(folder: Path) -> Generator[None]:
    """Waits until no other command is in such a block for this folder, if its file system has locks."""
    with ExitStack() as stack:
        with suppress(OSError):
            fcntl.flock(stack.enter_context(_open(folder.resolve())), fcntl.LOCK_EX)
        yield


@contextmanager
def _open(folder: Path) -> Generator[int]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
