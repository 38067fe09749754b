"""The checkers `durability`, `siblings` and `invariants` on all small inputs, and at their limits."""

from itertools import product
from typing import Any

import pytest
from replica_scenes import (
    Events,
    call,
    delete,
    final,
    get,
    hints,
    judge,
    primaries,
    probe,
    put,
    replica,
    subsets,
    sum_up,
)

from sunder.history.history import Malformed
from sunder.history.op import NEMESIS

NODES = ("n1", "n2", "n3")
BACKUP = call(NEMESIS, "custom", {"verified": True}, family="backup")
RESTORE = call(NEMESIS, "end-custom", {"verified": True}, family="backup", heal=True)


def test_a_put_needs_the_larger_of_its_two_quorums_but_no_more_than_all_replicas() -> None:
    defaults = {"w": 2, "pw": 0}, {"w": 1, "pw": 3}
    asked: list[Any] = [{}, {"w": 1}, {"w": 3}, {"w": 4}, {"pw": 0}, {"w": 1, "pw": 2}]
    for default, own, held in product(defaults, asked, product(([], [1], [2]), repeat=3)):
        states = (replica(node, *ids) for node, ids in zip(NODES, held, strict=True))
        scene = put(1, **own), put(2, 1, end="info"), primaries(*NODES), *states, replica("n4", 1)
        is_enough = sum(map(bool, held)) >= min(3, max((default | own).values()))
        assert sum_up(judge("durability", *scene, guarantee=default)) == (
            "valid" if is_enough else "too-few-copies"
        ), (default, own, held)


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        (hints(1), "unknown"),
        (hints(1, key="y"), "too-few-copies"),
        (hints(end="fail"), "unknown"),
        (primaries(), "unknown"),
        (primaries("n1", "n2"), "unknown"),
        (put(2, ttl_seconds=9), "unknown"),
        (delete(1, end="info"), "valid"),
        (delete(1, end="fail"), "too-few-copies"),
        (replica("n1", 1, stage="read"), "too-few-copies"),
    ],
)
def test_copies_are_counted_after_the_handoff_and_before_the_reads(more: Events, expected: str) -> None:
    assert sum_up(judge("durability", put(1), primaries("n1"), replica("n1"), more)) == expected


def test_a_write_needs_as_many_copies_as_it_asked_for_but_at_most_one_on_each_primary() -> None:
    nodes = ("n1", "n2")
    for asked, holders in product((1, 2, 3), subsets(nodes)):
        replicas = [replica(node, 1) if node in holders else replica(node) for node in nodes]
        verdict = judge("durability", put(1, w=asked), primaries(*nodes), *replicas)
        is_enough = len(holders) >= asked or len(holders) == len(nodes)
        assert sum_up(verdict) == ("valid" if is_enough else "too-few-copies"), (asked, holders)


def test_a_lost_copy_shows_the_last_hint_that_should_have_brought_it() -> None:
    others = hints(1, target="n2"), hints(1, target="n3"), hints(2), hints(1, key="y"), hints()
    scene = put(1, w=2), hints(1), hints(1), *others, primaries("n1", "n2"), replica("n1"), replica("n2", 1)
    [found] = judge("durability", *scene).anomalies
    assert found.context == (4,) and found.message.endswith("W=2, but only n2 still has it")


def test_each_pair_of_a_value_and_its_ancestor_is_reported_once() -> None:
    replies = subsets([1, 2, 3])
    for second, third, one, other in product(subsets([1]), subsets([1, 2]), replies[3:], replies[3:]):
        past = {1: [], 2: second, 3: third + (second if 2 in third else [])}
        pairs = {(a, b) for ids in (one, other) for a, b in product(ids, ids) if b in past[a]}
        counts = judge("siblings", put(1), put(2, *second), put(3, *third), get(*one), get(*other)).evidence
        assert counts["kinds"] == ({"false-concurrency": len(pairs)} if pairs else {}), (past, one, other)
        assert counts["siblings_max"] == max(len(one), len(other))
        assert counts["replies_with_siblings"] == (len(one) > 1) + (len(other) > 1)


