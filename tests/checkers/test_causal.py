"""Compares the checker of causality with its definition, and checks its explanations."""

from itertools import product
from math import prod

import pytest
from causal_histories import REPLICAS
from hypothesis import HealthCheck, assume, given, settings
from test_oracles import many

from sunder.checkers.registers.causal import Causal
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.history.history import History, Operation, Undecidable
from sunder.history.op import Header
from sunder.history.text import parse

Pairs = set[tuple[int, int]]


def _closed(pairs: Pairs) -> Pairs:
    """Returns the transitive closure of the pairs."""
    closed = set(pairs)
    while more := {(a, d) for a, b in closed for c, d in pairs if b == c} - closed:
        closed |= more
    return closed


def _causal(history: History) -> bool:
    """Whether one order of all writes explains every read, and agrees with what the reading client already knew.

    An empty read may have seen the initial state or any delete, so all combinations are tried.
    """
    ops = [op for op in history.client if (op.type == "ok" if op.f == "get" else op.possible)]
    sources: dict[int, list[int | None]] = {}
    """For each get, the writes that it may have seen. None stands for the initial state."""
    for i, op in enumerate(ops):
        if op.f == "get":
            found = op.value or [None]
            sources[i] = [
                w
                for w, o in enumerate(ops)
                if o.key == op.key
                and o.index < op.end
                and ((o.f == "put" and o.invoke.value == found[0]) or (o.f == "delete" and found == [None]))
            ]
            sources[i] += [None] if found == [None] else []
            if len(found) > 1:
                return False
    assume(prod(map(len, sources.values())) <= 100)
    return any(_explained(ops, dict(zip(sources, seen, strict=True))) for seen in product(*sources.values()))


def _explained(ops: list[Operation], seen: dict[int, int | None]) -> bool:
    known = {
        (j, i)
        for i, op in enumerate(ops)
        for j, o in enumerate(ops[:i])
        if o.process == op.process and o.type == "ok"
    }
    known = _closed(known | {(write, read) for read, write in seen.items() if write is not None})
    order = set(known)
    for read, write in seen.items():
        key = ops[read].key
        others = {w for w, o in enumerate(ops) if o.f != "get" and o.key == key and (w, read) in known}
        if write is None and others:
            return False
        order |= {(other, write) for other in others - {write} if write is not None}
    return all(a != b for a, b in _closed(order))


def _judged(history: History) -> Valid:
    try:
        return Causal().check(history).valid
    except Undecidable:
        return Valid.UNKNOWN


@settings(parent=many, suppress_health_check=list(HealthCheck))
@given(REPLICAS.histories())
def test_the_checker_agrees_with_the_definition(history: History) -> None:
    last = {op.process: op for op in history.client}
    unsure = any(
        op.f == "delete" or (op.type == "info" and last[op.process] is not op) for op in history.client
    )
    valid = _judged(history)
    if _causal(history):
        assert valid is not Valid.INVALID
    elif not unsure:
        # The checker may miss an anomaly if there are deletes, or if a client continues after an unanswered write.
        assert valid is Valid.INVALID


def test_the_witness_of_a_missing_cause_shows_how_the_reader_knew_of_it() -> None:
    [verdict] = check_all(
        parse(
            """
            0 invoke put 1 key=question
            0 ok     put 1 key=question
            1 invoke get key=question
            1 ok     get [1] key=question
            1 invoke put 2 key=answer
            1 ok     put 2 key=answer
            2 invoke get key=answer
            2 ok     get [2] key=answer
            2 invoke get key=question
            2 ok     get [] key=question
            """,
            Header(guarantees={"causal": True}),
        ),
        ["causal"],
    )
    [found] = verdict.anomalies
    assert found.message == (
        "violation of causality (causal-read): no order of T1, T2, T3, T4 and T5 is possible: T1 wrote 1 to question, and T2 read it; "
        "T2 came before T3 in the same session; T3 wrote 2 to answer, and T4 read it; T4 came before T5 in the same session; "
        "T5 read question but did not see 1, which T1 wrote"
    )


@pytest.mark.parametrize(
    "operations",
    [
        ("put 1", "get [1]", "put 1"),
        ("put 1", "get [1]", "fail put 1"),
        ("cas [0,1]", "get [1]", "put 1"),
        ("put 1", "delete", "cas [null,2]"),
        ("put 1", "delete", "fail put 2", "get []"),
        ("put 1", "delete", "info put 2", "get []"),
        ("put 1", "delete", "fail delete", "get []"),
    ],
)
def test_repeated_values_and_deleted_keys_are_no_anomalies(operations: tuple[str, ...]) -> None:
    assert _judged(_by_one_client("put 0", *operations)) is not Valid.INVALID


@pytest.mark.parametrize(
    "operations", [("get [1]", "put 1"), ("put 1", "delete", "put 2", "get []"), ("put 1", "cas [null,2]")]
)
def test_impossible_reads_of_one_client_are_found(operations: tuple[str, ...]) -> None:
    assert _judged(_by_one_client(*operations)) is Valid.INVALID


def _by_one_client(*operations: str) -> History:
    """Returns a history with one client. Each operation is written as an optional outcome, a name, and a value."""
    lines: list[str] = []
    for operation in operations:
        outcome, words = "ok", operation.split()
        if words[0] in ("fail", "info"):
            outcome, *words = words
        f, value = words[0], "".join(words[1:])
        lines += [f"0 invoke {f} {'' if f == 'get' else value} key=x", f"0 {outcome} {f} {value} key=x"]
    return parse("\n".join(lines), Header(guarantees={"causal": True}))
