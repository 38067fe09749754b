"""A node with real processes: the methods that each world must implement, and the shared rules for starts and exits."""

import asyncio
import contextlib
import re
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import PurePosixPath
from typing import IO, ClassVar, NamedTuple

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.shell_commands import sh
from sunder.harness.core.spec.running_world import Reply, State
from sunder.harness.worlds import processes
from sunder.harness.worlds.nodes.assertion_files import AssertionFiles
from sunder.harness.worlds.nodes.callers import Callers
from sunder.harness.worlds.nodes.children import Children
from sunder.harness.worlds.nodes.listener import EPHEMERAL, Listener
from sunder.harness.worlds.nodes.log_files import LogFiles
from sunder.harness.worlds.nodes.process_table import ProcessTable, Server
from sunder.harness.worlds.nodes.program import ASSERTIONS, BEGUN, FOLDER, LOG, SDK_OUTPUT, SERVED, Program
from sunder.harness.worlds.nodes.remote import Remote
from sunder.harness.worlds.nodes.start_order import StartOrder
from sunder.harness.worlds.processes import ENDING_SIGNALS, SIGNALS, Signal, describe_signal
from sunder.history.alarms import CONTROL, LEFT_CLUSTER, Exit, Frame, Gap
from sunder.history.cluster_state import STARTING
from sunder.history.generator import NEVER

POLL_S = 0.01
POLL_S_MAX = 0.2
POLL_SHARE = 0.05
CONNECT_S = 0.3
"""The maximum time for a connection attempt. A machine that is down never answers."""
SILENT = "no answer"
"""The reason that is reported for a connection attempt that timed out."""
HEALTH_S = 30.0
"""The maximum time for a health check, as in Docker."""

ENDED = f"{FOLDER}/ended"
"""If a node runs several programs, this file has a line for each exit: the status and the name of the program."""


COMMAND_EFFECT_NS = 5_000_000_000
"""The maximum time from the end of a user's command until an exit that it may have caused."""
_STOPPING = re.compile(
    r"\b(?:p?kill(?:all)?|stop|(?:re)?start|shutdown|quit|reload|switchover|failover|svc?)\b", re.IGNORECASE
)
"""Matches the commands that may end a server."""


class Peer(NamedTuple):
    """The IPv4 address of a node, the hardware address of its interface, and its other addresses."""

    address: str
    mac: str
    others: tuple[str, ...] = ()
    """The node's addresses in other networks, and its IPv6 addresses."""
    callers: tuple[str, ...] = ()
    """The addresses from which the node is controlled over SSH."""

    @property
    def ipv4(self) -> list[str]:
        return [self.address, *(each for each in self.others if ":" not in each)]

    @property
    def ipv6(self) -> list[str]:
        return [each for each in self.others if ":" in each]

    def seen_from(self, receiver: Peer) -> Peer:
        """Returns this peer without the addresses that the receiver must not block.

        These are the receiver's own addresses, such as that of a container bridge, and those from which it is
        controlled over SSH.
        """
        spared = {receiver.address, *receiver.others, *receiver.callers}
        return self._replace(others=tuple(each for each in self.others if each not in spared))


class NotReady(NodeProblem):
    """A node did not start. The message contains the end of its log."""


class HiddenExits(NamedTuple):
    """Exits that `state` does not show, because other processes of the node still run."""

    exits: Sequence[tuple[str, str]] = ()
    """For each exit, the name of the program and how it exited. The name is empty if the node runs only one program."""
    first_status: int | None = None
    """The exit status of the first process if it has ended. Its children may still run."""


