"""Creates a copy of the store with a planted bug, and runs processes that use the copy."""

import hashlib
import os
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path

import msgspec

from sunder.harness.common import own_code, scratch
from sunder.harness.common.errors import MachineProblem

PACKAGES = ("store", "timeline", "workloads")
"""The packages that are copied. Planted bugs may change only these."""

VARIABLE = "SUNDER_VARIANT"
"""The environment variable that holds the path to the modified copy of the store, or to the store of another commit."""

MANIFEST = "variant.json"

FROZEN = "SUNDER_FROZEN"
"""The environment variable that holds the path to a copy of the package, which child processes use."""

REVISION = "revision"
"""The name of the file that contains the commit of the copied code."""


class DoesNotApply(MachineProblem):
    """A patch does not fit the current source code. The message names the planted bug, the file and the reason."""


class Patch(msgspec.Struct, frozen=True):
    """Replaces `old` with `new` in `file`. `old` must occur exactly once. `file` is a path relative to the
    project's folder."""

    file: str
    old: str
    new: str


class PlantedBug(msgspec.Struct, frozen=True, kw_only=True):
    """A planted bug.

    `mirrors` names the real bug that it imitates. `preset` is the preset that exposes it.
    `seen_by` lists the checkers that should report it. The list is empty if most nightly runs miss the bug.
    """

    name: str
    description: str
    mirrors: str
    patches: tuple[Patch, ...]
    preset: str
    seen_by: tuple[str, ...]
    seed: int = 1
    """A seed that finds the bug. The tests begin with it to save time."""

    @property
    def is_in_server(self) -> bool:
        """Whether it is in code that only real nodes run."""
        return any(each.file.startswith("store/server/") for each in self.patches)

    @property
    def digest(self) -> str:
        """A hash of the patches. It changes when the planted bug changes."""
        return hashlib.sha256(msgspec.json.encode(self.patches)).hexdigest()[:16]


class Variant(msgspec.Struct, frozen=True):
    """A copy of the store with a planted bug. `directory` contains the packages `store` and `workloads`."""

    planted_bug: str
    digest: str
    directory: str

    def environment(self, base: Mapping[str, str]) -> dict[str, str]:
        """Returns the environment `base` with one more variable. The variable makes a new Python process import the copy
        (src/sunder/__init__.py).
        """
        return {**base, VARIABLE: self.directory}


def patch_sources(bug: PlantedBug, source: Path) -> dict[str, str]:
    """Returns the new text of each file that the bug changes. Raises DoesNotApply if a patch does not fit."""
    texts: dict[str, str] = {}
    for patch in bug.patches:
        text = texts.get(patch.file) or (source / patch.file).read_text("utf-8")
        if (count := text.count(patch.old)) != 1:
            raise DoesNotApply(
                f"the planted bug {bug.name} does not apply to {patch.file}: its old text must occur once but occurs "
                f"{count} times: {patch.old!r}"
            )
        texts[patch.file] = text.replace(patch.old, patch.new)
    return texts


def apply(bug: PlantedBug, destination: Path, *, source: Path | None = None) -> Variant:
    """Copies the store to `destination` and adds the bug to the copy. If a patch does not fit, raises
    DoesNotApply and copies nothing."""
    source = source or Path(os.environ.get(FROZEN) or own_code.TOP)
    texts = patch_sources(bug, source)
    for package in PACKAGES:
        own_code.copy_folder(source / package, destination / package)
    for file, text in texts.items():
        (destination / file).write_text(text, "utf-8")
    variant = Variant(bug.name, bug.digest, str(destination))
    (destination / MANIFEST).write_bytes(msgspec.json.encode(variant))
    return variant


@contextmanager
def copy_with_bug(bug: PlantedBug) -> Generator[Variant]:
    """Like `apply`, but uses a temporary directory, which is deleted at the end of the `with` block."""
    with scratch.folder("bug") as directory:
        yield apply(bug, directory)


def command(*words: str) -> list[str]:
    """Returns a command line that runs sunder with these arguments. `-P` keeps Python from importing packages
    from the current directory."""
    return [sys.executable, "-P", "-m", "sunder", *words]


def current(environment: Mapping[str, str] | None = None) -> Variant | None:
    """Returns the copy of the store with a planted bug that this process should use, or None if no bug is planted.

    Raises AssertionError if the process has imported other code.
    """
    directory = (os.environ if environment is None else environment).get(VARIABLE)
    if not (directory and Path(directory, MANIFEST).exists()):
        return None
    variant = msgspec.json.decode((Path(directory) / MANIFEST).read_bytes(), type=Variant)
    from sunder import store, workloads

    for package in (store, workloads):
        assert package.__file__ is not None
        found = Path(package.__file__).resolve()
        assert found.is_relative_to(Path(directory).resolve()), (
            f"imported {found} instead of the copy in {directory}"
        )
    return variant
