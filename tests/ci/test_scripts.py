"""`.ci/run` and `.ci/night`, in a small repository with made-up tests."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, environment
from waiting import wait_for

pytestmark = pytest.mark.slow

HANGS = "def test_long(): open('hangs', 'w').close(); time.sleep(600)"


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Has the real scripts of CI, which install nothing."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(ROOT / ".ci", ".ci")
    Path("tests").mkdir()
    Path("pytest.ini").write_text("[pytest]\npythonpath = .ci\naddopts = -p selection -p xdist")
    Path(".ci/install").write_text("#!/bin/sh\n[ ! -e offline ] && [ ! -e offline-$1 ]")


def start(parts: str, *lines: str) -> subprocess.Popen[str]:
    Path("tests/test_a.py").write_text("\n".join(["import pytest, time", *lines]))
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    variables = environment(PATH=path, VIRTUAL_ENV=sys.prefix, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    return subprocess.Popen([".ci/run", *parts.split()], env=variables, stdout=subprocess.PIPE, text=True)


def finish(process: subprocess.Popen[str], code: int = 1) -> str:
    output = process.communicate()[0]
    assert process.returncode == code, output
    return output


def test_each_test_runs_in_its_part_also_after_a_failure() -> None:
    tests = "def test_wrong(): assert 1 == 2", "@pytest.mark.slow\ndef test_long(): pass"
    output = finish(start("slow fast", *tests))
    assert "* `tests/test_a.py::test_wrong`: failure: assert 1 == 2" in output and "slow: passed" in output
    finish(start("slow", *tests), 0)


@pytest.mark.parametrize(
    ("test", "problem"),
    [
        ("def test_a(): pass\ndef test_b(): pytest.skip('no driver')", "skipped: no driver"),
        ("pytest.importorskip('nothing_like_this')", "skipped: collection"),
        (
            "def test_a(): pass\n@pytest.mark.alone\ndef test_b(): pass",
            "No part runs tests/test_a.py::test_b",
        ),
        ("", "exit code 5"),
    ],
)
def test_a_test_that_does_not_run_is_a_failure(test: str, problem: str) -> None:
    assert problem in finish(start("fast", test))


def test_nothing_runs_if_sunder_cannot_be_installed() -> None:
    Path("offline").touch()
    assert finish(start("fast", "def test_a(): pass")).endswith("\n0 passed, 3 failed\n")


def test_a_failed_installation_stops_only_the_parts_that_need_it() -> None:
    Path("offline-gdb").touch()
    output = finish(start("fast slow", "def test_a(): pass", "@pytest.mark.slow\ndef test_b(): pass"))
    assert "fast: passed" in output and "=== slow" not in output
    assert "* `slow`: it was not begun, because the installation of gdb has failed" in output


def test_an_interrupt_hides_no_failure() -> None:
    running = start("fast slow", "def test_wrong(): assert False", HANGS)
    wait_for(Path("hangs").exists)
    running.terminate()
    assert re.search("test_wrong`: failure.*\n.*interrupted\n.*not begun", finish(running))


def test_a_part_that_hangs_is_ended() -> None:
    parts = Path(".ci/parts.py")
    parts.write_text(re.sub(r"minutes_max: int = \d+", "minutes_max: float = 0.02", parts.read_text()))
    assert "its time ran out" in finish(start("fast", HANGS))


def test_the_tests_do_not_wait_for_the_type_checker() -> None:
    parts = Path(".ci/parts.py")
    waits = "timeout 120 sh -c 'until [ -e tested ]; do sleep 0.1; done'"
    parts.write_text(parts.read_text().replace('commands=("pyright",)', f"commands=({waits!r},)"))
    finish(start("types fast", "def test_a(): open('tested', 'w').close()"), 0)
