"""The example in which the built-in store's server is a user's database."""

import shutil
import subprocess
from pathlib import Path

import pytest
from commands import ROOT, python

import sunder

EXAMPLE = ROOT / "examples/dynamo-as-yours"
FAULTS = "- {at: 0.3s, fault: partition, between: [[n1, n2], [n3]], for: 0.6s}"
SHORT = ("--time", "1s", "--seed", "1", "--faults", FAULTS)


def start(project: Path, at: Path, command: str, *words: str) -> subprocess.CompletedProcess[str]:
    variables = {"SUNDER_RUNS": str(at / "runs"), "XDG_STATE_HOME": str(at)}
    return python("-m", "sunder", command, *words, at=project, **variables)


@pytest.mark.slow
def test_it_is_valid_and_its_replicas_are_timed(tmp_path: Path) -> None:
    done = start(EXAMPLE, tmp_path, "run", *SHORT)
    assert done.returncode == 0, done.stdout + done.stderr
    time = sunder.check(tmp_path / "runs/latest").figures.convergence
    assert time is not None and time.source == "replica reads" and time.note


@pytest.mark.nightly
def test_it_is_invalid_without_hints_and_anti_entropy(tmp_path: Path) -> None:
    options = ("--option", "hints=false", "--option", "anti_entropy=false", "--recovery-time", "1s")
    kill = ("--time", "2s", "--seed", "1", "--faults", "- {at: 0.3s, fault: kill, nodes: n3, for: 1s}")
    done = start(EXAMPLE, tmp_path, "run", *kill, *options, "--keys", "100")
    assert done.returncode == 1 and "Slow convergence" in done.stdout, done.stdout + done.stderr


@pytest.mark.nightly
def test_a_copy_with_a_planted_bug_is_invalid(tmp_path: Path) -> None:
    assert python(EXAMPLE / "plant.py", "lww-wall-clock", tmp_path / "copy", at=tmp_path).returncode == 0
    done = start(tmp_path / "copy/examples" / EXAMPLE.name, tmp_path, "run", *SHORT)
    assert done.returncode == 1 and "Lost write" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("change", "said"),
    [
        pytest.param("read_replica = read", "which was cut off", marks=pytest.mark.slow),
        pytest.param("", "shows the stale copy of", marks=pytest.mark.nightly),
    ],
)
def test_try_proves_that_a_replica_read_shows_a_stale_value(tmp_path: Path, change: str, said: str) -> None:
    (tmp_path / "store").symlink_to(ROOT / "store")
    copy = shutil.copytree(EXAMPLE, tmp_path / "examples/copy", ignore=shutil.ignore_patterns("runs"))
    (copy / "client.py").write_text(f"{(EXAMPLE / 'client.py').read_text()}\n    {change}\n")
    done = start(copy, tmp_path, "try")
    assert said in " ".join((done.stdout + done.stderr).split()) and bool(done.returncode) == bool(change)
