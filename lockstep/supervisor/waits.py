"""The calls that wait for a child, a file lock or a semaphore.

The kernel makes them again and again until they succeed (`Signals.attempt`). So it never sees two of them wait, and it
knows of no stopped process. The supervisor adds deadlocks and stops.
"""

import errno
import os
import re
import signal
import sys
from fcntl import F_OFD_SETLKW, F_SETLKW, F_UNLCK, F_WRLCK
from pathlib import Path
from typing import NamedTuple

from sunder.lockstep.supervisor.clock import MS, NEVER
from sunder.lockstep.supervisor.descriptors import Descriptor, Descriptors
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Outcome,
    Thread,
)
from sunder.lockstep.supervisor.signals import Signals, find_group
from sunder.lockstep.supervisor.tracee import RSI, Address

RETRY_NS = 2 * MS
"""The time between two attempts to get a file lock or a semaphore."""
USAGE_BYTES = 144
STOPPED, CONTINUED = signal.SIGSTOP << 8 | 0x7F, 0xFFFF
HELD = re.compile(r"POSIX +\w+ +(\w+) +(\d+) +\w+:\w+:(\d+) +(\d+) +(\w+)")
"""Matches a line of /proc/locks: the kind, the pid, the inode, and the first and the last byte."""


class Lock(NamedTuple):
    pid: int
    inode: int
    start: int
    end: int
    is_exclusive: bool

    def blocks(self, other: Lock) -> bool:
        overlaps = self.inode == other.inode and self.start < other.end and other.start < self.end
        return overlaps and self.pid != other.pid and (self.is_exclusive or other.is_exclusive)


class Waits:
    def __init__(self, signals: Signals, descriptors: Descriptors) -> None:
        self._signals, self._descriptors = signals, descriptors
        self._wanted: dict[Thread, Lock] = {}

    # Children

    def wait4(self, thread: Thread, pid: int, status: Address, options: int, usage: Address) -> Blocking:
        if stop := _take_stop(thread, pid, options):
            result, number = stop
            thread.memory.pack("i", status, STOPPED if number == signal.SIGSTOP else CONTINUED)
        else:
            result = yield from self._signals.attempt(thread, NEVER)
        if usage and (result or 0) > 0:
            thread.memory.write(usage, bytes(USAGE_BYTES))
        return result

    def waitid(self, thread: Thread, kind: int, which: int, info: Address, options: int) -> Outcome:
        if not (stop := _take_stop(thread, {os.P_ALL: -1, os.P_PGID: -which}.get(kind, which), options)):
            return self._signals.attempt(thread, NEVER)
        pid, number = stop
        code = os.CLD_STOPPED if number == signal.SIGSTOP else os.CLD_CONTINUED
        thread.memory.pack("i4xi4xi4xi", info, signal.SIGCHLD, code, pid, number)
        return 0

    # Locks

    def lock(self, thread: Thread) -> Blocking:
        return self._signals.attempt(thread, RETRY_NS)

    def semtimedop(
        self, thread: Thread, semaphore: int, changes: Address, count: int, timeout: Address
    ) -> Blocking:
        return self._signals.attempt(thread, RETRY_NS, timeout)

    def is_no_lock(self, thread: Thread) -> bool:
        """Whether the thread's call of `fcntl` cannot wait."""
        return thread.registers[RSI] & 0xFFFFFFFF not in (F_SETLKW, F_OFD_SETLKW)

    def fcntl(self, thread: Thread, number: int, command: int, argument: Address) -> Outcome:
        if command == F_SETLKW and thread.memory.unpack("h", argument)[0] != F_UNLCK:
            return self._lock_range(thread, self._descriptors.find(thread, number), argument)
        return self.lock(thread) if command == F_OFD_SETLKW else None

    def _lock_range(self, thread: Thread, descriptor: Descriptor, argument: Address) -> Blocking:
        kind, whence, start, size = thread.memory.unpack("hhqq", argument)
        if whence != os.SEEK_SET:
            start += (
                os.lseek(descriptor.fd, 0, whence)
                if whence == os.SEEK_CUR
                else os.fstat(descriptor.fd).st_size
            )
        start, end = sorted((start, start + size if size else sys.maxsize))
        wanted = Lock(thread.process.pid, descriptor.key[1], start, end, is_exclusive=kind == F_WRLCK)
        if _closes_cycle(wanted, [each for other, each in self._wanted.items() if other.node is thread.node]):
            return -errno.EDEADLK
        self._wanted[thread] = wanted
        try:
            return (yield from self.lock(thread))
        finally:
            del self._wanted[thread]


def _closes_cycle(wanted: Lock, waiting: list[Lock]) -> bool:
    if not waiting:
        return False
    held = [
        Lock(
            int(pid), int(inode), int(first), sys.maxsize if last == "EOF" else int(last) + 1, kind == "WRITE"
        )
        for kind, pid, inode, first, last in HELD.findall(Path("/proc/locks").read_text())
    ]
    chain = [wanted]
    for lock in chain:
        holders = {each.pid for each in held if each.blocks(lock)}
        if wanted.pid in holders:
            return True
        chain += [each for each in waiting if each.pid in holders and each not in chain]
    return False


def _take_stop(thread: Thread, pid: int, options: int) -> tuple[int, int] | None:
    """Returns a child that has stopped or continued, and its signal. `pid` selects children as for `wait4`."""
    if pid == thread.process.attached > 0:
        thread.process.attached = 0
        return pid, signal.SIGSTOP
    for child in thread.node.processes:
        option = os.WSTOPPED if child.unreported == signal.SIGSTOP else os.WCONTINUED
        if not (child.unreported and options & option and child.parent_id == thread.process.local_id):
            continue
        if pid in (-1, child.local_id) or find_group(child) == (-pid or find_group(thread.process)):
            number = child.unreported
            if not options & os.WNOWAIT:
                child.unreported = 0
            return child.local_id, number
    return None
