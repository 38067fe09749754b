"""Finds and copies sunder's own code, in a checkout or in an installation."""

import os
import shutil
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path

from sunder.harness.common.errors import MachineProblem

TOP = Path(__file__).resolve().parents[2]
"""The folder that contains `store`, `harness` and the other parts: the checkout, or the installed package."""

PACKAGE = Path(str(import_module("sunder").__file__)).parent
"""The folder that contains the public modules. In a checkout, it has a link to each part."""


def is_checkout() -> bool:
    return (TOP / ".git").exists()


def list_parts() -> list[str]:
    """Returns the names of the subpackages of `sunder`, such as `store`."""
    return sorted(each.name for each in PACKAGE.iterdir() if (TOP / each.name / "__init__.py").is_file())


def list_modules() -> dict[str, Path]:
    """Returns the Python files by their paths in the installed package."""
    public = {file.name: file for file in sorted(PACKAGE.glob("*.py"))}
    return public | {name: TOP / name for name in list_files() if name.endswith(".py")}


def list_files() -> list[str]:
    """Returns the paths of all files of the parts below TOP, except compiled ones. pathlib would take ten times as long."""
    found = list[str]()
    for part in list_parts():
        for folder, below, names in os.walk(TOP / part):
            below[:] = (each for each in below if each != "__pycache__")
            found += (f"{folder}/{name}".removeprefix(f"{TOP}/") for name in names)
    return sorted(found, key=lambda name: name.split("/"))


def copy_package(folder: Path, places: Sequence[str | Path] = (TOP,)) -> Path:
    """Copies the code so that Python can import it from `folder`, and returns the `TOP` of the copy.

    Each part comes from the first of the `places` that has it. Raises MachineProblem like `copy_folder`.
    """
    package = folder / "sunder"
    for part in list_parts():
        copy_folder(next(path for each in places if (path := Path(each, part)).is_dir()), package / part)
    copy_folder(PACKAGE, package, without=[each.name for each in PACKAGE.iterdir() if each.suffix != ".py"])
    return package


def copy_folder(source: Path, destination: Path, without: Sequence[str] = ()) -> None:
    """Copies a folder of the code. Raises MachineProblem if that is not possible, for example on a full disk."""
    # Don't copy compiled files: Python could use them instead of a changed source.
    ignored = shutil.ignore_patterns("__pycache__", "*.pyc", *without)
    try:
        shutil.copytree(source, destination, ignore=ignored, dirs_exist_ok=True)
    except OSError as problem:
        # `copytree` collects the errors of all files. The first one is enough.
        why = problem.args[0][0][2] if isinstance(problem, shutil.Error) else problem
        raise MachineProblem(
            f"cannot copy the code of sunder ({why}): free some space, or set TMPDIR to another folder"
        ) from None
