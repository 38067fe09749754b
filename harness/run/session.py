"""Prepares what a run needs: the nodes, the connections to them, and the recorder of the history."""

from __future__ import annotations

import dataclasses
import traceback
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from time import time_ns
from typing import Any

import msgspec

from sunder.harness.config.settings import UsageError
from sunder.harness.judging.verdicts import with_checkers, with_obligations, with_waivers
from sunder.harness.run import alarms, configuration, reseeding
from sunder.harness.run.client_faults import ClientFaults
from sunder.harness.run.inspection import Inspector
from sunder.harness.run.nemesis import FaultNemesis
from sunder.harness.run.plans import budget_of
from sunder.harness.run.provisioning import build_world, must_be_possible
from sunder.harness.run.targets import Targets
from sunder.harness.run.test import Progress, Recorded, Test
from sunder.harness.systems.probe import Probe
from sunder.harness.systems.registry import SYSTEMS
from sunder.harness.systems.system import System
from sunder.harness.worlds import samples
from sunder.harness.worlds.nodes.remote import NodeProblem
from sunder.harness.worlds.simulator.draws import Draws
from sunder.harness.worlds.simulator.world import SimWorld
from sunder.harness.worlds.world import World
from sunder.history.alarms import Match, Processes
from sunder.history.journal import Journal, MemoryJournal
from sunder.history.op import FAILURE, NEMESIS, PROBE, Header, Op, Process
from sunder.history.recorder import Recorder
from sunder.nemeses.target import LAST, LEADER
from sunder.workloads.client import Client
from sunder.workloads.several import Several, SeveralClient
from sunder.workloads.workload import Options, Workload

AIM = "aim"
"""The client that looks up which nodes to hit with a fault. Its requests are not in the history."""

Seeds = Iterator[tuple[int | None, float]]
"""Yields each seed of a run, and the time in seconds at which the next one replaces it."""


@dataclass(frozen=True)
class Session:
    """What one run of a test needs. All phases of the run share it."""

    test: Test
    system: System
    world: World
    seeds: Seeds
    draw: Draws
    """The random numbers of clients and faults."""
    journal: MemoryJournal
    recorder: Recorder
    inspector: Inspector
    targets: Targets
    nemesis: FaultNemesis
    metrics: samples.Writer | None
    progress: Callable[[Progress], None] | None
    errors: list[str] = field(default_factory=list[str])
    """The errors of the harness, such as an exception in a client. The database did not cause them."""
    processes: list[Processes] = field(default_factory=list[Processes])
    """What had happened to the nodes' processes when the run ended. Empty until then."""

    @asynccontextmanager
    async def running_nodes(self) -> AsyncGenerator[None]:
        """Starts the nodes, and stops them at the end. Records their metrics in between."""
        sampling: list[Any] = []
        try:
            await self.world.start()
            if self.metrics is not None:
                sampling = [
                    self.world.spawn(
                        samples.collect(self.world, node, self.metrics.take), name=f"metrics-{node}"
                    )
                    for node in self.world.nodes
                ]
            yield
            if self.recorder.phase == "final":
                await self.nemesis.idle()
            self.processes.append(await self.world.processes(recovered=self.recorder.phase == "final"))
        finally:
            for task in sampling:
                task.cancel()
            await self.world.stop()

    def parts(self) -> list[Session]:
        """Returns a session for each workload of this run."""
        workload = self.test.workload
        return [self._of(part) for part in workload.parts] if isinstance(workload, Several) else [self]

    def _of(self, workload: Workload) -> Session:
        settings = msgspec.structs.replace(self.test.settings, workload=workload.name)
        test = msgspec.structs.replace(self.test, settings=settings, workload=workload)
        return dataclasses.replace(self, test=test, system=self.system.only(workload.name))

    def client(self, process: Process, node: str, options: Options | None = None) -> Client:
        """Returns a new client of the workload, which talks to this node."""
        if isinstance(self.test.workload, Several):
            return SeveralClient(
                self.test.workload, lambda part: self._of(part).client(process, node, options)
            )
        faults = self.nemesis.clients
        if faults is not None and isinstance(process, int):
            transport = faults.transport(node, client=process)
        else:
            transport = self.world.transport(node, client=str(process))
        connection = self.system.connection(transport, node)
        return self.test.workload.client(connection, process, options or self.test.load)


def probes(system: System, world: World, client: str) -> dict[str, Probe]:
    """Returns a probe for each node, or an empty dict if the system has no probes."""
    transports = {node: world.transport(node, client=client) for node in world.nodes}
    return {node: p for node, t in transports.items() if (p := system.probe(t, node)) is not None}


