"""Runs sunder's commands on 300 damaged files. `python tests/support/mutated_files.py` does the same for longer."""

import secrets
import subprocess
import sys

import pytest
from commands import TESTS

from examples import FRESH

MUTATOR = TESTS / "support/mutated_files.py"


@pytest.mark.nightly
def test_damaged_files_are_judged_or_refused_and_do_nothing_else() -> None:
    # An audit hook cannot be removed, so the program runs in its own process.
    seed = secrets.randbits(32) if FRESH else 1
    command = [sys.executable, str(MUTATOR), "--count", "300", "--seed", str(seed)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"seed {seed}: {done.stdout[-6_000:]}{done.stderr[-2_000:]}"
    assert "300 inputs, 0 broken rules" in done.stdout
