"""`sunder debug`: stops a replay at one moment, and opens a node in a debugger."""

import shutil
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import FILE, option, with_debugger, with_plugins
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce import debuggers, debugging, inputs, replaying
from sunder.harness.reproduce.changes import note_changes
from sunder.harness.reproduce.debuggers import Request
from sunder.harness.results.wording import clock
from sunder.lockstep import InspectionHook


@click.command(
    cls=WithSettings, takes=is_users_choice, brief="script listen files core stacks process debugger"
)
@click.argument("path", type=FILE, metavar="RUN")
@click.argument("moment", required=False, metavar="[NODE[@TIME]]")
@with_plugins
@option("--files", "copy the node's files into the run folder, instead of opening a debugger")
@option("--core", "write a core dump of each process there")
@option("--stacks", "print the stacks of all threads, also of Java and Python")
@option("--process", "the name or id of the process  [default: the server]", "NAME")
@with_debugger
def debug(
    path: Path,
    moment: str | None,
    script: Path | None,
    listen: int | None,
    files: bool,
    core: bool,
    stacks: bool,
    process: str | None,
    debugger: str | None,
    **own: Any,
) -> int:
    """Open a node of a saved run in gdb or dlv.

    Repeats a run in lockstep up to a time of its report. Without a moment, it stops where the wrong answer is about to
    be sent. The debugger cannot write, and the whole cluster waits for it, so the run stays the same. Breakpoints last
    through restarts of the node. When you leave, the replay runs to its end, and says whether it was the same.
    If it has gone another way, the exit code is 2.

    \b
        sunder debug runs/latest
        sunder debug runs/latest n1@2.5s --script commands.txt
        sunder debug runs/latest n1@2.5s --files
    """
    session = debuggers.plan_session(script, listen, debugger)
    source = inputs.read(path)
    replaying.check_finished(source)
    settings = inputs.settings_in(source, source.settings.world, own)
    test = debugging.prepare(source := inputs.retune(source, own), settings)
    if settings.planted_bug is not None and apply.current() is None:
        return running.repeat_with_bug(settings.planted_bug)
    wanted = debugging.choose_moment(source, test, moment)
    note_changes(source)
    assert source.folder is not None and wanted.at_ns is not None, source
    time = clock(wanted.at_ns)
    folder = source.folder / run_files.DEBUG / f"{wanted.node}@{time.replace(' ', '')}"
    wanted = replace(wanted, files=_clear(folder / "files") if files else "")
    cores = _clear(folder / "cores") if core else str(scratch.until_exit("cores")) if stacks else ""
    wanted = replace(wanted, cores=cores)
    is_live = bool(script or listen or debugger) or not (files or core or stacks)
    request = Request(wanted, f"at {time}", folder, session, process, is_live, core, stacks)
    screen.note(f"replaying up to {time}")
    with session.running():
        result = debugging.replay(test, InspectionHook(wanted, request.arrive))
    is_same = debugging.compare(source, result)
    if not request.has_arrived:
        raise UsageError(f"the replay has ended before {time}: choose an earlier time")
    session.check_status()
    return exits.VALID if is_same else exits.UNKNOWN


def _clear(folder: Path) -> str:
    """Removes an earlier copy, and returns the absolute path. A stranger's run may have a link that leads elsewhere."""
    if any(each.is_symlink() for each in (folder, folder.parent)):
        raise UsageError(f"{folder} is a symbolic link, or lies in one: remove it")
    shutil.rmtree(folder, ignore_errors=True)
    return str(folder.resolve())
