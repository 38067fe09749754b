"""Holds a thread at a function, a file operation or a log line.

The requests, and the names of the failpoints, are the same as on real nodes (machine/failpoints). Lockstep also sees
messages and unsynced data, so it has three more. And it can let a file operation fail.
"""

import errno
import os
from collections.abc import Callable, Generator
from functools import partial

from sunder.history.capture import Event
from sunder.lockstep.supervisor.coverage import keep_watching
from sunder.lockstep.supervisor.disk import Disk
from sunder.lockstep.supervisor.linux import AT_FDCWD
from sunder.lockstep.supervisor.processes import list_program
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Node,
    Outcome,
    Process,
    Scheduler,
    Thread,
    Wait,
)
from sunder.lockstep.supervisor.tracee import ARGUMENTS, NUMBER, RIP
from sunder.machine.demangling import demangle
from sunder.machine.disk.requests import DiskRequest
from sunder.machine.failpoints import functions
from sunder.machine.failpoints.calls import (
    AFTER,
    BEFORE,
    ON_DESCRIPTOR,
    ON_PATH,
    match_any,
    name_call,
    name_file,
)
from sunder.machine.failpoints.requests import FailpointAnswer, FailpointRequest
from sunder.machine.syscalls import Call
from sunder.nemeses.failpoint import (
    SEND_AFTER_SILENCE,
    SEND_UNSYNCED,
    WRITE_ACROSS_SECTORS,
    find_error,
    kind_of,
)

CALLS = {*ON_DESCRIPTOR, *ON_PATH}
READS = {Call.read, Call.pread64, Call.readv, Call.preadv, Call.preadv2}

SILENCE_NS = 250_000_000
"""A link without a message for this long is silent, as that between two followers is until an election."""


