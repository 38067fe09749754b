"""Clusters with two versions of the store, and rolling upgrades."""

import shutil
from pathlib import Path

import pytest
from commands import ROOT
from containers import node_image

from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config.build import run_settings
from sunder.harness.config.configuration import resolve


def another(folder: Path) -> str:
    """A directory with a copy of the store that has another version number."""
    shutil.copytree(ROOT / "store", folder / "store", ignore=shutil.ignore_patterns("__pycache__"))
    node = folder / "store" / "node.py"
    text = node.read_text()
    assert text.count('f"serving: start') == 1
    node.write_text(text.replace('f"serving: start', 'f"serving as another version: start'))
    return str(folder)


SAID = {"world": "docker", "workload": "register", "time": "6s", "rate": 50, "seed": 3}


@pytest.mark.nightly
@pytest.mark.docker
def test_a_rolling_upgrade_changes_the_version_of_every_node(tmp_path: Path) -> None:
    node_image()
    faults = """
- {at: 500ms, fault: rolling-upgrade, nodes: [n1, n2, n3], down: 300ms, up: 200ms}
- {at: 5s, fault: kill, nodes: n1, for: 500ms}
"""
    told = resolve({**SAID, "faults": faults, "options": {"upgrade_to": another(tmp_path / "other")}})
    outcome = run_settings(told, folder=tmp_path)
    assert outcome.verdict is Valid.VALID, outcome.message
    starts = {node: log.count("serving as another version") for node, log in outcome.recorded.logs.items()}
    assert {node: count for node, count in starts.items() if count} == {"n1": 2, "n2": 1, "n3": 1}
    assert "another version: start number 2" in outcome.recorded.logs["n1"]
    upgrades = [o for o in outcome.history.nemesis if o.invoke.value.get("upgraded")]
    assert len(upgrades) == 3
    for op in upgrades:
        assert op.complete is not None
        assert op.complete.value["verified"]
        (node,) = op.invoke.value["nodes"]
        assert op.complete.value["after"] == {node: "answers, version /opt/sunder/code-next"}


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ({"options": {"upgrade_to": "/nowhere"}}, "/nowhere does not contain the package `store`"),
        ({"options": {"upgrade_to": str(ROOT)}, "world": "sim"}, "upgrade_to has no effect in the world sim"),
        ({"faults": "- {at: 1s, fault: rolling-upgrade}"}, "line 1: an upgrade needs the new version"),
    ],
)
def test_invalid_versions_are_rejected(said: dict[str, str], message: str) -> None:
    with pytest.raises(UsageError) as caught:
        resolve({"world": "docker", **said})
    assert message in str(caught.value)
