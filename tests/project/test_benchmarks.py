"""Checks that every benchmark can still be imported, because they rarely run."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from commands import TESTS

BENCHMARKS = sorted((TESTS / "benchmarks").glob("bench_*.py"))


@pytest.mark.slow
@pytest.mark.parametrize("file", BENCHMARKS, ids=lambda file: file.stem)
def test_a_benchmark_can_be_imported(file: Path, tmp_path: Path) -> None:
    begin = "import runpy, sys; sys.path[0] = sys.argv[1].rpartition('/')[0]; runpy.run_path(sys.argv[1])"
    done = subprocess.run(
        [sys.executable, "-c", begin, str(file)], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
