"""Reads the stack of a stopped thread, and names its functions. It needs symbols, but no debug information."""

import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import NamedTuple

from sunder.lockstep.supervisor import linux
from sunder.lockstep.supervisor.cores import Region, list_regions
from sunder.lockstep.supervisor.scheduler import Thread
from sunder.lockstep.supervisor.tracee import RBP, RIP, RSP, Address
from sunder.lockstep.supervisor.unwinding import AT_ENTRY, BP, SP, WITH_FRAME_POINTER, Rule, Table
from sunder.machine.demangling import demangle
from sunder.machine.failpoints.functions import (
    Function,
    list_sections,
    read_functions,
    read_program,
    shorten_go_name,
)

FRAMES_MAX = 64
RETURN_FROM_SIGNAL = bytes.fromhex("48c7c00f0000000f05")
"""The code to which a signal handler returns."""

_SYSTEM_LIBRARY = re.compile(r"(ld|lib(c|m|dl|rt|pthread|gcc_s|(std)?c\+\+(abi)?|[atlm]san|ubsan))[.-]")
_COPY = re.compile(r"(\.(cold|part|isra|constprop|lto_priv|llvm)\b[.\d]*)+$")
"""Matches what an optimizer adds to the name of a function that it has split or copied."""


class Position(NamedTuple):
    code: Address
    stack: Address
    frame: Address

    @classmethod
    def of(cls, thread: Thread) -> Position:
        return cls(*(thread.registers[each] for each in (RIP, RSP, RBP)))


class Frame(NamedTuple):
    function: str
    """Empty if it has no symbol, or belongs to the system or to the language."""
    slot: Address
    """Where its return address is, or 0 if that is unknown."""
    is_handler: bool = False
    """Whether a signal has called it. The frames below it are then a matter of chance, and are left out."""


def read_stack(thread: Thread, position: Position) -> list[Frame]:
    """Returns the frames with the innermost first, as far as they can be found."""
    frames = list[Frame]()
    with suppress(OSError, OverflowError, ValueError):  # the stack may be damaged
        for each in _Walk(thread).unwind(position):
            frames.append(each)  # an error must keep the earlier frames
    return frames


class _File(NamedTuple):
    table: Table
    functions: dict[int, Function]
    is_go: bool
    """Go has frame pointers instead of a table."""


class _Walk:
    def __init__(self, thread: Thread) -> None:
        self._thread, self._regions = thread, [*list_regions(thread.process)]
        self._program = os.readlink(f"/proc/{thread.tid}/exe")
        self._files: dict[str, _File] = {}

    def unwind(self, position: Position) -> Iterator[Frame]:
        memory, (code, stack, frame) = self._thread.memory, position
        for depth in range(FRAMES_MAX):
            address = code - 1 if depth else code  # a call may be the last instruction of its function
            region = next((each for each in self._regions if each.start <= address < each.end), None)
            if region and region.path and "x" in region.rights:
                name, rule = self._find_function(region, address)
            elif depth:
                return
            else:  # a call through a wrong pointer, or of the simulated clock
                name, rule = "", AT_ENTRY
            if rule.register not in (BP, SP):
                yield Frame(name, 0)
                return
            stack = (stack if rule.register == SP else frame) + rule.offset
            try:
                [code] = memory.unpack("q", stack - 8)
                is_handler = memory.read(code, len(RETURN_FROM_SIGNAL)) == RETURN_FROM_SIGNAL
            except OSError:
                yield Frame(name, 0)
                return
            yield Frame(name, stack - 8, is_handler)
            if is_handler:
                return
            if rule.saved_bp:
                [frame] = memory.unpack("q", stack - rule.saved_bp)

    def _find_function(self, region: Region, address: Address) -> tuple[str, Rule]:
        if region.path not in self._files:
            self._files[region.path] = self._read_file(region.path)
        (table, functions, is_go), shift = self._files[region.path], region.start - region.offset
        function, rule = None, WITH_FRAME_POINTER
        if found := table.find(address):
            function, rule = functions.get(found[0] - shift), found[1]
        elif is_go:
            function = functions.get(max((each for each in functions if each <= address - shift), default=-1))
        return _COPY.sub("", function.name) if function else "", rule

    def _read_file(self, path: str) -> _File:
        """An interpreter and its libraries get no functions, because those say nothing about its script."""
        thread, base = self._thread, next(each.start for each in self._regions if each.path == path)
        if _SYSTEM_LIBRARY.match(os.path.basename(path)) or not read_program(thread.tid, demangle):
            return _File(Table(thread.memory, base, range(0)), {}, is_go=False)
        with ExitStack() as stack:
            file = f"/proc/{thread.tid}/exe"
            if path != self._program:
                stack.callback(os.close, fd := linux.open_in_root(thread.node.root, path, os.O_RDONLY))
                file = f"/proc/self/fd/{fd}"
            sections = list_sections(file)
            table = Table(thread.memory, base, sections.get(".eh_frame", range(0)))
            return _File(
                table, read_functions(file, demangle, _name_any_go), is_go=".go.buildinfo" in sections
            )


def _name_any_go(symbol: str) -> tuple[str, str]:
    """Also keeps the standard library, so that its code is not taken for the end of another function."""
    return shorten_go_name(symbol)[0] or symbol, ""
