"""A node in lockstep. It implements `RunningNode` with requests to the supervisor."""

import io
import os
import shlex
import tarfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from signal import Signals
from typing import IO

from msgspec.structs import replace

from sunder import lockstep
from sunder.checkers.health.origins import FATAL_SIGNALS
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.logs.stack_traces import select_own
from sunder.harness.core.spec.running_world import Reply, State
from sunder.harness.worlds.lockstep.blueprint import CLIENTS, Blueprint
from sunder.harness.worlds.lockstep.controller import compose_service, node_commands, sensors, supervisor
from sunder.harness.worlds.nodes.agents.logs import UNREACHABLE, WRITTEN
from sunder.harness.worlds.nodes.assertion_files import list_paths
from sunder.harness.worlds.nodes.log_files import lost_at
from sunder.harness.worlds.nodes.node import ENDED, HEALTH_S, HiddenExits, RunningNode, parse_ended, reason_in
from sunder.harness.worlds.nodes.program import ASSERTIONS, FOLDER, VERSION, Program
from sunder.harness.worlds.nodes.remote import RemoteBroken
from sunder.harness.worlds.processes import ENDING_SIGNALS, Signal
from sunder.history.alarms import ENDLESS_LOOP, RESTARTED, VANISHED, Exit, Frame, Gap
from sunder.lockstep import CONTROLLER, Command

RECENT_NS = 1_000_000_000
NO_DATA = (ASSERTIONS, "/var/log", "/dev", "/proc", "/sys")
STDERR = 2
CALLERS = CONTROLLER, CLIENTS
WRAPPER_NS = 100_000_000
"""A start script ends at most this long after its server."""