class RunningNode(ABC):
    """A node and its machine. One process runs the system under test. It may have children.

    Each world implements the abstract methods: `ShellNode` through a root shell, and lockstep through its supervisor.
    They raise NodeProblem if the machine does not answer. The other methods are the same in every world. Methods
    without a docstring are described in the protocols `NodeControl` and `Controlled`, which this class implements.
    """

    mechanisms: ClassVar[Mapping[Signal, str]] = SIGNALS
    keeps_network: bool = True
    """Whether the node keeps its network and its firewall rules when it restarts."""
    reads_assertions = True
    """Whether sunder reads the files of the Antithesis SDK."""
    has_control_in_log = False
    """Whether the control line (log_controls.py) was found in the main log. If it is missing later, the log has lost lines."""
    is_unplugged = False
    """Whether the machine is cut off from the network after a power loss."""
    log_file = LOG
    _commanded_ns = 0
    """The end time of the user's last command that may have stopped the server. NEVER while such a command runs."""
    _launches = 0
    _cause = ""
    """What sunder has done to end the current process."""
    _has_ended = True
    """Whether the exit of the last process is already recorded in `exits`."""
    _has_orphans = False
    """Whether `exits` already records the exit of the first process, while its children still run."""
    usual_ports = frozenset[int]()
    """For a program without a client port: the ports on which it was first seen listening during the run."""
    _learns_ports = False
    start_order: StartOrder | None = None
    """Decides when the program may restart. None before the run."""

    def __init__(
        self,
        name: str,
        address: str,
        program: Program,
        remote: Remote,
        table: ProcessTable,
        log_files: LogFiles,
    ) -> None:
        self.name = name
        self.address = address
        self.remote = remote
        """A root shell on the machine."""
        self.program = program
        self.late_ms = 0
        """How late packets can arrive because of an impairment of links."""
        self.peer = Peer(address, "")
        self.neighbours: Mapping[str, RunningNode] = {}
        """All nodes and other services, once they have started."""
        self.environment = dict(program.environment)
        """The environment variables for the next launch. Some faults add variables."""
        self.on_restart: Callable[[RunningNode], Awaitable[None]] | None = None
        """A function that is called after every launch except the first. It injects the active faults again."""
        self.has_network = True
        """Whether the node's machine can be reached. A container can lose its network when its program exits."""
        self.tunnel_port = 0
        """A port of this machine that is forwarded to the node's program. 0 if the program can be reached directly."""
        self.service_port = 0
        """A port of this machine that is forwarded to the database's Kubernetes service. 0 if clients connect directly
        to the nodes."""
        self.has_left = False
        """Whether the node has left the cluster of its database. Then only a membership change starts its program again."""
        self.is_cut_off = False
        """Whether a fault keeps clients and the harness from connecting to the program."""
        self.obstacle = ""
        """The reason why the node was not ready at the last check."""
        self.pid = 0
        """The PID of the last process, or 0 if none was started."""
        self.is_dismissed = False
        """Whether sunder has asked the database to remove this node. Its process may then exit."""
        self.lacks_faults = False
        """Whether another program has restarted the process, and the active faults have not been injected again."""
        self.exits: list[Exit] = []
        """All exits so far. These times, and the following ones, are those of `time.monotonic_ns`."""
        self.log_sizes: list[tuple[int, int]] = [(time.monotonic_ns(), 0)]
        """Samples of (time, size of the log in bytes). They show when each line was written."""
        self.assertions = AssertionFiles()
        self._running_ns = time.monotonic_ns()
        """When the process was last seen alive."""
        self._watching = asyncio.Lock()
        self.log_files = log_files
        self._table = table
        self._listener = Listener(table, program.port)
        self.children = Children(name)

    # What a world supplies: the program

    @abstractmethod
    async def start_program(self) -> bool:
        """Starts the program with `launch_environment`, and sets `pid`. Returns False if it ran already."""

    @abstractmethod
    async def send(self, name: Signal) -> None:
        """Sends a signal to the program. Unlike `signal`, it does not record sunder as the cause of the exit."""

    @abstractmethod
    async def state(self) -> State:
        """Returns `dead` if all processes have exited, `running` if any of them runs, and otherwise `paused`."""

    @abstractmethod
    async def exit(self) -> str:
        """Returns how the first process exited, or "" if that is unknown."""

    @abstractmethod
    async def take_hidden_exits(self, *, is_dead: bool) -> HiddenExits:
        """Returns the hidden exits since the last call."""

    @abstractmethod
    async def kill_children(self) -> None:
        """Kills the remaining children after the first process has exited."""

    @abstractmethod
    async def version(self) -> str:
        """Returns the variable VERSION of the running process."""

    @abstractmethod
    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        """Returns the versions of the tested software by name. `packages` are those that sunder installed."""

    # What a world supplies: commands and files

    @abstractmethod
    async def run_command(self, command: Sequence[str]) -> Reply:
        """Runs a command in the program's folder, with its environment. Unlike `execute`, it is never taken as the cause of an exit."""

    @abstractmethod
    async def kill_background_commands(self) -> None:
        """Kills running maintenance commands.

        If one survived a power loss or a wipe, it could write data that no real disk would hold afterwards.
        """

    @abstractmethod
    async def write(self, path: str, content: bytes) -> None:
        """Writes an executable file, replacing any old one. Creates missing folders."""

    @abstractmethod
    async def empty_data(self) -> None: ...

    @abstractmethod
    async def pack_files(self, pattern: PurePosixPath, archive: IO[bytes]) -> PurePosixPath:
        """Writes a tar archive with at least the files that match. Returns the folder to which its names are relative."""

    @abstractmethod
    async def written_outside(self) -> list[str]:
        """Returns the files outside the data directory to which the program is writing, except its logs."""

    # What a world supplies: the output

    @abstractmethod
    async def read_output(self, *, is_dead: bool, is_last: bool) -> None:
        """Updates `log_files` and `assertions`. `is_last` says that the process may be gone at the next call. Never raises."""

    @abstractmethod
    async def log_end(self) -> str:
        """Returns the end of the node's log, as a part of an error message."""

    @abstractmethod
    async def find_assertion_files(self) -> list[str]:
        """Returns the assertion files that the processes' environments name now. A start script may have set its own path."""

    @abstractmethod
    async def write_controls(self, wanted: Sequence[tuple[str, str, str]]) -> list[tuple[str, str]]:
        """Writes control lines to the server's streams and files. `write` in agents/logs.py describes the argument and the result."""

    # What only some worlds know

    @property
    def root(self) -> str:
        """The path at which the node's shell sees the files of the program."""
        return ""

    @property
    def will_restart(self) -> bool:
        """Whether a restart policy starts the program again after an exit."""
        return False

    def read_end_ns(self) -> int | None:
        """Returns exactly when the dead program has exited, or None if that is unknown."""
        return None

    async def detect_restart(self) -> str | None:
        """Finds out whether another program, such as a service manager, has started the program again since the last call.

        Returns None if not. Otherwise, returns how the program had exited, or "" if that is unknown.
        """
        return None

    async def unplug(self) -> None:  # noqa: B027  a host has other programs, whose connections must stay
        """Cuts the machine off from the network until the next launch, and sets `is_unplugged`.

        As after a real power loss, peers get no answer: their connections are neither closed nor refused.
        """

    async def plug_in(self) -> None:  # noqa: B027  as above
        """Reconnects the machine after `unplug`. Its earlier connections no longer exist."""

    def list_gaps(self) -> list[Gap]:
        """Returns the gaps: features of Linux that the node's programs have asked for, but that this world does not implement."""
        return []

    def find_stack(self, ended: Exit) -> tuple[Frame, ...]:
        """Returns the stack of a process at its exit, for `Exit.stack`. Empty if it is unknown."""
        return ()

    def list_writes_after_errors(self) -> list[tuple[int, bool]]:
        """Returns `Output.writes_after_errors`, with monotonic times."""
        return []

    def find_gap(self, ended: Exit) -> Gap | None:
        """Returns the missing feature of Linux (see `list_gaps`) that may have caused an exit, or None."""
        return None

    async def is_healthy(self) -> bool:
        """Runs the health check of the node's image or service, if there is one."""
        return True

    async def keep_command(self, family: str, command: str) -> None:  # noqa: B027  not every node outlives the harness
        """Saves a command that ends a user-defined fault. The node runs it if the harness dies. "" deletes it."""

    # The same in every world

    @property
    def is_launched(self) -> bool:
        """Whether the program has been started, and has been neither signalled to end nor seen to exit."""
        return bool(self.pid) and not (self._has_ended or self._cause)

    @property
    def pids(self) -> list[int]:
        """The program's first process, and the process that serves clients, which need not be its descendant."""
        return sorted({self.pid, self.server_pid})

    @property
    def server(self) -> Server | None:
        """The process that was last seen to serve clients."""
        return self._listener.server

    @property
    def server_pid(self) -> int:
        return self.server.pid if self.server else self.pid

    @property
    def launch_environment(self) -> dict[str, str]:
        """The environment of the current launch. Each launch gets its own assertion file, because the SDK truncates the file."""
        return {SDK_OUTPUT: f"{ASSERTIONS}/start-{self._launches}", **self.environment}

    @property
    def endpoint(self) -> tuple[str, int]:
        """The address and the port at which this machine reaches the node's program."""
        return ("127.0.0.1", self.tunnel_port) if self.tunnel_port else (self.address, self.program.port)

    @property
    def stop_seconds(self) -> float | None:
        return self.program.stop_seconds

    @property
    def needs(self) -> Mapping[str, bool]:
        return self.program.needs

    @property
    def is_held_back(self) -> bool:
        """Whether the program will start as soon as the services that it needs are ready."""
        return self.start_order is not None and self.start_order.is_waiting(self.name)

    async def cancel_start(self) -> None:
        if self.start_order is not None:
            await self.start_order.cancel(self.name)

    async def write_files(self) -> None:
        """Writes the program's files. Raises NodeProblem if this fails."""
        for path, content in self.program.files.items():
            await self.write(path, content)

    async def execute(self, command: Sequence[str]) -> Reply:
        """Runs a command on the machine or in the container of the program, in the program's folder and with its
        environment variables."""
        if not _STOPPING.search(sh(t"{command}")):
            return await self.run_command(command)
        self._commanded_ns = NEVER
        try:
            return await self.run_command(command)
        finally:
            self._commanded_ns = time.monotonic_ns()

    async def launch(self) -> None:
        """Starts the program now, or in the background once the services that it needs are ready."""
        if not (self.start_order and await self.start_order.holds_back(self)):
            await self.launch_now()

    async def launch_now(self) -> None:
        """Starts the program, but does not wait until it is ready. Raises NotReady if this fails."""
        async with self._watching:
            with contextlib.suppress(NodeProblem):  # the machine of the last process may be gone
                await self._notice_exits()
            if self.is_unplugged:
                await self.plug_in()
                self.is_unplugged = False
            if SERVED in str(self.program.command) and self.program.has_served():
                await self.write(SERVED, b"")
            launched_ns = time.monotonic_ns()
            self._launches += 1
            is_new = await self.start_program()
            if is_new:
                self._begin(launched_ns)
        if (is_new or self.lacks_faults) and self.on_restart is not None:
            known = len(self.exits)
            try:
                await self.on_restart(self)
            except NodeProblem:
                # A program that crashes at its start can take its network with it. That is no error of the harness.
                await self.notice_exits()
                if len(self.exits) == known:
                    raise

    async def notice_exits(self, *, is_last: bool = False) -> None:
        """Adds the exits since the last call to `exits`, and notes how far the node's output has grown.

        The first call, and those with `is_last`, also search the node's folders for log files.
        Does nothing while the program is being launched. Raises NodeProblem if the machine does not answer.
        """
        if not self._watching.locked():
            async with self._watching:
                self.log_files.needs_search |= is_last
                await self._notice_exits(is_last=is_last)

    async def _notice_exits(self, *, is_last: bool = False) -> None:
        if not self._launches:
            return
        asked_ns = time.monotonic_ns()
        ended: list[tuple[str, str]] = []
        replaced = await self.detect_restart()
        if replaced is not None:
            self._record([] if self._has_ended else [("", replaced)], self._cause)
            self._begin(self._running_ns)
            self.lacks_faults = True
        is_dead = await self.state() == "dead"
        if is_dead and not self._has_ended:
            ended = [("", await self.exit())]
        # Read the output after the state, so that it has the last lines of a dead process.
        hidden, first_status = await self.take_hidden_exits(is_dead=is_dead)
        is_news = first_status is not None and not (is_dead or self._cause or self._has_orphans)
        # A program may start the database in the background, and then exit with the status 0.
        if is_news and (first_status or await self._has_first_stopped_serving()):
            hidden, self._has_orphans = [*hidden, ("", f"exit status {first_status}")], True
        await self.read_output(is_dead=is_dead, is_last=is_last)
        self._record(hidden, "")
        self._record([] if self._has_orphans else ended, self._cause)
        self._has_ended |= is_dead
        self._running_ns = self._running_ns if is_dead else asked_ns
        if not (is_dead or self._cause):
            with contextlib.suppress(NodeProblem):
                await self._watch_server(is_last=is_last)
        with contextlib.suppress(NodeProblem):
            cause = self._cause or (LEFT_CLUSTER if self.is_dismissed else "")
            await self.children.poll(self.pid, self.server_pid, cause, is_dead=is_dead)

    async def _has_first_stopped_serving(self) -> bool:
        """Whether the first process was the server, and has left its port to no other process."""
        return self.server is not None and self.server.pid == self.pid and not await self._is_listening()

    async def _is_listening(self) -> bool:
        return bool(self._listener.port and await self._table.find_server(self._listener.port))

    async def _watch_server(self, *, is_last: bool) -> None:
        """Records the exit of a server that is not the first process of its node."""
        listener = self._listener
        if self._learns_ports and not self.usual_ports:
            self.usual_ports = await self._table.list_ports()
        listener.port = self.program.port or min(self.usual_ports, default=0)
        if not listener.port or (ended := await listener.poll(self.pid, is_last=is_last)) is None:
            return
        server, running_ns, at_ns, *_ = ended
        if server.pid == self.pid or any(each.at_ns > running_ns for each in self.exits):
            return  # this exit is recorded already
        how = ended.describe(is_commanded=self._commanded_ns + COMMAND_EFFECT_NS >= running_ns)
        cause = LEFT_CLUSTER if self.is_dismissed else ""
        self.exits.append(Exit(node=self.name, how=how, cause=cause, running_ns=running_ns, at_ns=at_ns))

    def _begin(self, began_ns: int) -> None:
        """Notes that the node has a new process."""
        self._cause, self._has_ended, self._has_orphans, self._running_ns = "", False, False, began_ns
        self._listener = Listener(self._table, self.program.port)

    def _record(self, ended: Sequence[tuple[str, str]], cause: str) -> None:
        """Records exits. Each has the name of its program, and says how it exited."""
        cause = cause or (LEFT_CLUSTER if self.is_dismissed else "")
        is_job, now_ns = not (self.program.port or self.usual_ports), time.monotonic_ns()
        for name, how in ended:
            running_ns, at_ns = self._running_ns, now_ns
            if not name and (end_ns := self.read_end_ns()) is not None:
                at_ns = max(end_ns, running_ns)
                if (
                    not cause
                ):  # otherwise keep the time before the signal, because the program may log its end
                    running_ns = at_ns - 1
            self.exits.append(
                Exit(
                    node=self.name,
                    program=name,
                    how=how,
                    cause=cause,
                    is_job=is_job,
                    running_ns=running_ns,
                    at_ns=at_ns,
                )
            )

    def meet(self, neighbours: Mapping[str, RunningNode]) -> None:
        """Notes that the whole cluster has started, and remembers all its nodes."""
        self.neighbours, self._learns_ports = neighbours, not self.program.port

    async def announce_run(self) -> None:
        """Creates the file BEGUN if the program's command mentions it. The file tells the command that the run has begun."""
        if BEGUN in str(self.program.command):
            await self.write(BEGUN, b"")

    async def change(self, program: Program) -> None:
        """Makes `launch` start another program from now on, such as another version of the system under test."""
        # Keep the variables that faults have added.
        kept = self.environment.items() - self.program.environment.items()
        self.program, self.environment = program, {**program.environment, **dict(kept)}
        await self.write_files()

    async def wipe(self) -> None:
        assert not self.program.start, "the disk of a database that ran before the test must not be emptied"
        await self.signal("KILL")
        await self.kill_background_commands()
        await self.empty_data()

    async def prepare_to_join(self, addresses: Mapping[str, str], number: int) -> None:
        assert self.program.joining is not None, self.name
        await self.change(self.program.joining(addresses, number))

    async def kill(self) -> None:
        await processes.kill([self], time.monotonic_ns)

    async def shut_down(self) -> bool:
        """Ends the program with SIGTERM after the run. Returns False if it had to be killed.

        This records no exit and reads no output, because the run is over.
        """
        state = await self.state()
        if state == "paused":
            await self.send("CONT")
        if state != "dead":
            await self.send("TERM")
        deadline = time.monotonic() + processes.find_grace_s(self)
        while await self.state() != "dead":
            if time.monotonic() > deadline:
                await self.send("KILL")
                return False
            await asyncio.sleep(POLL_S_MAX)
        return True

    async def list_callers(self) -> Callers | None:
        """Returns the connections to this node, or None if they cannot be seen. Through a tunnel, all seem to be local."""
        is_forwarded = self.endpoint[0] in ("127.0.0.1", "localhost")
        return None if is_forwarded else await self._table.list_callers()

    async def signal(self, name: Signal) -> None:
        """Sends a signal to all processes of the program."""
        if name in ENDING_SIGNALS:
            async with self._watching:
                with contextlib.suppress(NodeProblem):
                    await self._notice_exits(is_last=True)  # the signal must not hide an earlier crash
                self._cause = describe_signal(name)
        await self.send(name)

    async def pause_for(self, seconds: float) -> State:
        """Pauses the program for a moment. Returns its state during this time."""
        await self.send("STOP")
        try:
            await asyncio.sleep(seconds)
            return await self.state()
        finally:
            await self.send("CONT")

    async def has_exited(self) -> bool:
        """Whether the program has exited. It may have left helpers that serve no clients, such as an exporter of metrics."""
        return await self.state() == "dead" or (self._has_orphans and not await self._is_listening())

    async def stays_dead(self) -> bool:
        """Whether the program has exited, and will not run again unless sunder starts it."""
        return await self.has_exited() and not self.will_restart

    async def unready(self) -> str:
        """Returns why the program does not serve clients, or "" if it does.

        A program without a client port counts as ready if it runs. If it listened on ports before, it must listen on at
        least one.
        """
        if self.is_unplugged:
            return "it has no power"
        if not self.program.port:
            if await self.state() != "running":
                return "its process does not run"
            with contextlib.suppress(NodeProblem):
                is_open = not self.usual_ports or await self._table.list_ports()
                return "" if is_open else await self.explain_closed_ports()
            return SILENT
        problem = await self.program.ready(*self.endpoint)
        # A tunnel accepts connections even if the program is dead, and some clients send nothing when they connect.
        return problem or ("its process does not run" if self.tunnel_port and await self._is_gone() else "")

    async def explain_closed_ports(self) -> str:
        """Returns a message if one of the `usual_ports` is closed now, or else "". Raises NodeProblem.

        Two cases do not count as closed. The kernel may have chosen another ephemeral port this time. And a port may
        have moved to another node, as a port that only the leader opens does.
        """
        now = await self._table.list_ports() if self.usual_ports else self.usual_ports
        closed = self.usual_ports - now
        if any(port in EPHEMERAL for port in now - self.usual_ports):
            closed = {port for port in closed if port not in EPHEMERAL}
        for other in self.neighbours.values():
            if closed and other._learns_ports and other.has_network:
                closed -= await other._table.list_ports() - other.usual_ports
        return f"it listened on port {min(closed)} before, and does not now" if closed else ""

    async def _is_gone(self) -> bool:
        with contextlib.suppress(NodeProblem):  # the machine may still come back
            return await self.has_exited()
        return False

    async def answers(self, limit_s: float) -> bool:
        """Waits until the program is ready.

        Returns False if it is not ready in time, or if the process exits. Before the run, a program that will be
        restarted may exit, for example until its peers are ready.
        """
        began = time.monotonic()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while True:
                    self.obstacle = await self.unready()
                    if not self.obstacle:
                        return True
                    if await self.has_exited() and (self.neighbours or not self.will_restart):
                        return False
                    # The convergence time after a restart counts from when the node is seen ready, so keep the polls
                    # frequent.
                    await asyncio.sleep(min(max(POLL_S, (time.monotonic() - began) * POLL_SHARE), POLL_S_MAX))
        return False

    async def recovers(self) -> str:
        """Waits until the program is ready after a restart. Returns "", or the reason if it is not ready in time."""
        if self.start_order and not await self.start_order.await_launch(self):
            return STARTING
        if self.is_cut_off or await self.answers(self.program.restart_seconds):
            return ""
        return f"does not answer ({self.obstacle}); {await self.log_end()}"

    def hits(self) -> int | None:
        return None  # the messages that a fault affects are not counted on real nodes

    async def refuses(self) -> bool:
        """Whether the client port refuses connections."""
        if self.is_unplugged or not self.program.port:
            return await self.state() == "dead"
        if self.tunnel_port:
            # Connect from the node itself, because a tunnel accepts connections even if the program does not.
            port = f"/dev/tcp/{self.address}/{self.program.port}"
            return (await self.remote.run(t"( exec 3<>{port} ) 2>/dev/null")).status != 0
        return bool(await connection_problem(*self.endpoint))


