"""Native asynchronous I/O on regular files. See io_submit(2).

A request reads or writes at once, through the same model as any other call. Its sync goes on in the background.
"""

import errno
import os
import struct
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

from sunder.lockstep.supervisor.clock import MS, NEVER, ZEROS
from sunder.lockstep.supervisor.contents import RegularFiles
from sunder.lockstep.supervisor.descriptors import (
    Descriptor,
    Descriptors,
    Transfer,
    convert_flags,
    read_parts,
)
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.scheduler import Blocking, Process, Scheduler, Thread, Wait
from sunder.lockstep.supervisor.time import read_span_ns
from sunder.lockstep.supervisor.tracee import Address, Long

READ, WRITE, FSYNC, FDATASYNC, READV, WRITEV = 0, 1, 2, 3, 7, 8
REQUEST, EVENT = "Q4xiH2xiqqq8xIi", struct.Struct("Qqq8x")
HAS_EVENTFD = 1
POLL_NS = 10 * MS
"""How often a sync checks whether the power is back."""


@dataclass(eq=False)
class _Context:
    events: deque[bytes] = field(default_factory=deque[bytes])
    waiters: list[Thread] = field(default_factory=list[Thread])


class AsyncIo:
    def __init__(self, scheduler: Scheduler, descriptors: Descriptors, regular: RegularFiles) -> None:
        self._scheduler, self._descriptors, self._regular = scheduler, descriptors, regular
        self._contexts: dict[Process, dict[Address, _Context]] = {}

    def forget(self, process: Process) -> None:
        self._contexts.pop(process, None)

    def setup(self, thread: Thread, capacity: int, result: Address) -> int:
        """A context's id is the address of its ring. libaio finds only zeros there, and then asks the kernel."""
        if capacity <= 0:
            return -errno.EINVAL
        own = self._contexts.setdefault(thread.process, {})
        address = next(each for each in count(ZEROS, 8) if each not in own)
        thread.memory.pack("q", result, address)
        own[address] = _Context()
        return 0

    def destroy(self, thread: Thread, address: Address) -> int:
        self._wake(self._find(thread, address))
        del self._contexts[thread.process][address]
        return 0

    def submit(self, thread: Thread, address: Address, length: Long, requests: Address) -> int:
        context = self._find(thread, address)
        for done in range(length):
            try:
                self._start(thread, context, *thread.memory.unpack("q", requests + 8 * done))
            except OSError:
                if done:
                    return done
                raise
        return length if length >= 0 else -errno.EINVAL

    def getevents(
        self, thread: Thread, address: Address, least: Long, most: Long, results: Address, timeout: Address
    ) -> Blocking:
        scheduler = self._scheduler
        span_ns = read_span_ns(thread, timeout) if timeout else NEVER
        until_ns = span_ns and thread.node.clock.find_tick_ns(scheduler.now_ns, span_ns)
        while len((context := self._find(thread, address)).events) < least and scheduler.now_ns < until_ns:
            if thread not in context.waiters:
                context.waiters.append(thread)
            yield Wait(until_ns)
        taken = [context.events.popleft() for _ in range(min(most, len(context.events)))]
        thread.memory.write(results, b"".join(taken))
        return len(taken)

    def _find(self, thread: Thread, address: Address) -> _Context:
        if (context := self._contexts.get(thread.process, {}).get(address)) is None:
            raise OSError(errno.EINVAL, "")
        return context

    def _wake(self, context: _Context) -> None:
        while context.waiters:
            self._scheduler.wake(context.waiters.pop())

    def _start(self, thread: Thread, context: _Context, request: Address) -> None:
        tag, flags, kind, number, buffer, size, offset, options, eventfd = thread.memory.unpack(
            REQUEST, request
        )
        descriptor = self._descriptors.find(thread, number)
        if descriptor.file is not self._regular or kind not in (READ, WRITE, FSYNC, FDATASYNC, READV, WRITEV):
            raise Missing("native AIO that waits for a socket or a pipe", errno.EINVAL, "io_submit")
        counter = self._descriptors.find(thread, eventfd) if options & HAS_EVENTFD else None
        if counter is not None and counter.path != "anon_inode:[eventfd]":
            raise OSError(errno.EINVAL, "")
        parts = read_parts(thread, buffer, size) if kind in (READV, WRITEV) else [(buffer, size)]

        def finish(result: int) -> None:
            context.events.append(EVENT.pack(tag, request, result))
            self._wake(context)
            if counter is not None:
                os.write(counter.fd, struct.pack("q", 1))

        transfer = Transfer(parts, offset, file_flags=convert_flags(flags))
        self._advance(thread.process, self._perform(thread, descriptor, kind, transfer), finish)

    def _perform(self, thread: Thread, descriptor: Descriptor, kind: int, transfer: Transfer) -> Blocking:
        if kind in (FSYNC, FDATASYNC):
            return (
                yield from self._regular.sync(
                    thread, descriptor.key, descriptor, is_data_only=kind == FDATASYNC
                )
            )
        if kind in (READ, READV):
            self._regular.read(thread, descriptor, transfer)  # this raises EIO for a damaged sector
            return transfer.scatter(thread, os.pread(descriptor.fd, transfer.size, transfer.offset))
        outcome = self._regular.write(thread, descriptor, transfer)
        if outcome is None:
            return os.pwrite(descriptor.fd, transfer.gather(thread), transfer.offset)
        return outcome if isinstance(outcome, int) else (yield from outcome)

    def _advance(self, process: Process, work: Blocking, finish: Callable[[int], None]) -> None:
        if not process.threads:
            return
        try:
            until_ns = min(next(work).until_ns, self._scheduler.now_ns + POLL_NS)
        except StopIteration as end:
            finish(end.value)
        except OSError as problem:
            finish(-(problem.errno or errno.EIO))
        else:
            self._scheduler.call_at(until_ns, lambda: self._advance(process, work, finish))
