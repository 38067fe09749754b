"""Finds the caller of a function on x86-64, with the tables that compilers write for exceptions (`.eh_frame`).

Libraries such as libc have no frame pointers, and a search of the stack would also find the addresses of earlier calls.
Only the usual rules are known, which are based on `rsp` and `rbp`. See section 6.4 of the DWARF standard.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterator
from typing import NamedTuple

from sunder.lockstep.supervisor.tracee import Address, Memory

PT_LOAD, PT_GNU_EH_FRAME = 1, 0x6474E550
USUAL_INDEX = b"\x01\x1b\x03\x3b"
"""The version and the encodings of `.eh_frame_hdr`, as all linkers write it."""
BP, SP = 6, 7
"""The numbers of `rbp` and `rsp` in DWARF."""

ADVANCE, OFFSET, RESTORE = 1, 2, 3
"""The instructions that have their operand in their lower six bits."""
ADVANCE_BYTES = {2: 1, 3: 2, 4: 4}
REMEMBER, RECALL, DEFINE, DEFINE_REGISTER, DEFINE_OFFSET = 10, 11, 12, 13, 14
DEFINE_EXPRESSION, EXPRESSIONS = 15, (16, 22)
IGNORED_OPERANDS = {0: 0, 5: 2, 6: 1, 7: 1, 8: 1, 9: 2, 17: 2, 46: 1}


class Rule(NamedTuple):
    """Says where the frame of a function ends. Its return address is the last word in there."""

    register: int
    """BP or SP. Any other means that the end is unknown."""
    offset: int
    saved_bp: int = 0
    """How far below the end the caller's `rbp` is, or 0 if the register still has it."""


AT_ENTRY, WITH_FRAME_POINTER = Rule(SP, 8), Rule(BP, 16, 16)


class Table:
    """The rules of one program or library, which is mapped at `base`. Raises OSError if its memory cannot be read."""

    def __init__(self, memory: Memory, base: Address, section: range) -> None:
        """`section` has the addresses of `.eh_frame`. Only a static program needs them, because it has no index."""
        self._memory, self._entries, self._index = memory, list[tuple[int, int]](), 0
        magic, first, size, count = memory.unpack("<4s28xQ14xHH", base)
        headers = range(base + first, base + first + size * count, size) if magic == b"\x7fELF" else ()
        addresses = dict(memory.unpack("<I12xQ", each) for each in reversed(headers))
        if PT_GNU_EH_FRAME in addresses:
            self._index = base - addresses[PT_LOAD] + addresses[PT_GNU_EH_FRAME]
            encodings, count = memory.unpack("<4s4xI", self._index)
            if encodings == USUAL_INDEX:
                self._entries = [*struct.iter_unpack("<ii", memory.read(self._index + 12, 8 * count))]
        elif addresses.get(PT_LOAD) == base:
            self._entries = sorted(self._list_entries(section))

    def _list_entries(self, section: range) -> Iterator[tuple[Address, Address]]:
        entry = section.start
        while entry + 12 <= section.stop:
            size, common, start = self._memory.unpack("<IIi", entry)
            if size and common:
                yield entry + 8 + start, entry
            entry += 4 + size

    def find(self, address: Address) -> tuple[Address, Rule] | None:
        """Returns where the function around an address begins, and the rule for this address."""
        if not (place := bisect_right(self._entries, address - self._index, key=lambda each: each[0])):
            return None
        start, entry = (self._index + each for each in self._entries[place - 1])
        size, common, length = self._memory.unpack("<II4xI", entry)
        if address >= start + length:
            return None
        own = _Reader(self._memory.read(entry + 16, size - 12))
        own.take(own.take_number())  # the augmentation
        return start, _follow(_Reader(self._read_common(entry + 4 - common) + own.rest), address - start)

    def _read_common(self, address: Address) -> bytes:
        """Returns the instructions that several functions share."""
        [size] = self._memory.unpack("<I", address)
        reader = _Reader(self._memory.read(address + 9, size - 5).partition(b"\0")[2])
        reader.take(3)  # the units and the column of the return address, which never differ
        reader.take(reader.take_number())
        return reader.rest


class _Reader:
    def __init__(self, content: bytes) -> None:
        self.rest = content

    def take(self, size: int) -> int:
        taken, self.rest = self.rest[:size], self.rest[size:]
        return int.from_bytes(taken, "little")

    def take_number(self) -> int:
        """Reads LEB128."""
        byte = self.take(1)
        return byte if byte < 128 else byte - 128 + (self.take_number() << 7)


def _follow(reader: _Reader, distance: int) -> Rule:
    """Returns the rule that holds so many bytes after the beginning of a function."""
    rule, remembered = AT_ENTRY, list[Rule]()
    while reader.rest and distance >= 0:
        kind, operand = divmod(code := reader.take(1), 64)
        if kind == ADVANCE or code in ADVANCE_BYTES:
            distance -= operand if kind else reader.take(ADVANCE_BYTES[code])
        elif kind in (OFFSET, RESTORE):
            saved = 8 * reader.take_number() if kind == OFFSET else 0
            rule = rule._replace(saved_bp=saved) if operand == BP else rule
        elif code == REMEMBER:
            remembered.append(rule)
        elif code == RECALL and remembered:
            rule = remembered.pop()
        elif code in (DEFINE, DEFINE_REGISTER, DEFINE_OFFSET):
            register = rule.register if code == DEFINE_OFFSET else reader.take_number()
            offset = rule.offset if code == DEFINE_REGISTER else reader.take_number()
            rule = Rule(register, offset, rule.saved_bp)
        elif code in IGNORED_OPERANDS:
            for _ in range(IGNORED_OPERANDS[code]):
                reader.take_number()
        elif code in EXPRESSIONS:
            reader.take_number()
            reader.take(reader.take_number())
        elif code == DEFINE_EXPRESSION:  # a stub of the linker has pushed nothing before its usual jump
            return AT_ENTRY if rule.register == SP else Rule(-1, 0)
        else:
            return Rule(-1, 0)
    return rule
