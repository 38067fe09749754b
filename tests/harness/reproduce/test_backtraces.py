"""Tests how the output of debuggers is read. stacks/ has excerpts of what gdb, jhsdb and py-spy have printed for real nodes."""

import os
import sys
from pathlib import Path

import pytest

from sunder.harness.common.errors import UsageError
from sunder.harness.explain.stacks import Frame, Moment, Thread, summarize
from sunder.harness.reproduce import backtraces, debuggers
from sunder.lockstep import Program, ThreadIds


@pytest.mark.parametrize(
    ("name", "library", "thread", "frames", "other"),
    [
        (
            "rust",
            "libc.so.6",
            11,
            "server::Store::load (server.rs:4), server::main (server.rs:20)",
            "waits for I/O in core::iter::adapters::map_while::{impl#2}::next",
        ),
        ("java", "libjvm.so", 25, "Server.load (line 4), Server.main (line 10)", None),
        ("python", "python3.11", 48, "serve.Handler.handle (server.py:45)", "in BaseServer.serve_forever"),
    ],
)
def test_only_the_own_frames_of_the_causing_thread_remain(
    monkeypatch: pytest.MonkeyPatch, name: str, library: str, thread: int, frames: str, other: str | None
) -> None:
    printed = (Path(__file__).parent / f"stacks/{name}.txt").read_text()
    monkeypatch.setattr(debuggers, "read_stacks", lambda *_: printed)
    monkeypatch.setattr(debuggers, "has_debug_information", lambda _: True)
    program = Program(2, "server", sys.executable, [library])
    threads, _ = backtraces.read_threads(program, Path(), ThreadIds(thread, 0))
    assert [", ".join(map(str, each.own)) for each in threads if each.is_cause] == [frames]
    assert next((each.state for each in threads if each.own and not each.is_cause), None) == other


def test_the_holder_of_a_lock_comes_before_other_rare_threads() -> None:
    waiting = Thread((Frame("append"),), state="blocked", waits_for_lock=True)
    idle, holder = (
        Thread((Frame("tick"), Frame("loop"), Frame("main"))),
        Thread((Frame("sync"), Frame("append"))),
    )
    groups = summarize(Moment("n1", 0), "kv", [waiting, waiting, idle, holder]).groups
    assert [each.frames[0].function for each in groups] == ["append", "sync", "tick"]


def test_a_debugger_that_hangs_is_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "jhsdb").write_text("#!/bin/sh\nexec sleep 600\n")
    (tmp_path / "jhsdb").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), os.pathsep)
    monkeypatch.setattr(debuggers, "READ_SECONDS_MAX", 0.01)
    with pytest.raises(UsageError, match="jhsdb has not read the stacks within"):
        debuggers.read_stacks(Program(2, "java", "", ["libjvm.so"]), tmp_path)
