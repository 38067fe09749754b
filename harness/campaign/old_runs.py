"""Looks up and closes the bugs in the campaign of a run, and finds the old runs that `sunder prune` deletes."""

import os
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import log, notes
from sunder.harness.campaign.config import label
from sunder.harness.campaign.entries import Entry, list_entries
from sunder.harness.campaign.records import Closed
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure, Same
from sunder.harness.results import run_folder

BLOCK_BYTES = 512
"""The size of the blocks that `st_blocks` counts. It is the same on every file system."""


def close_entry(run: Path, failure: Failure, gone: Iterable[Failure]) -> tuple[str, list[str]] | None:
    """Closes the entry that has this failure of a job or of a small run. Returns None if no campaign has it.

    `gone` are all failures of the run that are proved fixed. Returns the id of the closed entry, and the ids of the new
    entries that now list the remaining failures of its runs.
    """
    for folder, job in _find_campaigns(run):
        with log.open_log(folder) as opened:
            for entry in (entries := _list_entries(opened)):
                if _has_run(entry, job, failure):
                    symptoms = tuple(sorted({each.symptom for each in gone}))
                    opened.append(Closed(entry=entry.id, at=datetime.now(UTC), symptoms=symptoms))
                    before = {each.id for each in entries}
                    return entry.id, [each.id for each in _list_entries(opened) if each.id not in before]
    return None


def list_other_entries(run: Path, failure: Failure) -> dict[str, str]:
    """Maps the symptoms of the other open failures in the campaign of a run to the ids of their entries.

    Leaves out a symptom that has only appeared beside this failure, unless shrinking has made it a bug of its own.
    """
    found: dict[str, str] = {}
    for folder, job in _find_campaigns(run):
        for entry in _read_entries(folder):
            is_alone = any(not failure.is_among(dict(r.job.failures), Same.SYMPTOM) for r in entry.all_runs)
            is_other = not _has_run(entry, job, failure) and (is_alone or entry.needs is not None)
            if is_other and entry.is_failure and not entry.is_closed:
                found.setdefault(entry.failure.symptom, entry.id)
    return found


def list_companions(run: Path, failure: Failure) -> dict[Path, list[Failure]]:
    """Returns the other failures that the runs of an entry have shown, by the folder of the shortest run with each."""
    found, seen = defaultdict[Path, list[Failure]](list), {failure.symptom}
    for folder, job in _find_campaigns(run):
        entries = (each for each in _read_entries(folder) if _has_run(each, job, failure))
        jobs = (each.job for entry in entries for each in entry.all_runs)
        saved = (each for each in jobs if (folder / each.run / run_files.SETTINGS).is_file())
        for own in sorted(saved, key=lambda each: each.seconds):
            for other in (each for each, _ in own.failures if each.symptom not in seen):
                seen.add(other.symptom)
                found[folder / own.run].append(other)
    return found


def _find_campaigns(run: Path) -> Iterator[tuple[Path, str]]:
    """Yields the folder of the campaign that has a job or a small run, and the name of the job there."""
    run = run.resolve()
    for folder in (each for each in run.parents[1:3] if (each / log.FILE).is_file()):
        yield folder, "/".join(run.relative_to(folder).parts[:2])


def _has_run(entry: Entry, job: str, failure: Failure) -> bool:
    return entry.failure.matches(failure, Same.SYMPTOM) and any(
        each.job.run == job for each in entry.all_runs
    )


def _list_entries(opened: log.Log) -> list[Entry]:
    file = opened.find_notes()
    return list_entries(opened.records, notes.read(file) if file else {}) if opened.records else []


def _read_entries(campaign: Path) -> list[Entry]:
    """Returns none if the log is damaged or from another release, or if the disk is full."""
    with suppress(UsageError, log.NotWritten), log.open_log(campaign) as opened:
        return _list_entries(opened)
    return []


def find_deletable(root: Path, keep: int) -> Iterator[Path]:
    """Yields the folders of runs that passed, except for the `keep` newest of each configuration.

    A run with a planted bug counts as passed even if it is invalid, because it was meant to find the bug. A run of a
    campaign also counts as passed if it was stopped without a failure, or if all its entries are closed. A sabotaged
    run always counts as passed, because it never proves a real bug.
    """
    seen, (runs, campaigns) = Counter[str](), _walk(root)
    closed = {run for campaign in campaigns for run in _list_closed_runs(campaign)}
    for folder in sorted(runs, key=lambda each: each.name, reverse=True):  # the name begins with the time
        with suppress(UsageError):  # keep runs of other releases, because they cannot be read
            run = run_folder.read_run(folder)
            verdict = run.result.verdict if run.result else None
            was_stopped = run.environment.get("interrupted") and folder.parent.parent in campaigns
            is_expected = run.settings.planted_bug is not None or folder in closed
            has_passed = {Valid.VALID: True, Valid.UNKNOWN: was_stopped, Valid.INVALID: is_expected}
            is_written = (folder / run_files.REPORT).is_file()
            if verdict and (has_passed.get(verdict) or run.settings.sabotage) and is_written:
                seen[kind := f"{label(run.settings)} {run.settings.withheld}"] += 1
                if seen[kind] > keep:
                    yield folder


def _walk(root: Path) -> tuple[list[Path], list[Path]]:
    """Returns the folders of all runs and of all campaigns below a directory. Follows no links."""
    runs, campaigns = list[Path](), list[Path]()
    for directory, folders, files in os.walk(root):
        is_run = run_files.SETTINGS in files and Path(directory) != root
        folders[:] = [] if is_run else [each for each in folders if not each.startswith(".")]
        runs += [Path(directory)] if is_run else []
        campaigns += [Path(directory)] if log.FILE in files else []
    return runs, campaigns


def _list_closed_runs(campaign: Path) -> set[Path]:
    entries = _read_entries(campaign)
    closed = {run.job.run for each in entries if each.is_closed for run in each.all_runs}
    still_open = {run.job.run for each in entries if not each.is_closed for run in each.all_runs}
    return {campaign / each for each in closed - still_open}


def disk_space(folder: Path) -> int:
    """Returns the disk space of a folder in bytes. Does not follow links."""
    paths = (Path(parent, name) for parent, folders, files in os.walk(folder) for name in (*folders, *files))
    return BLOCK_BYTES * sum(path.lstat().st_blocks for path in paths)
