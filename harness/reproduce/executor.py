"""Runs tasks in worker processes. Jobs, shrinking, attempts and second runs all start here.

A task says what to do, and a `Build` says which code does it. A worker keeps its process while the build stays the same.
If the process dies or hangs, only its task is affected.
"""

from sunder.harness.common import startup

if __name__ == "__main__":
    startup.begin(garbage_objects=200_000)  # with Python's default, collections slow short runs down

import os
import pkgutil
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from enum import Enum, auto
from threading import Event
from typing import Any, ClassVar, Literal, Protocol

import msgspec

from sunder.harness.common import own_processes
from sunder.harness.common.child import Child, serve_parent
from sunder.harness.common.cpu_clock import CpuClock
from sunder.harness.common.errors import UsageError
from sunder.harness.common.progress import Row
from sunder.harness.config import plugins
from sunder.harness.config.registry import WORLDS, find_world
from sunder.harness.config.settings import Settings
from sunder.harness.planted_bugs import apply
from sunder.harness.planted_bugs.catalog import PLANTED_BUGS

POLL_SECONDS = 0.25

SLOWDOWN_MAX, ROUND_SECONDS, GRACE_SECONDS = 4, 10, 300.0
"""A run may take this many times its `time`, this long for the checks of each round, and this much longer."""

STOP_SECONDS, STOP_ATTEMPTS = 10.0, 3
"""To stop its nodes and to save its run, an interrupted worker gets STOP_SECONDS, or the time of this many short runs."""

THREADS_MAX = 4_096

LOSSES_MAX = 3
"""A task that has lost this many machines does not run again, because it may be what kills them."""


class Build(msgspec.Struct, frozen=True, kw_only=True):
    """Makes a worker process test one build of a database. All of it comes from the user, and none from a saved run."""

    planted_bug: str | None = None
    variables: dict[str, str] = {}
    plugins: tuple[str, ...] | None = None
    """By default, those of the process that starts the worker."""
    folder: str = "."
    """The working directory."""
    stamp: str = ""
    """Tells builds apart whose files have the same paths."""


class Task(msgspec.Struct, frozen=True, kw_only=True):
    """Work for a worker process. `run` is called there, and returns a value of the type `answer`."""

    answer: ClassVar[Any]

    settings: Settings
    """The settings of the runs that it makes. They decide its time limit, and how many such tasks run at once."""
    folder: str = ""
    """The run folder that it reads and writes."""

    @property
    def seconds_max(self) -> float:
        """The time after which it counts as hung. In simulated time, this is CPU time."""
        s = self.settings
        rounds = s.rounds or s.time_seconds // s.nemesis_interval_seconds
        run_seconds = SLOWDOWN_MAX * s.time_seconds + s.recovery_time_seconds
        return run_seconds + rounds * ROUND_SECONDS + GRACE_SECONDS

    def __str__(self) -> str:
        """Names it in the progress line."""
        return self.settings.title

    def choose_build(self, usual: Build) -> Build:
        """Returns the build that runs it, if the other tasks get the `usual` one."""
        return usual

    def run(self) -> Any:
        raise NotImplementedError


class NoAnswer(msgspec.Struct, frozen=True):
    """Why a task has not answered. A worker is `lost` if it was killed from outside, so another try may succeed."""

    cause: Literal["stopped", "hung", "crashed", "lost"]
    message: str
    error: str = ""
    """What the process has printed last."""


STOPPED = NoAnswer("stopped", "it was stopped before its end")

LOST = NoAnswer(
    "lost", f"it has lost {LOSSES_MAX} workers of the cluster: check whether they have enough memory"
)


class NotRun(Enum):
    """Why another machine gives a task back. The executor then gives it to the next free worker."""

    REFUSED = auto()
    LOST = auto()


class AnyWorker(Protocol):
    """Runs one task at a time, on this machine or on another one."""

    @property
    def machine(self) -> str: ...

    def run(self, task: Task, build: Build, is_late: Callable[[], bool]) -> Any: ...


