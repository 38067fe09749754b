"""Breakpoints and single steps in one process, which the run cannot notice.

A breakpoint is an invalid instruction. It is in memory only while a thread of the process runs, and its stop is hidden
from the rest of the supervisor. So it takes no turn, no time and no random number.
"""

import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Literal

from sunder.lockstep.supervisor.coverage import INVALID
from sunder.lockstep.supervisor.preemption import STEPPED
from sunder.lockstep.supervisor.scheduler import Process, Thread
from sunder.lockstep.supervisor.tracee import AT_INVALID, INTERRUPTION, RIP, SINGLESTEP, Address, Memory

Reason = Literal["breakpoint", "step"] | signal.Signals

SYSCALL, PUSHF, INT3 = b"\x0f\x05", b"\x9c", b"\xcc"
CRASHES = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGABRT}


class Debuggee:
    """`stop` gets each thread that has stopped for the debugger, and returns after the next call of `plan`."""

    def __init__(self, process: Process, stop: Callable[[Thread, Reason], None]) -> None:
        self.process, self._stop = process, stop
        self.breakpoints = set[Address]()
        self.stepping: Thread | None = None
        self._others_stop = True
        self._step_end: Address | None = None
        """Where the step ends, if the processor must not make it: the supervisor has to see a system call as usual."""
        self._hidden: dict[Address, bytes] = {}
        """The bytes that the breakpoints have replaced during the last run."""

    def plan(self, stepping: Thread | None, *, others_stop: bool = True) -> None:
        """Lets a thread make one step. The seed still decides who runs, so other threads can only ignore breakpoints."""
        self.stepping, self._others_stop = stepping, others_stop
        self._step_end = stepping.registers[RIP] if stepping and stepping.is_before_call else None

    def resume(self, thread: Thread, how: int, signal_number: int, pid: int) -> int:
        """Does what `Tracee.resume` does."""
        if self.stepping and self.stepping.is_dead:
            self._stop(thread, "step")
        if signal_number in CRASHES:
            self._stop(thread, signal.Signals(signal_number))
        while True:
            is_own, is_step = self.stepping is thread, self._is_single_step(thread)
            addresses = self.breakpoints if is_own or self._others_stop else set[Address]()
            self._insert(addresses | {self._step_end} if is_own and self._step_end else addresses)
            status = thread.run(SINGLESTEP if is_step else how, signal_number, pid)
            while is_step and status >> 16 == INTERRUPTION:  # it may have overtaken the trap of the step
                status = thread.run(SINGLESTEP, 0, pid)
            self.repair(thread.memory)
            if is_step and status == STEPPED:
                self._stop(thread, "step")
                if how == SINGLESTEP:  # the supervisor has asked for this step too
                    return status
            elif status == AT_INVALID and (address := thread.registers[RIP]) in self._hidden:
                self._stop(thread, "breakpoint" if address in addresses else "step")
            else:
                return status
            signal_number = 0

    def repair(self, memory: Memory) -> None:
        """Removes the breakpoints from the process, or from a child that it has just forked."""
        for address, byte in self._hidden.items():
            with suppress(OSError):  # the process may have ended, or unloaded a library
                if memory.read(address, 1) == bytes([INVALID]):
                    memory.write(address, byte)

    def _insert(self, addresses: Iterable[Address]) -> None:
        self._hidden = {}
        for address in addresses:
            with suppress(OSError):
                self._hidden[address] = self.process.memory.read(address, 1)
                self.process.memory.write(address, bytes([INVALID]))

    def _is_single_step(self, thread: Thread) -> bool:
        if self.stepping is not thread or self._step_end:
            return False
        address, code = thread.registers[RIP], b""
        with suppress(OSError):
            code = thread.memory.read(address, 2)
        for each in (SYSCALL, PUSHF):
            if code.startswith(each):
                self._step_end = address + len(each)
        return not (self._step_end or code.startswith(INT3))  # a failpoint comes first, and then vanishes
