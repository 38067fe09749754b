"""Cleans up after runs that were killed, for `sunder reap`."""

from pathlib import Path

from sunder.harness.common import own_processes, scratch, screen
from sunder.history import plural


def reap_here(dry_run: bool, run: str = "") -> tuple[list[str], list[str]]:
    """Cleans up after killed runs on this machine. Returns descriptions of everything removed, and of all problems.

    If the id of a `run` is given, removes only what that run has left in the Docker engine.
    """
    from sunder.harness.worlds.containers.engine import NoEngine, open_engine
    from sunder.harness.worlds.containers.reap import Reaped
    from sunder.harness.worlds.containers.reap import reap_containers as remove

    problems: list[str] = []
    # End the processes first, because they remove their own files as they end.
    ended = [] if run else own_processes.orphans() if dry_run else own_processes.end_orphans()
    folders = [] if run else scratch.orphans() if dry_run else scratch.remove_orphans()
    reaped = Reaped()
    try:
        with open_engine() as client:
            reaped = remove(client, dry_run=dry_run, run=run)
    except NoEngine as problem:
        problems.append(f"could not look for containers and networks: {problem}")
    if reaped.living:
        screen.note(
            f"skipped {plural.count(reaped.living, 'run that still uses', 'runs that still use')} the engine"
        )
    problems += reaped.unrepaired
    if reaped.left:
        left = ", ".join(reaped.left)
        problems.append(f"Docker could not remove {left}: try again, or restart Docker first")
    if not (dry_run or run) and (stuck := [*map(str, own_processes.orphans()), *map(str, scratch.orphans())]):
        problems.append(f"could not remove {', '.join(stuck)}: try again as their owner, or as root")
    found = [
        *(("process", str(pid)) for pid in ended),
        *(("folder", str(path)) for path in folders),
        *reaped.removed,
    ]
    done = "would remove" if dry_run else "removed"
    return [f"{done} {kind} {name}" for kind, name in found], problems


def reap_hosts(path: Path, dry_run: bool) -> tuple[list[str], list[str]]:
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
