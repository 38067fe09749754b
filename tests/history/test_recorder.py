"""Tests the recorder, which numbers all events, adds their times, and checks completions."""

import itertools

import pytest

from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.recorder import Recorder, Retired


def scene() -> tuple[Recorder, MemoryJournal]:
    journal = MemoryJournal(Header())
    clock = itertools.count(100, 10)
    return Recorder(journal, lambda: next(clock)), journal


def invoke(process: int | str, f: str) -> Op:
    return Op(process, "invoke", f, "x")


def test_every_event_gets_its_index_and_time() -> None:
    recorder, journal = scene()
    put = recorder.invoke(invoke(0, "put"))
    recorder.event(Op("nemesis", "info", "phase", value="heal"))
    recorder.complete(put.complete_as("ok"))
    assert [(e.index, e.time, e.type) for e in read_journal(journal.bytes()).events] == [
        (0, 100, "invoke"),
        (1, 110, "info"),
        (2, 120, "ok"),
    ]


def test_operations_may_contain_requests() -> None:
    recorder, journal = scene()
    add = recorder.invoke(invoke(0, "add"))
    get = recorder.invoke(invoke(0, "get"))
    assert recorder.depth(0) == 2
    recorder.complete(get.complete_as("ok", []))
    recorder.complete(add.complete_as("ok"))
    outer, inner = read_journal(journal.bytes()).operations
    assert (outer.f, inner.f, inner.parent) == ("add", "get", outer.index)


def test_info_also_completes_nested_operations() -> None:
    recorder, journal = scene()
    add = recorder.invoke(invoke(0, "add"))
    recorder.invoke(invoke(0, "put"))
    recorder.complete(add.complete_as("info"))
    outer, inner = read_journal(journal.bytes()).operations
    assert outer.complete is not None
    assert inner.complete is not None
    assert (outer.type, inner.type, inner.complete.error) == ("info", "info", "still running when add ended")
    assert recorder.depth(0) == 0


def test_a_completion_in_the_wrong_order_fails() -> None:
    recorder, _ = scene()
    with pytest.raises(AssertionError, match="process 0 completes 'put' but has no running operation"):
        recorder.complete(invoke(0, "put").complete_as("ok"))
    add = recorder.invoke(invoke(0, "add"))
    recorder.invoke(invoke(0, "get"))
    with pytest.raises(AssertionError, match="process 0 completes 'add' while 'get' is open"):
        recorder.complete(add.complete_as("ok"))
    with pytest.raises(AssertionError, match="has not invoked it"):
        recorder.complete(invoke(0, "put").complete_as("info"))


def test_an_event_cannot_complete_an_operation() -> None:
    recorder, _ = scene()
    recorder.invoke(invoke("nemesis", "kill"))
    with pytest.raises(AssertionError, match="'kill' is still running, and this event would complete it"):
        recorder.event(Op("nemesis", "info", "kill"))


def test_retired_processes_cannot_record() -> None:
    recorder, journal = scene()
    recorder.invoke(invoke(3, "put"))
    recorder.retire(3)
    assert recorder.is_retired(3)
    with pytest.raises(Retired, match="process 3 was retired and cannot invoke 'get'"):
        recorder.invoke(invoke(3, "get"))
    with pytest.raises(Retired, match="process 3 was retired and cannot complete 'put'"):
        recorder.complete(invoke(3, "put").complete_as("ok"))
    assert len(read_journal(journal.bytes())) == 1
