"""`.ci/run` and `.ci/night`, in a small repository with made-up tests."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, environment
from waiting import wait_for

pytestmark = pytest.mark.slow

HEADER = """
import os, pathlib, time, pytest

def note(text):
    with open("notes", "a") as notes:
        print(text, file=notes)

def hang():
    pathlib.Path("pid").write_text(str(os.getpid()))
    os.replace("pid", "hangs")
    while not os.path.exists("mended"):
        time.sleep(0.05)
"""


class Repository:
    """A repository with the real scripts of CI. They install nothing, and pytest has no workers unless a part names some."""

    def __init__(self, top: Path) -> None:
        self.top = top
        shutil.copytree(ROOT / ".ci", top / ".ci")
        markers = "\n    ".join(("slow", "docker", "ssh", "nightly"))
        self.write("pytest.ini", f"[pytest]\npythonpath = .ci\naddopts = -p selection\nmarkers = {markers}")
        self.write(".ci/install", "#!/bin/sh\n[ ! -e offline ]")
        self.write(".gitignore", "build\n__pycache__\n.pytest_cache\nnotes\nhangs")
        self.git("init", "-q", "-b", "main")
        self.commit("2026-01-01")

    def write(self, file: str, text: str = "") -> None:
        (self.top / file).parent.mkdir(parents=True, exist_ok=True)
        (self.top / file).write_text(text + "\n")

    def add_tests(self, file: str, markers: str, **bodies: str) -> None:
        marks = ", ".join(f"pytest.mark.{marker}" for marker in markers.split())
        tests = "".join(
            f"\ndef test_{name}():\n    note({name!r})\n    {body}\n" for name, body in bodies.items()
        )
        self.write(f"tests/{file}", f"{HEADER}\npytestmark = [{marks}]\n{tests}")

    def replace(self, file: str, old: str, new: str) -> None:
        text = (self.top / file).read_text()
        assert old in text
        self.write(file, text.replace(old, new))

    def git(self, *words: str, **variables: str) -> None:
        named = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.org", *words]
        subprocess.run(named, cwd=self.top, env=os.environ | variables, check=True)

    def commit(self, day: str) -> None:
        self.git("add", "-A")
        self.git("commit", "-qm", day, GIT_COMMITTER_DATE=f"{day}T12:00:00Z")

    def start(self, command: str) -> subprocess.Popen[str]:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        variables = environment(PATH=path, VIRTUAL_ENV=sys.prefix, CI_CACHE=str(self.top / "build"))
        return subprocess.Popen(
            ["bash", *command.split()],
            cwd=self.top,
            env=variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, command: str, code: int) -> str:
        """Runs a script that must end with this exit code. Returns its output, without the padding of tables."""
        process = self.start(command)
        output = process.communicate()[0]
        assert process.returncode == code, output
        return re.sub(" +", " ", output)

    def ran(self) -> list[str]:
        """Returns the tests that have begun since the last call."""
        notes = self.top / "notes"
        notes.touch()
        names = sorted(notes.read_text().split())
        notes.unlink()
        return names


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    return Repository(tmp_path)


def test_run_prints_the_time_of_each_step_and_goes_on_after_a_failure(repository: Repository) -> None:
    repository.add_tests("test_a.py", "", wrong="assert 1 == 2, 'one is not two'")
    repository.add_tests("test_b.py", "slow", long="time.sleep(0.1)")
    repository.add_tests("test_c.py", "nightly", nightly="pass")
    output = repository.run(".ci/run slow fast", 1)
    assert repository.ran() == ["long", "wrong"]
    assert re.search(
        r"\| fast \| failed \| \d:\d\d \| \| 1 \|.*\n\| slow \| passed \| \d:\d\d \| 1 \|", output
    )
    assert "* `tests/test_a.py::test_wrong`: AssertionError: one is not two" in output
    assert "s: `tests/test_b.py::test_long`" in output.partition("## Slowest")[2]
    assert output.endswith("\n1 passed, 1 failed, 0 skipped\n")


def test_a_step_that_tests_nothing_fails(repository: Repository) -> None:
    repository.add_tests("test_a.py", "", skipped="pytest.skip('not today')")
    output = repository.run(".ci/run fast slow", 1)
    assert "* fast: no test ran\n* slow: no test ran" in output
    repository.write("tests/test_b.py", "import nothing_like_this")
    assert "* fast: pytest ended with exit code 2" in repository.run(".ci/run fast", 1)
    repository.write("offline")
    assert "* fast: `.ci/install compose` failed" in repository.run(".ci/run fast", 1)


def test_mistakes_are_refused(repository: Repository) -> None:
    assert "there is no part 'shh'. Choose from: " in repository.run(".ci/night shh", 2)
    assert "there is no night to resume" in repository.run(".ci/night --resume", 2)


def test_a_night_resumes_after_an_interrupt_and_hides_no_failure(repository: Repository) -> None:
    flaky = "assert os.path.exists('mended'), 'not yet'"
    bodies = {"good": "pass", "flaky": flaky, "long": "hang()", "last": "pass"}
    repository.add_tests("test_a.py", "nightly", **bodies)
    repository.add_tests("test_b.py", "nightly docker ssh", host="pass")
    night = repository.start(".ci/night simulation ssh")
    wait_for((repository.top / "hangs").exists, 60)
    night.send_signal(signal.SIGTERM)
    assert "`.ci/night --resume` continues" in night.communicate()[0]
    [summary] = repository.top.glob("build/nights/*/summary.md")
    assert "* `tests/test_a.py::test_long`\n* `tests/test_a.py::test_last`\n" in summary.read_text()
    assert re.search(r"\| ssh +\| not run ", summary.read_text())
    assert repository.ran() == ["flaky", "good", "long"]

    repository.write("mended")
    repository.run(".ci/night --resume simulation ssh", 0)
    assert repository.ran() == ["flaky", "host", "last", "long"]
    assert re.search(r"\| simulation +\| passed +\| +\d:\d\d \| +4 \|", summary.read_text())
    assert "later attempt\n\n* `tests/test_a.py::test_flaky`: AssertionError: not yet" in summary.read_text()

    repository.run(".ci/night simulation", 0)  # a new night
    assert repository.ran() == sorted(bodies)


def test_a_night_with_a_skipped_test_has_not_passed(repository: Repository) -> None:
    repository.add_tests("test_a.py", "nightly", good="pass", skipped="pytest.skip('no driver')")
    assert "* `tests/test_a.py::test_skipped`: no driver" in repository.run(".ci/night simulation", 1)
    repository.add_tests("test_a.py", "nightly", good="pass")
    repository.write("tests/test_b.py", "import pytest; pytest.skip('no emulator', allow_module_level=True)")
    assert "* `tests/test_b.py`: no emulator" in repository.run(".ci/night simulation", 1)


def test_a_night_that_resumes_at_another_commit_runs_new_tests_and_forgets_removed_ones(
    repository: Repository,
) -> None:
    repository.add_tests("test_a.py", "nightly", good="pass")
    repository.run(".ci/night simulation", 0)
    repository.add_tests("test_a.py", "nightly", good="pass", new="assert False")
    repository.commit("2026-01-02")
    repository.run(".ci/night --resume simulation", 1)
    repository.add_tests("test_a.py", "nightly", good="pass", renamed="pass")
    repository.commit("2026-01-03")
    assert re.search(r"\| \w+, \w+, \w+ \|", repository.run(".ci/night --resume simulation", 0))
    assert repository.ran() == ["good", "new", "renamed"]


def test_a_failure_counts_although_its_teardown_is_interrupted(repository: Repository) -> None:
    test = "@pytest.fixture\ndef stuck():\n    yield\n    hang()\n\n@pytest.mark.nightly\ndef test_a(stuck):\n    assert False"
    repository.write("tests/test_a.py", f"{HEADER}\n{test}")
    night = repository.start(".ci/night simulation")
    wait_for((repository.top / "hangs").exists, 60)
    night.send_signal(signal.SIGINT)
    assert "\n0 passed, 1 failed, 0 skipped\n" in night.communicate()[0]


def test_a_step_that_hangs_is_ended_and_fails_the_run(repository: Repository) -> None:
    repository.replace(".ci/parts.py", "minutes_max: int = 20", "minutes_max: float = 0.05")
    repository.replace(".ci/execution.py", "CLEAN_UP_SECONDS = 30", "CLEAN_UP_SECONDS = 2")
    repository.add_tests("test_a.py", "", long="hang()")
    assert "* fast: its time ran out\n" in repository.run(".ci/run fast", 1)


def test_a_measurement_keeps_its_figures_and_fails_with_a_benchmark(repository: Repository) -> None:
    repository.write("tests/support/scores.py", "print('7 of 9')")
    assert "\n1 passed, 5 failed" in repository.run(".ci/measure score", 1)
    [log] = repository.top.glob("build/measurements/*/score.log")
    assert "7 of 9" in log.read_text()
