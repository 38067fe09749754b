"""Runs one command on a single node, as the user's shell would, once for each seed. There is no controller."""

import os
import re
import resource
import select
import shutil
import stat
import sys
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from sunder.harness.common import scratch, screen
from sunder.harness.common.dates import Date, to_epoch_ns
from sunder.harness.common.errors import MachineProblem, UsageError
from sunder.harness.common.shell_commands import sh
from sunder.harness.worlds.lockstep import doctor, roots, stalls
from sunder.harness.worlds.lockstep.blueprint import RESOLVER
from sunder.history import plural
from sunder.lockstep import (
    BYTECODE,
    Command,
    Debugger,
    End,
    Machine,
    Mount,
    Run,
    Start,
    SupervisorDied,
    find_wrong_system,
    start_run,
)

NODE, ADDRESS = "n1", "10.0.0.1"
NSSWITCH = "/etc/nsswitch.conf"
OUTPUT, FILES = "output.txt", "files"

SILENCE_SECONDS, INPUT_BYTES_MAX = 2, 1 << 28
"""A pipe that is silent for so long has ended. Many callers leave one open, and never write to it."""

INHERITED = re.compile(r"/(dev|proc/self)/fd/([3-9]|\d\d+)")
"""Matches what a shell makes of `<(...)`."""

NO_TEXT = re.compile("[\udc80-\udcff]")
OF_SHELL = ("_", "OLDPWD", "SHLVL", "SUNDER_PARENT")
"""These variables change between two commands, although the user has not set them."""


class Attempt(NamedTuple):
    """The run of one seed."""

    seed: int
    end: End
    folder: Path
    """Has OUTPUT, unless that was printed at once. After a failure, it also has FILES."""

    @property
    def has_failed(self) -> bool:
        return bool(self.end.status or self.end.hang)


@dataclass
class Attempts:
    """Runs a command with several seeds. With a single one, it prints the output as it comes."""

    start: Start
    seeds: range
    workers: int
    debugger: Debugger | None = None

    def run(self, progress: Callable[[list[int]], None]) -> Generator[Attempt]:
        """Yields each attempt when it ends. Its folder lasts until the next one.

        `progress` gets the seeds that are running. Raises MachineProblem if the command cannot run.
        """
        waiting, running = self.seeds, dict[Run, int]()
        with scratch.folder("lockstep") as folder:
            try:
                while waiting or running:
                    while waiting and len(running) < self.workers:
                        seed, waiting = waiting[0], waiting[1:]
                        running[self._launch(seed, folder / str(seed))] = seed
                    if len(self.seeds) > 1:
                        progress([*running.values()])
                    for run in select.select(running, [], [], 1)[0]:
                        yield self._finish(run, running.pop(run))
                        shutil.rmtree(run.folder)
            finally:
                for run in running:
                    run.kill()

    def _launch(self, seed: int, folder: Path) -> Run:
        start = replace(
            self.start,
            seed=seed,
            stall_share=stalls.draw_stall_share(seed),
            is_overloaded=stalls.is_overloaded(seed),
            preemption_share=stalls.draw_preemption_share(seed),
            files=str(folder / FILES),
        )
        folder.mkdir()
        with (folder / OUTPUT).open("wb") as file:
            return start_run(start, folder, sys.stdout.buffer if len(self.seeds) == 1 else file)

    def _finish(self, run: Run, seed: int) -> Attempt:
        try:
            end = run.wait(print, self.debugger)
        except SupervisorDied as problem:
            screen.lines((run.folder / OUTPUT).read_text(errors="replace"), sys.stderr)
            raise MachineProblem(f"Seed {seed}: {problem}") from None
        if end.obstacle:
            raise MachineProblem(doctor.explain_obstacle(end.obstacle))
        return Attempt(seed, end, run.folder)


def plan(words: Sequence[str], date: Date, timeout_seconds: float) -> Start:
    """Describes the run of a command, apart from its seed. Raises UsageError if it cannot run."""
    if found := find_wrong_system():
        raise UsageError(f"{doctor.explain_system(found)}: use another machine")
    if not (program := shutil.which(words[0])):
        raise UsageError(_explain_missing(words[0]))
    if inherited := next(filter(INHERITED.fullmatch, words), None):
        raise UsageError(
            f"the command cannot read {inherited} from your shell: write its content to a file first"
        )
    with suppress(OSError), open(program, "rb") as file:
        if not file.read(4).startswith((b"#!", b"\x7fELF")):  # a shell runs such a script itself
            words = ("/bin/sh", program, *words[1:])
    return Start(
        seed=0,
        epoch_ns=to_epoch_ns(date),
        machine=_describe_machine(),
        command=_describe_command(words),
        stdin=_read_input(),
        is_piped=sys.stdin is not None and not os.path.isfile("/dev/stdin"),
        timeout_ns=round(timeout_seconds * 1e9),
    )


