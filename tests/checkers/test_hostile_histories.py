"""Invalid files give a one-line message or verdicts, but never crash a checker."""

from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from causal_histories import COUNTERS, REPLICAS
from hypothesis import example, given, settings
from hypothesis import strategies as st
from mutated_files import restructured
from test_golden import FILES, told
from test_oracles import many
from tiny_histories import ELEMENTS, FAULTS, REGISTERS, SINGLE_VALUES
from two_paths import kernels_judge_every_history

from sunder.checkers.registry import CHECKERS
from sunder.checkers.running import check_all
from sunder.checkers.verdict import Valid
from sunder.history.history import Malformed
from sunder.history.journal import read_journal
from sunder.history.op import Header
from sunder.history.text import parse

ODD: tuple[Any, ...] = (
    None, True, False, 0, -1, 1.5, 10**30, 2**63 - 1, -(2**63), 2**62, "", "x", "é☃", "y" * 300, [], [[]], [1], [None],
    [1, 1], ["a", 1], {}, {"x": 1}, {"x": [1]}, {"a": {"b": [1]}}, [{"a": 1}], [["n1", "x", [1]]], [["n1"]], [[1, 2, 3]],
)  # fmt: skip
META = (
    "context", "returned", "final", "observed", "stage", "ttl_seconds", "w", "r", "pr", "pw", "deleted", "truncated",
    "family", "heal", "when", "fault",
)  # fmt: skip
TERMS = ("n", "r", "w", "pr", "after", "bound_seconds", "delivery", "name", "initial")


def damaged(seed: int) -> bytes:
    """Returns a small history as a file, with one to four unexpected values."""
    draw = Random(seed)
    tiny = draw.choice([REGISTERS, REGISTERS, ELEMENTS, SINGLE_VALUES, FAULTS, REPLICAS, COUNTERS]).drawn(
        draw.getrandbits(30)
    )
    header = msgspec.to_builtins(tiny.header)
    events = [msgspec.to_builtins(e) for e in tiny.events]
    for _ in range(draw.choice([1, 1, 1, 2, 4])):
        odd = draw.choice(ODD)
        if draw.random() < 0.2 or not events:
            guaranteed = header["guarantees"] = dict(header["guarantees"])
            name = draw.choice([*CHECKERS, *guaranteed])
            if isinstance(guaranteed.get(name), dict) and draw.random() < 0.7:
                guaranteed[name] = guaranteed[name] | {draw.choice([*guaranteed[name], *TERMS]): odd}
            else:
                guaranteed[name] = odd
            continue
        event = draw.choice(events)
        what = draw.choice(["value"] * 3 + ["meta"] * 3 + ["key", "node", "error", "time", "process"])
        value = event.get("value")
        if what == "meta":
            held = event.get("meta", {})
            event["meta"] = held | {draw.choice([*held, *META]): odd}
        elif what == "value" and isinstance(value, list) and value:
            event["value"] = [odd, *value[1:]]
        elif what == "value" and isinstance(value, dict) and value:
            event["value"] = value | {draw.choice(list(value)): odd}
        else:
            event[what] = odd
    return b"".join(msgspec.json.encode(line) + b"\n" for line in [header, *events])


def judge(seed: int) -> None:
    try:
        history = read_journal(damaged(seed))
        verdicts = check_all(history)
    except Malformed as problem:
        assert "\n" not in str(problem)
        return
    msgspec.json.encode(verdicts)
    wrong = [v for v in verdicts if v.valid is Valid.HARNESS_ERROR]
    assert not wrong, (wrong, damaged(seed).decode())


@pytest.mark.slow
@settings(parent=many, max_examples=200)
@given(st.integers(0, 2**40))
@example(8853)  # the quorum `w` of a put is null
@example(1500)  # the header says `"transactions": ""`
@example(90)  # an invocation has `truncated` or `deleted`, which only completions may have
def test_no_checker_crashes_on_a_damaged_file(seed: int) -> None:
    judge(seed)


