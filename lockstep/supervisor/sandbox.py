"""Builds the machines of the nodes from namespaces, and starts programs in them. None of this needs root.

A node has its own files, process ids and host name. Its real network has no interface that is up. It sees the
host's files through overlays, so all its changes stay in memory, and vanish with the supervisor.
"""

from __future__ import annotations

import os
import re
import resource
import shutil
import signal
import socket
import stat
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import NoReturn

from sunder.lockstep.protocol import CONTROLLER, Command, Machine, Mount
from sunder.lockstep.supervisor import clock, linux, processor
from sunder.lockstep.supervisor.linux import (
    MS_BIND,
    MS_REC,
    NEWIPC,
    NEWNET,
    NEWNS,
    NEWPID,
    NEWUTS,
)
from sunder.lockstep.supervisor.procfs import FIXED
from sunder.lockstep.supervisor.scheduler import Node
from sunder.lockstep.supervisor.tracee import CONT, EXEC, OPTIONS, SEIZE, Tracer
from sunder.machine.disk.journal import list_blocks
from sunder.machine.syscalls import Call

DEVICES = ("null", "zero", "full", "random", "urandom", "tty")
"""Nobody can open `tty`, because each job starts a session without a terminal."""
LINKS = {"/dev/fd": "/proc/self/fd"} | {
    f"/dev/{name}": f"/proc/self/fd/{number}" for number, name in enumerate(("stdin", "stdout", "stderr"))
}
SYSFS = {
    f"/sys/devices/system/cpu/{name}": f"0-{processor.CORES - 1}\n".encode()
    for name in ("online", "possible", "present")
}
FOLDERS = {"/var/log": 0o755, "/run/lock": 0o755, "/root": 0o755, "/proc": 0o755} | dict.fromkeys(
    ("/tmp", "/var/tmp", "/dev/shm"), 0o1777
)
"""The folders that every node has, with their permissions."""
MTAB, READ_ONLY = "/etc/mtab", 0o555

LIMITS = {resource.RLIMIT_NOFILE: 16_384, resource.RLIMIT_STACK: 8 << 20, resource.RLIMIT_CORE: 0}
KEPT_RIGHTS = (0, 1, 3, 4, 5, 6, 7, 8, 10)
"""The capabilities of a root in a container that a single user can have: for files, signals and ids."""


class Obstacle(Exception):
    """This machine does not allow something that lockstep needs. The message says what, such as "mount /proc"."""


@contextmanager
def needing(what: str) -> Generator[None]:
    try:
        yield
    except OSError as problem:
        raise Obstacle(f"{what} ({problem.strerror})") from None


def isolate(workspace: Path) -> None:
    """Continues as the first process of new namespaces, in a new folder in memory.

    The kernel kills all other processes in them when this one ends. It ends when its parent does.
    """
    user, group = os.getuid(), os.getgid()
    with needing("create user namespaces"):
        linux.unshare(linux.NEWUSER | NEWPID | NEWNS | NEWNET)
        for name, text in (("uid_map", f"0 {user} 1"), ("setgroups", "deny"), ("gid_map", f"0 {group} 1")):
            Path("/proc/self", name).write_text(text)
    alive, held = os.pipe()
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        os._exit(code if code >= 0 else 128 - code)
    os.close(held)
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    os.set_blocking(alive, False)
    with suppress(BlockingIOError):
        os.read(alive, 1)
        os._exit(1)  # the parent has died before this process could ask for the signal
    with needing("mount file systems in a user namespace"):
        linux.mount("", "/", flags=MS_REC | linux.MS_PRIVATE)
        linux.mount("tmpfs", str(workspace), "tmpfs")
    with needing("mount /proc"):
        linux.mount("proc", "/proc", "proc")
    with needing("turn off the randomization of addresses"):
        linux.turn_off_random_addresses()
    os.chdir(workspace)
    os.umask(0o022)


