"""The clocks of a node. Programs read them without a system call, through a vDSO that replaces the kernel's.

Each process maps two pages of one file: the time, and the vDSO. The supervisor writes the time before a thread runs.
Each reading adds 200 ns, so a loop that waits for a time ends. After READINGS_MAX readings, it lets others run.
"""

import mmap
import struct

from sunder.lockstep.protocol import BEGIN_NS
from sunder.models.wallclock import TRUE

US, MS, SECOND = 1_000, 1_000_000, 1_000_000_000
NEVER = 1 << 62

BOOT_NS = 1_000 * SECOND
"""The monotonic clock when the controller starts."""

WALL_CLOCKS = (0, 5, 11)
"""CLOCK_REALTIME, CLOCK_REALTIME_COARSE and CLOCK_TAI. The vDSO leaves clocks of CPU time to a system
call. All other clocks show the monotonic time."""

FILE = "/dev/.clock"
ADDRESS, PAGE_BYTES = 0x7E00_0000_0000, 4096
VDSO = ADDRESS + PAGE_BYTES
SCRATCH = ADDRESS + 1024
"""Memory for the arguments of system calls that the supervisor changes."""

ZEROS = ADDRESS + 2048
"""Memory that nothing writes to."""
NOW, READINGS_LEFT, WALL_OFFSET = range(3)
READINGS_MAX = 500
SPIN = 1001
"""The system call that the vDSO makes after READINGS_MAX readings."""

_FUNCTIONS = {"__vdso_clock_gettime": 0x00, "__vdso_gettimeofday": 0x3C, "__vdso_time": 0x62}
_CODE = bytes.fromhex(
    "8d47fe 83f801 7605 83ff0b 7608"  # clock_gettime: skip the next line if edi is 0, 1, or 4 to 11
    "b8e4000000 0f05 c3"  # return syscall clock_gettime
    "e85d000000"  # call read
    "41b921080000 83ff0b 770a 410fa3f9 7304"  # skip the next line unless edi is one of WALL_CLOCKS
    "49034010"  # add rax, [r8 + 16]
    "48f7f1 488906 48895608 31c0 c3"  # div rcx; mov [rsi], rax; mov [rsi + 8], rdx; return 0
    "e836000000 49034010 48f7f1"  # gettimeofday: call read; add rax, [r8 + 16]; div rcx
    "4885ff 7412 488907"  # if rdi: mov [rdi], rax
    "4869d2d34d6210 48c1ea26 48895708"  # and: mov [rdi + 8], rdx / 1000
    "31c0 c3"  # return 0
    "e810000000 49034010 48f7f1"  # time: call read; add rax, [r8 + 16]; div rcx
    "4885ff 7403 488907 c3"  # if rdi: mov [rdi], rax; return rax
    "49b800000000007e0000"  # read: mov r8, ADDRESS
    "49ff4808 7f07 b8e9030000 0f05"  # if --[r8 + 8] <= 0: syscall SPIN
    "498100c8000000 498b00"  # add [r8], 200; mov rax, [r8]
    "31d2 b900ca9a3b c3"  # xor edx, edx; mov ecx, SECOND; ret
)


class Clock:
    """The clocks of one node. `path` is the file that the node sees as FILE."""

    def __init__(self, path: str, epoch_ns: int) -> None:
        self.epoch_ns = epoch_ns
        with open(path, "w+b") as file:
            file.write(bytes(PAGE_BYTES) + _build_vdso().ljust(PAGE_BYTES, b"\0"))
            file.flush()
            self.page = memoryview(mmap.mmap(file.fileno(), PAGE_BYTES)).cast("q")
        self.deviation = TRUE
        """The error of the wall clock."""

    def show(self, now_ns: int) -> None:
        """Prepares the clocks for a thread that is about to run."""
        page = self.page
        page[NOW], page[READINGS_LEFT] = now_ns, READINGS_MAX
        page[WALL_OFFSET] = self.find_offset_ns(now_ns)

    def find_offset_ns(self, now_ns: int) -> int:
        """Returns the wall clock minus the monotonic clock."""
        return self.epoch_ns - BEGIN_NS + (0 if self.deviation is TRUE else self.deviation.at(now_ns))

    def read_ns(self, clock_id: int, now_ns: int) -> int:
        return now_ns + (self.find_offset_ns(now_ns) if clock_id in WALL_CLOCKS else 0)


def _build_vdso() -> bytes:
    """Returns the smallest shared library in which glibc, musl and Go find the functions."""
    dynamic, table, symbols, versions, definitions, strings, code = range(0x100, 0x800, 0x100)
    names = "\0".join(["", "linux-vdso.so.1", "LINUX_2.6", *_FUNCTIONS, ""])
    count, version_hash = len(_FUNCTIONS) + 1, 0x3AE75F6

    def find(name: str) -> int:
        return names.index(f"\0{name}\0") + 1

    tags = {4: table, 5: strings, 6: symbols, 10: len(names), 11: 24, 14: 1}
    tags |= {0x6FFFFFF0: versions, 0x6FFFFFFC: definitions, 0x6FFFFFFD: 2, 0: 0}
    parts = {
        0: struct.pack("<16sHHIQQQIHHHHHH", b"\x7fELF\2\1\1", 3, 62, 1, 0, 64, 0, 0, 64, 56, 2, 64, 0, 0)
        + struct.pack("<IIQQQQQQ", 1, 5, 0, 0, 0, PAGE_BYTES, PAGE_BYTES, PAGE_BYTES)
        + struct.pack("<IIQQQQQQ", 2, 4, dynamic, dynamic, dynamic, 16 * len(tags), 16 * len(tags), 8),
        dynamic: b"".join(struct.pack("<QQ", *each) for each in tags.items()),
        table: struct.pack(
            f"<{count + 3}I", 1, count, 1, 0, *range(2, count), 0
        ),  # one bucket with all symbols
        symbols: bytes(24)
        + b"".join(struct.pack("<IBBHQQ", find(f), 0x12, 0, 1, code + at, 1) for f, at in _FUNCTIONS.items()),
        versions: struct.pack(f"<{count}H", 0, *[2] * len(_FUNCTIONS)),
        definitions: struct.pack("<HHHHIIIII", 1, 1, 1, 1, 0, 20, 28, 1, 0)
        + struct.pack("<HHHHIIIII", 1, 0, 2, 1, version_hash, 20, 0, find("LINUX_2.6"), 0),
        strings: names.encode(),
    }
    return b"".join(part.ljust(0x100, b"\0") for part in parts.values()) + _CODE
