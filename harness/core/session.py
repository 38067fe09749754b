"""What all parts of a run share: its cluster, its history, and the means to send operations of its own."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.interpreter import OwnClient, Worker
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.harness.core.spec.test import Test
from sunder.harness.judging.live import Findings, LiveJudge, Question
from sunder.history.journal import MemoryJournal
from sunder.history.op import Header, Process
from sunder.history.recorder import Recorder
from sunder.machine.draws import Draws
from sunder.workloads.invoker import Invoker
from sunder.workloads.several import Several, SeveralInvoker, parts_of
from sunder.workloads.workload import Options, Workload


@dataclass(frozen=True)
class Session:
    """Only what nearly every part needs is here. A part gets all else, such as the nemesis, from `assembly.py`."""

    test: Test
    cluster: RunningCluster
    workload: Workload
    """The workload of the test, or one of its parts."""
    draw: Draws
    """The random numbers of clients and faults."""
    header: Header
    journal: MemoryJournal
    recorder: Recorder
    progress: Callable[[Progress], None] | None
    report_progress: Callable[[], None]
    """Tells `progress` how far the rounds are."""
    judge: LiveJudge | None = None
    """The judge of a run that is judged while it lasts."""
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    """Set this to end the run at once, without a heal. No further operation, fault or round begins."""
    has_failed: asyncio.Event = field(default_factory=asyncio.Event)
    """Set if a difference of the replicas has broken a limit. The run is then invalid, so its further waits are short."""
    auditors: Iterator[int] = field(default_factory=count)
    """The numbers for the names of auditors, which are sunder's own clients that read keys for the checkers."""
    late_clients: Iterator[int] = field(default_factory=lambda: count(1))
    """The same for the clients that work after the heal."""
    errors: list[str] = field(default_factory=list[str])
    """The errors of the harness, such as an exception in a workload. The database did not cause them."""

    @property
    def database(self) -> Database:
        return self.cluster.database

    @property
    def world(self) -> RunningWorld:
        return self.cluster.world

    def parts(self) -> list[Session]:
        """Returns a session for each workload of this run."""
        return [replace(self, workload=part) for part in parts_of(self.workload)]

    def invoker(self, process: Process, node: str, options: Options | None = None) -> Invoker:
        """Returns a new invoker of the workload, with a client that talks to this node."""

        def connect(workload: Workload) -> Invoker:
            connection = workload.connect(self.cluster, node, str(process))
            return workload.invoker(connection, process, options or self.test.workload_options)

        return (
            SeveralInvoker(self.workload, connect)
            if isinstance(self.workload, Several)
            else connect(self.workload)
        )

    def open_client(
        self,
        name: str | Callable[[], str],
        nodes: Sequence[str],
        *,
        invokers: Callable[[Any, str], Invoker] | None = None,
        is_recorded: bool = True,
        keeps_connection: bool = True,
    ) -> OwnClient:
        """Returns a client for sunder's own operations. By default, they are those of the workload."""
        recorder = self.recorder if is_recorded else Recorder(None, self.world.now_ns)
        worker = Worker(invokers or self.invoker, recorder, self.errors)
        return OwnClient(worker, nodes, name if callable(name) else lambda: name, keeps_connection)

    async def ask_judge(self, question: Question) -> Findings:
        """Lets the live judge read the history so far, and returns its answer. Raises JudgeFailed."""
        assert self.judge is not None
        self.journal.flush()
        return await self.world.call_blocking(self.judge.ask, question)

    async def unless_stopped(self, work: Coroutine[Any, Any, None]) -> None:
        """Does some work, but cancels it when the first failure stops the run."""
        working = self.world.spawn(work, name="work")
        stopped = self.world.spawn(self.stopping.wait(), name="stopped")
        try:
            await asyncio.wait([working, stopped], return_when=asyncio.FIRST_COMPLETED)
        finally:
            working.cancel()
            stopped.cancel()
        await asyncio.wait([working])
        return None if working.cancelled() else working.result()

    @asynccontextmanager
    async def repeating(self, *steps: Callable[[], Awaitable[bool]], pause_ns: int) -> AsyncGenerator[None]:
        """Repeats each step in a task of its own, with a pause whenever it returns False.

        At the end of the context, waits for the steps in progress, but not for those that are pausing. If a step raises
        an error, the run is stopped, and the error is raised at the end of the context.
        """

        async def repeat(step: Callable[[], Awaitable[bool]]) -> None:
            try:
                while goes_on:
                    working.add(step)
                    has_more = await step()
                    working.remove(step)
                    if goes_on and not has_more:
                        await self.world.sleep(pause_ns)
            except Exception:
                self.stopping.set()
                raise

        goes_on, working = True, set[object]()
        tasks = [self.world.spawn(repeat(step), name=step.__name__) for step in steps]
        try:
            yield
            goes_on = False
            for task in [task for task, step in zip(tasks, steps, strict=True) if step in working]:
                await task
        finally:
            for task in tasks:
                task.cancel()