def _explain_missing(program: str) -> str:
    if not ("/" in program and os.path.isfile(program)):
        return f"{program} is no program: check its name and your PATH"
    if os.statvfs(program).f_flag & os.ST_NOEXEC:
        return f"{program} cannot run, because its folder is mounted with noexec: copy it to another folder"
    return f"{program} is not executable: run `{sh(t'chmod +x {program}')}`"


def _describe_machine() -> Machine:
    used = [
        Path.cwd(),
        *(Path(os.environ.get(name) or "/") for name in ("HOME", "TMPDIR", "XDG_RUNTIME_DIR")),
    ]
    mounts, links = roots.mount_with_tmp(used)
    mounts = [each for each in mounts if not each.target.startswith("/var/")]
    own = {folder for each in used if (folder := _find_own_folder(each))}
    mounts += [Mount(each, (each,)) for each in ["/var", *sorted(own)]]
    files = (
        roots.list_users([]) | RESOLVER | {"/etc/hosts": f"127.0.0.1 localhost\n{ADDRESS} {NODE}\n".encode()}
    )
    # Tests bring their own DNS servers.
    files[NSSWITCH] = files[NSSWITCH].replace(b"hosts: files", b"hosts: files dns")
    return Machine(
        name=NODE,
        address=ADDRESS,
        mounts=(*mounts,),
        links=links,
        files=files,
        has_root=os.geteuid() == 0,
        keeps_mount_options=True,
    )


def _find_own_folder(folder: Path) -> str:
    """An overlay cannot change anything below a folder of another user. So the user's part of a path gets its own."""

    def is_own(each: Path) -> bool:
        return os.path.isdir(each) and (each.stat().st_uid, each.stat().st_gid) == (
            os.geteuid(),
            os.getegid(),
        )

    path = folder.resolve()
    top = [path, *takewhile(is_own, (path, *path.parents))][-1]
    return str(top) if len(top.parts) > 3 and os.path.isdir(top) else ""


def _describe_command(words: Sequence[str]) -> Command:
    # Tools such as pytest look at what earlier runs have left in /tmp, and Python at its `.pyc` files.
    variables = {"TMPDIR": "/run/tmp", **os.environ, "PYTHONPYCACHEPREFIX": BYTECODE}
    for name in [name for name, value in variables.items() if NO_TEXT.search(name + value)]:
        screen.note(
            f"gap     The command does not get the variable {name!a}, because that is no valid UTF-8."
        )
        del variables[name]
    os.umask(umask := os.umask(0))
    return Command(
        words=(*words,),
        environment={name: value for name, value in sorted(variables.items()) if name not in OF_SHELL},
        folder=os.getcwd(),
        user=os.geteuid(),
        group=os.getegid(),
        other_groups=(*sorted(os.getgroups()),),
        umask=umask,
        limits={
            each: resource.getrlimit(each)[0] for each in (resource.RLIMIT_NOFILE, resource.RLIMIT_STACK)
        },
    )


def _read_input() -> bytes | None:
    """Reads all input in advance, so that each seed gets the same. A terminal gives none. Raises UsageError for too much."""
    if sys.stdin is None or os.isatty(0) or os.path.samestat(status := os.fstat(0), os.stat(os.devnull)):
        return None
    if stat.S_ISREG(status.st_mode):
        return os.pread(0, status.st_size, os.lseek(0, 0, os.SEEK_CUR))
    content = bytearray()
    while select.select([0], [], [], SILENCE_SECONDS)[0]:
        if not (piece := os.read(0, 1 << 20)):
            return bytes(content)
        content += piece
        if len(content) > INPUT_BYTES_MAX:
            raise UsageError(
                "the standard input does not end: write it to a file first, or let the command make it"
            )
    screen.note(
        f"input   The standard input is silent, but still open. The command gets the {plural.count(len(content), 'byte')} so far. "
        "If it needs more, write them to a file first. If it needs none, add </dev/null."
    )
    return bytes(content)
