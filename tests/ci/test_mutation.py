"""The mutation tests list what no test notices."""

import subprocess
from pathlib import Path

import pytest
from commands import ROOT, python

CODE = "def larger(a, b):\n    return max(a, b)\n\ndef is_late(a, b):\n    return a > b\n"
TESTS = """
import os
from checkers.small import *

def test_larger(): assert larger(1, 2) == 2
def test_late(): assert is_late(2, 1)
def test_passes_only_once(): is_late(1, 1), os.mkdir("../seen")
"""


@pytest.mark.nightly
def test_only_a_test_that_passes_without_the_mutant_kills_it(tmp_path: Path) -> None:
    own = tmp_path / "own"
    for name, text in {
        "checkers/small.py": CODE,
        "tests/checkers/test_small.py": TESTS,
        "pytest.ini": "",
    }.items():
        (own / name).parent.mkdir(parents=True, exist_ok=True)
        (own / name).write_text(text)
    (own / "checkers/__init__.py").touch()
    subprocess.run(["git", "init", "-q", own], check=True)
    first = python(ROOT / ".ci/mutation.py", tmp_path / "work", at=own)
    assert first.returncode == 1 and "1 of 2 mutants survived" in first.stdout, first.stdout + first.stderr
    assert "small.py:2 killed by tests/checkers/test_small.py::test_larger" in first.stdout
    assert "+    return a >= b" in first.stdout
    resumed = python(ROOT / ".ci/mutation.py", tmp_path / "work", "--survivors-max=1", at=own)
    assert resumed.returncode == 0 and "killed" not in resumed.stdout and "mapped" not in resumed.stdout
