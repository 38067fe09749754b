"""The versions of all formats that sunder writes and reads again (docs/reference/stored-formats.md).

Every reader follows the same rules:

- Data without a number has version 1.
- Older data is converted in memory, mostly by a module named `migrations.py`. Reading never changes a file.
- Newer data is refused by `Format.check`, before it is decoded. It is never skipped as damaged, and never overwritten.

Raise a version if an earlier release would misread the data, or lose a part of it by writing it again. Then add a sample
with tests/stored/record.py. The store runs without this package, so store/log.py has the version of its log.
"""

from pathlib import Path
from typing import Any, NamedTuple

import msgspec


class Format(NamedTuple):
    name: str
    version: int
    """The version that this release writes."""
    oldest: int = 1
    """The first version that a release has written."""

    def check(self, found: object, error: type[Exception], file: Path | None = None) -> None:
        """Raises `error` if this release cannot read the version `found`. Leaves anything but a number to the decoder."""
        if not isinstance(found, int) or self.oldest <= found <= self.version:
            return
        if found > self.version:
            problem = f"but this release reads only up to version {self.version}: upgrade sunder"
        else:
            problem = f"but releases read only version {self.oldest} and later: use the build that wrote it"
        raise error(f"{f'{file}: ' if file else ''}the {self.name} has format version {found}, {problem}")

    def stamp(self, value: object) -> dict[str, Any]:
        """Returns the fields of a struct, and today's version."""
        return msgspec.to_builtins(value) | {"version": self.version}


class Stamp(msgspec.Struct):
    """Decodes only the version of an object, whose other fields may have any form."""

    version: int = 1


HISTORY = Format("history", 1)
SCHEDULE = Format("schedule", 1)
RESULTS = Format("result", 3, oldest=2)
RUN = Format("run folder", 2)
"""Covers the files of a run that have no version of their own, and its capsule. environment.json has the number."""
CAPTURE = Format("capture", 2)
NEEDS = Format("experiment", 2)
STACKS = Format("stack", 1)
ATTEMPTS = Format("attempt", 2)
CAMPAIGN_LOG = Format("campaign log", 4)
NOTES = Format("note", 2)
