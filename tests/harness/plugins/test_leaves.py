"""The shipped plugins and databases are leaves: sunder works without them."""

from collections.abc import Collection
from pathlib import Path

import pytest
from commands import ROOT, python

from sunder.harness.config.registry import DATABASES, SHIPPED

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


@pytest.mark.nightly
def test_sunder_works_without_all_leaves_and_no_longer_knows_them(tmp_path: Path) -> None:
    def call(command: str, code: int = 0) -> str:
        done = python("-m", "sunder", *command.split(), at=tmp_path, PYTHONPATH=str(tmp_path), COLUMNS="200")
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    (tmp_path / "sunder").mkdir()
    for each in (ROOT / "src/sunder").iterdir():
        link(each.resolve(), tmp_path / "sunder" / each.name, LEAVES)
    (tmp_path / "campaign.yaml").write_text(CAMPAIGN)
    assert "INVALID  set_full" in call("run --plant lww-wall-clock --time 5s --seed 1", 1)
    call("campaign campaign.yaml --workers 1")
    known = call("--help") + call("run --help-all") + call("run --list")
    names = {line.split()[0] for line in known.splitlines() if line.startswith("  ") and line.strip()}
    assert {"run", "--hosts", "register"} <= names
    assert not {"diff", "compare", "role", "export", "--manifest", "api", "etcd"} & names
