"""The clocks of a node. Programs read them without a system call, through a vDSO that replaces the kernel's.

Each process maps two pages of one file: the time, and the vDSO. The supervisor writes the time before a thread runs.
That time stands still while threads compute, but no two readings are equal: each puts the node's own clock a little ahead,
until the true time catches up. After READINGS_MAX readings, a thread lets others run.
"""

import mmap
import struct

from sunder.lockstep.protocol import BEGIN_NS
from sunder.machine.draws import MOMENT_BITS
from sunder.machine.wallclock import TRUE

US, MS, SECOND = 1_000, 1_000_000, 1_000_000_000
NEVER = 1 << 62

TICK_NS = 1 << MOMENT_BITS
"""The timeouts of programs end only at the ticks of their node, about once in a millisecond. This rounds away the few
nanoseconds by which further readings change a timeout. A round tick would not, because most timeouts are round too."""
COARSE_TICK_NS, COARSE_TICK_CALLS = 4 * MS, 100
"""Files get their times from a coarse clock, which ticks as in a kernel with HZ=250. Computing takes no time here, so it
also ticks after this many system calls of the node. Otherwise, all files of a long build would have the same time."""
LEAD_GRAIN_NS = 1 << 15
"""A timeout also waits for the lead of the clock, rounded up to this."""

BOOT_NS, CHECKPOINT_NS = 1_000 * SECOND, 1_500 * SECOND
"""The monotonic clock when the controller starts, and after its checkpoint."""

REALTIME_COARSE = 5
WALL_CLOCKS = (0, REALTIME_COARSE, 11)
"""CLOCK_REALTIME, CLOCK_REALTIME_COARSE and CLOCK_TAI. The vDSO leaves clocks of CPU time to a system
call. All other clocks show the monotonic time."""

FILE = "/dev/.clock"
ADDRESS, PAGE_BYTES = 0x7F80_0000_0000, 4096
VDSO = ADDRESS + PAGE_BYTES
SCRATCH = ADDRESS + 1024
"""Memory for the arguments of system calls that the supervisor changes."""
SCRATCH_CODE = ADDRESS + 512
"""Memory for a system call that the supervisor injects."""

ZEROS = ADDRESS + 2048
"""Memory that nothing writes to."""
NOW, READINGS_LEFT, WALL_OFFSET, READING_NS, RANDOM, COARSE = range(6)
"""The numbers in the first page. COARSE is the wall clock at the last extra tick of the coarse clock."""
WALL_READING_NS = US
"""What a reading adds to the wall clock alone, because programs make ids and versions from its microseconds."""
READINGS_MAX = 500
SPIN = 1001
"""The system call that the vDSO makes after READINGS_MAX readings."""

_FUNCTIONS = {"__vdso_clock_gettime": 0x00, "__vdso_gettimeofday": 0x3D, "__vdso_time": 0x64}
_CODE = bytes.fromhex(
    "8d47fe 83f801 7605 83ff0b 7608"  # clock_gettime: skip the next line if edi is 0, 1, or 4 to 11
    "b8e4000000 0f05 c3"  # return syscall clock_gettime
    "e85f000000"  # call read
    "41b921080000 83ff0b 770b 410fa3f9 7305"  # skip the next line unless edi is one of WALL_CLOCKS
    "e872000000"  # call wall
    "48f7f1 488906 48895608 31c0 c3"  # div rcx; mov [rsi], rax; mov [rsi + 8], rdx; return 0
    "e837000000 e85b000000 48f7f1"  # gettimeofday: call read; call wall; div rcx
    "4885ff 7412 488907"  # if rdi: mov [rdi], rax
    "4869d2d34d6210 48c1ea26 48895708"  # and: mov [rdi + 8], rdx / 1000
    "31c0 c3"  # return 0
    "e810000000 49034010 48f7f1"  # time: call read; add rax, [r8 + 16]; div rcx
    "4885ff 7403 488907 c3"  # if rdi: mov [rdi], rax; return rax
    "49b800000000807f0000"  # read: mov r8, ADDRESS
    "49ff4808 7f07 b8e9030000 0f05"  # if --[r8 + 8] <= 0: syscall SPIN
    "498b4018 490100 498b00"  # mov rax, [r8 + 24]; add [r8], rax; mov rax, [r8]
    "31d2 b900ca9a3b c3"  # xor edx, edx; mov ecx, SECOND; ret
    "49814010e8030000 49034010"  # wall: add [r8 + 16], WALL_READING_NS; add rax, [r8 + 16]
    "83ff05 7504 49894028 c3"  # if edi is REALTIME_COARSE: mov [r8 + 40], rax; ret
)

