"""For random histories of transactions, the checker gives the same result as a search through all orders."""

import json
from collections import Counter
from collections.abc import Callable
from typing import cast

import isolation_oracle as oracle
import pytest
import random_transactions

from sunder.checkers.isolation_levels import LEVELS, forbidden, ruled_out
from sunder.checkers.running import run_checker
from sunder.checkers.transactions import cycles
from sunder.checkers.transactions.dependencies import (
    Inference,
    find_suspects,
    partition_order,
    process_order,
    realtime_order,
)
from sunder.checkers.transactions.explanation import circular
from sunder.checkers.transactions.transaction import Status, Step, Transaction
from sunder.checkers.verdict import Valid
from sunder.history.history import NEVER
from sunder.history.op import Header
from sunder.history.text import parse

DEFINITIONS: dict[str, Callable[[list[Transaction]], bool]] = {
    "read-uncommitted": oracle.read_uncommitted,
    "read-committed": oracle.read_committed,
    "read-atomic": oracle.read_atomic,
    "causal": oracle.causal,
    "parallel-snapshot-isolation": oracle.parallel_snapshot_isolation,
    **oracle.IN_ONE_ORDER,
}


def anomalies(found: list[Transaction]) -> frozenset[str]:
    """Returns the names of the anomalies that follow from the order of versions."""
    inference = Inference(found)
    nodes = inference.committed
    orders = {
        "process": process_order(found, nodes),
        "partition": partition_order(found, nodes),
        "realtime": realtime_order(found, nodes),
    }
    indefinite = {t for t in nodes if found[t].status != "ok"}
    circles = cycles.cycles(inference.graph, orders, nodes, indefinite)
    return frozenset([*(f.name for f in inference.findings), *(c.anomaly for c in circles)])


def impossible(found: list[Transaction]) -> tuple[str, ...]:
    """Returns the isolation levels that the transactions violate, according to the checker."""
    return ruled_out(anomalies(found))


def compare(
    make: Callable[[int], list[Transaction]],
    impossible: Callable[[list[Transaction]], tuple[str, ...]],
    definitions: dict[str, Callable[[list[Transaction]], bool]],
    count: int,
) -> None:
    """Checks on random histories that `impossible` returns exactly the levels whose definitions do not hold."""
    seen: Counter[tuple[str, bool]] = Counter()
    for seed in range(count):
        found = make(seed)
        out = impossible(found)
        for level, possible in definitions.items():
            right = possible(found)
            assert (level not in out) == right, f"seed {seed}, {level}: {[str(t) for t in found]}"
            seen[level, right] += 1
    assert all(seen[level, right] > count / 20 for level in definitions for right in (True, False)), seen


def test_the_checker_rules_out_exactly_the_impossible_levels() -> None:
    compare(random_transactions.history, impossible, DEFINITIONS, 1_000)


def test_each_level_forbids_more_than_weaker_levels() -> None:
    for name, level in LEVELS.items():
        for below in level.weaker:
            assert forbidden(below) < forbidden(name) or forbidden(below) == forbidden(name), (below, name)


def transaction(text: str) -> Transaction:
    """Reads a line such as `1 ok 0-3: r x [1]; append x 2`: client, outcome, first and last event, and steps."""
    head, _, steps = text.partition(": ")
    client, status, events = head.split()
    first, last = events.split("-")
    return Transaction(
        index=int(first),
        process=int(client),
        status=cast("Status", status),
        invoked=int(first),
        completed=int(last) if status != "info" else NEVER,
        steps=tuple(step(each, answered=status == "ok") for each in steps.split("; ")),
    )


def step(text: str, *, answered: bool) -> Step:
    f, key, value = text.split(" ", 2)
    if f == "append":
        return Step(f, key, int(value))
    return Step(f, key, tuple(json.loads(value)) if answered else None, answered)


