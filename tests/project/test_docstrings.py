"""Runs the examples in the docstrings."""

import doctest
from importlib import import_module
from pathlib import Path

import pytest

import sunder

TOP = Path(sunder.__file__).parent
# This folder contains symbolic links, which `glob` does not follow. So search each linked folder separately.
FILES = [
    *TOP.glob("*.py"),
    *(file for room in TOP.iterdir() if room.is_dir() for file in room.glob("**/*.py")),
]
MODULES = sorted(
    ".".join(file.relative_to(TOP.parent).with_suffix("").parts)
    for file in FILES
    if ">>> " in file.read_text("utf-8")
)


@pytest.mark.parametrize("name", MODULES)
def test_the_examples_of_a_module_are_true(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SUNDER_PLUGINS", raising=False)  # an earlier test may have loaded one
    failed, tried = doctest.testmod(import_module(name))
    assert (failed, tried > 0) == (0, True)