_RANDOM_OFFSET = 0x800
RANDOM_63, RANDOM_64 = VDSO + _RANDOM_OFFSET, VDSO + _RANDOM_OFFSET + 9
"""Functions that return so many random bits, from the state RANDOM (go.py). The generator is Wang Yi's wyrand."""
_RANDOM_CODE = bytes.fromhex(
    "e804000000 48d1e8 c3"  # 63 bits: call the next line; shr rax, 1; ret
    "48b900000000807f0000"  # 64 bits: mov rcx, ADDRESS
    "48b82f64bd78641d76a0 480fc14120"  # mov rax, a constant; xadd [rcx + 32], rax
    "48badb28b4a0d17e03e7 4831c2"  # mov rdx, another one; xor rdx, rax
    "48f7e2 4831d0 c3"  # mul rdx; xor rax, rdx; ret
)


class Clock:
    """The clocks of one node. `path` is the file that the node sees as FILE, and `epoch_ns` is as in `Start`."""

    def __init__(self, path: str, epoch_ns: int, *, reading_ns: int) -> None:
        with open(path, "w+b") as file:
            vdso = _build_vdso().ljust(_RANDOM_OFFSET, b"\0") + _RANDOM_CODE
            file.write(bytes(PAGE_BYTES) + vdso.ljust(PAGE_BYTES, b"\0"))
            file.flush()
            self.page = memoryview(mmap.mmap(file.fileno(), PAGE_BYTES)).cast("q")
        self.page[READING_NS] = reading_ns
        self.epoch_ns = epoch_ns
        self.deviation = TRUE
        """The error of the wall clock."""
        self.phase_ns = 0
        """The time of any one tick."""
        self._offset_ns = 0
        """WALL_OFFSET without the lead that readings have added."""

    def show(self, now_ns: int) -> None:
        """Brings the clocks up to the true time."""
        page = self.page
        passed_ns = max(0, now_ns - page[NOW])
        lead_ns = max(0, page[WALL_OFFSET] - self._offset_ns - passed_ns)
        self._offset_ns = (
            self.epoch_ns - BEGIN_NS + (0 if self.deviation is TRUE else self.deviation.at(now_ns))
        )
        page[NOW] += passed_ns
        page[WALL_OFFSET] = self._offset_ns + lead_ns

    def read_ns(self, clock_id: int, now_ns: int) -> int:
        """Reads a clock as the vDSO does."""
        self.show(now_ns)
        page = self.page
        page[NOW] += page[READING_NS]
        if clock_id not in WALL_CLOCKS:
            return page[NOW]
        page[WALL_OFFSET] += WALL_READING_NS
        if clock_id == REALTIME_COARSE:
            self.tick_coarse_clock()
        return page[NOW] + page[WALL_OFFSET]

    def tick_coarse_clock(self) -> None:
        """Lets the coarse clock catch up with the wall clock. Each reading of REALTIME_COARSE does that too."""
        self.page[COARSE] = self.page[NOW] + self.page[WALL_OFFSET]

    def round_to_coarse_ns(self, wall_ns: int) -> int:
        """Returns what the coarse clock shows at this reading of the wall clock.

        It also ticks at each full second, because a new file is never older than the result of `time`.
        """
        ticks = (
            wall_ns - (wall_ns - self.phase_ns) % COARSE_TICK_NS,
            wall_ns - wall_ns % SECOND,
            self.page[COARSE],
        )
        return max(each for each in ticks if each <= wall_ns)  # the wall clock may have jumped back

    def find_lead_ns(self, now_ns: int) -> int:
        """Returns how far readings have put the wall clock ahead of the true time."""
        return max(0, self.page[NOW] - now_ns + self.page[WALL_OFFSET] - self._offset_ns)

    def find_tick_ns(self, now_ns: int, span_ns: int) -> int:
        """Returns the tick at which a timeout ends that begins now. No clock then shows it as too short."""
        end_ns = now_ns + (self.find_lead_ns(now_ns) | LEAD_GRAIN_NS - 1) + span_ns
        return min(NEVER, end_ns + (self.phase_ns - end_ns) % TICK_NS)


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
