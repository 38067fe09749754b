"""Kernels that read integers and names in the text of a history, and give each distinct name a number."""

from typing import Any, NamedTuple

import numpy as np

from sunder.history.columns import NEVER, Int32, Int64, Uint8
from sunder.history.compiled import kernel

REJECTED = -1
"""The value that functions return instead of a position if the text does not have the expected form."""


class Names(NamedTuple):
    """A hash table that numbers distinct tokens in the order of their first appearance."""

    slots: Int32
    """The number of the token in each slot of the hash table, or -1. The length is a power of two, and at least twice
    the number of tokens."""
    hashes: Int64
    begins: Int64
    """Token i is `bytes[begins[i]:begins[i + 1]]`."""
    bytes: Uint8
    size: Int64
    """The number of tokens. This is an array of length 1, because compiled functions can change only arrays in place."""


_MINUS, _ZERO = 45, 48
_HASH, _PRIME = 1469598103934665603, 1099511628211  # the constants of the hash function FNV-1a
_DIGITS_SURE = 18


def word(text: str) -> Uint8:
    return np.frombuffer(text.encode(), np.uint8)


@kernel
def hash_of(text: Uint8, begin: int, end: int) -> int:
    hash = _HASH
    for i in range(begin, end):
        hash = (hash ^ text[i]) * _PRIME
    return hash


@kernel
def starts_with(text: Uint8, at: int, word: Uint8) -> bool:
    # Stops at the first difference, so it never reads beyond the end of a line.
    for i in range(len(word)):  # noqa: SIM110  numba cannot compile generators
        if text[at + i] != word[i]:
            return False
    return True


@kernel
def integer(text: Uint8, at: int) -> tuple[int, int]:
    """Parses an integer. Returns (position, number). Rejects numbers that are not between NOTHING and NEVER."""
    begin = at
    negative = text[at] == _MINUS
    if negative:
        at += 1
    first = at
    number = 0
    while True:
        digit = int(text[at]) - _ZERO
        if digit < 0 or digit > 9:
            break
        if at - first >= _DIGITS_SURE and number > (NEVER - 1 - digit) // 10:
            return REJECTED, 0
        number = number * 10 + digit
        at += 1
    if at == first or (text[first] == _ZERO and at - begin > 1):  # no digits, a leading zero, or -0
        return REJECTED, 0
    return at, -number if negative else number


@kernel
def enter(names: Names, text: Uint8, begin: int, end: int, hash: int) -> int:
    """Returns the number of a token. Adds the token if it is new. The table must have enough space."""
    mask = len(names.slots) - 1
    slot = (hash ^ (hash >> 32)) & mask
    while names.slots[slot] >= 0:
        code = names.slots[slot]
        if names.hashes[code] == hash:
            at = names.begins[code]
            if names.begins[code + 1] - at == end - begin:
                same = True
                for i in range(end - begin):
                    if names.bytes[at + i] != text[begin + i]:
                        same = False
                        break
                if same:
                    return int(code)
        slot = (slot + 1) & mask
    new = names.size[0]
    names.slots[slot] = new
    names.hashes[new] = hash
    at = names.begins[new]
    for i in range(end - begin):
        names.bytes[at + i] = text[begin + i]
    names.begins[new + 1] = at + end - begin
    names.size[0] = new + 1
    return new


@kernel
def _rehash(slots: Int32, hashes: Int64, count: int) -> None:
    """Enters all tokens into an empty table."""
    mask = len(slots) - 1
    for code in range(count):
        slot = (hashes[code] ^ (hashes[code] >> 32)) & mask
        while slots[slot] >= 0:
            slot = (slot + 1) & mask
        slots[slot] = code


def space[T](table: type[T], size: int, *dtypes: Any) -> T:
    """Returns a named tuple of new arrays with these types."""
    return table(*(np.zeros(size, dtype) for dtype in dtypes))


def _with_space(array: Any, used: Any, more: int) -> Any:
    """Returns an array with the same first `used` entries, and space for `more` entries after them."""
    if used + more <= len(array):
        return array
    larger = np.zeros(max(used + more, len(array) * 3 // 2), array.dtype)
    larger[:used] = array[:used]
    return larger


def each_with_space[T](table: T, used: Any, more: int) -> T:
    """Returns a named tuple of arrays with the same first `used` entries, and space for `more` entries after them."""
    several: Any = table
    return type(several)(*(_with_space(column, used, more) for column in several))


def new_names() -> Names:
    numbers = np.zeros(1, np.int64)
    return Names(np.full(1, -1, np.int32), numbers[:0], numbers, np.zeros(0, np.uint8), numbers.copy())


def with_names(names: Names, tokens: int, size: int) -> Names:
    """Returns the table with space for `tokens` more tokens of at most `size` bytes in total."""
    count = int(names.size[0])
    slots = names.slots
    if 2 * (count + tokens) > len(slots):
        slots = np.full(1 << (2 * (count + tokens)).bit_length(), -1, np.int32)
        _rehash(slots, names.hashes, count)
    return Names(
        slots,
        _with_space(names.hashes, count, tokens),
        _with_space(names.begins, count + 1, tokens),
        _with_space(names.bytes, names.begins[count], size),
        names.size,
    )
