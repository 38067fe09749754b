"""Finds traces of the folder `hunt`, which describes bugs that are not reported yet, in files that get published."""

import re
from collections.abc import Iterable
from pathlib import Path

import pytest

HUNT = Path(__file__).resolve().parents[2] / "hunt"

needs_hunt = pytest.mark.skipif(not HUNT.is_dir(), reason="this copy has no unreported bugs")


def traces(top: Path, files: Iterable[Path]) -> list[str]:
    """Returns one line for each file below `top` that is in a folder `hunt`, or has a revealing word, name or sentence."""
    words = [line for line in (HUNT / "revealing.txt").read_text().splitlines() if not line.startswith("#")]
    names = [re.escape(path.name) for path in HUNT.glob("scripts/**/*_*.*") if path.suffix != ".pyc"]
    revealing = re.compile("|".join(words + names).lower())
    sentences = {
        line
        for page in HUNT.rglob("*.md")
        for line in page.read_text("utf-8").splitlines()
        if len(line) > 100 and line[0].isupper()
    }
    found = []
    for file in files:
        name = file.relative_to(top)
        # Compressed pixels have a short word by chance.
        text = "" if file.suffix == ".png" else file.read_text("utf-8", "replace")
        if "hunt" in name.parts:
            found.append(f"{name} is a part of the hunt")
        elif word := revealing.search(f"{name}\n{text}".lower()):
            found.append(f"{name} says {word[0]!r}")
        elif copied := sentences.intersection(text.splitlines()):
            found.append(f"{name} says {min(copied)!r}")
    return found


def traces_in(folder: Path) -> list[str]:
    """Like `traces`, for all files of a folder."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert files, f"{folder} is empty"
    return traces(folder, files)
