"""`sunder exec` finds a seed with which a command fails, and repeats it."""

import shlex
import signal
import sys
import time
from pathlib import Path

import pytest
from commands import a_year_later, python, refused

from sunder.harness.common import exits

EXEC = ("-m", "sunder", "exec")
RACE = "(echo a >>order) & (echo b >>order) & wait; date +%s%N >&2; cat order; [ $(head -1 order) = a ]"


@pytest.mark.slow
def test_a_race_is_found_and_the_printed_command_repeats_it(tmp_path: Path) -> None:
    found = python(*EXEC, "--seeds", "100", "--", "sh", "-c", RACE, at=tmp_path)
    assert found.returncode == exits.INVALID and found.stdout.split()[1:] == ["b", "a"], found.stderr
    repeat = found.stderr.splitlines()[-1].removeprefix("repeat")
    again = python("-m", *shlex.split(repeat), at=tmp_path, **a_year_later(tmp_path))
    assert (again.returncode, again.stdout) == (exits.INVALID, found.stdout)
    assert not (tmp_path / "order").exists()


@pytest.mark.slow
def test_seeds_that_pass_print_nothing_and_do_not_wait(tmp_path: Path) -> None:
    done = python(*EXEC, "--seed", "5", "--seeds", "2", "sh", "-c", "sleep 1d; echo awake", at=tmp_path)
    assert (done.returncode, done.stdout) == (0, "") and done.stderr.endswith("PASSED  seeds 5 to 6\n")


@pytest.mark.slow
def test_a_deadlock_ends_with_its_seed(tmp_path: Path) -> None:
    code = "import _thread; lock = _thread.allocate_lock(); lock.acquire(); lock.acquire()"
    done = python(*EXEC, sys.executable, "-Sc", code, at=tmp_path)
    assert done.returncode == exits.UNKNOWN and "waits for ever" in done.stderr and "--seed 1" in done.stderr


@pytest.mark.slow
def test_a_certificate_that_is_valid_for_a_day_from_now_works(tmp_path: Path) -> None:
    made = time.time()
    assert made < int(python(*EXEC, "date", "+%s", at=tmp_path).stdout) <= time.time() + 86_400


def test_a_wrong_date_is_refused() -> None:
    assert "write a date such as" in refused(["exec", "--date", "tomorrow", "true"])
    assert "add --world lockstep" in refused(["run", "--date", "2027-01-15"])


def test_a_missing_program_is_no_failure_of_a_seed() -> None:
    assert "./missing.test is no program" in refused(["exec", "./missing.test"])


@pytest.mark.slow
def test_a_failure_names_the_gap_that_may_explain_it(tmp_path: Path) -> None:
    assert "cat asked for /proc/slabinfo" in python(*EXEC, "cat", "/proc/slabinfo", at=tmp_path).stderr


@pytest.mark.slow
def test_a_folder_with_a_hidden_cache_can_be_removed(tmp_path: Path) -> None:
    (cache := tmp_path / "package" / "__pycache__").mkdir(parents=True)
    (cache / "module.pyc").touch()
    done = python(*EXEC, "sh", "-c", "ls package; rm -r package", at=tmp_path)
    assert (done.returncode, done.stdout) == (0, "") and (cache / "module.pyc").exists()


@pytest.mark.slow
def test_the_command_inherits_no_ignored_signal(tmp_path: Path) -> None:
    before = signal.signal(signal.SIGUSR2, signal.SIG_IGN)
    try:
        done = python(*EXEC, "grep", "SigIgn", "/proc/self/status", at=tmp_path)
    finally:
        signal.signal(signal.SIGUSR2, before)
    assert done.stdout.split() == ["SigIgn:", "0" * 16]