class SimulatedNode(RunningNode):
    def __init__(
        self, name: str, address: str, program: Program, blueprint: Blueprint, *, has_data: bool
    ) -> None:
        """With `has_data`, the program's directory is a disk of its own."""
        shell, table = node_commands.Shell(name, blueprint.command), sensors.SimulatedProcessTable(name)
        super().__init__(name, address, program, shell, table, sensors.SimulatedLogFiles(name))
        self.children = sensors.SimulatedChildren(name)
        self._blueprint, self._has_data = blueprint, has_data
        self._restarts = compose_service.RestartPolicy(
            blueprint.restart, self.launch_now
        )  # it ignores `depends_on`
        self.job = -1
        """The supervisor's number for the last launch."""
        self._version = ""
        self._ended_bytes = 0
        """How much of the file ENDED was read."""
        self._deaths: list[lockstep.Death] = []
        self._asserted: dict[str, bytearray] = {}
        """All that was ever written to each file with assertions."""
        self._only_connects = False
        """Whether a check of its readiness has passed without any message or command."""
        self._ready_opener: int | None = None
        """The process that had opened the port when the last check passed."""

    def _make_command(self, words: Sequence[str], environment: dict[str, str]) -> Command:
        usual = self._blueprint.command
        return replace(usual, words=(*words,), environment={**usual.environment, **environment})

    # The program

    async def start_program(self) -> bool:
        if await self.state() != "dead":  # the node of an image has started with its machine
            return False
        declared, entrypoint = self.program.command, self._blueprint.entrypoint
        if entrypoint is None:
            words = ["bash", "-c", declared] if isinstance(declared, str) else declared
        else:
            own = shlex.split(declared) if isinstance(declared, str) else declared
            words = [*entrypoint, *own] if own else self._blueprint.command.words
        compose_service.empty_temporary_folders(
            self.name, self._blueprint, self.program, has_data=self._has_data
        )
        command = self._make_command(words, self.launch_environment)
        self.job, self.pid = supervisor.start(
            self.name, command, is_program=True, ends_with_first=entrypoint is not None
        )
        self._version = self.environment.get(VERSION, "")
        self._restarts.watch(self.job)
        return True

    async def send(self, name: Signal) -> None:
        if name in ENDING_SIGNALS:  # the node stays down until the heal
            self._restarts.cancel()
        if name == "TERM":
            stop_signal = Signals[f"SIG{self._blueprint.stop_signal}"]
            supervisor.signal_program(self.name, stop_signal, stopping=self.job)
        else:
            supervisor.signal_program(self.name, Signals[f"SIG{name}"])

    async def state(self) -> State:
        return supervisor.read_state(self.name)

    async def unready(self) -> str:
        """Most checks only connect. Once one has passed, the supervisor knows whether the next would, at far less cost."""
        before = supervisor.find_listener(self.name, self.program.port, CALLERS)
        if before and before.opener == self._ready_opener and self._only_connects and not self.is_unplugged:
            return ""
        problem = await super().unready()
        self._ready_opener = before.opener if before and not problem else None
        if self._ready_opener and not self._only_connects:
            self._only_connects = supervisor.find_listener(self.name, self.program.port, CALLERS) == before
        return problem

    async def exit(self) -> str:
        status = supervisor.read_status(self.job)
        return "" if status is None else f"exit status {status}"

    async def take_hidden_exits(self, *, is_dead: bool) -> HiddenExits:
        lines = b""
        with suppress(FileNotFoundError):
            new = supervisor.read_file(self.name, ENDED, self._ended_bytes)
            lines = new[: new.rfind(b"\n") + 1]
        self._ended_bytes += len(lines)
        exits = parse_ended(lines.decode(errors="replace").splitlines())
        known, self._deaths = len(self._deaths), supervisor.list_deaths(self.name)
        loops = [(each.name, ENDLESS_LOOP) for each in self._deaths[known:] if each.is_loop]
        return HiddenExits([*loops, *exits], first_status=supervisor.read_status(self.job))

    async def kill_children(self) -> None:
        if self.job >= 0 and await self.exit() and await self.state() != "dead":
            await self.signal("KILL")

    async def version(self) -> str:
        return "" if await self.state() == "dead" else self._version

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        return self._blueprint.software

    def read_end_ns(self) -> int | None:
        return supervisor.read_end_ns(self.name) if supervisor.read_state(self.name) == "dead" else None

    @property
    def will_restart(self) -> bool:
        return self._restarts.is_active

    async def cancel_start(self) -> None:
        await super().cancel_start()
        self._restarts.cancel()

    async def is_healthy(self) -> bool:
        if not (words := self._blueprint.health_check):
            return True
        with suppress(RemoteBroken):
            return (await node_commands.run(self.name, self._make_command(words, {}), HEALTH_S)).status == 0
        return False

    async def unplug(self) -> None:
        supervisor.unplug(self.name)
        self.is_unplugged = True

    async def plug_in(self) -> None:
        supervisor.plug_in(self.name)

    def list_gaps(self) -> list[Gap]:
        return [_convert_gap(each) for each in supervisor.list_gaps(self.name) if each.failed_ns is None]

    def list_writes_after_errors(self) -> list[tuple[int, bool]]:
        return supervisor.list_writes_after_errors(self.name)

    def find_stack(self, ended: Exit) -> tuple[Frame, ...]:
        if ended.how not in (ENDLESS_LOOP, RESTARTED, VANISHED, *FATAL_SIGNALS):
            return ()
        for each in reversed(supervisor.list_deaths(self.name)):
            is_alike = each.is_loop == (ended.how == ENDLESS_LOOP) and not (
                ended.child and ended.program != each.name
            )
            if is_alike and ended.running_ns - WRAPPER_NS <= each.at_ns <= ended.at_ns:
                return tuple(map(Frame, select_own(each.functions)))
        return ()

    def find_gap(self, ended: Exit) -> Gap | None:
        for each in () if ended.cause else reversed(supervisor.list_gaps(self.name)):
            if each.failed_ns is not None and ended.running_ns - WRAPPER_NS <= each.failed_ns <= ended.at_ns:
                return _convert_gap(each)
        return None

    # Commands and files

    async def run_command(self, command: Sequence[str]) -> Reply:
        described = self._make_command(command, self.program.environment)
        return await node_commands.run(self.name, described, self.program.start_seconds)

    async def kill_background_commands(self) -> None:
        supervisor.kill_commands(self.name)

    async def write(self, path: str, content: bytes) -> None:
        try:
            supervisor.write_file(self.name, os.path.join(FOLDER, path), content, is_input=self.job < 0)
        except OSError as problem:
            raise NodeProblem(f"{path} could not be written on {self.name}: {problem.strerror}") from None

    async def empty_data(self) -> None:
        supervisor.empty_data(self.name)

    async def pack_files(self, pattern: PurePosixPath, archive: IO[bytes]) -> PurePosixPath:
        top = next(each for each in pattern.parents if not {*"*?["} & {*str(each)})
        with tarfile.open(fileobj=archive, mode="w") as tar:
            for path in supervisor.list_files(self.name, str(top)):
                entry, content = tarfile.TarInfo(path[1:]), supervisor.read_file(self.name, path)
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
        return PurePosixPath("/")

    async def written_outside(self) -> list[str]:
        spared = tuple(f"{each.rstrip('/')}/" for each in (self.program.directory, *NO_DATA))
        since_ns = time.monotonic_ns() - RECENT_NS
        return supervisor.list_stores(self.name, since_ns, spared)

    # The output

    async def read_output(self, *, is_dead: bool, is_last: bool) -> None:
        """The supervisor keeps each write, even if its file is emptied. Only what goes to /dev/null is lost."""
        needs_stderr = self.server and not (is_dead or self.program.logs)
        if needs_stderr and supervisor.find_stream(self.name, self.server_pid, STDERR) == os.devnull:
            self.log_files.problem = lost_at(os.devnull)
        new = supervisor.take_assertions(self.name)
        for path, piece in new:
            self._asserted.setdefault(path, bytearray()).extend(piece)
        for path in dict(new):
            content = self._asserted[path].decode(errors="replace")
            self.assertions.add_content(path, content, self.pid, self._running_ns)

    async def log_end(self) -> str:
        printed = b"".join(piece for _, piece in supervisor.read_log(self.name))
        reason = reason_in(printed[-20_000:].decode(errors="replace"))
        for each in reversed(supervisor.list_gaps(self.name)):
            if each.failed_ns is not None or _convert_gap(each).is_quoted_in(reason):
                return f"{each.text} (try --world docker); {reason}"
        return reason

    async def find_assertion_files(self) -> list[str]:
        processes = supervisor.list_processes(self.name)
        return sorted({path for each in processes for path in list_paths(each.variables, each.folder)})

    async def write_controls(self, wanted: Sequence[tuple[str, str, str]]) -> list[tuple[str, str]]:
        def write(kind: str, place: str, line: str) -> tuple[str, str]:
            if not supervisor.has_process(self.name, self.server_pid):
                return place, UNREACHABLE
            try:
                return supervisor.write_control(self.name, self.server_pid, kind, place, line), WRITTEN
            except OSError as problem:
                return "nowhere" if kind == "stream" else place, str(problem.strerror).lower()

        return [write(*each) for each in wanted]


def _convert_gap(gap: lockstep.Gap) -> Gap:
    return Gap(gap.node, gap.text, gap.symptom, gap.at_ns, gap.last_ns)
