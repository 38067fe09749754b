"""Measures how much CPU time a campaign needs for each job, in addition to the run itself.

    python tests/benchmarks/bench_cluster.py [JOBS] [ROUNDS]

Compares local worker processes with Dask. Also measures the costs from which the overhead of a campaign with 1,000
workers can be estimated. CPU seconds hardly change on a busy machine, but jobs per second do.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import msgspec

ROOT = Path(__file__).parents[2]
sys.path[1:1] = [str(ROOT), str(ROOT / "tests")]

from dask_machines import Machines, machines  # noqa: E402

from sunder.harness.campaign import batch, config  # noqa: E402
from sunder.harness.campaign import dask as cluster  # noqa: E402
from sunder.harness.campaign import scheduler as schedulers  # noqa: E402
from sunder.harness.campaign.campaign import RunningCampaign  # noqa: E402
from sunder.harness.campaign.jobs import FinishedJob, Job  # noqa: E402
from sunder.harness.campaign.outcomes.database import Outcomes  # noqa: E402
from sunder.harness.campaign.pool import Pool, run_jobs  # noqa: E402
from sunder.harness.campaign.queue import Queue  # noqa: E402
from sunder.harness.campaign.scheduler import RunJobs  # noqa: E402
from sunder.harness.campaign.worker import Request  # noqa: E402
from sunder.harness.config.configuration import resolve  # noqa: E402

FAKE = "fake_runner:run"
IDLE_SECONDS = 5.0
LONG = 200
SHORT = {"preset": "quiet", "time": "0.2s", "recovery_time": "1s"}


class Cost(msgspec.Struct, frozen=True):
    """The costs of one job in milliseconds. `wall` is wall-clock time. The others are CPU time: in the process that
    runs the job, in the campaign's process, in Dask's scheduler, and in Dask's workers.
    """

    wall: float
    job: float
    campaign: float
    scheduler: float = 0.0
    workers: float = 0.0

    @property
    def beside(self) -> float:
        return self.campaign + self.scheduler + self.workers


class Way(msgspec.Struct, frozen=True):
    """One way to run jobs. `dask` lists the processes of Dask, if it is used."""

    name: str
    run: Callable[[list[Job]], Iterable[FinishedJob]]
    dask: list[subprocess.Popen[bytes]] = []
    run_jobs: RunJobs = run_jobs

    def cost(self, first: int, count: int) -> Cost:
        list(self.run(jobs(first + count, 4)))  # restarts processes that have ended while idle
        running = [os.getpid(), *(process.pid for process in self.dask)]
        hosts = [child for process in running for child in children(process) if child not in running]
        before, began = [[cpu(p) for p in group] for group in (hosts, running)], time.perf_counter()
        assert sum(1 for _ in self.run(jobs(first, count))) == count
        wall = time.perf_counter() - began
        taken = [
            [1_000 * (cpu(p) - was) / count for p, was in zip(group, old, strict=True)]
            for group, old in zip((hosts, running), before, strict=True)
        ]
        (campaign, *dask) = taken[1]
        return Cost(1_000 * wall / count, sum(taken[0]), campaign, sum(dask[:1]), sum(dask[1:]))


def jobs(first: int, count: int) -> list[Job]:
    return [Job(resolve({**SHORT, "seed": first + n})) for n in range(count)]


def cpu(process: int) -> float:
    """Returns the CPU seconds of another process, from its CPU clock (clock_getcpuclockid(3))."""
    return time.clock_gettime(~process << 3 | 2)


def children(process: int) -> list[int]:
    """Returns the worker processes that this process has started."""
    found = [
        int(c)
        for task in Path(f"/proc/{process}/task").iterdir()
        for c in (task / "children").read_text().split()
    ]
    return [c for c in found if b"sunder.harness.campaign.worker" in Path(f"/proc/{c}/cmdline").read_bytes()]


def ways(stack: ExitStack, folder: Path) -> Iterator[Way]:
    """Yields each way to run jobs, after starting its processes."""
    how: dict[str, Any] = {"execute": schedulers.EXECUTE, "attempts_max": 1}
    for count in (1, 2):
        dask: Machines = stack.enter_context(
            machines(folder / str(count), PYTHONPATH=str(ROOT / "tests/harness"))
        )
        for _ in range(count):
            dask.worker()
        by_dask = stack.enter_context(cluster.connect_machines(dask.address, print)).run_jobs
        yield Way(
            f"{count} by Dask",
            lambda these, by_dask=by_dask: by_dask(Queue(these), None, **how),
            dask.processes,
            by_dask,
        )
    for count in (1, 2):
        pool = stack.enter_context(closing(Pool(queue=Queue(), size=count, **how)))

        def local(these: list[Job], pool: Pool = pool) -> Iterator[FinishedJob]:
            pool.queue = Queue(these)
            return pool.results()

        yield Way(f"{count} local", local)


def main(count: int, rounds: int) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        every = list(ways(stack, Path(folder)))
        seen: dict[str, list[Cost]] = {way.name: [] for way in every}
        for number in range(rounds):
            for way in every:
                seen[way.name].append(way.cost(1_000 * (number + 1), count))
        print(f"{rounds} rounds of {count} jobs for each way, alternating: median (minimum to maximum)")
        for name, found in seen.items():
            print(
                f"{name:10} {spread([1_000 / c.wall for c in found])} jobs/s; "
                f"ms of CPU per job: {spread([c.job for c in found])} for the run itself,"
                f" {spread([c.beside for c in found], 2)} for everything else (campaign {spread([c.campaign for c in found], 2)},"
                f" scheduler {spread([c.scheduler for c in found], 2)}, Dask workers {spread([c.workers for c in found], 2)})"
            )
        for number in (1, 2):
            ours, theirs = seen[f"{number} local"], seen[f"{number} by Dask"]
            for what in ("wall", "job"):
                ratios = [getattr(a, what) / getattr(b, what) for a, b in zip(ours, theirs, strict=True)]
                print(f"{number} local workers compared with {number} by Dask, {what}: {spread(ratios, 2)}")
        estimate(every[1], Path(folder))


def estimate(way: Way, folder: Path) -> None:
    """Measures the costs of batches and of single jobs, with jobs that do nothing."""
    dask = [os.getpid(), *(process.pid for process in way.dask)]
    before = [cpu(p) for p in dask]
    time.sleep(IDLE_SECONDS)
    idle = [(cpu(p) - was) / IDLE_SECONDS for p, was in zip(dask, before, strict=True)]
    print(f"idle, ms of CPU per second: scheduler {1_000 * idle[1]:.0f}, a Dask worker {1_000 * idle[2]:.0f}")

    schedulers.EXECUTE = FAKE
    usual = cluster.JOBS_MAX, cluster.BATCH_SECONDS
    cluster.BATCH_SECONDS = 1_000.0  # a batch ends only when it has its maximum number of jobs
    costs: dict[int, list[float]] = {}
    for size, seeds in ((1, 204), (LONG, 1_200)):
        cluster.JOBS_MAX = size
        # Use only seeds for which the fake runner returns `valid`, such as 101 to 106 and 201 to 206.
        plan = config.plan(
            {"seeds": [f"{100 * n + 1}..{100 * n + 6}" for n in range(seeds // 6)], "again": 0},
            name=f"of-{size}",
            source="bench",
            runs=str(folder),
        )
        with closing(RunningCampaign(plan, resume=False, run_jobs=way.run_jobs)) as running:
            before, began = [cpu(p) for p in dask], time.perf_counter()
            assert sum(1 for _ in running.results()) == seeds
            wall = time.perf_counter() - began
        costs[size] = [
            1_000 * (cpu(p) - was - rest * wall) / seeds
            for p, was, rest in zip(dask, before, idle, strict=True)
        ]
    cluster.JOBS_MAX, cluster.BATCH_SECONDS = usual
    campaign, scheduler, *workers = costs[1]
    print(
        f"a batch of one job, ms of CPU: {campaign:.2f} campaign, {scheduler:.2f} scheduler, {sum(workers):.2f} worker"
    )
    campaign, scheduler, *workers = costs[LONG]
    print(
        f"a job in batches of {LONG}, ms of CPU: {campaign:.2f} campaign, {scheduler:.2f} scheduler, {sum(workers):.2f} worker"
    )

    results = list(way.run(jobs(900_000, 50)))
    rows = [msgspec.structs.replace(r, job=c) for r, c in zip(results * 40, jobs(0, 2_000), strict=True)]
    with closing(Outcomes(folder / "rows.sqlite")) as outcomes:
        begun = outcomes.begin("2026-01-01", None, len(rows))
        began = time.process_time()
        for row in rows:
            outcomes.record(begun, row)
        print(f"of which writing a row to SQLite: {1_000 * (time.process_time() - began) / len(rows):.2f} ms")
    sent = [Request(settings=r.job.settings) for r in results]
    there, back = (
        len(batch.pack(sent)) / len(results),
        len(batch.pack(results)) / len(results),
    )
    print(f"bytes per job in a batch of {len(results)}: {there:.0f} sent to the worker, {back:.0f} sent back")


def spread(values: list[float], digits: int = 1) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


if __name__ == "__main__":
    main(*(int(word) for word in (*sys.argv[1:], *("300", "5")[len(sys.argv) - 1 :])))
