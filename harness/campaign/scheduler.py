"""Assigns the jobs of a campaign to slots, and collects their results.

The subclasses `Pool` and `Cluster` run the jobs.
"""

from __future__ import annotations

import contextlib
import time
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from math import inf
from queue import Empty, SimpleQueue
from typing import Any

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.small_runs import Backlog
from sunder.harness.campaign.worker import Request, Shrinking
from sunder.harness.config.registry import WORLDS, find_world
from sunder.harness.judging.failure_names import name_symptom
from sunder.harness.judging.result import Result
from sunder.harness.reproduce.attempts import Build
from sunder.harness.reproduce.determinism import EXECUTE, SAME

POLL_SECONDS = 1.0
"""The time between two updates of the progress."""

RunJobs = Callable[..., Generator[FinishedJob]]
"""A function such as `sunder.harness.campaign.pool.run_jobs`, which runs a campaign's jobs and yields their results."""


@dataclass(eq=False)
class Slot:
    """Runs one batch of jobs at a time, in a process on this machine or in a thread of a Dask worker."""

    worker: str
    planted_bug: str | None = ""
    """The planted bug of the slot's current or previous jobs. None if they have no planted bug, and "" before the
    first job."""
    jobs: Sequence[tuple[Job, int]] = ()
    """The running jobs, each with the number of the attempt."""
    shrinks: bool = False
    """Whether the slot shrinks the failure of its job, which has already run."""
    began: float = 0.0
    """When its jobs began, on the monotonic clock."""

    @property
    def world(self) -> str:
        return self.jobs[0][0].settings.world


