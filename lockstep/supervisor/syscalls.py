"""The table of all system calls of x86-64 that lockstep knows. Any other call ends the run.

    turn(model)     The call may affect other threads, or wait. Another thread may get the turn first.
    quiet(model)    The call concerns only its thread. It takes no time, and the thread continues at once.
    KERNEL          The real kernel answers at once, and its answer does not depend on the host. Nothing stops.
    an errno        The call fails, as on a kernel without this feature or for a user without this right.

A model gets the thread and as many arguments as it declares: `int` has 32 bits, `Address` and `Long` have 64.
"""

from __future__ import annotations

import errno
import inspect
import struct
from collections.abc import Callable, Mapping
from operator import itemgetter

from sunder.lockstep.protocol import REQUEST
from sunder.lockstep.supervisor import interfaces
from sunder.lockstep.supervisor.clock import SPIN
from sunder.lockstep.supervisor.kernel import Kernel
from sunder.lockstep.supervisor.scheduler import Modelled, Outcome, Thread
from sunder.lockstep.supervisor.tracee import ARGUMENTS

KERNEL, ABSENT, FORBIDDEN = 0, errno.ENOSYS, errno.EPERM
EXECVE, EXIT, KILL, EXIT_GROUP, EXECVEAT = 59, 60, 62, 231, 322

EPOLL_PWAIT, GO_POLL = 281, {2: 128, 3: 0, 4: 0}
"""Go's scheduler calls `epoll_pwait` with these arguments before each wait, and never in a loop. The call cannot block,
so the kernel answers it. That saves about a tenth of the stops of etcd."""

Table = Mapping[int, tuple[str, Modelled | int]]


def turn(model: Callable[..., Outcome], *, unless: Callable[[Thread], bool] | bool = False) -> Modelled:
    kinds = [each.annotation for each in inspect.signature(model).parameters.values()][1:]
    codes, used = ["8x"] * (max(ARGUMENTS) + 1), ARGUMENTS[: len(kinds)]
    for register, kind in zip(used, kinds, strict=True):
        codes[register] = {"int": "i4x", "Address": "q", "Long": "q"}[kind]
    order = itemgetter(*map(sorted(used).index, used)) if len(used) > 1 else itemgetter(slice(None))
    return Modelled(model, struct.Struct("".join(codes)).unpack_from, order, unless)


def quiet(model: Callable[..., Outcome]) -> Modelled:
    return turn(model, unless=True)


def _run_in_kernel(thread: Thread) -> None:
    return None


def _succeed(thread: Thread) -> int:
    return 0


