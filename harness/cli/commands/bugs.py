"""`sunder bugs`: lists the open bugs of a campaign, and records what people decide about them."""

from contextlib import suppress
from datetime import UTC, date, datetime
from pathlib import Path

import click
from msgspec.structs import replace

from sunder.harness.campaign import config, log, notes, projects, regressions
from sunder.harness.campaign.entries import follow_notes
from sunder.harness.campaign.render import regressions as regression_text
from sunder.harness.campaign.render import text
from sunder.harness.campaign.triage import Summary, triage
from sunder.harness.cli.options import FILE, option, with_plugins
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError, refuse_unknown
from sunder.harness.common.shell_commands import sh
from sunder.harness.config.project import place
from sunder.harness.config.project.file import read_project
from sunder.harness.results.next_steps import loading
from sunder.harness.results.run_folder import read_run


@click.command()
@click.argument("file", type=FILE, metavar="[FILE]", required=False)
@click.argument("names", nargs=-1, metavar="[BUG]...")
@with_plugins
@option("--assign owner", "assign these bugs to this person", "PERSON")
@option(
    "--known-until", "do not fail campaigns because of these bugs until this day, such as 2027-01-31", "DATE"
)
@option("--mute mutes", "never fail campaigns because of these bugs; accept the new level of a regression")
@option("--close closes", "stop listing these bugs, because they are fixed")
@option("--clear clears", "forget all decisions about these bugs")
@option("--runs", "directory for run folders", "DIRECTORY", default="runs")
def bugs(
    file: Path | None,
    names: tuple[str, ...],
    owner: str | None,
    known_until: str | None,
    mutes: bool,
    closes: bool,
    clears: bool,
    runs: Path,
) -> int:
    """List the bugs of a campaign, and assign, mute or close them.

    It also lists other failed runs, the reasons why jobs were unknown, and regressions. Decisions are stored in a small
    file next to sunder.yaml, which you can commit. For other campaigns, FILE is the campaign file, its folder, or the NAME of
    `sunder campaign --system NAME`.

    \b
        sunder bugs
        sunder bugs lost/kv+power-loss --assign NAME --known-until 2027-01-31
        sunder bugs nightly.yaml
    """
    until = day_of(known_until) if known_until is not None else None
    if (
        file
        and place.find_file()
        and not (file.is_file() or (runs / file).exists() or (file / log.FILE).is_file())
    ):
        file, names = None, (str(file), *names)  # it is the id of a bug
    folder, notes_file = find_campaign(file, runs)
    records = []
    if (folder / log.FILE).is_file():
        with log.open_log(folder) as opened:
            records, notes_file = opened.records, notes_file or opened.find_notes()
    if notes_file is None:
        raise UsageError(f"{folder} has no campaign: name its file")
    decided, now = notes.read(notes_file), datetime.now(UTC)
    summary = triage(folder, records, decided, now) if records else None
    entries = {each.id: each for each in summary.unmerged} if summary else {}
    parts = {each.id: [part.entry.id for part in each.parts] for each in summary.entries} if summary else {}
    names = tuple(dict.fromkeys(each for name in names for each in (name, *parts.get(name, ()))))
    names += tuple(each.regression for each in entries.values() if each.id in names and each.regression)
    accepted = {each.failure.symptom for each in entries.values() if each.id in names or each.is_accepted}
    listed = [*entries, *(each.id for each in (summary.regressions if summary else ()))]
    if not names:
        flags = {
            "--assign": owner,
            "--known-until": until,
            "--mute": mutes,
            "--close": closes,
            "--clear": clears,
        }
        if changes := [name for name, value in flags.items() if value]:
            listing = sh(t"sunder bugs {file}" if file else t"sunder bugs")
            raise UsageError(f"{changes[0]} needs a bug: add its id, which `{listing}` shows")
        return list_entries(folder, summary)
    updates = {
        "owner": owner,
        "known_until": until,
        "muted": mutes or None,
        "closed": now if closes else None,
    }
    for old, note in [
        *decided.items()
    ]:  # a change must reach the note of an earlier release that stands for a name
        if (heirs := follow_notes({old: note}, records)).keys() & {*names}:
            decided = heirs | {name: each for name, each in decided.items() if name != old}
    for name in names:
        # The id of a regression comes from the log of the machine that has found it, which need not be this one.
        if listed and name not in (*listed, *decided) and not regressions.ID.fullmatch(name):
            raise refuse_unknown("bug", name, [*listed, *decided])
        if clears and (until or mutes):
            raise UsageError("--clear forgets what a mute covers: clear first, and then decide again")
        note = (
            entries[name].make_note(summary.started, accepted)
            if summary and name in entries and (until or mutes)
            else decided.get(name, notes.Note())
        )
        decided[name] = replace(
            notes.Note() if clears else note, **{k: v for k, v in updates.items() if v is not None}
        )
        screen.out(f"{name}: {str(decided[name]) or 'nothing recorded'}")
        if closes and summary and name in entries and (others := summary.list_also(entries[name])):
            names_of_others = ", ".join(each.fingerprint for each in others)
            screen.note(f"this also closes what its runs showed beside it: {names_of_others}")
    notes.write(notes_file, decided)
    if records and (until or mutes) and (red := triage(folder, records, decided, now).red):
        screen.note(f"still failing the campaign: {', '.join(each.id for each in red)}")
    return exits.VALID


def list_entries(folder: Path, summary: Summary | None) -> int:
    """Prints the entries that are not closed, and the open regressions."""
    worse = [each for each in summary.regressions if each.is_open] if summary else []
    if summary is None or (all(each.is_closed for each in summary.entries) and not worse):
        screen.note(log.describe_unread(folder) or f"no bug is open in {folder}")
        return exits.VALID
    for entry in (each for each in summary.entries if not each.is_closed):
        screen.out(f"{entry.id}  ({text.noun(entry)})")
        rare = (f"{text.introduce_lines(entry)} {line}" for line, _ in text.list_rare_lines(entry))
        flags = ""
        with suppress(UsageError):  # the run was deleted
            flags = loading(read_run(folder / entry.example.folder).plugins)
        said = text.message(entry), text.describe(entry, summary), *text.list_also(entry, summary), *rare
        command = (
            text.make_next_command(entry, summary)[0]
            if entry.needs_recheck
            else text.make_command(entry, summary)
        )
        others = (f"For {each.id}: {text.make_command(each, summary)}{flags}" for each, _ in entry.parts)
        for line in (*said, *others, command + flags):
            screen.out(f"  {line}")
    for each in worse:
        screen.out(f"{each.id}  ({regression_text.NOUN})")
        said = regression_text.message(each, summary), regression_text.describe(each, summary)
        for line in (*said, *regression_text.list_builds(each), regression_text.make_command(each)):
            screen.out(f"  {line}")
    return exits.VALID


def find_campaign(file: Path | None, runs: Path) -> tuple[Path, Path | None]:
    """Returns the folder of a campaign, and the file with its notes, unless only its log knows that."""
    if file and (file / log.FILE).is_file():
        return file, None
    path = place.find_file()
    if file and file.name == place.FILE and file.is_file():
        path, file = file.resolve(), None
    if path:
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
    if not file.is_file() and (runs / file.name / log.FILE).is_file():
        return runs / file.name, None
    return runs / str(config.read_header(file).name), notes.file_for(file)


def day_of(text: str) -> date:
    """Reads a date. Raises UsageError if it is not valid."""
    try:
        return date.fromisoformat(text)
    except ValueError:
        raise UsageError(f"--known-until {text!r} is not a date: write one such as 2027-01-31") from None
