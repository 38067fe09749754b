"""The workflows for GitHub Actions run every part of `.ci/parts.py`."""

from __future__ import annotations

from typing import Any

import yaml
from commands import ROOT
from parts import NIGHT


def read_job(workflow: str) -> dict[str, Any]:
    (job,) = yaml.safe_load((ROOT / ".github/workflows" / workflow).read_bytes())["jobs"].values()
    return job


def test_ci_runs_all_steps() -> None:
    assert ".github/in-debian .ci/run" in [step.get("run") for step in read_job("ci.yml")["steps"]]


def test_each_part_of_the_night_has_a_job() -> None:
    assert read_job("night.yml")["strategy"]["matrix"] == {"part": [part.name for part in NIGHT]}


def test_no_part_may_take_longer_than_its_job() -> None:
    steps = {step.get("run"): step for step in read_job("night.yml")["steps"]}
    minutes = steps[".github/in-debian .ci/night ${{ matrix.part }}"]["timeout-minutes"]
    assert {part.name for part in NIGHT if part.minutes_max >= minutes} == set(), "split the part"
