"""Reads large files of Jepsen's events with compiled kernels.

Only the columns are kept in memory. The events stay in the text of the file, and are translated when needed. The kernels
support transactions and registers in their usual form. Everything else goes through the ordinary readers.
"""

# pyright: reportArgumentType=false, reportUnknownVariableType=false, reportUnknownMemberType=false
# Pyright does not know that compiled functions accept numpy's integers as `int`.

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
import numpy as np
from msgspec import UNSET

from sunder.history import maps
from sunder.history.columns import (
    ANSWERED,
    CAS,
    FAIL,
    FS,
    GET,
    INFO,
    INVOKE,
    NEVER,
    NOTHING,
    OK,
    PUT,
    Columns,
    Int64,
)
from sunder.history.compiled import NoColumns
from sunder.history.formats import edn
from sunder.history.formats.data_types import DATA_TYPES, DataType, key_of
from sunder.history.formats.events import SHUFFLED, Format, start_ns
from sunder.history.formats.initial_values import unusual
from sunder.history.formats.meaning import Reading, add_guarantee, doubt_guess, interpret, translate
from sunder.history.history import Malformed
from sunder.history.maps import NEMESIS, Values
from sunder.history.maps import Events as Table
from sunder.history.op import Header, Op
from sunder.history.steps import READ, Transactions, read_transactions
from sunder.history.stored import ARRAY, EDN, LINES, Lines, Stored
from sunder.history.tokens import Names, each_with_space, new_names, space, tokens_of, with_names

BLOCK_EVENTS = 4096
"""The number of events that a kernel reads at once."""

PROCESSES_MAX = 1 << 26
"""An upper limit for process numbers. Larger numbers would need too much memory."""

SAMPLE_EVENTS = 1000
"""The ordinary readers examine this many events from the start, and one answer of each form."""

FAILURES_MAX = 100
"""The maximum number of failed operations to examine. Their errors may say that a key was missing."""

_REFUSED = re.compile(rb'value"?[ \t]*:?[ \t]*(?:\[[^][{}]*)?false\b')
"""Matches the answer `false`, which means that the operation had no effect."""

_NUMBER = re.compile(rb"-?\d+")


class Scanned(msgspec.Struct, frozen=True):
    """The events of a file, without their values."""

    body: bytes
    syntax: int
    table: Table
    starts: Int64
    """The position of each event, and the end of the last one."""
    fs: list[str]
    """The names of all operations. `table.f` contains positions in this list."""
    partner: Int64
    """The index of the other event of the same operation, or -1."""
    processes: int
    """The highest process number, plus one."""
    start_ns: int
    """The start of the run, on the time scale of the file. `table.time` counts from this moment."""


class ForeignLines(Lines):
    """The events in a file from another tool. They are translated when they are accessed."""

    def __init__(self, events: Scanned, translate: Callable[[bytes], list[Op]]) -> None:
        super().__init__(events.body, events.starts)
        self.syntax = events.syntax
        self._partner = events.partner
        self._start_ns = events.start_ns
        self._translate = translate

    def some(self, indexes: Iterable[int]) -> list[Op]:
        wanted = list(indexes)
        if not wanted:
            return []
        needed = sorted({*wanted, *(i for i in self._partner[wanted].tolist() if i >= 0)})
        ops = dict(zip(needed, self._translate(self.maps(needed)), strict=True))
        return [msgspec.structs.replace(ops[i], index=i, time=ops[i].time - self._start_ns) for i in wanted]

    def maps(self, indexes: Iterable[int]) -> bytes:
        """Returns the text of some events, each on its own line."""
        maps = (bytes(self.text[self.starts[i] : self.starts[i + 1]]) for i in indexes)
        return b"\n".join(each.rstrip(b", \t\r\n") for each in maps)

    def _between(self, begin: int, end: int) -> list[Op]:
        return self.some(range(begin, end))


