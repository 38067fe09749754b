"""File descriptors, and the system calls that read and write them.

Most descriptors are the kernel's own. The supervisor keeps a copy of each, to see whether a call would block. If so,
the thread waits in the scheduler. The kernel gets the call only when it can answer at once.
"""

import errno
import fcntl
import os
import select
import socket
import stat
import struct
import sys
import termios
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import count

from msgspec import Struct

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import NEVER, SECOND, TICK_NS, US
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.scheduler import (
    Blocking,
    Interrupted,
    Outcome,
    Scheduler,
    Thread,
    Wait,
    Watched,
)
from sunder.lockstep.supervisor.tracee import (
    NUMBER,
    RDI,
    RESTART,
    RESTART_UNLESS_HANDLED,
    Address,
    Long,
)
from sunder.machine.syscalls import Call

DONT_WAIT, WAIT_ALL, PEEK = map(int, (socket.MSG_DONTWAIT, socket.MSG_WAITALL, socket.MSG_PEEK))
"""Plain numbers, because `&` is slow with an enum."""
WAIT_FOR_ONE = 0x10000
CONTROL, LENGTH, MESSAGE_BYTES = 32, 56, 64
"""Where an `mmsghdr` has its control messages and its result, and its size. It begins with an `msghdr`."""
RANDOM_DEVICES = (os.makedev(1, 8), os.makedev(1, 9))
COPY_BYTES_MAX = 1 << 26
"""A larger copy between files is short, as in Linux above 2 GB."""
RANDOM_BYTES_MAX = 1 << 25


class Transfer(Struct, frozen=True):
    """The arguments of a call that reads or writes."""

    parts: Sequence[tuple[Address, int]]
    offset: int = -1
    """The position in a file, or -1 for the current one."""
    flags: int = 0
    name: Address = 0
    """The address of the other socket."""
    name_size: Address = 0
    """Where the size of `name` is stored, if the call receives."""
    message: Address = 0
    """The `msghdr`, if the call has one."""
    file_flags: int = 0
    """O_DSYNC, O_SYNC or O_APPEND, if only this call has them."""
    content: bytes = b""
    """The bytes to write, if they come from a file and not from `parts`."""

    @property
    def size(self) -> int:
        return sum(size for _, size in self.parts)

    def gather(self, thread: Thread) -> bytes:
        return self.content or b"".join(
            [thread.memory.read(address, size) for address, size in self.parts if size]
        )

    def scatter(self, thread: Thread, content: bytes) -> int:
        """Copies as much as fits into the thread's buffers, and returns how many bytes that are."""
        done = 0
        for address, size in self.parts:
            if part := content[done : done + size]:
                thread.memory.write(address, part)
                done += len(part)
        return done

    def scatter_datagram(self, thread: Thread, content: bytes, control: bytes = b"") -> int:
        """Does the same, adds control messages, and tells the thread if a part is cut off."""
        done = self.scatter(thread, content)
        if self.message:
            address, room = thread.memory.unpack("qq", self.message + CONTROL)
            flags = socket.MSG_TRUNC if done < len(content) else 0
            if len(control) > room:
                control, flags = b"", flags | socket.MSG_CTRUNC
            thread.memory.write(address, control)
            thread.memory.pack("qqi", self.message + CONTROL, address, len(control), flags)
        return len(content) if self.flags & socket.MSG_TRUNC else done

    def list_control_levels(self, thread: Thread) -> Iterator[int]:
        """Yields the level of each control message that the call sends."""
        address, size = thread.memory.unpack("qq", self.message + CONTROL) if self.message else (0, 0)
        end, head_bytes = address + size, socket.CMSG_LEN(0)
        while address + head_bytes <= end:
            length, level = thread.memory.unpack("qi", address)
            yield level
            address += max(head_bytes, length + -length % 8)


