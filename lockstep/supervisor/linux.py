"""The calls of the real kernel that Python's standard library lacks. All numbers are those of x86-64."""

import ctypes
import errno
import os
import select
import signal
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from functools import cache

from sunder.machine.syscalls import Call

CLONE_VM, CLONE_THREAD, CLONE_CHILD_CLEARTID = 0x100, 0x10000, 0x200000
NEWNS, NEWUTS, NEWIPC, NEWUSER, NEWPID, NEWNET = (1 << bit for bit in (17, 26, 27, 28, 29, 30))
MS_BIND, MS_REC, MS_PRIVATE = 0x1000, 0x4000, 0x40000
AT_FDCWD = -100
RWF_DSYNC, RWF_SYNC, RWF_APPEND = 2, 4, 16
PR_SET_PDEATHSIG, PR_CAPBSET_DROP, PR_SET_TSC, PR_SET_NO_NEW_PRIVS = 1, 24, 26, 38
ARCH_SET_CPUID = 0x1012
ADDR_NO_RANDOMIZE = 0x40000
SECCOMP_SET_MODE_FILTER = 1

_LIBC = ctypes.CDLL(None, use_errno=True)
_LIBC.syscall.restype = ctypes.c_long

ptrace = ctypes.PyDLL(None).ptrace
"""Returns -1 if the thread is gone. Its next status then says so. Pass addresses with `ctypes.byref`."""


def call(number: Call, *arguments: int | bytes | str) -> int:
    """Makes a system call. Raises OSError if it fails."""
    words = [ctypes.c_long(each) if isinstance(each, int) else os.fsencode(each) for each in arguments]
    result = _LIBC.syscall(ctypes.c_long(number), *words, *[ctypes.c_long()] * (6 - len(words)))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def unshare(namespaces: int) -> None:
    call(Call.unshare, namespaces)


def enter_namespaces(pidfd: int, namespaces: int) -> None:
    call(Call.setns, pidfd, namespaces)


def mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    call(Call.mount, source, target, kind, flags, options)


def unmount(target: str) -> None:
    detach = 2
    call(Call.umount2, target, detach)


def restrict_mount(target: str, options: int, *, is_recursive: bool = False) -> None:
    """Adds options to a mount. They have the bits of `statvfs`, such as `os.ST_RDONLY`."""
    attributes = options.to_bytes(32, "little")
    call(Call.mount_setattr, AT_FDCWD, target, 0x8000 if is_recursive else 0, attributes, len(attributes))


def bind_read_only(source: str, target: str) -> None:
    """Shows a folder, and all mounts below it, at another path where nobody can change them."""
    mount(source, target, flags=MS_BIND | MS_REC)
    restrict_mount(target, os.ST_RDONLY, is_recursive=True)


def change_root(folder: str) -> None:
    """Makes a mount the root of this mount namespace, and removes all mounts outside of it."""
    os.chdir(folder)
    call(Call.pivot_root, ".", ".")
    unmount(".")
    os.chdir("/")


def prctl(option: int, value: int) -> None:
    call(Call.prctl, option, value)


def turn_off_random_addresses() -> None:
    call(Call.personality, ADDR_NO_RANDOMIZE)


def reset_signal_actions() -> None:
    """Stops ignoring any signal. That includes those which the C library keeps for itself."""
    for number in {*range(1, signal.NSIG)} - {signal.SIGKILL, signal.SIGSTOP}:
        call(Call.rt_sigaction, number, bytes(32), 0, 8)


def install_filter(instructions: Sequence[int]) -> None:
    """Installs a seccomp filter, which all children inherit. Each number is one instruction of classic BPF."""
    keep_speculation = 4  # older kernels would slow down every process that has a filter
    code = (ctypes.c_uint64 * len(instructions))(*instructions)
    program = (ctypes.c_uint64 * 2)(len(instructions), ctypes.addressof(code))
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    call(Call.seccomp, SECCOMP_SET_MODE_FILTER, keep_speculation, ctypes.addressof(program))


