"""The system calls in which one argument chooses among many commands, such as `ioctl` and `prctl`.

The kernel gets only the commands that are listed here. Any other might show the host, or wait unseen, so it is a gap.
"""

import errno
import fcntl
import os
import termios

from sunder.lockstep.supervisor import interfaces, linux
from sunder.lockstep.supervisor.clock import SECOND
from sunder.lockstep.supervisor.descriptors import Descriptors
from sunder.lockstep.supervisor.gaps import Gaps, Missing
from sunder.lockstep.supervisor.metadata import Metadata
from sunder.lockstep.supervisor.scheduler import Outcome, Thread
from sunder.lockstep.supervisor.tcp import TcpSocket
from sunder.lockstep.supervisor.tracee import RDI, Address, Long
from sunder.lockstep.supervisor.udp import UdpSocket
from sunder.lockstep.supervisor.waits import Waits

# fmt: off
PRCTL_OF_KERNEL = {
    1, 2, 36, 37,  # the signal at a parent's death, and who adopts orphans
    3, 4, 0x59616D61,  # core dumps and debuggers
    7, 8, 21, 23, 24, 27, 28, 38, 39, 47,  # privileges
    15, 16, 40,  # a thread's name, and its address
    29, 30, 41, 42,  # the slack of timers, and huge pages: both change only the speed
}
PRCTL_TOO_NEW = {
    0x41555856,  # PR_GET_AUXV, which would lead to the real clock
    0x53564D41,  # PR_SET_VMA, which names memory
    52, 53,  # speculation
}
FCNTL_OF_KERNEL = {
    *range(fcntl.F_GETSIG + 1), 15, 16,  # copies, flags, locks and owners
    fcntl.F_DUPFD_CLOEXEC, fcntl.F_OFD_GETLK, fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW, fcntl.F_GETLEASE, fcntl.F_NOTIFY,
    *range(1031, 1037),  # the sizes of pipes, seals, and hints for the disk
}
IOCTL_TYPES_OF_KERNEL = {
    ord("T"),  # terminals, and what all descriptors have
    0x12, 0x94, ord("X"),  # block devices, btrfs and XFS: these fail, as on ext4
}
# fmt: on
SOCKET_OWNERS = range(0x8901, 0x8905)
SEGMENT_REGISTERS = range(0x1001, 0x1005)
CLONE_GAPS, CLONE_UNTRACED = 0x7E82_1000, 0x80_0000
"""The flags for new namespaces, for a pidfd, and for a child that nobody traces."""
IPC_STAT, IPC_OWNER_BYTES = 2, 48


class Commands:
    def __init__(self, descriptors: Descriptors, waits: Waits, metadata: Metadata, gaps: Gaps) -> None:
        self._descriptors, self._waits, self._metadata, self._gaps = descriptors, waits, metadata, gaps

    # Descriptors

    def ioctl(self, thread: Thread, number: int, request: int, argument: Address) -> int | None:
        file = self._descriptors.find(thread, number).file
        if request in interfaces.REQUESTS:
            return interfaces.ioctl(thread, request, argument)
        if request == termios.FIONREAD and isinstance(file, UdpSocket):
            thread.memory.pack("i", argument, file.next_bytes)
            return 0
        if request == termios.FIOASYNC:
            self._approximate(thread, "SIGIO for a thread that waits")
        elif request == termios.TIOCOUTQ and isinstance(file, TcpSocket):
            self._approximate(thread, "the number of unacknowledged bytes")
        elif request >> 8 & 0xFF not in IOCTL_TYPES_OF_KERNEL and request not in SOCKET_OWNERS:
            raise Missing(f"the request {request & 0xFFFFFFFF:#x} of ioctl", errno.ENOTTY)
        return None

    def fcntl(self, thread: Thread, number: int, command: int, argument: Address) -> Outcome:
        if command not in FCNTL_OF_KERNEL:
            raise Missing(f"the command {command} of fcntl", errno.EINVAL, "fcntl")
        if command == fcntl.F_NOTIFY or (command == fcntl.F_SETFL and argument & os.O_ASYNC):
            self._approximate(thread, "SIGIO for a thread that waits")
        return self._waits.fcntl(thread, number, command, argument)

    def _approximate(self, thread: Thread, feature: str) -> None:
        """Records a gap, but lets the call succeed. Servers insist on that, even if they never rely on the feature."""
        self._gaps.add(thread.process, Missing(feature, errno.EINVAL, feature))

    # Processes

    def prctl(self, thread: Thread, option: int) -> int | None:
        if option in PRCTL_TOO_NEW:
            return -errno.EINVAL
        if option not in PRCTL_OF_KERNEL:
            raise Missing(f"the option {option} of prctl", errno.EINVAL, "prctl")
        return None

    def arch_prctl(self, thread: Thread, option: int) -> int | None:
        """The other options concern features that the invented processor lacks."""
        return None if option in SEGMENT_REGISTERS else -errno.EINVAL

    def personality(self, thread: Thread, flags: int) -> int:
        return thread.execute({RDI: flags | linux.ADDR_NO_RANDOMIZE})

    def clone(self, thread: Thread, flags: Long) -> None:
        """The filter stops only a call with one of CLONE_GAPS."""
        if flags & CLONE_GAPS != CLONE_UNTRACED:
            raise Missing(f"the flags {flags & CLONE_GAPS:#x} of clone", errno.EPERM)
        thread.registers[RDI] &= ~CLONE_UNTRACED  # see leaks.py
        thread.save_registers()

    # System V

    def semctl(self, thread: Thread, which: int, index: int, command: int, result: Address) -> int | None:
        return self._hide_times(thread, command, result, offsets=(0, 16))

    def msgctl(self, thread: Thread, which: int, command: int, result: Address) -> int | None:
        return self._hide_times(thread, command, result, offsets=(0, 8, 16))

    def shmctl(self, thread: Thread, which: int, command: int, result: Address) -> int | None:
        return self._hide_times(thread, command, result, offsets=(8, 16, 24))

    def _hide_times(
        self, thread: Thread, command: int, result: Address, offsets: tuple[int, ...]
    ) -> int | None:
        """Replaces the real times in a status with the present. Programs ask only whether they are 0, for never."""
        if command != IPC_STAT:
            return None
        if failed := thread.execute():
            return failed
        for address in (result + IPC_OWNER_BYTES + each for each in offsets):
            if thread.memory.unpack("q", address)[0]:
                thread.memory.pack("q", address, self._metadata.read_clock_ns(thread.node) // SECOND)
        return 0
