"""Impossible faults are refused before a run begins, with a remedy."""

from pathlib import Path

import pytest
from commands import printed

from sunder.harness.core.spec.running_world import Support
from sunder.harness.worlds.simulator.simulation import SimWorld


@pytest.fixture
def without(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> set[str]:
    """Returns an empty set, to which tests add families of faults. The simulator then says that it cannot inject
    them."""
    monkeypatch.chdir(tmp_path)
    families: set[str] = set()
    supports = SimWorld.support

    def support(world: SimWorld, family: str) -> Support:
        return Support(family, remedy="Load fuse.") if family in families else supports(world, family)

    monkeypatch.setattr(SimWorld, "support", support)
    return families


def test_a_run_with_an_impossible_fault_is_refused_with_a_remedy(without: set[str], tmp_path: Path) -> None:
    without |= {"power", "fsync"}
    told = printed(["run", "--nemesis", "power,kill,fsync", "--seed", "1", "--time", "1s"], 254).err
    assert told.splitlines()[-1] == (
        "sunder: power, fsync cannot be injected in the sim world here: Load fuse. "
        "Or leave these faults out with --nemesis kill; `sunder doctor` checks every fault"
    )
    assert list(tmp_path.glob("runs/*/*/history.jsonl.gz")) == []


def test_if_even_kill_and_pause_are_impossible_the_machines_are_reported(without: set[str]) -> None:
    without |= {"clock", "kill", "pause"}
    told = printed(["run", "--nemesis", "clock", "--seed", "1", "--time", "1s"], 255).err
    assert told.splitlines()[-1] == "sunder: Load fuse."
