"""Opens named pipes. A reader waits for a writer, and a writer for a reader.

While a thread waits, the supervisor holds its end of the pipe. So the other side finds it there, as in Linux.
"""

import os
import stat
from contextlib import ExitStack, suppress

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.scheduler import Blocking, Node, Scheduler, Thread, Wait
from sunder.lockstep.supervisor.tracee import RESTART
from sunder.machine.syscalls import Call

SPLICE_F_NONBLOCK = 2


class Fifos:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.may_exist = False
        """Whether a program has called `mknod`. Until then, no `open` has to look at its file first."""
        self._waiting: dict[Thread, tuple[os.stat_result, int]] = {}
        """The pipe that each thread opens, and its mode."""

    def is_fifo(self, node: Node, path: str) -> bool:
        if self.may_exist:
            with suppress(OSError), linux.closing(linux.open_in_root(node.root, path, os.O_PATH)) as fd:
                return stat.S_ISFIFO(os.fstat(fd).st_mode)
        return False

    def open(self, thread: Thread, path: str, flags: int) -> Blocking:
        if flags & (os.O_PATH | os.O_DIRECTORY | os.O_EXCL):
            return None
        with ExitStack() as held:
            place = held.enter_context(linux.closing(linux.open_in_root(thread.node.root, path, os.O_PATH)))
            pipe, mode = os.fstat(place), flags & os.O_ACCMODE
            for other, (its_pipe, its_mode) in [*self._waiting.items()]:
                if os.path.samestat(pipe, its_pipe) and mode != its_mode:
                    del self._waiting[other]
                    self._scheduler.wake(other)
            if mode == os.O_RDWR or flags & os.O_NONBLOCK:
                return None
            # Without a reader, the end for writing would not open.
            with linux.closing(_reopen(place, os.O_RDONLY)):
                end = held.enter_context(linux.closing(_reopen(place, mode)))
            if linux.has_hung_up(end) if mode == os.O_WRONLY else not _has_writer(end):
                self._waiting[thread] = pipe, mode
                held.callback(self._waiting.pop, thread, None)
            while thread in self._waiting:
                yield Wait(interrupted=RESTART)
            with linux.closing(_reopen(place, os.O_RDWR)):  # the other side may have left again
                return thread.execute()


def _reopen(fd: int, mode: int) -> int:
    return os.open(f"/proc/self/fd/{fd}", mode | os.O_NONBLOCK)


def _has_writer(end: int) -> bool:
    """Only `tee` can see the end of a pipe without taking its bytes."""
    reader, writer = os.pipe()
    with linux.closing(reader), linux.closing(writer), suppress(BlockingIOError):
        return linux.call(Call.tee, end, writer, 1, SPLICE_F_NONBLOCK) > 0
    return True
