"""A campaign in a real repository names the commits that broke the store, and no others."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from commands import ROOT, python
from dask_machines import machines

from sunder.harness.campaign.outcomes import exports
from sunder.harness.judging import run_files
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS


class Checkout:
    """A new git repository with a copy of sunder, or of one of its examples."""

    def __init__(self, folder: Path, example: str = "") -> None:
        self.folder = folder
        if example:
            shutil.copytree(ROOT / "examples" / example, folder, ignore=shutil.ignore_patterns("bin", "runs"))
        for part in () if example else apply.PARTS:
            ignored = shutil.ignore_patterns("__pycache__")
            shutil.copytree(apply.top() / part, folder / part, symlinks=True, ignore=ignored)
        self.git("init", "--quiet", "--initial-branch", "main")
        self.commit("Begin")

    def git(self, *words: str) -> str:
        names = {f"GIT_{who}_{what}": "Bea" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
        environment = {**os.environ, **names}
        done = subprocess.run(
            ["git", *words], cwd=self.folder, env=environment, check=True, capture_output=True, text=True
        )
        return done.stdout.strip()

    def commit(self, subject: str) -> str:
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", subject)
        return self.git("rev-parse", "--short", "HEAD")

    def plant(self, planted_bug: str) -> str:
        """Commits a planted bug."""
        for file, text in apply.patch_sources(PLANTED_BUGS[planted_bug], self.folder).items():
            (self.folder / file).write_text(text)
        return self.commit(f"Break the store with {planted_bug}")

    def change(self, subject: str, file: str, old: str, new: str) -> str:
        text = (self.folder / file).read_text()
        assert text.count(old) == 1, (file, old)
        (self.folder / file).write_text(text.replace(old, new))
        return self.commit(subject)

    def change_timing(self) -> str:
        """Commits a harmless change that shifts the course of every seed."""
        gossip = self.folder / "store" / "gossip.py"
        text, changed = re.subn(r"\* 1_000_000\b", "* 900_000", gossip.read_text(), count=1)
        assert changed, "store/gossip.py has no interval to change"
        gossip.write_text(text)
        return self.commit("Send heartbeats more often")


@pytest.mark.nightly
@pytest.mark.parametrize(
    "bugs", [("lww-wall-clock", "absent-keys-unchecked"), ("commit-without-majority", "forward-retry-no-id")]
)
def test_a_campaign_names_the_commits_that_broke_the_store_and_no_others(
    tmp_path: Path, bugs: tuple[str, str]
) -> None:
    one, two = (PLANTED_BUGS[name] for name in bugs)
    checkout = Checkout(tmp_path / "checkout")
    innocent = checkout.plant(one.name)
    checkout.git("revert", "--no-edit", innocent)
    guilty = {checkout.plant(one.name), checkout.plant(two.name)}
    checkout.change_timing()
    (checkout.folder / "campaign.yaml").write_text(f"presets: [{one.preset}, {two.preset}]\nseeds: 3\n")
    words = ("-P", "-m", "sunder", "campaign", "campaign.yaml", "--workers", "2")
    done = python(*words, at=checkout.folder, PYTHONPATH=str(checkout.folder))
    assert done.returncode == 1, done.stderr
    found = json.loads((checkout.folder / "runs/campaign/summary.json").read_text())["bugs"]
    found = [bug for bug in found if not bug["symptom"]]
    assert {bug["id"] for bug in found} == guilty
    assert {bug["commit"]["author"] for bug in found} == {"Bea"}


@pytest.mark.nightly
def test_the_workers_of_a_cluster_search_for_the_guilty_commit(tmp_path: Path) -> None:
    pytest.importorskip("distributed", reason="Dask is not installed: pip install -e '.[cluster]'")
    checkout = Checkout(tmp_path / "checkout")
    guilty = checkout.plant("lww-wall-clock")
    checkout.change_timing()
    (checkout.folder / "campaign.yaml").write_text("presets: set\nseeds: 1\ndefaults: {time: 5s}\n")
    with machines(tmp_path / "dask", PYTHONPATH=str(checkout.folder)) as dask:
        dask.worker()
        # The machine that runs the campaign cannot repeat runs.
        script = (
            "import sunder.harness.reproduce.attempts as a; a.repeat = None; from sunder.harness.cli.main import call;"
            f"raise SystemExit(call(['campaign', 'campaign.yaml', '--cluster', '{dask.address}']))"
        )
        done = python("-P", "-c", script, at=checkout.folder, PYTHONPATH=str(checkout.folder))
    assert done.returncode == 1, done.stderr
    (bug,) = json.loads((checkout.folder / "runs/campaign/summary.json").read_text())["bugs"]
    assert bug["id"] == guilty


POWER_LOSS = """
seeds: 1
shrink: false
defaults: {nodes: 1, time: 0.5s, rate: 40, concurrency: 2, keys: 8, recovery_time: 2s}
settings:
  - faults: [{at: 0.4s, fault: power-loss, nodes: all, for: 0.05s}]
"""


@pytest.mark.nightly
def test_in_lockstep_a_bug_of_the_go_example_is_found_behind_a_guilty_commit(tmp_path: Path) -> None:
    """A node that cannot restart does not show that it has lost writes."""
    checkout = Checkout(tmp_path / "kv", "go-store")
    hidden = checkout.change("Write faster", "server/disk.go", "must(disk.file.Sync())", "")
    guilty = checkout.change("Protect old files", "server/disk.go", "os.O_CREATE", "os.O_CREATE|os.O_EXCL")
    (tmp_path / "short.yaml").write_text(POWER_LOSS)
    words = ("-m", "sunder", "campaign", "../short.yaml", "--plugin", "sunder.yaml", "--workers", "1")
    done = python(*words, at=checkout.folder, XDG_STATE_HOME=str(tmp_path))
    assert done.returncode == 1, done.stdout + done.stderr
    bugs = json.loads((checkout.folder / "runs/short" / exports.JSON).read_text())["bugs"]
    assert {bug["id"] for bug in bugs} == {guilty, hidden}, done.stdout + done.stderr
    job = json.loads((checkout.folder / "runs/short/latest" / run_files.RESULTS).read_text())
    assert job["fingerprints"] == ["crashes/crash/kv"], "the job itself shows no lost write"
    assert "In 1 job in lockstep, kv has called" in (checkout.folder / "runs/short/index.html").read_text()
