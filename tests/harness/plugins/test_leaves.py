"""The shipped plugins and databases are leaves: sunder works without each of them."""

import os
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

import pytest

from sunder.harness.config.registry import DATABASES, SHIPPED

ROOT = Path(__file__).parents[3]

LEAVES = [
    *(path.parent for path in sorted(ROOT.glob("harness/plugins/*/__init__.py"))),
    *(ROOT / f"harness/databases/{name}.py" for name, place in DATABASES.places.items() if SHIPPED in place),
]

CAMPAIGN = "defaults: {time: 2s, nodes: 3}\nworkloads: [register, cart]\nseeds: 1\n"


def link(source: Path, copy: Path, without: Collection[Path]) -> None:
    """Makes a copy of a folder from links, and leaves some paths out."""
    if source in without:
        return
    if not any(each.is_relative_to(source) for each in without):
        copy.symlink_to(source)
        return
    copy.mkdir()
    for each in source.iterdir():
        link(each, copy / each.name, without)


class Reduced:
    """A sunder without some of its files."""

    def __init__(self, folder: Path, without: Collection[Path]) -> None:
        self.folder = folder
        (folder / "sunder").mkdir()
        for each in (ROOT / "sunder").iterdir():
            link(each.resolve(), folder / "sunder" / each.name, without)
        (folder / "campaign.yaml").write_text(CAMPAIGN)

    def call(self, command: str, code: int = 0) -> str:
        environment = os.environ | {"PYTHONPATH": str(self.folder), "COLUMNS": "200"}
        done = subprocess.run(
            [sys.executable, "-m", "sunder", *command.split()],
            cwd=self.folder,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def check_that_it_works(self) -> None:
        assert "VALID" in self.call("run --time 3s --seed 1")
        assert "INVALID  set_full" in self.call("run --plant lww-wall-clock --time 5s --seed 1", 1)
        self.call("campaign campaign.yaml --workers 1")
        assert [*self.folder.glob("runs/campaign/summary.md")]


@pytest.mark.slow
def test_sunder_works_without_all_leaves_and_no_longer_knows_them(tmp_path: Path) -> None:
    reduced = Reduced(tmp_path, LEAVES)
    reduced.check_that_it_works()
    known = reduced.call("--help") + reduced.call("run --help-all") + reduced.call("run --list")
    names = {line.split()[0] for line in known.splitlines() if line.startswith("  ") and line.strip()}
    assert {"run", "--hosts", "register"} <= names
    assert not {"diff", "compare", "role", "export", "--manifest", "api", "etcd"} & names


@pytest.mark.nightly
@pytest.mark.parametrize("leaf", LEAVES, ids=lambda path: path.stem)
def test_sunder_works_without_a_leaf(tmp_path: Path, leaf: Path) -> None:
    Reduced(tmp_path, [leaf]).check_that_it_works()
