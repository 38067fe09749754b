"""Chooses and deletes what goes from the folder `runs`, for `sunder prune` and for the disk budget of a campaign.

Runs go in the order of their `Worth`, and then the oldest first. These never go:

- the last evidence of an open failure (evidence.py), the logs, and the page of each folder's last campaign
- a failed run that is in no log, such as one that the user has made by hand
- a run that a command is using or writing, and anything in the folder of another running campaign
- whatever sunder has not named or cannot read, and whatever is behind a link

A campaign deletes only within the folders of campaigns. Other runs count for its budget, but only `prune` deletes them.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from rich.filesize import decimal as file_size

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import compaction, evidence, log, notes
from sunder.harness.campaign.config import label
from sunder.harness.campaign.entries import select
from sunder.harness.campaign.job import name_run
from sunder.harness.campaign.records import Outcome, Sabotaged, Started
from sunder.harness.campaign.render.page import dead_links, file_of
from sunder.harness.common import run_locks
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.config.settings import Settings
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder
from sunder.harness.results.recording import discard_folder
from sunder.harness.results.report.lists import INDEX

BLOCK_BYTES = 512
"""The size of the blocks that `st_blocks` counts. It is the same on every file system."""

JOB_DEPTH = 3
"""A job's folder is this far below `runs`: the campaign, the title, the run."""


class Worth(IntEnum):
    PASSED = 0
    """A run that has shown no failure, or only one that was planted on purpose by the self-test."""
    CLOSED = 1
    """A run whose failures are all closed, or that had a planted bug."""
    SPARE = 2
    """Any other failed job, or an older page. Only a budget deletes these."""


class Item(NamedTuple):
    """A run folder or a page that may be deleted."""

    worth: Worth
    time: str
    """As in the name of a run folder."""
    path: Path
    kind: object = None
    """`keep` counts the runs of each kind."""


@dataclass
class Cleaned:
    used_bytes: int
    """The disk space that runs and campaigns take afterwards."""
    deleted: dict[Path, int] = field(default_factory=dict[Path, int])
    """The disk space of each run folder and page that has gone."""
    failed: dict[Path, str] = field(default_factory=dict[Path, str])
    """What could not be deleted, with the reason."""
    skipped: list[str] = field(default_factory=list[str])
    """A sentence for each run or campaign that was left alone."""


class OpenCampaign(NamedTuple):
    """The folder of a campaign, which no other campaign can enter meanwhile."""

    log: log.Log
    notes: Mapping[str, notes.Note]
    busy: Collection[Path] = ()
    """The run folders that its own workers use."""


def clean(
    root: Path,
    *,
    keep: int | None = None,
    budget_bytes: int | None = None,
    is_dry: bool = False,
    own: OpenCampaign | None = None,
) -> Cleaned:
    """Deletes all but the `keep` newest passing or closed runs of each kind, and then more until the budget is kept.

    `own` is the campaign that calls this. Without one, the logs of all campaigns are compacted too.
    """
    root, here = root.resolve(), own and own.log.folder.resolve()
    runs, folders = _walk(root, JOB_DEPTH if own else None)
    if here and here not in folders:  # the user has made it a link
        runs, folders = runs + _walk(here, JOB_DEPTH - 1)[0], [*folders, here]
    sizes = {each: disk_space(each) for each in runs}
    cleaned = Cleaned(sum(sizes.values()) + _measure_rest(root, runs, folders))
    if own and budget_bytes is not None and cleaned.used_bytes <= budget_bytes:
        return cleaned
    with ExitStack() as stack:
        campaigns = {f: own if f == here else _open(f, stack, cleaned) for f in folders}
        opened = {folder: each for folder, each in campaigns.items() if each}
        if not (own or is_dry):
            cleaned.used_bytes -= sum(map(compact, opened.values()))
        items = [item for folder, each in opened.items() for item in _list_items(folder, each, runs, root)]
        by_hand = () if own else (each for each in runs if each.parent.parent not in campaigns)
        items += filter(None, (_judge_unlogged(each, is_job=False) for each in by_hand))
        surplus = _find_surplus(items, keep)
        for item in sorted(items, key=lambda each: (each not in surplus, *each[:3])):
            if item in surplus or (budget_bytes is not None and cleaned.used_bytes > budget_bytes):
                _delete(item.path, sizes.get(item.path) or disk_space(item.path), cleaned, is_dry=is_dry)
        for folder, each in () if is_dry else opened.items():
            each.log.find_gone_runs()
            dead_links.mend_pages(folder)
    return cleaned


