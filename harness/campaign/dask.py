"""Runs a campaign's jobs on the workers of a Dask cluster, and repeats their failures there. If a worker is lost, its
jobs run again on other workers.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import batch, begun_jobs, pool
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import causes
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.scheduler import POLL_SECONDS, RunJobs, Scheduler, Slot
from sunder.harness.campaign.worker import Request
from sunder.harness.common.errors import UsageError
from sunder.harness.common.processes import count_cores
from sunder.harness.judging.result import Result
from sunder.harness.reproduce import attempts
from sunder.harness.results import environment
from sunder.harness.results.environment import Build

BATCH_SECONDS = 1.0
"""The duration of a batch. Shorter batches cost too much to send, and longer ones delay the results."""

BATCHES_A_SECOND_MAX = 100
"""The maximum number of batches per second for the whole cluster. A scheduler can handle three times as many
(tests/benchmarks/bench_cluster.py)."""

JOBS_MAX = 500
WEIGHT = 0.1
"""The weight of the latest job in the moving average of job durations."""

LOSSES_MAX = 3
"""The number of lost workers after which a job does not run again, because the job itself is probably the cause."""

CONNECT_SECONDS = 10.0
NO_WORKER_SECONDS = 300.0
"""How long the campaign waits for a usable worker before it stops. Machines need some minutes to boot."""


class ClusterLost(Exception):
    """No worker is left to run jobs. The message says what to do."""


class Machines(NamedTuple):
    """Where a campaign runs its jobs and repeats its failures."""

    run_jobs: RunJobs
    replay: attempts.Repeat
    threads: Callable[[], int]


@contextmanager
def connect_machines(address: str | None, tell: Callable[[str], None]) -> Generator[Machines]:
    """Yields the machines of the Dask cluster at `address`. If there is no address, yields this machine.

    `tell` receives messages for the user. Raises UsageError if the cluster cannot be used.
    """
    if address is None:
        yield Machines(pool.run_jobs, attempts.repeat, count_cores)
        return
    if not re.fullmatch(r"\w+://\S+:\d+", address):
        raise UsageError(
            f"--cluster {address!r} is not the address of a Dask scheduler: write one such as tcp://host:8786"
        )
    try:
        from distributed import Client
    except ImportError:
        raise UsageError("--cluster needs Dask: pip install -e '.[cluster]'") from None
    for name in ("distributed", "distributed.client", "distributed.core"):
        logging.getLogger(name).setLevel(logging.CRITICAL)  # do not log errors that are also raised
    try:
        client = Client(address, timeout=CONNECT_SECONDS, set_as_default=False)
    except OSError as problem:
        raise UsageError(
            f"no Dask scheduler answers at {address} ({_first_line(problem)}): start one with `dask scheduler`"
        ) from None

    def run_jobs(queue: Queue, workers: int | None, **options: Any) -> Generator[FinishedJob]:
        """Runs jobs on all threads of the cluster. Ignores `workers`."""
        yield from Cluster(queue=queue, client=client, address=address, tell=tell, **options).results()

    with client:
        replays = Replays(client)
        yield Machines(run_jobs, replays.replay, lambda: sum(replays.workers().values()) or 1)


def _first_line(problem: BaseException) -> str:
    return (str(problem) or type(problem).__name__).splitlines()[0]


def _threads(client: Any) -> dict[str, int]:
    """Returns the number of threads of each worker. Raises OSError or CancelledError if the scheduler does not answer."""
    # The client closes itself if the scheduler does not answer for a while.
    if client.status in ("closing", "closed"):
        raise ConnectionError(client.status)
    return client.nthreads()


class Replays:
    """Repeats runs on the workers of a Dask cluster."""

    def __init__(self, client: Any) -> None:
        self.client = client
        self.builds: dict[str, Build] = {}

    def workers(self) -> dict[str, int]:
        """Returns the number of threads of each worker that has the same build as this machine."""
        try:
            there = _threads(self.client)
            if new := [address for address in there if address not in self.builds]:
                self.builds |= self.client.run(environment.build, workers=new, on_error="ignore")
        except (OSError, CancelledError):
            return {}
        return {a: threads for a, threads in there.items() if self.builds.get(a) == environment.build()}

    def replay(
        self,
        run: Path,
        build: attempts.Build,
        numbers: Sequence[int],
        go_on: Callable[[], bool],
        processes: int,
    ) -> Generator[attempts.Attempt]:
        """Does the same as `attempts.repeat`, but on a worker of the cluster. If no worker can do it, repeats the run
        on this machine."""
        if workers := self.workers():
            packed = batch.pack_folders({batch.RUN: str(run), **build.variables})
            with suppress(Exception, CancelledError):
                future = self.client.submit(
                    batch.replay, packed, build.own, numbers, workers=[*workers], pure=False
                )
                # Stop waiting if all these workers are lost, because Dask never gives the replay to workers that joined
                # later.
                while go_on() and workers.keys() & self.workers().keys():
                    with suppress(TimeoutError):
                        yield from future.result(timeout=POLL_SECONDS)
                        return
                future.cancel()
        yield from attempts.repeat(run, build, numbers, go_on, processes)


@dataclass(eq=False, kw_only=True)
class Cluster(Scheduler):
    """Runs jobs on the threads of a Dask cluster."""

    client: Any
    address: str
    tell: Callable[[str], None]

    def __post_init__(self) -> None:
        self.workers: set[str] = set()
        """Addresses of the workers that may get jobs."""
        self.refused: dict[str, str] = {}
        """The workers that get no jobs, each with the reason."""
        self.job_seconds: dict[tuple[str, str | None], float] = {}
        """The average duration of a job. Each world and planted bug has its own average."""
        self.streaks = causes.Streaks()
        self.seen = time.monotonic()
        """The last time at which the cluster had a usable worker."""
        self.waited = False
        self.name = uuid4().hex
        self.code = batch.pack_folders(self.build.variables) if self.build else b""
        self.remedy = f"start some with `dask worker {self.address}`"

    def results(self) -> Iterator[FinishedJob]:
        try:
            yield from super().results()
        except (KeyboardInterrupt, GeneratorExit):
            if self.runs and self.build is None:  # the jobs of other builds are no findings
                with suppress(OSError, CancelledError, ClusterLost):
                    self._fetch_failures(Path(self.runs))
            raise

    def _fetch_failures(self, campaign: Path) -> None:
        """Stops the running jobs, and leaves their failures where the campaign finds the jobs that have begun."""
        end = time.monotonic() + batch.SENDING_SECONDS
        self.go_on, self.is_late = lambda: False, lambda: time.monotonic() >= end
        self.client.run(batch.stop, self.name, on_error="ignore")
        for done in super().results():
            if done.verdict is Valid.INVALID and done.result.folder:
                begun_jobs.remember(campaign, done.job, done.result.folder)

    def poll(self) -> Iterator[FinishedJob]:
        """Updates the list of workers. Jobs of lost workers run again elsewhere.

        Raises ClusterLost if there was no usable worker for too long.
        """
        try:
            there = _threads(self.client)
        except (OSError, CancelledError):
            raise self.build_lost_error() from None
        for future in [future for future, slot in self.busy.items() if slot.worker not in there]:
            yield from self.lose(self.busy.pop(future))
        self.refused = {address: why for address, why in self.refused.items() if address in there}
        new = there.keys() - self.workers - self.refused.keys()
        self.workers = (self.workers & there.keys()) | new
        self.free = [slot for slot in self.free if slot.worker in self.workers]
        self.free += [Slot(address) for address in new for _ in range(there[address])]
        if self.workers:
            self.seen = time.monotonic()
        elif time.monotonic() - self.seen > NO_WORKER_SECONDS:
            raise ClusterLost(
                f"{self.address} has had no usable worker for {NO_WORKER_SECONDS:.0f} s: {self.remedy}"
            )
        elif not there and not self.waited:
            self.waited = True
            self.tell(f"{self.address} has no worker yet: {self.remedy}")

    def build_lost_error(self) -> ClusterLost:
        return ClusterLost(f"the Dask scheduler {self.address} does not answer: restart it and its workers")

    def batch_from(self, job: Job, attempt: int) -> Sequence[tuple[Job, int]]:
        s = job.settings
        # A retried job gets its own batch, because it may crash the worker again.
        if attempt > 1 or (kind := (s.world, s.planted_bug)) not in self.job_seconds:
            return ((job, attempt),)
        count = min(JOBS_MAX, int(self.seconds / self.job_seconds[kind]))
        return ((job, 1), *((more, 1) for more in self.queue.more(job, count - 1)))

    @property
    def seconds(self) -> float:
        """The duration of the next batch."""
        return max(BATCH_SECONDS, len(self.busy) / BATCHES_A_SECOND_MAX)

    def submit(self, slot: Slot, requests: Sequence[Request]) -> Future[bytes | str]:
        packed = batch.pack(requests)
        content = environment.build(), self.execute, packed, 2 * self.seconds, self.code, self.name
        future = self.client.submit(batch.run, *content, workers=[slot.worker], pure=False)

        async def reply() -> bytes | str:
            return await self.client.gather(future, asynchronous=True)

        # Do not wait for the reply in a thread: a lost worker never replies, so the thread would never end.
        return asyncio.run_coroutine_threadsafe(reply(), self.client.loop.asyncio_loop)

    def receive(self, slot: Slot, future: Future[bytes | str]) -> Iterator[FinishedJob]:
        """Yields the results of a finished batch. Raises ClusterLost if the cluster cannot be used."""
        try:
            reply = future.result()
        except (Exception, CancelledError) as problem:
            yield from self.give_up_batch(slot, problem)
            return
        answers: list[FinishedJob] = []
        if isinstance(reply, str):
            # Give this worker no more jobs, because another version of sunder could give other results.
            self.refuse(slot.worker, f"runs {reply}, but this campaign runs {environment.build()}")
        else:
            answers = batch.unpack(reply)
        for place, answer in enumerate(answers):
            before = self.job_seconds.get(kind := (slot.world, slot.planted_bug), answer.result.seconds)
            self.job_seconds[kind] = max(1e-3, before + (answer.result.seconds - before) * WEIGHT)
            if self.streaks.stops(slot.worker, cause := causes.cause(answer.result)):
                self.refuse(slot.worker, f"failed {causes.STREAK} jobs in a row (cause: {cause})")
            answers[place] = batch.unpack_folder(answer, slot.jobs[place][0], self.runs or "runs")
        yield from self.accept(slot, answers)
        self.free = [slot for slot in self.free if slot.worker in self.workers]

    def give_up_batch(self, slot: Slot, problem: BaseException) -> Iterator[FinishedJob]:
        """Gives no more jobs to the worker of a failed batch, and queues the batch's jobs again. Raises ClusterLost if
        the cluster cannot be used.
        """
        if self.client.status != "running":
            raise self.build_lost_error()
        if "deserialization of the task graph" in str(problem):
            raise ClusterLost(
                f"the Dask scheduler {self.address} cannot import sunder: install the same version there, then restart it"
            )
        self.refuse(slot.worker, f"fails ({type(problem).__name__}: {_first_line(problem)})")
        yield from self.lose(slot)

    def refuse(self, address: str, why: str) -> None:
        """Gives a worker no further jobs until it is restarted."""
        if address in self.refused:
            return
        self.refused[address] = f"the Dask worker {address} {why}: fix that, then restart the worker"
        self.workers.discard(address)
        self.free = [slot for slot in self.free if slot.worker != address]
        self.tell(self.refused[address])

    def lose(self, slot: Slot) -> Iterator[FinishedJob]:
        """Puts the jobs of a lost worker back into the queue."""
        for job, attempt in slot.jobs:
            if attempt < max(self.attempts_max, LOSSES_MAX):
                self.queue.retry(job, attempt + 1)
            else:
                message = f"The job ran {attempt} times, and the last time its Dask worker was lost."
                yield FinishedJob(job, Result(verdict=Valid.HARNESS_ERROR, message=message), attempt)
