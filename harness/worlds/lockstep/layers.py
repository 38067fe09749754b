"""Keeps unpacked images, packages and copies of sunder between runs, and deletes those that are no longer used.

A run holds a shared lock on the folder of each of its layers, so no other run deletes it. When a run ends, it deletes the
layers that nobody has used for a week, and the older builds of each image.
"""

import fcntl
import hashlib
import os
import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import msgspec

from sunder.lockstep import find_cache

DESCRIPTION = "description.json"
KINDS = "image", "packages", "code", "unfinished"
UNUSED_S = 7 * 24 * 3600
BUILDS_KEPT = 2
"""How many layers with one name stay. `sunder fixed` switches between two."""


class Layer(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the files of an image, of the packages that this machine lacks, or of a copy of sunder."""

    name: str = ""
    """The name of the image, those of the packages, or the path of the checkout."""
    folder: str = ""
    software: dict[str, str] = {}
    users: list[str] = []
    """The users that the installation would have created."""
    programs: frozenset[str] = frozenset()
    """The programs of the packages. The user has asked for these, so their PATH does not replace them."""
    config: dict[str, Any] = {}
    """The `Config` of an image."""


class Layers(ExitStack):
    """The layers of one run. They stay on the disk until its `with` block ends."""

    def __init__(self) -> None:
        super().__init__()
        self.callback(_delete_unused)

    def get(self, kind: str, key: object, fill: Callable[[Path], Layer]) -> Layer:
        """Returns a layer. Calls `fill` with an empty folder if the cache does not have it yet."""
        place = find_cache() / f"{kind}-{hashlib.sha256(msgspec.json.encode(key)).hexdigest()[:16]}"
        while not _lock(self, place, fcntl.LOCK_SH):
            _create(place, fill)
        with suppress(OSError):  # the cache may be read-only
            os.utime(place)
        return msgspec.structs.replace(_read(place), folder=str((place / "files").resolve()))


def _lock(held: ExitStack, place: Path, how: int) -> bool:
    """Locks a folder until `held` closes. Returns False if it is missing, or if another run has just deleted it."""
    with suppress(FileNotFoundError):
        held.callback(os.close, fd := os.open(place, os.O_RDONLY))
        fcntl.flock(fd, how)
        return os.path.samestat(os.fstat(fd), place.stat())
    return False


def _read(place: Path) -> Layer:
    return msgspec.json.decode((place / DESCRIPTION).read_bytes(), type=Layer)


def _create(place: Path, fill: Callable[[Path], Layer]) -> None:
    place.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="unfinished-", dir=place.parent) as temporary:
        (files := Path(temporary, "layer", "files")).mkdir(parents=True)
        files.with_name(DESCRIPTION).write_bytes(msgspec.json.encode(fill(files)))
        try:
            files.parent.rename(place)
        except OSError:
            if not place.exists():  # otherwise, another run was faster
                raise


def _delete_unused() -> None:
    used: dict[Path, float] = {}
    for place in (each for kind in KINDS for each in find_cache().glob(f"{kind}-*")):
        with suppress(OSError):
            used[place] = place.stat().st_mtime
    newer = Counter[str]()
    for place in sorted(used, key=used.__getitem__, reverse=True):
        name = ""
        with suppress(OSError, msgspec.DecodeError):
            newer[name := _read(place).name] += 1
        if used[place] < time.time() - UNUSED_S or (name and newer[name] > BUILDS_KEPT):
            with suppress(OSError), ExitStack() as held:
                if _lock(held, place, fcntl.LOCK_EX | fcntl.LOCK_NB):
                    # If this process is killed, no run may take the rest for a whole layer.
                    shutil.rmtree(place.rename(tempfile.mkdtemp(prefix="unfinished-", dir=place.parent)))
