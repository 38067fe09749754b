"""A write is lost if nothing that is left has replaced it, and no node may still have it."""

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
    make_history,
    primaries,
    probe,
    put,
    replica,
    subsets,
    sum_up,
)

from sunder.checkers.dynamo.lost_writes import lacks_writes
from sunder.checkers.verdict import Verdict


def judge_register(*parts: Events, guarantee: str = "register") -> Verdict:
    return judge("lost_writes", *parts, guarantee=guarantee, system="own")


def test_every_small_history_loses_exactly_the_puts_that_nothing_covers() -> None:
    for second, third, end, deleted, left in product(
        subsets([1]), subsets([1, 2]), ("ok", "info"), ([], [2]), subsets([1, 2, 3])
    ):
        past = {1: [], 2: second, 3: third + (second if 2 in third else [])}
        covered = {each for id in left + deleted for each in (id, *past[id])}
        acknowledged = {1, 2, 3} if end == "ok" else {1, 3}
        lost = acknowledged - covered
        writes = put(1), put(2, *second, end=end), put(3, *third), delete(*deleted)
        verdict = judge("lost_writes", *writes, final(*left))
        newest = sorted(lost.difference(*(past[id] for id in lost)))
        kinds = [
            "rolled-back" if {*past[id]} & {*left} else "clobbered" if left else "vanished" for id in newest
        ]
        assert sorted(sum_up(verdict).split()) == (sorted(kinds) or ["valid"]), (writes, left)
        assert verdict.evidence.get("lost", []) == newest
        assert (verdict.evidence["acknowledged"], verdict.evidence["lost_total"]) == (
            len(acknowledged),
            len(lost),
        )
        replaced = {*past[3], *(past[2] if end == "ok" or deleted else ()), *deleted}
        is_old = bool(replaced.intersection(left).difference(*(past[id] for id in left)))
        assert lacks_writes(make_history(writes))("x", left) is (bool(lost) or is_old)


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ([], "unknown"),
        ([replica("n1")], "unknown"),
        ([replica("n1"), replica("n2")], "vanished"),
        ([replica("n1"), replica("n2"), replica("n3", 1)], "valid"),
        ([final(1), replica("n1"), replica("n2")], "vanished"),
        ([final(1), replica("n1")], "valid"),
        ([final(1), replica("n1"), final(), replica("n2")], "valid"),
        ([replica("n1", 1), final()], "vanished"),
        ([replica("n1", 1), final(), replica("n1", stage="read")], "vanished"),
        ([replica("n1", 1), final(), hints(stage="read")], "vanished"),
        ([hints(1), final()], "unknown"),
        ([hints(1, key="y"), final()], "vanished"),
        ([hints(1), final(), hints(stage="read")], "unknown"),
        ([hints(1), final(), hints(stage="read"), replica("n1", 1, stage="read")], "valid"),
        ([hints(1), final(), hints(stage="read"), replica("n1", stage="read")], "vanished"),
        ([hints(end="fail"), final()], "unknown"),
        ([put(2), get(1, 2), final(2)], "vanished"),
        ([get(2), put(2, 1), final(2)], "phantom"),
        ([get()[:1], put(2, 1), get(2)[1:], final(2)], "valid"),
        ([get(7), final(1, 7)], "phantom"),
        ([final(1), probe("replica", {"y": [1]}, "n1", stage="quiet")], "phantom"),
        ([put(2, end="fail"), final(1), replica("n1", 2)], "failed-but-visible"),
    ],
)
def test_the_last_observations_decide_what_is_left(later: list[Events], expected: str) -> None:
    assert sum_up(judge("lost_writes", put(1), primaries("n1", "n2"), *later)) == expected


def test_the_witness_has_the_put_its_last_reader_and_the_primary_replicas() -> None:
    scene = put(1), get(1), get(1), replica("n1"), replica("n2"), primaries("n2")
    [found] = judge("lost_writes", *scene).anomalies
    assert (sorted(found.proof), found.context) == ([0, 8], (4,))
    [found] = judge("lost_writes", put(1), final(), final()).anomalies
    assert sorted(found.proof) == [0, 4]


