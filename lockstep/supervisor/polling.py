"""The system calls that wait for several file descriptors: `poll`, `select` and `epoll_wait`."""

import errno
import struct
from collections.abc import Generator, Sequence
from select import POLLERR, POLLHUP, POLLIN, POLLMSG, POLLNVAL, POLLOUT, POLLPRI

from sunder.lockstep.supervisor.clock import MS, NEVER, US
from sunder.lockstep.supervisor.descriptors import Descriptor, Descriptors
from sunder.lockstep.supervisor.scheduler import Blocking, Scheduler, Thread, Wait
from sunder.lockstep.supervisor.time import read_span_ns, write_span_ns
from sunder.lockstep.supervisor.tracee import Address, Long

POLLS_MAX, CONTROLLER_POLLS_MAX = 8, 200
"""A thread that polls in vain more often than this waits for a tick. Event loops do so until their next timer is due."""

SETS = ((POLLIN, POLLIN | POLLHUP | POLLERR), (POLLOUT, POLLOUT | POLLERR), (POLLPRI, POLLPRI))
"""For each set of `select`: the event to ask for, and those that count."""


def _find_slack_ns(span_ns: int) -> int:
    """Linux lets these calls wait 0.1 % longer. Programs rely on that: Kafka would wait for its whole timeout twice."""
    return min(span_ns // 1000, 100 * MS) // MS * MS


class Polling:
    def __init__(self, scheduler: Scheduler, descriptors: Descriptors) -> None:
        self._scheduler, self._descriptors = scheduler, descriptors

    def epoll_wait(
        self, thread: Thread, number: int, events: Address, length: int, timeout_ms: int
    ) -> Blocking:
        return self.epoll_pwait(thread, number, events, length, timeout_ms, 0)

    def epoll_pwait(
        self, thread: Thread, number: int, events: Address, length: int, timeout_ms: int, mask: Address
    ) -> Blocking:
        descriptor = self._descriptors.find(thread, number)
        until_ns = self._find_end_ns(thread, NEVER if timeout_ms < 0 else timeout_ms * MS)
        while not descriptor.poll(POLLIN):
            if self._scheduler.now_ns >= until_ns:
                return 0
            yield Wait(until_ns, [(descriptor, POLLIN)], mask=mask)
        thread.polls = 0
        return None

    def poll(self, thread: Thread, entries: Address, length: Long, timeout_ms: int) -> Blocking:
        return self._poll(thread, entries, length, NEVER if timeout_ms < 0 else timeout_ms * MS, 0)

    def ppoll(
        self, thread: Thread, entries: Address, length: Long, timeout: Address, mask: Address
    ) -> Blocking:
        return self._poll(thread, entries, length, read_span_ns(thread, timeout) if timeout else NEVER, mask)

    def select(
        self, thread: Thread, count: int, reads: Address, writes: Address, others: Address, timeout: Address
    ) -> Blocking:
        return self._select(thread, count, (reads, writes, others), timeout, US, 0)

    def pselect(
        self,
        thread: Thread,
        count: int,
        reads: Address,
        writes: Address,
        others: Address,
        timeout: Address,
        masks: Address,
    ) -> Blocking:
        mask = thread.memory.unpack("q", masks)[0] if masks else 0
        return self._select(thread, count, (reads, writes, others), timeout, 1, mask)

    def _poll(self, thread: Thread, address: Address, length: int, span_ns: int, mask: Address) -> Blocking:
        entries = [*struct.iter_unpack("iHH", thread.memory.read(address, 8 * length))] if length else []
        watched, results = dict[int, tuple[Descriptor, int]](), [0] * len(entries)
        for index, (number, events, _) in enumerate(entries):
            try:
                if number >= 0:
                    watched[index] = self._descriptors.find(thread, number), events
            except OSError:
                results[index], span_ns = POLLNVAL, 0
        found = yield from self._wait(thread, [*watched.values()], span_ns, mask)
        for index, events in zip(watched, found, strict=True):
            results[index] = events
        if entries:
            answers = (
                struct.pack("iHH", *entry[:2], each) for entry, each in zip(entries, results, strict=True)
            )
            thread.memory.write(address, b"".join(answers))
        return sum(map(bool, results))

    def _select(
        self,
        thread: Thread,
        count: int,
        sets: Sequence[Address],
        timeout: Address,
        unit_ns: int,
        mask: Address,
    ) -> Blocking:
        if count < 0:
            return -errno.EINVAL
        size, span_ns = (count + 63) // 64 * 8, read_span_ns(thread, timeout, unit_ns) if timeout else NEVER
        asked = [
            int.from_bytes(thread.memory.read(each, size), "little") if each and size else 0 for each in sets
        ]
        wanted = [
            (kind, n)
            for kind, bits in enumerate(asked)
            for n in range(min(count, bits.bit_length()))
            if bits >> n & 1
        ]
        watched = [(self._descriptors.find(thread, number), SETS[kind][0]) for kind, number in wanted]
        end_ns = self._scheduler.now_ns + span_ns
        try:
            found = yield from self._wait(
                thread, watched, span_ns, mask, [SETS[kind][1] for kind, _ in wanted]
            )
        finally:
            if not thread.is_dead:
                write_span_ns(thread, timeout, end_ns - self._scheduler.now_ns, unit_ns)
        ready = [each for each, events in zip(wanted, found, strict=True) if events]
        for kind, address in enumerate(sets):
            if address and size:
                bits = sum(1 << number for each, number in ready if each == kind)
                thread.memory.write(address, bits.to_bytes(size, "little"))
        return len(ready)

    def _find_end_ns(self, thread: Thread, span_ns: int) -> int:
        """Returns when a call with this timeout ends if nothing happens."""
        now_ns, node = self._scheduler.now_ns, thread.node
        if span_ns:
            thread.polls = 0
            return node.clock.find_tick_ns(now_ns, span_ns + _find_slack_ns(span_ns))
        thread.polls += 1
        polls_max = CONTROLLER_POLLS_MAX if node.is_controller else POLLS_MAX
        return node.clock.find_tick_ns(now_ns, 1) if thread.polls > polls_max else now_ns

    def _wait(
        self,
        thread: Thread,
        watched: Sequence[tuple[Descriptor, int]],
        span_ns: int,
        mask: Address,
        counted: Sequence[int] = (),
    ) -> Generator[Wait, None, list[int]]:
        """Returns the events of each descriptor, as soon as one has any that count, or when the time is over."""
        scheduler, until_ns = self._scheduler, self._find_end_ns(thread, span_ns)
        # The controller's own loop asks for POLLMSG, which Linux ignores.
        if span_ns and thread.node.is_controller and watched and watched[0][1] & POLLMSG:
            until_ns = scheduler.now_ns + span_ns  # a replay must begin each event at its exact time
        while True:
            found = [descriptor.poll(events) for descriptor, events in watched]
            if counted:
                found = [events & bits for events, bits in zip(found, counted, strict=True)]
            if any(found):
                thread.polls = 0
                return found
            if scheduler.now_ns >= until_ns:
                return found
            yield Wait(until_ns, watched, mask=mask)
