"""`sunder prune` and `sunder reap`: delete old runs, and clean up after runs that were killed."""

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import click
from rich.filesize import decimal as file_size

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.campaign import DATABASE
from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.outcomes.database import NotWritten, open_outcomes
from sunder.harness.cli.options import FILE, count_option, option
from sunder.harness.common import exits, processes, scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.report import results, wording
from sunder.harness.report.recording import discard_folder
from sunder.harness.web import site

BLOCK_BYTES = 512
"""The size of the blocks that `st_blocks` counts. It is the same on every file system."""


@click.command()
@click.argument("runs", type=FILE, default="runs", metavar="[RUNS]")
@count_option(
    "--keep", "keep this many of the newest passing runs of each configuration", default=10, least=0
)
@option("--yes removes", "delete the listed folders; without this option, nothing is deleted")
def prune(runs: Path, keep: int, removes: bool) -> int:
    """Delete old runs that passed, and failures that are fixed.

    Without --yes, it only lists them with their sizes. It keeps the databases of campaigns. It also keeps failures that
    are not fixed, except those of planted bugs. Does not follow symbolic links.

    \b
        sunder prune
        sunder prune runs/nightly --keep 3 --yes
    """
    if not runs.is_dir():
        raise UsageError(f"there is no directory {runs}: give the directory that contains your runs")
    folders = total = failed = 0
    for folder in deletable(runs, keep):
        size = disk_space(folder)
        if removes:
            try:
                discard_folder(folder)
            except OSError as problem:
                failed += 1
                screen.note(f"skipped {folder}: it could not be deleted: {problem.strerror}")
                continue
        folders += 1
        total += size
        screen.out(f"{'deleted' if removes else 'would delete'} {folder}  {file_size(size)}")
    text = f"{wording.count(folders, 'run folder')}, {file_size(total)}"
    if not folders:
        screen.out(f"nothing to delete: no configuration has more than {keep} old runs that passed")
    else:
        screen.out(f"deleted {text}" if removes else f"would delete {text}: add --yes to do it")
    return exits.HARNESS_ERROR if failed else exits.VALID


def deletable(root: Path, keep: int) -> Iterator[Path]:
    """Yields the folders of runs that passed, except for the `keep` newest of each configuration.

    A run with a planted bug counts as passed even if it is invalid, because it was meant to find the bug. A failed run of a
    campaign counts as passed when all bugs that it found are fixed.
    """
    seen: Counter[str] = Counter()
    found = site.Index(root)
    fixed = {
        f"{campaign}/{run}".lstrip("/") for campaign in found.campaigns for run in _fixed(root / campaign)
    }
    for path in found.runs:
        try:
            run = results.read_run(root / path)
        except UsageError:  # keep runs of other releases, because they cannot be read
            continue
        verdict = run.results.verdict if run.results else None
        if verdict not in (Valid.VALID, Valid.INVALID) or not (root / path / run_files.REPORT).is_file():
            continue  # skip runs without a report, because they are still being written
        if verdict is Valid.VALID or run.settings.mutant is not None or path in fixed:
            kind = f"{Job(run.settings).digest} {run.settings.withheld}"
            seen[kind] += 1
            if seen[kind] > keep:
                yield root / path


def _fixed(campaign: Path) -> list[str]:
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


@click.command()
@option("--dry-run", "list what would be removed, and remove nothing")
@option("--hosts", "clean the hosts in this file instead of this machine", "FILE")
def reap(dry_run: bool, hosts: Path | None) -> int:
    """Clean up after runs that were killed.

    Removes containers, networks, processes and temporary directories of runs that no longer exist, and nodes that
    --leave-running kept. With --hosts it cleans those hosts, and also removes packages kept for the next run.

    \b
        sunder reap --dry-run
        sunder reap
        sunder reap --hosts hosts.yaml
    """
    removed, problems = _reap_here(dry_run) if hosts is None else _reap_hosts(hosts, dry_run)
    for text in removed:
        screen.out(text)
    for problem in problems:
        screen.note(problem)
    if not (removed or problems):
        screen.out("nothing was left behind")
    return exits.HARNESS_ERROR if problems else exits.VALID


def _reap_here(dry_run: bool) -> tuple[list[str], list[str]]:
    """Cleans up after killed runs on this machine. Returns descriptions of everything removed, and of all problems."""
    from sunder.harness.worlds.containers.engine import NoEngine, open_engine
    from sunder.harness.worlds.containers.reap import Reaped
    from sunder.harness.worlds.containers.reap import reap_containers as remove

    problems: list[str] = []
    # End the processes first, because they remove their own files as they end.
    ended = processes.orphans() if dry_run else processes.end_orphans()
    folders = scratch.orphans() if dry_run else scratch.remove_orphans()
    reaped = Reaped()
    try:
        with open_engine() as client:
            reaped = remove(client, dry_run=dry_run)
    except NoEngine as problem:
        problems.append(f"could not look for containers and networks: {problem}")
    if reaped.living:
        screen.note(f"skipped {wording.count(reaped.living, 'run')} that still use the engine")
    if reaped.left:
        left = ", ".join(reaped.left)
        problems.append(f"Docker could not remove {left}: try again, or restart Docker first")
    if not dry_run and (stuck := [*map(str, processes.orphans()), *map(str, scratch.orphans())]):
        problems.append(f"could not remove {', '.join(stuck)}: try again as their owner, or as root")
    found = [
        *(("process", str(pid)) for pid in ended),
        *(("folder", str(path)) for path in folders),
        *reaped.removed,
    ]
    done = "would remove" if dry_run else "removed"
    return [f"{done} {kind} {name}" for kind, name in found], problems


def _reap_hosts(path: Path, dry_run: bool) -> tuple[list[str], list[str]]:
    """Cleans up after killed runs on the hosts in a file. Returns descriptions of everything removed, and of all problems.
    Raises UsageError if the file is not valid.
    """
    from sunder.harness.common.errors import NodeProblem
    from sunder.harness.worlds.hosts import reservations
    from sunder.harness.worlds.hosts.inventory import read_hosts

    removed: list[str] = []
    problems: list[str] = []
    for host, found in reservations.reap_hosts(read_hosts(path), dry_run=dry_run):
        if isinstance(found, NodeProblem):
            problems.append(str(found))
        elif found is None:
            screen.note(f"skipped {host.called}: a run is using it")
        else:
            removed += [f"{host.called}: {each}" for each in found]
    return removed, problems
