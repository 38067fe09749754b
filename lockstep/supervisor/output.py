"""Collects what nodes print, and what they write to log files, with the exact time of each line."""

import os
import re
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cache, partial
from typing import Literal
from weakref import WeakKeyDictionary

from sunder.history.capture import WRITE_BYTES_MAX, Event
from sunder.lockstep.protocol import Machine
from sunder.lockstep.requests import Pieces
from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.descriptors import Descriptor
from sunder.lockstep.supervisor.scheduler import Job, Node, Process, Scheduler, Thread
from sunder.machine.logs import BYTES_MAX, HEAD_BYTES, is_log

Naming = Literal["rename", "exchange", "link"]

ONE_OFF_NS = 100_000_000
"""A process writes a file such as a cache or a PID file within this time, and then leaves it alone."""
AFTER_ERROR_NS = 1_000_000_000
"""For this long after a file error, the supervisor notes which thread writes to a log."""
MAPPED = re.compile(r"(?m) rw-s [^/\n]+(?!.*/hsperfdata_)(/.+)(?<! \(deleted\))$")
"""Matches a file that a process can write through memory, except for the counters of a JVM."""


@dataclass(eq=False)
class WrittenFile:
    path: str
    is_log: bool
    is_stderr: bool = False
    has_assertions: bool = False
    pieces: Pieces = field(default_factory=Pieces)
    """All of a log. Of any other file, only the beginning."""
    size: int = 0
    last_ns: int = 0
    place: str = ""
    """Its path after all renames."""
    is_ongoing: bool = False
    """Whether some job has written to it for longer than ONE_OFF_NS. A job that has just started may not have yet."""