class Descriptor(Watched):
    """The supervisor's copy of a file descriptor. As in Linux, a call that waits keeps it open."""

    def __init__(self, fd: int, scheduler: Scheduler) -> None:
        super().__init__(fd, scheduler)
        status = os.fstat(fd)
        self.key = status.st_dev, status.st_ino
        self.kind = stat.S_IFMT(status.st_mode)
        self.file: OpenFile = RANDOM if status.st_rdev in RANDOM_DEVICES else STREAM

    def __del__(self) -> None:
        if "socket" in vars(self):
            self.socket.detach()
        self.close()

    @cached_property
    def socket(self) -> socket.socket:
        return socket.socket(fileno=self.fd)

    @property
    def flags(self) -> int:
        return fcntl.fcntl(self.fd, fcntl.F_GETFL)

    @property
    def path(self) -> str:
        """The path at which the node sees the file, or "" if it is longer than PATH_MAX."""
        return linux.read_path(f"/proc/self/fd/{self.fd}")

    @property
    def unread_bytes(self) -> int:
        return struct.unpack("i", fcntl.ioctl(self.fd, termios.FIONREAD, bytes(4)))[0]

    def blocks(self, flags: int = 0) -> bool:
        """Whether a call with these flags waits, instead of returning EAGAIN."""
        return not (flags & DONT_WAIT or fcntl.fcntl(self.fd, fcntl.F_GETFL) & os.O_NONBLOCK)

    @contextmanager
    def without_blocking(self) -> Generator[None]:
        """No thread runs meanwhile, so the program never sees the changed flag."""
        flags = self.flags
        fcntl.fcntl(self.fd, fcntl.F_SETFL, flags | os.O_NONBLOCK)
        try:
            yield
        finally:
            fcntl.fcntl(self.fd, fcntl.F_SETFL, flags)

    def await_events(
        self, events: int, timeout_error: int = errno.EAGAIN, *, bytes_min: int = 0
    ) -> Generator[Wait]:
        """Waits for POLLIN or POLLOUT. Raises OSError after the socket's time limit for this direction."""
        if self._is_ready(events, bytes_min):
            return
        span_ns = 0
        if self.kind == stat.S_IFSOCK:
            option = socket.SO_RCVTIMEO if events & select.POLLIN else socket.SO_SNDTIMEO
            seconds, rest_us = struct.unpack("qq", self.socket.getsockopt(socket.SOL_SOCKET, option, 16))
            span_ns = seconds * SECOND + rest_us * US
        until_ns = self.scheduler.now_ns + span_ns + TICK_NS if span_ns else NEVER
        while self.scheduler.now_ns < until_ns:
            yield Wait(until_ns, [(self, events)], RESTART_UNLESS_HANDLED if span_ns else RESTART)
            if self._is_ready(events, bytes_min):
                return
        raise OSError(timeout_error, "")

    def _is_ready(self, events: int, bytes_min: int) -> bool:
        return bool(self.poll(select.POLLRDHUP if bytes_min and self.unread_bytes < bytes_min else events))


