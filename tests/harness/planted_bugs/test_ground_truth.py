"""`lost_writes` reports exactly the writes that the simulator knows to be lost."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import msgspec
import pytest
from simulator_truth import Truth, compared

from sunder.harness.campaign.jobs import Job
from sunder.harness.campaign.pool import run_jobs
from sunder.harness.config.configuration import resolve
from sunder.harness.planted_bugs.catalog import MUTANTS

DESTRUCTIVE: dict[str, Any] = {
    "workload": "register", "nemesis": "wipe,rollback,rot,kill", "nemesis_interval": "0.4s", "time": "10s", "rate": 50,
    "keys": 40, "options": {"w": 1, "r": 1}, "unrestricted": True,
}  # fmt: skip
"""Settings for runs whose faults destroy more disks than any store can survive."""


@pytest.mark.slow
def test_checkers_find_exactly_the_writes_that_planted_bugs_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)
    bugs = {"lww-wall-clock": 1, "repair-winner-only": 9}
    jobs = [
        Job(resolve({"mutant": name, "preset": MUTANTS[name].preset, "seed": seed}))
        for name, seed in bugs.items()
    ]
    for result in run_jobs(jobs, 1, execute="simulator_truth:execute"):
        truth = msgspec.json.decode(result.result.message, type=Truth)
        truth.check()
        assert truth.told


@pytest.mark.parametrize("seeds", [range(1, 3), pytest.param(range(3, 21), marks=pytest.mark.slow)], ids=str)
def test_checkers_find_exactly_the_writes_that_destroyed_disks_lost(seeds: range) -> None:
    told = 0
    for seed in seeds:
        _, truth = compared(resolve({**DESTRUCTIVE, "seed": seed}))
        truth.check()
        told += len(truth.told)
    assert told >= len(seeds) // 2