class Worker:
    """Runs tasks in a child process of this machine. The process ends with the thread that has started it."""

    machine = "here"

    def __init__(self) -> None:
        self._child: Child | None = None
        self._build = Build()
        self._stack = ExitStack()

    def run(self, task: Task, build: Build, is_late: Callable[[], bool] = lambda: False) -> Any:
        """Returns the answer of the task, or NoAnswer. Stops the task as soon as it `is_late`.

        Raises DoesNotApply if the bug of the build cannot be planted.
        """
        if self._child is None or build != self._build or self._child.process.poll() is not None:
            self._child = self._start(build)
        child, world = self._child, find_world(task.settings.world)
        child.send(_Request(f"{type(task).__module__}:{type(task).__qualname__}", msgspec.to_builtins(task)))
        if problem := _wait(child, task.seconds_max, is_late, counts_cpu=world.deterministic):
            child.process.send_signal(signal.SIGINT)
            if not child.has_answered(max(STOP_SECONDS, STOP_ATTEMPTS * world.attempt_seconds)):
                child.process.kill()
        line = child.receive()
        if problem or not line.endswith(b"\n"):
            problem = problem or _explain_exit(child)
            self.close()
        return msgspec.json.decode(line, type=task.answer) if line.endswith(b"\n") else problem

    def read_progress(self) -> Row:
        """Returns the progress line of its task."""
        return child.read_progress() if (child := self._child) else Row()

    def _start(self, build: Build) -> Child:
        self.close()
        environment = {**os.environ, **build.variables}
        if build.plugins is not None:
            environment[plugins.VARIABLE] = plugins.encode_names(build.plugins)
        if build.planted_bug is not None:
            variant = self._stack.enter_context(apply.copy_with_bug(PLANTED_BUGS[build.planted_bug]))
            environment = variant.environment(environment)
        child, self._build = Child(__name__, environment, build.folder), build
        self._stack.callback(child.close)
        return child

    def close(self) -> None:
        """Ends the process. The next task starts a new one."""
        self._child = None
        self._stack.close()


def _wait(
    child: Child, seconds_max: float, is_late: Callable[[], bool], *, counts_cpu: bool
) -> NoAnswer | None:
    """Waits until a process answers or ends. Returns why it must be stopped, if that comes first."""
    clock = CpuClock([child.process.pid]) if counts_cpu else time.monotonic
    end = clock() + seconds_max
    while not child.has_answered(POLL_SECONDS):
        if is_late():
            return STOPPED
        if clock() >= end:
            limit = f"{seconds_max:.0f} s{' of CPU time' if counts_cpu else ''}"
            return NoAnswer("hung", f"it reached its limit of {limit}: a node or client may hang")
    return None


def _explain_exit(child: Child) -> NoAnswer:
    code, error = child.wait(STOP_SECONDS), child.last_errors()
    if code < 0:
        return NoAnswer("lost", f"the worker was killed by {signal.Signals(-code).name}", error)
    said = error.strip().rpartition("\n")[2]
    return NoAnswer("crashed", said or f"the worker crashed (exit code {code})", error)


