"""Runs sunder's commands on a thousand damaged files. `python tests/support/mutated_files.py` does the same for longer."""

from __future__ import annotations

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
    command = [
        sys.executable,
        str(MUTATOR),
        "--count",
        "1000",
        "--seed",
        str(secrets.randbits(32) if FRESH else 1),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"seed {command[-1]}: {done.stdout[-6_000:]}{done.stderr[-2_000:]}"
    assert "1000 inputs, 0 broken rules" in done.stdout
