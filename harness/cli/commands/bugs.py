"""`sunder bugs`: lists the open bugs of a campaign, and records what people decide about them."""

import os
import re
import shlex
from datetime import date
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.campaign import config, notes, projects
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.outcomes import message, summary
from sunder.harness.campaign.outcomes.database import open_outcomes
from sunder.harness.cli.options import FILE, option, with_plugins
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config.project import place
from sunder.harness.config.project.file import read_project


@click.command()
@click.argument("file", type=FILE, metavar="[FILE]", required=False)
@click.argument("names", nargs=-1, metavar="[BUG]...")
@with_plugins
@option("--assign owner", "assign these bugs to this person", "PERSON")
@option(
    "--known-until", "do not fail campaigns because of these bugs until this day, such as 2027-01-31", "DATE"
)
@option("--mute mutes", "never fail campaigns because of these bugs")
@option("--clear clears", "forget all decisions about these bugs")
@option("--runs", "directory for run folders", "DIRECTORY", default="runs")
def bugs(
    file: Path | None,
    names: tuple[str, ...],
    owner: str | None,
    known_until: str | None,
    mutes: bool,
    clears: bool,
    runs: Path,
) -> int:
    """List the bugs and symptoms of a campaign, and assign or mute them.

    Decisions are stored in a small file next to sunder.yaml, which you can commit. For other campaigns, FILE is the campaign
    file, or the NAME of `sunder campaign --system NAME`.

    \b
        sunder bugs
        sunder bugs 1e328a07 --assign bea --known-until 2027-01-31
        sunder bugs nightly.yaml
    """
    until = day_of(known_until) if known_until is not None else None
    if file and place.find_file() and not (file.suffix or file.is_file() or (runs / file).exists()):
        file, names = None, (str(file), *names)  # it is the id of a bug
    folder, notes_file = find_campaign(file, runs)
    decided = notes.read(notes_file)
    entries = open_bugs(folder, decided)
    if not names:
        flags = {"--assign": owner, "--known-until": until, "--mute": mutes, "--clear": clears}
        if changes := [name for name, value in flags.items() if value]:
            raise UsageError(
                f"{changes[0]} needs a bug: add its id, which `sunder bugs{f' {file}' if file else ''}` shows"
            )
        for entry in entries:
            screen.out(f"{entry.bug.id}  ({entry.noun})")
            for text in (
                message.example(entry.bug),
                message.describe(entry),
                _fill_release(entry, folder.parent),
            ):
                screen.out(f"  {text}")
        if not entries:
            screen.note(f"no bug is open in {folder}")
        return exits.VALID
    shown = {
        each.id: replace(entry, bug=each, kinds=(each.failure,), note_id="")
        for entry in entries
        for each in entry.also
    } | {entry.bug.id: entry for entry in entries}
    known = {*decided, *shown}
    for name in names:
        if entries and name not in known:
            raise refuse_unknown("bug", name, known)
        updates: dict[str, Any] = {"owner": owner, "known_until": until, "muted": mutes or None}
        entry = shown.get(name)
        if entry is not None and entry.note_id in decided:  # a bug may have the note of its symptom
            decided[name] = decided.pop(entry.note_id) if clears else entry.note
        if entry is not None and entry.shown and entry.bug.commit is None and (until or mutes):
            # With other options, the same effect may have another cause.
            updates["options"] = summary.options_of(entry.shown)
            updates["conditions"] = entry.bug.conditions
        if entry is not None and (until or mutes):
            updates["fingerprints"] = entry.kinds
        old = notes.Note() if clears else decided.get(name, notes.Note())
        decided[name] = replace(old, **{key: value for key, value in updates.items() if value is not None})
        screen.out(f"{name}: {str(decided[name]) or 'nothing recorded'}")
    notes.write(notes_file, decided)
    if (until or mutes) and (
        red := [each.bug.id for each in open_bugs(folder, decided) if not each.accepted]
    ):
        screen.note(f"still failing the campaign: {', '.join(red)}")
    return exits.VALID


def _fill_release(entry: summary.Entry, runs: Path) -> str:
    """Returns the command of a bug with the path of its release, unless that may have come with a stranger's runs."""
    for release in re.findall(r"\brelease=([^, ]+)", " ".join(entry.shown)):
        if os.path.isdir(release) and not Path(release).resolve().is_relative_to(runs.resolve()):
            return entry.command.replace("release=VALUE", shlex.quote(f"release={release}"))
    return entry.command


def find_campaign(file: Path | None, runs: Path) -> tuple[Path, Path]:
    """Returns the folder of a campaign, and the file with its notes."""
    if path := place.find_file():
        project = read_project(path)
        own = [
            str(projects.read_header(project, each).name)
            for each in (projects.NIGHTLY, projects.PULL_REQUEST)
        ]
        if file is None or str(file) in own:
            runs = runs if (runs / (file or own[0])).is_dir() else Path(str(project)).parent / runs
            return runs / (file or own[0]), projects.find_notes(project)
    if file is None:
        raise UsageError(f"there is no {place.FILE} here: name the campaign file, or the system")
    has_file = file.is_file() or not (runs / file.name / DATABASE).is_file()
    name = (read_yaml(file) if has_file else {}).get("name") or file.stem
    return runs / config.checked_name(name, str(file)), notes.file_for(file)


def open_bugs(folder: Path, decided: dict[str, notes.Note]) -> tuple[summary.Entry, ...]:
    """Returns the bugs of the latest campaign. Returns nothing if none has run here."""
    if not (folder / DATABASE).is_file():
        return ()
    with open_outcomes(folder / DATABASE) as outcomes:
        campaign = outcomes.last()
        return summary.summarise(folder, outcomes, campaign, notes=decided).entries if campaign else ()


def day_of(text: str) -> date:
    """Reads a date. Raises UsageError if it is not valid."""
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise UsageError(f"--known-until {text!r} is not a date: write one such as 2027-01-31") from None
