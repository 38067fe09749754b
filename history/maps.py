"""Kernels that read events written as maps in EDN or JSON, as Jepsen writes them.

If anything looks unusual, they reject the whole text, and the slower readers in `history.formats` read it instead.

The kernels may also read one byte after the end of the text. This is safe, because Python stores a zero byte there.
"""

from typing import Any, NamedTuple

import numpy as np

from sunder.history.columns import INFO, INVOKE, NOTHING, Int8, Int32, Int64, Uint8
from sunder.history.compiled import inlined, kernel
from sunder.history.stored import ARRAY, EDN, LINES
from sunder.history.tokens import REJECTED, Names, enter, hash_of, integer, starts_with, word

NEMESIS = -1
"""The process number of the nemesis."""

NAME_BYTES_MAX = 100
"""The maximum length of an operation's name."""


class Events(NamedTuple):
    """Arrays that receive the fields of events. Each array has one entry for each event."""

    start: Int64
    """The position in the text at which the event's map begins."""
    kind: Int8
    """INVOKE, OK, FAIL or INFO."""
    process: Int64
    """The number of the client, or NEMESIS."""
    f: Int64
    """The number of the operation's name."""
    time: Int64
    """Nanoseconds, or 0 if the map has no time."""


_QUOTE, _HASH, _COMMA, _COLON, _SEMICOLON, _BACKSLASH = 34, 35, 44, 58, 59, 92
_OPEN, CLOSE, _BRACE, _UNBRACE, _PAREN, _UNPAREN = 91, 93, 123, 125, 40, 41

_ENDS = np.zeros(256, np.bool_)
"""Whether a byte ends a number or a word."""
_ENDS[:33] = True
_ENDS[[_QUOTE, _COMMA, _SEMICOLON, _OPEN, CLOSE, _BRACE, _UNBRACE, _PAREN, _UNPAREN]] = True

_PLAIN = ~_ENDS
"""Whether a byte can be skipped in the search for the end of a list or map."""
_PLAIN[[32, _COMMA]] = True
_PLAIN[[_HASH, _BACKSLASH]] = False

_FIELDS = tuple(word(name) for name in ("type", "process", "f", "value", "time", "key", "final?"))
_TYPE, _PROCESS, _F, _VALUE, _TIME, _KEY = range(6)
"""Positions in `_FIELDS`."""

_TYPES = (word("ok"), word("fail"), word("info"), word("invoke"))
"""The names of the event types. OK, FAIL, INFO and INVOKE are positions in this tuple."""

_NEMESIS, _NIL, _NULL = word("nemesis"), word("nil"), word("null")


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
def skip_space(text: Uint8, at: int, syntax: int) -> int:
    """Skips white space, which includes commas in EDN. Stops at the end of a line if each line is an object."""
    while True:
        c = text[at]
        if c in (32, 9, 13) or (c == 10 and syntax != LINES) or (c == _COMMA and syntax == EDN):
            at += 1
        else:
            return at


@kernel
def next_item(text: Uint8, at: int, syntax: int) -> int:
    """Returns the start of the next item in a list or map, or the position of the closing bracket."""
    at = skip_space(text, at, syntax)
    if syntax != EDN and text[at] != CLOSE and text[at] != _UNBRACE:
        if text[at] != _COMMA:
            return REJECTED
        at = skip_space(text, at + 1, syntax)
        if text[at] == CLOSE or text[at] == _UNBRACE:
            return REJECTED
    return at


@kernel
def name_end(text: Uint8, at: int, syntax: int) -> int:
    """Returns the end of a name, which is a keyword in EDN and a string in JSON. The name itself begins at `at + 1`."""
    if syntax == EDN:
        if text[at] != _COLON:
            return REJECTED
        end = at + 1
        while not _ENDS[text[end]]:
            end += 1
        return end if end > at + 1 else REJECTED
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
def nil_end(text: Uint8, at: int, syntax: int) -> int:
    """Returns the position after nil or null. Rejects anything else."""
    size = 3 if syntax == EDN else 4
    found = equals(text, at, at + size, _NIL if syntax == EDN else _NULL)
    return at + size if found and _ENDS[text[at + size]] else REJECTED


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
def skip_value(text: Uint8, at: int, syntax: int) -> int:
    """Returns the position after a value of any type."""
    open_brackets = 1  # a stack with two bits for each bracket
    while True:
        if open_brackets > 1:
            while _PLAIN[text[at]]:
                at += 1
        c = text[at]
        if c == _QUOTE:
            at = _string_end(text, at)
            if at < 0:
                return REJECTED
        elif c in (_OPEN, _BRACE) or (c == _PAREN and syntax == EDN):
            if open_brackets >> 60:
                return REJECTED
            open_brackets = open_brackets << 2 | (1 if c == _OPEN else 2 if c == _BRACE else 3)
            at += 1
            continue
        elif c in (CLOSE, _UNBRACE, _UNPAREN):
            if open_brackets & 3 != (1 if c == CLOSE else 2 if c == _UNBRACE else 3) or open_brackets == 1:
                return REJECTED
            open_brackets >>= 2
            at += 1
        elif c == _HASH and syntax == EDN:  # a tag or a set
            if text[at + 1] == 95:
                return REJECTED
            while not _ENDS[text[at]]:
                at += 1
            at = skip_space(text, at, syntax)
            continue
        elif c < 32 and (c == 0 or syntax == LINES):
            return REJECTED
        elif c <= 32 and open_brackets > 1:
            at += 1
            continue
        elif c in (_BACKSLASH, _SEMICOLON, _COMMA) or c <= 32:
            return REJECTED
        else:
            while not _ENDS[text[at]]:
                at += 1
        if open_brackets == 1:
            return at


