"""`sunder debug`: stops a replay at one moment, and opens a node in a debugger."""

import io
import pdb
import shutil
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import FILE, option, with_debugger, with_plugins
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.common.wording import clock
from sunder.harness.core.spec.test import Test
from sunder.harness.explain.stacks import ARROW, Moment
from sunder.harness.judging import run_files
from sunder.harness.reproduce import backtraces, debuggers, debugging, explaining, inputs, replaying
from sunder.harness.reproduce.changes import note_changes, note_sabotage
from sunder.harness.reproduce.debuggers import Request
from sunder.harness.reproduce.inputs import Input
from sunder.history.capture import Event
from sunder.history.limits import printable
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

    Repeats a run in lockstep up to a time of its report. Without a moment, it stops at the decisive event of
    `sunder explain`, where a simulated run gets pdb. The debugger cannot write, and the whole cluster waits for it, so the
    run stays the same. Breakpoints last through restarts of the node. When you leave, the replay runs to its end, and
    says whether it was the same. If it has gone another way, the exit code is 2. With only --files, --core or --stacks,
    the replay ends at once if the node has done the same up to there.

    \b
        sunder debug runs/latest
        sunder debug runs/latest n1@2.5s --script commands.txt
        sunder debug runs/latest n1@2.5s --files
    """
    session = debuggers.plan_session(script, listen, debugger)
    source = inputs.read(path)
    replaying.check_finished(source)
    source, test = explaining.prepare_replay(source, own)
    running.restart_with_bug(source.settings.planted_bug, reads_terminal=sys.stdin.isatty())
    events = debugging.read_events(source)
    chosen = debugging.choose_moment(source, test, moment, lambda: explaining.find_decisive(source, events))
    note_sabotage(source.settings)
    note_changes(source)
    assert source.folder is not None, source
    time, action = clock(chosen.at_ns), "" if chosen.event is None else _describe(events[chosen.event])
    if test.world.simulated:
        if listen or files or core or process or debugger:
            raise UsageError(
                "simulated nodes have no processes and no real files: use only --script or --stacks"
            )
        return _open_simulated(source, test, chosen, events, script, prints_stacks=stacks)
    wanted = debugging.plan_inspection(source, chosen, events)
    folder = source.folder / run_files.DEBUG / f"{wanted.node}@{time.replace(' ', '')}"
    wanted = replace(wanted, files=_clear(folder / "files") if files else "")
    cores = _clear(folder / "cores") if core else str(scratch.until_exit("cores")) if stacks else ""
    wanted = replace(wanted, cores=cores)
    is_live = bool(script or listen or debugger) or not (files or core or stacks)
    request = Request(wanted, f"at {time}", folder, session, process, is_live, core, stacks, action)
    rest = "; when you leave the debugger, the replay runs to its end" if is_live else ""
    screen.note(f"replaying up to {time}{rest}")
    hook = InspectionHook(wanted, request.arrive)
    with session.running():
        result = debugging.replay(test, hook) if is_live else debugging.look(test, hook, events)
    is_same = result is None or debugging.compare(source, result)
    if not request.has_arrived:
        raise UsageError(f"the replay has ended before {time}: choose an earlier time")
    session.check_status()
    return exits.VALID if is_same else exits.UNKNOWN


def _open_simulated(
    source: Input,
    test: Test,
    moment: Moment,
    events: Sequence[Event],
    script: Path | None,
    *,
    prints_stacks: bool,
) -> int:
    """Opens pdb at an event. At any other moment, no code of the node runs, so it prints the stacks of its tasks."""
    has_arrived = False

    def arrive(stacks: list[list[FrameType]]) -> None:
        nonlocal has_arrived
        has_arrived = True
        where = "" if moment.event is None else f", in the code that {_describe(events[moment.event])}"
        screen.note(f"{moment.node} is stopped at {clock(moment.at_ns)}{where}")
        own = [frame for stack in stacks for frame in stack if backtraces.is_simulated_node(frame)]
        if own and moment.event is not None and not prints_stacks:
            screen.note("pdb can show frames and values, but cannot step; `continue` ends it")
            debugger = pdb.Pdb(stdin=commands, stdout=commands and sys.stdout, nosigint=True, readrc=False)
            debugger.reset()
            debugger.interaction(own[0], None)
            sys.settrace(None)
        else:
            counts = Counter(backtraces.read_simulated(each).own for each in stacks)
            lines = [
                f"{n:>4,} x {ARROW.join(map(str, frames))}" for frames, n in counts.most_common() if frames
            ]
            screen.lines("\n".join(lines) or "it has no task")

    try:
        commands = script and io.StringIO(script.read_text(errors="replace"))
    except OSError as problem:
        raise UsageError(f"cannot read {script}: {problem.strerror}") from None
    is_same = debugging.compare(source, debugging.simulate(test, moment, events, arrive))
    if not has_arrived:
        raise UsageError(
            f"the replay has not reached that moment, {clock(moment.at_ns)}: choose an earlier time"
        )
    return exits.VALID if is_same else exits.UNKNOWN


def _describe(event: Event) -> str:
    """Says what the cause of an event does."""
    target = printable(event.target)
    actions = {
        "log": "writes the decisive lines to the log",
        "write": f"writes to {target}",
        "sync": f"syncs {target or 'all files'}",
        "truncate": f"truncates {target}",
        "unlink": f"removes {target}",
        "rename": f"renames a file to {target}",
        "exit": "ends the process",
    }
    return f"sends to {target}" if event.is_message else actions.get(event.kind, "causes the decisive event")


def _clear(folder: Path) -> str:
    """Removes an earlier copy, and returns the absolute path. A stranger's run may have a link that leads elsewhere."""
    if any(each.is_symlink() for each in (folder, folder.parent)):
        raise UsageError(f"{folder} is a symbolic link, or lies in one: remove it")
    shutil.rmtree(folder, ignore_errors=True)
    return str(folder.resolve())