def compact(campaign: OpenCampaign) -> int:
    """Leaves in the log only what later campaigns need. Returns the bytes that this has freed."""
    opened, before = campaign.log, _measure_log(campaign.log.folder)
    with suppress(log.NotWritten):  # the log stays as it is
        evidence.save_copies(opened, evidence.list_all_entries(opened.records, campaign.notes))
        opened.compact(lambda records: compaction.count_kept(records, campaign.notes))
    return before - _measure_log(opened.folder)


def explain_excess(root: Path, used_bytes: int, budget_bytes: int) -> str:
    return (
        f"{shorten_path(root)} takes {file_size(used_bytes)}, more than its budget of {file_size(budget_bytes)}. "
        "sunder keeps the last evidence of each open failure, the logs, runs in use, and runs that you have made by hand"
    )


def _open(folder: Path, stack: ExitStack, cleaned: Cleaned) -> OpenCampaign | None:
    """Returns None if the campaign is running, or if its log or its notes cannot be read."""
    try:
        stack.enter_context(log.lock(folder))
        opened = stack.enter_context(log.open_log(folder))
        return OpenCampaign(opened, notes.read(file) if (file := opened.find_notes()) else {})
    except log.Running:
        cleaned.skipped.append(f"skipped {shorten_path(folder)}: a campaign is running there")
    except (UsageError, log.NotWritten) as problem:
        cleaned.skipped.append(f"skipped {shorten_path(folder)}: {problem}")
    return None


def _list_items(folder: Path, campaign: OpenCampaign, runs: Iterable[Path], root: Path) -> Iterator[Item]:
    """Yields what may be deleted in the folder of a campaign."""
    records = campaign.log.records
    campaign.log.find_gone_runs()
    entries = evidence.list_all_entries(records, campaign.notes)
    closed = {run.job.run for each in entries if each.is_closed for run in each.all_runs}
    closed -= {run.job.run for each in entries if not each.is_closed for run in each.all_runs}
    jobs = {each.run: each for each in records if isinstance(each, Outcome | Sabotaged)}
    kept = evidence.find_evidence(entries)
    kept |= {name_run(str(each)) for each in (*campaign.busy, *(j.folder for j in campaign.log.list_begun()))}
    kept |= {run for run, each in jobs.items() if isinstance(each, Sabotaged) and not each.has_ended}
    for path in (each for each in runs if each.parent.parent == folder and name_run(str(each)) not in kept):
        if (job := jobs.get(name_run(str(path)))) is None:
            yield from filter(None, [_judge_unlogged(path, is_job=True)])
        elif isinstance(job, Sabotaged) or not job.failures:
            yield _make_item(Worth.PASSED, path, job.settings)
        else:
            is_closed = job.run in closed or job.settings.planted_bug
            yield _make_item(Worth.CLOSED if is_closed else Worth.SPARE, path, job.settings)
    for number, started in {each.campaign: each for each in select(records, Started)}.items():
        page = folder / file_of(number)
        if number < campaign.log.campaign and root in page.parents and dead_links.is_page(page):
            yield Item(Worth.SPARE, f"{started.at:%Y%m%dT%H%M%SZ}", page)


