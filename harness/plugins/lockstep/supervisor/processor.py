"""The invented processor. The instructions `cpuid` and `rdtsc` trap, and the supervisor answers them."""

from contextlib import suppress

from sunder.harness.plugins.lockstep.supervisor import linux
from sunder.harness.plugins.lockstep.supervisor.clock import NOW, READINGS_LEFT, Clock
from sunder.harness.plugins.lockstep.supervisor.tracee import RAX, RBX, RCX, RDX, RIP, Memory, Tracee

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


def can_trap_cpuid() -> bool:
    """Whether this machine can hide its processor. Many virtual machines cannot."""
    try:
        linux.call(linux.ARCH_PRCTL, linux.ARCH_SET_CPUID, 1)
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
        linux.call(linux.ARCH_PRCTL, linux.ARCH_SET_CPUID, 0)


def trap_rdtsc() -> None:
    linux.prctl(linux.PR_SET_TSC, 2)


def emulate(thread: Tracee, memory: Memory, clock: Clock) -> bool:
    """Executes the instruction at which a thread got SIGSEGV, if it is one of ours. Returns whether it is."""
    registers = thread.registers
    try:
        code = memory.read(registers[RIP], 3)
    except OSError:
        return False
    if code[:2] == CPUID:
        answer = LEAVES.get(registers[RAX] & 0xFFFFFFFF, (0, 0, 0, 0))
        registers[RAX], registers[RBX], registers[RCX], registers[RDX] = answer
    elif code[:2] == RDTSC or code == RDTSCP:
        clock.page[NOW] += 20
        clock.page[READINGS_LEFT] -= 1
        registers[RDX], registers[RAX] = divmod(2 * clock.page[NOW], 1 << 32)  # 2 GHz
        if code == RDTSCP:
            registers[RCX] = 0
    else:
        return False
    registers[RIP] += 3 if code == RDTSCP else 2
    thread.save_registers()
    return True
