"""Plausible wrong fixes pass the schedule of a shrunk run, but not its variations. bench_fixed.py has more of them."""

import json
import shutil
from pathlib import Path

import pytest
from commands import ROOT, python
from failures import make_failure

from sunder.harness.reproduce.attempt_ids import (
    ORIGINAL,
    Variation,
)
from sunder.harness.reproduce.attempts import Attempt
from sunder.harness.reproduce.comparison import Comparison
from sunder.harness.reproduce.old_failures import Others
from sunder.harness.reproduce.series import Series

TIMER = "\tgo func() {\n\t\tfor range time.Tick(time.Second) {\n\t\t\tmust(disk.file.Sync())\n\t\t}\n\t}()\n"

NODES = ["n1", "n2", "n3"]
LOSS = {
    "format": "sunder-schedule",
    "world": "lockstep",
    "system": "kv",
    "workload": "register",
    "seed": 1,
    "nodes": NODES,
    "concurrency": 5,
    "config": {"workload": "register", "nemesis": ["power"], "nodes": 3, "concurrency": 5},
    "ops": [{"time": 0, "thread": n, "f": "put", "key": f"k{n}", "value": n + 1} for n in range(5)],
    "faults": [{"time": 2 * 10**9, "fault": {"fault": "power-loss", "nodes": NODES}}],
}


def edit(file: Path, old: str, new: str) -> None:
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


@pytest.mark.nightly
def test_a_sync_once_a_second_is_no_fix(tmp_path: Path) -> None:
    ignored = shutil.ignore_patterns("bin", "runs")
    place = Path(shutil.copytree(ROOT / "examples/go-store", tmp_path / "kv", ignore=ignored))
    edit(place / "server/disk.go", "must(disk.file.Sync())", "")
    (place / "loss.json").write_text(json.dumps(LOSS))
    python("-m", "sunder", "replay", "loss.json", "--plugin=sunder.yaml", at=place)
    edit(place / "server/main.go", "\tgo saveCoverage()", f"{TIMER}\tgo saveCoverage()")
    edit(place / "server/main.go", '\t"syscall"', '\t"syscall"\n\t"time"')

    done = python("-m", "sunder", "fixed", "runs/latest", "--plugin=sunder.yaml", at=place)
    assert done.stdout.startswith("NOT FIXED") and "in variation" in done.stdout, done.stdout + done.stderr
    assert (place / done.stdout.split()[-1]).is_file()


def test_a_build_that_hangs_in_one_variation_is_not_fixed() -> None:
    old = Series("old", lambda numbers: (Attempt(n, "failed") for n in numbers))
    new = Series(
        "new", lambda numbers: (Attempt(n, "error" if n == Variation(28) else "passed") for n in numbers)
    )
    others = Others(make_failure("kv", "lost_writes", "lost"), old, new, Attempt(ORIGINAL, "failed"))
    assert Comparison(others, 30).decide(5, lambda: True).word == "undecided"
