"""`sunder prune` and `sunder reap`: delete old runs, and clean up after runs that were killed."""

import re
from pathlib import Path

import click
from rich.filesize import decimal as file_size

from sunder.harness.campaign import config, retention
from sunder.harness.cli.options import FILE, count_option, option
from sunder.harness.common import exits, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import shorten_path
from sunder.harness.results import run_folder
from sunder.harness.worlds import leftovers
from sunder.history import plural


@click.command()
@click.argument("runs", type=FILE, default="runs", metavar="[RUNS]")
@count_option(
    "--keep",
    "keep this many of the newest passing runs of each configuration, or in a campaign of each database, world and workload",
    default=10,
    least=0,
)
@option("--disk", "delete more, until the folder takes at most this much, such as 500MB", "SIZE")
@option("--yes removes", "delete the listed folders; without this option, nothing is deleted")
def prune(runs: Path, keep: int, disk: str | None, removes: bool) -> int:
    """Delete old runs that passed, and failures that are closed.

    Without --yes, it only lists them with their sizes. With --disk, it also deletes further runs of open failures, and
    older pages. It always keeps the logs of campaigns, the last evidence of each open failure, runs with a file or a link
    of yours, and failed runs that you have made by hand, except those of planted bugs. Does not follow symbolic links.

    \b
        sunder prune
        sunder prune runs/nightly --keep 3 --yes
        sunder prune --disk 500MB --yes
    """
    if not runs.is_dir():
        raise UsageError(f"there is no directory {runs}: give the directory that contains your runs")
    budget_bytes = None if disk is None else config.disk_bytes_of("--disk", disk)
    cleaned = retention.clean(runs, keep=keep, budget_bytes=budget_bytes, is_dry=not removes)
    for item, size in cleaned.deleted.items():
        screen.out(f"{'deleted' if removes else 'would delete'} {shorten_path(item.path)}  {file_size(size)}")
    for sentence in cleaned.skipped:
        screen.note(sentence)
    for path, reason in cleaned.failed.items():
        screen.note(f"skipped {shorten_path(path)}: it could not be deleted: {reason}")
    pages = sum(each.is_page for each in cleaned.deleted)
    text = plural.count(len(cleaned.deleted) - pages, "run folder")
    text += f" and {plural.count(pages, 'page')}" if pages else ""
    text += f", {file_size(sum(cleaned.deleted.values()))}"
    if cleaned.deleted:
        screen.out(f"deleted {text}" if removes else f"would delete {text}: add --yes to do it")
    elif not (cleaned.skipped or cleaned.failed):
        screen.out(f"nothing to delete: no configuration has more than {keep} old runs that passed")
    if budget_bytes is not None and cleaned.used_bytes > budget_bytes:
        said = retention.explain_excess(runs, cleaned.used_bytes, budget_bytes)
        screen.note(f"{said}: close fixed bugs, or delete your own failed runs")
    return exits.HARNESS_ERROR if cleaned.failed else exits.VALID


@click.command()
@click.argument("run", metavar="[RUN]", required=False)
@option("--dry-run", "list what would be removed, and remove nothing")
@option("--hosts", "clean the hosts in this file instead of this machine", "FILE")
def reap(run: str | None, dry_run: bool, hosts: Path | None) -> int:
    """Clean up after runs that were killed.

    Removes containers, networks, processes and temporary directories of runs that no longer exist, and nodes that
    --set leave_running=true kept. With --hosts it cleans those hosts, and also removes packages kept for the next run.
    With RUN, it removes only the containers, networks and volumes of that run. RUN is the folder of a run with
    --set leave_running=true, or the id in the names of its containers.

    \b
        sunder reap --dry-run
        sunder reap
        sunder reap runs/latest
        sunder reap --hosts hosts.yaml
    """
    if hosts is not None and run is not None:
        raise UsageError("--hosts cleans up after all killed runs on these hosts: leave out RUN")
    if hosts is not None:
        removed, problems = leftovers.reap_hosts(hosts, dry_run)
    else:
        removed, problems = leftovers.reap_here(dry_run, "" if run is None else find_run_id(run))
    for text in removed:
        screen.out(text)
    for problem in problems:
        screen.note(problem)
    if not (removed or problems):
        screen.out("nothing was left behind")
    return exits.HARNESS_ERROR if problems else exits.VALID


def find_run_id(run: str) -> str:
    """Returns the id of a run's containers. Raises UsageError if `run` is neither an id nor a folder that has one."""
    found = str(run_folder.read_run(Path(run)).environment.get("run_id", "")) if Path(run).is_dir() else run
    if not re.fullmatch(r"[0-9a-f]{10}", found):
        raise UsageError(
            f"{run} names no run that has left its nodes running: give its folder, or an id from `sunder reap --dry-run`"
        )
    return found
