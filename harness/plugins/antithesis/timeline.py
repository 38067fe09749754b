"""Runs the commands of an Antithesis test template, at the moments that their prefixes ask for.

One run is what Antithesis calls a timeline. The seed chooses one template, one `first_` command, the drivers, and one
`eventually_` or `finally_` command. Without drivers, the containers' own programs are the workload.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, NamedTuple, TypeVar, cast

import msgspec

from sunder.harness.common.errors import NodeProblem, refuse_unknown
from sunder.harness.core.interpreter import Worker
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.plugins.antithesis.checker import (
    DRIVERS,
    LAST,
    OWN_CHECKS,
    OWN_TRAFFIC,
    Ended,
    select_workloads,
)
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.running import NodesWorld
from sunder.harness.worlds.nodes.standbys import LOOK, read_traffic
from sunder.harness.worlds.services import COMMAND_OUTPUT, QUIET, Service, list_services
from sunder.history.generator import MS, NEVER, Ask, Context, Generator, Pending, Step
from sunder.history.op import NEMESIS, TEST_COMMAND, Op
from sunder.history.recorder import Recorder

T = TypeVar("T")

TEMPLATES = "/opt/antithesis/test/v1"

PARALLEL, SERIAL, SINGLETON, ANYTIME = DRIVERS
EVENTUALLY, FINALLY = LAST

LOOK_S = 0.5
"""The time between two looks at the files that commands write, and between two `anytime_` commands."""

LINES_MAX, LINE_MAX = 12, 300
"""How much of a failed command's output the history keeps. The run folder has more."""


class Command(NamedTuple):
    name: str
    path: str
    service: Service


class _Invoker(NamedTuple):
    """Runs one command. It has no connection."""

    execute: Callable[[Op], Awaitable[Op]]

    def prepare(self, op: Op) -> Op:
        return op

    async def invoke(self, op: Op, recorder: Recorder) -> Op:
        return await self.execute(op)

    def close(self) -> None: ...