class Sandbox:
    """Works in the current folder, after `isolate`."""

    def __init__(self, tracer: Tracer, epoch_ns: int) -> None:
        self._tracer, self._epoch_ns = tracer, epoch_ns
        self._own = linux.open_process(os.getpid())
        self._numbers = count()
        self._shared: dict[str, str] = {}
        self._changes: dict[str, dict[str, Path]] = {}
        """For each node, the folders that get its changes, by the paths at which it sees them."""
        self._machine: Machine
        """The one that is being built."""
        self.filter: Sequence[int] = ()

    def find_data(self, name: str) -> Path:
        """Returns the data directory of a node, as the supervisor sees it."""
        return Path.cwd() / "nodes" / name / "data"

    def build(self, machine: Machine) -> Node:
        """Raises Obstacle if a step fails."""
        data = self.find_data(machine.name)
        data.mkdir(parents=True)
        self._machine, self._changes[machine.name] = machine, {machine.data: data} if machine.data else {}
        linux.mount("tmpfs", str(data), "tmpfs", options=f"size={machine.data_mb}m,mode=755")
        devices = data.with_name("dev")
        devices.mkdir()
        # sunder's own work must leave no trace in the times of a history.
        reading_ns = 0 if machine.name == CONTROLLER else 1
        own_clock = clock.Clock(
            str(devices / os.path.basename(clock.FILE)), self._epoch_ns, reading_ns=reading_ns
        )
        binds = [(self._prepare(each), each.target) for each in machine.mounts]
        binds += [(str(devices), "/dev")]
        binds += [(str(data), machine.data)] if machine.data else []
        linux.unshare(NEWPID)
        pid = self._fork(lambda: _become_machine(machine, binds))
        root = os.open(f"/proc/{pid}/root", os.O_PATH)
        return Node(
            machine.name,
            machine.address,
            linux.open_process(pid),
            root,
            own_clock,
            machine.name == CONTROLLER,
            machine.go_mode,
            machine.has_root,
        )

    def copy_changes(self, machine: Machine, folder: Path) -> None:
        """Copies each regular file that a node has made or changed to its path below a new folder. Raises OSError."""
        folder.mkdir(parents=True)
        given = {*machine.files, *SYSFS, MTAB, *(each.target for each in machine.mounts)}
        for target, changes in self._changes[machine.name].items():
            for below, _, names in os.walk(changes):
                for source in (Path(below, name) for name in names):
                    path = os.path.join(target, source.relative_to(changes))
                    if path not in given and stat.S_ISREG(source.lstat().st_mode):
                        _copy_with_holes(source, folder / path.lstrip("/"))

    def start(self, node: Node, command: Command, streams: Mapping[int, int]) -> tuple[int, int | None]:
        """Returns the id of a new process that has just called exec. If it has ended instead, also returns its status.

        `streams` has its standard descriptors by their numbers. This call closes them.
        """
        reader, writer = os.pipe()
        linux.enter_namespaces(node.pidfd, NEWPID)
        if not (pid := os.fork()):
            _become_program(node, command, streams, reader, self.filter)
        linux.enter_namespaces(self._own, NEWPID)
        with needing("trace processes"):
            linux.call(Call.ptrace, SEIZE, pid, 0, OPTIONS)
        os.write(writer, b".")
        for fd in {reader, writer, *streams.values()}:
            os.close(fd)
        while os.WIFSTOPPED(status := self._tracer.wait(pid)):
            if status >> 16 == EXEC:
                return pid, None
            linux.ptrace(CONT, pid, 0, 0 if status >> 16 else os.WSTOPSIG(status))
        return pid, os.waitstatus_to_exitcode(status)

    def _fork(self, prepare: Callable[[], None]) -> int:
        """Starts the first process of a node, which only keeps its namespaces. Returns when it has prepared them."""
        reader, writer = os.pipe()
        if not (pid := os.fork()):
            try:
                prepare()
                signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel then reaps orphans at once
                linux.close_from(0)
                while True:
                    signal.pause()
            except BaseException as problem:
                os.write(writer, (str(problem) or repr(problem)).encode())
            os._exit(1)
        linux.enter_namespaces(self._own, NEWPID)
        os.close(writer)
        with open(reader, "rb") as report:
            if problem := report.read():
                raise Obstacle(f"build the file system of a node: {problem.decode()}")
        return pid

    def _prepare(self, mount: Mount) -> str:
        """Returns a path of the supervisor that has the content of a mount."""
        if mount.shared_as in self._shared:
            return self._shared[mount.shared_as]
        if mount.writes_through:
            return mount.sources[0]
        shown = self._make_folder()
        if mount.sources and os.path.isfile(mount.sources[0]):
            shown = Path(shutil.copy2(mount.sources[0], shown / "file"))
        elif mount.sources:
            with needing(f"show {mount.sources[-1]} to the nodes"):
                self._show_folder(mount, shown)
        else:
            self._changes[self._machine.name][mount.target] = shown
        if mount.shared_as:
            self._shared[mount.shared_as] = str(shown)
        return str(shown)

    def _make_folder(self) -> Path:
        (folder := Path.cwd() / "mounts" / str(next(self._numbers))).mkdir(parents=True)
        return folder

    def _show_folder(self, mount: Mount, shown: Path) -> None:
        """Prefers an overlay, because a bind mount would let nodes use the host's sockets and named pipes."""
        try:
            _mount_overlay(
                mount.sources, shown, changes=(changes := self._make_folder()), work=self._make_folder()
            )
            self._changes[self._machine.name][mount.target] = changes
        except OSError:
            if mount.target == "/etc":  # nodes replace some of its files
                for source in reversed(mount.sources):
                    with suppress(shutil.Error):  # some files are only for root
                        shutil.copytree(source, shown, symlinks=True, dirs_exist_ok=True)
            elif any(map(_has_mounts_below, mount.sources)):  # such a folder cannot be a layer
                for name in sorted({name for each in mount.sources for name in os.listdir(each)}):
                    with suppress(FileNotFoundError, PermissionError):
                        self._show_entry(mount, name, shown / name)
            elif len(mount.sources) == 1 and mount.target != "/":  # nor can some file systems, such as FAT
                linux.bind_read_only(mount.sources[0], str(shown))
                return
            else:
                raise
        if not (self._machine.has_root or os.access(mount.sources[-1], os.W_OK)):
            shown.chmod(READ_ONLY)  # unlike its content, this folder belongs to the caller

    def _show_entry(self, parent: Mount, name: str, shown: Path) -> None:
        """Shows a link, a file or a folder, and nothing else."""
        paths = [f"{each}/{name}" for each in parent.sources]
        first = next(filter(os.path.lexists, paths), "")
        if os.path.islink(first):
            shown.symlink_to(os.readlink(first))
        elif os.path.isfile(first):
            shown.touch()
            linux.bind_read_only(first, str(shown))
        elif os.path.isdir(first):
            shown.mkdir()
            self._show_folder(Mount(f"{parent.target}/{name}", (*filter(os.path.isdir, paths),)), shown)


