"""Kernels read large files of Jepsen exactly as the ordinary readers do."""

from __future__ import annotations

import sys
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

sys.path.insert(0, str(Path(__file__).parents[2] / "checkers"))

import transaction_runs
from two_paths import kernels_judge_every_history

from sunder.checkers.running import check_all
from sunder.history.formats import catalog
from sunder.history.formats.edn import Keyword, text_of
from sunder.history.formats.meaning import Reading
from sunder.history.history import Malformed
from sunder.history.op import Op
from sunder.history.stored import Stored


def registers(seed: int) -> list[Op]:
    """Reads, writes and, in some histories, compare-and-sets on one or several registers."""
    random = Random(seed)
    keyed, low = random.random() < 0.6, random.choice((0, 1))
    fs = ("read", "write", "cas") if random.random() < 0.5 else ("read", "write")
    first = random.choice((None, 9, 3))
    held = dict[int, Any].fromkeys(range(3), first)
    events: list[Op] = []
    open_: dict[int, Op] = {}
    for _ in range(60):
        client, key = random.randrange(4), random.randrange(3) if keyed else 0

        def value(inner: Any, key: int = key) -> Any:
            return [key, inner] if keyed else inner

        if client not in open_:
            f, new = random.choice(fs), random.randint(low, 4)
            argument = {"read": None, "write": new, "cas": [random.randint(low, 4), new]}[f]
            open_[client] = Op(client, "invoke", f, key, argument)
            events.append(Op(client, "invoke", f, value=value(argument)))
            continue
        asked = open_.pop(client)
        kind = random.choice(("ok", "ok", "ok", "fail", "info"))
        found = held.get(asked.key)
        if asked.f == "write" and kind != "fail":
            held[asked.key] = asked.value
        shown = found if asked.f == "read" and kind == "ok" else asked.value
        events.append(Op(client, kind, asked.f, value=value(shown, asked.key)))  # type: ignore[arg-type]  a known type
    return events


def vectors(value: Any) -> Any:
    """Converts lists to tuples, which are written as vectors."""
    return tuple(map(vectors, value)) if isinstance(value, list) else value


def written(events: list[Op], syntax: str) -> bytes:
    """Writes events as Jepsen does, with a partition in between."""
    maps: list[dict[str, Any]] = []
    for i, op in enumerate([*events[:9], Op("nemesis", "info", "start", value={"n1": ["n2"]}), *events[9:]]):
        more = {"error": ["timeout", {"after": "5 s"}]} if op.type == "info" and i % 2 else {}
        maps.append({"type": op.type, "f": op.f, "value": op.value, "process": op.process, "time": i, **more})
    match syntax:
        case "lines":
            return b"".join(msgspec.json.encode(each) + b"\n" for each in maps)
        case "array":
            return b"[" + b",\n".join(msgspec.json.encode(each) for each in maps) + b"]"
        case _:
            words = {"type", "f"}

            def named(each: dict[str, Any]) -> dict[Any, Any]:
                steps = each["value"]
                if each["f"] == "txn" and steps:
                    steps = [[Keyword(step[0]), *step[1:]] for step in steps]
                out = {Keyword(k): Keyword(v) if k in words else v for k, v in each.items()}
                out[Keyword("value")] = vectors(steps)
                if each["process"] == "nemesis":
                    out[Keyword("process")] = Keyword("nemesis")
                return out

            return "\n".join(text_of(named(each)) for each in maps).encode()


def read_events(body: bytes) -> tuple[str, tuple[Op, ...]]:
    found = catalog.parse_history(body)
    return found.model, tuple(found.history.events)


def outcome(body: bytes) -> tuple[Any, ...]:
    """Returns the interpretation, the events and the verdicts of a file."""

    def known(found: Reading) -> tuple[Any, ...]:
        history = found.history
        return (
            found.message,
            found.model,
            history.header,
            tuple(history.events),
            # Compare only the verdicts, because compiled code may choose other witnesses.
            [(verdict.checker, verdict.valid) for verdict in check_all(history, found.judged_by)],
        )

    found = catalog.parse_history(body)
    return (*known(found), found.doubt, found.ambiguity and known(found.ambiguity.other))


@pytest.mark.slow
@pytest.mark.parametrize("syntax", ["lines", "array", "edn"])
def test_a_file_is_read_and_judged_alike(syntax: str) -> None:
    for seed in range(20):
        body = written(registers(seed) if seed % 2 else transaction_runs.run(seed), syntax)
        plain = outcome(body)
        with kernels_judge_every_history():
            found = catalog.parse_history(body)
            assert isinstance(found.history, Stored) or "does not fit its request" in found.doubt, body
            assert outcome(body) == plain, body


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "cas-ok-false-is-a-refusal",
        "cas-ok-numbers-return-as-text",
        "cas-ok-values-with-versions",
        "register-ok-logs-of-two-clients",
        "transactions-ok-answers-without-writes",
        "transactions-ok-numbers-return-as-text",
    ],
)
def test_unusual_notations_are_understood_in_large_files_too(name: str) -> None:
    lines = (Path(__file__).parent / "golden" / f"{name}.edn").read_bytes().splitlines(keepends=True)
    body = b"".join(line for line in lines if not line.startswith(b";"))
    plain = outcome(body)
    with kernels_judge_every_history():
        assert outcome(body) == plain


@pytest.mark.slow
def test_lists_that_had_elements_before_the_test_are_judged_alike() -> None:
    for seed in range(90):
        events = transaction_runs.run(seed)[
            : 10 + 4 * seed
        ]  # in short runs, clients read some lists only once
        for step in (step for op in events if op.type == "ok" for step in op.value):
            if step[0] == "r" and (step[2] is None or isinstance(step[2], list)):
                key = step[1]
                # All lists had the same elements, or different ones, or one list was empty.
                first = ([100, 200], [100 + key], [100] if key else [])[seed % 3]
                step[2] = [*first, *(step[2] or ())]
        body = written(events, "lines")
        plain = outcome(body)
        with kernels_judge_every_history():
            assert outcome(body) == plain, body


@pytest.mark.slow
def test_a_list_that_was_read_once_is_doubtful_in_every_file() -> None:
    reads = (1, [100]), (1, [100]), (2, [200])
    steps = [["append", 1, 5], *(["r", key, found] for key, found in reads)]
    events = [Op(0, kind, "txn", value=[step]) for step in steps for kind in ("invoke", "ok")]
    with kernels_judge_every_history():
        found = catalog.parse_history(written(events, "lines"))
    assert isinstance(found.history, Stored)
    assert "only one read or cas shows 200" in found.doubt


@pytest.mark.slow
@pytest.mark.parametrize("syntax", ["lines", "array", "edn"])
def test_a_damaged_file_never_gets_another_meaning(syntax: str) -> None:
    random = Random(syntax)
    accepted = 0
    for seed in range(300):
        body = bytearray(
            written((registers(seed) if seed % 2 else transaction_runs.run(seed, 8))[:40], syntax)
        )
        at = random.randrange(len(body))
        body[at : at + random.choice((0, 1, 1, 5))] = random.choice(
            (
                b"",
                b",",
                b" ",
                b"]",
                b"[",
                b"1",
                b"-",
                b"0",
                b'"',
                b"null",
                b"nil",
                b"}",
                b"\n",
                b"\\",
                b":",
                b"\xc3",
            )
        )
        try:
            plain = read_events(bytes(body))
        except Malformed:
            continue
        with kernels_judge_every_history():
            assert read_events(bytes(body)) == plain, bytes(body)
        accepted += 1
    assert accepted > 20
