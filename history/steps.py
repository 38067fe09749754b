"""Reads the steps of all transactions from the text of a history into arrays.

In a correct history, every list that was read from a key is a prefix of the longest one. So the kernel keeps the longest
list of each key. For the other lists, it stores only the length.
"""

from typing import Any, NamedTuple

# pyright: reportArgumentType=false, reportReturnType=false
# Pyright does not know that compiled functions accept numpy's integers as `int`.
import msgspec
import numpy as np

from sunder.history.columns import NOTHING, OK, TXN, Int8, Int32, Int64, Uint8
from sunder.history.compiled import NoColumns, kernel
from sunder.history.history import History
from sunder.history.maps import (
    CLOSE,
    key_end,
    name_end,
    next_item,
    number_end,
    scalar,
    skip_space,
    skip_value,
    value_of,
    which,
)
from sunder.history.stored import lines_of
from sunder.history.tokens import (
    REJECTED,
    Names,
    each_with_space,
    enter,
    hash_of,
    new_names,
    space,
    with_names,
    word,
)

READ, UNKNOWN, APPEND, WRITE = range(4)
"""Kinds of steps. UNKNOWN: a read without an answer."""


class Steps(NamedTuple):
    """Arrays that receive the steps of transactions. Each array has one entry for each step."""

    transaction: Int32
    """The transaction that contains the step, as a position in `Transactions.rows`."""
    key: Int32
    kind: Int8
    value: Int64
    """The value written, the value read, or the length of the list read. NOTHING if the key was empty."""


class Lists(NamedTuple):
    """The longest list that was read from each key. Each array has one entry for each key."""

    begin: Int64
    """The position after the list's opening bracket, or 0 if no list was read."""
    length: Int64
    differs: Int8
    """Whether clients read contradictory lists: at least one list is not a prefix of the longest one."""


STEPS, SEEN = range(2)
"""Indexes of the array `state`. `state[STEPS]` is the number of steps so far, and `state[SEEN]` contains the bits
below."""

APPENDS, WRITES, LISTS, SCALARS = 1, 2, 4, 8
"""The bits of `state[SEEN]`. They show which kinds of steps and results occur in the history."""

_SPACE, _COMMA = 32, 44

_NAMES = (word("r"), word("read"), word("append"), word("w"), word("write"))
_KINDS = (READ, READ, APPEND, WRITE, WRITE)


StepTables = tuple[Steps, Int64, Names, Lists]
"""What `read_steps` fills: the steps, the array `state`, the names of all keys, and the longest lists."""


@kernel
def _elements(text: Uint8, at: int) -> tuple[int, int]:
    """Reads numbers up to the closing bracket. Returns (position of the bracket, number of elements)."""
    count = 0
    while text[at] != CLOSE:
        after, _ = number_end(text, at)
        if after < 0:
            return REJECTED, 0
        count += 1
        at = next_item(text, after)
        if at < 0:
            return REJECTED, 0
        if text[at] == CLOSE and at != after:
            return REJECTED, 0
    return at, count


@kernel
def _list(text: Uint8, at: int, lists: Lists, key: int) -> tuple[int, int]:
    """Reads a list. Returns (position after it, number of elements)."""
    begin = at + 1
    longest, known = lists.begin[key], 0
    if longest > 0:
        at, count = begin, 1
        while text[at] == text[longest] and text[at] != CLOSE:
            count += text[at] == _COMMA
            at += 1
            longest += 1
        if text[at] == CLOSE:
            if at == begin:
                return at + 1, 0
            if text[longest] in (CLOSE, _SPACE, _COMMA):
                return at + 1, count
        if text[longest] == CLOSE and text[at] in (_SPACE, _COMMA) and at > begin:
            known = count
            at = next_item(text, at)
        else:
            lists.differs[key] |= lists.length[key] > 0
            at = begin
    else:
        at = begin
    if at < 0:
        return REJECTED, 0
    end, count = _elements(text, at)
    count += known
    if end > 0 and (count > lists.length[key] or lists.begin[key] == 0):
        lists.begin[key], lists.length[key] = begin, count
    return end + 1 if end > 0 else REJECTED, count