class Outputs:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.machines: dict[Node, Machine] = {}
        self.files: dict[Node, dict[tuple[int, int], WrittenFile]] = {}
        self._first_writes_ns: dict[tuple[Job, str], int] = {}
        """When each job first wrote to each path."""
        self._opened = WeakKeyDictionary[Process, set[str]]()
        self._log_pipes: set[tuple[int, int]] = set()
        self._for_assertions: set[tuple[Node, str]] = set()
        self.assertions: dict[Node, list[tuple[str, bytes]]] = {}
        """The writes of the Antithesis SDK that the controller has not taken yet, each with its file."""

    def open_pipe(self, node: Node, pieces: Pieces, *, is_log: bool) -> int:
        """Returns a file descriptor whose bytes are added to `pieces`. What the first node prints is passed on."""
        scheduler, (reader, writer) = self._scheduler, os.pipe()

        def keep(content: bytes) -> None:
            scheduler.trace.add_bytes(scheduler.now_ns, node.name, "prints", content)
            pieces.append((scheduler.now_ns, content))
            if is_log:
                scheduler.capture.add(Event(scheduler.now_ns, "log", node.name, "", content))

        status = os.fstat(reader)
        self._log_pipes.add((status.st_dev, status.st_ino))
        os.set_blocking(reader, False)
        scheduler.watch(
            reader, lambda _: self._drain(reader, _pass_on if node is scheduler.first_node else keep)
        )
        return writer

    def is_log(self, node: Node, descriptor: Descriptor) -> bool:
        """Whether a descriptor is a log file, or a pipe that only the supervisor reads."""
        file = self.files.get(node, {}).get(descriptor.key)
        return file.is_log if file else descriptor.key in self._log_pipes

    def may_be_log(self, node: Node, descriptor: Descriptor) -> bool:
        """Whether a file has a log or assertions, or is still too new to tell."""
        file = self._find(node, descriptor)
        return file.is_log or file.has_assertions or not file.size

    def notice_write(self, thread: Thread, descriptor: Descriptor, content: bytes, offset: int) -> None:
        is_stderr = thread.process.descriptors.get(2) is descriptor and thread.process.job.is_program
        self._keep(thread.node, descriptor, content, offset, is_stderr=is_stderr)
        self._notice_use(thread, self._find(thread.node, descriptor))

    def notice_log_write(self, thread: Thread) -> None:
        node, now_ns = thread.node, self._scheduler.now_ns
        if node.file_error and now_ns <= node.file_error[1] + AFTER_ERROR_NS:
            is_own = thread is node.file_error[0]
            node.writes_after_errors[now_ns] = is_own or node.writes_after_errors.get(now_ns, False)

    def notice_open(self, thread: Thread, path: str, will_succeed: Callable[[], bool]) -> None:
        """Captures the first time that a program opens a file of its data directory."""
        process, machine = thread.process, self.machines.get(thread.node)
        if machine and machine.data and path.startswith(f"{machine.data}/") and process.job.is_program:
            opened = self._opened.setdefault(process, set())
            if path not in opened and will_succeed():
                opened.add(path)
                self._scheduler.capture.add(
                    Event(self._scheduler.now_ns, "open", thread.node.name, name_path(path))
                )

    def capture_destruction(
        self, thread: Thread, kind: Literal["truncate", "unlink"], fd: int, kept_bytes: int = 0
    ) -> Event | None:
        """Captures a call that is about to cut or remove a file or a folder. `fd` is the supervisor's own descriptor."""
        size = os.fstat(fd).st_size - kept_bytes
        if thread.node.is_controller or (kind == "truncate" and (size <= 0 or kept_bytes < 0)):
            return None
        own = (
            kind if thread.process.job.is_program else "loss"
        )  # a command of a fault is no part of the database
        event = Event(
            self._scheduler.now_ns, own, thread.node.name, name_open(fd), offset=kept_bytes, size=size
        )
        return self._scheduler.capture.add(event)

    def capture_naming(self, thread: Thread, kind: Naming, fd: int, path: str) -> Event | None:
        """Captures a call that is about to give a file or a folder a new name. `path` has no symbolic links."""
        if thread.node.is_controller:
            return None
        old, size = name_open(fd).encode(), os.fstat(fd).st_size
        return self._scheduler.capture.add(
            Event(self._scheduler.now_ns, kind, thread.node.name, name_path(path), old, size=size)
        )

    def notice_rename(self, thread: Thread, fd: int) -> None:
        """`fd` is the supervisor's own descriptor of the file."""
        status = os.fstat(fd)
        if file := self.files.get(thread.node, {}).get((status.st_dev, status.st_ino)):
            file.place = linux.read_path(f"/proc/self/fd/{fd}")
            self._notice_use(thread, file)

    def _notice_use(self, thread: Thread, file: WrittenFile) -> None:
        now_ns = self._scheduler.now_ns
        first_ns = self._first_writes_ns.setdefault((thread.process.job, file.place), now_ns)
        file.is_ongoing |= now_ns - first_ns > ONE_OFF_NS

    def list_stores(self, node: Node, since_ns: int, spared: tuple[str, ...]) -> list[str]:
        """Implements the request of this name."""
        list_keys = cache(partial(_list_keys, node))
        recent = [
            file
            for key, file in self.files.get(node, {}).items()
            if file.last_ns > since_ns and not (file.is_log or file.place.startswith(spared))
            if key in list_keys(os.path.dirname(file.place))
        ]
        # A store may write each value to a new file, so a stream of files counts too.
        first_ns = min((each.last_ns for each in recent), default=0)
        written = {each.place for each in recent if each.is_ongoing or each.last_ns > first_ns + ONE_OFF_NS}
        mapped = {
            path for each in node.processes for path in MAPPED.findall(linux.read_proc(each.pid, "maps"))
        }
        return sorted(
            written
            | {each for each in mapped if not (each.startswith(spared) or self._is_named_log(node, each))}
        )

    def write_control(
        self, node: Node, descriptor: Descriptor, kind: str, place: str, content: bytes
    ) -> None:
        """Passes a control on like a write of the node. Files stay as they are, because their readers see only writes."""
        if descriptor.kind != stat.S_IFREG:
            os.write(descriptor.fd, content)
            return
        file = self._find(node, descriptor)
        file.is_log |= kind == "log"  # its name may be a link
        self._keep(node, descriptor, content, 0, is_stderr=place == "2")

    def expect_assertions(self, node: Node, path: str, control: bytes) -> None:
        """Takes all further writes to a path as assertions, beginning with the control."""
        self._for_assertions.add((node, path))
        self.assertions.setdefault(node, []).append((path, control))

    def _find(self, node: Node, descriptor: Descriptor) -> WrittenFile:
        files = self.files.setdefault(node, {})
        if (file := files.get(descriptor.key)) is None:
            path = descriptor.path
            file = files[descriptor.key] = WrittenFile(path, self._is_named_log(node, path), place=path)
        return file

    def _is_named_log(self, node: Node, path: str) -> bool:
        return any(fnmatchcase(path, each) for each in self.machines[node].logs)

    def _keep(
        self, node: Node, descriptor: Descriptor, content: bytes, offset: int, *, is_stderr: bool
    ) -> None:
        file = self._find(node, descriptor)
        if is_stderr:
            file.is_log = file.is_stderr = True
        if not (file.size or file.is_log):
            folders = self.machines[node].assertion_folders
            file.has_assertions |= content.startswith(b'{"antithesis_') or file.path.startswith(folders)
        if file.has_assertions or (node, file.path) in self._for_assertions:
            self.assertions.setdefault(node, []).append((file.path, content))
            return
        if file.size < (BYTES_MAX if file.is_log else HEAD_BYTES):
            file.pieces.append((self._scheduler.now_ns, content))
            if not file.is_log:
                head = b"".join(piece[:HEAD_BYTES] for _, piece in file.pieces)
                file.is_log = is_log(file.path, head.decode(errors="replace"))
        kind, kept = ("log", content) if file.is_log else ("write", content[:WRITE_BYTES_MAX])
        path, now_ns = name_open(descriptor.fd), self._scheduler.now_ns
        self._scheduler.capture.add(
            Event(now_ns, kind, node.name, path, kept, offset=offset, size=len(content))
        )
        file.size, file.last_ns = file.size + len(content), now_ns
        if file.size >= HEAD_BYTES and not file.is_log:
            file.pieces.clear()

    def _drain(self, reader: int, keep: Callable[[bytes], None]) -> None:
        try:
            while content := os.read(reader, 1 << 16):
                keep(content)
        except BlockingIOError:
            return
        self._scheduler.unwatch(reader)
        os.close(reader)


def name_open(fd: int) -> str:
    """Returns the current path of a file that the supervisor has open, as valid Unicode."""
    return name_path(linux.read_path(f"/proc/self/fd/{fd}"))


def name_path(path: str) -> str:
    return path.encode(errors="replace").decode()


def _list_keys(node: Node, folder: str) -> set[tuple[int, int]]:
    """Returns the device and the inode of each file in a folder."""
    with suppress(OSError), linux.closing(linux.open_in_root(node.root, folder, os.O_DIRECTORY)) as fd:
        found = (os.lstat(name, dir_fd=fd) for name in os.listdir(fd))
        return {(each.st_dev, each.st_ino) for each in found}
    return set()


def _pass_on(content: bytes) -> None:
    sys.stderr.buffer.write(content)
    sys.stderr.flush()