def opened(
    test: Test,
    folder: Path | None,
    progress: Callable[[Progress], None] | None,
    started: tuple[System, World] | None,
    seeds: Seeds | None,
) -> Session:
    """Prepares a run without starting the nodes. Raises UsageError if the world cannot inject one of the faults."""
    settings, draw = test.settings, Draws(test.seed)
    guaranteed = SYSTEMS[settings.system](settings)
    system, world = started or (guaranteed, build_world(settings, test.seed, folder, guaranteed))
    supports = {family: system.supports(family) or world.support(family) for family in test.families}
    if test.schedule is None:
        must_be_possible(world, supports)
    limit = settings.outage_max_seconds
    header = Header(
        name=settings.title,
        world=settings.world,
        system=settings.system,
        workload=settings.workload,
        seed=test.seed,
        nodes=world.nodes,
        # Take the guarantees from `guaranteed`, which has all settings of this run. `system` may lack some of them.
        guarantees=guaranteed.build_guarantees()
        | ({"outages": {"seconds_max": limit}} if limit else {})
        | ({"preload": True} if settings.preload_mb else {}),
        families=test.families,
        mechanisms={family: support.mechanism for family, support in supports.items()},
        config=configuration.recorded(settings, system.drawn),
        waived=dict(guaranteed.waived),
    )
    header = with_waivers(
        with_checkers(with_obligations(header), settings.checkers or ()), settings.waive or ()
    )
    journal = MemoryJournal(header) if folder is None else Journal(folder / "history.jsonl", header)
    recorder = Recorder(journal, world.now_ns)
    if isinstance(world, SimWorld):
        world.invariants.report = lambda broken: recorder.observe(
            "invariant", msgspec.to_builtins(broken), broken.key, broken.node
        )
    inspector = Inspector(probes(system, world, PROBE), world, recorder)
    current = {LEADER: lambda: system.leader_now or "", LAST: lambda: recorder.answered}
    targets = Targets(world, draw, [*probes(system, world, AIM).values()], test.faults, current)
    return Session(
        test=test,
        system=system,
        world=world,
        seeds=seeds or reseeding.seeds(settings, test.schedule),
        draw=draw,
        journal=journal,
        recorder=recorder,
        inspector=inspector,
        targets=targets,
        nemesis=FaultNemesis(
            world,
            targets,
            system.injector(world),
            recorder,
            budget=budget_of(settings),
            watches=test.observes,
            families=test.families,
            clients=ClientFaults(world, settings.concurrency)
            if "client" in test.families and system.supports("client")
            else None,
            inspector=inspector if inspector.probes and system.converges else None,
            quiesce_ns_max=test.recovery_ns,
        ),
        metrics=samples.Writer(folder / samples.FILE) if folder is not None else None,
        progress=progress,
    )


def record(
    test: Test,
    live: Callable[[Session], Coroutine[Any, Any, None]],
    folder: Path | None,
    progress: Callable[[Progress], None] | None,
    *,
    started: tuple[System, World] | None = None,
    seeds: Seeds | None = None,
) -> Recorded:
    """Prepares a run, runs its phases with `live`, and returns everything that was recorded.

    If an error ends the run early, the history so far is kept. If the nodes are already running, `started` has their
    system and their world. By default, the seeds come from the settings.
    """
    session = opened(test, folder, progress, started, seeds)
    system, world, errors = session.system, session.world, session.errors
    is_partial = False
    try:
        with system.simulating():
            world.run(live(session))
    except UsageError:  # a mistake of the user, such as in a plugin, so there is no run to judge
        raise
    except Exception as problem:
        is_partial = True
        of_machine = isinstance(problem, NodeProblem)
        errors.insert(0, f"{type(problem).__name__}: {problem}" if of_machine else traceback.format_exc())
        if of_machine and session.processes:  # a crash of the database may have ended the run
            with suppress(OSError, KeyError):  # some nodes may never have started
                _record_alarms(session)
    else:
        errors += world.errors if isinstance(world, SimWorld) else ()
        _record_alarms(session)
    finally:
        if errors:
            with suppress(OSError):  # the error may be that the history cannot be written
                last_line = errors[0].strip().rpartition("\n")[2]
                session.recorder.event(Op(NEMESIS, "info", FAILURE, value=is_partial, error=last_line))
        session.journal.close()
        if session.metrics is not None:
            session.metrics.close()
    simulated = isinstance(world, SimWorld)
    return Recorded(
        journal=session.journal.bytes(),
        trace=world.trace.hash if isinstance(world, SimWorld) else None,
        situations=world.situations.list_reached() if isinstance(world, SimWorld) else {},
        errors=tuple(errors),
        is_partial=is_partial,
        logs=world.logs(),
        environment={
            **({"software": dict(system.software)} if system.software else {}),
            **({} if simulated else {"began_ns": time_ns() - world.now_ns()}),
            **({"addresses": world.addresses()} if test.settings.leave_running else {}),
        },
    )


def _record_alarms(session: Session) -> None:
    """Records the exits of the nodes' processes, and the alarms in their logs."""
    world, system = session.world, session.system
    exits = [each for seen in session.processes for each in seen.exits]
    for seen in session.processes:
        session.recorder.observe("processes", seen)
    matches: dict[str, list[Match]] = {}
    more: dict[str, dict[str, Any]] = {"left_out": {}, "unread": {}, "sometimes": {}}
    for node in sorted(world.nodes):
        output = world.output(node)
        found = alarms.scan(
            output,
            began_ns=None if isinstance(world, SimWorld) else time_ns() - world.now_ns(),
            strict=system.logs_only_bugs,
            expected=[each.log for each in system.expected_exits if each.fault in session.test.families],
            exits=[each for each in exits if each.node == node],
        )
        failed, sometimes = alarms.assertions(output.assertions)
        matches[node] = [*found.matches, *failed[: alarms.MATCHES_MAX]]
        if left_out := found.left_out + len(failed[alarms.MATCHES_MAX :]):
            more["left_out"][node] = left_out
        if output.problem:
            more["unread"][node] = output.problem
        more["sometimes"] |= {
            name: has or more["sometimes"].get(name, False) for name, has in sometimes.items()
        }
    meta: dict[str, Any] = {name: each for name, each in more.items() if each}
    session.recorder.observe("logs", matches, **meta)
