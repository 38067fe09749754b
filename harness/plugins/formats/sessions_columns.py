"""Reads large files with one line for each read or write, such as `w(key,value,session,transaction)`, into columns."""

# pyright: reportUnknownVariableType=false, reportUnknownMemberType=false, reportUnknownArgumentType=false
# pyright: reportArgumentType=false, reportReturnType=false
# Pyright does not know the types of numpy's results.

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np

from sunder.harness.plugins.formats.sessions import PLUME_FILE
from sunder.history.columns import FAIL, INVOKE, NOTHING, OK, Int64
from sunder.history.compiled import NoColumns
from sunder.history.formats.data_types import DATA_TYPES
from sunder.history.formats.events import Format
from sunder.history.formats.large import Scanned, columns_of
from sunder.history.formats.meaning import Reading, add_guarantee
from sunder.history.maps import Events as Table
from sunder.history.op import Header, Op
from sunder.history.steps import READ, UNKNOWN, WRITE, Lists, Steps, Transactions, read_transactions
from sunder.history.stored import LINES, Lines, Stored

ABORTED = np.iinfo(np.int64).max
"""The number of an artificial session that contains all aborted writes."""

_NUMBERS = bytes(byte if chr(byte) in "-0123456789" else 32 for byte in range(256))
"""A translation table that keeps digits and minus signs, and replaces all other characters with spaces."""


class SessionLines(Lines):
    """The events of all transactions. Each event is created when it is needed."""

    def __init__(
        self, table: Transactions, events: Table, invoked: Int64, partner: Int64, keys: Int64
    ) -> None:
        super().__init__(b"", np.arange(len(partner) + 1))
        self._steps, self._events, self._invoked, self._partner, self._keys = (
            table.steps,
            events,
            invoked,
            partner,
            keys,
        )

    def some(self, indexes: Iterable[int]) -> list[Op]:
        return [self._event(index) for index in indexes]

    def _between(self, begin: int, end: int) -> list[Op]:
        return self.some(range(begin, end))

    def _event(self, index: int) -> Op:
        kind = int(self._events.kind[index])
        row = np.searchsorted(self._invoked, index if kind == INVOKE else self._partner[index])
        # Give both numbers the type of the column. Otherwise, numpy would convert the whole column.
        begin, end = np.searchsorted(self._steps.transaction, np.array((row, row + 1), np.int32))
        steps: list[Any] = []
        for i in range(begin, end):
            value = int(self._steps.value[i])
            wrote = self._steps.kind[i] == WRITE
            shown = None if value == NOTHING or (kind != OK and not wrote) else value
            steps.append(["w" if wrote else "r", int(self._keys[self._steps.key[i]]), shown])
        name: Any = {OK: "ok", FAIL: "fail", INVOKE: "invoke"}[kind]
        value = None if kind == FAIL else steps
        process, time = int(self._events.process[index]), int(self._events.time[index])
        return Op(process, name, "txn", value=value, time=time, index=index)


