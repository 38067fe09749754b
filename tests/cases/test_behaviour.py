"""Real programs that hang, give up or forget after a fault. The verdict follows what they do, and not what they print."""

import shutil
import subprocess
from pathlib import Path

import pytest
from commands import ROOT, python

from sunder.history.journal import read_journal

JOURNAL, RAFT = Path(__file__).parent / "inputs/one-journal", ROOT / "tests/benchmarks/raft"

FAILED_SYNC = "{at: 0.3s, fault: error-at-failpoint, nodes: n1, failpoint: 'before *sync *', for: 0.2s}"
CRASH = "{at: 0.3s, fault: kill-at-failpoint, nodes: n1, failpoint: 'before *sync *', for: 0.1s}"
KILL = "{at: 1s, fault: kill, nodes: n1, for: 0.1s}"
STOPS = "{at: 0.3s, fault: stop, nodes: n1, for: 0.1s}, {at: 0.8s, fault: stop, nodes: n1, for: 0.1s}"

UNCHANGED = "", ""
STOP_LIMIT = "timing: {", "timing: {stop: 0.5s, "
NEEDS_RESTART = "port:", "tolerance: {needs_restart: [file-error]}\nport:"


def run(folder: Path, faults: str, declared: tuple[str, str], words: str) -> str:
    """Returns what `sunder run` prints, after a change of the project's file."""
    project = folder / "sunder.yaml"
    project.write_text(project.read_text().replace(*declared))
    command = f"run --seed 1 --rate 40 --concurrency 3 --keys 1 {words}".split()
    done = python("-m", "sunder", *command, "--faults", f"[{faults}]", at=folder, COLUMNS="500")
    return f"\n{done.stdout}{done.stderr}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "faults", "declared", "verdict", "words"),
    [
        ("keeps-lock", FAILED_SYNC, UNCHANGED, "INVALID", "Hung node: n1"),
        ("keeps-lock", FAILED_SYNC, NEEDS_RESTART, "INVALID", "Hung node: n1"),
        ("asserts-at-once", FAILED_SYNC, UNCHANGED, "VALID", "excused as `gives-up-at-once`"),
        ("asserts-later", FAILED_SYNC, UNCHANGED, "INVALID", "Crash: n1 exited"),
        ("asserts-elsewhere", FAILED_SYNC, UNCHANGED, "UNKNOWN", "giving-up:n1: after a file error"),
        ("read-only", FAILED_SYNC, UNCHANGED, "UNKNOWN", "`needs_restart: [file-error]`"),
        ("read-only", FAILED_SYNC, NEEDS_RESTART, "VALID", "all checks passed"),
        ("forgets", CRASH, UNCHANGED, "INVALID", "Lost write"),
        ("drops-tail", KILL, UNCHANGED, "INVALID", "Lost write"),
        ("second-stop-hangs", STOPS, STOP_LIMIT, "INVALID", "Hung stop: n1 still ran 0.5 s"),
        ("second-stop-hangs", STOPS, UNCHANGED, "VALID", "1 of 2 orderly stops needed a kill"),
    ],
    ids=lambda each: each if isinstance(each, str) and " " not in each else "",
)
def test_a_single_node_is_judged_by_its_behaviour(
    tmp_path: Path, form: str, faults: str, declared: tuple[str, str], verdict: str, words: str
) -> None:
    shutil.copytree(JOURNAL, tmp_path, dirs_exist_ok=True)
    printed = run(tmp_path, faults, declared, f"--time 1.5s --recovery-time 1s --option form={form}")
    assert f"\n{verdict} " in printed and words in printed, printed


@pytest.mark.slow
def test_fail_fast_stops_at_a_hung_node(tmp_path: Path) -> None:
    shutil.copytree(JOURNAL, tmp_path, dirs_exist_ok=True)
    words = "--time 30s --recovery-time 1s --option form=keeps-lock --fail-fast"
    assert "Hung node: n1" in run(tmp_path, FAILED_SYNC, UNCHANGED, words)
    assert read_journal(tmp_path / "runs/latest/history.jsonl.gz").last_ns < 10e9


BEHIND = "{at: 0.3s, fault: partition, shape: isolate, nodes: follower, for: 1.5s}"


@pytest.mark.parametrize(
    ("bug", "faults", "words"),
    [
        pytest.param("follower-cannot-append", BEHIND, "Broken member", marks=pytest.mark.slow),
        pytest.param("failed-sync-keeps-lock", FAILED_SYNC, "Hung node", marks=pytest.mark.nightly),
        pytest.param(
            "leader-hangs-at-stop", STOPS.replace("n1", "all"), "Hung stop", marks=pytest.mark.nightly
        ),
        pytest.param("", f"{BEHIND}, {FAILED_SYNC}", "all checks passed", marks=pytest.mark.nightly),
    ],
    ids=["append", "sync", "stop", "correct"],
)
def test_a_majority_hides_no_broken_node(tmp_path: Path, bug: str, faults: str, words: str) -> None:
    shutil.copytree(RAFT, tmp_path, dirs_exist_ok=True)
    if bug:
        subprocess.run(["patch", "--silent", "-p1", "-i", f"health/{bug}.patch"], cwd=tmp_path, check=True)
    printed = run(tmp_path, faults, STOP_LIMIT, "--nodes 3 --time 4s --recovery-time 4s")
    assert words in printed and ("\nINVALID " in printed) == bool(bug), printed