@kernel
def read_steps(text: Uint8, begins: Int64, answered: Any, first: int, stop: int, tables: StepTables) -> int:
    """Reads the transactions from `first` to `stop`. Stops early if one has an unusual form. Returns
    the number of the transaction at which it stopped.

    Transaction i is the value of the event that begins at `text[begins[i]]`.
    """
    steps, state, keys, lists = tables
    for i in range(first, stop):
        at = value_of(text, begins[i])
        if at < 0 or text[at] != 91:
            return i
        count = state[STEPS]
        at = skip_space(text, at + 1)
        while text[at] != CLOSE:
            if text[at] != 91:
                return i
            at = skip_space(text, at + 1)
            end = name_end(text, at)
            name = which(text, at + 1, end, _NAMES)
            if name < 0:
                return i
            kind = _KINDS[name]
            if kind != READ:
                state[SEEN] |= APPENDS if kind == APPEND else WRITES
            at = next_item(text, end + 1)
            if at < 0:
                return i
            end = key_end(text, at)
            if end < 0:
                return i
            key = enter(keys, text, at, end, hash_of(text, at, end))
            at = next_item(text, end)
            if at < 0:
                return i
            value = NOTHING
            if kind != READ:
                at, value = number_end(text, at)
            elif not answered[i]:
                kind = UNKNOWN
                at = skip_value(text, at)
            elif text[at] == 91:
                state[SEEN] |= LISTS
                at, value = _list(text, at, lists, key)
            else:
                at, value = scalar(text, at)
                state[SEEN] |= SCALARS if value != NOTHING else 0
            if at < 0:
                return i
            at = skip_space(text, at)
            if text[at] != CLOSE:
                return i
            steps.transaction[count], steps.key[count] = i, key
            steps.kind[count], steps.value[count] = kind, value
            count += 1
            at = next_item(text, at + 1)
            if at < 0:
                return i
        state[STEPS] = count
    return stop


BLOCK_TRANSACTIONS = 4096
"""The number of transactions that the kernel reads at once."""

STEP_BYTES_MIN = 6
"""A lower limit for the length of a step. Even `["r",1,2]` is longer."""


class Transactions(msgspec.Struct, frozen=True):
    """The steps of all transactions in a history."""

    text: Uint8
    rows: Int64
    """The transactions, as rows of `History.columns`."""
    steps: Steps
    keys: int
    """The number of keys."""
    longest: Lists
    lists: bool
    """Whether the keys hold lists. Otherwise they are registers."""


def read_transactions(history: History) -> Transactions:
    """Reads the transactions of a history.

    Raises NoColumns if a transaction has an unusual form, or if the history has both lists and registers.
    """
    table = history.columns
    rows = np.flatnonzero((table.f == TXN) & (table.parent < 0))
    answered = table.kind[rows] == OK
    events = np.where(answered, table.completed[rows], table.invoked[rows])
    lines = lines_of(history.events)
    text, starts = np.frombuffer(lines.text, np.uint8), np.asarray(lines.starts)
    begins = starts[events]
    sizes = starts[events + 1] - begins
    state, keys = np.zeros(2, np.int64), new_names()
    found = space(Steps, 0, np.int32, np.int32, np.int8, np.int64)
    longest = space(Lists, 0, np.int64, np.int64, np.int8)
    for first in range(0, len(rows), BLOCK_TRANSACTIONS):
        stop = min(first + BLOCK_TRANSACTIONS, len(rows))
        size = int(sizes[first:stop].sum())
        count = size // STEP_BYTES_MIN
        found = each_with_space(found, state[STEPS], count)
        longest = each_with_space(longest, keys.size[0], count)
        keys = with_names(keys, count, size)
        read_to = read_steps(text, begins, answered, first, stop, (found, state, keys, longest))
        if read_to < stop:
            raise NoColumns(f"event {table.invoked[rows[read_to]]}: this transaction has an unusual form")
    seen = int(state[SEEN])
    if seen & (APPENDS | LISTS) and seen & (WRITES | SCALARS):
        raise NoColumns("the history contains both lists and registers")
    return Transactions(
        text=text,
        rows=rows,
        steps=Steps(*(column[: state[STEPS]] for column in found)),
        keys=int(keys.size[0]),
        longest=longest,
        lists=bool(seen & (APPENDS | LISTS)),
    )
