"""The first witness of a verdict is typical, and its headline claims only what the history shows."""

import re
from pathlib import Path
from typing import Any

import pytest
from case_folders import copy_case

import sunder
from sunder.checkers.running import check_all
from sunder.checkers.verdict import ANOMALIES_MAX, Anomaly
from sunder.checkers.witness.explanation import witness_lines
from sunder.history.op import Header
from sunder.history.text import parse


def find(text: str, checker: str, guarantee: Any = True) -> tuple[Anomaly, ...]:
    [verdict] = check_all(parse(text, Header(guarantees={checker: guarantee})), [checker])
    assert verdict.reason.startswith(verdict.anomalies[0].message)
    return verdict.anomalies


def put(value: int, key: str = "x", outcome: str = "ok") -> str:
    return f"{value} invoke put {value} key={key}\n{value} {outcome} put {value} key={key}\n"


def get(*values: int, key: str = "x", final: bool = False) -> str:
    shown = ",".join(map(str, values))
    return f"0 invoke get key={key}{' final=true' if final else ''}\n0 ok get [{shown}] key={key}\n"


@pytest.mark.parametrize("own", ["k0-after-heal", "k800000001", "preload3"])
@pytest.mark.parametrize(("checker", "guarantee"), [("lost_writes", "causal"), ("linearizability", True)])
def test_a_clients_write_comes_before_one_of_sunder(own: str, checker: str, guarantee: Any) -> None:
    text = put(1, own) + put(2) + get(key=own, final=True) + get(final=True)
    assert [each.key for each in find(text, checker, guarantee)] == ["x", own]


def test_many_lost_sentinels_leave_room_for_a_clients_write() -> None:
    keys = [*(f"k{800_000_001 + n}" for n in range(ANOMALIES_MAX)), "x"]
    text = "".join(put(n, key) + get(key=key, final=True) for n, key in enumerate(keys, 1))
    assert find(text, "lost_writes", "causal")[0].key == "x"


def test_the_most_common_kind_of_loss_comes_first() -> None:
    text = put(1, "y") + put(2) + put(3) + put(4) + get(key="y", final=True) + get(4, final=True)
    assert [each.kind for each in find(text, "lost_writes", "causal")] == [
        "clobbered",
        "clobbered",
        "vanished",
    ]


LOST = "Lost write: `put 1` to x (event 0) was acknowledged, but "
OVERWRITTEN = "the concurrent value 2 overwrote it; both should have been kept as siblings"
UNNAMED = "it is gone: only concurrent values are left, and it should be their sibling"


@pytest.mark.parametrize(
    ("between", "fate"),
    [
        (put(2), OVERWRITTEN),
        (put(3) + put(2), UNNAMED),
        (put(3, outcome="info") + put(2), UNNAMED),
        ("nemesis invoke kill\nnemesis ok kill\n" + put(2), UNNAMED),
        ("nemesis invoke kill\nnemesis fail kill\n" + put(2), OVERWRITTEN),
        ("nemesis invoke heal-partition\nnemesis ok heal-partition\n" + put(2), OVERWRITTEN),
        (get() + put(2), UNNAMED),
    ],
    ids=["only-write", "two-writes", "unanswered-write", "fault", "refused-fault", "heal", "gone-before"],
)
def test_a_put_is_blamed_only_if_nothing_else_explains_the_loss(between: str, fate: str) -> None:
    text = put(1) + between + get(2) + put(9) + get(9, final=True)
    assert find(text, "lost_writes", "causal")[0].message == LOST + fate


@pytest.mark.slow
def test_no_put_is_blamed_that_began_after_the_value_was_gone(tmp_path: Path) -> None:
    command = "run --workload register --nemesis none --time 10s --rate 50 --plant lww-wall-clock --seed 1"
    result = sunder.check(tmp_path / copy_case(tmp_path).judge(command)["path"])
    pattern, claims = r"`put (\d+)` .* value (\d+) overwrote it", 0
    for each in result.anomalies:
        if found := re.search(pattern, each.message):
            own = [op for op in result.history.client if op.key == each.key]
            lost, blamed = (next(op for op in own if op.invoke.value == int(id)) for id in found.groups())
            reads = [op for op in own if op.f == "get" and lost.end < op.index and op.end < blamed.index]
            assert all(lost.invoke.value in op.value for op in reads), each.message
            claims += 1
    assert claims >= 10


LATE, NEVER_APPLIED = put(1, outcome="info") + put(2), put(2) + put(1, outcome="info")
CONFLICT = "Conflicting answers: get of x (event {}) returned 1, but a later get (event {}) returned 2; "


