"""Builds the machines of the nodes from namespaces, and starts programs in them. None of this needs root.

A node has its own files, process ids and host name. Its real network has no interface that is up. It sees the
host's files through overlays, so all its changes stay in memory, and vanish with the supervisor.
"""

import os
import re
import resource
import shutil
import signal
import socket
import stat
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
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
from sunder.lockstep.supervisor.splits import Splits, copy_with_holes
from sunder.lockstep.supervisor.tracee import CONT, EXEC, OPTIONS, SEIZE, Tracer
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
    with needing("create user namespaces"):
        _enter_user_namespace()
        linux.unshare(NEWPID | NEWNS | NEWNET)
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


def _enter_user_namespace() -> None:
    """Makes the caller the root of a new namespace. If the caller is root, the files of all users keep their owners there.

    Otherwise root would lose its rights to them, such as to the project of the user who has called `sudo`. Only a process
    that stays outside may map other ids than its own.
    """
    own, folder = {"uid_map": os.getuid(), "gid_map": os.getgid()}, Path("/proc/self").resolve()
    is_inside, tell_inside = os.pipe()
    if not (helper := os.fork()):
        with suppress(OSError):  # a container may deny root this right
            os.close(tell_inside)
            os.read(is_inside, 1)
            for name in () if any(own.values()) else own:
                ranges = map(str.split, Path("/proc/self", name).read_text().splitlines())
                (folder / name).write_text("".join(f"{first} {first} {size}\n" for first, _, size in ranges))
        os._exit(0)
    try:
        linux.unshare(linux.NEWUSER)
    finally:
        os.close(is_inside)
        os.close(tell_inside)
        os.waitpid(helper, 0)
    if not (folder / "gid_map").read_text():
        (folder / "setgroups").write_text("deny")
    for name, number in own.items():
        if not (folder / name).read_text():
            (folder / name).write_text(f"0 {number} 1")