class Template(Participant):
    """The commands of one run."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._commands: list[Command] = []
        self._last: Command | None = None
        self._slots = max(2, session.test.concurrency)
        self._free = [*range(self._slots)]
        """The numbers of the processes that run no command."""
        self._running: dict[asyncio.Task[None], Command] = {}
        self._numbers = count()
        self._interrupted = ""
        """A command that did not reach its own end."""
        self._is_stopping = False
        self._background: list[asyncio.Task[None]] = []
        self._read: dict[tuple[str, str], tuple[int, int]] = {}
        """For each service and file: how many lines have been read, and when."""
        self._packets: dict[str, tuple[int, int]] = {}
        """For each service: how many packets it had sent at the last look, and when that was."""
        self._sent_ns: dict[str, int] = {}
        self.end_ns = NEVER
        """The planned end of the drivers. A quiet period at this time, or later, ends the faults."""
        self._quiet_until_ns = 0
        self._healing = asyncio.Lock()

    async def set_up(self) -> None:
        """Finds the commands, and runs a `first_` command. Raises UsageError if the chosen template is unknown."""
        self._commands = await self._choose_template()
        self._last = self._choose(self._select(*LAST), "last")
        self._background.append(self.session.world.spawn(self._watch(), name="template-files"))
        if first := self._choose(self._select("first_"), "first"):
            await self._await_commands([self._start(first)], self._limit_s)

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Starts drivers during this block, and at least until the run's time is over."""
        world = self.session.world
        self.end_ns = world.now_ns() + self.session.test.time_ns
        starting = [world.spawn(each, name="template") for each in (self._drive(), self._check_anytime())]
        try:
            yield
            await world.sleep(max(0, self.end_ns - world.now_ns()))
        finally:
            await _cancel(starting)
        async with self._healing:  # the heal of a quiet period must end before the run's own heal begins
            pass

    async def wind_down(self) -> None:
        """Waits for the running commands, and kills those that take too long. An `eventually_` command waits less."""
        is_patient = not (self._last and self._last.name.startswith(EVENTUALLY))
        limit_s = self._limit_s if is_patient else self.session.test.recovery_time_seconds
        await self._await_commands([*self._running], limit_s)

    async def finish(self) -> None:
        """Runs the final check."""
        if not self._select(*DRIVERS):
            services = list_services(self.session.world)
            counts = {each.name: count_checks(await each.read_records()) for each in services}
            self.session.recorder.observe(OWN_CHECKS, counts)
            await self._await_traffic(select_workloads(counts, self.session.world.nodes))
            self.session.recorder.observe(OWN_TRAFFIC, {**self._sent_ns})
        last = self._last
        if last and last.name.startswith(FINALLY) and self._interrupted:
            if (other := self._choose(self._select(EVENTUALLY), "last")) is None:
                why = f"{last.name} may run only if all commands have finished, but {self._interrupted} was killed"
                self.session.recorder.observe("skipped-command", why)
            last = other
        if last:
            await self._await_commands([self._start(last)], self._limit_s)
        await _cancel(self._background)

    # Choices

    @property
    def _limit_s(self) -> float:
        return getattr(self.session.database, "command_seconds", math.inf)

    async def _choose_template(self) -> list[Command]:
        found: dict[str, list[Command]] = {}
        for service in list_services(self.session.world):
            for template in await service.list_folder(TEMPLATES):
                for name in await service.list_folder(f"{TEMPLATES}/{template}"):
                    found.setdefault(template, []).append(
                        Command(name, f"{TEMPLATES}/{template}/{name}", service)
                    )
        names = sorted(name for name in found if any(each.name.startswith(DRIVERS) for each in found[name]))
        names = names or sorted(found)
        name = getattr(self.session.database, "template", "") or self._choose(names, "name") or ""
        if name and name not in names:
            raise refuse_unknown("template", name, names)
        return found.get(name, [])

    def _select(self, *prefixes: str) -> list[Command]:
        return [each for each in self._commands if each.name.startswith(prefixes)]

    def _choose(self, choices: Sequence[T], *purpose: str | int) -> T | None:
        return choices[self.session.draw("template", *purpose) % len(choices)] if choices else None

    async def _drive(self) -> None:
        """Starts one singleton, or parallel and serial drivers without end."""
        first = self._choose(self._select(PARALLEL, SERIAL, SINGLETON), "driver")
        if first and first.name.startswith(SINGLETON):
            self._start(first)
            return
        for number in count():
            if (command := self._choose(self._select(PARALLEL, SERIAL), "driver", number)) is None:
                return
            # One process stays free for `anytime_` commands.
            await self._await_drivers(0 if command.name.startswith(SERIAL) else self._slots - 2)
            self._start(command)
            if command.name.startswith(SERIAL):
                await self._await_drivers(0)
            await asyncio.sleep(1 / self.session.test.rate)

    async def _await_drivers(self, running_max: int) -> None:
        """Waits until at most this many drivers run."""
        while (
            len(own := [t for t, each in self._running.items() if not each.name.startswith(ANYTIME)])
            > running_max
        ):
            await asyncio.wait(own, return_when=asyncio.FIRST_COMPLETED)

    async def _check_anytime(self) -> None:
        for number in count():
            if (command := self._choose(self._select(ANYTIME), "anytime", number)) is None:
                return
            await asyncio.wait([self._start(command)])
            await asyncio.sleep(LOOK_S)

    # One command

    def _start(self, command: Command) -> asyncio.Task[None]:
        task = self.session.world.spawn(self._run(command, self._free.pop(0)), name=command.name)
        self._running[task] = command
        return task

    async def _run(self, command: Command, process: int) -> None:
        session, name = self.session, command.service.name
        invoker = _Invoker(partial(self._execute, command))
        worker = Worker(lambda _process, _node: invoker, session.recorder, session.errors, process)
        ask, node = Ask(TEST_COMMAND, command.name), name if name in session.world.nodes else None
        done = worker.complete(worker.begin(ask, node) or await worker.perform())
        self._free.append(process + self._slots * (done.type == "info"))
        del self._running[cast("asyncio.Task[None]", asyncio.current_task())]

    async def _execute(self, command: Command, asked: Op) -> Op:
        service = command.service
        file = COMMAND_OUTPUT.format(next(self._numbers))
        self._read[service.name, file] = 0, asked.time
        outcome = await service.run(command.path, file)
        is_stopped = self._is_stopping and bool(outcome.status)
        status = None if is_stopped else outcome.status
        lines = [line[:LINE_MAX] for line in outcome.output.splitlines() if line.strip()][-LINES_MAX:]
        ended = Ended(service.name, status, tuple(lines if status else ()), is_stopped)
        error = "sunder killed it, because its time was over" if is_stopped else outcome.problem
        if outcome.has_started:
            await self._collect(service, file)
            if status is None:
                self._interrupted = command.name
        kind = "ok" if status == 0 else "info" if outcome.has_started else "fail"
        meta = {
            name: value for name, value in msgspec.to_builtins(ended).items() if value or name == "status"
        }
        return asked.complete_as(kind, error=f"exit status {status}" if status else error or None, **meta)

    async def _await_commands(self, tasks: Sequence[asyncio.Task[None]], limit_s: float) -> None:
        """Waits for these commands, and kills them after the time limit."""
        late = (await asyncio.wait(tasks, timeout=limit_s))[1] if tasks else set[asyncio.Task[None]]()
        self._is_stopping = True
        while late:
            for service in {self._running[task].service for task in late if task in self._running}:
                await service.kill_commands()
            _, late = await asyncio.wait(late, timeout=LOOK_S)
        self._is_stopping = False
        for task in tasks:
            task.result()

    # What commands write

    async def _read_new_lines(self, service: Service, file: str) -> list[tuple[str, int, int]]:
        """Returns the new lines of a file, each with the earliest and the latest time at which it was written."""
        now_ns = self.session.world.now_ns
        asked_ns, lines = now_ns(), await service.read_lines(file)
        known, since_ns = self._read.get((service.name, file), (0, 0))
        self._read[service.name, file] = len(lines), asked_ns
        return [(line, since_ns, now_ns()) for line in lines[known if known <= len(lines) else 0 :]]

    async def _collect(self, service: Service, file: str) -> None:
        lines = await self._read_new_lines(service, file)
        self.session.cluster.assertions.setdefault(service.name, []).extend(lines)

    async def _watch(self) -> None:
        """Grants quiet periods. Without drivers, also notes which containers send packets."""
        with_commands = dict.fromkeys(each.service for each in self._commands)
        while True:
            for service in with_commands if self._select(*DRIVERS) else list_services(self.session.world):
                for line, _, _ in await self._read_new_lines(service, QUIET):
                    request, _, seconds = line.partition(" ")
                    await self._stop_faults(float(seconds) if seconds.replace(".", "", 1).isdecimal() else 0)
                    await service.touch(f"{QUIET}-{request}")
            if not self._select(*DRIVERS):
                await self._note_traffic()
            await asyncio.sleep(LOOK_S)

    def _list_running(self) -> list[RunningNode]:
        world = self.session.world
        return [e for e in world.list_watched() if e.is_launched] if isinstance(world, NodesWorld) else []

    async def _note_traffic(self) -> None:
        for node in self._list_running():
            with suppress(NodeProblem):  # the next look tries again
                now_ns = self.session.world.now_ns()
                packets = read_traffic((await node.remote.run(LOOK)).output).packets
                known, since_ns = self._packets.get(node.name, (packets, 0))
                self._packets[node.name] = packets, now_ns
                if packets > known:
                    self._sent_ns[node.name] = since_ns

    async def _await_traffic(self, names: Sequence[str]) -> None:
        """Gives these containers the time of a recovery to send again, because a client may back off after a fault."""
        world = self.session.world
        began_ns, running = world.now_ns(), [each.name for each in self._list_running() if each.name in names]
        while running and world.now_ns() < began_ns + self.session.test.recovery_ns:
            if any(self._sent_ns.get(each, 0) >= began_ns for each in running):
                return
            await asyncio.sleep(LOOK_S)

    # Quiet periods

    async def _stop_faults(self, seconds: float) -> None:
        """Heals all faults, and holds back further ones for this long."""
        session, earlier_ns = self.session, self._quiet_until_ns
        async with self._healing:
            if session.recorder.phase == "safety" and earlier_ns <= session.world.now_ns():
                self._quiet_until_ns = NEVER
                while session.recorder.depth(NEMESIS):
                    await asyncio.sleep(LOOK_S / 10)
                await session.nemesis.heal_all()
            elif session.recorder.phase == "heal":
                while session.recorder.phase == "heal":
                    await asyncio.sleep(LOOK_S / 10)
            self._quiet_until_ns = max(earlier_ns, session.world.now_ns() + int(seconds * 1e9))

    def delay_faults(self, faults: Generator) -> Generator:
        """Returns a generator whose time stands still until the `first_` command has ended, and during quiet periods."""
        # The times of a replay include the time before the faults already.
        return _Pausable(faults, self, paused_ns=0 if self.session.test.schedule is None else None)

    def is_quiet(self, now_ns: int) -> bool:
        return now_ns < self._quiet_until_ns


