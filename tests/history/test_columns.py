"""Columns contain the same information as events."""

import msgspec
import pytest
from hypothesis import given, settings
from large import journal
from tiny_histories import element_histories, register_histories, single_value_histories

from sunder.history import journal as files
from sunder.history.columns import ANSWERED, FAIL, FINAL, INFO, NEVER, NOTHING, OK, SCALAR, TTL, Columns
from sunder.history.compiled import NoColumns
from sunder.history.history import History, Operation
from sunder.history.op import Header, Op
from sunder.history.text import parse


def agrees(history: History) -> None:
    table = history.columns
    assert len(table) == len(history.client)
    for row, op in enumerate(history.client):
        assert history.operation(row) == op
        assert int(table.invoked[row]) == op.index
        assert int(table.end[row]) == (op.end if op.type != "info" else NEVER)
        assert int(table.kind[row]) == {"ok": OK, "fail": FAIL, "info": INFO}[op.type]
        assert table.fs[table.f[row]] == op.f
        assert table.processes[table.process[row]] == op.process
        assert table.keys[table.key[row]] == op.key
        assert (table.nodes[table.node[row]] if table.node[row] >= 0 else None) == op.node
        assert table.asked_ns[row] == op.invoke.time
        assert table.answered_ns[row] == (0 if op.complete is None else op.complete.time)
        flags = int(table.flags[row])
        assert bool(flags & FINAL) == bool(op.invoke.meta.get("final"))
        assert bool(flags & TTL) == bool(op.invoke.meta.get("ttl_seconds"))
        assert shown(table, row) == answer(op)
        if op.f not in ("get", "read", "cas", "txn"):
            assert table.id(int(table.value[row])) == op.invoke.value
        if op.f == "cas":
            assert [table.id(int(table.expected[row])), table.id(int(table.value[row]))] == op.invoke.value


def shown(table: Columns, row: int) -> object:
    if not table.flags[row] & ANSWERED:
        return None
    ids = [table.id(int(v)) for v in table.shown[table.shown_at[row] : table.shown_at[row + 1]]]
    return ids[0] if table.flags[row] & SCALAR else ids


def answer(op: Operation) -> object:
    if op.type != "ok" or op.complete is None:
        return None
    return op.complete.value if op.f in ("get", "read") else op.complete.meta.get("returned")


@settings(max_examples=100, deadline=None)
@given(register_histories() | element_histories() | single_value_histories())
def test_columns_agree_with_events(history: History) -> None:
    agrees(history)


def test_final_reads_may_be_marked_with_a_number() -> None:
    agrees(parse("0 invoke read final=1"))


def test_non_integer_ids_are_numbered() -> None:
    history = parse("""
        0 invoke put "a" key=x context=["b",null]
        0 ok put key=x
        1 invoke cas ["a",null] key=x
        1 ok cas key=x
    """)
    agrees(history)
    assert history.columns.ids == ("a",)
    assert history.columns.value[1] == NOTHING


ASKED = Op(0, "invoke", "put", "x", 1)


@pytest.mark.parametrize(
    "event",
    [
        Op(0, "invoke", "cas", "x", 3),
        *(msgspec.structs.replace(ASKED, value=value) for value in ({"a": 1}, [1])),
        *(msgspec.structs.replace(ASKED, key=key) for key in ([1], {"a": 1})),
        *(msgspec.structs.replace(ASKED, time=time) for time in (2**63 - 1, 2**63, -(2**63) - 1, 10**30)),
    ],
)
def test_values_that_do_not_fit_are_rejected(event: Op) -> None:
    with pytest.raises(NoColumns):
        _ = History(Header(), [event]).columns


def test_a_part_keeps_indexes_and_observations() -> None:
    history = files.read_journal(journal(200, keys=3))
    rows = [row for row, op in enumerate(history.client) if op.key == "k1"]
    part = history.part(rows)
    assert [o.index for o in part.client] == [o.index for o in history.client if o.key == "k1"]
    assert (part.observations, part.phases) == (history.observations, history.phases)