class OpenFile:
    """What a descriptor refers to. This class serves pipes, Unix sockets and all else that the kernel handles."""

    def read(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Outcome:
        if not descriptor.blocks(transfer.flags) or not transfer.size or descriptor.flags & os.O_WRONLY:
            return self.read_now(thread, descriptor, transfer)
        if transfer.flags & WAIT_ALL:
            return self._read_all(thread, descriptor, transfer)
        return self._read_later(thread, descriptor, transfer)

    def read_now(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int | None:
        """Makes a call that cannot block."""
        return None

    def write(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Outcome:
        if not descriptor.blocks(transfer.flags) or descriptor.kind == stat.S_IFCHR:
            return None
        if transfer.name or any(transfer.list_control_levels(thread)):
            return self.write_once(
                thread, descriptor
            )  # only the thread itself can pass a name or descriptors
        return self.write_all(thread, descriptor, transfer)

    def write_once(self, thread: Thread, descriptor: Descriptor) -> Blocking:
        """Lets the kernel write as much as fits."""
        yield from descriptor.await_events(select.POLLOUT)
        with descriptor.without_blocking():
            return thread.execute()

    def write_all(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Blocking:
        """Writes in place of the thread, because a blocking call returns only when all bytes are written."""
        content, done = memoryview(transfer.gather(thread)), 0
        try:
            while True:
                with suppress(BlockingIOError), descriptor.without_blocking():
                    if (done := done + os.write(descriptor.fd, content[done:])) == len(content):
                        return done
                if not descriptor.blocks(transfer.flags):
                    return done or -errno.EAGAIN
                yield from descriptor.await_events(select.POLLOUT)
        except (Interrupted, OSError) as problem:
            if done or isinstance(problem, BrokenPipeError):
                return done or None  # the kernel also sends SIGPIPE
            raise

    def _read_later(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Blocking:
        yield from descriptor.await_events(select.POLLIN)
        return self.read_now(thread, descriptor, transfer)

    def _read_all(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Blocking:
        if descriptor.socket.type != socket.SOCK_STREAM:
            return (yield from self._read_later(thread, descriptor, transfer))
        if transfer.flags & PEEK:
            yield from descriptor.await_events(select.POLLIN)
            with suppress(Interrupted, BlockingIOError):
                yield from descriptor.await_events(select.POLLIN, bytes_min=transfer.size)
            return self.read_now(thread, descriptor, transfer)
        content = b""
        try:
            while len(content) < transfer.size:
                yield from descriptor.await_events(select.POLLIN)
                if not (part := os.read(descriptor.fd, transfer.size - len(content))):
                    break
                content += part
        except Interrupted, OSError:
            if not content:
                raise
        return transfer.scatter(thread, content) if content else self.read_now(thread, descriptor, transfer)


class RandomDevice(OpenFile):
    def read(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> int:
        return transfer.scatter(thread, draw_bytes(descriptor.scheduler, thread, transfer.size))


STREAM, RANDOM = OpenFile(), RandomDevice()


def draw_bytes(scheduler: Scheduler, thread: Thread, size: int) -> bytes:
    return scheduler.get_stream("random", thread.node.name).randbytes(min(size, RANDOM_BYTES_MAX))


class Invented(OpenFile):
    """A file whose content only the supervisor has, such as a timer.

    The program holds a datagram socket instead. It contains one byte while the file is readable, so `epoll` just works.
    """

    path = ""
    _is_readable = False

    def set_readable(self) -> bool:
        """Returns False if the program has closed the file."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            try:
                sender.connect(self.path)
            except ConnectionRefusedError:
                return False
            if not self._is_readable:
                sender.send(b".")
        self._is_readable = True
        return True

    def set_unreadable(self, descriptor: Descriptor) -> None:
        if self._is_readable:
            descriptor.socket.recv(1)
        self._is_readable = False

    def write(self, thread: Thread, descriptor: Descriptor, transfer: Transfer) -> Outcome:
        return -errno.EINVAL


class Descriptors:
    """Finds the descriptors of all processes, and hands each read and write to its file."""

    def __init__(self, scheduler: Scheduler, regular: OpenFile) -> None:
        """`regular` serves all regular files."""
        self._scheduler, self._regular = scheduler, regular
        self._modelled: dict[tuple[int, int], OpenFile] = {}
        self._names = count()

    def find(self, thread: Thread, number: int) -> Descriptor:
        """Raises OSError (EBADF) if the process has no such descriptor."""
        known = thread.process.descriptors
        if (descriptor := known.get(number)) is None:
            fd = linux.copy_descriptor(thread.process.pidfd, number)
            descriptor = known[number] = Descriptor(fd, self._scheduler)
            if descriptor.kind == stat.S_IFSOCK:
                descriptor.file = self._modelled.get(descriptor.key, STREAM)
            elif descriptor.kind in (stat.S_IFREG, stat.S_IFDIR):
                descriptor.file = self._regular
        return descriptor

    def find_file[T: OpenFile](self, thread: Thread, number: int, kind: type[T]) -> tuple[Descriptor, T]:
        """Raises OSError (EINVAL) if the descriptor refers to another kind of file."""
        descriptor = self.find(thread, number)
        if not isinstance(descriptor.file, kind):
            raise OSError(errno.EINVAL, "")
        return descriptor, descriptor.file

    def attach(self, thread: Thread, number: int, file: OpenFile) -> Descriptor:
        """Makes a new Unix socket stand for a file that the supervisor models."""
        descriptor = self.find(thread, number)
        descriptor.file = self._modelled[descriptor.key] = file
        return descriptor

    def create(self, thread: Thread, file: OpenFile, flags: int) -> int:
        """Replaces the current system call with one that opens a modelled file. Returns its result."""
        kind = socket.SOCK_DGRAM if isinstance(file, Invented) else socket.SOCK_STREAM
        number = thread.execute_other(
            Call.socket, socket.AF_UNIX, kind | flags & (os.O_NONBLOCK | os.O_CLOEXEC), 0
        )
        if number >= 0:
            descriptor = self.attach(thread, number, file)
            if isinstance(file, Invented):
                file.path = self.give_name(descriptor)
        return number

    def give_name(self, descriptor: Descriptor) -> str:
        """Binds a socket to a new path, at which only the supervisor can reach it."""
        path = f"sockets/{next(self._names)}"
        descriptor.socket.bind(path)
        return path

    def is_regular(self, thread: Thread) -> bool:
        """Whether the first argument of the thread's call is a regular file, or is no descriptor at all."""
        try:
            return self.find(thread, thread.registers[RDI] & 0x7FFFFFFF).file is self._regular
        except OSError:
            return True

    # Closing

    def close(self, thread: Thread, number: int) -> None:
        thread.process.descriptors.pop(number, None)

    def dup2(self, thread: Thread, old: int, new: int) -> None:
        self.close(thread, new)

    def close_range(self, thread: Thread) -> None:
        thread.process.descriptors.clear()

    # Reading and writing

    def read(self, thread: Thread, number: int, address: Address, size: Long) -> Outcome:
        return self._read(thread, number, Transfer([(address, size)]))

    def pread(self, thread: Thread, number: int, address: Address, size: Long, offset: Long) -> Outcome:
        return self._read(thread, number, Transfer([(address, size)], offset))

    def readv(self, thread: Thread, number: int, parts: Address, length: int) -> Outcome:
        return self._read(thread, number, Transfer(read_parts(thread, parts, length)))

    def preadv(self, thread: Thread, number: int, parts: Address, length: int, offset: Long) -> Outcome:
        return self._read(thread, number, Transfer(read_parts(thread, parts, length), offset))

    def recvfrom(
        self,
        thread: Thread,
        number: int,
        address: Address,
        size: Long,
        flags: int,
        name: Address,
        name_size: Address,
    ) -> Outcome:
        return self._read(thread, number, Transfer([(address, size)], -1, flags, name, name_size))

    def recvmsg(self, thread: Thread, number: int, message: Address, flags: int) -> Outcome:
        return self._read(thread, number, _read_message(thread, message, flags))

    def write(self, thread: Thread, number: int, address: Address, size: Long) -> Outcome:
        return self._write(thread, number, Transfer([(address, size)]))

    def pwrite(self, thread: Thread, number: int, address: Address, size: Long, offset: Long) -> Outcome:
        return self._write(thread, number, Transfer([(address, size)], offset))

    def writev(self, thread: Thread, number: int, parts: Address, length: int) -> Outcome:
        return self._write(thread, number, Transfer(read_parts(thread, parts, length)))

    def pwritev(self, thread: Thread, number: int, parts: Address, length: int, offset: Long) -> Outcome:
        return self._write(thread, number, Transfer(read_parts(thread, parts, length), offset))

    def pwritev2(
        self, thread: Thread, number: int, parts: Address, length: int, offset: Long, _: Long, flags: int
    ) -> Outcome:
        return self._write(
            thread,
            number,
            Transfer(read_parts(thread, parts, length), offset, file_flags=convert_flags(flags)),
        )

    def sendto(
        self, thread: Thread, number: int, address: Address, size: Long, flags: int, name: Address
    ) -> Outcome:
        return self._write(thread, number, Transfer([(address, size)], -1, flags, name))

    def sendmsg(self, thread: Thread, number: int, message: Address, flags: int) -> Outcome:
        return self._write(thread, number, _read_message(thread, message, flags))

    def recvmmsg(self, thread: Thread, number: int, messages: Address, length: int, flags: int) -> Blocking:
        return self._repeat(self.recvmsg, thread, number, messages, length, flags)

    def sendmmsg(self, thread: Thread, number: int, messages: Address, length: int, flags: int) -> Blocking:
        return self._repeat(self.sendmsg, thread, number, messages, length, flags)

    def _repeat(
        self,
        call: Callable[..., Outcome],
        thread: Thread,
        number: int,
        messages: Address,
        length: int,
        flags: int,
    ) -> Blocking:
        """Makes a call for each message, until one fails."""
        if not isinstance(self.find(thread, number).file, Invented):
            raise Missing("several messages in one call on a TCP or Unix socket", errno.ENOSYS)
        for done in range(length):
            message = messages + done * MESSAGE_BYTES
            try:
                outcome = call(
                    thread, number, message, flags | DONT_WAIT if done and flags & WAIT_FOR_ONE else flags
                )
                size = outcome if outcome is None or isinstance(outcome, int) else (yield from outcome)
            except Interrupted, OSError:
                if done:
                    return done
                raise
            if size is None or size < 0:
                return done or size
            thread.memory.pack("I", message + LENGTH, size)
        return length

    def sendfile(
        self, thread: Thread, number: int, source_number: int, offset: Address, size: Long
    ) -> Outcome:
        descriptor, source = self.find(thread, number), self.find(thread, source_number)
        if descriptor.file is self._regular:
            return self._copy(thread, descriptor, source, offset, size)
        if source.file is self._regular:  # this raises EIO for a damaged sector
            source.file.read(
                thread, source, Transfer([(0, size)], thread.memory.unpack("q", offset)[0] if offset else -1)
            )
        return descriptor.file.write_once(thread, descriptor) if descriptor.blocks() else None

    def copy_file_range(
        self,
        thread: Thread,
        source_number: int,
        offset: Address,
        number: int,
        to: Address,
        size: Long,
        flags: int,
    ) -> Outcome:
        target, source = self.find(thread, number), self.find(thread, source_number)
        if flags or not target.kind == source.kind == stat.S_IFREG or target.flags & os.O_APPEND:
            return None  # the kernel refuses this
        return self._copy(thread, target, source, offset, size & sys.maxsize, to)

    def _copy(
        self,
        thread: Thread,
        target: Descriptor,
        source: Descriptor,
        offset: Address,
        size: int,
        to: Address = 0,
    ) -> Blocking:
        """Treats a copy to a regular file as a write, so that the disk sees it. `offset` and `to` may point to positions."""
        if source.kind != stat.S_IFREG or target.flags & os.O_APPEND or size < 0:
            return -errno.EINVAL
        if not target.flags & os.O_ACCMODE:
            return -errno.EBADF
        at = thread.memory.unpack("q", offset)[0] if offset else os.lseek(source.fd, 0, os.SEEK_CUR)
        content = os.pread(source.fd, min(size, COPY_BYTES_MAX), at)
        source.file.read(
            thread, source, Transfer([(0, len(content))], at)
        )  # this raises EIO for a damaged sector
        there = thread.memory.unpack("q", to)[0] if to else -1
        if target.key == source.key and thread.registers[NUMBER] == Call.copy_file_range:
            distance = at - (there if to else os.lseek(target.fd, 0, os.SEEK_CUR))
            if abs(distance) < len(content):
                return -errno.EINVAL
        outcome = target.file.write(thread, target, Transfer([], there, content=content)) if content else 0
        done = outcome if outcome is None or isinstance(outcome, int) else (yield from outcome)
        if done is None:  # the kernel copies only within one of the host's file systems
            done = os.pwrite(target.fd, content, there) if to else os.write(target.fd, content)
        if done < 0:
            return done
        thread.memory.pack("q", to, there + done)
        if offset:
            thread.memory.pack("q", offset, at + done)
        else:
            os.lseek(source.fd, at + done, os.SEEK_SET)
        return done

    def getrandom(self, thread: Thread, address: Address, size: Long) -> int:
        return Transfer([(address, size)]).scatter(thread, draw_bytes(self._scheduler, thread, size))

    def _read(self, thread: Thread, number: int, transfer: Transfer) -> Outcome:
        descriptor = self.find(thread, number)
        return descriptor.file.read(thread, descriptor, transfer)

    def _write(self, thread: Thread, number: int, transfer: Transfer) -> Outcome:
        descriptor = self.find(thread, number)
        return descriptor.file.write(thread, descriptor, transfer)


def convert_flags(flags: int) -> int:
    """Returns the flags of `open` that mean the same as these flags of `pwritev2`."""
    return (
        (os.O_DSYNC if flags & linux.RWF_DSYNC else 0)
        | (os.O_SYNC if flags & linux.RWF_SYNC else 0)
        | (os.O_APPEND if flags & linux.RWF_APPEND else 0)
    )


def read_parts(thread: Thread, address: Address, length: int) -> list[tuple[Address, int]]:
    if not 0 <= length <= 1024:
        raise OSError(errno.EINVAL, "")
    numbers = thread.memory.unpack(f"{2 * length}q", address) if length else ()
    return [*zip(numbers[::2], numbers[1::2], strict=True)]


def _read_message(thread: Thread, message: Address, flags: int) -> Transfer:
    name, _, parts, length = thread.memory.unpack("qiqq", message)
    return Transfer(read_parts(thread, parts, length), -1, flags, name, message + 8, message)
