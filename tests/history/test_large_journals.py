"""Large and small journals give the same columns, events and errors."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from large import journal as large_journal
from mutated_files import mutated
from test_columns import agrees
from tiny_histories import element_histories, register_histories, single_value_histories

from examples import FEW
from sunder.checkers.running import check_all
from sunder.history import compiled, journal, shape
from sunder.history.columns import Columns
from sunder.history.compiled import NoColumns
from sunder.history.history import History, Malformed
from sunder.history.op import NEMESIS, PROBE, Header, Op
from sunder.history.stored import Shortened, Stored

law = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=FEW)


def bytes_of(events: list[Op]) -> bytes:
    sink = journal.MemoryJournal(Header(name="scene"))
    for op in events:
        sink.append(op)
    return sink.bytes()


def large(content: bytes | Path) -> History:
    """Reads a journal as if it were large."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(journal, "MAPPED_BYTES_MIN", 1)
        patch.setattr(compiled, "worthwhile", lambda events: True)
        return journal.read_journal(content)


def outcome(read: Callable[[bytes], History], content: bytes) -> tuple[Any, ...]:
    """Returns everything that a history contains, or the error if it can't be read."""
    try:
        history = read(content)
    except Malformed as problem:
        return (str(problem),)
    try:
        columns: Any = told(history.columns)
    except NoColumns as problem:
        columns = str(problem)
    return (
        columns,
        misshapen(history),
        list(history.events),
        history.torn,
        history.operations,
        history.harness_operations,
        history.harness_events,
        history.phases,
        history.last_ns,
    )


def misshapen(history: History) -> str:
    """The error that checkers raise for invalid values."""
    with pytest.MonkeyPatch.context() as patch:
        if isinstance(history, Stored):
            patch.setattr(compiled, "worthwhile", lambda events: True)
        try:
            shape.check_shape(history)
        except Malformed as problem:
            return str(problem)
    return ""


def told(columns: Columns) -> dict[str, Any]:
    every: list[tuple[str, Any]] = [(name, getattr(columns, name)) for name in columns.__struct_fields__]
    return {
        name: (str(column.dtype), column.tolist()) if hasattr(column, "dtype") else (repr(column), column)
        for name, column in every
    }


def agree(content: bytes) -> None:
    at_once = outcome(journal.read_journal, content)
    assert outcome(large, content) == at_once


@law
@given(register_histories() | element_histories() | single_value_histories())
def test_large_and_small_journals_give_the_same_columns(history: History) -> None:
    content = bytes_of(list(history.events))
    agree(content)
    assert isinstance(large(content), Stored)


NAMES = ("get", "put", "put", "delete", "cas", "add", "remove", "read", "append", "txn", "clé", 'a"b')
KEYS = ("x", "y", "", "clé", 'a"b', "x\\", 5, "5", -3, None, 10**17)
ODD_KEYS = (1.5, True, 10**30, "\x00")
ODD = (
    1.5,
    True,
    False,
    "text",
    "té\n",
    {"a": [1, {"b": None}]},
    [1, "x"],
    [[1]],
    10**30,
    -(2**63),
    2**63 - 1,
    -1,
)
SPOKEN = (
    "context",
    "returned",
    "final",
    "ttl_seconds",
    "truncated",
    "observed",
    "r",
    "pr",
    "w",
    "pw",
    "back",
    'é"',
)


class Scribe:
    """Writes random events. `odd` is the percentage of unusual values."""

    def __init__(self, seed: int, odd: int) -> None:
        self.random = Random(seed)
        self.odd = odd

    def deviates(self) -> bool:
        return self.random.randrange(100) < self.odd

    def id(self) -> Any:
        return (
            self.random.choice(ODD)
            if self.deviates()
            else self.random.choice([0, 7, 42, 2**62, -5, None, 10**18])
        )

    def ids(self) -> Any:
        if self.deviates():
            return self.random.choice([*ODD, None])
        return [self.id() for _ in range(self.random.randrange(4))]

    def meta(self) -> dict[str, Any]:
        meta: dict[str, Any] = {}
        for name in self.random.sample(SPOKEN, self.random.choice([0, 0, 1, 2, 4])):
            match name:
                case _ if self.deviates():
                    meta[name] = self.random.choice([*ODD, None])
                case "context":
                    meta[name] = self.ids()
                case "returned":
                    meta[name] = self.ids()
                case "final" | "truncated" | "observed":
                    meta[name] = self.random.choice([True, False])
                case "ttl_seconds":
                    meta[name] = self.random.choice([0, 0.0, 3, 0.02, 100.5])
                case _:
                    meta[name] = self.random.choice([0, 1, 3, 127])
        return meta

    def events(self, size: int) -> list[Op]:
        events: list[Op] = []
        waiting: dict[Any, list[Op]] = {}
        while len(events) < size:
            process = self.random.choice([0, 1, 12, -4, "reader", "é", NEMESIS, PROBE])
            stack = waiting.setdefault(process, [])
            index, time = len(events), len(events) * self.random.choice([0, 1, 10**6])
            if self.deviates():
                time = self.random.choice([-1, 2**63 - 2, 2**63 - 1, 2**64])
            node = self.random.choice([None, "n1", "n2", "nœud"])
            if stack and self.random.random() < 0.5:
                op = stack.pop()
                kind: Any = self.random.choice(["ok", "ok", "ok", "fail", "info"])
                value = self.ids() if op.f == "get" or self.random.random() < 0.5 else self.id()
                error = None if kind == "ok" else "why"
                events.append(Op(process, kind, op.f, op.key, value, error, node, self.meta(), time, index))
                continue
            f = self.random.choice(NAMES)
            key = self.random.choice(ODD_KEYS) if self.deviates() else self.random.choice(KEYS)
            if self.deviates() or self.random.random() < 0.05:
                kind = "info" if self.random.random() < 0.9 else "ok"
                if not (stack and stack[-1].f == f):
                    events.append(Op(process, kind, f, key, self.ids(), node=node, time=time, index=index))
                continue
            value = [self.id(), self.id()] if f == "cas" else None if f in ("get", "read") else self.id()
            stack.append(Op(process, "invoke", f, key, value, None, node, self.meta(), time, index))
            events.append(stack[-1])
        return events


