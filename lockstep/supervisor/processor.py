"""The invented processor. The instructions `cpuid`, `rdtsc` and `rdrand` trap, and the supervisor answers them."""

import ctypes
import re
import signal
from contextlib import suppress
from pathlib import Path
from random import Random

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import NOW, READING_NS, SCRATCH
from sunder.lockstep.supervisor.scheduler import Thread
from sunder.lockstep.supervisor.tracee import (
    ARITHMETIC_FLAGS,
    FLAGS,
    RAX,
    RBX,
    RCX,
    RDX,
    RIP,
    SETSIGMASK,
    Address,
)
from sunder.machine.syscalls import Call

CORES = 2
FEATURES = 0x078BFBFF
LEAVES = {
    0: (0xD, 0x68747541, 0x444D4163, 0x69746E65),
    1: (0x00100F42, 0x00000800, 0x3ED83203, FEATURES),
    7: (0, 0x128, 0, 0),
    0xD: (7, 2696, 2696, 0),  # `xsave` needs this much room on a host with AVX-512
    0x80000000: (0x80000008, 0, 0, 0),
    0x80000001: (0, 0, 0x21, 0x28100800),
    0x80000005: (0, 0, 0x40020140, 0x40020140),
    0x80000006: (0, 0, 0x02008140, 0x0030B140),
    0x80000008: (0x3030, 0, 0, 0),
}
"""The answers of `cpuid`: x86-64-v3 with AES. It lacks RDRAND, which cannot trap."""

WITH_SUBLEAVES = (7, 0xD)
V3 = "abm avx avx2 bmi1 bmi2 f16c fma movbe xsave"
"""The flags of x86-64-v3 in /proc/cpuinfo."""
CPUID, RDTSC, RDTSCP = b"\x0f\xa2", b"\x0f\x31", b"\x0f\x01\xf9"

SA_RESETHAND, ACTION_BYTES = 1 << 31, 32
HALT = b"\xf4"
PATCHED_RANDOM = re.compile(rb"(\x66?)([\x40-\x4f]?)\xf4\xc7([\xf0-\xff])")
"""Matches `rdrand` and `rdseed`, after entropy.py has patched them."""
OPERANDS = (10, 11, 12, 5, 19, 4, 13, 14, 9, 8, 7, 6, 3, 2, 1, 0)
"""Where ptrace keeps each register, in the order in which instructions count them."""


def can_trap_cpuid() -> bool:
    """Whether this machine can hide its processor. Many virtual machines cannot, and neither can an old processor."""
    if not {*V3.split()} <= {*Path("/proc/cpuinfo").read_text().split()}:
        return False
    try:
        linux.call(Call.arch_prctl, linux.ARCH_SET_CPUID, 1)
    except OSError:
        return False
    return True


def trap_own_instructions() -> None:
    """Lets the same instructions trap in the supervisor, which must not use them any more.

    Otherwise, each switch between it and a thread would write control registers. That doubles the cost of a stop.
    """
    with suppress(OSError):
        linux.avoid_own_vdso()
        trap_rdtsc()
        linux.call(Call.arch_prctl, linux.ARCH_SET_CPUID, 0)


def trap_rdtsc() -> None:
    linux.prctl(linux.PR_SET_TSC, 2)


def sigaction(thread: Thread, number: int, action: Address) -> None:
    """Remembers the handler of SIGSEGV. The filter lets no other signal get here."""
    if action:
        handler, flags = thread.memory.unpack("QQ", action)
        lasts = handler > signal.SIG_IGN and not flags & SA_RESETHAND
        thread.process.segv_action = thread.memory.read(action, ACTION_BYTES) if lasts else b""


def restore_handler(thread: Thread) -> None:
    """If a thread blocks SIGSEGV when an instruction traps, the kernel unblocks it and removes the handler. Undoes both."""
    if not (action := thread.process.segv_action):
        return
    status, bit = linux.Status(thread.tid), 1 << signal.SIGSEGV - 1
    if not int(status["SigCgt"], 16) & bit:
        thread.memory.write(SCRATCH, action)
        thread.inject(Call.rt_sigaction, signal.SIGSEGV, SCRATCH, 0, 8)
        linux.ptrace(SETSIGMASK, thread.tid, 8, ctypes.byref(ctypes.c_ulong(int(status["SigBlk"], 16) | bit)))


def emulate(thread: Thread, random: Random) -> bool:
    """Executes the instruction at which a thread got SIGSEGV, if it is one of ours. Returns whether it is."""
    registers, clock = thread.registers, thread.node.clock
    try:
        code = thread.memory.read(registers[RIP], 5)
    except OSError:
        return False
    size = 2
    if found := PATCHED_RANDOM.match(code):
        prefix, size = ord(found[2] or b"\0"), found.end()
        target = OPERANDS[ord(found[3]) & 7 | (prefix & 1) << 3]
        bits = 64 if prefix & 8 else 16 if found[1] else 32
        registers[target] = random.getrandbits(bits) | (registers[target] & ~0xFFFF if bits == 16 else 0)
        registers[FLAGS] = registers[FLAGS] & ~ARITHMETIC_FLAGS | 1  # the carry flag means success
    elif code[:2] == CPUID:
        leaf, subleaf = registers[RAX] & 0xFFFFFFFF, registers[RCX] & 0xFFFFFFFF
        answer = LEAVES[leaf] if leaf in LEAVES and not (subleaf and leaf in WITH_SUBLEAVES) else (0, 0, 0, 0)
        registers[RAX], registers[RBX], registers[RCX], registers[RDX] = answer
    elif code.startswith((RDTSC, RDTSCP)):
        clock.page[NOW] += clock.page[READING_NS]
        registers[RDX], registers[RAX] = divmod(2 * clock.page[NOW], 1 << 32)  # 2 GHz
        if code.startswith(RDTSCP):
            registers[RCX], size = 0, 3
    else:
        return False
    registers[RIP] += size
    thread.save_registers()
    return True
