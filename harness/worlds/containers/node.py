"""A node in a container that may lack a shell, Python and iptables.

The Docker engine starts, pauses and kills the container. A helper container injects the network faults: its shell
enters the node's network namespace.
"""

import asyncio
import contextlib
import glob
import io
import tarfile
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import PurePosixPath
from typing import IO, Any, ClassVar

import docker.errors

from sunder.checkers.health.origins import FATAL_SIGNALS
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.running_world import Reply, State
from sunder.harness.worlds.containers.compose import Service, unescape
from sunder.harness.worlds.containers.engine import ContainerShell, Engine, ask_engine
from sunder.harness.worlds.containers.lifecycle import read_health_check
from sunder.harness.worlds.nodes.agents.guard import STOPPING
from sunder.harness.worlds.nodes.assertion_files import call_agent, list_paths
from sunder.harness.worlds.nodes.children import AccountedChildren
from sunder.harness.worlds.nodes.node import (
    HEALTH_S,
    POLL_S_MAX,
    HiddenExits,
    NotReady,
    connection_problem,
    reason_in,
)
from sunder.harness.worlds.nodes.program import VERSION, Program
from sunder.harness.worlds.nodes.shell_node import LOG_S, SHARED_FOLDERS, ShellNode
from sunder.harness.worlds.processes import SIGNALS, Signal
from sunder.history.alarms import GAP
from sunder.history.cluster_state import OUT_OF_MEMORY, STOPPED

SDK_FILE = "/sunder-assertions.jsonl"
"""The file in a container to which the Antithesis SDK writes. The SDK empties it at each start."""

SDK_FILE_IN_MEMORY = f"/dev/shm{SDK_FILE}"
"""Replaces SDK_FILE if the files of the container are read-only."""

FOLLOWED = "/run/sunder-assertions"
"""The file in the helper with the output of agents/logs.py."""

EVENT_ATTEMPTS = 3

STEADY_S = 20.0
"""A program counts as started if it has run for this long without opening its port. Without a port, a tenth suffices."""

HARMLESS = ("1", "10", "12")
"""The numbers of SIGHUP, SIGUSR1 and SIGUSR2, which usually tell a program to read its settings or to open its logs again."""


