"""Tests the tests: breaks the checkers and the judging at random places, and lists the breaks that no test notices.

It works on a copy of the current directory, in FOLDER. First it maps which tests run which lines. Then each mutant meets
the tests of its line, the cheapest first, until one fails. Run it again with the same folder to go on, or to draw another
sample: it maps only the test files that have changed. An old map can make a mutant survive, but cannot kill one.

Exits with 1 if too many mutants survive, and with 2 if the sample is unfinished.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import secrets
import shutil
import subprocess
import sys
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from mutants import Mutant, describe_change, digest, name_lines, save_json, shuffle_mutants

CODE = ("checkers", "harness/judging")
TESTS = (
    "tests/checkers",
    "tests/harness/judging",
    "tests/fooling",
    "tests/harness/core",
    "tests/harness/cli/test_explain.py",
    "tests/harness/cli/test_hostile_inputs.py",
    "tests/history/formats",
)

TEST_SECONDS_MAX = 6
"""The map omits tests that need more CPU time. Under a mutant, a test that takes twice as long hangs."""
NEAREST_SECONDS = 4
MUTANT_SECONDS = 40
"""A mutant survives if it passes tests that took this long while they were mapped."""
PYTEST_SECONDS_MAX = 600


@dataclass(frozen=True)
class Copy:
    """A copy of the repository, in which tests run."""

    folder: Path

    @property
    def tree(self) -> Path:
        return self.folder / "tree"

    def refresh(self) -> None:
        shutil.rmtree(self.tree, ignore_errors=True)
        listed = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard"], text=True)
        for file in filter(os.path.lexists, listed.split("\0")):
            (self.tree / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(file, self.tree / file, follow_symlinks=False)

    def find(self, paths: Iterable[str], pattern: str) -> list[str]:
        files = sorted(file.relative_to(self.tree) for file in self.tree.rglob(pattern))
        return [str(file) for path in paths for file in files if file.is_relative_to(path)]

    def read(self, file: str) -> str:
        return (self.tree / file).read_text()

    def write(self, file: str, source: str) -> None:
        (self.tree / file).write_text(source)
        # Python would reuse the bytecode of a file that has the same size, and was written in the same second.
        os.utime(self.tree / file, (0, zlib.crc32(source.encode()) // 4))

    def run_pytest(self, words: Iterable[str], **request: object) -> tuple[bool, dict[str, Any]]:
        """Returns whether all tests have passed, and the answer of mutation_plugin.py. It is empty after a crash."""
        answer = self.folder / "answer.json"
        answer.unlink(missing_ok=True)
        save_json(self.folder / "request.json", request)
        command = ["timeout", "-s", "KILL", str(PYTEST_SECONDS_MAX), sys.executable, "-m", "pytest", *words]
        command += ["-q", "-n0", "--tb=line", "-m", "not (docker or browser or nightly)"]
        command += ["-p", "mutation_plugin", f"--request={self.folder}/request.json"]
        command += ["-W", "ignore:overflow:RuntimeWarning"]  # in the hashes of kernels that are not compiled
        variables = {
            "NUMBA_CACHE_DIR": str(self.folder / "kernels"),
            "PYTHONPATH": f"{self.tree}:{Path(__file__).resolve().parent}",
        }
        with (self.folder / "pytest.log").open("w") as log:
            code = subprocess.call(command, cwd=self.tree, env=os.environ | variables, stdout=log, stderr=log)
        return code in (0, 5), json.loads(answer.read_text()) if answer.exists() else {}  # 5: no tests

    def find_failure(self, tests: Sequence[str]) -> list[str]:
        """Returns the first test that fails, or none. Returns them all if pytest itself fails."""
        words = ["-x", *dict.fromkeys(map(file_of, tests))]
        passed, answer = self.run_pytest(words, tests=tests, traced=[], seconds_max=2 * TEST_SECONDS_MAX)
        return [] if passed else answer.get("failed", [])[:1] or [*tests]


def file_of(test: str) -> str:
    return test.partition("::")[0]


@dataclass
class CoverageMap:
    """What each passing test costs, and which tests run each line of each file."""

    seconds: dict[str, float] = field(default_factory=dict)
    lines: dict[str, dict[str, list[str]]] = field(default_factory=lambda: defaultdict(dict))

    def add(self, copy: Copy, test_file: str, code: list[str]) -> None:
        saved = copy.folder / f"map-{digest(test_file, copy.read(test_file))}.json"
        if not saved.exists():
            save_json(saved, trace(copy, test_file, code))
        seconds, lines = json.loads(saved.read_text())
        self.seconds |= seconds
        tests = [*seconds]
        for file, line, numbers in lines:
            self.lines[file].setdefault(line, []).extend(tests[number] for number in numbers)

    def choose(self, file: str, line: str) -> list[list[str]]:
        """Returns two batches of tests for a line. The first is from one file, because pytest starts faster then.

        A line that no test has run, such as a new line or a constant, gets the tests of its function, or else of its file.
        """
        known = self.lines[file]
        function = line[: line.index(":") + 1]
        scopes = [line, function, ""] if function != ":" else [""]
        found = (
            {test for name in known if name.startswith(scope) for test in known[name]} for scope in scopes
        )
        tests = next(filter(None, found), set())
        reach = Counter(each for covering in known.values() for each in set(map(file_of, covering)))
        nearest = max(sorted(map(file_of, tests)), key=lambda each: reach[each], default="")
        first = self._cheapest({test for test in tests if file_of(test) == nearest}, NEAREST_SECONDS)
        return [first, self._cheapest(tests - {*first}, MUTANT_SECONDS)]

    def _cheapest(self, tests: set[str], seconds: float) -> list[str]:
        """A case of a test costs as much as all cases before it, so that one long table cannot use up the time."""
        spent: dict[str, float] = defaultdict(float)
        costs: dict[str, float] = {}
        for test in sorted(tests, key=lambda test: (self.seconds[test], test)):
            spent[test.partition("[")[0]] += self.seconds[test]
            costs[test] = spent[test.partition("[")[0]]
        ordered = sorted(costs, key=lambda test: costs[test])
        return [test for test in ordered if (seconds := seconds - self.seconds[test]) >= 0]


def trace(copy: Copy, test_file: str, code: list[str]) -> object:
    """Runs the tests of a file. Returns the costs of those that pass, and for each line the numbers of its tests."""
    passed, answer = copy.run_pytest([test_file], tests=None, traced=code, seconds_max=TEST_SECONDS_MAX)
    if not passed and not answer.get("seconds"):
        sys.exit(f"{test_file} does not run: see {copy.folder}/pytest.log")
    seconds = {test: cost for test, cost in answer["seconds"].items() if test not in answer["failed"]}
    omitted = f"{len(answer['seconds']) - len(seconds)} more fail or take too long"
    print(f"mapped {test_file} in {sum(answer['seconds'].values()):.0f} s: {len(seconds)} tests; {omitted}")
    numbers = {test: number for number, test in enumerate(seconds)}
    names = {file: name_lines(copy.read(file)) for file in code if answer["lines"][file]}
    return seconds, [
        (file, names[file][int(line) - 1], [numbers[test] for test in tests if test in numbers])
        for file in names
        for line, tests in answer["lines"][file].items()
        if int(line) <= len(names[file])  # a test may run a patched copy under the name of the file
    ]


def find_killer(copy: Copy, file: str, mutated: str, tests: list[str]) -> str:
    """Returns a test that fails with the mutated file and passes without it, or an empty string."""
    source = copy.read(file)
    while tests:
        copy.write(file, mutated)
        failed = copy.find_failure(tests)
        copy.write(file, source)
        if not failed:
            break
        if not (broken := copy.find_failure(failed)):
            return failed[0]
        tests = [test for test in tests if test not in broken]
    return ""


def try_mutant(copy: Copy, coverage: CoverageMap, mutant: Mutant) -> dict[str, Any]:
    """Returns what became of a mutant. Tries it again only if its file has changed, or if a survivor has other tests."""
    source = copy.read(mutant.file)
    batches = coverage.choose(mutant.file, name_lines(source)[mutant.line - 1])
    saved = copy.folder / f"outcome-{digest(mutant.name, source)}.json"
    outcome = json.loads(saved.read_text()) if saved.exists() else {}
    if outcome.get("killer") not in coverage.seconds and outcome.get("tests") != digest(batches):
        began, mutated = time.monotonic(), mutant.apply(source)
        killer = next(filter(None, (find_killer(copy, mutant.file, mutated, each) for each in batches)), "")
        fate = f"killed by {killer}" if killer else f"survived {sum(map(len, batches))} tests"
        print(f"{mutant.file}:{mutant.line} {fate}")
        text = f"{mutant.file}:{mutant.line} {fate}\n{describe_change(source, mutated)}"
        outcome = {
            "killer": killer,
            "tests": digest(batches),
            "text": text,
            "seconds": time.monotonic() - began,
        }
        save_json(saved, outcome)
    return outcome


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="keeps the copy, the map and the outcomes")
    parser.add_argument("--count", type=int, default=100, help="the number of mutants")
    parser.add_argument("--seed", help="chooses the mutants; default: a random one, which the folder keeps")
    parser.add_argument("--survivors-max", type=int, default=0, help="fail if more mutants survive")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start nothing after this time")
    parser.add_argument("--code", nargs="+", default=CODE, help="mutate only these files and folders")
    parser.add_argument("--tests", nargs="+", default=TESTS, help="the files and folders of the tests")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    deadline = time.monotonic() + 60 * options.minutes
    copy, coverage = Copy(options.folder.resolve()), CoverageMap()
    copy.refresh()
    if not (kept := copy.folder / "seed.json").exists():
        save_json(kept, secrets.token_hex(4))
    seed = options.seed or json.loads(kept.read_text())
    mutants = shuffle_mutants(copy.tree, copy.find(options.code, "*.py"), seed, copy.folder)
    if not (sample := mutants[: options.count]):
        sys.exit("there is nothing to mutate: run this at the top of the repository, and check --code")
    traced = copy.find({*CODE, *options.code}, "*.py")
    for file in copy.find(options.tests, "test_*.py"):
        if time.monotonic() < deadline:
            coverage.add(copy, file, traced)
    outcomes = [try_mutant(copy, coverage, each) for each in sample if time.monotonic() < deadline]
    if len(outcomes) < len(sample):
        print(f"The time is over after {len(outcomes)} mutants. Run the same command to go on.")
        return 2
    survivors = sorted(each["text"] for each in outcomes if not each["killer"])
    print("", *survivors, sep="\n\n")
    print(
        f"\n{len(survivors)} of {len(sample)} mutants survived, and {options.survivors_max} may. "
        f"The seed {seed} drew them from {len(mutants)}. They took {sum(o['seconds'] for o in outcomes):.0f} s."
    )
    return int(len(survivors) > options.survivors_max)


if __name__ == "__main__":
    sys.exit(main())