@pytest.mark.parametrize(
    ("writes", "is_forgotten"),
    [
        ([put(1), BACKUP, put(2, 1), RESTORE, put(3, 2)], True),
        ([BACKUP[:1], put(1), put(2, 1), BACKUP[1:], RESTORE, put(3, 2)], True),
        ([put(1), BACKUP, RESTORE[:1], put(2, 1), put(3, 2), RESTORE[1:]], True),
        ([put(1), put(2, 1)[:1], BACKUP, put(2, 1)[1:], put(3, 2)[:1], RESTORE, put(3, 2)[1:]], True),
        ([put(1)[:1], BACKUP, put(1)[1:], put(2, 1)[:1], RESTORE, put(2, 1)[1:], put(3, 2)], True),
        ([put(1), BACKUP, put(2, 1), RESTORE, put(3, 1, 2)], False),
        ([put(1), put(2, 1), BACKUP, RESTORE, put(3, 2)], False),
        ([put(1), BACKUP, RESTORE, put(2, 1), put(3, 2)], False),
        ([BACKUP, put(1), put(2, 1), RESTORE, put(3, 2)], False),
        ([put(1), BACKUP, put(2, 1), put(3, 2), RESTORE], False),
        ([put(1), put(2, 1), BACKUP, put(4, 1), RESTORE, put(3, 2)], False),
        ([put(1), put(2, 1), BACKUP, put(4), RESTORE, put(3, 2, 4)], False),
    ],
)
def test_a_restore_explains_siblings_only_if_it_undid_the_write_between_them(
    writes: list[Events], is_forgotten: bool
) -> None:
    verdict = judge("siblings", *writes, get(1, 3), families=("backup",))
    assert sum_up(verdict) == ("valid" if is_forgotten else "false-concurrency")


@pytest.mark.parametrize(
    ("later", "system", "expected"),
    [
        ([put(3, 1), final(1, 2)], "own", "unresolved"),
        ([put(3, 1), final(2, 3), final(1, 2)], "own", "valid"),
        ([put(3, 1), final(2, 3), final(1, 2)], "dynamo", "unresolved"),
        ([put(3, 1), final(1)], "dynamo", "valid"),
        ([put(3, 1), final(1, 3)], "dynamo", "false-concurrency"),
        ([put(3, 1)[:1], final()[:1], put(3, 1)[1:], final(1, 2)[1:]], "dynamo", "valid"),
        ([put(3, 1, truncated=True), get(2, 3), hints(3), final(1, 2)], "dynamo", "valid"),
        ([hints(2), final(1, 2)], "dynamo", "valid"),
    ],
)
def test_a_replaced_sibling_must_be_gone_at_the_end(later: list[Events], system: str, expected: str) -> None:
    assert sum_up(judge("siblings", put(1), put(2), *later, system=system)) == expected


def broken(*ids: int, kind: str = "lost-hint") -> Events:
    return probe("invariant", {"kind": kind, "why": "it is gone", "ids": ids}, "n1", key="x")


@pytest.mark.parametrize(
    ("scene", "what"),
    [
        ([put(1), put(2, end="fail"), put(3), broken(1, 2, 4), put(4)], "`put 1` (event 0) to x"),
        (
            [*map(put, (1, 2, 3, 4)), broken(1, 2, 3, 4)],
            "`put 2` (event 2) and `put 3` (event 4) and `put 4` (event 6) to x",
        ),
        ([delete(), delete(), put(1), broken()], "the delete of x (event 2)"),
        ([put(1), broken(), delete()], "a tombstone of x"),
    ],
)
def test_a_broken_invariant_names_the_latest_writes_before_it(scene: list[Events], what: str) -> None:
    assert judge("invariants", *scene).reason == f"Lost hint: n1 deleted its hint for {what}, but it is gone"


def test_a_broken_invariant_shows_the_last_fault_before_it() -> None:
    kill = call(NEMESIS, "kill", {"fault": "kill", "nodes": ["n1"]}, family="kill")
    restart = call(NEMESIS, "restart", {"fault": "restart", "nodes": ["n1"]}, family="kill", heal=True)
    settle = call(NEMESIS, "settle", None)
    [found] = judge("invariants", kill, restart, kill, restart, settle, broken(), kill).anomalies
    assert found.context == (4,)


def test_invariants_are_proved_by_the_last_count_of_the_simulator() -> None:
    scene = put(1), probe("invariants-checked", {"n1": 0}), probe("invariants-checked", {"n1": 5})
    assert [sum_up(judge("invariants", *scene, world=each)) for each in ("sim", "docker")] == [
        "valid",
        "unknown",
    ]
    with pytest.raises(Malformed, match="event 0 is not a broken invariant"):
        judge("invariants", broken(kind="new"))