def _judge_unlogged(path: Path, *, is_job: bool) -> Item | None:
    """Reads a run that no log has. Returns None if it must stay. The log forgets jobs without a failure first."""
    with suppress(UsageError):
        run = run_folder.read_run(path)
        if run.result and (path / run_files.REPORT).is_file():  # otherwise, it is still being written
            verdict = run.result.verdict
            if verdict is Valid.VALID or (is_job and (verdict is Valid.UNKNOWN or run.settings.sabotage)):
                return _make_item(Worth.PASSED, path, run.settings, is_job=is_job)
            if run.settings.sabotage or (verdict is Valid.INVALID and run.settings.planted_bug):
                return _make_item(Worth.CLOSED, path, run.settings, is_job=is_job)
    return None


def _make_item(worth: Worth, path: Path, s: Settings, *, is_job: bool = True) -> Item:
    """A campaign draws most settings of a job, so nearly each job would be a kind of its own if these counted."""
    kind = (path.parent.parent, s.system, s.world, s.workload) if is_job else (label(s), s.withheld)
    return Item(worth, path.name, path, kind)


def _find_surplus(items: Iterable[Item], keep: int | None) -> set[Item]:
    seen, surplus = Counter[object](), set[Item]()
    for item in sorted(items, key=lambda each: each.time, reverse=True):
        if keep is not None and item.worth is not Worth.SPARE:
            seen[item.kind] += 1
            surplus.update([item] if seen[item.kind] > keep else [])
    return surplus


def _delete(path: Path, size: int, cleaned: Cleaned, *, is_dry: bool) -> None:
    try:
        if path.is_dir():
            with run_locks.claiming(path) as is_free:
                if not is_free:
                    cleaned.skipped.append(f"skipped {shorten_path(path)}: another command is using it")
                    return
                if not is_dry:
                    discard_folder(path)
        elif not is_dry:
            path.unlink()
    except OSError as problem:
        cleaned.failed[path] = problem.strerror or str(problem)
        return
    cleaned.deleted[path] = size
    cleaned.used_bytes -= size


# Measuring


def _walk(root: Path, depth_max: int | None) -> tuple[list[Path], list[Path]]:
    """Returns the runs below a directory, and the folders of the campaigns in it or with these runs. Follows no links."""
    runs, campaigns = list[Path](), list[Path]()
    for directory, folders, files in os.walk(root):
        here = Path(directory)
        inner = [here / each for each in folders if not (each.startswith(".") or (here / each).is_symlink())]
        runs += [each for each in inner if run_locks.RUN_NAME.fullmatch(each.name)]
        is_last = len(here.relative_to(root).parts) + 1 == depth_max
        folders[:] = [each.name for each in inner if not (is_last or run_locks.RUN_NAME.fullmatch(each.name))]
        campaigns += [here] if log.LOCK in files or INDEX in files else []
    found = dict.fromkeys((*campaigns, *(each.parent.parent for each in runs)))
    return runs, [
        each for each in found if (each / log.FILE).is_file() and not (each / log.FILE).is_symlink()
    ]


def _measure_rest(root: Path, runs: Iterable[Path], campaigns: Iterable[Path]) -> int:
    """Returns the disk space of the logs, pages and summaries, and of the directories around the runs."""
    inside = [each for each in campaigns if each.is_relative_to(root)]
    files = (path for each in inside for path in each.iterdir() if not path.is_dir())
    return _count_bytes({root, *inside, *files, *(each.parent for each in runs)})


def _measure_log(folder: Path) -> int:
    return _count_bytes(folder.glob(f"{log.FILE}*"))


def disk_space(path: Path) -> int:
    """Returns the disk space of a file or folder in bytes. Does not follow links."""
    inner = (Path(parent, name) for parent, folders, files in os.walk(path) for name in (*folders, *files))
    return _count_bytes((path, *inner))


def _count_bytes(paths: Iterable[Path]) -> int:
    blocks = 0
    for path in paths:
        with suppress(OSError):  # a running job has just replaced it
            blocks += path.lstat().st_blocks
    return BLOCK_BYTES * blocks