@kernel
def field(text: Uint8, at: int, syntax: int) -> tuple[int, int]:
    """Reads the key of a map's entry. Returns (end of the key, start of the value)."""
    end = name_end(text, at, syntax)
    if end < 0:
        return REJECTED, REJECTED
    if syntax == EDN:
        return end, skip_space(text, end, syntax)
    at = skip_space(text, end + 1, syntax)
    return (end, skip_space(text, at + 1, syntax)) if text[at] == _COLON else (REJECTED, REJECTED)


@kernel
def value_of(text: Uint8, at: Any, syntax: int) -> int:
    """Returns the start of an event's value. The event's map begins at `at`."""
    while text[at] != _BRACE:
        at += 1
    at = skip_space(text, at + 1, syntax)
    while text[at] != _UNBRACE:
        end, begin = field(text, at, syntax)
        if end < 0:
            return REJECTED
        if equals(text, at + 1, end, _FIELDS[_VALUE]):
            return begin
        at = skip_value(text, begin, syntax)
        if at < 0:
            return REJECTED
        at = next_item(text, at, syntax)
        if at < 0:
            return REJECTED
    return REJECTED


@inlined
def _read_event(text: Uint8, at: int, syntax: int, events: Events, row: int, fs: Names) -> int:
    """Reads the map at `at`. Returns the position after it."""
    events.start[row] = at
    events.time[row] = 0
    quote = syntax != EDN
    seen = 0
    if text[at] == _HASH:
        while not _ENDS[text[at]]:
            at += 1
    if text[at] != _BRACE:
        return REJECTED
    at = skip_space(text, at + 1, syntax)
    while text[at] != _UNBRACE:
        end, value = field(text, at, syntax)
        if end < 0:
            return REJECTED
        name = which(text, at + 1, end, _FIELDS)
        if name >= _KEY or (name >= 0 and seen >> name & 1):
            return REJECTED
        seen |= 1 << name if name >= 0 else 0
        at = value
        if name == _TYPE:
            end = name_end(text, at, syntax)
            kind = which(text, at + 1, end, _TYPES)
            if kind < 0:
                return REJECTED
            events.kind[row] = kind
            at = end + quote
        elif name == _PROCESS:
            end = name_end(text, at, syntax)
            if equals(text, at + 1, end, _NEMESIS):
                events.process[row] = NEMESIS
                at = end + quote
            else:
                at, events.process[row] = number_end(text, at)
                if events.process[row] < 0:
                    return REJECTED
        elif name == _F:
            end = name_end(text, at, syntax)
            if end < 0 or end - at > NAME_BYTES_MAX:
                return REJECTED
            events.f[row] = enter(fs, text, at + 1, end, hash_of(text, at + 1, end))
            at = end + quote
        elif name == _TIME:
            at, events.time[row] = number_end(text, at)
        else:
            at = skip_value(text, at, syntax)
        if at < 0:
            return REJECTED
        at = next_item(text, at, syntax)
        if at < 0:
            return REJECTED
    return at + 1 if seen & 7 == 7 else REJECTED


@kernel
def read_events(
    text: Uint8, at: int, syntax: int, events: Events, count: int, stop: int, fs: Names
) -> tuple[int, int]:
    """Reads events into the rows from `count` to `stop`. Stops early at the end of the text.

    Returns the new `count`, and the position at which the next call must continue.
    """
    while count < stop and (text[at] == _BRACE or text[at] == _HASH):
        at = _read_event(text, at, syntax, events, count, fs)
        if at < 0:
            return count, REJECTED
        count += 1
        at = skip_space(text, at, syntax)
        if syntax == LINES:
            if text[at] != 10 and text[at] != 0:
                return count, REJECTED
            at = skip_space(text, at, ARRAY)
        elif syntax == ARRAY and text[at] == _COMMA:
            at = skip_space(text, at + 1, syntax)
            if text[at] != _BRACE:
                return count, REJECTED
        elif syntax == ARRAY and text[at] != CLOSE:
            return count, REJECTED
    return count, at


