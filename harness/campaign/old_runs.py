"""Finds the runs whose bugs are closed, closes the bug of a run, and finds the old runs that `sunder prune` deletes."""

import os
from collections import Counter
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
from sunder.harness.judging.failure import Failure
from sunder.harness.results import run_folder

BLOCK_BYTES = 512
"""The size of the blocks that `st_blocks` counts. It is the same on every file system."""


def close_entry(run: Path, failure: Failure, gone: Iterable[Failure]) -> tuple[str, list[str]] | None:
    """Closes the entry that has this failure of a job or of a small run. Returns None if no campaign has it.

    `gone` are all failures of the run that are proved fixed. Returns the id, and those of the new entries for the others.
    """
    run = run.resolve()
    for folder in (each for each in run.parents[1:3] if (each / log.FILE).is_file()):
        job = "/".join(run.relative_to(folder).parts[:2])
        with log.open_log(folder) as opened:
            for entry in (entries := _list_entries(opened)):
                has_job = any(each.job.run == job for each in entry.all_runs)
                if has_job and entry.failure.symptom == failure.symptom:
                    symptoms = tuple(sorted({each.symptom for each in gone}))
                    opened.append(Closed(entry=entry.id, at=datetime.now(UTC), symptoms=symptoms))
                    before = {each.id for each in entries}
                    return entry.id, [each.id for each in _list_entries(opened) if each.id not in before]
    return None


def _list_entries(opened: log.Log) -> list[Entry]:
    file = opened.find_notes()
    return list_entries(opened.records, notes.read(file) if file else {}) if opened.records else []


def find_deletable(root: Path, keep: int) -> Iterator[Path]:
    """Yields the folders of runs that passed, except for the `keep` newest of each configuration.

    A run with a planted bug counts as passed even if it is invalid, because it was meant to find the bug. So does a run of
    a campaign if it was stopped without a failure, or if all its entries are closed.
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
            if verdict and has_passed.get(verdict) and is_written:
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
    try:
        with log.open_log(campaign) as opened:
            entries = _list_entries(opened)
    except (UsageError, log.NotWritten):
        return set()  # keep everything: the log is damaged or from another release, or the disk is full
    closed = {run.job.run for each in entries if each.is_closed for run in each.all_runs}
    still_open = {run.job.run for each in entries if not each.is_closed for run in each.all_runs}
    return {campaign / each for each in closed - still_open}


def disk_space(folder: Path) -> int:
    """Returns the disk space of a folder in bytes. Does not follow links."""
    paths = (Path(parent, name) for parent, folders, files in os.walk(folder) for name in (*folders, *files))
    return BLOCK_BYTES * sum(path.lstat().st_blocks for path in paths)
