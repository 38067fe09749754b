"""Stops a thread between two plain instructions: to find races, and to end loops that wait for another thread.

Processors cannot count instructions reliably, so the supervisor executes them one by one. Each costs as much as a stop.
"""

import os
import signal
import struct
from time import process_time_ns

from xxhash import xxh3_64_intdigest

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.clock import PAGE_BYTES
from sunder.lockstep.supervisor.scheduler import Thread
from sunder.lockstep.supervisor.tracee import (
    ARITHMETIC_FLAGS,
    FLAGS,
    INTERRUPTION,
    NUMBER,
    RIP,
    SINGLESTEP,
)

STEPPED = signal.SIGTRAP << 8 | 0x7F
PREEMPTED, SPINNING, CYCLING, UNDECIDED = -1, -2, -3, -4
"""What a walk returns, unless the thread stops for another reason. Then it returns that status. A spinning thread seems
to wait for another one. A cycling one is proved to."""

CYCLE_MIN, SEARCH_SHARE = 100, 0.1
"""The search for a cycle takes this many steps, and goes on for this share of the time that the thread has computed."""
STILL_NS, STILL_PAGES_MAX, LOOP_MAX = 400_000_000, 8, 1_000
"""A loop that counts also waits, if it changes only so many pages after this CPU time, and has so many instructions."""
MAZE_NS, MAZE_NEW_SHARE = 5_000_000_000, 0.2
"""Any such loop waits after this CPU time. It is recognized later if at most this share of its instructions is new."""
REVEALING = (b"\x0f\x05", b"\x9c", b"\xcc")
"""`syscall` and `pushf` would show the program that it is stepped, and a breakpoint would look like a step."""

State = tuple[int, ...]
"""The registers of a thread."""


def walk(thread: Thread, instructions: int) -> int:
    """Executes this many instructions. Returns PREEMPTED, or UNDECIDED if a system call comes first."""
    for _ in range(instructions):
        if (status := _step(thread)) != STEPPED:
            return status
    return PREEMPTED


def examine(thread: Thread) -> int:
    """Finds out whether a thread that has not stopped for long is SPINNING or CYCLING.

    The real clock decides when this is called. So a spinning thread is left at a fixed place of its loop. Any other
    thread goes on unchanged, unless it computes for seconds in a tiny loop.
    """
    status = UNDECIDED
    if thread.registers[NUMBER] >= 0:  # it is inside a system call
        return status
    if any(thread.registers[RIP] in loop for loop in thread.process.loops):
        status = _examine_counting(thread, is_still=False)
    if status == UNDECIDED and thread.process.mazes:
        status = _examine_maze(thread, is_still=False)
    if status == UNDECIDED:
        status = _examine_cycle(thread)
    if status == UNDECIDED and _is_still(thread):
        status = _examine_counting(thread, is_still=True)
        if status == UNDECIDED and thread.tracer.computed_ns > MAZE_NS:
            status = _examine_maze(thread, is_still=True)
    return status


def _examine_cycle(thread: Thread) -> int:
    """Finds a loop in which the registers and the memory repeat, and leaves the thread in its least state."""
    end_ns = process_time_ns() + thread.tracer.computed_ns * SEARCH_SHARE
    first = list[State]()
    if (status := _walk_until_repeated(thread, first, CYCLE_MIN, end_ns)) != STEPPED:
        return status
    # Registers alone repeat in many ordinary loops. They also repeat within a cycle, if an inner loop counts in memory.
    cycle, memory = list[State](), _hash_pages(thread)
    while True:
        if (status := _walk_until_repeated(thread, cycle, len(first) + CYCLE_MIN, end_ns)) != STEPPED:
            return status
        if _hash_pages(thread) == memory:
            break
        if process_time_ns() > end_ns:
            return UNDECIDED
    least = min(cycle)
    starts = [at for at, each in enumerate(cycle) if each == least]
    start = min(starts, key=lambda at: cycle[at:] + cycle[:at])
    if any(cycle[at:] + cycle[:at] == cycle for at in (each - starts[0] for each in starts[1:])):
        return UNDECIDED  # only the memory tells its parts apart, so it has no fixed place
    status = walk(thread, 1 + start)
    return CYCLING if status == PREEMPTED else status