@kernel
def pair(events: Events, open_of: Int64, partner: Int64) -> bool:
    """Pairs the events of each operation. Returns False if a client's events are out of order.

    `partner` receives the index of the other event of the same operation. `open_of` is working memory, with one entry
    for each client.
    """
    for i in range(len(events.kind)):
        process = events.process[i]
        if process == NEMESIS:
            continue
        asked = open_of[process]
        if events.kind[i] == INVOKE:
            if asked >= 0:
                return False
            open_of[process] = i
        elif asked >= 0:
            if events.f[asked] != events.f[i]:
                return False
            partner[i], partner[asked] = asked, i
            open_of[process] = -1
        elif events.kind[i] != INFO:
            return False
    return True


@kernel
def key_end(text: Uint8, at: int, syntax: int) -> int:
    """Returns the position where a key ends. The key is an integer, a string or a keyword."""
    if text[at] == _QUOTE:
        end = name_end(text, at, LINES)
        return end + 1 if end > 0 else REJECTED
    return name_end(text, at, syntax) if text[at] == _COLON else number_end(text, at)[0]


@kernel
def scalar(text: Uint8, at: int, syntax: int) -> tuple[int, int]:
    """Reads an integer or nil. Returns (position, number). The number is NOTHING for nil."""
    after = nil_end(text, at, syntax)
    return (after, NOTHING) if after > 0 else number_end(text, at)


class Values(NamedTuple):
    """Arrays that receive the values of register operations. Each array has one entry for each event."""

    key: Int32
    """The number of the key, or -1 if the event contains nil instead of `[key value]`."""
    first: Int64
    second: Int64
    """The second number if the value is a pair, and otherwise NOTHING. If the value is nil, `first` is NOTHING too."""


@kernel
def read_values(
    text: Uint8, syntax: int, begins: Int64, keyed: bool, first: int, stop: int, values: Values, keys: Names
) -> bool:
    """Reads the values of the events from `first` to `stop`. Event i begins at `text[begins[i]]`.

    A value is nil, a number, or a pair of numbers. If `keyed`, each event contains `[key value]` or nil. Returns False
    if an event contains anything else.
    """
    for i in range(first, stop):
        at = value_of(text, begins[i], syntax)
        inside = keyed and at > 0 and nil_end(text, at, syntax) < 0
        values.key[i] = -1 if keyed else 0
        if inside:
            begin = skip_space(text, at + 1, syntax)
            end = key_end(text, begin, syntax)
            if text[at] != _OPEN or end < 0:
                return False
            values.key[i] = enter(keys, text, begin, end, hash_of(text, begin, end))
            at = next_item(text, end, syntax)
        if at <= 0:
            return False
        pair = text[at] == _OPEN
        at, values.first[i] = scalar(text, skip_space(text, at + 1, syntax) if pair else at, syntax)
        values.second[i] = NOTHING
        if pair and at > 0:
            at = next_item(text, at, syntax)
            if at > 0:
                at, values.second[i] = number_end(text, at)
            if at < 0 or text[skip_space(text, at, syntax)] != CLOSE:
                return False
            at = skip_space(text, at, syntax) + 1
        if at < 0 or (inside and text[skip_space(text, at, syntax)] != CLOSE):
            return False
    return True


@kernel
def _repeats(text: Uint8, asked: int, at: int, syntax: int) -> bool:
    """Whether the value at `at` is the one at `asked`, with anything in place of each nil and each empty list."""
    end = skip_value(text, asked, syntax)
    while asked < end:
        gap = asked + 2 if text[asked] == _OPEN and text[asked + 1] == CLOSE else REJECTED
        if text[asked] == _NIL[0] and (_ENDS[text[asked - 1]] or text[asked - 1] == _COLON):
            gap = nil_end(text, asked, syntax)
        if gap > 0:
            asked, at = gap, skip_value(text, at, syntax)
        elif text[asked] == text[at]:
            asked, at = asked + 1, at + 1
        else:
            return False
        if at < 0:
            return False
    return bool(_ENDS[text[at]])


@kernel
def hash_forms(text: Uint8, syntax: int, requests: Int64, answers: Int64, forms: Int64) -> None:
    """Gives each answer a number for its form. The number is odd if the answer does not repeat its request.

    The form consists of the names of the event's fields. If the number is odd, the value without its digits counts too.
    `requests` and `answers` have the positions of events that `read_events` has accepted.
    """
    for i in range(len(answers)):
        at, form, differs = answers[i], 0, 1
        while text[at] != _BRACE:
            at += 1
        at = skip_space(text, at + 1, syntax)
        while text[at] != _UNBRACE:
            end, begin = field(text, at, syntax)
            after = skip_value(text, begin, syntax)
            if equals(text, at + 1, end, _FIELDS[_VALUE]):
                asked = value_of(text, requests[i], syntax)
                differs = 0 if asked > 0 and _repeats(text, asked, begin, syntax) else 1
                end = after if differs else end
            for c in text[at:end]:
                form = form if 48 <= c <= 57 else (form * 131 + int(c)) & (2**48 - 1)
            at = next_item(text, after, syntax)
        forms[i] = 2 * form + differs
