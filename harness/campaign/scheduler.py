"""Assigns the cells of a campaign to slots, and collects their results.

The subclasses `Pool` and `Cluster` run the cells.
"""

from __future__ import annotations

import contextlib
import os
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import Any

from sunder.checkers.verdict import Valid
from sunder.harness.campaign.cells import Cell, CellResult
from sunder.harness.campaign.queue import Queue
from sunder.harness.campaign.worker import Answer, Job
from sunder.harness.config.settings import REPEATABLE
from sunder.harness.reproduce.determinism import SAME
from sunder.harness.worlds.vm.machine import MEMORY_MB

EXECUTE = "sunder.harness.core.runner:run"
"""The function that runs a cell, as `module:function`."""

LOOK_SECONDS = 1.0
"""The time between two updates of the progress."""

RunCells = Callable[..., Generator[CellResult]]
"""A function such as `sunder.harness.campaign.pool.run_cells`, which runs a campaign's cells and yields their results."""


@dataclass(eq=False)
class Slot:
    """Runs one batch of cells at a time, in a process on this machine or in a thread of a Dask worker."""

    worker: str
    mutant: str | None = ""
    """The planted bug of the slot's current or previous cells. None if they have no planted bug, and "" before the
    first cell."""
    cells: Sequence[tuple[Cell, int]] = ()
    """The running cells, each with the number of the attempt."""
    shrinks: bool = False
    """Whether the slot shrinks the failure of its cell, which has already run."""

    @property
    def world(self) -> str:
        return self.cells[0][0].settings.world


