"""A node in lockstep. The supervisor knows its processes, its files and its output, so no shell has to look for them."""

from __future__ import annotations

import asyncio
import io
import os
import shlex
import signal
import tarfile
import time
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from itertools import count
from pathlib import PurePosixPath
from typing import IO

from msgspec.structs import replace

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.core.spec.running_world import Output, Reply, State, Written
from sunder.harness.worlds.lockstep.blueprint import Blueprint
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.nodes.agents.logs import UNREACHABLE, WRITTEN
from sunder.harness.worlds.nodes.assertion_files import list_paths
from sunder.harness.worlds.nodes.callers import Callers
from sunder.harness.worlds.nodes.children import Children, End
from sunder.harness.worlds.nodes.listener import WRAPPERS, Elder, Listener, Server
from sunder.harness.worlds.nodes.log_files import LogFiles, lost_at
from sunder.harness.worlds.nodes.node import EXIT, HEALTH_S, RunningNode, reason_in
from sunder.harness.worlds.nodes.program import ASSERTIONS, BEGUN, FOLDER, SDK_OUTPUT, VERSION, Program
from sunder.harness.worlds.nodes.remote import TIMEOUT_S, Remote, RemoteBroken
from sunder.harness.worlds.processes import Signal
from sunder.lockstep import Command, Pieces
from sunder.models.logs import BYTES_MAX

RECENT_NS = 1_000_000_000
NO_DATA = (ASSERTIONS, "/var/log", "/dev", "/proc", "/sys")

RESTART_S, RESTART_S_MAX, STEADY_S = 0.1, 60.0, 10.0
"""As in Docker, the time before a restart doubles each time, until the program has run for STEADY_S."""


async def run_command(node: str, command: Command, limit_s: float) -> Reply:
    """Runs a command on a node. Raises RemoteBroken if it does not end in time."""
    job, _ = supervisor.start(node, command)
    try:
        status, output = await limits.in_thread(limit_s, supervisor.wait, job)
    except (TimeoutError, asyncio.CancelledError) as problem:
        supervisor.signal_job(job, signal.SIGKILL)
        if isinstance(problem, TimeoutError):
            raise RemoteBroken(f"a command on {node} took more than {limit_s:g} s") from None
        raise
    return Reply(status, output.decode(errors="replace"))


def split_lines(pieces: Pieces) -> tuple[list[bytes], list[int]]:
    """Returns the lines of some output, and the time at which each was complete.

    >>> split_lines([(1, b"a\\nb"), (2, b"c\\n"), (3, b"d")])
    ([b'a', b'bc', b'd'], [1, 2, 3])
    """
    lines, times, rest = list[bytes](), list[int](), b""
    for at_ns, piece in pieces:
        *whole, rest = (rest + piece).replace(b"\r\n", b"\n").replace(b"\r", b"\n").split(b"\n")
        lines += whole
        times += [at_ns] * len(whole)
    return ([*lines, rest], [*times, pieces[-1][0]]) if rest else (lines, times)


class _Shell(Remote):
    """Starts a new shell for each command."""

    def __init__(self, node: str, usual: Command) -> None:
        super().__init__(node)
        self._usual = usual

    async def run(self, command: str, timeout_s: float = TIMEOUT_S, content: bytes = b"") -> Reply:
        assert not content, "files are written by `SimulatedNode.write`"
        return await run_command(self.called, replace(self._usual, words=("bash", "-c", command)), timeout_s)


class _Listener(Listener):
    async def _find(self) -> Server | None:
        found = supervisor.find_server(self._remote.called, self.port)
        return found and Server(
            0, found.pid, frozenset([str(found.opener)]), not WRAPPERS.isdisjoint(found.parent_names)
        )

    async def list_ports(self) -> frozenset[int]:
        return frozenset(supervisor.list_ports(self._remote.called))

    async def _list_elders(self, first: int, server: Server) -> list[Elder]:
        return [
            Elder({*each.names}, each.has_socket)
            for each in supervisor.list_processes(self._remote.called)
            if each.pid < server.pid
        ]

    async def _stat(self, pid: int) -> list[str]:
        return ["0"] * 20 if supervisor.has_process(self._remote.called, pid) else []