@dataclass(eq=False, kw_only=True)
class Scheduler(ABC):
    """Runs all jobs of a queue."""

    queue: Queue
    runs: str | None = None
    """The directory for the run folders of failures."""
    execute: str = field(default_factory=lambda: EXECUTE)
    """The name of the function that runs a job."""
    build: Build | None = None
    """The version of the code to test, if it is not the campaign's own. Its plugins have absolute paths."""
    attempts_max: int = 2
    """How many times to run a job that ends in a harness error or loses its worker."""
    go_on: Callable[[], bool] = lambda: True
    """A function that returns whether to start further jobs."""
    is_late: Callable[[], bool] = lambda: False
    """A function that returns whether to stop without waiting for the running jobs."""
    watch: Callable[[Sequence[Job], Sequence[Job]], None] = lambda running, shrinking: None
    """A function that is called every second. It gets the first job of each running batch, and the jobs whose failures are
    being shrunk, the oldest first."""
    again: float | None = None
    """The share of passing jobs that run twice. If this is None, not even failing ones do."""
    branches: int = 0
    """How many times to continue a valid run from its first rare moment, each time with another seed (see
    `reseeding.RareMoments`)."""

    backlog: Backlog = field(default_factory=Backlog)
    """Failures that are stored, but not shrunk yet."""
    shrinking: Shrinking = field(default_factory=Shrinking)
    seconds_left: Callable[[], float] = lambda: inf
    """A function that returns the time until `is_late`."""
    list_reached: Callable[[str], frozenset[str] | None] = lambda system: None
    """A function that returns the functions of a system that jobs have reached, or None if they shall record none."""

    runs_max: Mapping[str, int] = field(
        default_factory=lambda: {name: WORLDS[name].runs_max() for name in WORLDS}
    )
    """How many jobs may run at once in each world. It is fixed before the first job takes memory."""

    symptoms: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The symptoms that the jobs of each configuration have shown."""
    free: list[Slot] = field(default_factory=list[Slot])
    busy: dict[Future[Any], Slot] = field(default_factory=dict[Future[Any], Slot])
    finished: SimpleQueue[Future[Any]] = field(default_factory=SimpleQueue[Future[Any]])

    @abstractmethod
    def submit(self, slot: Slot, requests: Sequence[Request]) -> Future[Any]:
        """Starts a batch and returns its future. When the batch ends, `results` passes this future to `receive`."""

    def poll(self) -> Iterator[FinishedJob]:
        """Adds new workers, and removes lost ones. Called every second."""
        yield from ()

    def batch_from(self, job: Job, attempt: int) -> Sequence[tuple[Job, int]]:
        """Returns a batch of jobs that starts with this one."""
        return ((job, attempt),)

    def results(self) -> Iterator[FinishedJob]:
        """Yields the result of each job as soon as it is known."""
        polled = float("-inf")
        while True:
            due = time.monotonic() - polled >= POLL_SECONDS
            if due:
                polled = time.monotonic()
                yield from self.poll()
            self.assign()
            if self.is_late() or not (self.busy or self.queue):
                return
            if due:
                running, shrinking = (
                    [slot.jobs[0][0] for slot in self.busy.values() if slot.shrinks is shrinks]
                    for shrinks in (False, True)
                )
                self.watch(running, shrinking)
            with contextlib.suppress(Empty):
                future = self.finished.get(timeout=POLL_SECONDS)
                if slot := self.busy.pop(future, None):  # ignore late replies from lost workers
                    yield from self.receive(slot, future)

    def assign(self) -> None:
        """Gives every free slot a batch."""
        if not self.go_on():
            self.queue.drop()
        while self.free:
            eager = len(self.free) + len(self.busy) > 1
            hosted = {slot.planted_bug for slot in self.free}
            choice = self.queue.take(hosted, worlds=self.startable(), eager=eager)
            if choice is None:
                return
            planted_bug = choice[0].settings.planted_bug
            # Prefer a process with the same planted bug, then a slot that has no process yet.
            slot = min(self.free, key=lambda slot: (slot.planted_bug != planted_bug, slot.planted_bug != ""))
            self.free.remove(slot)
            slot.planted_bug, slot.jobs = planted_bug, self.batch_from(*choice)
            self.begin(slot, self.submit(slot, [self.build_request(job) for job, _ in slot.jobs]))

    def build_request(self, job: Job) -> Request:
        twice = None if self.again is None else job.is_sampled(self.again)
        records = find_world(job.settings.world).records_functions
        return Request(
            settings=job.settings,
            runs=self.runs,
            twice=twice,
            branches=self.branches,
            shrinking=self.shrinking,
            seen=frozenset(self.symptoms[job.digest]),
            seconds_left=self.seconds_left(),
            reached=self.list_reached(job.settings.system) if records else None,
        )

    def startable(self) -> set[str]:
        """Returns the worlds in which another job may start now."""
        running = Counter(slot.world for slot in self.busy.values())
        # Jobs in the user's running containers share their nodes.
        taken = {slot.world for slot in self.busy.values() if slot.jobs[0][0].settings.containers}
        return {name for name, most in self.runs_max.items() if running[name] < most} - taken

    def begin(self, slot: Slot, future: Future[Any], *, shrinks: bool = False) -> None:
        """Marks the slot as busy. When its future is done, `results` passes the future to `receive`."""
        slot.shrinks, slot.began = shrinks, time.monotonic()
        self.busy[future] = slot
        future.add_done_callback(self.finished.put)

    def receive(self, slot: Slot, future: Future[Any]) -> Iterator[FinishedJob]:
        """Yields the results of a finished batch."""
        yield from self.accept(slot, future.result())

    def accept(self, slot: Slot, answers: Sequence[FinishedJob]) -> Iterator[FinishedJob]:
        """Makes the slot free again, and yields its results. Jobs without an answer and jobs to retry go back into
        the queue.
        """
        self.free.append(slot)
        for (job, attempt), answer in zip(slot.jobs, answers, strict=False):
            self.queue.charge(job, (time.monotonic() - slot.began) / len(answers))
            if should_retry(answer.result) and attempt < self.attempts_max:
                self.queue.retry(job, attempt + 1)
            else:
                if answer.verdict is Valid.INVALID:
                    self.symptoms[job.digest].update(map(name_symptom, answer.result.fingerprints))
                yield msgspec.structs.replace(answer, job=job, attempts=attempt)
        for job, attempt in reversed(slot.jobs[len(answers) :]):
            self.queue.retry(job, attempt)


def should_retry(result: Result) -> bool:
    """Returns whether to run the job again after a harness error.

    Returns False if two runs with the same seed differed, because a retry could hide this.
    """
    return result.verdict is Valid.HARNESS_ERROR and result.again in (None, SAME)
