"""Kernels that find their way through one event in JSON.

If anything looks unusual, they reject it, and ordinary Python judges the history instead. They may read one byte after the
end of the text. This is safe, because Python stores a zero byte there.
"""

from typing import Any

import numpy as np

from sunder.history.columns import NOTHING, Uint8
from sunder.history.compiled import inlined, kernel
from sunder.history.tokens import REJECTED, integer, starts_with, word

_QUOTE, _COMMA, _COLON, _BACKSLASH = b'",:\\'
_OPEN, CLOSE, _BRACE, _UNBRACE = b"[]{}"

_ENDS = np.zeros(256, np.bool_)
"""Whether a byte ends a number or a word."""
_ENDS[:33] = True
_ENDS[[_QUOTE, _COMMA, _OPEN, CLOSE, _BRACE, _UNBRACE]] = True

_VALUE, _NULL = word("value"), word("null")


@kernel
def equals(text: Uint8, begin: int, end: int, other: Uint8) -> bool:
    return end - begin == len(other) and starts_with(text, begin, other)


@inlined
def which(text: Uint8, begin: int, end: int, names: tuple[Uint8, ...]) -> int:
    """Returns the position of `text[begin:end]` in `names`, or -1."""
    for i in range(len(names)):
        if equals(text, begin, end, names[i]):
            return i
    return -1


@kernel
def skip_space(text: Uint8, at: int) -> int:
    """Skips white space, but not the end of the line."""
    while text[at] in (32, 9, 13):
        at += 1
    return at


@kernel
def next_item(text: Uint8, at: int) -> int:
    """Returns the start of the next item in a list or map, or the position of the closing bracket."""
    at = skip_space(text, at)
    if text[at] != CLOSE and text[at] != _UNBRACE:
        if text[at] != _COMMA:
            return REJECTED
        at = skip_space(text, at + 1)
        if text[at] == CLOSE or text[at] == _UNBRACE:
            return REJECTED
    return at


@kernel
def name_end(text: Uint8, at: int) -> int:
    """Returns the closing quote of a plain string. The name itself begins at `at + 1`."""
    if text[at] != _QUOTE:
        return REJECTED
    end = at + 1
    while text[end] != _QUOTE:
        if text[end] < 32 or text[end] == _BACKSLASH or text[end] > 126:
            return REJECTED
        end += 1
    return end


@kernel
def number_end(text: Uint8, at: int) -> tuple[int, int]:
    """Reads an integer. Returns (position, number)."""
    after, value = integer(text, at)
    return (after, value) if after > 0 and _ENDS[text[after]] else (REJECTED, 0)


@kernel
def _string_end(text: Uint8, at: int) -> int:
    at += 1
    while text[at] != _QUOTE:
        if text[at] == _BACKSLASH:
            at += 1
        if text[at] < 32:
            return REJECTED
        at += 1
    return at + 1


@kernel
def skip_value(text: Uint8, at: int) -> int:
    """Returns the comma or bracket after a value of any type. The value must be valid JSON."""
    depth = 0
    while at >= 0 and text[at] >= 32:
        c = text[at]
        if depth == 0 and c in (_COMMA, CLOSE, _UNBRACE):
            return at
        depth += int(c in (_OPEN, _BRACE)) - int(c in (CLOSE, _UNBRACE))
        at = _string_end(text, at) if c == _QUOTE else at + 1
    return REJECTED


@kernel
def field(text: Uint8, at: int) -> tuple[int, int]:
    """Reads the key of a map's entry. Returns (end of the key, start of the value)."""
    end = name_end(text, at)
    if end < 0:
        return REJECTED, REJECTED
    at = skip_space(text, end + 1)
    return (end, skip_space(text, at + 1)) if text[at] == _COLON else (REJECTED, REJECTED)


@kernel
def value_of(text: Uint8, at: Any) -> int:
    """Returns the start of an event's value. The event's map begins at `at`."""
    while text[at] != _BRACE:
        at += 1
    at = skip_space(text, at + 1)
    while text[at] != _UNBRACE:
        end, begin = field(text, at)
        if end < 0:
            return REJECTED
        if equals(text, at + 1, end, _VALUE):
            return begin
        at = skip_value(text, begin)
        if at < 0:
            return REJECTED
        at = next_item(text, at)
        if at < 0:
            return REJECTED
    return REJECTED


@kernel
def key_end(text: Uint8, at: int) -> int:
    """Returns the position where a key ends. The key is an integer or a string."""
    if text[at] == _QUOTE:
        end = name_end(text, at)
        return end + 1 if end > 0 else REJECTED
    return number_end(text, at)[0]


@kernel
def scalar(text: Uint8, at: int) -> tuple[int, int]:
    """Reads an integer or null. Returns (position, number). The number is NOTHING for null."""
    return (at + len(_NULL), NOTHING) if starts_with(text, at, _NULL) else number_end(text, at)
