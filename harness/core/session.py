"""One run of a test: opens its history, runs its rounds, and keeps what was recorded even if they fail."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Any

import msgspec

from sunder.harness.common.errors import FailedStart, NodeProblem, UsageError, describe_error, identify_error
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.interpreter import OwnClient, Worker
from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.logs.watch import AlarmWatch
from sunder.harness.core.monitoring import samples
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.replicas import open_inspector
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.spec import guarantees
from sunder.harness.core.spec.client import takes
from sunder.harness.core.spec.database import Database
from sunder.harness.core.spec.fault import CUSTOM_FAULTS
from sunder.harness.core.spec.guarantees import Checks
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.live_judging import is_long
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.planning import Seeds, list_seeds, plan_faults
from sunder.harness.core.spec.progress import Progress
from sunder.harness.core.spec.running_world import RunningWorld, Support
from sunder.harness.core.spec.test import Test
from sunder.harness.judging import run_files
from sunder.harness.judging.live import Findings, LiveJudge, Question
from sunder.harness.judging.result import Recorded
from sunder.harness.judging.verdicts import with_checkers, with_obligations, with_waivers
from sunder.history.alarms import ENDLESS_LOOP, Processes
from sunder.history.journal import Journal, Mask, MemoryJournal
from sunder.history.op import FAILURE, NEMESIS, Header, Op, Process
from sunder.history.recorder import Recorder
from sunder.machine.draws import Draws
from sunder.workloads.invoker import Invoker
from sunder.workloads.several import Several, SeveralInvoker, parts_of
from sunder.workloads.workload import Options, Workload


@dataclass(frozen=True)
class Session:
    """What one run of a test needs. All rounds share it."""

    test: Test
    cluster: RunningCluster
    workload: Workload
    """The workload of the test, or one of its parts."""
    seeds: Seeds
    draw: Draws
    """The random numbers of clients and faults."""
    header: Header
    journal: MemoryJournal
    recorder: Recorder
    inspector: Inspector
    nemesis: Nemesis
    metrics: samples.Writer | None
    progress: Callable[[Progress], None] | None
    keys: Keys
    ledger: Ledger
    """The latest writes of each key. It stays empty unless the run must tell which of them a node lacks."""
    alarms: AlarmWatch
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
    fatal: list[Exception] = field(default_factory=list[Exception])
    """The error that has ended the run early, and those that followed it."""
    failed_start: asyncio.Event = field(default_factory=asyncio.Event)
    """Set if the cluster has not come up after a crash in a first start."""
    processes: list[Processes] = field(default_factory=list[Processes])
    """What had happened to the nodes' processes when the run ended. Empty until then."""

    @property
    def database(self) -> Database:
        return self.cluster.database

    @property
    def world(self) -> RunningWorld:
        return self.cluster.world

    @property
    def has_windows(self) -> bool:
        """Whether the verdict comes from the live judge, which judges the history one window at a time."""
        return bool(self.header.windows)

    @property
    def is_soak(self) -> bool:
        """Whether this is a soak: a long run whose clients keep working between the rounds."""
        return self.has_windows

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

    def list_final_keys(self) -> list[str]:
        """Returns the keys of this session's workload to read at the end."""
        return self.keys.list_final(self.workload, chooses_keys=callable(self.cluster.client.load))

    async def ask_judge(self, question: Question) -> Findings:
        """Lets the live judge read the history so far, and returns its answer. Raises JudgeFailed."""
        assert self.judge is not None
        self.journal.flush()
        return await self.world.call_blocking(self.judge.ask, question)

    def count_unjudged(self) -> int:
        """Returns by how many events the live judge is behind."""
        return self.keys.events - self.judge.events if self.judge and self.has_windows else 0

    def report_progress(self) -> None:
        if self.progress is not None:
            progress = Progress(
                phase=self.recorder.phase,
                seconds=self.nemesis.plan.now_ns / 1e9,
                total_seconds=self.test.time_seconds,
                round=self.nemesis.plan.settled_rounds + 1,
                faults=tuple(self.nemesis.effects.standing),
                anomaly=self.judge.poll() if self.judge else "",
                alarm=self.alarms.first,
                ok=self.recorder.counts["ok"],
                fail=self.recorder.counts["fail"],
                info=self.recorder.counts["info"],
            )
            self.progress(progress)

    async def unless_stopped(self, work: Coroutine[Any, Any, None]) -> None:
        """Does some work, but cancels it when the first failure stops the run."""
        if self.judge is None or self.has_windows:
            return await work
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

    @asynccontextmanager
    async def running_nodes(self) -> AsyncGenerator[None]:
        """Starts the nodes, and stops them at the end. Records their metrics, exits and alarms in between."""
        sampling: list[Any] = []
        try:
            try:
                await self.world.start()
            except FailedStart as failure:
                self.recorder.observe("absent", failure.absent)
                self.failed_start.set()
            if self.failed_start.is_set() or self.test.is_control_start:
                self.stopping.set()
            self.cluster.controls.record(self.recorder)
            self.alarms.has_begun = True
            if self.test.world.pacing.polls_nodes:
                sampling.append(self.world.spawn(self.alarms.follow(), name="alarms"))
            if self.metrics is not None:
                sampling += [
                    self.world.spawn(
                        samples.collect(self.world, node, self.metrics.take, self.test.time_ns),
                        name=f"metrics-{node}",
                    )
                    for node in self.world.nodes
                ]
            yield
            await self.nemesis.probes.idle()
            self.processes.append(await self.world.processes(recovered=self.recorder.phase == "final"))
        except Exception as problem:
            self._fail(problem)  # before the nodes stop
            raise
        finally:
            for task in sampling:
                task.cancel()
            self.cluster.streams.close()
            await self.world.stop()

    def record(self, rounds: Callable[[Session], Coroutine[Any, Any, None]]) -> Recorded:
        """Runs the rounds, and returns everything that was recorded. If an error ends them, the history so far is kept."""
        world, errors = self.world, self.errors
        try:
            world.run(rounds(self))
        except Exception as problem:
            self._fail(problem)
            if isinstance(problem, UsageError) and not self.recorder.phase:  # the load has not begun
                raise
        else:
            errors += world.summary().errors
        finally:
            try:
                self._record_alarms()
            finally:
                self._close()
        summary = world.summary()
        known = {
            "software": dict(self.cluster.software),
            "began_ns": summary.began_ns,
            "addresses": summary.addresses,
            "run_id": summary.run_id,
            "leaders": self.cluster.leaders.changes,
        }
        return Recorded(
            journal=b"" if self.has_windows else self.journal.bytes(),
            is_cut=self.journal.is_cut,
            trace=summary.trace,
            capture=summary.capture,
            changes=self.inspector.pack_changes(),
            coverage=dict(summary.coverage),
            errors=tuple(errors),
            raised=next(map(identify_error, self.fatal), None),
            is_partial=bool(self.fatal),
            has_failed_start=self.failed_start.is_set(),
            mistake=next((str(each) for each in self.fatal if isinstance(each, UsageError)), ""),
            logs=world.logs(),
            environment={name: value for name, value in known.items() if value},
        )

    def _record_alarms(self) -> None:
        if self.processes:
            self.alarms.finish(self.processes[-1])
        elif self.alarms.has_begun or any(each.how == ENDLESS_LOOP for each in self.world.list_exits()):
            with suppress(OSError):  # the error that has ended the run matters more
                self.alarms.finish(None)

    def _fail(self, problem: Exception) -> None:
        """Records an error that ends the run.

        Events after the error can no longer be trusted. If it came during the set-up, no event can.
        """
        if problem not in self.fatal:
            self.errors.insert(len(self.fatal), text := describe_error(problem))
            self.fatal.append(problem)
            self._record_error(text, timely=bool(self.recorder.phase))

    def _record_error(self, text: str, **meta: Any) -> None:
        with suppress(Exception):  # the error may be that nothing can be recorded
            last_line = text.strip().rpartition("\n")[2]
            self.recorder.event(
                Op(NEMESIS, "info", FAILURE, value=bool(self.fatal), error=last_line, meta=meta)
            )

    def _close(self) -> None:
        if self.errors and not self.fatal:
            self._record_error(self.errors[0])
        self.journal.close()
        if self.metrics is not None:
            self.metrics.close()


