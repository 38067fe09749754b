"""Only a verdict gives the exit codes 0, 1 and 2."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest
from commands import SOURCE, command, environment, python

from sunder.harness.common import exit_guard, exits

VALID = "{:type :invoke, :f :write, :value 1, :process 0}\n{:type :ok, :f :write, :value 1, :process 0}\n" + (
    "{:type :invoke, :f :read, :value nil, :process 0}\n{:type :ok, :f :read, :value 1, :process 0}\n"
)

CHECKER = """
import asyncio, ctypes, os, sys, sunder

class Ending(sunder.Checker):
    name = "ending"

    def check(self, history):
        {}
"""


@pytest.fixture
def history(tmp_path: Path) -> Path:
    (tmp_path / "history.edn").write_text(VALID)
    return tmp_path / "history.edn"


def check_with(code: str, history: Path) -> subprocess.CompletedProcess[str]:
    (plugin := history.with_name("ending.py")).write_text(CHECKER.format(code))
    return python(
        "-m", "sunder", "check", history, "--plugin", plugin, "--checkers", "ending", at=history.parent
    )


@pytest.mark.parametrize("code", ["ctypes.CDLL(None).exit(1)", "os._exit(0)"])
def test_an_exit_that_python_cannot_catch_is_no_verdict(history: Path, code: str) -> None:
    done = check_with(code, history)
    assert done.returncode == exits.HARNESS_ERROR == exit_guard.FAILED
    assert "there is no verdict" in done.stderr


@pytest.mark.parametrize(
    "problem",
    [
        SystemExit(0),
        SystemExit(1),
        SystemExit(2),
        SystemExit("text"),
        GeneratorExit(),
        MemoryError(),
        BrokenPipeError(32, ""),
    ],
    ids=repr,
)
def test_no_exception_is_a_verdict(
    history: Path, problem: BaseException, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise problem

    monkeypatch.setattr(exits, "worst", fail)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (2**40, 2**40))  # as after `ulimit -v`
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    monkeypatch.setattr(sys, "stdout", sys.stdout)  # Click replaces both after a broken pipe
    monkeypatch.setattr(sys, "stderr", sys.stderr)
    assert command(["check", str(history)])[0] == exits.HARNESS_ERROR


@pytest.mark.parametrize("code", ["raise ImportError('failed to map segment')", "raise SystemExit(0)"])
def test_a_library_that_cannot_be_loaded_is_no_verdict(history: Path, code: str) -> None:
    history.with_name("click.py").write_text(code)
    done = python(
        "-m", "sunder", "check", history, at=history.parent, PYTHONPATH=f"{history.parent}:{SOURCE}"
    )
    assert done.returncode == exits.HARNESS_ERROR and "there is no verdict" in done.stderr


@pytest.mark.parametrize(
    "words", [["check"], ["check", "--nothing"], ["run", "--nodes"], ["nothing"], []], ids=str
)
def test_wrong_usage_is_no_verdict(words: list[str]) -> None:
    assert command(words)[0] == exits.USAGE


def test_a_verdict_stays_if_its_pipe_is_closed_and_a_plugin_exits_afterwards(history: Path) -> None:
    (plugin := history.with_name("late.py")).write_text(
        CHECKER.format("pass") + "import atexit\natexit.register(os._exit, 1)"
    )
    reader, writer = os.pipe()
    os.close(reader)
    words = [sys.executable, "-m", "sunder", "check", history, "--plugin", plugin]
    with open(writer, "w") as closed:
        assert subprocess.run(words, stdout=closed, env=environment(), check=False).returncode == exits.VALID
