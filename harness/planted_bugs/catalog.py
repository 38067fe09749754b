"""The planted bugs. Each one is modelled on a bug that happened in a real system.

Each file in `patches/` has one bug: first its description, with the fields of `PlantedBug`, then a diff of the store. The
hunks of the diff need no line numbers, because each old text occurs only once in its file.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.planted_bugs.apply import Patch, PlantedBug

_FILE = re.compile(r"^(?:diff --git .*\nindex .*\n)?--- (?:[ab]/)?", re.MULTILINE)
_HUNK = re.compile("^@@.*\n", re.MULTILINE)


def read(path: Path) -> PlantedBug:
    """Reads a planted bug from its file."""
    description, _, diff = path.read_text("utf-8").partition("\n\n")
    fields: dict[str, Any] = dict(line.split(": ", 1) for line in description.splitlines())
    seen_by: str = fields.get("seen_by", "")
    fields |= {
        "name": path.stem,
        "seen_by": seen_by.split(", ") if seen_by else (),
        "patches": [*patches(diff)],
    }
    return msgspec.convert(fields, PlantedBug, strict=False)


def patches(diff: str) -> Iterator[Patch]:
    """Reads a diff. It may also be the output of `git diff`, whose line numbers are ignored.

    >>> [*patches("--- a/store/x.py\\n+++ b/store/x.py\\n@@ -1 +1 @@\\n-old\\n+new\\n")]
    [Patch(file='store/x.py', old='old\\n', new='new\\n')]
    """
    for of_file in _FILE.split(diff)[1:]:
        file, *hunks = _HUNK.split(of_file)
        for hunk in hunks:
            lines = hunk.splitlines(keepends=True)
            old = "".join(line[1:] or "\n" for line in lines if line[0] != "+")
            new = "".join(line[1:] or "\n" for line in lines if line[0] != "-")
            yield Patch(file.split()[0], old, new)


PLANTED_BUGS: dict[str, PlantedBug] = {
    path.stem: read(path) for path in sorted(Path(__file__).with_name("patches").glob("*.patch"))
}