@pytest.mark.parametrize(
    ("scene", "expected"),
    [
        ([put(1), put(2), final(2)], "valid"),
        ([put(1), put(2), final(1)], "clobbered-in-order"),
        ([put(1)[:1], put(2), put(1)[1:], final(1)], "valid"),
        ([put(1, end="info"), put(2), final(1)], "valid"),
        ([put(1), put(2), put(3), final(1), final(3)], "valid"),
        ([put(1), delete(), final()], "valid"),
        ([delete(), put(1), final()], "vanished"),
        ([put(1), put(2, ttl_seconds=3), final()], "valid"),
        ([put(1), put(2, ttl_seconds=4), final()], "vanished vanished"),
    ],
)
def test_the_last_write_loses_only_to_one_that_may_be_newer(scene: list[Events], expected: str) -> None:
    assert sum_up(judge("lost_writes", *scene, guarantee="lww", world="sim")) == expected
    assert sum_up(judge("lost_writes", *scene, guarantee="lww-skewed", world="sim")) == expected


@pytest.mark.parametrize(
    ("scene", "expected", "lost", "keys"),
    [
        ([put(1), put(2), final(2)], "valid", [], 1),
        ([put(1), put(2), final(1)], "rolled-back", [2], 1),
        ([put(1), put(2), final()], "vanished", [1, 2], 1),
        ([put(1), put(2), final(), final(1)], "rolled-back", [2], 1),
        ([put(1), put(2), final(2), final(1)], "valid", [], 1),
        ([put(1), delete(), final(1)], "rolled-back", [], 1),
        ([put(1), get(7), final(1)], "phantom", [], 1),
        ([put(1), final(end="fail")], "unknown", [], 0),
        ([put(1, end="info"), final()], "unknown", [], 0),
        ([put(1), final(1), call(2, "put", 2, key="y", end="info")], "valid", [], 1),
    ],
)
def test_a_plain_register_must_end_with_its_last_write(
    scene: list[Events], expected: str, lost: list[int], keys: int
) -> None:
    verdict = judge_register(*scene)
    assert (sum_up(verdict), verdict.evidence.get("lost", []), verdict.evidence["keys_judged"]) == (
        expected,
        lost,
        keys,
    )


def test_a_lost_write_of_a_register_names_its_nodes_and_its_last_reader() -> None:
    [found] = judge_register(put(1), put(2, node="n1"), get(2), get(2), put(3), final(1, node="n2")).anomalies
    assert found.message.endswith(
        "by n1, but is gone, and so is 1 later one; the final reads through n2 return the older value 1"
    )
    assert (sorted(found.proof), found.context) == ([0, 2, 10], (6,))
    assert judge_register(put(1), final()).reason.endswith(
        "acknowledged, but is gone; the final reads find no value"
    )


def test_without_an_order_lost_writes_are_only_counted() -> None:
    verdict = judge_register(put(1), final(), guarantee="register-unordered")
    assert sum_up(verdict) == "valid" and "are gone (1)" in verdict.not_judged
    assert not judge_register(put(1), final(1)).not_judged


@pytest.mark.parametrize(
    ("silence", "is_missed"),
    [
        (final(node="n2", process="reader-n2", end="fail"), True),
        (final(node="n2", process="reader-n2"), False),
        (final(node="n2", end="fail"), False),
        (probe("absent", {"n2": "down"}), True),
        (probe("absent", {"n3": "down"}), False),
        (probe("absent", "n2"), False),
    ],
)
def test_a_silent_node_may_have_the_write_only_if_it_has_served_reads(
    silence: Events, is_missed: bool
) -> None:
    for end in ("ok", "fail"):
        scene = get(node="n2", end=end), put(1), silence
        assert sum_up(judge_register(*scene, final(node="n1"))) == (
            "unknown" if is_missed and end == "ok" else "vanished"
        )
        assert sum_up(judge_register(*scene, final(1, node="n1"))) == "valid"
        assert sum_up(judge("lost_writes", *scene, final(node="n1"))) == "vanished", (
            "a quorum speaks for all nodes"
        )


@pytest.mark.parametrize("guarantee", ["causal", "register"])
def test_the_harness_waits_only_for_writes_that_are_missing(guarantee: Any) -> None:
    lacks = lacks_writes(make_history([put(1), put(2, 1)], guarantees={"lost_writes": guarantee}))
    assert [lacks("x", []), lacks("x", [1]), lacks("x", [2]), lacks("y", [])] == [True, True, False, False]