class ContainerNode(ShellNode):
    keeps_network = False
    shared_folders = SHARED_FOLDERS
    mechanisms: ClassVar[Mapping[Signal, str]] = SIGNALS | {
        "KILL": "docker kill, which kills all processes of the container",
        "TERM": "the stop signal of the service or its image",
        "STOP": "docker pause, which freezes all processes of the container",
        "CONT": "docker unpause",
    }

    def __init__(
        self, name: str, address: str, program: Program, container: str, client: Engine, helper: str
    ) -> None:
        """`helper` is the container whose shell injects the network faults.

        `client` is the connection to the engine through which this shell is opened.
        """
        self.container = container
        self.service: Service = {}
        """Its entry in the compose file."""
        self._config: dict[str, Any] = {}
        self.replace_container: Callable[[Program], Awaitable[str]] | None = None
        """A function that replaces the stopped container with one for another program, and returns the new id."""
        self._exited_ns = time.time_ns()
        """The time of the last known exit, by the engine's clock."""
        self._began = self._exited_ns // 10**9
        self._unrecorded: list[str] = []
        """Says how the container exited, for each known exit that is not in `exits` yet."""
        self._followed: set[tuple[int, str]] = set()
        """The files for which an agent was started, each with the PID of the container."""
        self._followed_pid = 0
        """The last PID for which an agent has said that it works."""
        self.has_old_assertions = False
        """Whether the files have lines from before the test, which the next read must skip."""
        super().__init__(name, address, ContainerShell(name, client, helper, self._enter), program)
        self.children = AccountedChildren(name, self.remote, "/proc/self/fd/8", is_outside=True)

    @property
    def root(self) -> str:
        return f"/proc/{self.pid}/root"

    @property
    def stop_seconds(self) -> float | None:
        own = self._config.get("StopTimeout")  # -1 stands for no limit
        if self.program.stop_seconds is not None or own is None:
            return self.program.stop_seconds
        return own if own >= 0 else None

    def _enter(self) -> list[str]:
        # Mount /sys again, so that it shows the interfaces of this network namespace.
        bash = "mount -t sysfs sysfs /sys; exec bash --noprofile --norc"
        # The process may have exited since the last poll. The shell then stays in the helper's empty network.
        network = (
            t'{{ exec 9</proc/{self.pid}/ns/net; }} 2>/dev/null && exec nsenter --net=/proc/self/fd/9 "$@";'
        )
        # Descriptor 8 leads to a mount that outlasts this shell.
        enter = sh(t'exec 8</run; {network if self.has_network else ()} exec "$@"')
        return ["bash", "-c", enter, "bash", "unshare", "--mount", "bash", "-c", bash]

    async def run_command(self, command: Sequence[str]) -> Reply:
        return await self._run(command, self.program.start_seconds)

    async def _run(self, command: Sequence[str], limit_s: float, **options: Any) -> Reply:
        def run(api: Any) -> Reply:
            made = api.exec_create(self.container, list(command), **options)["Id"]
            printed = api.exec_start(made)
            return Reply(api.exec_inspect(made)["ExitCode"], printed.decode(errors="replace"))

        return await ask_engine(run, limit_s)

    async def is_healthy(self) -> bool:
        """Runs the check itself, because the engine's last result may be older than a fault."""
        check: dict[str, list[str]] = self._config.get("Healthcheck") or {}
        words = read_health_check(check.get("Test") or [])
        with contextlib.suppress(docker.errors.APIError):  # the container has just stopped
            return not words or (await self._run(words, HEALTH_S)).status == 0
        return False

    async def _run_hooks(self, moment: str) -> None:
        """Runs the commands in `post_start` or `pre_stop`. One that fails does not hold up the fault."""
        for hook in unescape(self.service.get(moment, [])):
            options = {key: hook[key] for key in ("user", "privileged", "environment") if key in hook}
            with contextlib.suppress(docker.errors.APIError, NodeProblem):
                await self._run(
                    hook["command"], self.program.restart_seconds, workdir=hook.get("working_dir"), **options
                )

    async def launch_now(self) -> None:
        await super().launch_now()
        if self.neighbours:  # Compose has run the hooks of the first start
            await self._run_hooks("post_start")

    async def cancel_start(self) -> None:
        def cancel(api: Any) -> None:
            if api.inspect_container(self.container)["State"]["Restarting"]:
                api.stop(self.container, timeout=0)

        await super().cancel_start()
        await ask_engine(cancel)

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        """Returns a dict that maps the name of the container's image to its digest.

        An image that was never pushed or pulled has no digest, so its id is returned instead.
        """

        def poll(api: Any) -> dict[str, str]:
            seen = api.inspect_container(self.container)
            image: dict[str, list[str] | None]
            try:
                image = api.inspect_image(seen["Image"])
            except docker.errors.APIError:  # the image was deleted while the container was running
                image = {}
            # The engine returns null instead of an empty list.
            tags = image.get("RepoTags") or [seen["Config"]["Image"]]
            digests = [each.partition("@")[2] for each in image.get("RepoDigests") or ()]
            return {tags[0]: next(iter(digests), seen["Image"])}

        return await ask_engine(poll)

    async def start_program(self) -> bool:
        try:
            # Does nothing if the container is already running.
            await ask_engine(lambda api: api.start(self.container))
        except docker.errors.APIError as trouble:
            raise NotReady(f"{self.name} could not be started: {trouble.explanation}") from None
        # The new process may have exited already. Then only the state before the start shows that there was one.
        return await self._has_new_process() or self._has_ended

    async def adopt(self, began_ns: int) -> None:
        """Watches a container without starting it, because it may have done its job. `began_ns` is a wall-clock time."""
        self._exited_ns, self._began, self._launches = began_ns, began_ns // 10**9, 1
        if await self._has_new_process():
            self._begin(time.monotonic_ns())
        else:  # a busy engine has forgotten the event by now, but not the status
            last = await self.exit()
            self._unrecorded.append(last)
        await ask_engine(self._note_exits)

    async def await_last_restart(self, began_ns: int) -> None:
        """Waits until the container stays up. A program may exit until its peers are ready, and the engine restarts it.

        Notes all exits since the wall-clock time `began_ns`. Raises NotReady if the engine gives up.
        """
        self._exited_ns, self._began = began_ns, began_ns // 10**9
        steady_s, pid, since = STEADY_S if self.program.port else STEADY_S / 10, 0, time.monotonic()
        while True:
            seen = (await self._inspect())["State"]
            if not seen["Running"]:
                raise NotReady(f"{self.name} exited with status {seen['ExitCode']}; {await self.log_end()}")
            if not pid or pid != seen["Pid"]:
                pid, since = seen["Pid"], time.monotonic()
            is_open = self.program.port and not await connection_problem(*self.endpoint)
            if is_open or time.monotonic() > since + steady_s:
                return await ask_engine(self._note_exits)
            await asyncio.sleep(POLL_S_MAX)

    async def change(self, program: Program) -> None:
        assert self.replace_container is not None, self.name
        await self.notice_exits()  # afterwards, the engine knows nothing about the old container
        self.container = await self.replace_container(program)
        self.program = program

    async def version(self) -> str:
        seen = await self._inspect()
        return next(
            (each.partition("=")[2] for each in seen["Config"]["Env"] if each.startswith(VERSION)), ""
        )

    async def detect_restart(self) -> str | None:
        if not await self._has_new_process():
            return None
        if not self._has_ended:
            return await self.exit()
        await ask_engine(self._note_exits)
        return ""

    async def take_hidden_exits(self, *, is_dead: bool) -> HiddenExits:
        """Returns further exits, because the engine may restart a container several times between two calls."""
        if is_dead:
            await ask_engine(self._note_exits)
        hidden, self._unrecorded = self._unrecorded, []
        return HiddenExits([("", how) for how in hidden])

    async def _read_assertions(self, is_dead: bool) -> None:
        """Asks the engine, which can read a stopped container. An agent saves the lines of a file that is emptied."""
        files = self.assertions
        files.paths.update(list_paths(self._config.get("Env") or (), self._config.get("WorkingDir") or "/"))
        for line in (await self._read_files(FOLLOWED)).get(FOLLOWED, ()) if self._followed else ():
            path, _, text = line.partition("\t")
            if line.isdigit():
                self._followed_pid = int(line)
            else:  # a line without a path is an error of the agent, and counts as unreadable
                files.add_lines(path, [text if "\t" in line else line], self.pid, self._running_ns)
        for path in sorted(files.paths):
            with contextlib.suppress(docker.errors.APIError, tarfile.TarError):  # it has no such file
                content = await ask_engine(partial(read_text, container=self.container, path=path))
                files.add_content(
                    path, content, self.pid, self._running_ns, is_followed=self._followed_pid == self.pid
                )
        if self.has_old_assertions:
            files.lines, self.has_old_assertions = [], False
        if not is_dead and (
            new := sorted(each for each in files.paths if (self.pid, each) not in self._followed)
        ):
            agent = call_agent("follow", str(self.pid), GAP, *new)
            await self.remote.run(t"( setsid {agent} >>{FOLLOWED} 2>&1 </dev/null & )")
            self._followed |= {(self.pid, each) for each in new}

    def _note_exits(self, api: Any) -> None:
        """Adds the container's new exits to `_unrecorded`. The engine remembers only its recent events."""
        wanted = {"container": [self.container], "event": ["die", "kill", "oom"]}
        said = ""
        for event in api.events(since=self._began, until=f"{time.time()}", filters=wanted, decode=True):
            match event["Action"]:
                case "oom":
                    said = OUT_OF_MEMORY
                case "kill":
                    signal = event["Actor"]["Attributes"].get("signal")
                    said = said if signal in HARMLESS else STOPPED
                case _:
                    how = f"exit status {event['Actor']['Attributes']['exitCode']}"
                    if event["timeNano"] > self._exited_ns:
                        self._unrecorded.append(how if how in FATAL_SIGNALS else said or how)
                        self._exited_ns = event["timeNano"]
                    said = ""

    async def _has_new_process(self) -> bool:
        """Whether the container was started since the last call. If so, the next command enters its new namespace."""
        seen = await self._inspect()
        pid, self._config = int(seen["State"]["Pid"]), seen["Config"]
        self.has_network = pid != 0
        if pid in (0, self.pid):
            return False
        self.pid = pid
        self.address = address_of(seen, self.address)
        self.remote.close()
        return True

    async def send(self, name: Signal) -> None:
        def send(api: Any) -> None:
            match name:
                case "STOP":
                    api.pause(self.container)
                case "CONT":
                    api.unpause(self.container)
                case "TERM":
                    configured = api.inspect_container(self.container)["Config"].get("StopSignal")
                    api.kill(self.container, configured or "SIGTERM")
                case _:
                    api.kill(self.container, name)

        if name == "TERM":
            await self.remote.run(t"echo {self.pid} >{STOPPING}")
            await self._run_hooks("pre_stop")
        try:
            await ask_engine(send)
        except docker.errors.APIError as trouble:
            # The engine refuses to signal a stopped container, or to pause a paused one. This is harmless, because
            # `state` shows whether the fault took effect.
            self.obstacle = str(trouble.explanation)

    async def pause_for(self, seconds: float) -> State:
        def hold(api: Any) -> State:
            api.pause(self.container)
            end = time.monotonic() + seconds
            try:
                is_paused = api.inspect_container(self.container)["State"]["Paused"]
                time.sleep(max(0, end - time.monotonic()))
            finally:
                api.unpause(self.container)
            return "paused" if is_paused else "running"

        try:
            return await ask_engine(hold)
        except docker.errors.APIError:  # the container has stopped
            return await self.state()

    async def state(self) -> State:
        seen = (await self._inspect())["State"]
        # While the engine waits before it restarts a container, the container counts as running, but has no process.
        self.has_network = seen["Pid"] == self.pid != 0  # `detect_restart` finds the network of a new process
        return "paused" if seen["Paused"] else "running" if seen["Pid"] else "dead"

    async def stays_dead(self) -> bool:
        seen = (await self._inspect())["State"]
        # While the engine waits before it restarts a container, the container counts as running.
        return not seen["Running"]

    async def exit(self) -> str:
        """Returns the oldest exit that is not recorded yet, or the newest one if the container is down."""
        for _ in range(EVENT_ATTEMPTS):
            await ask_engine(self._note_exits)
            if self._unrecorded:
                return self._unrecorded.pop(0 if self.has_network else -1)
            await asyncio.sleep(POLL_S_MAX)  # the engine reports the event a moment after the state
        seen = (await self._inspect())["State"]
        self._exited_ns = time.time_ns()
        return (
            OUT_OF_MEMORY
            if seen.get("OOMKilled")
            else ""
            if seen["Pid"]
            else f"exit status {seen['ExitCode']}"
        )

    async def kill_children(self) -> None:
        """Does nothing, because the kernel kills all other processes of a container when its first process exits."""

    async def pack_files(self, pattern: PurePosixPath, archive: IO[bytes]) -> PurePosixPath:
        """Asks the engine, because the container has stopped. The engine knows no patterns, so this packs their folder."""
        path = next(each for each in (pattern, *pattern.parents) if not glob.has_magic(str(each)))

        def fetch(api: Any) -> None:
            with contextlib.suppress(docker.errors.NotFound):
                archive.writelines(api.get_archive(self.container, str(path))[0])

        try:
            await ask_engine(fetch, LOG_S)
        except docker.errors.APIError as trouble:
            raise NodeProblem(str(trouble.explanation)) from None
        return path.parent

    async def log_end(self) -> str:
        printed = await ask_engine(lambda api: api.logs(self.container, tail=200))
        return reason_in(printed.decode(errors="replace"))

    async def _inspect(self) -> dict[str, Any]:
        return await ask_engine(lambda api: api.inspect_container(self.container))


def read_text(api: Any, container: str, path: str) -> str:
    """Returns a file of a container. Raises the SDK's NotFound if there is no such file."""
    parts, described = api.get_archive(container, path)
    with tarfile.open(fileobj=io.BytesIO(b"".join(parts))) as tar:
        file = (
            tar.extractfile(described["name"]) if described["size"] and not described["linkTarget"] else None
        )
        return file.read().decode(errors="replace") if file else ""


def address_of(seen: dict[str, Any], usual: str = "") -> str:
    """Returns a container's IPv4 address. If it has several, prefers one in the /24 network of the address `usual`."""
    found = [each["IPAddress"] for each in seen["NetworkSettings"]["Networks"].values() if each["IPAddress"]]
    near = [each for each in found if each.rpartition(".")[0] == usual.rpartition(".")[0]]
    return next(iter([*near, *found]), "")
