"""What people decided about entries: who works on one, and which ones are known, muted or closed.

The notes are a small file next to the campaign file, so that they can be committed with it.
"""

from datetime import date, datetime
from pathlib import Path
from typing import Any, Literal

import msgspec

from sunder.harness.campaign.migrations import migrate_note
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.reproduce.conditions import Conditions
from sunder.harness.reproduce.confidence import Rate
from sunder.harness.results import run_folder
from sunder.history import versions

SUFFIX = ".bugs.json"


class Note(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """What people decided about one entry, and what its runs showed at that time."""

    owner: str = ""
    known_until: date | None = None
    """The last day on which a campaign can pass although it shows the entry."""
    muted: bool = False
    """If true, the entry never makes a campaign fail."""
    closed: datetime | None = None
    """Its runs from before this time are no longer listed."""
    symptoms: tuple[str, ...] = ()
    """The symptoms that its runs showed, apart from failures that have entries of their own."""
    clues: tuple[str, ...] = ()
    """The log lines and functions of its runs that no green run had."""
    options: tuple[dict[str, str], ...] | None = None
    """The options of the database in its runs. None means any."""
    conditions: Conditions = Conditions()
    """The faults and settings that all its runs had in common, or else those that shrinking found it needs."""
    rate: Rate = Rate()
    """How many jobs showed it. The decision does not cover a failure that is clearly more frequent."""
    seen_until: datetime | None = None
    """The start of the last campaign that the author saw."""
    fingerprints: tuple[str, ...] | None = None
    """Only the earliest notes have these failures instead of symptoms. No entry has their id (old_notes.py)."""
    version: Literal[1, 2] = 2
    """A note of version 1 may have an id that stands for several failures (renames.py)."""

    @property
    def is_decision(self) -> bool:
        return self.muted or self.known_until is not None

    def holds_on(self, day: date) -> bool:
        return self.muted or (self.known_until is not None and day <= self.known_until)

    def covers(self, had: Conditions) -> bool:
        """Whether the note applies to a run with these conditions.

        The run must have options that the author saw, and a fault with one of the same harms, if the note has faults.
        It must have no setting that should prevent the failure.
        """
        then = self.conditions
        has_fault = not then.faults or bool(had.faults and had.possible_effects & then.effects)
        return (
            (self.options is None or had.options in self.options) and has_fault and not had.protect_from(then)
        )

    def __str__(self) -> str:
        parts = [
            f"assigned to {self.owner}" if self.owner else "",
            f"known until {self.known_until}" if self.known_until else "",
            "muted" if self.muted else "",
            f"closed on {self.closed:%Y-%m-%d}" if self.closed else "",
        ]
        return ", ".join(filter(None, parts))


def file_for(campaign: Path) -> Path:
    """Returns the file with the notes of a campaign file, such as `nightly.bugs.json` for `nightly.yaml`."""
    return campaign.with_suffix(SUFFIX)


def read(file: Path) -> dict[str, Note]:
    """Reads the notes. Returns them by the id of the entry. Raises UsageError if the file is not valid."""
    if not file.is_file():
        return {}
    try:
        stored = msgspec.convert(read_yaml(file), dict[str, dict[str, Any]])
        for each in stored.values():
            versions.NOTES.check(each.get("version"), UsageError, file)
        return msgspec.convert(
            {name: migrate_note(name, each) for name, each in stored.items()}, dict[str, Note]
        )
    except msgspec.ValidationError as problem:
        raise UsageError(
            f"{file} is not valid ({problem}): correct it, or remove it and decide again with `sunder bugs`"
        ) from None


def write(file: Path, notes: dict[str, Note]) -> None:
    """Writes all notes that are not empty. Raises UsageError if the file cannot be written."""
    stored = {
        name: msgspec.to_builtins(note) | {"version": note.version}
        for name, note in sorted(notes.items())
        if str(note)
    }
    try:
        run_folder.write_file(file, run_folder.as_json(stored))
    except OSError as problem:
        raise UsageError(f"cannot write {file}: {problem.strerror}: check its permissions") from None
