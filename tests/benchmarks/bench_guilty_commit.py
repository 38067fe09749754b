"""Shows that campaigns name the guilty commit of a user's repository on real nodes, and gate its pull requests.

    python tests/benchmarks/bench_guilty_commit.py FOLDER [SCENE...]

Makes a repository from examples/go-store in FOLDER for each scene, and runs a short campaign in it. By default, it plays
all scenes. It needs Go, and Docker except for `unaimed`. The exit code is 1 if a scene ends in the wrong way.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

EXAMPLE = Path(__file__).parents[2] / "examples" / "go-store"

CAMPAIGN = """
budget: 40m
workers: 4
defaults: {world: docker, nodes: 1, time: 7s, rate: 15, concurrency: 2, keys: 5}
seeds: 3 new
settings:
  - faults: [{at: 2s, fault: power-loss, nodes: all, for: 0.1s}]
"""
"""One node is enough for these bugs, and keeps the runs short."""

CLOCKS = "  - faults: [{at: 2s, fault: skew, offsets: {n1: -60s}, for: 4s}]\n"

IN_COMPOSE = """
budget: 40m
workers: 2
defaults: {time: 7s, rate: 15, concurrency: 3, keys: 5}
seeds: 1 new
settings:
  - faults: [{at: 2s, fault: skew, offsets: {kv1: -60s}, for: 4s}]
"""
"""The nodes come from the compose file."""

COMPOSE_FILES = {
    "sunder.yaml": "{name: kv, build: make, client: bin/client, port: 8000, compose: compose.yaml}",
    "Dockerfile": 'FROM scratch\nCOPY bin/kv /kv\nWORKDIR /data\nCMD ["/kv", "/data", "kv1:8000,kv2:8000,kv3:8000"]',
    ".dockerignore": "runs",
    "compose.yaml": "services: {kv1: {build: .}, kv2: {build: .}, kv3: {build: .}}",
}

NO_FSYNC = ("Write faster", "server/disk.go", "\t\tmust(disk.file.Sync())\n", "")
WALL_CLOCK = (
    ("Use the time", "server/nodes.go", "var client =", "var now = time.Now\nvar client ="),
    ("Order writes by time", "server/main.go", "newest.Version + 1", "uint64(now().UnixNano())"),
)
"""Another bug with the same symptom: it loses writes if a clock goes back."""


class Project:
    """A copy of the example in a new git repository."""

    def __init__(self, folder: Path, campaign: str = "", files: Mapping[str, str] = {}) -> None:
        """Without a `campaign`, it uses the example's check of pull requests."""
        self.folder = folder
        self.words = ["short.yaml", "--plugin", "sunder.yaml"] if campaign else []
        self.results = folder / "runs" / ("short" if campaign else "kv-pull-request")
        shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns("bin", "runs", "__pycache__"))
        for name, text in {"short.yaml": campaign, **files}.items():
            (folder / name).write_text(text)
        self.git("init", "--quiet", "--initial-branch", "main")
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", "Begin")
        self.harmless = 0

    def git(self, *words: str) -> str:
        command = ["git", "-c", "user.name=Bea", "-c", "user.email=bea@example.org", *words]
        return subprocess.check_output(command, cwd=self.folder, text=True).strip()

    def change(self, subject: str, file: str, old: str, new: str) -> str:
        """Commits a change, and returns the id of the commit."""
        text = (self.folder / file).read_text()
        assert text.count(old) == 1, (file, old)
        (self.folder / file).write_text(text.replace(old, new))
        self.git("commit", "--quiet", "--all", "--message", subject)
        return self.git("rev-parse", "--short", "HEAD")

    def change_harmlessly(self, times: int) -> None:
        """Commits changes that alter the program, but not what it guarantees."""
        for number in range(self.harmless, self.harmless + times):
            self.change(
                f"Log step {number}", "server/main.go", 'log.Print("ready', f'log.Print("ready {number}'
            )
        self.harmless += times

    def campaign(self, *words: str) -> tuple[int, list[str]]:
        """Returns the exit code, and for each bug its commit, `main` if it is inherited, or `?`."""
        command = [sys.executable, "-m", "sunder", "campaign", *self.words, *words]
        code = subprocess.run(command, cwd=self.folder, check=False).returncode
        summary = self.results / "summary.json"
        bugs: list[Any] = json.loads(summary.read_text())["bugs"] if summary.is_file() else []
        bugs = [b for b in bugs if b["seen"] and b["kind"] != "unknown"]
        if any(b["commit"] for b in bugs):  # only some of its runs are traced
            bugs = [b for b in bugs if b["accepted"] or not b["symptom"]]
        return code, [b["commit"]["id"] if b["commit"] else "main" if b["accepted"] else "?" for b in bugs]


def campaign(folder: Path, before: int) -> bool:
    """One of eleven commits removes the fsync."""
    project = Project(folder, CAMPAIGN)
    project.change_harmlessly(before)
    guilty = project.change(*NO_FSYNC)
    project.change_harmlessly(10 - before)
    return project.campaign() == (1, [guilty])


def unaimed_campaign(folder: Path) -> bool:
    """One of five commits removes the fsync. The campaign has five minutes on one core, and chooses its own jobs."""
    project = Project(folder)
    project.results = folder / "runs" / "kv"
    project.change_harmlessly(2)
    guilty = project.change(*NO_FSYNC)
    project.change_harmlessly(2)
    return project.campaign("--plugin", "sunder.yaml", "--budget", "5m", "--workers", "1") == (1, [guilty])


def campaign_in_compose(folder: Path) -> bool:
    project = Project(folder, IN_COMPOSE, COMPOSE_FILES)
    _, guilty = (project.change(*change) for change in WALL_CLOCK)
    project.change_harmlessly(1)
    return project.campaign() == (1, [guilty])


def pull_request(folder: Path, *, is_harmless: bool, main_has_bug: bool) -> bool:
    project = Project(folder, CAMPAIGN + CLOCKS * main_has_bug)
    for change in WALL_CLOCK * main_has_bug:
        project.change(*change)
    project.git("checkout", "--quiet", "-b", "feature")
    project.change_harmlessly(1)
    if is_harmless:
        return project.campaign("--since", "main") == (0, ["main"] if main_has_bug else [])
    guilty = project.change(*NO_FSYNC)
    code, bugs = project.campaign("--since", "main")
    return code == 1 and guilty in bugs


SCENES = {
    "campaign-1": lambda folder: campaign(folder, before=6),
    "campaign-2": lambda folder: campaign(folder, before=2),
    "campaign-3": lambda folder: campaign(folder, before=9),
    "unaimed": unaimed_campaign,
    "compose": campaign_in_compose,
    "guilty": lambda folder: pull_request(folder, is_harmless=False, main_has_bug=False),
    "harmless": lambda folder: pull_request(folder, is_harmless=True, main_has_bug=False),
    "guilty-on-a-bug": lambda folder: pull_request(folder, is_harmless=False, main_has_bug=True),
    "harmless-on-a-bug": lambda folder: pull_request(folder, is_harmless=True, main_has_bug=True),
}


def main(folder: Path, scenes: list[str]) -> int:
    wrong = 0
    for scene in scenes or SCENES:
        began = time.monotonic()
        is_right = SCENES[scene](folder / scene)
        wrong += not is_right
        print(
            f"{scene}: {'right' if is_right else 'WRONG'} after {time.monotonic() - began:.0f} s", flush=True
        )
    return int(wrong > 0)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