seeds = st.integers(0, 2**32)


@law
@given(seeds, st.integers(0, 40), st.sampled_from([0, 0, 1, 5, 30]))
def test_random_events_get_the_same_columns_or_none(seed: int, size: int, odd: int) -> None:
    events = Scribe(seed, odd).events(size)
    content = bytes_of(events)
    agree(content)
    if len(outcome(journal.read_journal, content)) == 1:
        return  # malformed
    with suppress(NoColumns):
        agrees(History(Header(), events))


@law
@given(seeds, st.integers(1, 30), st.sampled_from([0, 2, 20]), st.integers(0, 6), st.booleans())
def test_damaged_journals_give_the_same_history_or_error(
    seed: int, size: int, odd: int, mangled: int, cut: bool
) -> None:
    random = Random(seed)
    content = bytes_of(Scribe(seed, odd).events(size)).splitlines()
    head, *lines = content
    for at in random.sample(range(len(lines)), min(mangled, len(lines))):
        lines[at] = mutated(lines[at], random).rstrip(b"\n")
    if random.random() < 0.1:
        random.shuffle(lines)
    content = [head, *lines]
    whole = b"\n".join(content) + b"\n"
    agree(whole[: len(content[0]) + 1 + random.randrange(len(whole) - len(content[0]))] if cut else whole)


@pytest.mark.parametrize("event", [Op(0, "ok", "put", meta={"returned": 7}), Op(0, "ok", "get", value=1)])
@pytest.mark.parametrize("other", ["7", '"seven"'])
def test_a_single_value_instead_of_a_list_is_rejected_in_any_history(event: Op, other: str) -> None:
    asked = [Op(0, "invoke", event.f, "x", index=0), msgspec.structs.replace(event, key="x", index=1)]
    content = bytes_of(
        [*asked, Op(1, "invoke", "put", "x", msgspec.json.decode(other), meta={"ttl_seconds": 1}, index=2)]
    )
    agree(content)
    assert misshapen(large(content)).startswith(f"event 1 (0 ok {event.f}): ")


def test_a_file_truncated_while_judging_raises_an_error_and_no_signal(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(large_journal(1_000, keys=7))
    history = large(path)
    os.truncate(path, 1_000)
    for access in (lambda: history.events[-1], lambda: list(history.events), lambda: check_all(history)):
        with pytest.raises(Shortened, match="was truncated while it was being read"):
            access()


def test_a_file_truncated_while_reading_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(large_journal(1_000, keys=7))
    monkeypatch.setattr(journal, "MAPPED_BYTES_MIN", 1)
    monkeypatch.setattr(compiled, "worthwhile", lambda events: True)
    monkeypatch.setattr("sunder.history.journal.CHUNK_BYTES", 1024)
    with pytest.raises(Malformed, match=r"history\.jsonl: the file was truncated while it was being read"):
        journal.read_journal(path, lambda _share: os.truncate(path, 1_000))


def test_events_of_a_large_file_are_decoded_on_access(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    content = large_journal(1_000, keys=7)
    path.write_bytes(content)
    mapped, careful = large(path), journal.read_journal(path)
    assert isinstance(mapped, Stored)
    assert not isinstance(careful, Stored)
    assert [mapped.events[3], mapped.events[-1]] == [careful.events[3], careful.events[-1]]
    assert list(mapped.events[5:9]) == list(careful.events[5:9])
    assert list(mapped.events[::-500]) == list(careful.events[::-500])
    wanted = [0, 1, 2, 50, len(careful) - 2, len(careful), 10**9]
    assert mapped.at(wanted) == careful.at(wanted)
    rows = range(10, 40)
    assert mapped.part(rows).operations == careful.part(rows).operations
    with pytest.raises(IndexError, match="none with index"):
        _ = mapped.events[len(careful)]


def test_equal_hints_of_several_observations_are_stored_once() -> None:
    observation = [
        Op(PROBE, "invoke", "hints", node="n1"),
        Op(PROBE, "ok", "hints", value=[["n2", "x", [1, 2]]], node="n1"),
    ]
    first, second = large(
        bytes_of([msgspec.structs.replace(op, index=i) for i, op in enumerate(2 * observation)])
    ).observations
    assert first.value == second.value == [["n2", "x", [1, 2]]]
    assert first.value[0] is second.value[0]
