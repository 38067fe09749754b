"""Counts the regressions that short nights report for real commits of the Dynamo store.

First come nights whose commits change only the store's random choices. Each try then continues a copy of their log in a
new clone, with a day of six commits, of which one makes a figure worse. It succeeds if an entry names that commit within
three nights, and is still open after ten more nights, which have half as many jobs. All jobs have new seeds. Exits with 1
if the harmless nights make more than one entry, or if more than a fifth of the tries of a commit fail.
"""

import argparse
import json
import os
import random
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from sunder.harness.common.own_code import TOP

SUNDER = sys.executable, "-P", "-m", "sunder"

CAMPAIGN = """
workloads: cart
nemeses: [[partition, kill]]
defaults: {time: 6s, nemesis_interval: 2s, rate: 50, nodes: 3, keys: 8, concurrency: 30}
self_test: 0
again: 0
"""

WORSE = {
    "convergence": {
        "store/hints.py": ("timeout_ns = self._config.request_", "await self._runtime.sleep(600_000_000)"),
        "store/antientropy.py": ("if self._gossip.up(peer):", "await self._runtime.sleep(600_000_000)"),
    },
    "siblings": {
        "store/coordinator.py": ("record = self._next_record(", "await self.runtime.sleep(470_000_000)"),
    },
}
"""For each measure, the lines that its commit inserts, each after the text of the line before which it goes.

Repairs that wait double the convergence time. Writes that wait overlap more often, which triples the siblings.
"""

JOBS, COMMITS_A_DAY, BASELINE_MIN, FINDING_MAX = 12, 6, 12, 3


class Runner:
    """A clone of a repository, and the folder of its campaigns."""

    def __init__(self, folder: Path, origin: Path) -> None:
        self.folder, self.code = folder, folder / "code"
        self.code.mkdir(parents=True)
        self.git("clone", "--quiet", "--shared", str(origin), ".")

    def git(self, *words: str) -> str:
        command = ["git", "-c", "user.name=sunder", "-c", "user.email=sunder@localhost", *words]
        return subprocess.check_output(command, cwd=self.code, text=True).strip()

    def copy(self, folder: Path) -> Runner:
        other = Runner(folder, self.code)
        shutil.copytree(self.folder / "runs", folder / "runs", symlinks=True)
        return other

    def commit(self, subject: str, changes: dict[str, tuple[str, str]]) -> str:
        """Replaces a pattern in each file, and returns the hash of the commit."""
        for name, (pattern, new) in changes.items():
            text, count = re.subn(pattern, new, (self.code / name).read_text())
            assert count == 1, (name, pattern)
            (self.code / name).write_text(text)
        self.git("commit", "--quiet", "--all", "--message", subject)
        return self.git("rev-parse", "HEAD")

    def commit_harmless(self, *, changes_runs: bool) -> None:
        word = random.getrandbits(32)
        change = (r'"gossip-jitter\d*"', f'"gossip-jitter{word}"') if changes_runs else (r"\Z", f"# {word}\n")
        self.commit("Change nothing that matters", {"store/gossip.py": change})

    def commit_worse(self, measure: str) -> str:
        changes = {
            name: (rf"(?m)^( +)(?={re.escape(line)})", rf"\1{new}\n\1")
            for name, (line, new) in WORSE[measure].items()
        }
        return self.commit(f"Worsen the {measure}", changes)

    def commit_day(self, measure: str) -> str:
        """Makes the commits of a day, and returns the guilty one."""
        guilty, (worse, reshuffling) = "", random.sample(range(COMMITS_A_DAY), 2)
        for place in range(COMMITS_A_DAY):
            if place == worse:
                guilty = self.commit_worse(measure)
            else:
                self.commit_harmless(changes_runs=place == reshuffling)
        return guilty

    def run_night(self, jobs: int = JOBS) -> list[dict]:
        """Returns the open regressions after a campaign on one more harmless commit."""
        self.commit_harmless(changes_runs=True)
        (self.folder / "night.yaml").write_text(f"{CAMPAIGN}seeds: {jobs} new\n")
        with (self.folder / "output").open("a") as output:
            subprocess.run(
                [*SUNDER, "campaign", "night.yaml", "--workers", "1"],
                cwd=self.folder,
                env=os.environ | {"PYTHONPATH": str(self.code / "src")},
                stdout=output,
                stderr=output,
                check=False,
            )
        entries = json.loads((self.folder / "runs/night/summary.json").read_text())["bugs"]
        return [e for e in entries if e["kind"] == "regression" and e["status"] in ("new", "still open")]


def try_commit(runner: Runner, measure: str, later: int) -> bool:
    guilty, nights, named = runner.commit_day(measure), list[list[dict]](), list[str]()
    while not named and len(nights) < FINDING_MAX:
        nights.append(runner.run_night())
        own = (each for each in nights[-1] if each["measure"] == measure and each["commit"])
        named = [each["id"] for each in own if guilty.startswith(each["commit"]["id"])]
    print(f"{runner.folder.name}: {'named in' if named else 'not named by'} night {len(nights)}", flush=True)
    nights += [runner.run_night(JOBS // 2) for _ in range(later if named else 0)]
    kept = [f"{each['after'] / each['before']:.1f}-fold" for each in nights[-1] if each["id"] in named]
    others = {
        e["id"]: e["commit"] and e["commit"]["subject"] for n in nights for e in n if e["id"] not in named
    }
    print(f"{runner.folder.name}: open at the end: {kept}; other entries: {others}", flush=True)
    return bool(kept)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="a new folder for the clones")
    for name, default in {"nights": 20, "tries": 5, "later": 10, "workers": 2}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    asked = parser.parse_args()
    folder, first = asked.folder.resolve(), min(BASELINE_MIN, asked.nights)
    quiet, false, tries = Runner(folder / "harmless", TOP), set[str](), {name: [] for name in WORSE}
    with ThreadPoolExecutor(asked.workers) as pool:
        for night in range(1, asked.nights + 1):
            false |= {each["id"] for each in quiet.run_night()}
            for measure, own in tries.items() if first <= night < first + asked.tries else ():
                runner = quiet.copy(folder / f"{measure}-{len(own) + 1}")
                own.append(pool.submit(try_commit, runner, measure, asked.later))
        print(f"{asked.nights} harmless nights: {len(false)} entries", *sorted(false), flush=True)
    found = {measure: sum(each.result() for each in own) for measure, own in tries.items()}
    print(*(f"{measure}: {number} of {asked.tries} tries" for measure, number in found.items()), sep="\n")
    return int(len(false) > 1 or 5 * min(found.values()) < 4 * asked.tries)


if __name__ == "__main__":
    sys.exit(main())