def read_columns(body: bytes, format: Format, *, model: str, initial: Any) -> Reading:
    """Reads the transactions in a file. Raises NoColumns if a line is not a read or write."""
    body = body.rstrip() + b"\n"
    if model not in ("", "txn") or PLUME_FILE.fullmatch(body) is None:
        raise NoColumns("a line is not a read or write")
    text = np.frombuffer(body, np.uint8)
    writes = text[(text == ord("r")) | (text == ord("w"))] == ord("w")
    key, value, session, transaction = (
        np.fromstring(body.translate(_NUMBERS), np.int64, sep=" ").reshape(-1, 4).T
    )
    # Put all aborted writes into one artificial session. Each write is a separate transaction.
    aborted = transaction == -1
    session = np.where(aborted, ABORTED, session)
    transaction = np.where(aborted, np.arange(len(transaction)), transaction)
    number, of_session, committed = _transactions(session, transaction)
    keys, key = np.unique(key, return_inverse=True)

    # Leave out the first transaction of a session if it only describes the initial state.
    first = np.zeros(len(of_session), np.bool_)
    first[np.unique(of_session, return_index=True)[1]] = True
    first[number[~writes | (value != 0)]] = False
    kept = ~first[number]
    has_zero = np.zeros(len(keys), np.bool_)
    has_zero[key[kept & writes & (value == 0)]] = True
    value = np.where((value == 0) & ~has_zero[key], NOTHING, value)

    place, invoked, completed, time = _order(np.where(first, -1, of_session))
    row = place[number[kept]]
    order = np.argsort(row, kind="stable")
    ok = np.empty(len(invoked), np.bool_)
    ok[place[~first]] = committed[~first]
    kind = np.where(writes[kept], WRITE, np.where(ok[row], READ, UNKNOWN))
    steps = Steps(
        row[order].astype(np.int32),
        key[kept][order].astype(np.int32),
        kind[order].astype(np.int8),
        value[kept][order],
    )
    client = np.empty(len(invoked), np.int64)
    client[place[~first]] = of_session[~first]

    count = 2 * len(invoked)
    events = Table(*(np.zeros(count, dtype) for dtype in (np.int64, np.int8, np.int64, np.int64, np.int64)))
    partner = np.empty(count, np.int64)
    partner[invoked], partner[completed] = completed, invoked
    events.kind[invoked], events.kind[completed] = INVOKE, np.where(ok, OK, FAIL)
    events.process[invoked] = events.process[completed] = client
    events.time[invoked], events.time[completed] = time, time + 1
    unread = np.zeros(len(keys), np.int64)
    table = Transactions(
        text=text[:0],
        syntax=LINES,
        rows=np.arange(len(invoked)),
        steps=steps,
        keys=len(keys),
        longest=Lists(unread, unread, unread.astype(np.int8)),
        lists=False,
    )
    scanned = Scanned(
        b"", LINES, events, np.arange(count + 1), ["txn"], partner, int(client.max(initial=0)) + 1, 0
    )
    columns, _ = columns_of(scanned, DATA_TYPES["txn"])
    lines = SessionLines(table, events, invoked, partner, keys)

    def history(header: Header) -> Stored:
        found = Stored(header, lines, columns, ())
        found.store_result(read_transactions, table)
        return found

    return add_guarantee(DATA_TYPES["txn"], format, [], 1, history, initial=initial)


def _transactions(session: Int64, transaction: Int64) -> tuple[Int64, Int64, Any]:
    """Numbers the transactions and the sessions in the order of the file.

    Returns three arrays: the transaction of each step, the session of each transaction, and whether each transaction
    was committed. All aborted writes belong to the last session.
    """
    changes = np.flatnonzero((np.diff(session) != 0) | (np.diff(transaction) != 0)) + 1
    begins = np.append(0, changes)
    sessions, first, code = np.unique(session[begins], return_index=True, return_inverse=True)
    first[sessions == ABORTED] = len(session)
    code = np.argsort(np.argsort(first))[code]
    _, inner = np.unique(transaction[begins], return_inverse=True)
    _, seen, run = np.unique(code * len(begins) + inner, return_index=True, return_inverse=True)
    number = np.argsort(np.argsort(seen))[run]
    seen = np.sort(seen)
    sizes = np.diff(np.append(begins, len(session)))
    return np.repeat(number, sizes), code[seen], session[begins][seen] != ABORTED


def _order(session: Int64) -> tuple[Int64, Int64, Int64, Int64]:
    """Invents an order of events, because the file has no times.

    The transactions of a session follow each other. Transactions of different sessions count as concurrent.

    Returns four arrays. The first has the position of each transaction in the new order, or -1 if its session is -1.
    The other three arrays follow the new order. For each transaction, they have the index of its invocation, the index
    of its completion, and its time.
    """
    by_session = np.argsort(session, kind="stable")
    by_session = by_session[session[by_session] >= 0]
    starts = np.flatnonzero(np.diff(session[by_session], prepend=-1))
    sizes = np.diff(np.append(starts, len(by_session)))
    turn = np.arange(len(by_session)) - np.repeat(starts, sizes)
    order = by_session[np.argsort(turn, kind="stable")]
    place = np.full(len(session), -1)
    place[order] = np.arange(len(order))
    turn = np.sort(turn)
    together = np.bincount(turn)
    before = (np.cumsum(together) - together)[turn]
    invoked = np.arange(len(order)) + before
    return place, invoked, invoked + together[turn], 2 * turn