def build_table(kernel: Kernel, request: Callable[..., Outcome]) -> Table:
    """`request` answers the controller."""
    io, files, sockets, polling = kernel.descriptors, kernel.files, kernel.sockets, kernel.polling
    signals, processes, time, system = kernel.signals, kernel.processes, kernel.time, kernel.system
    # fmt: off
    return {
        # Reading and writing
        0: ("read", turn(io.read, unless=io.is_regular)),
        17: ("pread64", turn(io.pread, unless=io.is_regular)),
        19: ("readv", turn(io.readv, unless=io.is_regular)),
        295: ("preadv", turn(io.preadv, unless=io.is_regular)),
        327: ("preadv2", turn(io.preadv, unless=io.is_regular)),
        45: ("recvfrom", turn(io.recvfrom)),
        47: ("recvmsg", turn(io.recvmsg)),
        1: ("write", turn(io.write)),
        18: ("pwrite64", turn(io.pwrite)),
        20: ("writev", turn(io.writev)),
        296: ("pwritev", turn(io.pwritev)),
        328: ("pwritev2", turn(io.pwritev2)),
        44: ("sendto", turn(io.sendto)),
        46: ("sendmsg", turn(io.sendmsg)),
        40: ("sendfile", turn(io.sendfile)),
        3: ("close", quiet(io.close)),
        33: ("dup2", quiet(io.dup2)),
        292: ("dup3", quiet(io.dup2)),
        436: ("close_range", quiet(io.close_range)),
        318: ("getrandom", quiet(io.getrandom)),
        **_all(KERNEL, lseek=8, pipe=22, dup=32, pipe2=293, eventfd=284, eventfd2=290, memfd_create=319),
        **_all(ABSENT, recvmmsg=299, sendmmsg=307, splice=275, tee=276, vmsplice=278),
        **_all(ABSENT, copy_file_range=326, io_setup=206, io_uring_setup=425),
        # Waiting for descriptors
        7: ("poll", turn(polling.poll)),
        271: ("ppoll", turn(polling.ppoll)),
        23: ("select", turn(polling.select)),
        270: ("pselect6", turn(polling.pselect)),
        232: ("epoll_wait", turn(polling.epoll_wait)),
        281: ("epoll_pwait", turn(polling.epoll_pwait)),
        **_all(KERNEL, epoll_create=213, epoll_create1=291, epoll_ctl=233),
        **_all(KERNEL, inotify_init=253, inotify_init1=294, inotify_add_watch=254, inotify_rm_watch=255),
        **_all(ABSENT, epoll_pwait2=441),
        # Sockets
        41: ("socket", quiet(sockets.socket)),
        49: ("bind", turn(sockets.bind)),
        50: ("listen", turn(sockets.listen)),
        43: ("accept", turn(sockets.accept)),
        288: ("accept4", turn(sockets.accept)),
        42: ("connect", turn(sockets.connect)),
        51: ("getsockname", quiet(sockets.getsockname)),
        52: ("getpeername", quiet(sockets.getpeername)),
        54: ("setsockopt", quiet(sockets.setsockopt)),
        55: ("getsockopt", quiet(sockets.getsockopt)),
        16: ("ioctl", quiet(interfaces.ioctl)),
        **_all(KERNEL, shutdown=48, socketpair=53),
        # Files and folders
        2: ("open", turn(files.open, unless=files.only_reads)),
        257: ("openat", turn(files.openat, unless=files.only_reads)),
        85: ("creat", turn(files.creat)),
        **_all(turn(files.change_name), mkdir=83, rmdir=84, unlink=87, mknod=133),
        **_all(turn(files.change_name_at), mkdirat=258, unlinkat=263, mknodat=259),
        82: ("rename", turn(files.rename)),
        **_all(turn(files.renameat), renameat=264, renameat2=316),
        86: ("link", turn(files.link)),
        265: ("linkat", turn(files.linkat)),
        88: ("symlink", turn(files.symlink)),
        266: ("symlinkat", turn(files.symlinkat)),
        76: ("truncate", turn(files.truncate)),
        77: ("ftruncate", turn(files.ftruncate)),
        285: ("fallocate", turn(files.fallocate)),
        **_all(turn(files.fsync), fsync=74, fdatasync=75),
        **_all(turn(files.sync), sync=162, syncfs=306),
        26: ("msync", turn(files.msync)),
        277: ("sync_file_range", turn(_succeed)),  # it makes nothing durable
        217: ("getdents64", quiet(files.getdents)),
        **_all(quiet(files.stat), stat=4, fstat=5, lstat=6),
        262: ("newfstatat", quiet(files.fstatat)),
        **_all(quiet(files.statfs), statfs=137, fstatfs=138),
        92: ("chown", quiet(files.chown)),
        93: ("fchown", quiet(files.fchown)),
        94: ("lchown", quiet(files.lchown)),
        260: ("fchownat", quiet(files.fchownat)),
        280: ("utimensat", quiet(files.utimensat)),
        **_all(KERNEL, access=21, faccessat=269, faccessat2=439, readlink=89, readlinkat=267, umask=95),
        **_all(KERNEL, getcwd=79, chdir=80, fchdir=81, chmod=90, fchmod=91, fchmodat=268, fadvise64=221, readahead=187),
        **_all(KERNEL, utime=132, utimes=235, futimesat=261),
        **_all(errno.EOPNOTSUPP, setxattr=188, lsetxattr=189, fsetxattr=190, getxattr=191, lgetxattr=192, fgetxattr=193),
        **_all(errno.EOPNOTSUPP, listxattr=194, llistxattr=195, flistxattr=196),
        **_all(errno.EOPNOTSUPP, removexattr=197, lremovexattr=198, fremovexattr=199, name_to_handle_at=303),
        **_all(ABSENT, statx=332, openat2=437, fchmodat2=452, cachestat=451),
        # Locks, and messages of System V
        202: ("futex", turn(kernel.futexes.futex)),
        72: ("fcntl", turn(signals.fcntl, unless=signals.is_no_lock)),
        **_all(turn(signals.lock), flock=73, semop=65, msgsnd=69, msgrcv=70),
        220: ("semtimedop", turn(signals.semtimedop)),
        **_all(KERNEL, semget=64, semctl=66, msgget=68, msgctl=71, set_robust_list=273, membarrier=324),
        **_all(ABSENT, futex_waitv=449, rseq=334, mq_open=240),
        # Time
        35: ("nanosleep", turn(time.nanosleep)),
        230: ("clock_nanosleep", turn(time.clock_nanosleep)),
        24: ("sched_yield", turn(time.sched_yield)),
        SPIN: ("reads the clock in a loop", turn(time.sched_yield)),
        228: ("clock_gettime", turn(time.clock_gettime)),
        229: ("clock_getres", quiet(time.clock_getres)),
        96: ("gettimeofday", turn(time.gettimeofday)),
        201: ("time", turn(time.time)),
        37: ("alarm", quiet(signals.alarm)),
        36: ("getitimer", quiet(signals.getitimer)),
        38: ("setitimer", quiet(signals.setitimer)),
        283: ("timerfd_create", quiet(signals.timerfd_create)),
        286: ("timerfd_settime", quiet(signals.timerfd_settime)),
        287: ("timerfd_gettime", quiet(signals.timerfd_gettime)),
        159: ("adjtimex", quiet(system.adjtimex)),
        **_all(FORBIDDEN, settimeofday=164, clock_settime=227, clock_adjtime=305),
        **_all(ABSENT, timer_create=222),
        # Processes and signals
        **_all(turn(_run_in_kernel), execve=EXECVE, execveat=EXECVEAT, exit_group=EXIT_GROUP),
        EXIT: ("exit", turn(processes.exit)),
        61: ("wait4", turn(signals.wait4)),
        247: ("waitid", turn(signals.waitid)),
        **_all(turn(signals.kill), kill=KILL, rt_sigqueueinfo=129),
        200: ("tkill", turn(signals.tkill)),
        **_all(turn(signals.tgkill), tgkill=234, rt_tgsigqueueinfo=297),
        34: ("pause", turn(signals.pause)),
        130: ("rt_sigsuspend", turn(signals.sigsuspend)),
        128: ("rt_sigtimedwait", turn(signals.sigtimedwait)),
        289: ("signalfd4", quiet(signals.signalfd)),
        **_all(KERNEL, clone=56, fork=57, vfork=58, set_tid_address=218, prctl=157, arch_prctl=158, personality=135),
        **_all(KERNEL, rt_sigaction=13, rt_sigprocmask=14, rt_sigreturn=15, rt_sigpending=127, sigaltstack=131),
        **_all(KERNEL, getpid=39, gettid=186, getppid=110, setpgid=109, getpgid=121, getpgrp=111, setsid=112, getsid=124),
        **_all(KERNEL, getrlimit=97, setrlimit=160, prlimit64=302, capget=125, capset=126),
        **_all(ABSENT, clone3=435, pidfd_open=434, pidfd_send_signal=424, seccomp=317, kcmp=312, landlock_create_ruleset=444),
        **_all(FORBIDDEN, ptrace=101, process_vm_readv=310, process_vm_writev=311, perf_event_open=298, userfaultfd=323),
        # Memory
        9: ("mmap", quiet(processes.mmap)),
        10: ("mprotect", quiet(files.mprotect)),
        25: ("mremap", quiet(processes.mremap)),
        30: ("shmat", quiet(processes.shmat)),
        **_all(KERNEL, brk=12, munmap=11, madvise=28, mincore=27, shmget=29, shmctl=31, shmdt=67),
        **_all(quiet(_succeed), mlock=149, mlock2=325, munlock=150, mlockall=151, munlockall=152),
        **_all(ABSENT, mbind=237, set_mempolicy=238, get_mempolicy=239, move_pages=279, pkey_alloc=330, mseal=462),
        # The machine and its users
        63: ("uname", quiet(system.uname)),
        99: ("sysinfo", quiet(system.sysinfo)),
        98: ("getrusage", quiet(system.getrusage)),
        100: ("times", quiet(system.times)),
        204: ("sched_getaffinity", quiet(system.sched_getaffinity)),
        309: ("getcpu", quiet(system.getcpu)),
        **_all(quiet(_succeed), sched_setaffinity=203, setpriority=141, sched_setscheduler=144, sched_setparam=142),
        **_all(quiet(_succeed), sched_getscheduler=145, ioprio_set=251, ioprio_get=252),
        **_all(KERNEL, getpriority=140, sched_getparam=143, sched_get_priority_max=146, sched_get_priority_min=147),
        **_all(ABSENT, sched_setattr=314, sched_getattr=315, keyctl=250, add_key=248),
        102: ("getuid", quiet(system.getuid)),
        107: ("geteuid", quiet(system.geteuid)),
        104: ("getgid", quiet(system.getgid)),
        108: ("getegid", quiet(system.getegid)),
        118: ("getresuid", quiet(system.getresuid)),
        120: ("getresgid", quiet(system.getresgid)),
        105: ("setuid", quiet(system.setuid)),
        113: ("setreuid", quiet(system.setreuid)),
        117: ("setresuid", quiet(system.setresuid)),
        106: ("setgid", quiet(system.setgid)),
        114: ("setregid", quiet(system.setregid)),
        119: ("setresgid", quiet(system.setresgid)),
        122: ("setfsuid", quiet(system.geteuid)),
        123: ("setfsgid", quiet(system.getegid)),
        115: ("getgroups", quiet(system.getgroups)),
        116: ("setgroups", quiet(system.setgroups)),
        **_all(FORBIDDEN, mount=165, umount2=166, chroot=161, unshare=272, setns=308, sethostname=170, syslog=103),
        REQUEST: ("asks the supervisor", turn(request)),
    }
    # fmt: on


