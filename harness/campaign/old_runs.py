"""Finds the old runs that `sunder prune` deletes."""

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.index import Index
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes.database import NotWritten, open_outcomes
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.results import run_folder

BLOCK_BYTES = 512
"""The size of the blocks that `st_blocks` counts. It is the same on every file system."""


def find_deletable(root: Path, keep: int) -> Iterator[Path]:
    """Yields the folders of runs that passed, except for the `keep` newest of each configuration.

    A run with a planted bug counts as passed even if it is invalid, because it was meant to find the bug. A failed run of a
    campaign counts as passed when all bugs that it found are fixed.
    """
    seen: Counter[str] = Counter()
    found = Index(root)
    fixed = {
        f"{campaign}/{run}".lstrip("/")
        for campaign in found.campaigns
        for run in _list_fixed_runs(root / campaign)
    }
    for path in found.runs:
        try:
            run = run_folder.read_run(root / path)
        except UsageError:  # keep runs of other releases, because they cannot be read
            continue
        verdict = run.result.verdict if run.result else None
        is_of_campaign = "/".join(path.split("/")[:-2]) in found.campaigns
        if verdict is Valid.UNKNOWN and is_of_campaign and run.environment.get("interrupted"):
            verdict = Valid.VALID  # most campaigns end with such a job
        if verdict not in (Valid.VALID, Valid.INVALID) or not (root / path / run_files.REPORT).is_file():
            continue  # skip runs without a report, because they are still being written
        if verdict is Valid.VALID or run.settings.planted_bug is not None or path in fixed:
            kind = f"{Job(run.settings).digest} {run.settings.withheld}"
            seen[kind] += 1
            if seen[kind] > keep:
                yield root / path


def _list_fixed_runs(campaign: Path) -> list[str]:
    try:
        with open_outcomes(campaign / DATABASE) as outcomes:
            return outcomes.fixed_runs()
    except (UsageError, NotWritten):
        return []  # keep everything, because the database is damaged or from another release, or the disk is full


def disk_space(folder: Path) -> int:
    """Returns the disk space of a folder in bytes. Does not follow links."""
    return sum(
        path.lstat().st_blocks * BLOCK_BYTES
        for directory, folders, files in os.walk(folder)
        for path in (Path(directory, name) for name in (*folders, *files))
    )
