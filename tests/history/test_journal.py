"""Writing journals, and reading complete, incomplete and damaged ones."""

import errno
import gzip
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from waiting import wait_for

from sunder.history import journal
from sunder.history.history import Malformed
from sunder.history.journal import HEADER_BYTES_MAX, Journal, MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.history.plural import count

law = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
"""No deadline: slow machines must not fail tests."""

HEADER = Header(name="scene", nodes=("n1", "n2"), seed=7)


def events(count: int) -> list[Op]:
    """Puts with their completions."""
    line: list[Op] = []
    for i in range(count):
        op = Op(i // 2 % 2, "invoke", "put", "clé", i // 2, node="n1", meta={"context": []}, time=i, index=i)
        line.append(op if i % 2 == 0 else msgspec.structs.replace(op, type="ok", meta={}))
    return line


def written(ops: list[Op], header: Header = HEADER) -> bytes:
    journal = MemoryJournal(header)
    for op in ops:
        journal.append(op)
    return journal.bytes()


def complaint(source: Path | bytes | str) -> str:
    with pytest.raises(Malformed) as problem:
        read_journal(source)
    text = str(problem.value)
    assert "\n" not in text
    assert problem.value.__suppress_context__ or problem.value.__context__ is None, (
        "one sentence, no traceback of causes"
    )
    return text


def test_events_are_read_back_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    journal: MemoryJournal = Journal(path, HEADER)
    for op in events(6):
        journal.append(op)
    journal.close()
    journal.close()
    history = read_journal(path)
    assert history.header == HEADER
    assert list(history.events) == events(6)
    assert history.torn == ""
    assert gzip.decompress(path.read_bytes()) == written(events(6))
    assert read_journal(path.read_bytes()).events == history.events


def test_a_file_that_ends_inside_a_block_keeps_all_earlier_blocks(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl.gz"
    journal = Journal(path, HEADER)
    journal.extend(events(6)[:4])
    journal.flush()
    border = path.stat().st_size
    journal.extend(events(6)[4:])
    journal.close()
    whole = path.read_bytes()
    for end in range(border + 1, len(whole)):
        history = read_journal(whole[:end])
        assert list(history.events)[:4] == events(4) and "was cut off" in history.torn
    assert read_journal(whole + bytes(100)).torn == ""  # a power failure may leave zeros
    assert "is damaged" in complaint(whole[:border] + b"garbage" + whole[border:])


def test_a_history_is_never_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    Journal(path, HEADER).close()
    with pytest.raises(FileExistsError):
        Journal(path, HEADER)


def test_a_short_write_is_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "history.jsonl"
    write = os.write
    monkeypatch.setattr(os, "write", lambda fd, content: write(fd, bytes(content[:7])))
    journal = Journal(path, HEADER)
    for op in events(2):
        journal.append(op)
    journal.close()
    monkeypatch.undo()
    assert gzip.decompress(path.read_bytes()) == written(events(2))


WRITER = """
import sys
from sunder.history.journal import Journal
from sunder.history.op import Header, Op

journal = Journal(sys.argv[1], Header(world="docker"))
for i in range(500):
    journal.append(Op(0, "invoke" if i % 2 == 0 else "ok", "put", "x", i // 2, index=i))
print(flush=True)
sys.stdin.read()
"""


def test_the_events_of_a_writer_that_hangs_survive_its_death(tmp_path: Path) -> None:
    path, pipe = tmp_path / "history.jsonl.gz", subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", WRITER, str(path)], stdin=pipe, stdout=pipe) as writer:
        assert writer.stdout is not None
        writer.stdout.readline()
        wait_for(lambda: len(read_journal(path)) == 500)
        writer.send_signal(signal.SIGKILL)
    assert len(read_journal(path)) == 500


def test_an_incomplete_last_line_is_dropped_and_reported() -> None:
    whole = written(events(3))
    start = whole[:-1].rfind(b"\n") + 1
    for end in range(start + 1, len(whole) - 1):
        history = read_journal(whole[:end])
        assert len(history) == 2
        assert history.torn == f"line 4 was cut off after {count(end - start, 'byte')} and was ignored"
    assert (len(read_journal(whole[:start])), read_journal(whole[:start]).torn) == (2, "")
    # Only the line break is missing; the event is complete.
    assert (len(read_journal(whole[:-1])), read_journal(whole[:-1]).torn) == (3, "")


def test_an_incomplete_header_is_rejected() -> None:
    header = written([])
    for end in range(len(header) - 1):
        assert "line 1" in complaint(header[:end])
    assert len(read_journal(header[:-1])) == 0


def test_paths_that_cannot_be_read_are_reported(tmp_path: Path) -> None:
    assert "No such file" in complaint(tmp_path / "nothing.jsonl")
    assert "directory" in complaint(tmp_path)
    (tmp_path / "history.jsonl").write_bytes(b"")
    assert f"use {tmp_path / 'history.jsonl'} instead" in complaint(tmp_path)
    assert "cannot be read" in complaint("a\0b")


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "not a history written by sunder (line 1 is empty)"),
        (b"\n", "not a history written by sunder"),
        (b"\x7fELF\x02\x01\x01\x00", "not a history written by sunder"),
        (b"\x1f\x8b\x08\x00", "the compressed file is damaged"),
        (b"\xff\xfe\x00{", "line 1: this is not valid UTF-8"),
        (b"{:type :invoke, :f :read, :value nil}\n", "not a history written by sunder"),
        (b'{"process":0,"type":"invoke","f":"put"}\n', "not a history written by sunder"),
        (b'{"format":"other","version":1}\n', "not a history written by sunder"),
        (b'[{"format":"sunder-history"}]\n', "not a history written by sunder"),
        (
            b'{"format":"sunder-history","version":2}\n',
            "has format version 2, but this release reads only up to version 1: upgrade sunder",
        ),
        (b'{"format":"sunder-history"}\n', "and a version"),
        (b'{"format":"sunder-history","version":1,"seed":"x"}\n', "Expected `int`, got `str` - at `$.seed`"),
        (b"[" * 100_000, "not a history written by sunder"),
        (b'{"format":' + b"9" * 10_000 + b"}", "not a history written by sunder"),
    ],
)
def test_foreign_files_are_rejected_with_advice(tmp_path: Path, content: bytes, said: str) -> None:
    path = tmp_path / "thing"
    path.write_bytes(content)
    text = complaint(path)
    assert text.startswith(f"{path}: ")
    assert said in text
    assert said in complaint(content)