def parse_ended(lines: Iterable[str]) -> list[tuple[str, str]]:
    """Returns the exits in some lines of the file ENDED.

    >>> parse_ended(["1 the broker"])
    [('the broker', 'exit status 1')]
    """
    return [(name, f"exit status {status}") for status, name in (line.split(" ", 1) for line in lines)]


_ERROR = re.compile(
    r"error|exception|fatal|panic|fail|cannot|can't|could not|unable|unknown|invalid|unrecognized|denied|not found|no such",
    re.IGNORECASE,
)
_FRAME = re.compile(r"\s+(at |\.\.\. |File )")
"""Matches a line of a stack trace in Java or Python."""


def reason_in(log: str) -> str:
    """Returns the line of a log that says why a program ended, as a part of an error message.

    >>> reason_in("starting\\nError: unknown option --prot\\nUsage: db [options]\\n")
    'its log says: Error: unknown option --prot'
    >>> reason_in("starting\\n\\n"), reason_in("")
    ('its log ends: starting', 'its log is empty')
    """
    lines = [line.strip() for line in log.splitlines() if line.strip() and not _FRAME.match(line)]
    lines = [line for line in lines if CONTROL not in line]
    errors = [line for line in lines if _ERROR.search(line)]
    return (
        f"its log says: {errors[-1]}"
        if errors
        else f"its log ends: {lines[-1]}"
        if lines
        else "its log is empty"
    )


async def connection_problem(address: str, port: int) -> str:
    """Tries to connect to a port. Returns why this failed, or ""."""
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(address, port)
    except OSError as problem:  # includes TimeoutError
        return f"port {port} does not accept connections ({problem.strerror or SILENT})"
    writer.close()
    return ""