class _Pausable(msgspec.Struct, frozen=True):
    gen: Generator
    template: Template
    lag_ns: int = 0
    paused_ns: int | None = None

    def op(self, ctx: Context) -> Step | None:
        lag_ns = self.lag_ns + (0 if self.paused_ns is None else ctx.time - self.paused_ns)
        if self.template.is_quiet(ctx.time):
            paused = msgspec.structs.replace(self, lag_ns=lag_ns, paused_ns=ctx.time)
            return (Pending(ctx.time + 100 * MS), paused) if ctx.time < self.template.end_ns else None
        if (step := self.gen.op(msgspec.structs.replace(ctx, time=ctx.time - lag_ns))) is None:
            return None
        ask, gen = step
        if isinstance(ask, Pending) and ask.until != NEVER:
            ask = Pending(
                min(ask.until + lag_ns, ctx.time + 100 * MS)
            )  # a quiet period may begin at any time
        return ask, _Pausable(gen, self.template, lag_ns)


def count_checks(records: Sequence[str]) -> int:
    """Counts the conditions that a container's programs have evaluated. Those before `setup_complete` tested no fault."""
    checks = 0
    for line in records:
        with suppress(msgspec.DecodeError, RecursionError):  # the checker `logs` judges such lines
            match msgspec.json.decode(line):
                case {"antithesis_setup": _}:
                    checks = 0
                case {"antithesis_assert": {"hit": True, "assert_type": "always" | "sometimes"}}:
                    checks += 1
                case _:
                    pass
    return checks


async def _cancel(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Cancels tasks. If one has failed before, raises its error."""
    for task in tasks:
        task.cancel()
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result
