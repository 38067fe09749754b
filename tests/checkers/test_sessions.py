"""The checker of session guarantees stops at its limits, and says so."""

from typing import Any

import pytest

from sunder.checkers.registers import sessions
from sunder.checkers.registers.sessions import Sessions
from sunder.checkers.verdict import Valid
from sunder.history.history import History
from sunder.history.op import Header, Op
from sunder.history.text import parse


@pytest.mark.parametrize("bound", [2, 3])
def test_the_last_operation_counts_towards_the_limit(bound: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "MEASURED", sessions.Limits(1_000, bound))
    puts = [Op(i, "invoke", "put", "x", i, meta={"context": []}) for i in range(3)]
    history = History(Header(), [e for op in puts for e in (op, op.complete_as("ok", op.value))])
    assert Sessions().check(history).evidence["cut_short_keys"] == (bound < 3)


def test_comparisons_of_blind_puts_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """The puts have no context, so they replace nothing. Each read misses all earlier values, and is compared with
    them."""
    lines: list[str] = []
    for id in range(1, 40):
        lines += [f"0 invoke put {id} key=x", f"0 ok put {id} key=x"]
        lines += ["1 invoke get key=x", f"1 ok get [{id}] key=x"]
    history = parse("\n".join(lines), Header(guarantees={"sessions": {"n": 1, "regular": True}}))
    whole = Sessions().check(history)
    assert (whole.evidence["unexamined"], whole.evidence["kinds"]["monotonic-writes"]) == (0, 38 * 39 // 2)
    monkeypatch.setattr(sessions, "COMPARED_MAX", 100)
    part = Sessions().check(history)
    # Each read misses one value more than the read before it. The limit of 100 is reached after 15 reads, which miss 0
    # + 1 + ... + 14 = 105 values.
    assert part.evidence["unexamined"] == 39 - 1 - 14
    assert part.evidence["kinds"]["monotonic-writes"] == 105


@pytest.mark.parametrize("guarantee", [{}, {"sessions": {"n": 1, "regular": True}}])
def test_measurements_have_smaller_limits(guarantee: dict[str, Any]) -> None:
    """These clients send no contexts, so no value counts as replaced. Each read misses all earlier values, and is
    compared with them."""
    events: list[Op] = []
    for i in range(150):
        put, get = Op(0, "invoke", "put", "x", i), Op(0, "invoke", "get", "x")
        events += [put, put.complete_as("ok"), get, get.complete_as("ok", [i])]
    verdict = Sessions().check(History(Header(guarantees=guarantee), events))
    assert verdict.valid is Valid.INVALID
    assert (verdict.evidence["reads"], verdict.evidence["cut_short_keys"]) == (
        (150, 0) if guarantee else (20, 1)
    )
