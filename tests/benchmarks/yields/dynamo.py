"""The Dynamo store with one bug each. The campaign is the default one, and ends at its first red job."""

import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from yields.campaigns import Subject
from yields.checkouts import RAFT, TOP, Edit
from yields.known_bugs import CONTROL

PATCHES, EXAMPLE = "harness/planted_bugs/patches", "examples/dynamo-as-yours"

HELD_OUT = {each.stem: each for each in sorted((RAFT.parent / "dynamo").glob("*.patch"))}
"""Mistakes on which no rule of the search was tuned. Do not read them if you change the search."""

WAIVE_INVARIANTS = Edit(
    "harness/campaign/planner.py",
    "        asked, world = self",
    "        drawn = replace(drawn, waive=('invariants',)) if drawn.world == 'sim' else drawn\n",
)
"""A user's database has no checker that looks inside it."""

ADD_HELD_OUT = tuple(
    Edit(f"{PATCHES}/{name}.patch", "", f"preset: register\n{file.read_text('utf-8')}")
    for name, file in HELD_OUT.items()
)


def _make_subject(bug: str, cpu_seconds: float) -> Subject:
    return Subject(
        name=bug,
        prepare=lambda _: ["--system=dynamo", f"--plant={bug}"],
        world="",
        needs=f"{PATCHES}/{bug}.patch",
        cpu_seconds=cpu_seconds,
        ends_when_found=True,
    )


PLANTED = (
    *(
        _make_subject(name, 180 if bug.is_in_server else 60)  # a shorter campaign has no jobs in lockstep
        for name, bug in PLANTED_BUGS.items()
        if not any(each.file.startswith("store/txdb/") for each in bug.patches)
    ),
    replace(_make_subject(CONTROL, 600), prepare=lambda _: ["--system=dynamo"], needs=""),
)
MISTAKES = tuple(_make_subject(name, 180) for name in HELD_OUT)


def _plant_in_example(bug: str, folder: Path) -> list[str]:
    command = sys.executable, TOP / EXAMPLE / "plant.py", bug, folder / "planted"
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return [f"--plugin=planted/{EXAMPLE}/sunder.yaml"]


AS_YOURS = tuple(
    Subject(name=bug, prepare=partial(_plant_in_example, bug), cpu_seconds=300, ends_when_found=True)
    for bug in ("reap-early", "no-epoch", "actor-reused-after-removal", "clock-back-drops-write")
)
"""These need a silent delete, a write after a wipe, a key that is created again, and a restart with an earlier clock."""
