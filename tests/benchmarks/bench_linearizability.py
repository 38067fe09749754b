"""Measures the speed of the linearizability checker.

    python tests/benchmarks/bench_linearizability.py [1000000] [FILE...]

Judges a long history of one register, and the given histories of other tools, such as Porcupine's logs of etcd. Each
history is judged several times. The output contains the minimum and the median of the CPU times on one core.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from statistics import median
from time import process_time
from typing import Any

sys.path[:0] = [str(Path(__file__).parents[1]), str(Path(__file__).parents[2])]

from large import journal  # noqa: E402 # found by the path above

from sunder.checkers.registers.linearizability import Linearizability  # noqa: E402 # found by the path above
from sunder.checkers.verdict import Valid  # noqa: E402 # found by the path above
from sunder.history import compiled  # noqa: E402 # found by the path above
from sunder.history import journal as files  # noqa: E402 # found by the path above
from sunder.history.formats import catalog  # noqa: E402 # found by the path above


def measure(what: str, count: int, work: Callable[[], Any]) -> None:
    found: list[float] = []
    for _ in range(count):
        begun = process_time()
        work()
        found.append((process_time() - begun) * 1e3)
    print(f"{what:<64} {min(found):10.2f} ms  (median {median(found):.2f})", flush=True)


def others(paths: list[str]) -> None:
    histories = [catalog.load_history(Path(path)).history for path in paths]
    for history in histories:
        _ = history.client
    wrong = sum(Linearizability().check(history).valid is Valid.INVALID for history in histories)
    what = f"{len(histories)} histories from files, of which {wrong} are not linearizable"
    measure(what, 3, lambda: [Linearizability().check(history) for history in histories])


def long_ones(operations: int) -> None:
    compiled.worthwhile = lambda events: True
    for count, more in (
        (100_000, {}),
        (operations, {}),
        (operations, {"stale": 1}),
        (10_000, {"crashed": 64, "stale": 1}),
    ):
        history = files.read_journal(journal(count, keys=1, clients=10, registers=True, **more))
        _ = history.columns
        verdict = Linearizability().check(history)
        details = "".join(f", {number} {what}" for what, number in more.items())
        what = f"{count} operations of one key{details}: {verdict.valid}"
        measure(what, 7, lambda history=history: Linearizability().check(history))


if __name__ == "__main__":
    counts = [int(word) for word in sys.argv[1:] if word.isdecimal()]
    if paths := [word for word in sys.argv[1:] if not word.isdecimal()]:
        others(paths)
    long_ones(counts[0] if counts else 1_000_000)