def _mount_overlay(layers: Sequence[str], target: Path, *, changes: Path, work: Path) -> None:
    def escape(path: object) -> str:
        return "".join(f"\\{each}" if each in "\\:," else each for each in str(path))

    lower = ":".join(map(escape, layers))
    options = f"lowerdir={lower},upperdir={escape(changes)},workdir={escape(work)},userxattr"
    linux.mount("overlay", str(target), "overlay", options=options)


def _copy_with_holes(source: Path, target: Path) -> None:
    """Tests make sparse files that no disk could hold."""
    target.parent.mkdir(parents=True, exist_ok=True)
    with source.open("rb") as old, target.open("wb") as new:
        for at, block in list_blocks(old.fileno()):
            new.seek(at)
            new.write(block)
        new.truncate(source.stat().st_size)


def _has_mounts_below(folder: str) -> bool:
    escaped = re.sub(r"[ \t\n\\]", lambda found: f"\\{ord(found[0]):03o}", os.path.realpath(folder))
    mounts = linux.read_proc(os.getpid(), "mounts").splitlines()
    return any(each.split(" ")[1].startswith(f"{escaped}/") for each in mounts)


def _become_machine(machine: Machine, binds: list[tuple[str, str]]) -> None:
    linux.unshare(NEWNS | NEWNET | NEWUTS | NEWIPC)
    socket.sethostname(machine.hostname or machine.name)
    (root, _), *others = binds
    linux.mount(root, root, flags=MS_BIND | MS_REC)
    # From here on, absolute paths and links stay inside the node. Relative paths still reach the host.
    os.chdir("/")
    os.chroot(root)
    for source, target in others:
        _make_place(target, is_folder=os.path.isdir(source[1:]))
        linux.mount(source[1:], target, flags=MS_BIND | MS_REC)
    for folder, mode in FOLDERS.items():
        if not os.path.exists(folder):
            os.makedirs(os.path.realpath(folder))
            os.chmod(folder, mode if machine.has_root or mode & stat.S_IWOTH else READ_ONLY)
    linux.mount(
        "proc", "/proc", "proc", options="subset=pid"
    )  # all else is invented, or would reach the host
    for name in DEVICES:
        _make_place(f"/dev/{name}", is_folder=False)
        linux.bind_read_only(f"dev/{name}", f"/dev/{name}")
    for path, content in {
        **SYSFS,
        MTAB: FIXED["mounts"].encode(),
        **machine.files,
        **LINKS,
        **machine.links,
    }.items():
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with suppress(FileNotFoundError):
            os.unlink(path)
        if isinstance(content, str):
            os.symlink(content, path)
        else:
            Path(path).write_bytes(content)
            os.chmod(path, 0o755 if content.startswith(b"#!") else 0o644)
    for folder in () if machine.has_root else ("/", "/run"):
        os.chmod(folder, READ_ONLY)
    os.chroot(".")
    linux.change_root(root)


