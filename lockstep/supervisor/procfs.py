"""The invented /proc. The real one would show the host's load, memory and times, which differ in each run."""

import errno
import os
import re
import socket
import uuid
from functools import cache
from itertools import count

from sunder.lockstep.protocol import BEGIN_NS
from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.addresses import ANY_IPV6, Ports
from sunder.lockstep.supervisor.clock import MS, SECOND
from sunder.lockstep.supervisor.descriptors import draw_bytes
from sunder.lockstep.supervisor.gaps import Missing
from sunder.lockstep.supervisor.metadata import Metadata
from sunder.lockstep.supervisor.processor import CORES, V3
from sunder.lockstep.supervisor.scheduler import Node, Scheduler, Thread
from sunder.lockstep.supervisor.tcp import TcpSocket
from sunder.lockstep.supervisor.tracee import Address

RELEASE = "6.1.0-lockstep"
MEMORY_KB, FREE_KB, PROCESS_KB = 8 << 20, 6 << 20, 64 << 10
TICK_NS = 10 * MS

_IDLE = "0 0 0 0 0 0 0 0 0 0"
_MOUNTS = "/dev/sda / ext4 rw 0 0\nproc /proc proc rw 0 0\n"
FIXED = {
    "cpuinfo": "".join(
        f"processor\t: {core}\nvendor_id\t: AuthenticAMD\nmodel name\t: Lockstep\ncpu MHz\t\t: 2000.000\n"
        f"physical id\t: 0\ncore id\t\t: {core}\ncpu cores\t: {CORES}\n"
        f"flags\t\t: fpu tsc cx8 cmov mmx fxsr sse sse2 pni ssse3 cx16 sse4_1 sse4_2 popcnt aes lm {V3}\n\n"
        for core in range(CORES)
    ),
    "meminfo": f"MemTotal: {MEMORY_KB} kB\nMemFree: {FREE_KB} kB\nMemAvailable: {FREE_KB} kB\n"
    + "".join(
        f"{name}: 0 kB\n" for name in ("Buffers", "Cached", "SwapTotal", "SwapFree", "Shmem", "SReclaimable")
    )
    + "Hugepagesize: 2048 kB\n",
    "loadavg": "0.00 0.00 0.00 1/1 1\n",
    "version": f"Linux version {RELEASE}\n",
    "filesystems": "\text4\nnodev\tproc\n",
    "mounts": _MOUNTS,
    "swaps": "Filename\tType\tSize\tUsed\tPriority\n",
    "diskstats": f"   8       0 sda{' 0' * 17}\n",
    "vmstat": "".join(
        f"{name} 0\n" for name in ("pgpgin", "pgpgout", "pswpin", "pswpout", "pgfault", "pgmajfault")
    ),
    "net/dev": "Inter-|   Receive |  Transmit\n"
    " face |bytes packets errs drop fifo frame compressed multicast|bytes packets errs drop fifo colls carrier compressed\n"
    + "".join(f"{name:>6}:{' 0' * 16}\n" for name in ("lo", "eth0")),
    "net/if_inet6": "",
    "sys/fs/pipe-max-size": "1048576\n",
    "sys/kernel/osrelease": f"{RELEASE}\n",
    "sys/kernel/pid_max": "4194304\n",
    "sys/kernel/cap_last_cap": "40\n",
    "sys/kernel/ngroups_max": "65536\n",
    "sys/kernel/random/boot_id": "00000000-0000-4000-8000-000000000000\n",
    "sys/net/core/somaxconn": "4096\n",
    "sys/net/ipv4/ip_local_port_range": "32768\t60999\n",
    "sys/vm/overcommit_memory": "1\n",
    "sys/vm/max_map_count": "1048576\n",
    "sys/vm/swappiness": "0\n",
    "sys/fs/file-max": "1048576\n",
}
FIXED_FOR_PROCESSES = {
    "mounts": _MOUNTS,
    "mountinfo": "1 0 8:0 / / rw - ext4 /dev/sda rw\n2 1 0:4 / /proc rw - proc proc rw\n",
    "statm": f"{PROCESS_KB // 4} {PROCESS_KB // 4} 0 0 0 0 0\n",
    "cgroup": "0::/\n",
    "io": "".join(
        f"{name}: 0\n" for name in ("rchar", "wchar", "syscr", "syscw", "read_bytes", "write_bytes")
    ),
}