def open_session(
    cluster: RunningCluster,
    folder: Path | None = None,
    progress: Callable[[Progress], None] | None = None,
    seeds: Seeds | None = None,
    judge: LiveJudge | None = None,
    mask: Mask = bytes,
) -> Session:
    """Prepares a run without starting the nodes. Raises UsageError if the world cannot inject one of the faults.

    With a judge, the run is judged while it lasts.
    """
    test, world = cluster.test, cluster.world
    draw, planned = Draws(test.seed), plan_faults(test)
    supports = {family: find_support(cluster, family) for family in test.families}
    if test.schedule is None:
        implied = [family for family in test.needed_families if family not in test.families]
        _require_support(cluster, supports | {family: world.support(family) for family in implied})
    header = _make_header(test, world.nodes, supports)
    if has_windows := judge is not None and is_long(test):
        header = msgspec.structs.replace(header, windows=True)
    journal = (
        MemoryJournal(header, mask) if folder is None else Journal(folder / run_files.HISTORY, header, mask)
    )
    recorder = Recorder(journal, world.now_ns)
    recorder.serving = cluster.served
    keys = Keys(test, is_judged_live=has_windows)
    ledger = Ledger(keeps_siblings=takes(cluster.client, "write", "context"))
    inspector = open_inspector(cluster, recorder, header, ledger)
    awaits_writes = bool(header.guarantees.get("lost_writes")) and not (header.has_quorums or has_windows)

    def note_all(events: Sequence[Op]) -> None:
        keys.note(events)
        ledger.note(events)

    journal.listener = note_all if awaits_writes or inspector.follows_writes else keys.note
    world.report_to(recorder)
    return Session(
        test=test,
        cluster=cluster,
        workload=test.workload,
        seeds=seeds or list_seeds(test),
        draw=draw,
        header=header,
        journal=journal,
        recorder=recorder,
        inspector=inspector,
        nemesis=Nemesis(cluster, inspector, recorder, draw, planned, keys.name_now),
        metrics=samples.Writer(folder / samples.FILE, mask) if folder is not None else None,
        progress=progress,
        keys=keys,
        ledger=ledger,
        alarms=AlarmWatch(cluster, test.possible_families, recorder),
        judge=judge,
    )