def open_process(pid: int) -> int:
    """Returns a pidfd. A Python that was built for old kernels, as conda-forge's is, has no function for that."""
    return call(Call.pidfd_open, pid)


def close_from(first: int) -> None:
    """Closes all descriptors from this one on. In some builds, `os.closerange` makes one call for each number."""
    call(Call.close_range, first, 2**32 - 1)


def copy_descriptor(pidfd: int, number: int) -> int:
    """Returns a copy of another process's file descriptor, as `dup` would make it."""
    return call(Call.pidfd_getfd, pidfd, number, 0)


def open_in_root(root: int, path: str, flags: int, mode: int = 0) -> int:
    """Opens a path as if the open folder `root` were the root. No link can lead out of it."""
    in_root = 0x10
    how = (ctypes.c_uint64 * 3)(flags | os.O_CLOEXEC, mode, in_root)
    for _ in range(100):
        with suppress(BlockingIOError):  # a rename anywhere on the host makes the kernel distrust `..`
            return call(Call.openat2, root, path, ctypes.addressof(how), ctypes.sizeof(how))
    raise BlockingIOError(errno.EAGAIN, path)


@contextmanager
def closing(fd: int) -> Generator[int]:
    try:
        yield fd
    finally:
        os.close(fd)


def has_hung_up(fd: int) -> bool:
    """Whether the other end of a pipe or a socket is closed, or has shut down both directions."""
    poller = select.poll()
    poller.register(fd, 0)
    return bool(poller.poll(0))


def make_folders(root: int, path: str) -> int:
    """Opens a folder as `open_in_root` does. Makes it first if it is missing."""
    with suppress(FileNotFoundError):
        return open_in_root(root, path, os.O_PATH | os.O_DIRECTORY)
    with closing(make_folders(root, os.path.dirname(path))) as parent:
        os.mkdir(os.path.basename(path), dir_fd=parent)
    return open_in_root(root, path, os.O_PATH | os.O_DIRECTORY)


def find_mount(fd: int) -> str:
    """Returns the id of the mount through which a file was opened."""
    return read_proc(os.getpid(), f"fdinfo/{fd}").partition("mnt_id:")[2].split()[0]


def read_path(link: str) -> str:
    """Returns the target of a link in /proc, or "" if it is longer than PATH_MAX."""
    try:
        return os.readlink(link)
    except OSError as problem:
        if problem.errno != errno.ENAMETOOLONG:
            raise
        return ""


def read_proc(tid: int, name: str) -> str:
    """Returns a file about a thread from the real /proc."""
    with open(f"/proc/{tid}/{name}", "rb", buffering=0) as file:
        return os.fsdecode(file.readall())


class Status:
    """The fields of a thread's file `status` in the real /proc."""

    def __init__(self, tid: int) -> None:
        self._text = "\n" + read_proc(tid, "status")

    def __getitem__(self, name: str) -> str:
        return self._text.partition(f"\n{name}:\t")[2].partition("\n")[0]


def avoid_own_vdso() -> None:
    """Makes this process read clocks by system calls, so that it never executes `rdtsc`. Raises OSError if it cannot."""
    vdso = ctypes.CDLL("linux-vdso.so.1", os.RTLD_NOLOAD)
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        for number in (Call.clock_gettime, Call.gettimeofday, Call.time):
            address = ctypes.cast(vdso[f"__vdso_{number.name}"], ctypes.c_void_p).value or 0
            os.pwrite(
                memory.fileno(), bytes([0xB8, number, 0, 0, 0, 0x0F, 0x05, 0xC3]), address
            )  # mov, syscall, ret


@cache
def has_direct_tmpfs() -> bool:
    """Whether files in memory accept O_DIRECT."""
    with open(call(Call.memfd_create, b"probe", 0)) as file:
        try:
            os.close(os.open(f"/proc/self/fd/{file.fileno()}", os.O_DIRECT))
        except OSError:
            return False
    return True