@pytest.mark.parametrize("file", FILES, ids=lambda f: f"{f.parent.name}/{f.stem}")
def test_no_checker_crashes_on_a_damaged_golden_history(file: Path) -> None:
    text, draw = file.read_text(), Random(file.stem)
    header = Header(guarantees=told(text).get("guarantees", {}))
    original = parse(text).events
    for _ in range(10):
        events = [msgspec.to_builtins(event) for event in original]
        changed = draw.randrange(len(events))
        events[changed] = restructured(events[changed], draw)
        with suppress(Malformed):
            history = read_journal(b"".join(msgspec.json.encode(line) + b"\n" for line in [header, *events]))
            [verdict, *_] = check_all(history, [file.parent.name])
            assert verdict.valid is not Valid.HARNESS_ERROR, (verdict, events[changed])


WRITTEN = """
    0 invoke put 1 key=x context=[]
    0 ok     put 1 key=x
    0 invoke get key=x final=true
    0 ok     get [1] key=x
"""


@pytest.mark.parametrize(
    ("event", "message"),
    [
        ("1 invoke put [1,2] key=x", "event 4 (1 invoke put): value: Expected bool | int | float | str | null, got array"),
        ("1 invoke put 2 key=x context=1", "event 4 (1 invoke put): meta.context: Expected array | null, got int"),
        ('1 invoke put 2 key=x w="two"', "event 4 (1 invoke put): meta.w: Expected int | null, got str"),
        ("1 invoke cas 2 key=x", "event 4 (1 invoke cas): value: Expected array, got int"),
        (
            "1 invoke get key=x\n1 ok get 1 key=x",
            "event 5 (1 ok get): value: Expected array | null, got int",
        ),
        (
            'probe invoke hints node=n1\nprobe ok hints [["n2"]] node=n1',
            "event 5 (probe ok hints): value[0]: Expected array of length 3, got 1",
        ),
    ],
)  # fmt: skip
def test_an_error_names_the_invalid_event(event: str, message: str) -> None:
    with pytest.raises(Malformed) as problem:
        check_all(parse(WRITTEN + event))
    assert str(problem.value) == f"{message}; correct the history"


@pytest.mark.slow
@pytest.mark.parametrize(
    "event",
    ["1 invoke get key=x\n1 ok get 1 key=x", '1 invoke put 2 key=x ttl_seconds="soon"\n1 ok put 2 key=x'],
)
def test_large_histories_are_validated_too(event: str) -> None:
    with kernels_judge_every_history(), pytest.raises(Malformed, match=r"event [45]"):
        check_all(parse(WRITTEN + event))


@pytest.mark.parametrize(
    ("guarantees", "checker", "reason"),
    [
        ({"sessions": 3}, "sessions", "the header declares sessions as 3, which is not valid: "),
        ({"sessions": {"n": "3"}}, "sessions", 'the header declares sessions as {"n":"3"}, which is not valid: '),
        *[
            (
                {"sessions": {name: number}},
                "sessions",
                f'the header declares sessions as {{"{name}":{number}}}, which is not valid: ',
            )
            for name in ("n", "r", "w", "pr", "pw")
            for number in (-1, 1.5)
        ],
        ({"durability": {"pw": -1}}, "durability", 'the header declares durability as {"pw":-1}, which is not valid: '),
        ({"sessions": {"quorum": 2}}, "sessions", 'the header declares sessions as {"quorum":2}, which is not valid: '),
        ({"lost_writes": 1}, "lost_writes", "the header declares lost_writes as 1, which is not valid: "),
        ({"convergence": {"after": "lunch"}}, "resurrection", 'the header declares convergence as {"after":"lunch"}'),
        ({"durability": {"w": []}}, "durability", 'the header declares durability as {"w":[]}, which is not valid: '),
    ],
)  # fmt: skip
def test_an_invalid_guarantee_is_not_judged(guarantees: dict[str, Any], checker: str, reason: str) -> None:
    history = parse(WRITTEN, Header(guarantees=guarantees))
    [verdict] = check_all(history, [checker])
    assert verdict.valid is Valid.UNKNOWN
    assert verdict.reason.startswith(reason)
    [other] = check_all(history, ["availability"])
    assert other.valid is Valid.VALID


def test_guarantees_of_later_releases_are_ignored() -> None:
    history = parse(
        WRITTEN, Header(guarantees={"teleportation": {"range_metres": 3}, "lost_writes": "causal"})
    )
    [verdict] = check_all(history, ["lost_writes"])
    assert (verdict.valid, verdict.judged) == (Valid.VALID, True)