_REAL = re.compile(
    r"|(fd|cwd|root)(/.*)?|task|exe|maps|cmdline|environ|comm|limits|oom_score_adj|coredump_filter"
)
"""Matches the files of a process that do not depend on the host."""
_NUMBERED = re.compile(rb"(socket|pipe):\[(\d+)]")
_OF_PROCESS = re.compile(r"(self|thread-self|\d+)(?:/task/(\d+))?(?:/(.*))?")


class ProcFiles:
    def __init__(self, scheduler: Scheduler, ports: Ports[TcpSocket], metadata: Metadata) -> None:
        self._scheduler, self._ports, self._metadata = scheduler, ports, metadata

    def readlink(self, thread: Thread, name: Address, result: Address, room: int) -> int | None:
        return self.readlinkat(thread, linux.AT_FDCWD, name, result, room)

    def readlinkat(
        self, thread: Thread, folder: int, name: Address, result: Address, room: int
    ) -> int | None:
        """In the link of a descriptor, replaces the real number of a socket or a pipe with the one that `stat` shows."""
        if not thread.memory.read_text(name)[-1:].isdigit():
            return None
        size = thread.execute()
        if size < 0 or not (found := _NUMBERED.fullmatch(thread.memory.read(result, size))):
            return size
        known = self._metadata.find(thread.node, (_find_device(found[1]), int(found[2])))
        target = (b"%b:[%d]" % (found[1], known.number))[:room]
        thread.memory.write(result, target.ljust(size, b"\0"))
        return len(target)

    def is_invented(self, thread: Thread, name: Address) -> bool:
        """Whether this is the absolute path of a file that only `render` has. Raises Missing as that does."""
        path = thread.memory.read_text(name) if name else ""
        before, _, below = os.path.normpath(path).partition("/proc/")
        return not (before or _OF_PROCESS.fullmatch(below)) and self.render(thread, below) is not None

    def render(self, thread: Thread, name: str) -> str | None:
        """Returns the content of a file below /proc, or None if the real one may be opened. Raises OSError."""
        if not name:
            return None
        if (found := _OF_PROCESS.fullmatch(name)) is None:
            return self._render_general(thread, name)
        ids = {"self": thread.process.local_id, "thread-self": thread.local_id}
        subject = thread.node.threads.get(int(found[2] or ids.get(found[1]) or found[1]))
        file = found[3] or ""
        if subject is None:
            raise FileNotFoundError(errno.ENOENT, name)
        if _REAL.fullmatch(file):
            return None
        if file in ("stat", "status"):
            return _describe(subject, file)
        if file == "auxv":
            return os.fsdecode(subject.process.auxiliary_vector)
        if file == "smaps":
            return "".join(map(_describe_mapping, linux.read_proc(subject.tid, "maps").splitlines()))
        if file.startswith("net/"):
            return self._render_general(thread, file)
        if file not in FIXED_FOR_PROCESSES:
            raise Missing(_quote(f"PID/{file.partition('/')[0]}"), errno.ENOENT, _quote(name))
        return FIXED_FOR_PROCESSES[file]

    def list_top(self, node: Node) -> list[str]:
        """Returns the folders in /proc."""
        return [*(str(each.local_id) for each in node.processes), "self"]

    def _render_general(self, thread: Thread, name: str) -> str:
        if name == "uptime":
            return f"{self._scheduler.now_ns / SECOND:.2f} 0.00\n"
        if name == "stat":
            cores = "".join(f"cpu{core} {_IDLE}\n" for core in (" ", *range(CORES)))
            booted = (thread.node.clock.epoch_ns - BEGIN_NS) // SECOND
            return f"{cores}ctxt 0\nbtime {booted}\nprocesses 1\nprocs_running 1\nprocs_blocked 0\n"
        if name == "sys/kernel/hostname":
            return f"{thread.node.name}\n"
        if name == "sys/kernel/random/uuid":
            return f"{uuid.UUID(bytes=draw_bytes(self._scheduler, thread, 16), version=4)}\n"
        if name == "net/tcp":  # start scripts ask `ss` or `lsof` whether a port is open
            listeners = [
                each
                for each in self._ports.list_all(thread.node)
                if each.is_listening and each.local.address != ANY_IPV6
            ]
            return "".join(
                ["  sl  local_address rem_address   st\n", *map(self._describe_listener, count(), listeners)]
            )
        if name == "net/route":
            titles = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT"
            route = f"eth0 00{_as_hex(thread.node.address)[2:]} 00000000 0001 0 0 0 00FFFFFF 0 0 0"
            return f"{titles}\n{route}\n".replace(" ", "\t")
        if name == "net/snmp":  # shows whether a client has asked its database at all
            return f"Ip: OutRequests\nIp: {thread.node.packets_sent}\n"
        if name not in FIXED:
            raise Missing(_quote(name), errno.ENOENT, _quote(name))
        return FIXED[name]

    def _describe_listener(self, number: int, listener: TcpSocket) -> str:
        place = f"{_as_hex(listener.local.address)}:{listener.local.port:04X}"
        inode = self._metadata.find(listener.node, listener.key).number
        return f"{number:4}: {place} 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 {inode} 1 0 100 0 0 10 0\n"


