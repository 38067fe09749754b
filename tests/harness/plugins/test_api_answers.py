"""How the checker `api` compares the answers of a case with those of serial runs."""

import json
from typing import Any

import pytest

import sunder
from sunder.checkers.running import run_checker
from sunder.history.op import Header
from sunder.history.text import parse

CASE = {"prefix": [{"method": "put", "arguments": {"values": ["v1", "v2"]}}], "reads": [{"method": "get"}]}
GUARANTEES = {"api": {"methods": ["put", "get"], "reads": ["get"]}}


def list_events(seen: list[Any], serial: list[list[Any]]) -> list[str]:
    """Returns a history of `CASE`. Each run is a list of what its calls have returned."""

    def number(values: list[Any]) -> dict[int, Any]:
        return {i: {"value": each} for i, each in enumerate(values)}

    paces = ("quiet", "disturbed", "spread", "slow")
    runs = [{"answers": number(serial[i % len(serial)]), "pace": pace} for i, pace in enumerate(paces)]
    return [
        f"0 invoke case {dump(CASE)} key=c0",
        f"0 ok case {dump(number(seen))} key=c0",
        "probe invoke serial",
        f"probe ok serial {dump({'case': CASE, 'runs': [{'answers': {1: {}}}, *runs]})}",
    ]


def dump(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))


def judge(events: list[str]) -> sunder.Verdict:
    return run_checker("api", parse("\n".join(events), Header(guarantees=GUARANTEES)))


@pytest.mark.parametrize(("read", "verdict"), [("v2", "valid"), ("v1", "invalid")])
def test_a_written_value_is_compared_also_beside_a_revision_in_one_list(read: str, verdict: str) -> None:
    events = list_events([None, [read, 3]], [[None, ["v2", 5]], [None, ["v2", 8]]])
    assert judge(events).valid == verdict


def test_a_revision_does_not_stand_for_zero() -> None:
    events = list_events([[1, 2], [3, 4]], [[[5, 6], [0, 7]], [[8, 9], [0, 10]]])
    assert judge(events).valid == "invalid"


@pytest.mark.parametrize(
    ("seen", "serial"),
    [
        ([12345678, "0a"], [["1b", "2c"], ["3d", "4e"]]),
        (["0a", "1b"], [[5, 6], ["3d", "4e"]]),
        ([7, 7.5], [[1.5, 2.5], [3.5, 4.5]]),
    ],
)
def test_an_id_may_have_only_digits_and_a_time_may_be_whole(seen: list[Any], serial: list[list[Any]]) -> None:
    assert judge(list_events([None, seen], [[None, each] for each in serial])).valid == "valid"


def test_a_case_that_only_the_reference_has_answered_keeps_the_comparison_open() -> None:
    case = CASE | {"reference": [{"answers": {0: {}, 1: {"value": "v2"}}}]}
    events = [
        *list_events([None, "v2"], [[None, "v2"]]),
        f"0 invoke case {dump(case)} key=c1",
        "0 fail case key=c1",
    ]
    verdict = judge(events)
    assert verdict.valid == "unknown" and "the reference has answered" in verdict.reason


def test_reads_that_are_refused_after_the_heal_are_named() -> None:
    reread = ["1 invoke reread key=c0", f"1 ok reread {dump({1: {'type': 'fail'}})} key=c0"]
    verdict = judge([*list_events([None, "v2"], [[None, "v2"]]), *reread])
    assert "has expired" in verdict.not_judged


def test_a_call_that_ends_before_it_begins_is_malformed() -> None:
    case, answers = {"burst": [{"method": "put"}] * 2}, {i: {"began": 9} for i in range(2)}
    events = [f"0 invoke case {dump(case)} key=c0", f"0 ok case {dump(answers)} key=c0"]
    assert "malformed" in judge(events).reason


def test_an_answer_that_is_nested_too_deeply_is_not_judged() -> None:
    deep = json.loads("[" * 700 + "]" * 700)
    assert "nested too deeply" in judge(list_events([None, deep], [[None, "v2"]])).reason


def test_a_pair_whose_call_was_not_sent_did_not_run() -> None:
    case = {"burst": [{"method": "put"}, {"method": "put"}, {"method": "get"}]}
    answers = {0: {}, 1: {}, 2: {"type": "fail", "is_sent": False}}
    events = [f"0 invoke case {dump(case)} key=c1", f"0 ok case {dump(answers)} key=c1"]
    proofs = judge([*list_events([None, "v2"], [[None, "v2"]]), *events]).proofs
    assert any("never ran at once, such as get beside put" in each.text for each in proofs)
