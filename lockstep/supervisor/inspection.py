"""Stops the run at one moment, copies what the caller wants of a node, and lets a debugger in. The run does not notice."""

import os
import shutil
import signal
import socket
import stat
import sys
from contextlib import chdir, suppress
from pathlib import Path

import msgspec

from sunder.history.capture import Awaited, Event, hash_recent
from sunder.lockstep import protocol
from sunder.lockstep.protocol import BEGIN_NS, NAME_BYTES_MAX, Inspection, Program, Stop, ThreadIds, Watchlist
from sunder.lockstep.supervisor import clock, cores, linux
from sunder.lockstep.supervisor.coverage import Coverage
from sunder.lockstep.supervisor.deaths import FATAL
from sunder.lockstep.supervisor.descriptors import read_parts
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.processes import list_program
from sunder.lockstep.supervisor.sandbox import Sandbox
from sunder.lockstep.supervisor.scheduler import Node, Process, Thread
from sunder.lockstep.supervisor.stub import Stub
from sunder.lockstep.supervisor.tcp import TcpSocket
from sunder.lockstep.supervisor.tracee import FS_BASE, NUMBER, RDI, RDX, RIP, RSI, Tracee
from sunder.machine.failpoints.functions import list_sections
from sunder.machine.syscalls import Call