class _Children(Children):
    async def _take(self, first: int, server: int, *, is_dead: bool) -> Sequence[End]:
        self.ordinary = self.ordinary or 0
        return [
            End(name, status, age_ns, is_fork, parent == server)
            for name, status, age_ns, is_fork, parent in supervisor.take_child_exits(self._node)
        ]


class _LogFiles(LogFiles):
    def outputs(self, zero_ns: int) -> dict[str, Output]:
        found: dict[str, tuple[list[tuple[int, bytes]], bool]] = {}
        for path, _, _, is_stderr, pieces in supervisor.list_written(self._remote.called, with_logs=True):
            if pieces:  # a log may have been rotated, or deleted and written anew
                found[path] = [*(found[path][0] if path in found else ()), *pieces], is_stderr
                if sum(len(piece) for _, piece in pieces) >= BYTES_MAX:
                    self.problem = f"{path} is larger than {BYTES_MAX // 10**6} MB"
        outputs: dict[str, Output] = {}
        for path, (pieces, is_stderr) in found.items():
            lines, times = split_lines(pieces)
            written = [Written(line, at_ns - zero_ns, at_ns - zero_ns) for line, at_ns in enumerate(times)]
            outputs[path] = Output(b"\n".join(lines).decode(errors="replace"), written, is_stderr=is_stderr)
        return outputs


