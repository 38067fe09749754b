"""The invented machine and its users.

A user namespace without root has only one real user. So the supervisor remembers which ids a thread believes to have,
and they decide nothing about files.
"""

import errno
import os
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, RUSAGE_THREAD

from sunder.lockstep.supervisor import go
from sunder.lockstep.supervisor.clock import SECOND, US
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.processor import CORES
from sunder.lockstep.supervisor.procfs import FREE_KB, MEMORY_KB, PROCESS_KB, RELEASE, TICK_NS
from sunder.lockstep.supervisor.scheduler import Scheduler, Thread
from sunder.lockstep.supervisor.time import write_span_ns
from sunder.lockstep.supervisor.tracee import Address, Long

Ids = tuple[int, int, int]
KEEP = -1
ALL_CORES = (1 << CORES) - 1
NAME_BYTES = 65
GROUPS_MAX = 65_536


class System:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def uname(self, thread: Thread, result: Address) -> int:
        failed = thread.execute()
        if not failed:
            thread.memory.pack(
                f"{NAME_BYTES}s{NAME_BYTES}s", result + 2 * NAME_BYTES, RELEASE.encode(), b"#1 SMP"
            )
        return failed

    def sysinfo(self, thread: Thread, result: Address) -> int:
        uptime_s = self._scheduler.now_ns // SECOND
        thread.memory.pack("q24xqq32xH22xI4x", result, uptime_s, MEMORY_KB << 10, FREE_KB << 10, 1, 1)
        return 0

    def getrusage(self, thread: Thread, who: int, result: Address) -> int:
        used_ns = {RUSAGE_SELF: thread.process.cpu_ns, RUSAGE_THREAD: thread.cpu_ns, RUSAGE_CHILDREN: 0}
        if who not in used_ns:
            return -errno.EINVAL
        thread.memory.pack("32xq104x", result, PROCESS_KB)
        write_span_ns(thread, result, used_ns[who], US)
        return 0

    def times(self, thread: Thread, result: Address) -> int:
        thread.memory.pack("q24x", result, thread.process.cpu_ns // TICK_NS)
        return self._scheduler.now_ns // TICK_NS

    def adjtimex(self, thread: Thread, result: Address) -> int:
        """Says that the clock is synchronized, whatever faults have done to it."""
        if thread.memory.unpack("i", result)[0]:
            return -errno.EPERM
        thread.memory.pack("208x", result)
        return 0

    # Scheduling

    def getpriority(self, thread: Thread, kind: int, tid: int) -> int:
        return 20 - _find(thread, tid if kind == os.PRIO_PROCESS else 0).scheduling.niceness

    def setpriority(self, thread: Thread, kind: int, tid: int, niceness: int) -> int:
        return _reschedule(
            thread, tid if kind == os.PRIO_PROCESS else 0, niceness=min(max(-20, niceness), 19)
        )

    def sched_getscheduler(self, thread: Thread, tid: int) -> int:
        return _find(thread, tid).scheduling.policy

    def sched_setscheduler(self, thread: Thread, tid: int, policy: int) -> int:
        return _reschedule(thread, tid, policy=policy)

    def sched_getparam(self, thread: Thread, tid: int, result: Address) -> int:
        _find(thread, tid)
        thread.memory.pack("i", result, 0)
        return 0

    def sched_setparam(self, thread: Thread, tid: int) -> int:
        return _reschedule(thread, tid)

    def sched_rr_get_interval(self, thread: Thread, tid: int, result: Address) -> int:
        write_span_ns(thread, result, TICK_NS)
        return 0

    def sched_getaffinity(self, thread: Thread, tid: int, size: Long, result: Address) -> int:
        cores = _find(thread, tid).scheduling.cores & ALL_CORES
        thread.memory.pack("q", result, go.limit_cores(thread, size, cores))
        return 8

    def sched_setaffinity(self, thread: Thread, tid: int, size: Long, mask: Address) -> int:
        if not (wanted := int.from_bytes(thread.memory.read(mask, min(size, 128)), "little")):
            return -errno.EINVAL
        if not wanted & ALL_CORES:
            raise Missing(f"more than {CORES} cores", errno.EINVAL, "affinity")
        return _reschedule(thread, tid, cores=wanted)

    def getcpu(self, thread: Thread, core: Address, group: Address) -> int:
        thread.memory.pack("i", core, 0)
        thread.memory.pack("i", group, 0)
        return 0

    # Users

    def getuid(self, thread: Thread) -> int:
        return thread.users[0]

    def geteuid(self, thread: Thread) -> int:
        return thread.users[1]

    def getgid(self, thread: Thread) -> int:
        return thread.groups[0]

    def getegid(self, thread: Thread) -> int:
        return thread.groups[1]

    def getresuid(self, thread: Thread, real: Address, effective: Address, saved: Address) -> int:
        return _tell(thread, thread.users, (real, effective, saved))

    def getresgid(self, thread: Thread, real: Address, effective: Address, saved: Address) -> int:
        return _tell(thread, thread.groups, (real, effective, saved))

    def setuid(self, thread: Thread, user: int) -> int:
        other = KEEP if thread.users[1] else user
        return self.setresuid(thread, other, user, other)

    def setreuid(self, thread: Thread, real: int, effective: int) -> int:
        return self.setresuid(thread, real, effective, KEEP if real == KEEP else effective)

    def setresuid(self, thread: Thread, real: int, effective: int, saved: int) -> int:
        if thread.users[1] and not {real, effective, saved} <= {KEEP, *thread.users}:
            return -errno.EPERM
        thread.users = _replace(thread.users, (real, effective, saved))
        return 0

    def setgid(self, thread: Thread, group: int) -> int:
        other = KEEP if thread.users[1] else group
        return self.setresgid(thread, other, group, other)

    def setregid(self, thread: Thread, real: int, effective: int) -> int:
        return self.setresgid(thread, real, effective, KEEP if real == KEEP else effective)

    def setresgid(self, thread: Thread, real: int, effective: int, saved: int) -> int:
        if not (thread.node.has_root or {real, effective, saved} <= {KEEP, *thread.groups}):
            return -errno.EPERM
        thread.groups = _replace(thread.groups, (real, effective, saved))
        return 0

    def getgroups(self, thread: Thread, room: int, result: Address) -> int:
        groups = thread.supplementary_groups
        if room:
            if room < len(groups):
                return -errno.EINVAL
            thread.memory.pack(f"{len(groups)}I", result, *groups)
        return len(groups)

    def setgroups(self, thread: Thread, count: int, groups: Address) -> int:
        """Does not ask for the user, because `setpriv` keeps this right while it changes the user."""
        if not thread.node.has_root:
            return -errno.EPERM
        if not 0 <= count <= GROUPS_MAX:
            return -errno.EINVAL
        thread.supplementary_groups = (*sorted(thread.memory.unpack(f"{count}I", groups)),) if count else ()
        return 0


def _find(thread: Thread, tid: int) -> Thread:
    if (found := thread.node.threads.get(tid or thread.local_id)) is None:
        raise OSError(errno.ESRCH, "")
    return found


def _reschedule(thread: Thread, tid: int, **changes: int) -> int:
    found = _find(thread, tid)
    found.scheduling = found.scheduling._replace(**changes)
    return 0


def _tell(thread: Thread, ids: Ids, addresses: tuple[Address, ...]) -> int:
    for address, each in zip(addresses, ids, strict=True):
        thread.memory.pack("i", address, each)
    return 0


def _replace(old: Ids, new: Ids) -> Ids:
    real, effective, saved = (
        before if after == KEEP else after for before, after in zip(old, new, strict=True)
    )
    return real, effective, saved