def _make_header(test: Test, nodes: tuple[str, ...], supports: dict[str, Support]) -> Header:
    """Returns the first line of the history. It lists the obligations, so they are fixed before the run starts."""
    limit, guaranteed = test.outage_max_seconds, guarantees.collect(test.database, test.workload)
    header = Header(
        name=test.name,
        world=test.world.name,
        simulated=test.world.simulated,
        restarts_nodes=test.world.restarts_nodes,
        system=test.database.name,
        # If clients prove that the cluster has formed, the final reads go through every node instead of asking a quorum.
        has_quorums=Replication.of(test.database).replicas is not None and "formation" not in guaranteed,
        workload=test.workload.name,
        seed=test.seed,
        nodes=(*nodes, *test.supporting_nodes),
        supporting=test.supporting_nodes,
        others=test.world.name_other_services(test.database) or msgspec.UNSET,
        guarantees=guaranteed
        | ({"outages": {"seconds_max": limit}} if limit else {})
        | ({"preload": True} if test.preload_mb else {})
        | ({"resources": msgspec.to_builtins(test.limits)} if test.limits.by_resource() else {}),
        families=tuple(supports),
        mechanisms={family: support.mechanism for family, support in supports.items()},
        config=dict(test.config),
        keeps_books=True,
        known_errors=(*test.database.client.known_errors, *test.known_errors) or msgspec.UNSET,
        waived=dict(Checks.of(test.database).waived),
    )
    return with_waivers(with_checkers(with_obligations(header), test.checker_names), test.waive)


def find_support(cluster: RunningCluster, family: str) -> Support:
    """Returns how the nodes of this cluster get the faults of a family, or why they cannot."""
    fault = CUSTOM_FAULTS.get(family)
    if fault is None:
        return cluster.world.support(family)
    if problem := cluster.test.world.fault_problem(fault):
        return Support(family, remedy=problem)
    return Support(family, f"`inject` of {fault.__name__}")


def _require_support(cluster: RunningCluster, supports: dict[str, Support]) -> None:
    """Raises UsageError if a fault is impossible on these machines, and NodeProblem if no machine is usable."""
    missing = {family: support.remedy for family, support in supports.items() if not support.mechanism}
    if not missing:
        return
    remedies = " ".join(dict.fromkeys(missing.values())).rstrip(".")
    if not any(cluster.world.support(each).mechanism for each in ("kill", "pause")):  # so no node can run
        raise NodeProblem(f"{remedies}.")
    rest = ",".join(family for family in supports if family not in missing) or "none"
    raise UsageError(
        f"{', '.join(missing)} cannot be injected in the {cluster.test.world.name} world here: {remedies}. "
        f"Or leave these faults out with --nemesis {rest}; `sunder doctor` checks every fault"
    )