class SimulatedNode(RunningNode):
    def __init__(
        self, name: str, address: str, program: Program, blueprint: Blueprint, *, has_data: bool
    ) -> None:
        """With `has_data`, the program's directory is a disk of its own."""
        super().__init__(name, address, _Shell(name, blueprint.command), program)
        self.blueprint, self._has_data = blueprint, has_data
        self.log_files = _LogFiles(self.remote)
        self.children = _Children(name)
        self._asserted: dict[str, bytearray] = {}
        """All that was ever written to each file with assertions."""
        self.job = -1
        """The supervisor's number for the last launch."""
        self._version = ""
        self._restarter: asyncio.Task[None] | None = None

    def make_command(self, words: Sequence[str], environment: dict[str, str]) -> Command:
        usual = self.blueprint.command
        return replace(usual, words=(*words,), environment={**usual.environment, **environment})

    # The program

    async def _launch(self) -> bool:
        if await self.state() != "dead":  # the node of an image has started with its machine
            return False
        given, entrypoint = self.program.command, self.blueprint.entrypoint
        if entrypoint is None:
            words = ["bash", "-c", given] if isinstance(given, str) else given
        else:
            own = shlex.split(given) if isinstance(given, str) else given
            words = [*entrypoint, *own] if own else self.blueprint.command.words
        command = self.make_command(
            words, {SDK_OUTPUT: f"{ASSERTIONS}/start-{self._launches}", **self.environment}
        )
        self._empty_temporary_folders()
        self.job, self.pid = supervisor.start(
            self.name, command, is_program=True, ends_with_first=entrypoint is not None
        )
        self._version = self.environment.get(VERSION, "")
        if self.blueprint.restart != "no" and self._restarter is not asyncio.current_task():
            self._cancel_restarts()
            self._restarter = asyncio.create_task(self._restart_after_exits())
        return True

    def _empty_temporary_folders(self) -> None:
        def resolve(path: str) -> PurePosixPath:
            return PurePosixPath(supervisor.resolve(self.name, os.path.join(FOLDER, path)))

        blueprint, program = self.blueprint, self.program
        for folder in map(resolve, blueprint.temporary):
            lasting = map(
                resolve, (FOLDER, *blueprint.volumes, *blueprint.files, *program.files, *program.trees)
            )
            kept, data = [each for each in lasting if folder in each.parents], resolve(program.directory)
            loses_data = data.is_relative_to(folder) and not any(map(data.is_relative_to, kept))
            if data in folder.parents or (loses_data and any(data in each.parents for each in kept)):
                raise UsageError(
                    f"lockstep cannot keep only a part of {data} in the tmpfs {folder}: use --world docker"
                )
            if loses_data and self._has_data:
                supervisor.empty_data(self.name)  # the journal of the disk must know
            if self._has_data:
                kept.append(data)
            supervisor.empty_folder(self.name, str(folder), kept=[*map(str, kept)])

    @property
    def will_restart(self) -> bool:
        if self._restarter is not None and self._restarter.done():
            self._restarter.result()  # a restart that has failed is an error of the harness
            self._restarter = None
        return self._restarter is not None

    async def cancel_start(self) -> None:
        await super().cancel_start()
        self._cancel_restarts()

    async def is_healthy(self) -> bool:
        words = self.blueprint.health_check
        with suppress(RemoteBroken):
            return not (
                words and (await run_command(self.name, self.make_command(words, {}), HEALTH_S)).status
            )
        return False

    def _cancel_restarts(self) -> None:
        if self._restarter is not None:
            self._restarter.cancel()
        self._restarter = None

    async def _restart_after_exits(self) -> None:
        """Does what the engine does for `restart` in a compose file. Each exit is still recorded."""
        (policy, _, limit), delay_s = self.blueprint.restart.partition(":"), 0.0
        for _ in range(int(limit or 0)) or count():
            began = time.monotonic()
            status, _ = await limits.in_thread(None, supervisor.wait, self.job)
            if policy == "on-failure" and not status:
                return
            is_steady = time.monotonic() > began + STEADY_S
            delay_s = RESTART_S if is_steady else min(max(RESTART_S, 2 * delay_s), RESTART_S_MAX)
            await asyncio.sleep(delay_s)
            await self.launch_now()  # the engine knows nothing of `depends_on`

    async def answers(self, limit_s: float) -> bool:
        """Before the run, a program that will be restarted may exit, for example until its peers are ready."""
        end = time.monotonic() + limit_s
        while not await super().answers(end - time.monotonic()):
            if not (not self.neighbours and self.will_restart and time.monotonic() < end):
                return False
            await asyncio.sleep(RESTART_S)
        return True

    async def stays_dead(self) -> bool:
        return await super().stays_dead() and not self.will_restart

    def _begin(self, began_ns: int) -> None:
        super()._begin(began_ns)
        self._listener = _Listener(self.remote, self.program.port)

    def _record(self, ended: Sequence[tuple[str, str]], cause: str) -> None:
        """Gives the exit of the whole program its exact time."""
        known = len(self.exits)
        super()._record(ended, cause)
        if ended and supervisor.read_state(self.name) == "dead":
            at_ns = max(supervisor.read_end_ns(self.name), self._running_ns)
            self.exits[known:] = [
                e if e.program else replace(e, running_ns=at_ns - 1, at_ns=at_ns) for e in self.exits[known:]
            ]

    async def state(self) -> State:
        return supervisor.read_state(self.name)

    async def exit(self) -> str:
        status = supervisor.read_status(self.job)
        return "" if status is None else f"exit status {status}"

    async def list_callers(self) -> Callers | None:
        accepted, callers = supervisor.list_callers(self.name)
        return Callers(accepted, {(address, port): segments for address, port, segments in callers})

    async def version(self) -> str:
        return "" if await self.state() == "dead" else self._version

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        return self.blueprint.software

    async def _send(self, name: Signal) -> None:
        if name in ("KILL", "TERM"):  # the node stays down until the heal
            self._cancel_restarts()
        if name == "TERM":
            supervisor.signal_program(
                self.name, signal.Signals[f"SIG{self.blueprint.stop_signal}"], stopping=self.job
            )
        else:
            supervisor.signal_program(self.name, signal.Signals[f"SIG{name}"])

    async def kill_children(self) -> None:
        if self.job >= 0 and await self.exit() and await self.state() != "dead":
            await self.signal("KILL")

    async def pause_for(self, seconds: float) -> State:
        await self._send("STOP")
        try:
            await asyncio.sleep(seconds)
            return await self.state()
        finally:
            await self._send("CONT")

    async def announce_run(self) -> None:
        supervisor.write_file(self.name, BEGUN, b"")

    # Commands

    async def _execute(self, command: Sequence[str]) -> Reply:
        described = self.make_command(command, self.program.environment)
        return await run_command(self.name, described, self.program.start_seconds)

    async def kill_background_commands(self) -> None:
        supervisor.kill_commands(self.name)

    async def keep_command(self, family: str, command: str) -> None:
        """Does nothing, because no node outlives the run."""

    # Files

    async def write_files(self) -> None:
        for path, content in self.program.files.items():
            await self.write(path, content)

    async def write(self, path: str, content: bytes) -> None:
        try:
            supervisor.write_file(self.name, os.path.join(FOLDER, path), content, is_input=not self._launches)
        except OSError as problem:
            raise NodeProblem(f"{path} could not be written on {self.name}: {problem.strerror}") from None

    async def wipe(self) -> None:
        await self.signal("KILL")
        await self.kill_background_commands()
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
        written = supervisor.list_written(self.name)
        return sorted(
            {
                path
                for path, last_ns, is_log, *_ in written
                if not is_log and last_ns > since_ns and not path.startswith(spared)
            }
        )

    async def log_end(self) -> str:
        return reason_in(
            b"".join(piece for _, piece in supervisor.read_log(self.name))[-20_000:].decode(errors="replace")
        )

    async def _read_log_files(self, is_dead: bool) -> None:
        """Only looks where the standard error leads, because the supervisor sees each write."""
        is_needed = self._listener.server and not (is_dead or self.program.logs)
        if is_needed and supervisor.find_stream(self.name, self._server_pid, 2) == os.devnull:
            self.log_files.problem = lost_at(os.devnull)

    async def write_controls(self, wanted: Sequence[tuple[str, str, str]]) -> list[tuple[str, str]]:
        def write(kind: str, place: str, line: str) -> tuple[str, str]:
            if not supervisor.has_process(self.name, self._server_pid):
                return place, UNREACHABLE
            try:
                return supervisor.write_control(self.name, self._server_pid, kind, place, line), WRITTEN
            except OSError as problem:
                return "nowhere" if kind == "stream" else place, str(problem.strerror).lower()

        return [write(*each) for each in wanted]

    async def find_assertion_files(self) -> list[str]:
        return sorted(
            {
                path
                for each in supervisor.list_processes(self.name)
                for path in list_paths(each.variables, each.folder)
            }
        )

    async def _read_assertions(self, is_dead: bool) -> None:
        """The supervisor keeps each write, so nothing is lost when a file is emptied."""
        new = supervisor.take_assertions(self.name)
        for path, piece in new:
            self._asserted.setdefault(path, bytearray()).extend(piece)
        for path in dict(new):
            self.assertions.add_content(
                path, self._asserted[path].decode(errors="replace"), self.pid, self._running_ns
            )

    async def _read_files(self, *patterns: str) -> dict[str, list[str]]:
        status = supervisor.read_status(self.job)
        found = {} if status is None else {EXIT: [str(status)]}
        for path, *_ in supervisor.list_written(self.name):
            if any(fnmatchcase(path, each) for each in patterns):
                with suppress(FileNotFoundError):
                    whole, newline, _ = supervisor.read_file(
                        self.name, path, self._read.get(path, 0)
                    ).rpartition(b"\n")
                    found[path] = whole.decode(errors="replace").split("\n") if newline else []
                    self._read[path] = self._read.get(path, 0) + len(whole + newline)
        return found