def _all(how: Modelled | int, **numbers: int) -> Table:
    return {number: (name, how) for name, number in numbers.items()}


def build_filter(table: Table) -> list[int]:
    """Returns the seccomp filter for a table. It lets every call stop, except those that need no model."""
    load, jump_if_equal, finish = 0x20, 0x15, 0x06
    allow, stop, fail, kill, x86_64 = 0x7FFF0000, 0x7FF00000, 0x50000, 0x80000000, 0xC000003E

    def encode(code: int, value: int, if_true: int = 0, if_false: int = 0) -> int:
        return code | if_true << 16 | if_false << 24 | value << 32

    program = [encode(load, 4), encode(jump_if_equal, x86_64, 1), encode(finish, kill), encode(load, 0)]
    program += [
        encode(jump_if_equal, 0xFFFFFFFF, 0, 1),
        encode(finish, allow),
    ]  # a call that the supervisor has skipped
    for number, (_, how) in table.items():
        if isinstance(how, int):
            program += [encode(jump_if_equal, number, 0, 1), encode(finish, fail | how if how else allow)]
    for offset, value in {0: EPOLL_PWAIT, **{16 + 8 * n: each for n, each in GO_POLL.items()}}.items():
        program += [encode(load, offset), encode(jump_if_equal, value, 1), encode(finish, stop)]
    is_from_libc = [encode(load, 16 + 8 * 5), encode(jump_if_equal, 8, 0, 1)]  # Go gives no size for its mask
    return [*program, *is_from_libc, encode(finish, stop), encode(finish, allow)]
