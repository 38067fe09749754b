"""Answers the controller, which starts the nodes and injects all faults. Each public method of `Control` is a request."""

from __future__ import annotations

import errno
import os
import shutil
import signal
import stat
import sys
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from types import GeneratorType
from typing import Any

import msgspec
from xxhash import xxh3_64, xxh3_64_hexdigest

from sunder.lockstep.protocol import CLIENTS, CONTROLLER, Command, Machine
from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import BEGIN_NS
from sunder.lockstep.supervisor.descriptors import Descriptor
from sunder.lockstep.supervisor.disk import Disk
from sunder.lockstep.supervisor.failpoints import Failpoints
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.output import Pieces
from sunder.lockstep.supervisor.processes import list_program
from sunder.lockstep.supervisor.sandbox import Sandbox
from sunder.lockstep.supervisor.scheduler import Blocking, Job, Node, Process, Thread, Wait
from sunder.lockstep.supervisor.signals import find_group
from sunder.lockstep.supervisor.tracee import Address, Long
from sunder.models.disk.tree import list_blocks
from sunder.models.links import Quality, Train
from sunder.models.wallclock import TRUE, Deviation
from sunder.nemeses.base import Link
from sunder.nemeses.fault import Impair


class Control:
    """Nodes and jobs are named by their names and numbers. An OSError is raised again in the controller."""

    def __init__(self, kernel: Kernel, sandbox: Sandbox) -> None:
        self._kernel, self._sandbox, self._scheduler = kernel, sandbox, kernel.scheduler
        self._nodes = self._scheduler.nodes
        self._taken = Counter[int]()
        """For each log, the number of pieces that `take_logs` has returned."""
        self.jobs: list[Job] = []
        self._printed: list[Pieces] = []
        """The output of each job. All programs of a node share theirs."""
        self._logs: dict[str, Pieces] = {}
        self._given: list[tuple[str, str, str]] = []
        """The files that the controller has written to nodes before their start, as in `End.inputs`."""
        self._answers: dict[Thread, bytes] = {}
        self._asker: Thread | None = None

    def request(self, thread: Thread, address: Address, size: Long, answer: Address, room: Long) -> Blocking:
        """The system call. Returns the size of the answer. If it did not fit, a request of size 0 fetches it."""
        if not thread.node.is_controller:
            return -errno.ENOSYS
        if size:
            name, arguments = msgspec.msgpack.decode(thread.memory.read(address, size))
            self._asker = thread
            try:
                result: Any = getattr(self, name)(*arguments)
                result = 0, ((yield from result) if isinstance(result, GeneratorType) else result)
            except OSError as problem:
                result = problem.errno or errno.EIO, problem.strerror
            self._answers[thread] = msgspec.msgpack.encode(result)
        if (length := len(self._answers[thread])) <= room:
            thread.memory.write(answer, self._answers.pop(thread))
        return length

    # The run

    def begin(self, seed: int) -> None:
        """Makes all that follows independent of what the controller has done to load its code."""
        assert self._scheduler.now_ns < BEGIN_NS
        self._scheduler.now_ns = BEGIN_NS
        self._scheduler.reseed(seed)
        self._scheduler.trace.begin()
        for thread in self._nodes[CONTROLLER].threads.values():
            thread.turns = thread.polls = 0

    def reseed(self, seed: int) -> None:
        self._scheduler.reseed(seed)

    def tell(self, line: bytes) -> None:
        """Passes a line on to sunder outside."""
        sys.stdout.buffer.write(line + b"\n")
        sys.stdout.flush()

    def trace_data(self) -> None:
        """Adds each file of the data directories to the trace, which has not seen the writes through mappings."""
        for name in self._nodes:
            folder = self._sandbox.find_data(name)
            for path in sorted(Path(below, each) for below, _, files in os.walk(folder) for each in files):
                if stat.S_ISREG(path.lstat().st_mode):
                    self._scheduler.trace.add(
                        self._scheduler.now_ns,
                        name,
                        f"leaves {str(path.relative_to(folder))!a}: hash {_hash_blocks(path)}",
                    )

    def hash_inputs(self) -> list[tuple[str, str, str]]:
        """Returns `End.inputs`."""
        found, known = [*self._given], dict[tuple[str, int, int], str]()
        for node, paths in self._kernel.files.opened.items():
            for path in paths:
                with (
                    suppress(OSError),
                    open(linux.open_in_root(node.root, path, os.O_NONBLOCK), "rb") as file,
                ):
                    status = os.fstat(file.fileno())
                    if stat.S_ISREG(status.st_mode) and status.st_mtime_ns < self._kernel.metadata.began_ns:
                        if (key := (path, status.st_size, status.st_mtime_ns)) not in known:
                            known[key] = _hash(file)
                        found.append((node.name, path, known[key]))
        return found

    # Nodes and their files

    def add_node(self, description: Any) -> None:
        machine, kernel = msgspec.convert(description, Machine), self._kernel
        node = self._nodes[machine.name] = self._sandbox.build(machine)
        kernel.outputs.machines[node], self._logs[node.name] = machine, []
        if machine.has_disk_faults:
            kernel.files.add_disk(node, Disk(self._scheduler, node, self._sandbox.find_data(node.name)))

    def write_file(self, name: str, path: str, content: bytes, is_input: bool) -> None:
        """Replaces a file, and makes its folders. It is executable, because it may be the node's program."""
        node, (folder, file) = self._nodes[name], os.path.split(path)
        parent = _make_folders(node, folder)
        try:
            with suppress(FileNotFoundError):
                os.unlink(file, dir_fd=parent)
            with open(
                os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o755, dir_fd=parent), "wb"
            ) as opened:
                opened.write(content)
        finally:
            os.close(parent)
        self._kernel.files.notice_placed(node, path)
        if is_input:
            self._given.append((name, path, xxh3_64_hexdigest(content)))

    def resolve(self, name: str, path: str) -> str:
        """Returns an absolute path of a node without links. Its last parts need not exist."""
        try:
            fd = linux.open_in_root(self._nodes[name].root, path, os.O_PATH)
        except FileNotFoundError:
            return os.path.join(self.resolve(name, os.path.dirname(path)), os.path.basename(path))
        try:
            return os.readlink(f"/proc/self/fd/{fd}")
        finally:
            os.close(fd)

    def empty_folder(self, name: str, path: str, kept: list[str]) -> None:
        """Deletes all that a folder has, except these paths. They must include all mounts, and have no links."""
        folder = _make_folders(self._nodes[name], path)
        try:
            for below, folders, files, fd in os.fwalk(dir_fd=folder, topdown=False):
                for each in (*files, *folders):
                    if not any(map(Path(path, below, each).is_relative_to, kept)):
                        with suppress(OSError):  # it has something that is kept
                            is_folder = stat.S_ISDIR(os.lstat(each, dir_fd=fd).st_mode)
                            (os.rmdir if is_folder else os.unlink)(each, dir_fd=fd)
        finally:
            os.close(folder)

    def read_file(self, name: str, path: str, offset: int = 0) -> bytes:
        with open(
            linux.open_in_root(self._nodes[name].root, path, os.O_NONBLOCK | os.O_NOFOLLOW), "rb"
        ) as file:
            file.seek(offset)
            return file.read()

    def list_files(self, name: str, folder: str) -> list[str]:
        """Returns the paths of the regular files below a folder, or none if it does not exist."""
        try:
            top = linux.open_in_root(self._nodes[name].root, folder, os.O_DIRECTORY)
        except (FileNotFoundError, NotADirectoryError):
            return []
        try:
            return sorted(
                os.path.normpath(f"{folder}/{below}/{file}")
                for below, _, files, fd in os.fwalk(dir_fd=top)
                for file in files
                if stat.S_ISREG(os.stat(file, dir_fd=fd, follow_symlinks=False).st_mode)
            )
        finally:
            os.close(top)

    def read_log(self, name: str) -> Pieces:
        self._scheduler.notice_events()
        return self._logs[name]

    def take_logs(self, name: str) -> bytes:
        """Returns what a node has printed, or written to log files, since the last call."""
        files = self._kernel.outputs.files.get(self._nodes[name], {}).values()
        new = Pieces()
        for pieces in (self._logs[name], *(each.pieces for each in files if each.is_log)):
            new += pieces[self._taken[id(pieces)] :]
            self._taken[id(pieces)] = len(pieces)
        return b"".join(piece for _, piece in new)

    def take_assertions(self, name: str) -> list[tuple[str, bytes]]:
        return self._kernel.outputs.assertions.pop(self._nodes[name], [])

    def list_environments(self, name: str) -> list[tuple[list[str], str]]:
        """Returns the variables for the Antithesis SDK and the working directory of each process of a node's program."""
        found: list[tuple[list[str], str]] = []
        for each in list_program(self._nodes[name]):
            with suppress(OSError):
                variables = Path(f"/proc/{each.pid}/environ").read_text(errors="replace").split("\0")
                found.append(
                    (
                        [v for v in variables if v.startswith("ANTITHESIS_")],
                        os.readlink(f"/proc/{each.pid}/cwd"),
                    )
                )
        return found

    def find_stream(self, name: str, pid: int, number: str) -> str:
        """Returns where a descriptor of a process leads, or "". The numbers of pipes differ from run to run, and are left out."""
        for each in self._nodes[name].processes:
            if each.local_id == pid:
                with suppress(OSError):
                    return os.readlink(f"/proc/{each.pid}/fd/{number}").partition("[")[0]
        return ""

    def write_control(self, name: str, pid: int, kind: str, place: str, line: str) -> str:
        """Writes a line to a stream of a process, or to a file. Returns the path at which its readers find it."""
        node = self._nodes[name]
        if kind == "stream":
            process = next(each for each in node.processes if each.local_id == pid)
            fd = linux.copy_descriptor(process.pidfd, int(place))
        elif kind == "assertions":  # the SDK may make its file later
            os.close(linux.open_in_root(node.root, os.path.dirname(place), os.O_PATH))
            path = self.resolve(name, place)
            if os.path.dirname(place) == "/dev" or os.path.dirname(path) == "/dev":
                raise OSError(errno.EINVAL, "it is no file")
            self._kernel.outputs.expect_assertions(node, path, f"{line}\n".encode())
            return path
        else:
            fd = linux.open_in_root(node.root, place, os.O_PATH)
        descriptor = Descriptor(fd, self._scheduler)
        self._kernel.outputs.write_control(node, descriptor, kind, place, f"{line}\n".encode())
        return descriptor.path.partition("[")[0]

    def list_written(self, name: str, with_content: bool) -> list[tuple[str, int, bool, Pieces | None]]:
        """Returns the files that a node has written: the path, the last time, whether it is stderr, and None for data."""
        files = self._kernel.outputs.files.get(self._nodes[name], {}).values()
        return [
            (each.path, each.last_ns, each.is_stderr, each.pieces * with_content if each.is_log else None)
            for each in files
        ]

    # Processes

    def start(
        self, name: str, description: Any, is_program: bool, ends_with_first: bool, pipes: Sequence[int] = ()
    ) -> tuple[int, int]:
        """Returns the number of a new job, and the id of its first process.

        `pipes` are two descriptors of the controller, for the standard input and output.
        """
        node, command = self._nodes[name], msgspec.convert(description, Command)
        job, printed = Job(node, is_program, ends_with_first), self._logs[name] if is_program else Pieces()
        self.jobs.append(job)
        self._printed.append(printed)
        streams = dict.fromkeys(range(1, 3), self._kernel.outputs.open_pipe(node, printed, is_log=is_program))
        for number, pipe in enumerate(pipes):
            assert self._asker is not None
            streams[number] = linux.copy_descriptor(self._asker.process.pidfd, pipe)
        pid, status = self._sandbox.start(node, command, streams)
        if status is None:
            self._kernel.processes.adopt(pid, job, command.user, command.group)
        else:
            job.status = status
        return len(self.jobs) - 1, job.first.local_id if job.first else -1

    def wait(self, number: int) -> Generator[Wait, None, tuple[int, bytes]]:
        """Returns the exit status and the output of a command, when it has ended."""
        job = self.jobs[number]
        assert self._asker is not None
        job.waiters.append(self._asker)
        while job.status is None:
            yield Wait(interrupted=None)
        self._scheduler.notice_events()
        return job.status, b"".join(piece for _, piece in self._printed[number])

    def signal_job(self, number: int, signal_number: int) -> None:
        self._kernel.signals.send(self.jobs[number].processes, signal_number)

    def read_job_state(self, number: int) -> str:
        return _describe_state(self.jobs[number].processes)

    def read_state(self, name: str) -> str:
        return _describe_state(list_program(self._nodes[name]))

    def read_status(self, number: int) -> int | None:
        return self.jobs[number].status

    def read_end_ns(self, name: str) -> int:
        """Returns when a process of a node's program has last ended."""
        return max(job.ended_ns for job in self.jobs if job.node.name == name and job.is_program)

    def take_ends(self, name: str) -> list[tuple[str, int, int, bool, int]]:
        return self._kernel.processes.ends.pop(self._nodes[name], [])

    def has_process(self, name: str, local_id: int) -> bool:
        return local_id in self._nodes[name].threads

    def list_ports(self, name: str) -> list[int]:
        return sorted({port for port, _ in self._list_listeners(self._nodes[name])})

    def _list_listeners(self, node: Node) -> list[tuple[int, str]]:
        """Returns the port of each socket that listens for other nodes, and its name in /proc."""
        return [
            (each.local.port, f"socket:[{each.inode}]")
            for each in self._kernel.sockets.ports.list_all(node)
            if each.state == "listening" and not each.local.is_loopback
        ]

    def find_server(self, name: str, port: int) -> tuple[int, int, list[str]] | None:
        """Returns the oldest process that listens on a port, the one that has opened the port, and the names of the
        former's parent."""
        node = self._nodes[name]
        if (server := (opener := self._kernel.sockets.servers.get((node, port)))) and not server.threads:
            sockets = {each for own, each in self._list_listeners(node) if own == port}
            server = next((each for each in node.processes if sockets & _list_open_files(each)), None)
        if server is None or opener is None:
            return None
        parent_id = int(linux.Status(server.pid)["PPid"])
        names = [name for each in node.processes if each.pid == parent_id for name in _name(each)]
        return server.local_id, opener.local_id, names

    def list_elders(self, name: str, local_id: int) -> list[tuple[tuple[str, str], bool]]:
        """Returns the names of the program's processes that have started before this one, and whether each has a socket."""
        return [
            (_name(each), any(file.startswith("socket:") for file in _list_open_files(each)))
            for each in list_program(self._nodes[name])
            if each.local_id < local_id
        ]

    def list_callers(self, name: str) -> tuple[int, list[tuple[str, int, int]]]:
        """Returns how many connections a node has accepted from others, and the origin and segments of each open one."""
        return self._kernel.sockets.connections.list_callers(self._nodes[name])

    def signal(self, name: str, number: int, signal_name: str, is_stop: bool) -> None:
        """Sends a signal to a node's program. Only its first process and that one's group get the stop signal."""
        node, job = self._nodes[name], self.jobs[number]
        targets = list_program(node)
        if is_stop and job.first in targets:
            assert job.first is not None
            group, servers = find_group(job.first), self._kernel.sockets.servers.values()
            others = [each for each in targets if find_group(each) == group or each in servers]
            targets = [job.first] if job.ends_with_first else others
        self._scheduler.trace.add(self._scheduler.now_ns, name, f"gets SIG{signal_name}")
        self._kernel.signals.send(targets, signal.Signals[f"SIG{signal_name}"])

    def kill_commands(self, name: str) -> None:
        self._kernel.processes.kill(each for each in self._nodes[name].processes if not each.job.is_program)

    # Faults

    def partition(self, links: list[Any], rejects: bool) -> int:
        """Cuts these links, and heals all others. Returns how many packets the previous partition has stopped."""
        own = self._kernel.sockets.links
        stopped, own.stopped = own.stopped, 0
        own.cut, own.rejects = frozenset((a, b) for a, b in links), rejects
        self._kernel.sockets.connections.notice_cut()
        return stopped

    def move(self, name: str, address: str) -> list[str]:
        """Gives a node a new address. Returns the names of all machines, whose files still have the old one."""
        self._nodes[name].address = address
        return [*self._nodes]

    def cut_off_clients(self, names: list[str]) -> None:
        self._kernel.sockets.links.cut_for_clients = frozenset(product((CONTROLLER, CLIENTS), names))
        self._kernel.sockets.connections.notice_cut()

    def impair(self, fault: Any) -> Counter[str]:
        return self._kernel.sockets.links.impair(msgspec.convert(fault, Impair | None))

    def measure_links(self, names: list[str], train: Any) -> list[tuple[Link, Quality]]:
        return [*self._kernel.sockets.links.measure(names, Train(*train)).items()]

    def reset_connections(self, links: list[Any]) -> int:
        return self._kernel.sockets.connections.reset({each for a, b in links for each in ((a, b), (b, a))})

    def set_clock(self, name: str, deviation: Any) -> None:
        node, new = self._nodes[name], msgspec.convert(deviation, Deviation)
        node.clock.deviation = TRUE if new == TRUE else new
        self._scheduler.wake_all(node)  # some threads wait until the wall clock shows a time

    def read_clock(self, name: str) -> Deviation:
        return self._nodes[name].clock.deviation

    def ask_disk(self, name: str, request: dict[str, Any]) -> dict[str, Any]:
        return self._kernel.files.disks[self._nodes[name]].answer(request)

    def wipe(self, name: str) -> None:
        if self._nodes[name] in self._kernel.files.disks:
            self.ask_disk(name, {"do": "put-back", "wiped": True})
        else:
            for entry in os.scandir(self._sandbox.find_data(name)):
                shutil.rmtree(entry) if entry.is_dir(follow_symlinks=False) else os.unlink(entry)

    def ask_failpoints(self, name: str, request: dict[str, Any]) -> dict[str, Any]:
        node, watched = self._nodes[name], self._kernel.failpoints
        if request["do"] == "attach":
            if node in watched:
                watched[node].answer({"do": "leave"})
            watched[node] = Failpoints(self._scheduler, node, request["directory"])
        if node not in watched:
            return {"seen": {}}
        return (watched.pop(node) if request["do"] == "leave" else watched[node]).answer(request)


