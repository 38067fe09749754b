"""The invented processor. The instructions `cpuid`, `rdtsc` and `rdrand` trap, and the supervisor answers them."""

import re
from contextlib import suppress
from random import Random

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import NOW, READINGS_LEFT, Clock
from sunder.lockstep.supervisor.tracee import (
    ARITHMETIC_FLAGS,
    FLAGS,
    RAX,
    RBX,
    RCX,
    RDX,
    RIP,
    Memory,
    Tracee,
)
from sunder.models.syscalls import Call

CORES = 2
FEATURES = 0x078BFBFF
LEAVES = {
    0: (1, 0x68747541, 0x444D4163, 0x69746E65),
    1: (0x00100F42, 0x00000800, 0x02982203, FEATURES),
    0x80000000: (0x80000008, 0, 0, 0),
    0x80000001: (0, 0, 1, 0x28100800),
    0x80000005: (0, 0, 0x40020140, 0x40020140),
    0x80000006: (0, 0, 0x02008140, 0x0030B140),
    0x80000008: (0x3030, 0, 0, 0),
}
"""The answers of `cpuid`: x86-64-v2 with AES. It lacks AVX, which not every host has, and RDRAND, which cannot trap."""

CPUID, RDTSC, RDTSCP = b"\x0f\xa2", b"\x0f\x31", b"\x0f\x01\xf9"

HALT = b"\xf4"
PATCHED_RANDOM = re.compile(rb"(\x66?)([\x40-\x4f]?)\xf4\xc7([\xf0-\xff])")
"""Matches `rdrand` and `rdseed`, after entropy.py has patched them."""
OPERANDS = (10, 11, 12, 5, 19, 4, 13, 14, 9, 8, 7, 6, 3, 2, 1, 0)
"""Where ptrace keeps each register, in the order in which instructions count them."""


def can_trap_cpuid() -> bool:
    """Whether this machine can hide its processor. Many virtual machines cannot."""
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


def emulate(thread: Tracee, memory: Memory, clock: Clock, random: Random) -> bool:
    """Executes the instruction at which a thread got SIGSEGV, if it is one of ours. Returns whether it is."""
    registers = thread.registers
    try:
        code = memory.read(registers[RIP], 5)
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
        answer = LEAVES.get(registers[RAX] & 0xFFFFFFFF, (0, 0, 0, 0))
        registers[RAX], registers[RBX], registers[RCX], registers[RDX] = answer
    elif code.startswith((RDTSC, RDTSCP)):
        clock.page[NOW] += 20
        clock.page[READINGS_LEFT] -= 1
        registers[RDX], registers[RAX] = divmod(2 * clock.page[NOW], 1 << 32)  # 2 GHz
        if code.startswith(RDTSCP):
            registers[RCX], size = 0, 3
    else:
        return False
    registers[RIP] += size
    thread.save_registers()
    return True
