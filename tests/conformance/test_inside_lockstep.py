"""Runs the scenes in lockstep. Only the controller can inject faults there, so pytest itself runs inside."""

import sys
from pathlib import Path

import pytest
from supervised import supervise

MODULES = sorted(
    each.name for each in Path(__file__).parent.glob("test_*.py") if "\n@everywhere" in each.read_text()
)


@pytest.mark.nightly
@pytest.mark.parametrize("module", MODULES)
def test_the_scenes_pass_there(module: str, capfd: pytest.CaptureFixture[str]) -> None:
    options = "-x -q -n 0 -p no:cacheprovider -k lockstep"
    end = supervise(sys.executable, "-m", "pytest", *options.split(), f"tests/conformance/{module}")
    assert (end.status, end.refusal) == (0, ""), capfd.readouterr().err