def test_a_huge_first_line_is_rejected_before_the_rest_is_read(tmp_path: Path) -> None:
    path = tmp_path / "image"
    with path.open("wb") as file:
        file.truncate(1 << 40)  # a sparse file, too large to read
    assert "not a history" in complaint(path)
    assert HEADER_BYTES_MAX < 1 << 30


def lines(*replaced: tuple[int, bytes]) -> bytes:
    """A journal with four events in which some lines are replaced. Line 1 is the header."""
    content = written(events(4)).splitlines()
    for number, line in replaced:
        content[number - 1] = line
    return b"\n".join(content) + b"\n"


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (lines((3, b'{"process":0,"type":"ok"')), "line 3: this is not an event"),
        (lines((5, b'{"process":0,"type":"ok"')), "line 5: this is not an event"),
        (lines((3, b"")), "line 3: this is not an event"),
        (lines((3, b"\x00\x00\x00")), "line 3: this is not an event"),
        (lines((3, b'"\xff\xfe"')), "line 3: this is not an event"),
        (lines((3, b'{"process":0,"type":"ok","f":"\xff","index":1}')), "line 3: this is not an event"),
        (lines((3, b'{"process":0,"type":"done","f":"put","index":1}')), "line 3: this is not an event"),
        (
            lines((3, b'{"process":0,"type":"ok","f":"put","index":1,"value":' + b"[" * 9999)),
            "line 3: this is not an event",
        ),
        (
            lines((3, b'{"process":0,"type":"ok","f":"put","time":' + b"9" * 9999 + b"}")),
            "line 3: this is not an event",
        ),
        (
            lines((3, b'{"process":0,"type":"ok","f":"put","index":2}')),
            "line 3: the event has index 2 but is at position 1",
        ),
        (
            lines((3, b'{"process":0,"type":"ok","f":"put"}')),
            'line 3: the event has no index; add "index": 1',
        ),
        (
            lines((3, b'{"process":0,"type":"ok","f":"put","index":1,"key":["x"]}')),
            "line 3: a key must be text or a number, not list",
        ),
        (
            lines((3, b'{"process":9,"type":"ok","f":"put","index":1}')),
            "process 9 completes 'put', which it has not invoked",
        ),
        (lines() + b"\n", "line 6: this is not an event"),
    ],
)
def test_the_number_of_a_bad_line_is_reported(tmp_path: Path, content: bytes, said: str) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(content)
    assert said in complaint(path)


@law
@given(st.binary(max_size=200), st.integers(0, 3))
def test_damaged_files_only_raise_malformed(junk: bytes, at: int) -> None:
    content = written(events(4)).splitlines()
    content[at] = junk
    try:
        read_journal(b"\n".join(content))
    except Malformed as problem:
        assert str(problem)


def test_other_disk_errors_are_not_reported_as_an_unreadable_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(written(events(4)))

    def full(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(journal, "MAPPED_BYTES_MIN", 1)
    monkeypatch.setattr(journal, "_history", full)
    with pytest.raises(OSError, match="No space left"):
        read_journal(path)
