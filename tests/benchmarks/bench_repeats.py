"""Shows whether databases repeat in lockstep: the same seed must give the same history, logs, system calls and data.

    python tests/benchmarks/bench_repeats.py etcd nats [--seeds 10] [--times 2] [--set time=3s] [--plugin FILE]

A run has three nodes, five clients, and 10 simulated seconds of load. Three families of faults fit into that time, so the
seeds take turns with all families that the database allows. Each repetition has an environment of another size, which
moves the objects in memory. Two runs work on each core, so the machine is busy. Only the folders of valid runs that
repeat are deleted.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import sunder
from sunder.harness.cli.commands.first_difference import compare
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.config.build import build_test
from sunder.harness.config.configuration import resolve
from sunder.harness.config.variation import list_families
from sunder.harness.reproduce.determinism import digest
from sunder.harness.results.recording import Recording
from sunder.harness.results.running import run_in_folder
from sunder.lockstep import TRACE


class Repeats(NamedTuple):
    is_same: bool
    verdict: str
    faults: Counter[str]
    """The proved faults of one run, by family."""


def run(system: str, seed: int, changes: list[str], folder: Path) -> sunder.Result:
    values = {"system": system, "world": "lockstep", "nodes": 3, "time": "10s", "seed": seed}
    values |= {"concurrency": 5, "rate": 30} | dict(each.split("=", 1) for each in changes)
    if not values.keys() & {"nemesis", "faults"}:
        possible = list_families(resolve(values | {"nemesis": "none"}))
        chosen = (possible[(seed + len(possible) * n // 3) % len(possible)] for n in range(3))
        values["nemesis"] = ",".join(dict.fromkeys(chosen))
    settings = resolve({"runs": str(folder)} | values)
    with patch.object(sunder.Lockstep, "discard_evidence"):
        return run_in_folder(build_test(settings), Recording.begin(settings))


def repeat(options: argparse.Namespace, system: str, seed: int) -> Repeats:
    place, began = Path(tempfile.mkdtemp(prefix=f"repeats-{system}-{seed}-")), sum(os.times()[:4])
    try:
        first = run(system, seed, options.set, place / "0")
        seconds, difference = sum(os.times()[:4]) - began, list[str]()
        for number in range(1, options.times):
            with patch.dict(os.environ, PADDING="x" * 77 * number):
                again = run(system, seed, options.set, place / str(number))
            if digest(again) != digest(first):
                difference = [
                    f"DIFFERS in {place}",
                    *compare(first.folder / TRACE, again.folder / TRACE),
                ]
                break
        if not difference and first.verdict is sunder.Valid.VALID:
            shutil.rmtree(place)
    except UsageError as refusal:
        print(f"{system} {seed}: REFUSED: {refusal}", flush=True)
        return Repeats(False, "refused", Counter())
    print(
        f"{system} {seed}: {seconds:.0f} s of CPU; {first.message:.300}",
        *difference,
        sep="\n",
        flush=True,
    )
    families = next(
        (each.evidence.get("families", {}) for each in first.checks if each.checker == "faults"), {}
    )
    return Repeats(
        not difference,
        str(first.verdict),
        Counter({name: each["verified"] for name, each in families.items()}),
    )


def describe(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("systems", nargs="+")
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--times", type=int, default=2, help="runs of each seed")
    parser.add_argument("--workers", type=int, default=2 * len(os.sched_getaffinity(0)))
    parser.add_argument("--set", action="append", default=[], metavar="SETTING=VALUE")
    parser.add_argument("--plugin", action="append", default=[])
    options, is_good = parser.parse_args(), True
    for each in options.plugin:
        plugins.load(each)
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    with ProcessPoolExecutor(options.workers) as pool:
        started = {system: pool.map(partial(repeat, options, system), seeds) for system in options.systems}
        for system, results in started.items():
            found, faults = [*results], Counter[str]()
            for each in found:
                faults.update(each.faults)
            same = sum(each.is_same for each in found)
            print(f"{system}: {same} of {len(found)} seeds were the same {options.times} times")
            print(
                f"  verdicts: {describe(Counter(each.verdict for each in found))}\n  proved: {describe(faults)}",
                flush=True,
            )
            is_good &= same == len(found)
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