def _name(process: Process) -> tuple[str, str]:
    """Returns the names of a process and of its program, which differ for a script."""
    return linux.Status(process.pid)["Name"], os.path.basename(os.path.realpath(f"/proc/{process.pid}/exe"))


def _list_open_files(process: Process) -> set[str]:
    with suppress(PermissionError):
        return {os.readlink(each) for each in Path(f"/proc/{process.pid}/fd").iterdir()}
    return set()


def _describe_state(processes: Sequence[Process]) -> str:
    return "dead" if not processes else "paused" if all(each.is_stopped for each in processes) else "running"


def _make_folders(node: Node, path: str) -> int:
    """Opens a folder of a node. Makes it first if it is missing."""
    with suppress(FileNotFoundError):
        return linux.open_in_root(node.root, path, os.O_PATH | os.O_DIRECTORY)
    parent = _make_folders(node, os.path.dirname(path))
    try:
        os.mkdir(os.path.basename(path), dir_fd=parent)
    finally:
        os.close(parent)
    return linux.open_in_root(node.root, path, os.O_PATH | os.O_DIRECTORY)


def _hash_blocks(path: Path) -> str:
    """Leaves out holes and blocks of zeros, because kernels differ in which is which."""
    found = xxh3_64(b"%d" % path.stat().st_size)
    with path.open("rb") as file:
        for at, block in list_blocks(file.fileno()):
            found.update(b"%d%b" % (at, block) if block != bytes(len(block)) else b"")
    return found.hexdigest()


def _hash(file: Any) -> str:
    found = xxh3_64()
    while content := file.read(1 << 20):
        found.update(content)
    return found.hexdigest()
