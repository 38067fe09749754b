"""Runs a campaign of many very short jobs, and shows the memory of its processes.

    python tests/benchmarks/bench_campaign.py [JOBS] [WORKERS] [BUDGET]

The jobs are as short as possible, so that the costs of the campaign itself become visible. Each worker has a second
process, in which it repeats some of the jobs. The output contains the resident memory of the controller, of the largest
worker, and of the largest second process. BUDGET is a time such as 50m, after which no job begins. All files are written
to a temporary folder, which is removed at the end.
"""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from sunder.harness.campaign.campaign import DATABASE

CAMPAIGN = """
name: many
workloads: [cart, set]
nemeses: [partition]
defaults: {time: 0.1s, nemesis_interval: 20ms, nodes: 3, keys: 1, rate: 50, concurrency: 2, options: {anti_entropy: false}}
seeds: %d
"""
COUNT_JOBS = "SELECT count(*) FROM result WHERE cause IS NOT 'unfinished'"
ROWS = 20
PAGE_BYTES = os.sysconf("SC_PAGESIZE")
TICKS = os.sysconf("SC_CLK_TCK")


class Process(msgspec.Struct, frozen=True):
    """The memory and CPU time of a process. `depth` is 0 for the controller, 1 for a worker, and 2 for a worker's child
    process."""

    pid: int
    depth: int
    resident_mb: float
    cpu_seconds: float


def tree(pid: int, depth: int = 0) -> Iterator[Process]:
    """Yields a process and all its descendants that still run."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        tasks = Path(f"/proc/{pid}/task").glob("*/children")
        children = [child for task in tasks for child in task.read_text().split()]
    except (FileNotFoundError, ProcessLookupError):
        return
    cpu = (int(fields[11]) + int(fields[12])) / TICKS
    yield Process(pid, depth, int(fields[21]) * PAGE_BYTES / 1e6, cpu)
    for child in children:
        yield from tree(int(child), depth + 1)


def measure(jobs: int, workers: int, budget: str, runs: Path) -> None:
    (runs / "many.yaml").write_text(CAMPAIGN % (jobs // 2))
    began = time.monotonic()
    campaign = subprocess.Popen(
        [
            *(sys.executable, "-m", "sunder", "campaign", "many.yaml"),
            *("--workers", str(workers), "--budget", budget),
        ],
        cwd=runs,
        stdout=subprocess.DEVNULL,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
    )
    folder = runs / "runs" / "many"
    cpu: dict[int, float] = {}
    told, done, peak = -1, 0, 0.0
    print(
        f"{'jobs':>9} {'controller MB':>14} {'worker MB':>10} {'child MB':>8} {'jobs/s':>8} {'CPU ms/job':>12}"
    )
    while campaign.poll() is None:
        time.sleep(0.5)
        seen = list(tree(campaign.pid))
        cpu.update({p.pid: p.cpu_seconds for p in seen})
        peak = max([peak, *(p.resident_mb for p in seen if p.depth == 0)])
        if not (folder / DATABASE).exists():
            continue
        with closing(sqlite3.connect(folder / DATABASE)) as outcomes:
            ((done,),) = outcomes.execute(COUNT_JOBS)
        if done * ROWS // jobs <= told:
            continue
        told = done * ROWS // jobs
        large = [max((p.resident_mb for p in seen if p.depth == depth), default=0.0) for depth in range(3)]
        rate, each = done / (time.monotonic() - began), 1_000 * sum(cpu.values()) / max(done, 1)
        print(
            f"{done:9,} {large[0]:14.1f} {large[1]:10.1f} {large[2]:8.1f} {rate:8.1f} {each:12.1f}",
            flush=True,
        )
    seconds = time.monotonic() - began
    with closing(sqlite3.connect(folder / DATABASE)) as outcomes:
        ((done,),) = outcomes.execute(COUNT_JOBS)
    files = {path.name: path.stat().st_size / 1e6 for path in folder.iterdir() if path.is_file()}
    folders = sum(1 for path in folder.iterdir() if path.is_dir())
    print(
        f"{done:,} jobs in {seconds:.0f} s (exit code {campaign.returncode}): {done / seconds:.1f} a second on {workers} workers"
    )
    print(
        f"CPU {1_000 * sum(cpu.values()) / done:.1f} ms per job; the controller used at most {peak:.1f} MB, including the summary"
    )
    print(
        f"{folders} folders of runs; "
        + ", ".join(f"{name} {size:.1f} MB" for name, size in sorted(files.items()))
    )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="bench-campaign-") as made:
        measure(
            int(sys.argv[1]) if len(sys.argv) > 1 else 5_000,
            int(sys.argv[2]) if len(sys.argv) > 2 else 2,
            sys.argv[3] if len(sys.argv) > 3 else "24h",
            Path(made),
        )
