"""Counts the regressions that short nights report for real commits of the Dynamo store.

First come nights whose commits change only the store's random choices. Each try then continues a copy of their log in a
new clone, with a day of six commits, of which one makes a figure worse. It succeeds if an entry names that commit within
three nights, and is still open ten nights later. All jobs have new seeds. Exits with 1 if more than one harmless night
has a new entry, or if more than a fifth of the tries of a commit fail.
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
seeds: 12 new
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

COMMITS_A_DAY, BASELINE_MIN, FINDING_MAX = 6, 7, 3


class Runner:
    """A clone of a repository, and the folder of its campaigns."""

    def __init__(self, folder: Path, origin: Path) -> None:
        self.folder, self.code = folder, folder / "code"
        self.code.mkdir(parents=True)
        self.git("clone", "--quiet", "--shared", str(origin), ".")
        (folder / "night.yaml").write_text(CAMPAIGN)

    def git(self, *words: str) -> str:
        command = ["git", "-c", "user.name=Bea", "-c", "user.email=bea@example.org", *words]
        return subprocess.check_output(command, cwd=self.code, text=True).strip()

    def copy(self, folder: Path) -> "Runner":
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
        return self.commit("Wait a moment", changes)

    def run_night(self) -> list[dict]:
        """Returns the open regressions."""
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
    guilty, (worse, reshuffling) = "", random.sample(range(COMMITS_A_DAY), 2)
    for place in range(COMMITS_A_DAY):
        if place == worse:
            guilty = runner.commit_worse(measure)
        else:
            runner.commit_harmless(changes_runs=place == reshuffling)
    named, others = list[dict | None](), set[str]()
    while sum(map(bool, named)) <= later and (named[-1] if any(named) else len(named) < FINDING_MAX):
        entries = runner.run_night()
        own = (e for e in entries if e["commit"] and guilty.startswith(e["commit"]["id"]))
        named.append(found := next((each for each in own if each["measure"] == measure), None))
        others |= {
            f"{e['measure']} ({e['commit'] and e['commit']['subject']})" for e in entries if e != found
        }
        runner.commit_harmless(changes_runs=True)
    said = f"named in night {[*map(bool, named)].index(True) + 1}" if any(named) else "not named"
    if last := named[-1]:
        said += (
            f", still open {later} nights later, at {last['after'] / last['before']:.1f} times its baseline"
        )
    print(f"{runner.folder.name}: {said}; other entries: {', '.join(sorted(others)) or 'none'}", flush=True)
    return bool(last)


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
            quiet.commit_harmless(changes_runs=True)
            false |= {each["id"] for each in quiet.run_night()}
            for measure, own in tries.items() if first <= night < first + asked.tries else ():
                runner = quiet.copy(folder / f"{measure}-{len(own) + 1}")
                own.append(pool.submit(try_commit, runner, measure, asked.later))
        print(f"{asked.nights} harmless nights: {len(false)} entries", *sorted(false), flush=True)
    found = {measure: sum(each.result() for each in own) for measure, own in tries.items()}
    for measure, own in tries.items():
        print(f"{measure}: {found[measure]} of {len(own)} tries")
    return int(len(false) > 1 or any(5 * found[name] < 4 * len(own) for name, own in tries.items()))


if __name__ == "__main__":
    sys.exit(main())
