"""Looks up and closes the bugs in the campaign of a run."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from sunder.harness.campaign import log, notes
from sunder.harness.campaign.entries import Entry, list_entries
from sunder.harness.campaign.merging import merge
from sunder.harness.campaign.records import Closed
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.judging.failure import Failure, Same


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
                    before = {each.id for each in merge(entries)}
                    return entry.id, [
                        each.id for each in merge(_list_entries(opened)) if each.id not in before
                    ]
    return None


def list_other_entries(run: Path, failure: Failure) -> dict[str, str]:
    """Like `select_other_entries`, for the campaign of a run."""
    found = (
        select_other_entries(_read_entries(folder), job, failure) for folder, job in _find_campaigns(run)
    )
    return next(found, dict[str, str]())


def select_other_entries(entries: Iterable[Entry], job: str, failure: Failure) -> dict[str, str]:
    """Maps the symptoms of the open failures to the ids of their entries, apart from one failure of a job.

    Leaves out a symptom that has only appeared beside this failure, unless shrinking has made it a bug of its own.
    """
    found: dict[str, str] = {}
    for entry in entries:
        is_alone = any(not failure.is_among(dict(r.job.failures), Same.SYMPTOM) for r in entry.all_runs)
        is_other = not _has_run(entry, job, failure) and (is_alone or entry.needs is not None)
        if is_other and entry.is_failure and not entry.is_closed:
            found.setdefault(entry.failure.symptom, entry.id)
    return found


def list_companions(run: Path, failure: Failure) -> dict[Path, list[Failure]]:
    """Like `select_companions`, for the entry that has a failure of a run."""
    for folder, job in _find_campaigns(run):
        return select_companions(
            folder, [e for e in _read_entries(folder) if _has_run(e, job, failure)], failure
        )
    return {}


def select_companions(folder: Path, entries: Iterable[Entry], failure: Failure) -> dict[Path, list[Failure]]:
    """Returns the other failures that the runs of entries have shown, by the folder of the shortest run with each."""
    found, seen = defaultdict[Path, list[Failure]](list), {failure.symptom}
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
