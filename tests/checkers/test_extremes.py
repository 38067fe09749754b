"""Extreme histories are judged correctly or as unknown, in limited time and without exceptions."""

from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid, Verdict
from sunder.history.history import History
from sunder.history.op import Header, Op

CHECKER_OF: dict[str, Any] = {
    "lost_writes": "causal", "siblings": True, "resurrection": True, "availability": True, "causal": "siblings",
    "convergence": {"after": "full-read", "bound_seconds": 30}, "durability": {"w": 2, "pw": 0},
    "sessions": {"n": 3, "r": 2, "w": 2, "pr": 2, "pw": 2}, "linearizability": True, "set_full": True, "cart": True,
}  # fmt: skip
MEGABYTE = 1_000_000


def asked(
    process: Any, f: str, key: Any, value: Any = None, kind: Any = "ok", answer: Any = None, **meta: Any
) -> list[Op]:
    """Returns the events of an operation. If `kind` is None, it never completes."""
    op = Op(process, "invoke", f, key, value, meta=meta)
    return [op] if kind is None else [op, op.complete_as(kind, value if answer is None else answer)]


def put(process: Any, id: Any, *context: Any, key: Any = "x", kind: Any = "ok") -> list[Op]:
    return asked(process, "put", key, id, kind, context=list(context))


def final(shown: list[Any], key: Any = "x") -> list[Op]:
    return asked("reader", "get", key, answer=shown, final=True)


def judged(events: Iterable[Op], times: Iterable[int] = ()) -> dict[str, Verdict]:
    """Returns the verdict of every checker. None of them may crash, and each must explain `unknown`."""
    timed = list(events)
    for i, time in enumerate(times):
        timed[i] = msgspec.structs.replace(timed[i], time=time)
    verdicts = check_all(History(Header(guarantees=CHECKER_OF), timed))
    msgspec.json.encode(verdicts)
    assert len(verdicts) == len(CHECKERS)
    for v in verdicts:
        assert v.valid is not Valid.HARNESS_ERROR, v
        assert bool(v.reason) == (v.valid is not Valid.VALID), v
    return {v.checker: v for v in verdicts}


def test_unanswered_writes_are_not_lost_and_prove_nothing() -> None:
    events = [e for i in range(50) for e in put(i, i, *range(i), kind="info" if i % 2 else None)]
    verdicts = judged([*events, *final([])])
    assert verdicts["lost_writes"].reason == "no put was acknowledged, so none could be lost"
    assert not any(v.valid is Valid.INVALID for v in verdicts.values())


def test_a_history_with_only_failures_is_unknown() -> None:
    verdicts = judged(e for i in range(50) for e in put(i % 3, i, kind="fail"))
    assert {v.valid for v in verdicts.values()} == {Valid.UNKNOWN}


def test_nothing_is_lost_without_a_final_read() -> None:
    verdict = judged([*put(0, 1), *put(0, 2, 1)])["lost_writes"]
    assert verdict.valid is Valid.UNKNOWN
    assert "no final read succeeded" in verdict.reason


@pytest.mark.parametrize(
    "times",
    [
        (5, 4, 3, 2, 1, 0),
        (-5, -(10**18), 0, 0, -1, 7),
        (2**62, 2**63 - 1, -(2**63), 0, 2**63 - 1, -(2**63)),
    ],
)
@pytest.mark.parametrize("shown", [[2], [1]])
def test_time_stamps_do_not_affect_verdicts(times: tuple[int, ...], shown: list[int]) -> None:
    events = [*put(0, 1), *put(0, 2, 1), *final(shown)]
    steady, jumping = judged(events), judged(events, times)
    assert {n: v.valid for n, v in steady.items()} == {n: v.valid for n, v in jumping.items()}
    assert jumping["lost_writes"].valid is (Valid.VALID if shown == [2] else Valid.INVALID)


@pytest.mark.parametrize("key", [None, "", "κλειδί ☃", "k" * MEGABYTE, 0, 1.5, False, "line\nbreak"])
def test_keys_can_be_any_scalar(key: Any) -> None:
    kept = judged([*put(0, 1, key=key), *final([1], key=key)])
    assert kept["lost_writes"].valid is Valid.VALID
    lost = judged([*put(0, 1, key=key), *final([], key=key)])["lost_writes"]
    assert [a.kind for a in lost.anomalies] == ["vanished"]
    assert len(lost.reason) < 1_000


@pytest.mark.parametrize("id", ["text", "", 0, -1, 1.5, True, 2**80, "v" * MEGABYTE])
def test_ids_can_be_any_scalar_and_sentences_stay_short(id: Any) -> None:
    kept = judged([*put(0, id), *final([id])])
    assert kept["lost_writes"].valid is Valid.VALID
    assert kept["linearizability"].valid is Valid.VALID
    lost = judged([*put(0, id), *put(1, "other"), *final(["other"])])["lost_writes"]
    assert [a.kind for a in lost.anomalies] == ["clobbered"]
    assert all(len(text) < 1_000 for a in lost.anomalies for text in (a.message, *a.why, lost.reason))


def test_invalid_ids_in_contexts_are_ignored() -> None:
    events = [*put(0, 1, 99, 2, 1), *put(0, 2), *final([1, 2])]
    verdicts = judged(events)
    assert verdicts["lost_writes"].valid is Valid.VALID
    assert verdicts["siblings"].valid is Valid.VALID
    lost = judged([*events[:4], *final([2])])["lost_writes"]
    assert lost.evidence["lost"] == [1]


def test_a_repeated_id_is_unknown_with_a_reason() -> None:
    verdicts = judged([*put(0, 1), *put(1, 1), *final([1])])
    for name in ("lost_writes", "siblings", "resurrection", "sessions", "convergence", "durability"):
        assert verdicts[name].valid is Valid.UNKNOWN, name
        assert "put twice" in verdicts[name].reason


def test_a_process_may_vanish_during_a_nested_operation() -> None:
    inside = [
        Op(0, "invoke", "add", "x", 7),
        Op(0, "invoke", "get", "x"),
        Op(0, "invoke", "put", "x", 1, meta={"context": []}),
    ]
    assert judged([*inside, *final([1])])["lost_writes"].valid is Valid.UNKNOWN
    assert judged([*inside, *put(1, 2, 1), *final([2])])["lost_writes"].valid is Valid.VALID