class Failpoints:
    """The failpoints of one node, from the request `attach` until `leave`."""

    def __init__(self, scheduler: Scheduler, node: Node, attach: FailpointRequest, disk: Disk | None) -> None:
        self._scheduler, self._node, self._directory = scheduler, node, attach.directory
        self._peers, self._disk = attach.peers, disk
        self._programs: dict[Process, functions.Process] = {}
        self._is_watched: Callable[[str], object] = frozenset[str]().__contains__
        self._addresses = set[int]()
        """Where any of the programs has got a breakpoint. A forked child inherits those of its parent."""
        self._watches_functions = self._is_armed = self._freezes = self._has_left = False
        self._seen: dict[str, str] = {}
        self._reached = ""
        self._reached_ns = self._hold_ns = self._held_ns = 0
        self._frozen: list[Process] = []
        self._fails_after: int | None = None
        self._changes_before: int | None = None
        self._changes = 0
        for process in list_program(node):
            self.notice_program(process)

    def answer(self, request: FailpointRequest) -> FailpointAnswer:
        if request.do == "learn":
            self._watch(["*"])
        elif request.do == "arm":
            self._is_armed, self._hold_ns, self._freezes = True, request.hold_ns, request.freeze
            self._fails_after, self._changes_before = request.fails_after, request.changes_before
            self._watch(request.failpoints)
        elif request.do == "leave":
            self._leave()
        seen, self._seen = self._seen, {}
        return FailpointAnswer(
            seen=seen,
            reached=self._reached,
            traced=bool(self._programs),
            held_ns=self._held_ns,
            ago_ns=self._scheduler.now_ns - self._reached_ns,
        )

    def notice_program(self, process: Process) -> None:
        self.notice_end(process)
        if process in list_program(self._node) and not self._has_left:
            self._programs[process] = functions.Process(process.pid, demangle)
            self._set_breakpoints(process)

    def notice_end(self, process: Process) -> None:
        if program := self._programs.pop(process, None):
            program.code.close()

    def notice_trap(self, thread: Thread) -> bool:
        """Handles SIGTRAP. Returns whether one of these breakpoints has caused it."""
        program, address = self._programs.get(thread.process), thread.registers[RIP] - 1
        if program is None or (function := program.code.functions.get(address)) is None:
            return False
        program.code.remove_breakpoints([address])
        thread.registers[RIP] = address
        thread.save_registers()
        if self._reach(function.name, function.publisher):
            thread.call = self._hold()
        return True

    def watches_call(self, thread: Thread) -> bool:
        program = self._programs.get(thread.process)
        is_read = self._fails_after is not None and thread.registers[NUMBER] in READS
        return (
            program is not None and program.has_failpoints and (is_read or thread.registers[NUMBER] in CALLS)
        )

    def watch_call(self, thread: Thread, start: Callable[[], Outcome]) -> Blocking:
        """Makes a system call, and passes the failpoints before and after it."""
        arguments = [thread.registers[each] for each in ARGUMENTS]
        read = self._programs[thread.process].code.read
        before = after = ""
        if self._fails_after is not None:
            if error := self._fail(self._name_operation(thread, arguments)):
                self._node.file_error = thread, self._scheduler.now_ns
                return -error
        elif self._changes_before is not None:
            after = self._count_change(thread, arguments)
        else:
            before, after = name_call(thread.tid, thread.registers[NUMBER], arguments, read, self._directory)
        if self._reach(before):
            yield from self._hold()
        outcome = start()
        result = outcome if outcome is None or isinstance(outcome, int) else (yield from outcome)
        if self._reach(after) or self._reaches_long_write(after):
            result = thread.execute() if result is None else result
            yield from self._hold()
        return result

    def _name_operation(self, thread: Thread, arguments: list[int]) -> str:
        """Returns the failpoint before a call that can fail. It is "" for all files outside the data directory."""
        number, name = thread.registers[NUMBER], ""
        try:
            if number in ON_PATH:
                verb, position = ON_PATH[number]
                verb = "open" if number == Call.openat and not arguments[2] & os.O_CREAT else verb
                folder, name = arguments[0] & 0xFFFFFFFF, thread.memory.read_text(arguments[position])
                link = f"fd/{folder}" if position and folder != AT_FDCWD & 0xFFFFFFFF else "cwd"
            else:
                verb, link = ON_DESCRIPTOR.get(number, "read"), f"fd/{arguments[0]}"
            path = os.path.normpath(os.path.join(os.readlink(f"/proc/{thread.tid}/{link}"), name))
        except OSError:
            return ""
        is_data = f"{path}/".startswith(f"{self._directory}/")
        return f"{BEFORE}{verb} {name_file(path, self._directory)}" if is_data else ""

    def _count_change(self, thread: Thread, arguments: list[int]) -> str:
        """Returns the failpoint after a call, if `changes_before` have passed."""
        is_own = thread.process is thread.process.job.first
        operation = self._name_operation(thread, arguments).removeprefix(BEFORE) if is_own else ""
        if not operation or operation.startswith("open "):
            return ""
        if self._disk and not self._changes:
            self._disk.answer(DiskRequest("sync"))
        self._changes += 1
        return AFTER + operation if self._changes > (self._changes_before or 0) else ""

    def _fail(self, failpoint: str) -> int:
        """Returns the errno for the operation at a failpoint, or 0."""
        if self._fails_after and failpoint and self._is_watched(failpoint):
            self._fails_after -= 1
            return 0
        if not self._reach(failpoint):
            return 0
        error, self._held_ns = find_error(failpoint), 1
        self._scheduler.capture.note(
            self._scheduler.now_ns, self._node.name, f"`{failpoint.removeprefix(BEFORE)}` fails with {error}"
        )
        self._leave()
        return getattr(errno, error)

    def notice_message(self, target: Node, silence_ns: int) -> None:
        """Passes the failpoints after a message. Its sender has gone on, so only a crash can use them: all threads stop."""
        if self._reached or not (self._programs and self._freezes) or self._changes_before is not None:
            return
        is_unsynced = self._is_news(SEND_UNSYNCED) and self._disk and self._disk.tree.unsynced
        ends_silence = silence_ns > SILENCE_NS and target.name in self._peers
        if (is_unsynced and self._reach(SEND_UNSYNCED)) or (ends_silence and self._reach(SEND_AFTER_SILENCE)):
            self._freeze()
            self._scheduler.call_at(
                self._reached_ns + self._hold_ns, partial(self._end_hold, self._begin_hold())
            )

    def _reaches_long_write(self, after: str) -> bool:
        if not (after.startswith(f"{AFTER}write ") and self._disk):
            return False
        return (
            self._is_news(WRITE_ACROSS_SECTORS)
            and self._disk.tree.can_tear
            and self._reach(WRITE_ACROSS_SECTORS)
        )

    def _is_news(self, failpoint: str) -> bool:
        """Whether a failpoint is worth a walk through all files."""
        return bool(self._is_watched(failpoint)) or not (self._watches_functions or failpoint in self._seen)

    def _watch(self, patterns: list[str]) -> None:
        self._is_watched = match_any(patterns)
        self._watches_functions = any(kind_of(each) == "function" for each in patterns)
        for process in self._programs:
            self._set_breakpoints(process)

    def _set_breakpoints(self, process: Process) -> None:
        # Going through all functions would cost more than the rest of the fault.
        if not self._watches_functions:
            return
        code = self._programs[process].code
        addresses = [at for at, each in code.functions.items() if self._is_watched(each.name)]
        keep_watching(process, code, addresses)
        code.set_breakpoints(addresses)
        self._addresses.update(addresses)

    def _reach(self, failpoint: str, publisher: str = "") -> bool:
        """Notes that a thread has reached a failpoint. Returns whether it must be held."""
        if not failpoint:
            return False
        self._seen[failpoint] = publisher
        if self._reached or self._has_left or not (self._is_armed and self._is_watched(failpoint)):
            return False
        self._reached, self._reached_ns = failpoint, self._scheduler.now_ns
        return True

    def _hold(self) -> Generator[Wait]:
        hold = self._begin_hold()
        yield from self._scheduler.stall(self._hold_ns)
        self._end_hold(hold)
        if not self._has_left:
            yield Wait(self._scheduler.now_ns, interrupted=None)

    def _begin_hold(self) -> Event:
        text = f"a thread is held at `{self._reached}`".encode(errors="replace")
        return self._scheduler.capture.add(Event(self._scheduler.now_ns, "hold", self._node.name, "", text))

    def _end_hold(self, hold: Event) -> None:
        hold.done_ns, stops = self._scheduler.now_ns, self._freezes and not self._has_left
        self._scheduler.capture.note(
            hold.done_ns, self._node.name, "all threads stop" if stops else "the held thread continues"
        )
        if self._has_left:
            return
        self._held_ns = max(1, self._scheduler.now_ns - self._reached_ns)
        if self._freezes:  # the controller kills the node in this state
            self._freeze()
        else:
            self._leave()

    def _freeze(self) -> None:
        self._frozen += [each for each in self._programs if not each.is_stopped]
        for process in self._frozen:
            process.is_stopped = True

    def _leave(self) -> None:
        self._has_left = True
        for process, program in [*self._programs.items()]:
            if self._addresses:
                program.code.remove_breakpoints(self._addresses & program.code.functions.keys())
            self.notice_end(process)
        while self._frozen:
            self._scheduler.let_continue(self._frozen.pop())