SMALL: dict[str, tuple[str, str]] = {
    "a read of an aborted append": ("0 fail 0-1: append x 1 | 1 ok 2-3: r x [1]", "read-committed"),
    "an append on top of an aborted one": (
        "0 fail 0-1: append x 1 | 1 ok 2-3: append x 2 | 2 ok 4-5: r x [1,2]",
        "read-committed",
    ),
    "one append that took effect twice": ("0 ok 0-1: append x 1 | 1 ok 2-3: r x [1,1]", "read-uncommitted"),
    "a read of what the same transaction appends later": (
        "0 ok 0-1: r x [1]; append x 1",
        "read-uncommitted",
    ),
    "two transactions whose appends interleave": (
        "0 ok 0-2: append x 1; append y 1 | 1 ok 1-3: append x 2; append y 2 | 2 ok 4-5: r x [1,2]; r y [2,1]",
        "read-uncommitted",
    ),
    "the same, seen by two readers": (
        "0 ok 0-2: append x 1; append y 1 | 1 ok 1-3: append x 2; append y 2 | 2 ok 4-5: r x [1,2] | 3 ok 6-7: r y [2,1]",
        "read-uncommitted",
    ),
    "an append between the two of another transaction": (
        "0 ok 0-2: append x 1; append x 2 | 1 ok 1-3: append x 3; r x [1,3] | 2 ok 4-5: r x [1,3,2]",
        "read-uncommitted",
    ),
    "a transaction that reads its own first append": (
        "0 ok 0-1: append x 1; r x [1]; append x 2; r x [1,2] | 1 ok 2-3: r x [1,2]",
        "",
    ),
    "two transactions that see each other": (
        "0 ok 0-2: append x 1; r y [1] | 1 ok 1-3: append y 1; r x [1]",
        "read-committed",
    ),
    "a value that nobody wrote": ("0 ok 0-1: r x [9]", "read-uncommitted"),
    "an unanswered append that takes effect late": (
        "0 info 0-1: append x 1 | 1 ok 2-3: r x [] | 2 ok 4-5: r x [1]",
        "",
    ),
    "an unanswered transaction of which a part is seen": (
        "0 info 0-1: append x 1; append y 1 | 1 ok 2-3: r x [1]; r y []",
        "read-atomic",
    ),
    "an append that its own transaction does not read": ("0 ok 0-1: append x 1; r x []", "read-atomic"),
    "a key that changes between two reads": (
        "0 ok 0-3: r x []; r x [1] | 1 ok 1-2: append x 1",
        "read-atomic",
    ),
    "a long fork": (
        "0 ok 0-4: append x 1 | 1 ok 1-5: append y 1 | 2 ok 2-6: r x [1]; r y [] | 3 ok 3-7: r x []; r y [1]",
        "snapshot-isolation repeatable-read",
    ),
    "a lost update": (
        "0 ok 0-2: r x []; append x 1 | 1 ok 1-3: r x []; append x 2 | 2 ok 4-5: r x [1,2]",
        "parallel-snapshot-isolation repeatable-read",
    ),
    "a lost update that no later read shows": (
        "0 ok 0-2: r x []; append x 1 | 1 ok 1-3: r x []; append x 2",
        "parallel-snapshot-isolation repeatable-read",
    ),
    "a read of half of a transaction": (
        "0 ok 0-2: append x 1; append y 1 | 1 ok 1-3: r x []; r y [1]",
        "read-atomic",
    ),
    "a read of half of a transaction, behind a later append": (
        "0 ok 1-2: append x 1; append y 1 | 1 ok 3-4: append y 2 | 2 ok 0-5: r x []; r y [1,2]",
        "read-atomic",
    ),
    "a client that misses what came before an element in the middle of a list": (
        "0 ok 1-2: append x 1 | 0 ok 3-4: append y 1 | 1 ok 5-6: append y 2 | 2 ok 0-7: r x []; r y [1,2]",
        "causal",
    ),
    "a reader that sees the wrong one of two concurrent transactions first": (
        "0 ok 0-5: r x []; r y []; append x 1 | 1 ok 1-2: append y 1 | 2 ok 3-4: r x []; r y [1]",
        "repeatable-read",
    ),
    "a client whose reads go backwards": (
        "0 ok 0-5: append x 1 | 1 ok 1-2: r x [1] | 1 ok 3-4: r x []",
        "causal strong-snapshot-isolation strong-partition-serializable",
    ),
    "a client that misses its own append": (
        "0 ok 0-1: append x 1 | 0 ok 2-3: r x []",
        "causal strong-snapshot-isolation strong-partition-serializable",
    ),
    "two appends to y of which either may be the first, and both orders are wrong": (
        "0 ok 0-2: r y []; append x 1; append y 1 | 1 ok 1-3: r x []; append y 2",
        "parallel-snapshot-isolation repeatable-read",
    ),
    "an acknowledged append that a later client misses": (
        "0 ok 0-1: append x 1 | 1 ok 2-3: r x []",
        "strong-snapshot-isolation strong-partition-serializable",
    ),
    "write skew": (
        "0 ok 0-2: r x []; r y []; append x 1 | 1 ok 1-3: r x []; r y []; append y 1",
        "repeatable-read",
    ),
    "write skew of transactions that did not overlap": (
        "0 ok 0-1: r y []; append x 1 | 1 ok 2-3: r x []; append y 1",
        "repeatable-read strong-snapshot-isolation",
    ),
    # adya 0.1 judges the following histories differently.
    "a client that reads an append before it invokes it": (
        "0 ok 0-1: r x [1] | 0 ok 2-3: append x 1",
        "causal strong-snapshot-isolation strong-partition-serializable",
    ),
    "appends of one transaction in the wrong order": (
        "0 ok 0-1: append x 1; append x 2; append x 3 | 1 ok 2-3: r x [2,1,3]",
        "read-atomic",
    ),
    "interleaved appends, one of which may have been aborted": (
        "0 info 0-9: append x 1; append x 2 | 1 ok 1-2: append x 3; r x [1,3] | 2 ok 3-4: r x [1,3,2]",
        "read-committed",
    ),
}
"""Small histories, each with the weakest isolation levels that it violates."""


