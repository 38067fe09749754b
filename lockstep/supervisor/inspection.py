"""Stops the run at one moment, copies what the caller wants of a node, and lets a debugger in. The run does not notice."""

import os
import shutil
import socket
import sys
from contextlib import chdir, suppress
from pathlib import Path

import msgspec

from sunder.lockstep import protocol
from sunder.lockstep.protocol import BEGIN_NS, NAME_BYTES_MAX, Inspection, Program, Stop
from sunder.lockstep.supervisor import clock, cores, linux
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.processes import list_program
from sunder.lockstep.supervisor.sandbox import Sandbox
from sunder.lockstep.supervisor.scheduler import Node, Process, Thread
from sunder.lockstep.supervisor.stub import Stub
from sunder.lockstep.supervisor.tracee import NUMBER, RDX, RSI, Tracee
from sunder.machine.syscalls import Call


class Inspector:
    """Carries out an `Inspection`. `folder` is that of the run."""

    def __init__(self, kernel: Kernel, sandbox: Sandbox, wanted: Inspection, folder: Path) -> None:
        self._kernel, self._sandbox, self._wanted, self._folder = kernel, sandbox, wanted, folder
        self._stub: Stub | None = None
        self._has_stopped, self._zero_ns = False, 0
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
        node = self._kernel.scheduler.nodes.get(self._wanted.node)
        writer = next(filter(self._is_writer, node.threads.values() if node else ()), None)
        if writer or not self._wanted.output:
            self._stop(writer)
        else:
            self._kernel.tracer.intercept = self._await_writer
            self._kernel.scheduler.call_at(self._kernel.scheduler.now_ns + 1, lambda: self._stop(None))

    def _await_writer(self, thread: Tracee, how: int, signal_number: int, pid: int) -> int:
        assert isinstance(thread, Thread), thread
        status = thread.run(how, signal_number, pid)
        if self._is_writer(thread):
            self._stop(thread)
        return status

    def _is_writer(self, thread: Thread) -> bool:
        output = self._wanted.output
        if output and thread.node.name == self._wanted.node and thread.is_before_call:
            with suppress(OSError, OverflowError):
                first = _read_first_buffer(thread, len(output))
                return bool(first) and output.startswith(first)
        return False

    def _stop(self, writer: Thread | None) -> None:
        if self._has_stopped:
            return
        self._has_stopped, self._kernel.tracer.intercept, wanted = True, None, self._wanted
        node = self._kernel.scheduler.nodes.get(wanted.node)
        processes = self._rank(node, writer) if node else []
        problem = ""
        try:
            if node and wanted.files:
                self._sandbox.copy_changes(self._kernel.outputs.machines[node], Path(wanted.files))
            for each in processes if wanted.cores else ():
                cores.dump(each, Path(wanted.cores, str(each.local_id)))
            for each in processes:
                shutil.copy(f"/proc/{each.pid}/exe", self._folder / f"program-{each.local_id}")
        except OSError as error:
            problem = error.strerror or str(error)
        link, pid = self._ask(
            Stop(
                [*map(self._describe, processes)], writer is not None, (clock.ADDRESS, self._zero_ns), problem
            )
        )
        if link:
            process = next(each for each in processes if each.local_id == pid)
            thread = writer if writer in process.threads else process.threads[0]
            self._stub = Stub(self._kernel, link, thread, self._zero_ns, self._commands)
            self._stub.attach()

    def _rank(self, node: Node, writer: Thread | None) -> list[Process]:
        """Returns the node's processes, the most likely to be its server first. A script that has started it is older."""
        servers, processes = [*self._kernel.sockets.servers.values()], list_program(node)
        listening = [each for each in processes if each in servers]
        return [*dict.fromkeys([*([writer.process] if writer else []), *listening, *reversed(processes)])]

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


def _read_first_buffer(thread: Thread, size_max: int) -> bytes:
    """Returns the beginning of what a thread's system call is about to write or send."""
    number, address, size = (thread.registers[each] for each in (NUMBER, RSI, RDX))
    if number == Call.sendmsg:
        [address] = thread.memory.unpack("16xQ", address)
    if number in (Call.sendmsg, Call.writev):
        address, size = thread.memory.unpack("QQ", address)
    elif number not in (Call.write, Call.sendto):
        return b""
    return thread.memory.read(address, min(size, size_max))