def read_columns(body: bytes, format: Format, *, model: str, initial: Any) -> Reading:
    """Reads the history in a file. Raises NoColumns if only the ordinary readers can read it."""
    syntax = format.syntax
    if syntax is None:
        raise NoColumns("this format does not store each event as a map")
    if b"false" in body and _REFUSED.search(body):
        raise NoColumns("the kernels do not know the answer `false`")
    events = _scan_events(body, ARRAY if syntax == LINES and body.lstrip().startswith(b"[") else syntax)
    time = events.table.time
    if len(time) and (np.maximum.accumulate(time) - time).max() > SHUFFLED * np.ptp(time):
        raise NoColumns("the events are not in the order of their times")
    if not body.isascii():
        edn.decode_text(body)
    clients = events.table.process != NEMESIS
    asked = {events.fs[int(f)] for f in np.unique(events.table.f[clients])}
    fitting = (m for m in ("txn", "register", "cas-register") if asked <= DATA_TYPES[m].operations.keys())
    chosen = DATA_TYPES.get(next((m for m in fitting if asked and model in ("", m)), ""))
    if chosen is None:
        raise NoColumns("the compiled kernels do not support this model")
    sample = _read_sample(events, format, chosen)
    columns, keyed = columns_of(events, chosen)
    lines = ForeignLines(events, lambda part: translate(format.read(part), chosen, keyed=keyed))
    harness = tuple(lines.some(np.flatnonzero(~clients).tolist()))

    def history(header: Header) -> Stored:
        return Stored(header, lines, columns, harness)

    ops = [] if chosen.name == "txn" else lines.some(_telling(columns))
    foreign = add_guarantee(chosen, format, ops, len(columns.keys), history, initial=initial)
    if chosen.name == "txn":
        table = foreign.history.once(read_transactions)
        steps, reads = table.steps, table.steps.kind == READ
        if initial is not UNSET and table.lists:
            raise NoColumns("lists have no initial value")  # the ordinary reader explains this
        if (reads & (steps.value == NOTHING)).any():
            parameters = foreign.history.header.guarantees
            rest = {name: value for name, value in parameters["transactions"].items() if name != "preloaded"}
            parameters["transactions"] = rest or True  # the read of nil shows that registers began empty
        elif initial is UNSET and not (table.lists and (steps.value[reads] == 0).any()):
            value = steps.value
            if table.lists:
                value = np.where(reads, _first_elements(table)[steps.key], value)
            place = steps.key.astype(np.int64) << 32 ^ value
            unwritten = np.flatnonzero(reads & ~np.isin(place, place[~reads]))
            _, first, times = np.unique(place[unwritten], return_index=True, return_counts=True)
            pairs = zip(steps.key[unwritten[first]].tolist(), value[unwritten[first]].tolist(), strict=True)
            doubt = unusual(dict(zip(pairs, times.tolist(), strict=True)), lists=table.lists)
            foreign = msgspec.structs.replace(foreign, doubt=doubt)
    is_doubtful = not model and initial is UNSET and doubt_guess(sample, sample.history.events)
    excuse = doubt_guess(foreign, foreign.history.events) if is_doubtful else ""
    return msgspec.structs.replace(foreign, dropped=sample.dropped, excuse=excuse)


def _read_sample(events: Scanned, format: Format, model: DataType) -> Reading:
    """Reads the first events, and one answer of each form. Raises NoColumns if the kernels would miss more."""
    table, text = events.table, np.frombuffer(events.body, np.uint8)
    answers = np.flatnonzero((table.kind == OK) & (table.process != NEMESIS) & (events.partner >= 0))
    forms = np.zeros(len(answers), np.int64)
    maps.hash_forms(text, events.syntax, table.start[events.partner[answers]], table.start[answers], forms)
    if model.name == "txn" and (forms & 1).any():
        raise NoColumns("an answer does not repeat the steps of its request")
    examples = answers[np.unique(forms * len(events.fs) + table.f[answers], return_index=True)[1]]
    rows = np.union1d(np.arange(min(SAMPLE_EVENTS, len(table.start))), examples)
    rows = np.union1d(rows, events.partner[rows])
    part = ForeignLines(events, lambda part: []).maps(rows[rows >= 0].tolist())
    try:
        sample = interpret(format.read(part), format, model=model.name)
    except Malformed:
        raise NoColumns("the first events have an unusual form") from None
    if model.name != "txn" and "versions" in sample.history.header.guarantees[model.checker]:
        raise NoColumns("the kernels do not judge versions")
    return sample


def _first_elements(table: Transactions) -> Int64:
    """Returns the first element of each key's longest list, or NOTHING if no read returned a list."""
    begins = table.longest.begin[: table.keys].tolist()
    texts = (table.text[at : at + 30].tobytes() for at in begins)  # an element has at most 20 characters
    return np.array(
        [int(_NUMBER.findall(text)[0]) if at else NOTHING for at, text in zip(begins, texts, strict=True)],
        np.int64,
    )