class Sandbox:
    """Works in the current folder, after `isolate`."""

    def __init__(self, tracer: Tracer, epoch_ns: int) -> None:
        self._tracer, self._epoch_ns = tracer, epoch_ns
        self._own = linux.open_process(os.getpid())
        self._numbers = count()
        self._shared: dict[str, str] = {}
        self._changes: dict[str, dict[str, Path]] = {}
        """For each node, the folders that get its changes, by the paths at which it sees them."""
        self._copies: dict[Path, tuple[int, int]] = {}
        """The files that were copied into split folders, with their first times. These show whether a node has changed one."""
        self._machine: Machine
        self._splits: Splits
        """The machine that is being built, and its split folders."""
        self.filter: Sequence[int] = ()

    def find_data(self, name: str) -> Path:
        """Returns the data directory of a node, as the supervisor sees it."""
        return Path.cwd() / "nodes" / name / "data"

    def build(self, machine: Machine) -> Node:
        """Raises Obstacle if a step fails."""
        data = self.find_data(machine.name)
        data.mkdir(parents=True)
        self._machine, self._changes[machine.name] = machine, {machine.data: data} if machine.data else {}
        self._splits = Splits(has_root=machine.has_root)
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
            self._splits,
        )

    def copy_changes(self, machine: Machine, folder: Path) -> None:
        """Copies each regular file that a node has made or changed to its path below a new folder. Raises OSError."""
        folder.mkdir(parents=True)
        given = {*machine.files, *SYSFS, MTAB, *(each.target for each in machine.mounts)}
        for target, changes in self._changes[machine.name].items():
            for source in _list_files(changes):
                path = os.path.join(target, source.relative_to(changes))
                if path not in given and self._copies.get(source) != _read_times(source):
                    copy = folder / path.lstrip("/")
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    copy_with_holes(source, copy)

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

    def _show_folder(self, mount: Mount, shown: Path, *, is_in_split: bool = False) -> None:
        """Prefers an overlay, because a bind mount would let nodes use the host's sockets and named pipes.

        `is_in_split` says that the folder above is split, and that the host has both on one mount.
        """
        try:
            _mount_overlay(
                mount.sources, shown, changes=(changes := self._make_folder()), work=self._make_folder()
            )
            self._changes[self._machine.name][mount.target] = changes
            if is_in_split:
                self._splits.add_part(shown)
        except OSError:
            if mount.target == "/etc":  # nodes replace some of its files
                for source in reversed(mount.sources):
                    with suppress(shutil.Error):  # some files are only for root
                        shutil.copytree(source, shown, symlinks=True, dirs_exist_ok=True)
            elif below := {path for each in mount.sources for path in _list_mounts_below(each)}:
                self._split(mount, shown, below, is_in_split=is_in_split)  # such a folder cannot be a layer
            elif len(mount.sources) == 1 and mount.target != "/":  # nor can some file systems, such as FAT
                linux.bind_read_only(mount.sources[0], str(shown))
                return
            else:
                raise
        if not (self._machine.has_root or os.access(mount.sources[-1], os.W_OK)):
            shown.chmod(READ_ONLY)  # unlike its content, this folder belongs to the caller
        if (options := self._find_options(mount.sources[-1])) and os.path.ismount(shown):
            linux.restrict_mount(str(shown), options)

    def _split(self, mount: Mount, shown: Path, mounts_below: set[str], *, is_in_split: bool) -> None:
        """Shows each link, file and subfolder on its own, and nothing else (splits.py)."""
        if not is_in_split:
            linux.mount("tmpfs", str(shown), "tmpfs", options="mode=755")
            self._changes[self._machine.name][mount.target] = shown
        self._splits.add_folder(shown)
        # The caller may be unable to list the folder, as in the home of another user.
        names = {each.partition("/")[0] for each in mounts_below}
        for source in mount.sources:
            with suppress(PermissionError):
                names |= {*os.listdir(source)}
        for name in sorted(names):
            paths, entry = [f"{each}/{name}" for each in mount.sources], shown / name
            first = next(filter(os.path.lexists, paths), "")
            with suppress(FileNotFoundError, PermissionError):
                if os.path.islink(first):
                    entry.symlink_to(os.readlink(first))
                elif os.path.isfile(first):
                    self._show_file(first, entry, entries=len(names))
                elif os.path.isdir(first):
                    entry.mkdir()
                    inner = Mount(f"{mount.target}/{name}", (*filter(os.path.isdir, paths),))
                    self._show_folder(inner, entry, is_in_split=name not in mounts_below)
                    if name in mounts_below:
                        self._splits.add_volume(entry)

    def _show_file(self, source: str, entry: Path, *, entries: int) -> None:
        """`entries` is the number of names in the split folder."""
        options = self._find_options(source)
        if not options and self._splits.copy_if_small(Path(source), entry, entries=entries):
            self._copies[entry] = _read_times(entry)
            return
        entry.touch()
        linux.bind_read_only(source, str(entry))
        if not options & os.ST_RDONLY:
            self._splits.add_part(entry)

    def _find_options(self, source: str) -> int:
        """Returns the options of the host's mount that the node keeps."""
        if not self._machine.keeps_mount_options:
            return 0
        return os.statvfs(source).f_flag & ~os.statvfs("/").f_flag & (os.ST_RDONLY | os.ST_NOEXEC)


def _mount_overlay(layers: Sequence[str], target: Path, *, changes: Path, work: Path) -> None:
    def escape(path: object) -> str:
        return "".join(f"\\{each}" if each in "\\:," else each for each in str(path))

    # All options must fit into one page, however long the path of the current folder is.
    lower, upper = ":".join(map(escape, layers)), os.path.relpath(changes)
    options = f"lowerdir={lower},upperdir={upper},workdir={os.path.relpath(work)},userxattr"
    linux.mount("overlay", str(target), "overlay", options=options)


def _list_files(folder: Path) -> Iterator[Path]:
    """Yields the regular files below a folder, except those of other mounts."""
    device = folder.stat().st_dev
    for path in folder.iterdir():
        if (status := path.lstat()).st_dev == device:
            if stat.S_ISDIR(status.st_mode):
                yield from _list_files(path)
            elif stat.S_ISREG(status.st_mode):
                yield path


def _read_times(file: Path) -> tuple[int, int]:
    status = file.stat()
    return status.st_mtime_ns, status.st_ctime_ns


def _list_mounts_below(folder: str) -> list[str]:
    """Returns the mount points below a folder, relative to it."""
    top, lines = f"{os.path.realpath(folder)}/", linux.read_proc(os.getpid(), "mounts").split("\n")[:-1]
    paths = (re.sub(r"\\(\d{3})", lambda found: chr(int(found[1], 8)), each.split(" ")[1]) for each in lines)
    return [each.removeprefix(top) for each in paths if each.startswith(top)]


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
