"""Shows that the simulator and the checkers of the built-in store cost in proportion to the length of a run.

    python tests/benchmarks/bench_growth.py run
    python tests/benchmarks/bench_growth.py check [HISTORY]

`run` compares 60 and 240 simulated seconds of the default run. `check` judges a history of about a million events. Unless
you name one, the old revision records it first, which takes a quarter of an hour. Both compare the CPU time of whole
commands with the commit BEFORE.
"""

import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from compare import ROOT, Revision, checked_out

BEFORE = "f2f5e35d"
SEEDS = (1, 2, 3)
RECORD = "run --workload register --rate 1000 --time 680s --seed 1"


def compare_runs(before: Revision, now: Revision, folder: str) -> None:
    growth: list[float] = []
    shares: list[float] = []
    for seed in SEEDS:
        old, short, long = (
            revision.cpu_ms(f"run --time {seconds}s --seed {seed}", folder) / 1e3
            for revision, seconds in ((before, 60), (now, 60), (now, 240))
        )
        print(
            f"seed {seed}: 60 s cost {old:.1f} s on {BEFORE} and {short:.1f} s now; 240 s cost {long:.1f} s"
        )
        growth.append(long / short)
        shares.append(short / old)
    print(f"240 s cost {median(growth):.2f} times as much as 60 s (goal: at most 4.4)")
    print(f"60 s cost {median(shares):.0%} of their cost on {BEFORE} (goal: at most 70%)")


def compare_checks(before: Revision, now: Revision, folder: str, history: Path | None) -> None:
    if history is None:
        before.cpu_ms(RECORD, folder)
        history = Path(folder, "runs", "latest", "history.jsonl")
    Path(folder, "history.jsonl").symlink_to(history.resolve())
    with history.open("rb") as lines:
        events = sum(1 for _ in lines) - 1
    first, old, second = (
        each.cpu_ms("check --time 1h history.jsonl", folder) / 1e3 for each in (now, before, now)
    )
    print(
        f"{events:,} events cost {old:.1f} s on {BEFORE}; now {first:.1f} s before that, and {second:.1f} s after"
    )
    print(f"`sunder check` is {2 * old / (first + second):.1f} times as fast (goal: at least 5)")


def main() -> None:
    what, *history = sys.argv[1:] or ["run"]
    with TemporaryDirectory() as code, TemporaryDirectory() as folder:
        before, now = checked_out(BEFORE, code), Revision(ROOT)
        for revision in before, now:
            revision.cpu_ms("run --time 5s --nemesis none --seed 1", folder)  # compiles the code
        if what == "run":
            compare_runs(before, now, folder)
        else:
            compare_checks(before, now, folder, Path(history[0]) if history else None)


if __name__ == "__main__":
    main()
