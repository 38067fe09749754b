"""Finds the runs that prove the open failures, and keeps copies of the small ones in the log.

With these copies, a campaign can repeat an open failure although all run folders were lost.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from sunder.harness.campaign.compaction import list_views
from sunder.harness.campaign.entries import Entry, list_entries
from sunder.harness.campaign.log import Log
from sunder.harness.campaign.notes import Note
from sunder.harness.campaign.records import AnyRecord
from sunder.harness.campaign.small_runs import TEST
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.recording import renew_report
from sunder.history import limits
from sunder.history.history import Malformed
from sunder.history.journal import read_journal

PARTS = (
    run_files.HISTORY,
    run_files.SCHEDULE,
    run_files.FAULTS,
    run_files.RESULTS,
    run_files.ENVIRONMENT,
    run_files.NEEDS,
    TEST,
    run_files.SETTINGS,
)
"""The files of a copy. The settings come last, because they make a folder a run."""

COPY_BYTES_MAX, COPIES_BYTES_MAX = 500_000, 5_000_000
"""The limits for one copy and for all, before the log compresses them."""


def list_all_entries(records: Sequence[AnyRecord], notes: Mapping[str, Note]) -> list[Entry]:
    """Returns the entries of the last campaign and, if that has checked a pull request, those of the last night."""
    return [entry for view in list_views(records) for entry in list_entries(view, notes)]


def find_evidence(entries: Iterable[Entry]) -> set[str]:
    """Returns the runs of the jobs that must not be deleted.

    These are the example of each open failure, and of each error or reason that the last campaign has seen. If the runs
    of an entry have other failures too, one run with each stays, because it gets an entry when the first one is fixed.
    """
    found = set[str]()
    for entry in (each for each in entries if not each.is_closed and (each.is_failure or each.is_seen)):
        shown = set[str]()
        for job in (run.job for run in (entry.example, *reversed(entry.all_runs)) if run.job.has_folder):
            if not (symptoms := {failure.symptom for failure, _ in job.failures}) <= shown:
                found.add(job.run)
                shown |= symptoms
    return found


def save_copies(log: Log, entries: Iterable[Entry]) -> None:
    """Lets the log keep a copy of the example of each open failure that is small enough. Raises NotWritten."""
    failures = (each for each in entries if each.is_failure and not each.is_closed and each.example.folder)
    earlier, copies, left = log.read_copies(), dict[str, dict[str, bytes]](), COPIES_BYTES_MAX
    for entry in sorted(failures, key=lambda each: (each.is_accepted, not each.example.small)):
        run = entry.example.folder
        files = _read_parts(log.folder, run) or earlier.get(run, {})
        if run not in copies and 0 < (size := sum(map(len, files.values()))) <= min(COPY_BYTES_MAX, left):
            copies[run] = files
            left -= size
    log.replace_copies(copies)


def restore_copies(log: Log) -> None:
    """Writes each copy into its folder, if that was lost."""
    for run, files in log.read_copies().items():
        folder = log.folder / run
        if _is_inside(log.folder, run) and not (folder / run_files.SETTINGS).exists():
            with suppress(OSError, UsageError, Malformed):  # the campaign says that it cannot repeat the run
                folder.mkdir(parents=True, exist_ok=True)
                run_folder.write_files(folder, {name: files[name] for name in PARTS if name in files})
                renew_report(run_folder.read_run(folder), read_journal(folder / run_files.HISTORY))
    log.find_gone_runs()


def _read_parts(campaign: Path, run: str) -> dict[str, bytes]:
    """Returns nothing if the run is incomplete. Cuts a file that is too large for a copy in any case."""
    with suppress(OSError, Malformed):
        files = dict(_list_parts(campaign / run)) if _is_inside(campaign, run) else {}
        return files if files.keys() >= {run_files.HISTORY, run_files.RESULTS, run_files.SETTINGS} else {}
    return {}


def _list_parts(folder: Path) -> Iterator[tuple[str, bytes]]:
    for file in (folder / name for name in PARTS if (folder / name).exists()):
        with limits.regular(file, follow_links=False) as content:
            yield file.name, content.read(COPY_BYTES_MAX + 1)


def _is_inside(campaign: Path, run: str) -> bool:
    """Whether a run is below the campaign's folder, and behind no link. The log may come from somebody else."""
    whole = campaign.resolve()
    return whole in (path := whole / run).parents and os.path.realpath(path) == str(path)