@dataclass(eq=False, kw_only=True)
class Scheduler(ABC):
    """Runs all cells of a queue."""

    queue: Queue
    runs: str | None = None
    """The directory for the run folders of failures."""
    execute: str = field(default_factory=lambda: EXECUTE)
    """The name of the function that runs a cell."""
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    """Environment variables that make the processes use another version of the code. Each value is a folder."""
    attempts_max: int = 2
    """How many times to run a cell that ends in a harness error or loses its worker."""
    go_on: Callable[[], bool] = lambda: True
    """A function that returns whether to start further cells."""
    is_late: Callable[[], bool] = lambda: False
    """A function that returns whether to stop without waiting for the running cells."""
    watch: Callable[[Sequence[Cell], Sequence[Cell]], None] = lambda running, shrinking: None
    """A function that is called every second. It gets the first cell of each running batch, and the cells whose failures are
    being shrunk, the oldest first."""
    again: float | None = None
    """The share of passing cells that run twice. All failing cells run twice too. If this is None, no cell runs twice.
    """
    branches: int = 0
    """How many times to continue a valid run from its first rare moment, each time with another seed (see
    `reseeding.RareMoments`)."""

    unshrunk: list[tuple[Cell, Answer]] = field(default_factory=list[tuple[Cell, Answer]])
    """Failures that are stored, but not shrunk yet."""

    clusters_max: int = 1
    """The maximum number of database clusters in containers that run at once."""
    simulated_max: int | None = None
    """The maximum number of cells that run in the simulator at once."""

    free: list[Slot] = field(default_factory=list[Slot])
    busy: dict[Future[Any], Slot] = field(default_factory=dict[Future[Any], Slot])
    finished: SimpleQueue[Future[Any]] = field(default_factory=SimpleQueue[Future[Any]])

    @abstractmethod
    def submit(self, slot: Slot, jobs: Sequence[Job]) -> Future[Any]:
        """Starts a batch and returns its future. When the batch ends, `results` passes this future to `receive`."""

    def look(self) -> Iterator[CellResult]:
        """Adds new workers, and removes lost ones. Called every second."""
        yield from ()

    def batch_from(self, cell: Cell, attempt: int) -> Sequence[tuple[Cell, int]]:
        """Returns a batch of cells that starts with this one."""
        return ((cell, attempt),)

    def results(self) -> Iterator[CellResult]:
        """Yields the result of each cell as soon as it is known."""
        looked = float("-inf")
        while True:
            due = time.monotonic() - looked >= LOOK_SECONDS
            if due:
                looked = time.monotonic()
                yield from self.look()
            self.assign()
            if self.is_late() or not (self.busy or self.queue):
                return
            if due:
                running, shrinking = (
                    [slot.cells[0][0] for slot in self.busy.values() if slot.shrinks is shrinks]
                    for shrinks in (False, True)
                )
                self.watch(running, shrinking)
            with contextlib.suppress(Empty):
                future = self.finished.get(timeout=LOOK_SECONDS)
                if slot := self.busy.pop(future, None):  # ignore late replies from lost workers
                    yield from self.receive(slot, future)

    def assign(self) -> None:
        """Gives every free slot a batch."""
        if not self.go_on():
            self.queue.drop()
        while self.free:
            eager = len(self.free) + len(self.busy) > 1
            hosted = {slot.mutant for slot in self.free}
            choice = self.queue.take(hosted, worlds=self.startable(), eager=eager)
            if choice is None:
                return
            mutant = choice[0].settings.mutant
            # Prefer a process with the same planted bug, then a slot that has no process yet.
            slot = min(self.free, key=lambda slot: (slot.mutant != mutant, slot.mutant != ""))
            self.free.remove(slot)
            slot.mutant, slot.cells = mutant, self.batch_from(*choice)
            self.begin(slot, self.submit(slot, [self.job(cell) for cell, _ in slot.cells]))

    def job(self, cell: Cell) -> Job:
        twice = None if self.again is None else cell.is_sampled(self.again)
        return Job(settings=cell.settings, runs=self.runs, twice=twice, branches=self.branches)

    def startable(self) -> set[str]:
        """Returns the worlds in which another cell may start now."""
        running = Counter(slot.world for slot in self.busy.values())
        real = [slot for slot in self.busy.values() if slot.world not in REPEATABLE]
        # Cells on hosts, in pods or in the user's running containers all share the same nodes, so only one such cell
        # can run at a time.
        shared = any(slot.world != "docker" or slot.cells[0][0].settings.containers for slot in real)
        found = {
            "sim": self.simulated_max is None or running["sim"] < self.simulated_max,
            "vm": running["vm"] < machines_max(),
            "docker": not shared and len(real) < self.clusters_max,
            "ssh": not real,
            "kubernetes": not real,
        }
        return {world for world, may_start in found.items() if may_start}

    def begin(self, slot: Slot, future: Future[Any], *, shrinks: bool = False) -> None:
        """Marks the slot as busy. When its future is done, `results` passes the future to `receive`."""
        slot.shrinks = shrinks
        self.busy[future] = slot
        future.add_done_callback(self.finished.put)

    def receive(self, slot: Slot, future: Future[Any]) -> Iterator[CellResult]:
        """Yields the results of a finished batch."""
        yield from self.accept(slot, future.result())

    def accept(self, slot: Slot, answers: Sequence[Answer]) -> Iterator[CellResult]:
        """Makes the slot free again, and yields its results. Cells without an answer and cells to retry go back into
        the queue.
        """
        self.free.append(slot)
        for (cell, attempt), answer in zip(slot.cells, answers, strict=False):
            if should_retry(answer) and attempt < self.attempts_max:
                self.queue.retry(cell, attempt + 1)
            else:
                yield CellResult(cell, answer, attempt)
        for cell, attempt in reversed(slot.cells[len(answers) :]):
            self.queue.retry(cell, attempt)


def machines_max() -> int:
    """Returns how many emulated machines fit into the memory at the same time."""
    memory_mb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20
    return max(1, memory_mb // (MEMORY_MB + 1024))


def should_retry(answer: Answer) -> bool:
    """Returns whether to run the cell again after a harness error.

    Returns False if two runs with the same seed differed, because a retry could hide this.
    """
    return answer.verdict is Valid.HARNESS_ERROR and answer.again in (None, SAME)