def _walk_until_repeated(thread: Thread, states: list[State], steps_min: int, end_ns: float) -> int:
    """Steps until the registers are as now, and appends each state. Returns STEPPED if that has happened in time."""
    first, length_min = read_state(thread), len(states) + steps_min
    while len(states) <= length_min or process_time_ns() <= end_ns:
        if (status := _step(thread)) != STEPPED:
            return status
        states.append(read_state(thread))
        if states[-1] == first:
            return STEPPED
    return UNDECIDED


def _examine_counting(thread: Thread, *, is_still: bool) -> int:
    """Finds a waiting loop whose state never repeats, because it counts. Only that count then depends on the real clock.

    The first time, its memory must have stood still. Later, the same instructions are proof enough.
    """
    places, known = list[int](), thread.process.loops
    for _ in range(2 * (LOOP_MAX if is_still else max(map(len, known)))):
        if (status := _step(thread)) != STEPPED:
            return status
        places.append(thread.registers[RIP])
    length = next((n for n in range(1, 1 + len(places) // 2) if places[n:] == places[:-n]), 0)
    last = places[len(places) - length :]
    loop, start = min((((*last[at:], *last[:at]), at) for at in range(length)), default=((), 0))
    if not (loop and (is_still or loop in known)):
        return UNDECIDED
    known.add(loop)
    if (status := walk(thread, 1 + start)) != PREEMPTED:
        return status
    return SPINNING if thread.registers[RIP] == loop[0] else UNDECIDED


def _examine_maze(thread: Thread, *, is_still: bool) -> int:
    """Finds a waiting loop that takes a random way in each turn, as Go's `select` does. It is left anywhere.

    The first time, its memory must have stood still for long. Later, nearly the same instructions are proof enough.
    """
    places, known = set[int](), thread.process.mazes
    for _ in range(2 * LOOP_MAX):
        if (status := _step(thread)) != STEPPED:
            return status
        places.add(thread.registers[RIP])
    if not is_still and len(places - known) > len(places) * MAZE_NEW_SHARE:
        return UNDECIDED
    known |= places
    return SPINNING


def _is_still(thread: Thread) -> bool:
    """Whether a thread has hardly changed its memory since it was last examined, and another one could end its wait."""
    tracer = thread.tracer
    if tracer.computed_ns < STILL_NS or len(thread.node.threads) == 1:
        return False
    before, tracer.pages = tracer.pages, _hash_pages(thread)
    return bool(before) and len(tracer.pages - before) <= STILL_PAGES_MAX


def _step(thread: Thread) -> int:
    try:
        if thread.memory.read(thread.registers[RIP], 2).startswith(REVEALING):
            return UNDECIDED
    except OSError:
        return UNDECIDED
    # An interruption may overtake the SIGTRAP of this step. Left pending, that signal would kill the program.
    while (status := thread.resume(SINGLESTEP)) >> 16 == INTERRUPTION:
        pass
    return status


def read_state(thread: Thread) -> State:
    registers = thread.registers[:]
    registers[NUMBER], registers[FLAGS] = 0, registers[FLAGS] & ARITHMETIC_FLAGS
    return tuple(registers)


def _hash_pages(thread: Thread) -> set[int]:
    """Returns a hash for each page that the thread can write, and that has ever been used."""
    found, is_used = set[int](), 3 << 62
    with open(f"/proc/{thread.tid}/pagemap", "rb", buffering=0) as pages:
        for line in linux.read_proc(thread.tid, "maps").splitlines():
            span, rights, *_ = line.split()
            first, end = (int(each, 16) // PAGE_BYTES for each in span.split("-"))
            entries = os.pread(pages.fileno(), 8 * (end - first), 8 * first) if rights[1] == "w" else b""
            for page, (entry,) in enumerate(struct.iter_unpack("Q", entries), first):
                if entry & is_used:
                    found.add(xxh3_64_intdigest(thread.memory.read(page * PAGE_BYTES, PAGE_BYTES), page))
    return found