def _scan_events(body: bytes, syntax: int) -> Scanned:
    """Reads all events, but not their values."""
    text, names = np.frombuffer(body, np.uint8), new_names()
    table = space(Table, 0, np.int64, np.int8, np.int64, np.int64, np.int64)
    at = maps.skip_space(text, 0, EDN)
    closing = {ord("["): b"]", ord("("): b")"}.get(body[at], b"")
    if closing:
        at = maps.skip_space(text, at + 1, EDN)
    count = stop = 0
    while count == stop:
        stop = count + BLOCK_EVENTS
        table = each_with_space(table, count, BLOCK_EVENTS)
        names = with_names(names, BLOCK_EVENTS, BLOCK_EVENTS * maps.NAME_BYTES_MAX)
        count, at = maps.read_events(text, at, syntax, table, count, stop, names)
        if at < 0:
            raise NoColumns("an event has an unusual form")
    table = Table(*(column[:count] for column in table))
    partner = np.full(len(table.start), -1, np.int64)
    processes = int(table.process.max(initial=0)) + 1
    if (
        body[at:].strip() != closing
        or processes > PROCESSES_MAX
        or not maps.pair(table, np.full(processes, -1, np.int64), partner)
    ):
        raise NoColumns("the file has an unusual form")
    fs = [token.decode() for token in tokens_of(names)]
    start = start_ns(int(table.time[0])) if count else 0
    table.time[:] -= start
    return Scanned(body, syntax, table, np.append(table.start, at), fs, partner, processes, start)


def columns_of(events: Scanned, model: DataType) -> tuple[Columns, bool]:
    """Returns the columns, and whether the values have the form `[key value]`."""
    table = events.table
    invoked = np.flatnonzero((table.kind == INVOKE) & (table.process != NEMESIS))
    completed = events.partner[invoked]
    kind = np.where(completed >= 0, table.kind[completed], np.int8(INFO))
    known = model.operations
    code = np.array([FS.index(known[f].f) if f in known else -1 for f in events.fs], np.int8)
    f = code[table.f[invoked]]
    registers = Registers(len(invoked)) if model.name == "txn" else _registers(events, invoked, kind, f)
    answered = (f == GET) & (kind == OK)
    shown = answered & (registers.found != NOTHING)
    return Columns(
        invoked=invoked,
        completed=completed,
        end=np.where(kind != INFO, completed, NEVER),
        kind=kind,
        f=f,
        flags=answered.astype(np.uint8) * np.uint8(ANSWERED),
        process=table.process[invoked].astype(np.int32),
        key=registers.key,
        node=np.full(len(invoked), -1, np.int32),
        parent=np.full(len(invoked), -1, np.int64),
        value=registers.value,
        expected=registers.expected,
        asked_ns=table.time[invoked],
        answered_ns=np.where(completed >= 0, table.time[completed], 0),
        shown_at=np.append(0, np.cumsum(shown)),
        shown=registers.found[shown],
        fs=FS,
        processes=tuple(range(events.processes)),
        keys=registers.keys,
        nodes=(),
    ), registers.keyed


class Registers:
    """The keys and values of operations on registers. Each array has one entry for each operation."""

    def __init__(self, operations: int) -> None:
        self.key = np.zeros(operations, np.int32)
        self.value = self.expected = self.found = np.full(operations, NOTHING)
        self.keys: tuple[Any, ...] = (None,)
        self.keyed = False
        """Whether the values in the file have the form `[key value]`."""


