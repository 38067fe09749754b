"""`sunder prune` and `sunder reap`: delete old runs, and clean up after runs that were killed."""

from pathlib import Path

import click
from rich.filesize import decimal as file_size

from sunder.harness.cli.options import FILE, count_option, option
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.results import wording
from sunder.harness.results.recording import discard_folder
from sunder.harness.web import old_runs
from sunder.harness.worlds import leftovers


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
    for folder in old_runs.find_deletable(runs, keep):
        size = old_runs.disk_space(folder)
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
    removed, problems = (
        leftovers.reap_here(dry_run) if hosts is None else leftovers.reap_hosts(hosts, dry_run)
    )
    for text in removed:
        screen.out(text)
    for problem in problems:
        screen.note(problem)
    if not (removed or problems):
        screen.out("nothing was left behind")
    return exits.HARNESS_ERROR if problems else exits.VALID