@pytest.mark.parametrize("writes", [LATE, NEVER_APPLIED])
@pytest.mark.parametrize(
    ("ones", "twos", "end"),
    [
        (1, 3, "either the first is wrong, or 3 later answers are"),
        (2, 5, "either the first is wrong, like 1 before it, or 5 later answers are"),
        (12, 40, "either the first is wrong, like 11 before it, or at least 13 later answers are"),
        (1, 1, "either may be wrong"),
        (3, 3, "either may be wrong"),
    ],
)
def test_the_side_with_fewer_answers_is_accused(writes: str, ones: int, twos: int, end: str) -> None:
    [found] = find(writes + get(1) * ones + get(2) * twos, "linearizability")
    first, last = 2 + 2 * ones, 4 + 2 * ones
    assert (found.kind, found.message) == ("stale-read", CONFLICT.format(first, last) + end)
    assert found.suspects == ((first, last) if ones == twos else (first,))


@pytest.mark.parametrize(
    "text",
    [LATE + get(1) * 3 + get(2), put(2) + put(1) + get(1) + get(2) * 3],
    ids=["fewer-later-answers", "acknowledged-write"],
)
def test_the_later_read_stays_accused_if_that_is_the_better_reading(text: str) -> None:
    [found] = find(text, "linearizability")
    assert found.message.startswith("Stale read: get of x") and not found.suspects


def call(f: str, value: str = "", answer: str = "", outcome: str = "ok") -> str:
    process = 0 if outcome == "ok" else 1
    return f"{process} invoke {f} {value} key=x\n{process} {outcome} {f} {answer or value} key=x\n"


def test_a_compare_and_set_is_an_answer_too() -> None:
    [found] = find(LATE + get(1) + call("cas", "[2,3]") + get(3), "linearizability")
    assert found.message == (
        "Conflicting answers: get of x (event 4) returned 1, but a later cas (event 6) found 2; either may be wrong"
    )


def test_a_write_between_equal_answers_stays_in_the_headline() -> None:
    [found] = find(put(1, outcome="info") + get(1) + put(2) + get(1), "linearizability")
    assert found.message.startswith("Stale read: get of x (event 6) returned 1, although the put of 2")
    assert found.message.endswith("; or else the earlier get (event 2) is wrong")


def test_one_read_of_a_set_is_accused_rather_than_all_later_ones() -> None:
    text = call("add", "1") + call("add", "2", outcome="info") + call("read", answer="[1,2]")
    [found] = find(text + call("read", answer="[1]") * 3, "set_full")
    assert (found.kind, found.message) == (
        "lost",
        "Conflicting answers: read of x (event 4) shows 2, but a later read (event 10) does not show 2; "
        "either the first is wrong, or 3 later answers are",
    )


def test_one_read_of_a_counter_is_accused_rather_than_all_later_ones() -> None:
    text = call("add", "1") + call("add", "2", outcome="info") + call("read", answer="3")
    [found] = find(text + call("read", answer="1") * 2, "counter", {"consistency": "linearizable"})
    assert found.suspects == (4,)


def step_list(items: list[int], f: str, value: Any) -> Any:
    if f == "pop":
        return items[:-1], items[-1] if items else None
    return ([*items, value], None) if f == "push" else (items, items)


def test_a_users_model_has_both_readings_but_an_effect_is_no_answer() -> None:
    def judge(text: str) -> Anomaly:
        return sunder.check(parse(call("push", "1") + text), model=sunder.Model([], step_list)).anomalies[0]

    late = call("push", "2", outcome="info") + call("list", answer="[1,2]") + call("list", answer="[1]") * 3
    assert judge(late).message == (
        "Conflicting answers: list of x (event 4) returned [1, 2], but a later list (event 6) returned [1]; "
        "either the first is wrong, or 3 later answers are"
    )
    assert judge(call("pop", answer="1") * 2).message.endswith("returned 1, but only None was possible")


@pytest.mark.parametrize(
    ("request_line", "shown"),
    [
        ("put 1 key=x ttl_seconds=2", "put 1 to x (TTL 2 s)"),
        ("put 1 key=x w=3", "put 1 to x (W=3)"),
        ('transfer {"from":"a","to":"b","amount":5} key=bank', "transfer bank (from: a, to: b, amount: 5)"),
        ("read 7 key=x", "read of x with 7"),
        ("acquire key=x hold_ns=2500000", "acquire x (held for 2.5 ms)"),
    ],
)
def test_a_witness_shows_the_arguments_of_a_request(request_line: str, shown: str) -> None:
    [line] = witness_lines(Anomaly(kind="a", message="b", witness=(0,)), parse(f"0 invoke {request_line}"))
    assert f"  {shown} -> " in line