def _registers(events: Scanned, invoked: Int64, kind: Any, f: Any) -> Registers:
    reads, cas = f == GET, f == CAS
    if not reads.any() or not (f == PUT).any():
        raise NoColumns("the clients only read, or only write")
    found = Registers(len(invoked))
    text, starts = np.frombuffer(events.body, np.uint8), events.starts
    sample = maps.value_of(text, starts[invoked[np.argmax(reads)]], events.syntax)
    found.keyed = sample > 0 and events.body[sample] == ord("[")
    answered = np.flatnonzero(reads & (kind == OK))
    asked, keys = _values(events, invoked, found.keyed, new_names())
    answers, keys = _values(events, events.partner[invoked[answered]], found.keyed, keys)
    fit = np.where(
        reads, asked.first == NOTHING, (asked.first != NOTHING) & (cas == (asked.second != NOTHING))
    )
    same = (answers.key == asked.key[answered]) | (answers.key < 0)
    if not (fit.all() and same.all() and (asked.key >= 0).all() and (answers.second == NOTHING).all()):
        raise NoColumns("a value has an unusual form")
    found.key = asked.key
    found.value = np.where(cas, asked.second, asked.first)
    found.expected = np.where(cas, asked.first, NOTHING)
    found.found = np.full(len(invoked), NOTHING)
    found.found[answered] = answers.first
    found.keys = (DATA_TYPES["register"].key,)
    if found.keyed:
        found.keys = tuple(key_of(edn.read_edn(token.decode(), 0)[0]) for token in tokens_of(keys))
    return found


def _values(events: Scanned, chosen: Int64, keyed: bool, keys: Names) -> tuple[Values, Names]:
    """Reads the values of the chosen events, and adds their keys to the table `keys`. Returns values and table."""
    text, begins = np.frombuffer(events.body, np.uint8), events.starts[chosen]
    sizes = events.starts[chosen + 1] - begins
    values = space(Values, len(chosen), np.int32, np.int64, np.int64)
    for first in range(0, len(chosen), BLOCK_EVENTS):
        stop = min(first + BLOCK_EVENTS, len(chosen))
        keys = with_names(keys, BLOCK_EVENTS, int(sizes[first:stop].sum()))
        if not maps.read_values(text, events.syntax, begins, keyed, first, stop, values, keys):
            raise NoColumns("a value has an unusual form")
    return values, keys


def _telling(columns: Columns) -> list[int]:
    """Returns the events that show the initial values of registers.

    A read is early if no client had written its value to the same register before. The events belong to the following
    operations:

    - a read of nil
    - the first two early reads of each value from each register
    - the first write of each of these values to any register
    - the first operation that found 0 in each register
    - the first successful write to each register that has one of these reads
    - some failures, which may say that a key was missing

    If one of these operations read a value, the first invocation that wrote it to the same register is included too.
    """
    answered = columns.flags & ANSWERED > 0
    empty = np.flatnonzero(answered & (np.diff(columns.shown_at) == 0))
    read = np.flatnonzero(np.diff(columns.shown_at))
    found = np.where((columns.f == CAS) & (columns.kind == OK), columns.expected, NOTHING)
    found[read] = columns.shown
    key = columns.key.astype(np.int64) << 32
    value = np.where((columns.f == CAS) & (columns.kind == FAIL), NOTHING, columns.value)
    written, writer = np.unique(key ^ value, return_index=True)
    place = np.searchsorted(written, key ^ found) % len(written)
    # For each operation that read a value, the first write of this value to the same register. Otherwise -1.
    writer = np.where((written[place] == key ^ found) & (found != NOTHING), writer[place], -1)
    early = (writer < 0) | (columns.invoked[writer] > columns.completed)
    reads = np.flatnonzero((found != NOTHING) & early)
    _, pair, first = np.unique((key ^ found)[reads], return_index=True, return_inverse=True)
    again = np.flatnonzero(pair[first] != np.arange(len(reads)))
    reads = reads[np.append(pair, again[np.unique(first[again], return_index=True)[1]])]
    first = np.unique(value, return_index=True)[1]
    first = first[np.isin(value[first], found[reads])]
    failed = np.flatnonzero(columns.kind == FAIL)[:FAILURES_MAX]
    zeros = np.flatnonzero(found == 0)
    zeros = zeros[np.unique(key[zeros], return_index=True)[1]]
    changes = np.flatnonzero(
        (columns.f != GET) & (columns.kind == OK) & np.isin(key, key[np.append(reads, zeros)])
    )
    changes = changes[np.argsort(columns.completed[changes])]
    changes = changes[np.unique(key[changes], return_index=True)[1]]
    # A read of nil shows that all registers began empty.
    rows = np.concatenate([empty[:1], failed] if len(empty) else [reads, first, failed, zeros, changes])
    writer = writer[rows]
    events = np.concatenate(
        [columns.invoked[rows], columns.completed[rows], columns.invoked[writer[writer >= 0]]]
    )
    return np.unique(events[events >= 0]).tolist()
