"""Each part of an answer in another tool's history is judged, or is reported as not judged."""

from typing import Any

import pytest
from case_folders import INPUTS
from commands import printed, refused

import sunder

MISFIT = "does not fit its request"
TXN = [["r", 1, None], ["w", 2, 7]]


def events(*calls: tuple[str, Any, Any]) -> list[dict[str, Any]]:
    """Returns a history of one client. Each call has an operation, its argument and its answer."""
    return [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, asked, answer in calls
        for kind, value in (("invoke", asked), ("ok", answer))
    ]


@pytest.mark.parametrize("name", ["write-dropped.edn", "write-seen.edn"])
def test_an_answer_that_lacks_steps_is_neither_valid_nor_a_phantom(name: str) -> None:
    result = sunder.check(INPUTS / "answer-lacks-steps" / name)
    assert result.verdict == "unknown" and f"line 4 {MISFIT}: it has 1 of 3 steps" in result.message


@pytest.mark.parametrize(
    "answer",
    [[], TXN[:1], TXN[::-1], [*TXN, TXN[0]], [["r", 3, None], TXN[1]], [TXN[0], ["w", 2, 8]]],
)
def test_an_answer_with_other_steps_is_not_valid(answer: Any) -> None:
    first = ("txn", [["w", 9, 5]], [["w", 9, 5]]), ("txn", [["r", 9, None]], [["r", 9, 5]])
    assert sunder.check(events(*first, ("txn", TXN, TXN))).verdict == "valid"
    result = sunder.check(events(*first, ("txn", TXN, answer)))
    assert result.verdict == "unknown" and MISFIT in result.message


def test_a_send_that_is_answered_for_another_partition_is_not_valid() -> None:
    first = ("send", [["send", 1, 5]], [["send", 1, [0, 5]]]), ("poll", [["poll"]], [["poll", {1: [[0, 5]]}]])
    assert sunder.check(events(*first)).verdict == "valid"
    assert MISFIT in sunder.check(events(*first, ("send", [["send", 1, 6]], [["send", 2, [0, 6]]]))).message


@pytest.mark.parametrize("name", ["twice.jsonl", "good.jsonl"])
def test_what_a_delete_says_is_reported(name: str) -> None:
    out = printed(["check", str(INPUTS / "delete-says-it-existed" / name)], code=0).out
    assert "unjudged the values that :delete returns" in out


@pytest.mark.parametrize(
    ("calls", "unjudged"),
    [
        ([("write", "a", "old"), ("read", None, "a")], "the values that :write returns"),
        ([("add", 0, False), ("read", None, [0])], "the values that :add returns"),
        ([("acquire", None, {"token": 1, "ttl": 9}), ("release", 1, 1)], "the field :ttl of answers"),
        ([("write", "a", "OK"), ("cas", ["a", "b"], True), ("read", None, "b")], ""),
        ([("write", {"a": [1.0, "x\ny"]}, None), ("read", None, {"a": [1.0, "x\ny"]})], ""),
    ],
)
def test_exactly_the_parts_that_no_checker_sees_are_reported(calls: Any, unjudged: str) -> None:
    reading = sunder.check(events(*calls)).reading
    assert reading and "".join(reading.dropped) == unjudged


def test_a_read_that_adds_a_field_accuses_nobody_until_the_user_decides() -> None:
    words = ["check", str(INPUTS / "read-adds-a-field" / "mixed-values.jsonl")]
    assert "--value-field" in printed(words, code=2).out
    assert "unjudged the field :epoch" in printed([*words, "--value-field", "value"], code=0).out
    assert "Phantom" in printed([*words, "--model", "kv"], code=1).out
    assert "no value is a map with the field :data" in refused([*words, "--value-field", "data"])


@pytest.mark.parametrize(("read", "verdict"), [(2, "valid"), (1, "invalid")])
def test_the_named_field_is_judged_for_each_key(read: int, verdict: str) -> None:
    writes = [("write", {"id": key, "data": n, "by": "me"}, None) for n, key in enumerate("aab", 1)]
    history = events(*writes, ("read", {"id": "a"}, {"id": "a", "data": read, "age": 4}))
    assert sunder.check(history, value_field="data").verdict == verdict
