"""Mistakes that a real network punishes are red in lockstep, and its own gaps accuse nobody."""

from pathlib import Path

import pytest
from commands import python
from containers import node_image

from sunder.harness.common import exits

pytestmark = pytest.mark.nightly

STORE = Path(__file__).with_name("careless_store.py")
SMALL = "--nodes 2 --concurrency 2 --keys 2 --rate 15 --time 3s --recovery-time 5s --seed 1"


def run(mistake: str, fault: str, code: int, runs: Path, world: str = "lockstep") -> str:
    faults = (
        ["--faults", f"[{{at: 1s, fault: {fault}, nodes: n1, for: 0.3s}}]"]
        if fault
        else ["--nemesis", "none"]
    )
    words = [
        "run",
        "--client",
        STORE,
        "--world",
        world,
        *SMALL.split(),
        *faults,
        "--option",
        f"mistake={mistake}",
    ]
    done = python("-m", "sunder", *words, "--verbose", at=runs, COLUMNS="500")
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize("world", ["lockstep", pytest.param("docker", marks=pytest.mark.docker)])
@pytest.mark.parametrize(
    ("mistake", "fault", "code", "text"),
    [
        ("nothing", "power-loss", exits.VALID, "VALID"),
        ("no-timeout", "power-loss", exits.INVALID, "onverge"),
        ("no-reuseaddr", "kill", exits.INVALID, "Address already in use"),
    ],
)
def test_old_connections_outlast_a_restart(
    mistake: str, fault: str, code: int, text: str, world: str, tmp_path: Path
) -> None:
    if world == "docker":
        node_image()
    assert text in run(mistake, fault, code, tmp_path, world)


def test_a_server_that_takes_one_read_for_one_message_crashes_without_any_fault(tmp_path: Path) -> None:
    assert "Crash: n2" in run("one-read", "", exits.INVALID, tmp_path)


@pytest.mark.parametrize(
    ("mistake", "fault", "code"),
    [
        ("io-uring-later", "", exits.UNKNOWN),
        ("io-uring-for-requests", "", exits.UNKNOWN),
        ("io-uring-in-recovery", "kill", exits.UNKNOWN),
        ("io-uring-retried", "kill", exits.UNKNOWN),
        ("io-uring-at-start", "", exits.HARNESS_ERROR),
        ("io-uring-awaited", "", exits.HARNESS_ERROR),
    ],
)
def test_a_failure_after_a_gap_names_it_and_accuses_nobody(
    mistake: str, fault: str, code: int, tmp_path: Path
) -> None:
    assert "the system call io_uring_setup, which lockstep lacks" in run(mistake, fault, code, tmp_path)


def test_a_probe_for_a_feature_excuses_no_later_crash(tmp_path: Path) -> None:
    assert "lockstep lacks" not in run("crash-after-probe", "", exits.INVALID, tmp_path)