class Inspector:
    """Carries out an `Inspection`. `folder` is that of the run."""

    def __init__(self, kernel: Kernel, sandbox: Sandbox, wanted: Inspection, folder: Path) -> None:
        self._kernel, self._sandbox, self._wanted, self._folder = kernel, sandbox, wanted, folder
        self._stub: Stub | None = None
        self._has_stopped, self._zero_ns = False, 0
        self._current: Thread | None = None
        self._written = 0
        """How many bytes of the awaited event have been written."""
        self._entered: dict[Process, list[str]] = {}
        self._commands: dict[Process, str] = {}

    def start(self, epoch_ns: int) -> None:
        self._zero_ns = BEGIN_NS + self._wanted.zero_ns - epoch_ns
        if self._wanted.at_ns is not None:
            self._kernel.scheduler.call_at(self._zero_ns + self._wanted.at_ns, self._arrive)
        self._kernel.processes.on_program.append(self._notice_program)

    def notice_hang(self) -> None:
        if self._stub:
            self._stub.notice_hang()
        self._stop(None)

    def close(self) -> None:
        if self._stub:
            self._stub.close()

    def _notice_program(self, process: Process) -> None:
        if process.node.name != self._wanted.node or process.is_fork:
            return
        # Later, it may overwrite its arguments.
        self._commands[process] = linux.read_proc(process.pid, "cmdline")
        if (name := self._wanted.program) is not None and name[:NAME_BYTES_MAX] in ("", process.name):
            self._kernel.scheduler.call_at(self._kernel.scheduler.now_ns, lambda: self._stop(None))

    def _arrive(self) -> None:
        scheduler = self._kernel.scheduler
        if self._wanted.event:
            scheduler.watch_thread, scheduler.capture.watch = self._notice_thread, self._notice_event
            scheduler.call_at(scheduler.now_ns + 1, lambda: self._stop(None))
            if self._wanted.lists_functions and (node := scheduler.nodes.get(self._wanted.node)):
                self._watch_functions(node)
        else:
            self._stop(None)

    def _watch_functions(self, node: Node) -> None:
        """In Go, a library often sends an answer after the code that has made it has returned."""
        if node in self._kernel.failpoints or any(each.watched for each in node.processes):
            return  # their breakpoints are in the same places
        coverage, earlier = Coverage(Watchlist((node.name,))), self._kernel.tracer.notice_invalid

        def notice(thread: Tracee) -> bool:
            assert isinstance(thread, Thread), thread
            if thread.node is not node:
                return earlier(thread)
            if is_watched := coverage.notice_invalid(thread):
                name = thread.process.watched[thread.registers[RIP]].name.partition("/")[2]
                self._entered.setdefault(thread.process, []).append(name)
            return is_watched

        self._kernel.tracer.notice_invalid = notice
        for each in list_program(node):
            if not each.is_fork and ".go.buildinfo" in list_sections(f"/proc/{each.pid}/exe"):
                coverage.notice_program(each)

    def _notice_event(self, event: Event) -> None:
        """The model of a system call adds most events. So the thread that has last gone on is still in that call."""
        assert self._wanted.event
        if self._wanted.event.notice(event, self._zero_ns):
            thread = self._current
            is_cause = thread and thread.node.name == event.node and not (thread.is_dead or _is_late(event))
            self._stop(thread if is_cause else None)

    def _notice_thread(self, thread: Thread) -> None:
        """The capture gets some events only when their thread has gone on. So this foresees them."""
        self._current, awaited = thread, self._wanted.event
        assert awaited
        if thread.node.name == awaited.event.node and _is_late(awaited.event) and not awaited.earlier:
            is_exit, is_cause = awaited.event.kind == "exit", False
            with suppress(OSError, OverflowError):
                is_cause = self._will_exit(thread) if is_exit else self._will_write(thread, awaited)
            if is_cause:
                self._stop(thread)

    def _will_write(self, thread: Thread, awaited: Awaited) -> bool:
        """Whether a thread is about to write the awaited byte of an event to its connection, or to a pipe."""
        event, rest = awaited.event, awaited.event.content[self._written :]
        content = _read_output(thread, len(rest)) if thread.is_before_call else b""
        if not (content and rest.startswith(content)):
            return False
        descriptor = self._kernel.descriptors.find(thread, thread.registers[RDI] & 0x7FFFFFFF)
        end = descriptor.file.end if isinstance(descriptor.file, TcpSocket) else None
        if descriptor.kind == stat.S_IFIFO if event.kind == "log" else end and end.route == event.route:
            self._written += len(content)
        return self._written > awaited.offset

    def _will_exit(self, thread: Thread) -> bool:
        """If a script has started the server, the failure of the server counts, and not the end of the script."""
        process, registers = thread.process, thread.registers
        if thread.is_before_call and registers[NUMBER] == Call.exit_group:
            fails = bool(registers[RDI] & 0xFF)
        elif thread.signal in (*FATAL, signal.SIGPIPE):
            status = linux.Status(thread.tid)
            if (int(status["SigCgt"], 16) | int(status["SigIgn"], 16)) >> thread.signal - 1 & 1:
                return False
            fails = True
        else:
            return False
        is_server = fails and process is next(iter(self._rank(thread.node, None)), None)
        return process.job.is_program and (is_server or process is process.job.first)

    def _stop(self, cause: Thread | None) -> None:
        if self._has_stopped:
            return
        self._has_stopped, wanted = True, self._wanted
        self._kernel.scheduler.watch_thread = self._kernel.scheduler.capture.watch = None
        node = self._kernel.scheduler.nodes.get(wanted.node)
        processes = self._rank(node, cause) if node else []
        problem = ""
        try:
            if node and wanted.files:
                self._sandbox.copy_changes(self._kernel.outputs.machines[node], Path(wanted.files))
            for each in processes if wanted.cores else ():
                cores.dump(each, Path(wanted.cores, str(each.local_id)), cause)
            for each in processes:
                shutil.copy(f"/proc/{each.pid}/exe", self._folder / f"program-{each.local_id}")
        except OSError as error:
            problem = error.strerror or str(error)
        ids = cause and ThreadIds(cause.local_id, cause.registers[FS_BASE])
        functions = self._entered.get(cause.process, []) if cause else []
        recent = hash_recent(
            self._kernel.scheduler.capture.events, wanted.node, wanted.at_ns or 0, self._zero_ns
        )
        link, pid = self._ask(
            Stop(
                [*map(self._describe, processes)],
                ids,
                functions,
                recent,
                (clock.ADDRESS, self._zero_ns),
                problem,
            )
        )
        if link:
            process = next(each for each in processes if each.local_id == pid)
            thread = cause if cause in process.threads else process.threads[0]
            self._stub = Stub(self._kernel, link, thread, self._zero_ns, self._commands)
            self._stub.attach()

    def _rank(self, node: Node, cause: Thread | None) -> list[Process]:
        """Returns the node's processes, the most likely to be its server first. A script that has started it is older."""
        servers, processes = [*self._kernel.sockets.servers.values()], list_program(node)
        listening = [each for each in processes if each in servers]
        return [*dict.fromkeys([*([cause.process] if cause else []), *listening, *reversed(processes)])]

    def _describe(self, process: Process) -> Program:
        libraries = {
            os.path.basename(each.path) for each in cores.list_regions(process) if "x" in each.rights
        }
        copy = self._folder / f"program-{process.local_id}"
        return Program(process.local_id, process.name, str(copy), sorted(libraries - {""}))

    def _ask(self, stop: Stop) -> tuple[socket.socket | None, int]:
        """Returns the connection of the debugger, if there is one, and the process that it wants."""
        with chdir(self._folder), socket.socket(socket.AF_UNIX) as listener:  # a socket's path must be short
            listener.bind(protocol.DEBUGGER)
            listener.listen()
            sys.stdout.buffer.write(protocol.STOPPED + msgspec.json.encode(stop) + b"\n")
            sys.stdout.flush()
            if not (pid := sys.stdin.buffer.readline().strip()):
                return None, 0
            with listener.accept()[0] as caller:
                link = socket.socket(fileno=socket.recv_fds(caller, 1, 1)[1][0])
        link.setblocking(True)
        return link, int(pid)


def _is_late(event: Event) -> bool:
    """Whether the capture may get such an event only after the turn of its thread. A log without a file is a pipe."""
    return event.kind in ("tcp", "FIN", "RST", "exit") or (event.kind == "log" and not event.target)


def _read_output(thread: Thread, size_max: int) -> bytes:
    """Returns the beginning of what a thread's system call is about to write or send."""
    number, address, size = (thread.registers[each] for each in (NUMBER, RSI, RDX))
    if number == Call.sendmsg:
        address, size = thread.memory.unpack("16xQQ", address)
    if number in (Call.sendmsg, Call.writev):
        parts = read_parts(thread, address, size)
    else:
        parts = [(address, size)] if number in (Call.write, Call.sendto) else []
    content = b""
    for address, size in parts:
        content += thread.memory.read(address, max(0, min(size, size_max - len(content))))
    return content
