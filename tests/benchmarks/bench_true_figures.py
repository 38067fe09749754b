"""Compares the three figures with the state of the simulator, in runs with planted bugs and random settings.

    python tests/benchmarks/bench_true_figures.py [RUNS] [FIRST_SEED]

Prints each difference. tests/harness/databases/dynamo/test_true_figures.py judges a smaller sample.
"""

import sys
from itertools import cycle
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))

from other_process import run_each
from true_figures import Compare, draw_settings

from sunder.harness.config.configuration import resolve
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

RUNS_PER_BUG = 4


def main(runs: int = 300, first_seed: int = 1) -> None:
    simulated = {name: bug for name, bug in PLANTED_BUGS.items() if not bug.is_in_server}
    bugs = [name for name, bug in simulated.items() if resolve({"preset": bug.preset}).system == "dynamo"]
    seeds = range(first_seed, first_seed + runs)
    planned = zip(cycle([None, *bugs]), range(0, runs, RUNS_PER_BUG), strict=False)
    settings = [draw_settings(bug, seed) for bug, at in planned for seed in seeds[at : at + RUNS_PER_BUG]]
    found = []
    for asked, each in zip(settings, run_each(settings, Compare), strict=True):
        found.append(each)
        for text in each.differences:
            print(
                f"{asked.planted_bug}, seed {asked.seed}, {asked.workload}, {each.verdict}: {text}",
                flush=True,
            )
    for name in ("lost", "not_judged", "siblings", "heals"):
        numbers = [getattr(each, name) for each in found]
        print(f"{name}: {sum(numbers):,} in {sum(map(bool, numbers))} runs")
    wrong = sum(bool(each.differences) for each in found)
    print(f"{len(found) - wrong} of {len(found)} runs have true figures")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
