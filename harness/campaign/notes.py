"""What people decided about bugs: who works on one, and which ones are known or muted.

The notes are a small file next to the campaign file, so that they can be committed with it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import date
from pathlib import Path

import msgspec

from sunder.harness.campaign.outcomes.database import Bug
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.judging.failure_names import is_alarm
from sunder.harness.reproduce.conditions import Conditions, name_bug
from sunder.harness.results import run_folder


class Note(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """What people decided about one bug."""

    owner: str = ""
    known_until: date | None = None
    """The last day on which a night can pass although it shows the bug."""
    muted: bool = False
    """If true, the bug never makes a night fail."""
    options: tuple[str, ...] | None = None
    """The options of the database with which the bug is known or muted. None means all."""
    conditions: Conditions | None = None
    """The conditions on the bug's card at the time of the decision."""

    def accepts(self, day: date, options: Collection[str] = ()) -> bool:
        """Returns whether a night on this day can pass although it shows the bug with these options of the database."""
        if self.options is not None and not {*options} <= {*self.options}:
            return False
        return self.muted or (self.known_until is not None and day <= self.known_until)

    def __str__(self) -> str:
        parts = [
            f"assigned to {self.owner}" if self.owner else "",
            f"known until {self.known_until}" if self.known_until else "",
            "muted" if self.muted else "",
        ]
        return ", ".join(filter(None, parts))


def find_id(bug: Bug, notes: Mapping[str, Note], final: Sequence[Bug]) -> str | None:
    """Returns the id under which a bug has its note. `final` has all final bugs, the oldest first.

    The id of a provisional card is only a fingerprint, as all ids once were. Its note passes to one final bug: the first
    that fits. From then on, other failures with this fingerprint are other bugs.
    """

    def find_heir(name: str) -> str:
        had = notes[name].conditions
        fitting = (
            b
            for b in final
            if name in b.fingerprints and b.conditions and (not had or had.satisfy(b.conditions))
        )
        return next((each.id for each in fitting), name)

    if bug.id in notes and find_heir(bug.id) == bug.id:
        # Runs that have no fault in common with the earlier ones show another bug. An alarm names its bug.
        then, now = notes[bug.id].conditions, None if is_alarm(bug.id) else bug.conditions
        if not (then and now and then.faults and now.faults) or not now.implied.isdisjoint(then.faults):
            return bug.id
    if bug.conditions is None or bug.commit:
        return None
    for fingerprint in bug.fingerprints:
        if (name := name_bug(fingerprint, bug.conditions)) in notes:
            return name
        if fingerprint in notes and find_heir(fingerprint) == bug.id:
            return fingerprint
    # The night may have had no time to shrink a bug that only the notes know, for example in a new checkout.
    for name, note in () if bug.is_final else notes.items():
        if (
            note.conditions
            and name == name_bug(bug.failure, note.conditions)
            and bug.conditions.satisfy(note.conditions)
        ):
            return name
    return None


def file_for(campaign: Path) -> Path:
    """Returns the file with the notes of a campaign file, such as `nightly.bugs.json` for `nightly.yaml`."""
    return campaign.with_suffix(".bugs.json")


def read(file: Path) -> dict[str, Note]:
    """Reads the notes. Returns them by the id of the bug. Raises UsageError if the file is not valid."""
    if not file.exists():
        return {}
    try:
        return msgspec.convert(read_yaml(file), dict[str, Note])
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
