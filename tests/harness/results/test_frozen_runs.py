"""Run folders that earlier versions wrote can still be judged, shown and replayed.

Each archive in `frozen_runs/` is named after the version or commit that wrote it, and its verdict. Never rewrite one of a release:
if a test fails, make the code read the old format. Add a valid and an invalid run for each release:

    sunder run --time 3s --rate 30 --nodes 3 --seed 1 --plant lww-wall-clock    # valid: --workload register, no --plant
    tar -C runs/latest --exclude report.html -cJf tests/harness/results/frozen_runs/0.1.0-invalid.tar.xz .
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from commands import printed, python

import sunder
from sunder.harness.reproduce import inputs

ARCHIVES = sorted(Path(__file__).with_name("frozen_runs").iterdir())


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.name)
def frozen(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """An unpacked run folder, whose name is its verdict."""
    folder = tmp_path / request.param.name.removesuffix(".tar.xz").rpartition("-")[2]
    folder.mkdir()
    subprocess.run(["tar", "-xf", request.param, "-C", folder], check=True)
    return folder


def test_an_old_history_keeps_its_verdict_with_and_without_its_folder(frozen: Path, tmp_path: Path) -> None:
    assert sunder.check(frozen).verdict == frozen.name
    history = (frozen / "history.jsonl.gz").rename(tmp_path / "history.jsonl.gz")
    assert sunder.check(history).verdict == frozen.name


def test_an_old_run_gets_its_figures_from_its_history(frozen: Path) -> None:
    printed(["report", str(frozen)])
    lost = re.search(r"<dt>lost writes</dt><dd>(\d+) of \d+ judged", (frozen / "report.html").read_text())
    assert lost and (lost[1] == "0") == (frozen.name == "valid")


def test_an_old_run_keeps_its_planted_bug(frozen: Path) -> None:
    bug = {"valid": None, "invalid": "lww-wall-clock"}[frozen.name]
    for path in (frozen, Path(shutil.copy(frozen / "history.jsonl.gz", frozen.parent))):
        assert inputs.read(path).settings.planted_bug == bug


def test_an_old_run_is_explained_and_gets_a_report(frozen: Path, capfd: pytest.CaptureFixture[str]) -> None:
    code, words = {"valid": (0, "no anomaly"), "invalid": (1, "set_full/lost")}[frozen.name]
    said = printed(["explain", str(frozen), "--budget", "0"], code).out
    assert words in said + capfd.readouterr().out  # a planted bug may need its own process
    printed(["report", str(frozen)])
    assert (frozen / "report.html").is_file()


@pytest.mark.slow
def test_an_old_run_can_be_replayed(frozen: Path, tmp_path: Path) -> None:
    done = python("-m", "sunder", "replay", frozen, at=tmp_path)  # a planted bug needs its own process
    assert done.returncode == 0, done.stdout + done.stderr
