"""Counts the planted bugs that are found without the checker `invariants`, as they would have to be in a user's database.

    python tests/benchmarks/bench_from_outside.py [RUNS] [BUG ...]

Each bug gets RUNS runs of its preset, by default 12. This is compared with the same number of runs, of which the second half
have the preset's workload and options, but the dense rounds of a campaign, with partitions, and with power losses or wipes.
"""

import sys
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))

from other_process import run_each, run_one

from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.config.settings import Settings
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

FIRST_SEED = 1001
"""The presets were tuned with low seeds."""


def make_settings(preset: str, bug: str | None, seed: int, *, is_dense: bool) -> Settings:
    usual = resolve(asked := {"planted_bug": bug, "preset": preset, "seed": seed})
    if not is_dense or usual.faults or usual.creeping_rot:
        return usual

    def add(*families: str) -> Settings:
        nemesis = [*dict.fromkeys([*usual.nemesis, *families])]
        return resolve({**asked, "dense": True, "rounds": 0, "nemesis": nemesis, "time": "80s"})

    with suppress(UsageError):  # some workloads acknowledge a single copy
        return add("partition", "wipe" if seed % 2 else "power")
    return add("partition", "power")


def find(bug: str, seeds: Iterable[int], *, is_dense: bool) -> str:
    """Returns the first failure that clients can see, or "". The same run must pass without the bug."""
    preset = PLANTED_BUGS[bug].preset
    settings = [make_settings(preset, bug, seed, is_dense=is_dense) for seed in seeds]
    with closing(run_each(settings)) as results:
        for asked, result in zip(settings, results, strict=True):
            seen = [each for each in result.fingerprints if not each.startswith("invariants/")]
            if result.verdict == "invalid" and seen:
                if is_dense:
                    clean = run_one(make_settings(preset, None, asked.seed or 0, is_dense=True))
                    assert clean.verdict != "invalid", clean
                return seen[0]
    return ""


def main(runs: int, bugs: list[str]) -> None:
    seeds, steady, mixed = range(FIRST_SEED, FIRST_SEED + runs), 0, 0
    for bug in bugs:
        early = find(bug, seeds[: runs // 2], is_dense=False)
        before, after = (early or find(bug, seeds[runs // 2 :], is_dense=each) for each in (False, True))
        steady, mixed = steady + bool(before), mixed + bool(after)
        print(f"{bug:30} {before or '-':45} {after or '-'}", flush=True)
    print(f"of {len(bugs)} bugs, the presets alone found {steady}; with dense rounds, {mixed} were found")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 12, sys.argv[2:] or [*PLANTED_BUGS])