@pytest.mark.parametrize("name", SMALL)
def test_a_small_history_rules_out_the_right_levels(name: str) -> None:
    text, weakest = SMALL[name]
    found = [transaction(line) for line in text.split(" | ")]
    expected = tuple(level for level in LEVELS if set(weakest.split()) & {level, *below(level)})
    assert impossible(found) == expected
    assert tuple(level for level in LEVELS if not DEFINITIONS[level](found)) == expected


def below(level: str) -> set[str]:
    """Returns all levels that are weaker than this one."""
    return {each for weaker in LEVELS[level].weaker for each in (weaker, *below(weaker))}


def test_an_unknown_order_of_appends_is_explained_in_both_directions() -> None:
    text, _ = SMALL["two appends to y of which either may be the first, and both orders are wrong"]
    found = [transaction(line) for line in text.split(" | ")]
    inference = Inference(found)
    [cycle] = [c for c in cycles.cycles(inference.graph, {}, inference.committed) if c.opposite]
    assert circular(cycle, found).message.endswith(
        "the opposite order also leads to a contradiction: suppose that T2 appended to y before T1 did; "
        "T1 read y but did not see 2, which T2 appended"
    )


LAST_TWO_APPENDS = """
    0 invoke txn [["r","y",null],["append","x",1],["append","y",1]]
    1 invoke txn [["r","x",null],["append","y",2]]
    0 ok     txn [["r","y",[]],["append","x",1],["append","y",1]]
    1 ok     txn [["r","x",[]],["append","y",2]]
"""
"""No read shows the order of the two appends to y. Both possible orders lead to an anomaly."""


def test_a_verdict_is_unknown_if_not_all_orders_of_appends_were_tried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    history = parse(LAST_TWO_APPENDS, Header(guarantees={"transactions": "snapshot-isolation"}))
    assert run_checker("transactions", history).valid is Valid.INVALID
    monkeypatch.setattr(cycles, "TRANSACTIONS_TRIED_MAX", 0)
    verdict = run_checker("transactions", history)
    assert verdict.valid is Valid.UNKNOWN
    assert "TRANSACTIONS_TRIED_MAX" in verdict.reason


@pytest.mark.slow
def test_a_possible_order_of_many_appends_is_found_at_once() -> None:
    many = range(1, 101)
    skew = [
        'reader invoke txn [["r","x",null],["append","y",1]]',
        *(f'{i} invoke txn [["r","y",null],["append","x",{i}]]' for i in many),
        *(f'{i} ok txn [["r","y",[]],["append","x",{i}]]' for i in many),
        'reader ok txn [["r","x",[]],["append","y",1]]',
    ]
    history = parse("\n".join(skew), Header(guarantees={"transactions": "snapshot-isolation"}))
    assert run_checker("transactions", history).valid is Valid.VALID


def test_the_summary_says_if_lost_commits_could_not_be_found() -> None:
    for durable in (True, False):
        terms = {"level": "snapshot-isolation", "durable": durable}
        verdict = run_checker(
            "transactions", parse(LAST_TWO_APPENDS, Header(guarantees={"transactions": terms}))
        )
        assert ("durability not judged" in verdict.evidence["summary"]) is durable


@pytest.mark.parametrize(
    ("level", "valid"), [("read-uncommitted", Valid.VALID), ("read-committed", Valid.INVALID)]
)
def test_a_dirty_read_does_not_prove_a_commit(level: str, valid: Valid) -> None:
    events = """
        0 invoke txn [["append","x",1]]
        0 ok txn [["append","x",1]]
        1 invoke txn [["append","x",2]]
        2 invoke txn [["r","x",null]]
        2 ok txn [["r","x",[1,2]]]
        1 info txn [["append","x",2]]
        reader invoke txn [["r","x",null]] final=true
        reader ok txn [["r","x",[1]]]
    """
    verdict = run_checker("transactions", parse(events, Header(guarantees={"transactions": level})))
    assert verdict.valid is valid, verdict.reason


def test_the_suspects_have_the_same_cycles_as_all_transactions() -> None:
    left_out = 0
    for seed in range(300):
        inference = Inference(random_transactions.history(seed, transactions=8))
        found, graph = inference.transactions, inference.graph
        suspects, _ = find_suspects(graph, found, inference.committed)
        among_all, among_suspects = (
            cycles.cycles(
                graph, {"process": process_order(found, t), "realtime": realtime_order(found, t)}, t
            )
            for t in (inference.committed, suspects)
        )
        assert among_suspects == among_all, seed
        assert bool(suspects) == bool(among_all), seed
        left_out += len(suspects) < len(inference.committed)
    assert left_out > 100