class Executor:
    """Runs tasks on several workers at once. Close it to end their processes."""

    def __init__(
        self,
        workers: int | None = None,
        cluster: Callable[[Build], Sequence[AnyWorker] | None] | None = None,
        watch: Callable[[], None] = lambda: None,
    ) -> None:
        """`cluster` lists the workers of other machines for a build, or None for this machine. `watch` is called often."""
        self._here = [Worker() for _ in range(workers or own_processes.count_cores())]
        self._cluster, self._watch = cluster, watch
        self._threads = ThreadPoolExecutor(THREADS_MAX)
        # This is fixed before the first task takes memory.
        self._runs_max = {name: WORLDS[name].runs_max() for name in WORLDS}
        self._worlds = set[str]()
        self._running: dict[Future[Any], tuple[AnyWorker, Any]] = {}
        self._waiting: list[Any] = []
        """The tasks that wait for a worker, mostly because other machines have given them back."""

    @property
    def running(self) -> list[Task]:
        """The tasks that have not ended, the oldest first."""
        return [*self._waiting, *(task for _, task in [*self._running.values()])]

    def list_rows(self) -> list[Row]:
        """Says what each running task is doing, the oldest first. Any thread may call this."""
        rows: list[Row] = []
        for worker, task in [*self._running.values()]:
            step, detail = (
                worker.read_progress() if isinstance(worker, Worker) else ("", f"on {worker.machine}")
            )
            rows.append(Row(f"{task}, {step}", detail) if step else Row(str(task), detail or "starting"))
        return rows

    def run[T: Task](
        self, choose: Callable[[Collection[str]], T | None], build: Build, is_late: Callable[[], bool]
    ) -> Generator[tuple[T, Any]]:
        """Yields each task with its answer, or with NoAnswer. Ends when no task runs, and `choose` has none.

        `choose` gets the worlds in which no further task may start now. When it `is_late`, and when the caller closes the
        generator, the running tasks are stopped.
        """
        is_closed, losses = Event(), list[T]()

        def must_stop() -> bool:
            return is_closed.is_set() or is_late()

        def take(full: Collection[str]) -> T | None:
            for index, task in enumerate(self._waiting):
                if task.settings.world not in full:
                    return self._waiting.pop(index)
            return choose(full)

        try:
            while True:
                remote = self._cluster(build) if self._cluster else None
                workers = self._here if remote is None else remote
                busy = {worker for worker, _ in self._running.values()}
                for worker in (each for each in workers if each not in busy):
                    if not must_stop() and (task := take(self._list_full_worlds(worker.machine))):
                        self._worlds.add(task.settings.world)
                        future = self._threads.submit(worker.run, task, task.choose_build(build), must_stop)
                        self._running[future] = worker, task
                if not (workers or self._running or self._waiting or must_stop()) and (task := choose(())):
                    self._waiting.append(task)  # a cluster without workers is awaited only for a task
                while self._waiting and must_stop():
                    yield self._waiting.pop(), STOPPED
                if not (self._running or self._waiting):
                    return
                self._watch()
                for future in wait(self._running, POLL_SECONDS, FIRST_COMPLETED).done:
                    task, answer = self._running.pop(future)[1], future.result()
                    if answer is NotRun.LOST:
                        losses.append(task)
                    if not isinstance(answer, NotRun):
                        yield task, answer
                    elif losses.count(task) < LOSSES_MAX:
                        self._waiting.append(task)
                    else:
                        yield task, LOST
        finally:
            is_closed.set()
            wait(self._running)
            self._running.clear()
            self._waiting.clear()

    def run_all[T: Task](
        self, tasks: Iterable[T], build: Build, is_late: Callable[[], bool] = lambda: False
    ) -> Generator[tuple[T, Any]]:
        """Like `run`, for tasks that begin in this order."""
        waiting = iter(tasks)
        first = next(waiting, None)

        def choose(full: Collection[str]) -> T | None:
            nonlocal first
            if first is None or first.settings.world in full:
                return None
            task, first = first, next(waiting, None)
            return task

        return self.run(choose, build, is_late)

    def _list_full_worlds(self, machine: str) -> set[str]:
        """Returns the worlds in which a machine can start no further task.

        Tasks on hosts or in the user's containers share their nodes. All others only share the memory of a machine.
        """
        full, counts = set[str](), Counter[str]()
        for worker, task in self._running.values():
            world = task.settings.world
            counts[world] += worker.machine == machine or find_world(world).is_shared
            if task.settings.containers or counts[world] >= self._runs_max[world]:
                full.add(world)
        return full

    def close(self) -> None:
        for worker in self._here:
            worker.close()
        self._threads.shutdown()
        for name in self._worlds:  # a worker that was killed has left its nodes running
            find_world(name).reap()


# The worker process


class _Request(msgspec.Struct):
    kind: str
    task: Any


def _answer(request: _Request) -> Any:
    return msgspec.convert(request.task, pkgutil.resolve_name(request.kind)).run()


def _prepare() -> Callable[[_Request], Any]:
    startup.finish()
    apply.current()  # raises an error if this process has not imported the planted bug
    plugins.load_all()
    return _answer


if __name__ == "__main__":
    own_processes.exit_with_parent()
    try:
        with suppress(KeyboardInterrupt), own_processes.interruptible():
            serve_parent(_Request, _prepare)
    except UsageError as mistake:
        sys.exit(" ".join(str(mistake).split()))
