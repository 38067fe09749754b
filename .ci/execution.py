"""Runs one part until a deadline, and keeps its record and its log in a folder."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import records
from parts import ROOT, Part, Suite
from records import ATTEMPT, Entry

CLEAN_UP_SECONDS = 30
"""How long an interrupted command may take to remove its containers. It ends before the deadline."""

NO_TESTS = 5
"""The exit code of pytest if it had nothing to run."""


class OutOfTime(Exception):
    """A command was interrupted because of the deadline."""


def run_part(part: Part, folder: Path, deadline: float) -> None:
    """Runs what has not passed yet according to the part's record.

    `deadline` is a time of `time.monotonic`.
    """
    record, log, began = folder / f"{part.name}.jsonl", folder / f"{part.name}.log", time.monotonic()
    commit = current_commit()
    records.append(record, [Entry(ATTEMPT, commit=commit)])
    outcome, reason = "left out", "it was interrupted"
    try:
        if shell(f".ci/install {part.needs}", record, log, deadline):
            reason = f"`.ci/install {part.needs}` failed"
        elif isinstance(part.work, Suite):
            reason = run_tests(part.name, part.work, record, log, deadline)
        else:
            reason = run_commands(part.work, record, log, deadline)
        outcome = "failed" if reason else "passed"
    except OutOfTime:
        reason = "its time ran out"
    finally:
        records.append(record, [Entry(ATTEMPT, outcome, round(time.monotonic() - began, 1), reason, commit)])


def current_commit() -> str:
    """Returns the short hash of the checked-out commit, and `-dirty` if files have changed since."""
    return subprocess.check_output(
        ["git", "describe", "--always", "--dirty", "--exclude=*"], cwd=ROOT, text=True
    ).strip()


def run_tests(name: str, tests: Suite, record: Path, log: Path, deadline: float) -> str:
    """Returns what went wrong besides failed tests, or an empty text."""
    selected = shlex.join(["--part", name, tests.path, f"--record={record}"])
    words = (tests.prefix, "pytest -q", tests.options, selected)
    code = shell(" ".join(filter(None, words)), record, log, deadline)
    outcomes = {entry.outcome for entry in records.latest(record) if entry.name != ATTEMPT}
    if not outcomes & {"passed", "failed"} and code in (0, NO_TESTS):
        return "no test ran"
    if code in (0, NO_TESTS) or (code == 1 and "failed" in outcomes):
        return ""
    return f"pytest ended with exit code {code}"


def run_commands(commands: tuple[str, ...], record: Path, log: Path, deadline: float) -> str:
    """Runs each command, also after one has failed."""
    passed = records.passed(record)
    remaining = [command for command in commands if command not in passed]
    records.plan(record, remaining)
    for command in remaining:
        began = time.monotonic()
        code = shell(command, record, log, deadline)
        outcome, reason = ("failed", f"exit code {code}") if code else ("passed", "")
        records.append(record, [Entry(command, outcome, round(time.monotonic() - began, 1), reason)])
    return ""


def shell(command: str, record: Path, log: Path, deadline: float) -> int:
    """Runs a shell command in the repository, shows and logs its output, and returns its exit code. Raises OutOfTime."""
    # The output goes to a file, because a server that the command leaves running would keep a pipe open.
    with log.open("ab", buffering=0) as written, log.open("rb") as shown:
        shown.seek(0, os.SEEK_END)
        written.write(f"$ {command}\n".encode())
        process = subprocess.Popen(
            ["bash", "-c", command],
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=written,
            stderr=written,
            process_group=0,
        )
        try:
            while process.poll() is None:
                if time.monotonic() > deadline - CLEAN_UP_SECONDS:
                    raise OutOfTime
                sys.stdout.buffer.write(shown.read())
                sys.stdout.flush()
                time.sleep(0.1)
            return process.returncode
        finally:
            if process.returncode is None:
                interrupt(process, record)
            sys.stdout.buffer.write(shown.read())
            sys.stdout.flush()


def interrupt(process: subprocess.Popen[bytes], record: Path) -> None:
    """Ends a command with all its processes. Tests that fail because of this stay left out."""
    size, end = record.stat().st_size, time.monotonic() + CLEAN_UP_SECONDS - 1
    try:
        with suppress(ProcessLookupError):  # the last process of the group has ended
            os.killpg(process.pid, signal.SIGINT)
            while time.monotonic() < end:
                process.poll()
                os.killpg(process.pid, 0)
                time.sleep(0.1)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        os.truncate(record, size)