def _as_hex(address: str) -> str:
    return socket.inet_aton(address)[::-1].hex().upper()


def _quote(name: str) -> str:
    return f"/proc/{name}".encode(errors="replace").decode()


@cache
def _find_device(kind: bytes) -> int:
    """Returns the real device of all sockets, or that of all pipes."""
    ends = os.pipe() if kind == b"pipe" else [socket.socket(socket.AF_UNIX).detach()]
    device = os.fstat(ends[0]).st_dev
    for each in ends:
        os.close(each)
    return device


def _describe_mapping(line: str) -> str:
    span, rights, offset, _, _, *path = line.split(None, 5)
    start, end = (int(each, 16) for each in span.split("-"))
    used = "".join(f"{name}: 0 kB\n" for name in ("Rss", "Pss", "Shared_Dirty", "Private_Dirty", "Swap"))
    return f"{span} {rights} {offset} 00:00 0 {''.join(path)}\nSize: {end - start >> 10} kB\n{used}"


def _describe(thread: Thread, file: str) -> str:
    process, status = thread.process, linux.Status(thread.tid)
    parent = next((each.local_id for each in thread.node.processes if each.pid == int(status["PPid"])), 1)
    group, session = (status[name].split()[-1] for name in ("NSpgid", "NSsid"))
    state = "T" if process.is_stopped else "S" if thread.wait else "R"
    if file == "status":
        fields = {name: status[name] for name in ("Name", "Umask", "Threads")}
        fields |= {
            "State": state,
            "Tgid": process.local_id,
            "Pid": thread.local_id,
            "PPid": parent,
            "TracerPid": 0,
            "Groups": " ".join(map(str, thread.supplementary_groups)),
        }
        fields |= {
            n: "\t".join(map(str, (*ids, ids[1])))
            for n, ids in (("Uid", thread.users), ("Gid", thread.groups))
        }
        fields |= {name: status[name] for name in ("SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt")}
        fields |= dict.fromkeys(("VmPeak", "VmSize", "VmHWM", "VmRSS"), f"{PROCESS_KB} kB")
        return "".join(f"{name}:\t{value}\n" for name, value in fields.items())
    stack = (
        linux.read_proc(thread.tid, "stat").rpartition(") ")[2].split()[25]
    )  # the JVM looks for its stack here
    numbers = [
        parent,
        group,
        session,
        0,
        -1,
        *[0] * 9,
        20,
        0,
        len(process.threads),
        0,
        process.started_ns // TICK_NS,
    ]
    numbers += [PROCESS_KB << 10, PROCESS_KB // 4, (1 << 64) - 1, 0, 0, stack, *[0] * 24]
    return f"{thread.local_id} ({status['Name']}) {state} {' '.join(map(str, numbers))}\n"
