"""The shortcuts for large files of other tools give the same results as the plain code."""

from random import Random
from typing import Any

import pytest

from sunder.harness.plugins.formats import jepsen_edn
from sunder.history.formats import edn
from sunder.history.formats.catalog import parse_history
from sunder.history.history import Malformed

TOKENS = [
    *"[]](){},;é^",
    "#{",
    "007",
    "+5",
    "1.5",
    "1e3",
    "2/3",
    "12N",
    ":a/b",
    "true",
    "word",
    "#_",
    "#tag",
    "\\a",
]
TOKENS += ['""', '"a,b"', '"]"', '"\\""', '"1"', "9" * 30]


def make_value(random: Random, depth: int = 3) -> str:
    """Returns EDN that is mostly valid."""
    if not depth or random.random() < 0.4:
        return random.choice(TOKENS if random.random() < 0.15 else ["1", "300", "nil", ":r", '"a b"', "-2"])
    opened, closed = random.choice(["[]", "[]", "[]", "()", "{}", ("#{", "}")])
    space = random.choice([" ", " ", " ", ", ", "\n", ""])
    return (
        opened
        + space.join(make_value(random, depth - 1) for _ in range(random.choice([0, 2, 2, 3])))
        + closed
    )


def read(text: str) -> Any:
    try:
        events = jepsen_edn.read_jepsen_edn(text.encode())
    except Malformed as problem:
        return str(problem)
    columns = [events.process, events.type, events.f, events.value, events.time, events.clients, events.more]
    return edn.text_of(columns), [events.line(row) for row in range(len(events))]


def test_events_that_are_read_together_equal_those_that_are_read_one_by_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    random, texts = Random(1), list[str]()
    for _ in range(1_500):
        entries = [":type :ok", ":process 3", ":f :read", f":value {make_value(random)}", ":time 12"]
        entries += random.sample([":index 4", f":error {make_value(random, 1)}", ":key 1", ':node "n1"'], 1)
        random.shuffle(entries)
        event = f"{random.choice(['', '#jepsen.history.Op'])}{{{random.choice([' ', ', ']).join(entries)}}}"
        texts.append(f"{{:type :invoke, :process 3, :f :read}}\n{event}\n{event}")
    together = [*map(read, texts)]
    assert 200 < sum(isinstance(each, str) for each in together) < 1_000
    monkeypatch.setattr(jepsen_edn, "BATCH_EVENTS", 0)
    assert together == [*map(read, texts)]


def transactions(count: int) -> list[str]:
    return [
        f"{{:index 0, :time {n}, :type :{kind}, :process 1, :f :txn, :value [[:r {n} nil] [:append {n} 1]]}}"
        for n in range(count)
        for kind in ("invoke", "ok")
    ]


def test_usual_events_are_not_read_token_by_token(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[int] = []
    plain = edn.read_edn
    monkeypatch.setattr(edn, "read_edn", lambda text, at: calls.append(at) or plain(text, at))
    assert len(parse_history("\n".join(transactions(1_000)).encode()).history) == 2_000
    assert len(calls) < 10


@pytest.mark.parametrize(
    "value", ["[[:r 1 nil)]", "[[:r 1x nil]]", "[{:a}]", f"[{'9' * 500}]", "[[:r 1]", "[[:r 1 \0\0]]", "\0"]
)
def test_one_damaged_event_among_many_is_named_by_its_line(value: str) -> None:
    lines = transactions(1_000)
    lines[1_500] = f"{{:type :invoke, :process 1, :f :txn, :value {value}}}"
    with pytest.raises(Malformed, match=r"^line 1501: [^\n]*$"):
        parse_history("\n".join(lines).encode())


def test_lists_in_round_brackets_are_judged_like_vectors() -> None:
    text = """
        {:type :invoke, :process 0, :f :txn, :value [(:append 1 5) (:r 1 nil)]}
        {:type :ok, :process 0, :f :txn, :value [(:append 1 5) (:r 1 (5))]}
    """
    history = parse_history(text.encode()).history
    assert history.client[0].value == [["append", 1, 5], ["r", 1, [5]]]
    assert len(history.columns.f) == 1


def test_a_map_with_a_vector_as_a_key_is_no_transaction() -> None:
    text = """
        {:type :invoke, :process 0, :f :write, :value {:r 1 [1] 2}}
        {:type :ok, :process 0, :f :write, :value {:r 1 [1] 2}}
    """
    assert parse_history(text.encode()).history.client[0].f == "put"
