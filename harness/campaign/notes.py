"""What people decided about bugs: who works on one, and which ones are known or muted.

The notes are a small file next to the campaign file, so that they can be committed with it.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import date
from pathlib import Path

import msgspec

from sunder.harness.campaign.jobs import without_release
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.results import run_folder
from sunder.history.old_words import translate_names


class Note(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """What people decided about one bug."""

    owner: str = ""
    known_until: date | None = None
    """The last day on which a campaign can pass although it shows the bug."""
    muted: bool = False
    """If true, the bug never makes a campaign fail."""
    options: tuple[str, ...] | None = None
    """The options of the database with which the bug is known or muted. None means all."""
    conditions: Conditions | None = None
    """The conditions of the bug at the time of the decision."""
    fingerprints: tuple[str, ...] = ()
    """The kinds of failures that the bug showed at that time."""

    def list_fingerprints(self, bug_id: str) -> tuple[str, ...]:
        """Returns the kinds of failures that the decision was about. Most ids begin with one."""
        return self.fingerprints or (bug_id.partition("+")[0],)

    def covers(self, options: Collection[str]) -> bool:
        """Returns whether the decision was about these options of the database."""
        return self.options is None or {*options} <= {*map(without_release, self.options)}

    def accepts(self, day: date, options: Collection[str] = ()) -> bool:
        """Returns whether a campaign on this day can pass although it shows the bug with these options of the database."""
        if not self.covers(options):
            return False
        return self.muted or (self.known_until is not None and day <= self.known_until)

    def __str__(self) -> str:
        parts = [
            f"assigned to {self.owner}" if self.owner else "",
            f"known until {self.known_until}" if self.known_until else "",
            "muted" if self.muted else "",
        ]
        return ", ".join(filter(None, parts))


def file_for(campaign: Path) -> Path:
    """Returns the file with the notes of a campaign file, such as `nightly.bugs.json` for `nightly.yaml`."""
    return campaign.with_suffix(".bugs.json")


def read(file: Path) -> dict[str, Note]:
    """Reads the notes. Returns them by the id of the bug. Raises UsageError if the file is not valid."""
    if not file.exists():
        return {}
    try:
        saved = msgspec.json.encode(msgspec.convert(read_yaml(file), dict[str, Note]))
        return msgspec.json.decode(translate_names(saved.decode()), type=dict[str, Note])
    except msgspec.ValidationError as problem:
        raise UsageError(
            f"{file} is not valid ({problem}): correct it, or write it with `sunder bugs`"
        ) from None


def write(file: Path, notes: dict[str, Note]) -> None:
    """Writes all notes that are not empty. Raises UsageError if the file cannot be written."""
    content = msgspec.json.encode({name: note for name, note in sorted(notes.items()) if note != Note()})
    try:
        run_folder.write_file(file, msgspec.json.format(content, indent=2) + b"\n")
    except OSError as problem:
        raise UsageError(f"cannot write {file}: {problem.strerror}: check its permissions") from None