def _make_place(target: str, *, is_folder: bool) -> None:
    target = os.path.realpath(target)
    os.makedirs(target if is_folder else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        Path(target).touch()


def _become_program(
    node: Node, command: Command, streams: Mapping[int, int], is_traced: int, instructions: Sequence[int]
) -> NoReturn:
    try:
        os.read(is_traced, 1)
        linux.enter_namespaces(node.pidfd, NEWNS | NEWNET | NEWUTS | NEWIPC)
        os.dup2(os.open("/dev/null", os.O_RDONLY), 0)
        for number, fd in streams.items():
            os.dup2(fd, number)
        linux.close_from(3)
        os.setsid()
        os.makedirs(command.folder, exist_ok=True)
        os.chdir(command.folder)
        linux.reset_signal_actions()
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        for kind, wanted in LIMITS.items():
            hard = resource.getrlimit(kind)[1]
            limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
            hard = hard if kind == resource.RLIMIT_STACK else limit
            soft = command.limits.get(kind, limit)
            resource.setrlimit(kind, (soft if hard == resource.RLIM_INFINITY else min(soft, hard), hard))
        os.umask(command.umask)
        for right in range(64):
            with suppress(OSError):
                if not (node.has_root and right in KEPT_RIGHTS):
                    linux.prctl(linux.PR_CAPBSET_DROP, right)
        processor.trap_rdtsc()
        linux.install_filter(instructions)
        os.execvpe(command.words[0], command.words, command.environment)
    except BaseException as problem:
        os.write(2, f"{command.words[0]} cannot start: {getattr(problem, 'strerror', problem)}\n".encode())
    os._exit(127)
