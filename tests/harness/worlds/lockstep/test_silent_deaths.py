"""In lockstep, a silent crash and an endless loop are named by their function."""

import shutil
import subprocess
from pathlib import Path

import pytest
from commands import python

from sunder import check
from sunder.harness.judging.failure import list_failures

RUN = "run --workload register --nemesis none --seed 1 --time 2s --rate 50 --concurrency 2 --recovery-time 6s"
SLOW, NIGHTLY = pytest.mark.slow, pytest.mark.nightly


def list_deaths(
    place: Path, defect: str, flags: str = "-O2", command: str = "./server $DEFECT", more: str = ""
) -> list[str]:
    """Returns the fingerprints of a run's crashes and loops."""
    shutil.copytree(Path(__file__).with_name("dying_store"), place, dirs_exist_ok=True)
    project = place / "sunder.yaml"
    project.write_text(project.read_text().replace("./server $DEFECT", command))
    subprocess.run(["cc", *flags.split(), "-pthread", "-o", "server", "server.c"], cwd=place, check=True)
    done = python("-m", "sunder", *f"{RUN} {more}".split(), "--option", f"defect={defect}", at=place)
    assert done.returncode in (0, 1, 2) and "differ" not in done.stdout, done.stdout + done.stderr
    [history] = (place / "runs/latest").glob("history.jsonl*")
    failures = list_failures("dying", check(history).checks)
    return [each.fingerprint for each in failures if each.checker in ("logs", "crashes")]


@pytest.mark.parametrize(
    ("defect", "flags", "name"),
    [
        pytest.param("verify", "-O2", "verify/SIGABRT", marks=SLOW),
        pytest.param("verify", "-O0 -no-pie", "verify/SIGABRT", marks=NIGHTLY),
        pytest.param("store", "-O2", "store/SIGSEGV", marks=NIGHTLY),
        pytest.param("store-handled", "-O2", "store/SIGABRT", marks=NIGHTLY),
        pytest.param("measure", "-O2", "measure/SIGSEGV", marks=NIGHTLY),
        pytest.param("measure", "-O2 -static", "measure/SIGSEGV", marks=NIGHTLY),
        pytest.param("call", "-O2", "call/SIGSEGV", marks=NIGHTLY),
        pytest.param("trap", "-O2", "trap/SIGILL", marks=NIGHTLY),
    ],
)
def test_a_silent_crash_is_named_by_its_function(tmp_path: Path, defect: str, flags: str, name: str) -> None:
    assert list_deaths(tmp_path, defect, flags) == [f"logs/crash/{name}/dying"]


@NIGHTLY
def test_the_notice_of_a_shell_is_the_same_failure(tmp_path: Path) -> None:
    assert list_deaths(tmp_path, "store", command="./server $DEFECT; exit $?") == [
        "logs/crash/store/SIGSEGV/dying"
    ]


@NIGHTLY
def test_the_crash_of_a_stripped_program_has_no_function(tmp_path: Path) -> None:
    assert list_deaths(tmp_path, "measure", "-O2 -s") == ["crashes/crash/dying"]


@NIGHTLY
@pytest.mark.parametrize(
    ("defect", "function"), [("serial-spin", "spin"), ("early-spin", "spin"), ("tally", "tally")]
)
def test_an_endless_loop_is_named_by_its_function(tmp_path: Path, defect: str, function: str) -> None:
    assert list_deaths(tmp_path, defect) == [f"logs/endless-loop/{function}/dying"]


@NIGHTLY
@pytest.mark.parametrize("defect", ["serial-sweep", "serial-yield"])
def test_a_long_loop_that_ends_is_not_killed(tmp_path: Path, defect: str) -> None:
    assert list_deaths(tmp_path, defect) == []


@NIGHTLY
def test_a_thread_may_wait_in_a_loop_for_another_one(tmp_path: Path) -> None:
    assert list_deaths(tmp_path, "serial-await") == []


@NIGHTLY
def test_a_thread_of_an_idle_node_may_spin(tmp_path: Path) -> None:
    assert list_deaths(tmp_path, "early-idle", more="--time 30s --rate 0.1") == []
