"""Basic kernels, and the choice between kernels and plain code."""

from typing import Any

import pytest
from large import journal

from sunder.checkers.kernels import by_key
from sunder.checkers.registers.linearizability import Linearizability
from sunder.checkers.transactions import arbitration
from sunder.checkers.transactions.constraints import Uses
from sunder.checkers.transactions.isolation import Transactions
from sunder.checkers.verdict import Valid
from sunder.history import compiled
from sunder.history import journal as files
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse


def test_rows_are_grouped_by_key() -> None:
    history = files.read_journal(journal(500, keys=7))
    columns = history.columns
    rows, at = by_key(columns.key, len(columns.keys))
    for code, key in enumerate(columns.keys):
        mine = [int(row) for row in rows[at[code] : at[code + 1]]]
        assert mine == [row for row, op in enumerate(history.client) if op.key == key]


def test_only_histories_that_fit_into_columns_go_to_the_kernels(monkeypatch: pytest.MonkeyPatch) -> None:
    def columns(history: History) -> object:
        return history.columns

    small = parse("0 invoke put 1 key=x")
    strange = parse("0 invoke cas 3 key=x")
    assert small.run_kernels(columns) is None
    monkeypatch.setattr(compiled, "worthwhile", lambda events: True)
    assert small.run_kernels(columns) is small.columns
    assert strange.run_kernels(columns) is None


@pytest.mark.parametrize(("last_read", "valid"), [(2, Valid.VALID), (1, Valid.INVALID)])
def test_many_registers_are_judged_without_numba_and_without_a_search_of_each(
    monkeypatch: pytest.MonkeyPatch, last_read: int, valid: Valid
) -> None:
    monkeypatch.setattr(compiled, "available", lambda: pytest.fail("numba was loaded"))
    monkeypatch.setattr(History, "by_key", lambda *_: pytest.fail("all registers were searched"))
    calls = [
        (key, f, value)
        for key in range(compiled.COLUMN_EVENTS_MIN // 5)
        for f, value in (("put", 1), ("put", 2), ("get", [2 if key else last_read]))
    ]
    events = [
        Op(0, kind, f, key=str(key), value=None if (kind, f) == ("invoke", "get") else value)
        for key, f, value in calls
        for kind in ("invoke", "ok")
    ]
    assert Linearizability().check(History(Header(), events)).valid is valid


def test_one_stale_read_is_judged_with_few_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, each isolation level would cost as much as the whole history."""
    sizes: list[int] = []
    search = arbitration.search

    def counting(uses: Uses, *args: Any, **options: Any) -> Any:
        sizes.append(len(uses.invoked))
        return search(uses, *args, **options)

    monkeypatch.setattr(arbitration, "search", counting)
    monkeypatch.setattr(compiled, "worthwhile", lambda events: True)
    events: list[Op] = []

    def run(client: int, f: str, key: str, argument: Any, result: Any) -> None:
        events.append(Op(client, "invoke", "txn", value=[[f, key, argument]]))
        events.append(Op(client, "ok", "txn", value=[[f, key, result]]))

    for number in range(3_000):
        key, value = str(number // 30), number % 30 + 1
        is_stale = number == 1_516
        run(0, "append", key, value, value)
        run(1 + is_stale, "r", key, None, list(range(1, value + 1 - 2 * is_stale)))
    verdict = Transactions().check(History(Header(guarantees={"transactions": True}), events))
    assert verdict.valid is Valid.INVALID
    assert sum(sizes) < 3 * len(events) // 2, sizes
