"""Puts the parts of the simulated kernel together."""

from typing import Literal

from sunder.lockstep.supervisor.aio import AsyncIo
from sunder.lockstep.supervisor.commands import Commands
from sunder.lockstep.supervisor.contents import RegularFiles
from sunder.lockstep.supervisor.deaths import Deaths
from sunder.lockstep.supervisor.descriptors import Descriptors
from sunder.lockstep.supervisor.failpoints import Failpoints
from sunder.lockstep.supervisor.fifos import Fifos
from sunder.lockstep.supervisor.files import Files
from sunder.lockstep.supervisor.futexes import Futexes
from sunder.lockstep.supervisor.gaps import Gaps
from sunder.lockstep.supervisor.metadata import Metadata
from sunder.lockstep.supervisor.output import Outputs
from sunder.lockstep.supervisor.polling import Polling
from sunder.lockstep.supervisor.processes import Processes
from sunder.lockstep.supervisor.procfs import ProcFiles
from sunder.lockstep.supervisor.scheduler import Node, Process, Scheduler, Thread
from sunder.lockstep.supervisor.signals import Signals
from sunder.lockstep.supervisor.sockets import Sockets
from sunder.lockstep.supervisor.system import System
from sunder.lockstep.supervisor.time import Time
from sunder.lockstep.supervisor.timers import Timers
from sunder.lockstep.supervisor.tracee import RDI, Tracer
from sunder.lockstep.supervisor.waits import Waits

LOG_LINES_MAX = 500


class Kernel:
    def __init__(self, scheduler: Scheduler, began_ns: int) -> None:
        """`began_ns` is as for `Metadata`."""
        self.scheduler = scheduler
        self.tracer = Tracer()
        self.gaps = Gaps(scheduler)
        self.time = Time(scheduler)
        self.system = System(scheduler)
        self.futexes = Futexes(scheduler, self.time)
        self.metadata = Metadata(scheduler, began_ns)
        self.outputs = Outputs(scheduler)
        regular = RegularFiles(scheduler, self.metadata, self.outputs)
        self.descriptors = Descriptors(scheduler, regular)
        self.sockets = Sockets(scheduler, self.descriptors, self.gaps)
        self.proc = ProcFiles(scheduler, self.sockets.ports, self.metadata)
        self.files = Files(self.descriptors, regular, self.metadata, self.proc, Fifos(scheduler), self.gaps)
        self.processes = Processes(scheduler, self.futexes, self.files, self.descriptors, self.tracer)
        self.deaths = Deaths(scheduler, self.processes)
        self.polling = Polling(scheduler, self.descriptors)
        self.signals = Signals(scheduler, self.processes, self.descriptors)
        self.timers = Timers(scheduler, self.time, self.signals, self.descriptors)
        self.waits = Waits(self.signals, self.descriptors)
        self.aio = AsyncIo(scheduler, self.descriptors, regular)
        self.commands = Commands(self.descriptors, self.waits, self.metadata, self.gaps)
        self.processes.on_program += [self.timers.notice_program, self.aio.forget, self.gaps.notice_program]
        self.processes.on_end += [self.timers.notice_end, self.aio.forget, self.gaps.notice_end]
        self.failpoints: dict[Node, Failpoints] = {}
        """The nodes in which a fault waits for a failpoint."""
        self.sockets.links.on_message = self._tell_failpoints_of_message
        self.processes.on_program.append(self._tell_failpoints_of_program)
        self.processes.on_end.append(self._tell_failpoints_of_end)
        self.processes.on_program.append(lambda process: self._note(process, "start"))
        self.processes.on_end.append(lambda process: self._note(process, "exit"))

    def is_logging(self, thread: Thread) -> bool:
        """Whether the thread writes to a log. A loop that does nothing else must take time, so it soon stops counting."""
        try:
            descriptor = self.descriptors.find(thread, thread.registers[RDI] & 0x7FFFFFFF)
        except OSError:
            return False
        thread.log_lines = thread.log_lines + 1 if self.outputs.is_log(thread.node, descriptor) else 0
        if thread.log_lines:
            self.outputs.notice_log_write(thread)
        return 0 < thread.log_lines <= LOG_LINES_MAX

    def _note(self, process: Process, kind: Literal["start", "exit"]) -> None:
        if process.job.is_program and process is process.job.first:
            text = f"the process {process.name} {kind}s"
            self.scheduler.capture.note(self.scheduler.now_ns, process.node.name, text, kind)

    def _tell_failpoints_of_program(self, process: Process) -> None:
        if failpoints := self.failpoints.get(process.node):
            failpoints.notice_program(process)

    def _tell_failpoints_of_message(self, source: Node, target: Node, silence_ns: int) -> None:
        if failpoints := self.failpoints.get(source):
            failpoints.notice_message(target, silence_ns)

    def _tell_failpoints_of_end(self, process: Process) -> None:
        if failpoints := self.failpoints.get(process.node):
            failpoints.notice_end(process)
