"""Runs jobs on worker processes of this machine. If a worker crashes, only its current job is affected."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from threading import Event, Thread
from typing import Any

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import begun_jobs
from sunder.harness.campaign.jobs import FinishedJob, Job, fail_job
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.scheduler import POLL_SECONDS, Scheduler, Slot
from sunder.harness.campaign.small_runs import (
    OPERATIONS_SHARE,
    SECOND_TURN,
    Backlog,
    Order,
    Task,
    limit_seconds,
)
from sunder.harness.campaign.worker import Request, Shrinking
from sunder.harness.common import screen
from sunder.harness.common.child import Child
from sunder.harness.common.cpu_clock import CpuClock, CpuShare
from sunder.harness.common.processes import count_cores
from sunder.harness.config import plugins
from sunder.harness.config.registry import find_world
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS
from sunder.harness.reproduce.attempts import Build

SLOWDOWN_MAX = 4
"""A slow machine may make a run this many times as long as its `time`."""

ROUND_SECONDS = 10
"""The time for the checks after each round, on average."""

GRACE_SECONDS = 300.0
"""How much longer than expected a job may take before its worker is stopped. In simulated time, this is CPU time."""


SAVING_SHARE = 0.1
"""The share of the time for shrinking that is kept for the last attempt, and for writing the small run."""

END_SECONDS = 10.0
STOP_ATTEMPTS = 3
"""To stop its nodes and to judge its job, an interrupted worker gets END_SECONDS, or the time of this many short runs."""


class Worker:
    """Runs jobs one after another in a child process.

    Starts a new process after a crash, or if the next job has a different planted bug.
    """

    def __init__(self, execute: str, build: Build | None = None) -> None:
        """`execute` names the function that runs a job, as `module:function`. `build` is as in `Scheduler`."""
        self.execute = execute
        self.build = build or Build(plugins=tuple(plugins.list_plugins()))
        self.planted_bug: str | None = None
        self._child: Child | None = None
        self.backlog = Backlog()
        """The failures of its jobs, if no pool collects them."""
        self.shrunk_seconds = 0.0
        self.is_late: Callable[[], bool] = lambda: False
        """Ends the current job, if no pool stops this worker."""
        self._stop_seconds = 0.0
        self._stopped = False
        self._variant = ExitStack()

    def run(self, request: Request) -> FinishedJob:
        """Runs one job, at most until its limit, or until it `is_late`.

        A job that is stopped or crashes is invalid if its history has a proof. Otherwise, it is unfinished after a stop,
        and a harness error after a crash.
        """
        s = request.settings
        if self._child is not None and (
            s.planted_bug != self.planted_bug or self._child.process.poll() is not None
        ):
            self.close()
        try:
            child = self._child = self._child or self._start(s.planted_bug)
        except apply.DoesNotApply as problem:
            return fail_job(s, str(problem))
        self._stop_seconds = max(END_SECONDS, STOP_ATTEMPTS * find_world(s.world).attempt_seconds)
        if self._stopped:
            child.process.kill()
        rounds = s.rounds or s.time_seconds // s.nemesis_interval_seconds
        run_seconds = (
            SLOWDOWN_MAX * s.time_seconds + rounds * ROUND_SECONDS + s.recovery_time_seconds + GRACE_SECONDS
        )
        # Allow time for a complete run even when shrinking, because shrinking ends with such a run.
        seconds_max = run_seconds + (
            request.branches * run_seconds if request.failure is None else request.failure.seconds
        )
        line, why_stopped = self._ask(child, request, seconds_max)
        with suppress(msgspec.MsgspecError):
            return msgspec.json.decode(line, type=FinishedJob)
        crash = fail_job(s, _exit_reason(child), error=child.last_errors())
        self.close()
        cut = begun_jobs.judge(Path(request.runs) if request.runs else None, Job(s), why_stopped)
        return cut if why_stopped or cut.verdict is Valid.INVALID else crash

    def _ask(self, child: Child, request: Request, seconds_max: float) -> tuple[bytes, str]:
        """Returns the answer, and why the process had to be stopped, if it had."""
        counts_cpu = find_world(request.settings.world).deterministic
        clock = CpuClock([child.process.pid]) if counts_cpu else time.monotonic
        has_answered, why = Event(), ""

        def watch(end: float) -> None:
            nonlocal why
            while not (why or has_answered.wait(POLL_SECONDS)):
                if clock() >= end:
                    why = f"it reached its limit of {seconds_max:.0f} s{' of CPU time' if counts_cpu else ''}: a node or client may hang"
                elif self.is_late():
                    why = begun_jobs.TOO_LATE
            if why:
                self._end(child)

        (watchdog := Thread(target=watch, args=(clock() + seconds_max,), daemon=True)).start()
        try:
            line = child.ask(request)
        finally:
            has_answered.set()
        watchdog.join()
        return line, why

    def shrink(
        self, task: Task, limits: Shrinking, others: int, seconds_left: float = inf, slowdown: float = 1
    ) -> list[FinishedJob]:
        """Shrinks a failure if time is left, and spares some for the `others` that wait to be shrunk.

        The usual limit grows with the `slowdown` of a busy machine.
        If the process dies, the result of the job stays the same. Returns an empty list, because there is no new result.
        """
        left = (1 - SAVING_SHARE) * min(seconds_left, (limits.total_seconds or inf) - self.shrunk_seconds)
        seconds = min(left, limits.failure_seconds or slowdown * limit_seconds(task.job.settings))
        if task.is_begun:
            may_go_on = seconds < left < inf and not (limits.failure_seconds or limits.is_hurried)
            seconds = min(left, SECOND_TURN * seconds) if may_go_on else 0
        began = time.monotonic()
        if seconds > 0 and not self.is_late():
            for_operations = OPERATIONS_SHARE * min(seconds, left / (1 + others))
            order = Order(str(task.folder), task.fingerprint, seconds, for_operations, limits.is_hurried)
            shrunk = self.run(Request(settings=task.job.settings, failure=order)).result
            self.shrunk_seconds += time.monotonic() - began
            if shrunk.verdict is Valid.HARNESS_ERROR and not self._stopped:
                why = (shrunk.error.splitlines() or [shrunk.message])[-1]
                screen.note(f"the failure in {task.folder} could not be shrunk: {why}")
        return []

    def _start(self, planted_bug: str | None) -> Child:
        """Starts a process. Raises DoesNotApply if the bug cannot be planted."""
        environment = {
            **os.environ,
            plugins.VARIABLE: plugins.encode_names(self.build.plugins),
            **self.build.variables,
        }
        if planted_bug is not None:
            variant = self._variant.enter_context(apply.copy_with_bug(PLANTED_BUGS[planted_bug]))
            environment = variant.environment(environment)
        self.planted_bug = planted_bug
        return Child("sunder.harness.campaign.worker", self.execute, environment, self.build.folder)

    def stop(self) -> None:
        """Ends the process, even if `run` is waiting for it in another thread. Real nodes are stopped first."""
        self._stopped = True
        if (child := self._child) is not None:
            self._end(child)

    def _end(self, child: Child) -> None:
        if child.process.poll() is None:
            child.process.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                child.process.wait(self._stop_seconds)
        child.process.kill()

    def close(self) -> None:
        """Ends the process. The next job starts a new one."""
        if self._child is not None:
            self._child.close()
        self._child = None
        self._variant.close()


def _exit_reason(child: Child) -> str:
    """Returns a sentence that says why a process ended."""
    try:
        code = child.process.wait(END_SECONDS)
    except subprocess.TimeoutExpired:
        return "The worker closed its output and was stopped."
    if code < 0:
        return f"The worker was killed by {signal.Signals(-code).name}."
    return f"The worker crashed (exit code {code})."


def run_jobs(
    jobs: Iterable[Job] | Queue, workers: int | None = None, **options: Any
) -> Generator[FinishedJob]:
    """Yields the result of each job as soon as it is known. Closing the iterator stops the workers.

    `workers` is the number of processes. By default, there is one for each processor.
    The fields of `Scheduler` describe the other options.
    """
    queue = jobs if isinstance(jobs, Queue) else Queue(list(jobs))
    pool = Pool(queue=queue, size=workers or count_cores(), **options)
    with closing(pool):
        yield from pool.results()


@dataclass(eq=False, kw_only=True)
class Pool(Scheduler):
    """Runs jobs on worker processes of this machine.

    The threads that start the worker processes run until `close`, because a worker process ends when the thread that
    started it ends.
    """

    size: int

    def __post_init__(self) -> None:
        self.workers = {str(number): Worker(self.execute, self.build) for number in range(1, self.size + 1)}
        self.free = [Slot(name) for name in self.workers]
        self.threads = ThreadPoolExecutor(self.size)
        self.tasks: dict[Slot, Task] = {}
        self.worlds = self.queue.worlds
        self.share, self.delay = CpuShare(), ""

    def poll(self) -> Iterator[FinishedJob]:
        """Says once if other programs slow the jobs down."""
        self.share.measure(sum(find_world(slot.world).deterministic for slot in self.busy.values()))
        if not self.delay and (delay := self.share.explain_delay()):
            screen.note(delay)
            self.delay = delay
        yield from ()

    def assign(self) -> None:
        """Gives work to every free slot. Shrinking begins after the last job has started, so it delays none."""
        super().assign()
        for slot in () if self.queue else self.free[::-1]:
            has_time = self.workers[slot.worker].shrunk_seconds < (self.shrinking.total_seconds or inf)
            if not (has_time and (task := self.backlog.take(self.startable()))):
                continue
            self.free.remove(slot)
            slot.planted_bug, slot.jobs, self.tasks[slot] = (
                task.job.settings.planted_bug,
                ((task.job, 1),),
                task,
            )
            others = self.backlog.count_unexplained() // self.size
            shrinking = self.threads.submit(
                self.workers[slot.worker].shrink,
                task,
                self.shrinking,
                others,
                self.seconds_left(),
                self.share.slowdown,
            )
            self.begin(slot, shrinking, shrinks=True)

    def submit(self, slot: Slot, requests: Sequence[Request]) -> Future[list[FinishedJob]]:
        worker = self.workers[slot.worker]
        return self.threads.submit(lambda: [worker.run(request) for request in requests])

    def receive(self, slot: Slot, future: Future[list[FinishedJob]]) -> Iterator[FinishedJob]:
        """Yields the result of a job. If the job failed, its failure is shrunk later, so that the result is stored
        even if shrinking fails.
        """
        answers = future.result()
        if not answers:  # the slot has shrunk a failure
            self.backlog.finish(self.tasks.pop(slot))
            self.free.append(slot)
            return
        yield from self.accept(slot, answers)
        [[job, _]] = slot.jobs
        if (result := answers[0].result).folder and self.shrinking.covers(job.settings, result):
            self.backlog.add(job, result.folder, result.fingerprints, self.shrinking.muted)

    def close(self) -> None:
        # Stop all workers at the same time, because real nodes take some seconds to stop.
        with ThreadPoolExecutor(self.size) as stopping:
            for slot in self.busy.values():
                stopping.submit(self.workers[slot.worker].stop)
        self.threads.shutdown()
        for worker in self.workers.values():
            worker.close()
        for name in self.worlds:  # a worker that was killed has left its nodes running
            find_world(name).reap()
