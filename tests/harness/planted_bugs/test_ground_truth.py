"""`lost_writes` reports exactly the writes that the simulator knows to be lost."""

from typing import Any

import pytest
from simulator_truth import compared

from sunder.harness.config.configuration import resolve

DESTRUCTIVE: dict[str, Any] = {
    "workload": "register", "nemesis": "wipe,rollback,rot,kill", "nemesis_interval": "0.4s", "time": "10s", "rate": 50,
    "keys": 40, "options": {"w": 1, "r": 1}, "unrestricted": True, "rounds": 1,
}  # fmt: skip
"""Settings for runs whose faults destroy more disks than any store can survive."""


@pytest.mark.parametrize(
    "seeds", [range(1, 3), pytest.param(range(3, 21), marks=pytest.mark.nightly)], ids=str
)
def test_checkers_find_exactly_the_writes_that_destroyed_disks_lost(seeds: range) -> None:
    told = 0
    for seed in seeds:
        _, truth = compared(resolve({**DESTRUCTIVE, "seed": seed}))
        truth.check()
        told += len(truth.told)
    assert told >= len(seeds) // 2
