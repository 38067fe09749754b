"""The sentences about properties that users define."""

import json

import pytest
from timed_histories import probe, step, tell

from sunder.checkers.running import run_checker
from sunder.history.op import Header
from sunder.history.text import parse

HISTORY = """
probe invoke property key=past node=n1
probe ok     property {"7":{"a":1,"b":2}} key=past
probe invoke property key=past node=n2
probe ok     property {"7":{"a":1,"b":3,"c":4}} key=past
"""


def test_a_contradiction_between_long_facts_shows_only_what_differs() -> None:
    guaranteed = {"properties": {"always": {"past": "The past never changes"}}}
    verdict = run_checker("properties", parse(HISTORY, Header(guarantees=guaranteed)))
    [found] = verdict.anomalies
    assert found.message == (
        "Broken guarantee: The past never changes. For 7, n1 said {'b': 2}, but n2 said {'b': 3, 'c': 4}"
    )


def test_a_node_may_lose_its_data_while_a_membership_change_continues() -> None:
    told = """
nemesis invoke leave {"node":"n3"}
nemesis ok     leave {"verified":true}
nemesis invoke settle-ring {"fault":"settle-ring"}
nemesis ok     settle-ring {"verified":%s,"mechanism":"m"}
probe invoke property key=term node=n3
probe ok     property 8 key=term
probe invoke property key=term node=n3
probe ok     property 1 key=term
nemesis invoke settle-ring {"fault":"settle-ring"}
nemesis ok     settle-ring {"verified":true}
"""
    guaranteed = Header(guarantees={"properties": {"grows": {"term": "The term grows"}}}, nodes=("n1", "n3"))
    assert not run_checker("properties", parse(told % "false", guaranteed)).anomalies
    [back] = run_checker("properties", parse(told % "true", guaranteed)).anomalies
    assert back.kind == "went-back"


def answer(value: str, name: str = "past", more: str = "") -> str:
    return f"probe invoke property key={name} node=n1\nprobe ok property {value} key={name} {more}\n"


def evaluated(calls: str, healthy: str = "true", node: str = "n1") -> str:
    return (
        f'probe invoke evaluations node={node}\nprobe ok evaluations {{"past":{calls}}} healthy={healthy}\n'
    )


ANSWERED = evaluated('{"answers":9,"last":"answered"}')
RAISED = '{"answers":2,"errors":7,"last":"raised","error":"TypeError"}'
UNREADABLE = evaluated('{"answers":9,"errors":1,"last":"answered","unreadable":[[60000000000,"KeyError"]]}')
KILL = 'nemesis invoke kill {"nodes":["n2"]} family=kill\nnemesis ok kill {"verified":true}\n'
RESTART = (
    'nemesis invoke restart {"nodes":["n2"]} family=kill heal=true\nnemesis ok restart {"verified":true}\n'
)


@pytest.mark.parametrize(
    ("told", "is_met", "text"),
    [
        (ANSWERED, True, "evaluated 9 times on n1"),
        (
            ANSWERED + evaluated(RAISED, node="n2"),
            False,
            "`past` still raised TypeError at the end of the run",
        ),
        (ANSWERED + evaluated(RAISED, "false", "n2"), True, "evaluated 11 times on n1, n2; 7 more calls"),
        (ANSWERED + evaluated('{"last":"refused"}', node="n2"), True, "evaluated 9 times on n1"),
        (
            evaluated('{"answers":2,"last":"refused","error":"busy"}'),
            False,
            "no node answered `past` at the end",
        ),
        (KILL + UNREADABLE, True, "evaluated 9 times"),
        (
            KILL + RESTART + UNREADABLE,
            False,
            "`past` raised KeyError on n1 at 60 s, although no fault was active",
        ),
    ],
)
def test_a_property_must_be_evaluated_until_the_end(told: str, text: str, *, is_met: bool) -> None:
    header = Header(guarantees={"properties": {"always": {"past": "The past never changes"}}})
    [proof] = run_checker("properties", parse(answer("true") + told, header)).proofs
    assert (proof.obligation, proof.is_met) == ("property:past", is_met)
    assert proof.text.startswith(text)


BACKUP = 'nemesis invoke custom {} family=backup\nnemesis ok custom {"verified":true}\n'
RESTORE = 'nemesis invoke end-custom {} family=backup heal=true\nnemesis ok end-custom {"verified":true}\n'
OLD, UNDONE, OTHER = answer('{"1":"a"}'), answer('{"2":"b"}'), answer('{"2":"c"}')
FAILED_RESTORE = RESTORE.replace('"verified":true', '"verified":false')
VIOLATED = answer("false", more="violated=gap")


@pytest.mark.parametrize(
    ("told", "kinds"),
    [
        (OLD + BACKUP + UNDONE + RESTORE + OLD + OTHER, []),
        (OLD + BACKUP + UNDONE + RESTORE + OLD + UNDONE + OTHER, []),  # a node lags behind
        (OLD + BACKUP + UNDONE + OTHER + RESTORE, ["contradiction"]),
        (OLD + BACKUP + RESTORE + answer('{"1":"z"}'), ["contradiction"]),
        (OLD + BACKUP + RESTORE + OLD + UNDONE + OTHER, ["contradiction"]),
        (OLD + BACKUP + RESTORE + UNDONE + OTHER, []),  # the first answer may be older than the restore
        (BACKUP + RESTORE + VIOLATED + OLD, []),
        (BACKUP + RESTORE + VIOLATED, ["violated"]),  # it never held again
        (BACKUP + VIOLATED + RESTORE + OLD, ["violated"]),
        (BACKUP + RESTORE + OLD + VIOLATED + OLD, ["violated"]),
        (BACKUP + FAILED_RESTORE + OLD + VIOLATED, []),
        (answer("5", "term") + BACKUP + answer("7", "term") + RESTORE + answer("1", "term"), []),
        (BACKUP + RESTORE + "".join(answer(each, "term") for each in "1373"), ["went-back"]),
    ],
)
def test_a_restore_undoes_only_what_came_after_its_backup(told: str, kinds: list[str]) -> None:
    guaranteed = {"properties": {"always": {"past": "The past stays"}, "grows": {"term": "The term grows"}}}
    verdict = run_checker("properties", parse(told, Header(guarantees=guaranteed, families=("backup",))))
    assert [each.kind for each in verdict.anomalies] == kinds


@pytest.mark.parametrize(("first", "second"), [('{"a":1}', "2"), ("2", '{"a":1}')])
def test_a_contradiction_between_facts_of_different_types_shows_both(first: str, second: str) -> None:
    header = Header(guarantees={"properties": {"always": {"past": "The past stays"}}})
    told = answer(f'{{"7":{first}}}') + answer(f'{{"7":{second}}}')
    [found] = run_checker("properties", parse(told, header)).anomalies
    assert found.message.endswith(f"For 7, n1 said {json.loads(first)}, but n1 said {json.loads(second)}")


@pytest.mark.parametrize(("at", "kinds"), [(2.999, []), (3, ["violated"])])
def test_an_answer_may_predate_a_restore_if_it_arrives_within_a_second(at: float, kinds: list[str]) -> None:
    restored = step(1, "custom", family="backup"), step(2, "end-custom", family="backup")
    violated = probe(at, "property", False, key="past", node="n1", meta={"violated": "gap"})
    guaranteed = {"properties": {"always": {"past": "The past stays"}}}
    holds = probe(9, "property", True, key="past", node="n1")
    history = tell(*restored, violated, holds, guarantees=guaranteed, families=("backup",))
    assert [each.kind for each in run_checker("properties", history).anomalies] == kinds
