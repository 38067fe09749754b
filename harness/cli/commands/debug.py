"""`sunder debug`: stops a replay at one moment, and opens a node in a debugger."""

import shlex
import shutil
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from sunder.harness.cli.commands import run as running
from sunder.harness.cli.options import FILE, option, with_plugins
from sunder.harness.cli.settings_options import WithSettings, is_users_choice
from sunder.harness.common import exits, scratch, screen
from sunder.harness.common.errors import UsageError
from sunder.harness.judging import run_files
from sunder.harness.planted_bugs import apply
from sunder.harness.reproduce import debuggers, debugging, inputs, replaying
from sunder.harness.reproduce.changes import note_changes
from sunder.harness.reproduce.debuggers import Session
from sunder.harness.results.wording import clock
from sunder.lockstep import Inspection, InspectionHook, Program, Stop


@click.command(
    cls=WithSettings, takes=is_users_choice, brief="script listen files core stacks process debugger"
)
@click.argument("path", type=FILE, metavar="RUN")
@click.argument("moment", required=False, metavar="[NODE[@TIME]]")
@with_plugins
@option(
    "--script",
    "run these commands of gdb or dlv, and leave",
    "FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
)
@option("--listen", "wait for an editor on this port of 127.0.0.1", "PORT", type=click.IntRange(1, 65_535))
@option("--files", "copy the node's files into the run folder, instead of opening a debugger")
@option("--core", "write a core dump of each process there")
@option("--stacks", "print the stacks of all threads, also of Java and Python")
@option("--process", "the name or id of the process  [default: the server]", "NAME")
@option(
    "--debugger",
    "gdb or dlv  [default: dlv for Go, and otherwise gdb]",
    "NAME",
    type=click.Choice(["gdb", "dlv"]),
)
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
    if script and listen:
        raise UsageError("--script and --listen both control the debugger: leave out one of them")
    if debugger and not (listen and debugger == "gdb"):
        debuggers.find_tool(debugger)
    source = inputs.read(path)
    replaying.check_finished(source)
    settings = inputs.settings_in(source, source.settings.world, own)
    test = debugging.prepare(source := inputs.retune(source, own), settings)
    if settings.planted_bug is not None and apply.current() is None:
        return running.repeat_with_bug(settings.planted_bug)
    wanted = debugging.choose_moment(source, test, moment)
    note_changes(source)
    assert source.folder is not None, source
    folder = source.folder / run_files.DEBUG / f"{wanted.node}@{clock(wanted.at_ns).replace(' ', '')}"
    wanted = replace(wanted, files=_clear(folder / "files") if files else "")
    cores = _clear(folder / "cores") if core else str(scratch.until_exit("cores")) if stacks else ""
    wanted = replace(wanted, cores=cores)
    is_live = bool(script or listen or debugger) or not (files or core or stacks)
    request = Request(wanted, folder, Session(script, listen), process, debugger, is_live, core, stacks)
    screen.note(f"replaying up to {clock(wanted.at_ns)}")
    with request.session.running():
        result = debugging.replay(test, InspectionHook(wanted, request.arrive))
    is_same = debugging.compare(source, result)
    if not request.has_arrived:
        raise UsageError(f"the replay has ended before {clock(wanted.at_ns)}: choose an earlier time")
    if request.session.status:
        raise UsageError(f"the debugger has ended with status {request.session.status}: see its output above")
    return exits.VALID if is_same else exits.UNKNOWN


@dataclass
class Request:
    """What the user wants to do when the replay stands still."""

    wanted: Inspection
    folder: Path
    session: Session
    process: str | None
    debugger: str | None
    is_live: bool
    keeps_cores: bool
    prints_stacks: bool
    has_arrived: bool = False

    def arrive(self, stop: Stop) -> tuple[socket.socket, int] | None:
        wanted, self.has_arrived = self.wanted, True
        if stop.problem:
            raise UsageError(
                f"cannot write {self.folder}: {stop.problem}: free some space, or copy the run elsewhere"
            )
        if wanted.files:
            screen.out(str(self.folder / "files"))
        if not (self.is_live or wanted.cores):
            return None
        program = self._choose_process(stop.programs)
        where = ", just before it answers or logs" if stop.is_before_output else ""
        screen.note(
            f"{program.name} (process {program.pid}) on {wanted.node} is stopped at {clock(wanted.at_ns)}{where}"
        )
        for each in stop.programs if self.keeps_cores else ():
            screen.out(shlex.join(debuggers.open_core(debuggers.find_language(each), self._find_core(each))))
        if self.prints_stacks:
            debuggers.print_stacks(program, self._find_core(program))
        if not self.is_live:
            return None
        if (tool := self._choose_debugger(program)) == "dlv":  # gdb has `monitor time`
            screen.note(
                "this prints the time of the run: print float64(*(*int64)({:#x})-{})/1e9".format(*stop.clock)
            )
        return self.session.connect(program, tool), program.pid

    def _find_core(self, program: Program) -> Path:
        return Path(self.wanted.cores, str(program.pid))

    def _choose_process(self, programs: list[Program]) -> Program:
        node, time = self.wanted.node, clock(self.wanted.at_ns)
        if not programs:
            raise UsageError(
                f"{node} is down at {time}, so it has only --files: choose a time at which it is up"
            )
        names = ", ".join(f"{each.name} ({each.pid})" for each in programs)
        chosen = next((each for each in programs if self.process in (None, each.name, str(each.pid))), None)
        if chosen is None:
            raise UsageError(f"{node} has no process {self.process} at {time}: choose one of {names}")
        if self.process is None and programs[1:]:
            screen.note(f"--process chooses among {names}")
        return chosen

    def _choose_debugger(self, program: Program) -> str:
        language = debuggers.find_language(program)
        if language in ("Java", "Python") and not self.debugger:
            raise UsageError(
                f"{program.name} runs {language}, in which sunder cannot set breakpoints: add --stacks, "
                "or --debugger gdb for its native code"
            )
        if self.debugger == "dlv" and language != "Go":
            raise UsageError(f"{program.name} is not written in Go: leave out --debugger dlv")
        debuggers.check_symbols(program, tool := self.debugger or debuggers.TOOLS[language])
        return tool


def _clear(folder: Path) -> str:
    """Removes an earlier copy, and returns the absolute path. A stranger's run may have a link that leads elsewhere."""
    if any(each.is_symlink() for each in (folder, folder.parent)):
        raise UsageError(f"{folder} is a symbolic link, or lies in one: remove it")
    shutil.rmtree(folder, ignore_errors=True)
    return str(folder.resolve())
