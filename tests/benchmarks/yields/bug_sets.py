"""Stores with several planted bugs at once, and the true causes of their failed runs."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import combinations
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from sunder.harness.planted_bugs.apply import PlantedBug, patch_sources
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS, read
from yields.checkouts import RAFT, TOP, Side
from yields.known_bugs import PATCHES

Failures = frozenset[str]
"""The names of the failures of one run."""

Causes = dict[str, set[str]]
"""The bugs that cause each failure of one run."""

REPLAY = """
import json, sys, sunder
for run in sys.argv[1:]:
    found = [(c.checker, a) for c in sunder.replay(run).checks if c.valid == "invalid" and c.judged for a in c.anomalies]
    print("failures", json.dumps([{"checker": name, "kind": a.kind, "origin": a.origin} for name, a in found]))
"""


@dataclass(frozen=True)
class BugSet:
    """A store with some bugs, in a folder of its own. `side` is the version of sunder that tests it."""

    side: Side
    folder: Path
    bugs: tuple[str, ...]

    options = ()
    """The options of `sunder campaign` that name the store."""

    @staticmethod
    def list_bugs() -> list[str]:
        raise NotImplementedError

    @staticmethod
    def fit_together(bugs: Sequence[str]) -> bool:
        raise NotImplementedError

    def plant(self, bugs: Collection[str]) -> None:
        """Builds the store with only these bugs."""
        raise NotImplementedError

    def describe_campaign(self, first_seed: int) -> dict[str, Any]:
        raise NotImplementedError

    @property
    def source(self) -> Path:
        """The folder with the code of the store."""
        return self.folder

    def commit(self) -> None:
        """Plants all bugs, each with a commit of its own."""
        git = "git", "-C", self.source, "-c", "user.name=sunder", "-c", "user.email=sunder@localhost"
        subprocess.run([*git, "init", "--quiet"], check=True)
        (self.source / ".git/info/exclude").write_text("bin\nruns\nnight.yaml\n__pycache__\n")
        for number, subject in enumerate(("Begin", *self.bugs)):
            self.plant(self.bugs[:number])
            subprocess.run([*git, "add", "--all"], check=True)
            subprocess.run([*git, "commit", "--quiet", "--message", subject], check=True)

    def call(self, *words: str) -> subprocess.CompletedProcess[str]:
        command, environment = [sys.executable, "-P", *words], self.side.make_environment()
        return subprocess.run(
            command, cwd=self.folder, env=environment, capture_output=True, text=True, check=False
        )

    def replay(self, runs: Iterable[Path], bugs: Collection[str]) -> dict[Path, Failures]:
        """Returns the failures that saved runs show if the store has only these bugs."""
        if not (runs := [*runs]):
            return {}
        self.plant(bugs)
        ended = self.call("-c", REPLAY, *map(str, runs))
        assert ended.returncode == 0, ended.stderr
        lines = re.findall("(?m)^failures (.*)", ended.stdout)
        return {run: name_failures(json.loads(line)) for run, line in zip(runs, lines, strict=True)}

    def find_causes(self, shown: dict[Path, Failures]) -> dict[Path, Causes]:
        """Returns the bugs without which each failure of each run disappears.

        Removing any bug may shift the timing of a run. So if a failure needs several bugs or none, those count that cause
        it alone.
        """
        without = {bug: self.replay(shown, {*self.bugs} - {bug}) for bug in self.bugs}
        needed = {
            run: {each: {bug for bug in self.bugs if each not in without[bug][run]} for each in failures}
            for run, failures in shown.items()
        }

        def is_suspect(run: Path, bug: str) -> bool:
            return any(not bugs or {bug} < bugs for bugs in needed[run].values())

        alone = {bug: self.replay((run for run in shown if is_suspect(run, bug)), {bug}) for bug in self.bugs}
        return {
            run: {
                each: {bug for bug in bugs or self.bugs if each in alone[bug].get(run, ())} or bugs
                for each, bugs in own.items()
            }
            for run, own in needed.items()
        }


class DynamoBugs(BugSet):
    """The built-in store in the simulator. The campaign is aimed: it has the preset of each bug."""

    @staticmethod
    def list_bugs() -> list[str]:
        of_txdb = "append", "write-skew"
        return [name for name, bug in PLANTED_BUGS.items() if bug.seen_by and bug.preset not in of_txdb]

    @staticmethod
    def fit_together(bugs: Sequence[str]) -> bool:
        pairs = combinations((PLANTED_BUGS[each] for each in bugs), 2)
        return not any(_overlap(one, other) for one, other in pairs)

    @property
    def source(self) -> Path:
        return self.side.code

    def plant(self, bugs: Collection[str]) -> None:
        code, originals = self.side.code, self.side.folder / "originals"
        for package in ("store", "workloads"):
            if not (originals / package).exists():
                shutil.copytree(code / package, originals / package)
            shutil.copytree(originals / package, code / package, dirs_exist_ok=True)
        for bug in bugs:
            for file, text in patch_sources(
                read(code / f"harness/planted_bugs/patches/{bug}.patch"), code
            ).items():
                (code / file).write_text(text, "utf-8")

    def describe_campaign(self, first_seed: int) -> dict[str, Any]:
        presets = sorted({PLANTED_BUGS[each].preset for each in self.bugs})
        return {
            "presets": presets,
            "seeds": f"{first_seed}..{first_seed + 3}",
            "shrink": "6s",
            "budget": "4m",
        }


class RaftBugs(BugSet):
    """The Raft store in lockstep. The campaign is not aimed: each seed chooses faults and settings."""

    options = ("--plugin=sunder.yaml",)

    @staticmethod
    def list_bugs() -> list[str]:
        return [*PATCHES]

    @staticmethod
    def fit_together(bugs: Sequence[str]) -> bool:
        diff = "".join(PATCHES[each].read_text() for each in bugs)
        with TemporaryDirectory() as folder:
            shutil.copytree(RAFT / "server", Path(folder, "server"))
            return _patch(diff, Path(folder)).returncode == 0

    def plant(self, bugs: Collection[str]) -> None:
        shutil.copytree(RAFT, self.folder, dirs_exist_ok=True)
        _patch("".join(PATCHES[each].read_text() for each in bugs), self.folder).check_returncode()
        subprocess.run(["make", "--silent"], cwd=self.folder, check=True)

    def find_causes(self, shown: dict[Path, Failures]) -> dict[Path, Causes]:
        self.call("-m", "sunder", "try")  # `sunder.replay` runs only a project that has been used here
        return super().find_causes(shown)

    def describe_campaign(self, first_seed: int) -> dict[str, Any]:
        defaults = {"nemesis": "all", "vary": "all", "dense": True, "time": "8s"}
        return {
            "defaults": defaults,
            "seeds": f"{first_seed}..{first_seed + 9}",
            "shrink": "20s",
            "budget": "6m",
        }


def draw_sets(
    store: type[BugSet], bugs: Sequence[str], size: int, count: int, seed: str
) -> list[tuple[str, ...]]:
    """Returns sets of bugs whose patches fit together. No bug comes again before all have had their turn."""
    random, sets, waiting = Random(seed), list[tuple[str, ...]](), list[str]()
    while len(sets) < count:
        chosen = list[str]()
        while len(chosen) < size:
            waiting = waiting or random.sample(bugs, len(bugs))
            if (bug := waiting.pop()) not in chosen and store.fit_together([*chosen, bug]):
                chosen.append(bug)
        sets.append(tuple(chosen))
    return sets


def name_failures(anomalies: Iterable[dict[str, Any]]) -> Failures:
    """Returns the first parts of their fingerprints, which all versions of sunder have in common."""
    return frozenset(
        f"logs/{origin}" if (origin := each.get("origin")) else f"{each['checker']}/{each['kind']}"
        for each in anomalies
    )


def read_failures(run: Path) -> Failures:
    return name_failures(_read_anomalies(run))


def hash_witnesses(run: Path) -> str:
    witnesses = sorted(
        (each["checker"], each["kind"], each.get("witness", [])) for each in _read_anomalies(run)
    )
    settings = json.loads((run / "settings.json").read_bytes())
    return sha256(repr((settings["seed"], sorted(read_failures(run)), witnesses)).encode()).hexdigest()


def _read_anomalies(run: Path) -> list[dict[str, Any]]:
    checks = json.loads((run / "results.json").read_bytes())["results"]
    failed = (each for each in checks if each["valid"] == "invalid" and each.get("judged", True))
    return [each | {"checker": check["checker"]} for check in failed for each in check.get("anomalies", ())]


def _overlap(one: PlantedBug, other: PlantedBug) -> bool:
    def locate(bug: PlantedBug) -> set[tuple[str, int]]:
        starts = ((each, (TOP / each.file).read_text("utf-8").find(each.old)) for each in bug.patches)
        return {(each.file, at) for each, start in starts for at in range(start, start + len(each.old))}

    return not locate(one).isdisjoint(locate(other))


def _patch(diff: str, folder: Path) -> subprocess.CompletedProcess[str]:
    command = ["patch", "--silent", "--force", "--fuzz=0", "--no-backup-if-mismatch", "-p1"]
    return subprocess.run(command, input=diff, cwd=folder, text=True, capture_output=True, check=False)
