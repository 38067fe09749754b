"""Gives the workers of a campaign a copy of sunder's checkout, so that later changes of its files do not affect them.

Campaigns share the copy until a file changes. Python's bytecode and lockstep's checkpoint belong to its path, and a new
path would cost each worker several seconds.
"""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from sunder.harness.common import own_code
from sunder.harness.planted_bugs.apply import FROZEN, REVISION
from sunder.harness.worlds.lockstep.layers import Layer, Layers


@contextmanager
def freeze_code(revision: str | None) -> Generator[None]:
    """Makes child processes import the copy. Does nothing outside a checkout."""
    if not own_code.is_checkout():
        yield
        return

    def fill(folder: Path) -> Layer:
        (own_code.copy_package(folder, [own_code.TOP]) / REVISION).write_text(revision or "")
        return Layer(name=str(own_code.TOP))

    with Layers() as layers:
        copy = layers.get("code", [revision, _stamp_files()], fill).folder
        path = os.pathsep.join(filter(None, (copy, os.environ.get("PYTHONPATH"))))
        before = {name: os.environ.get(name) for name in (FROZEN, "PYTHONPATH")}
        os.environ.update({FROZEN: os.path.join(copy, "sunder"), "PYTHONPATH": path})
        try:
            yield
        finally:
            for name, value in before.items():
                os.environ.pop(name)
                if value is not None:
                    os.environ[name] = value


def _stamp_files() -> dict[str, tuple[int, int]]:
    """Returns the size of each file that the copy needs, and the time of its last change."""
    files = [
        *map(str, own_code.PACKAGE.glob("*.py")),
        *(f"{own_code.TOP}/{n}" for n in own_code.list_files()),
    ]
    return {ascii(file): ((status := os.lstat(file)).st_size, status.st_ctime_ns) for file in files}
