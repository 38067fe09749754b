"""Starts the system under test on a node, sends it signals, and reads its state."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import re
import secrets
import shlex
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import pairwise
from pathlib import PurePosixPath
from typing import IO, Any, ClassVar, NamedTuple, get_args

from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.spec.running_world import IN_BACKGROUND, Reply, State
from sunder.harness.worlds import processes
from sunder.harness.worlds.nodes.agents.host import COMMANDS
from sunder.harness.worlds.nodes.assertion_files import AssertionFiles, call_agent, list_paths
from sunder.harness.worlds.nodes.callers import PRINT_TABLES, Callers, read_callers
from sunder.harness.worlds.nodes.children import Children
from sunder.harness.worlds.nodes.listener import EPHEMERAL, TREE, Listener
from sunder.harness.worlds.nodes.log_files import READ_BYTES_MAX, LogFiles
from sunder.harness.worlds.nodes.program import ASSERTIONS, BEGUN, FOLDER, LOG, SDK_OUTPUT, VERSION, Program
from sunder.harness.worlds.nodes.remote import Remote, print_file, write_file
from sunder.harness.worlds.nodes.start_order import StartOrder
from sunder.harness.worlds.processes import Signal, describe_signal
from sunder.history.alarms import CONTROL, LEFT_CLUSTER, Exit
from sunder.history.cluster_state import STARTING
from sunder.history.generator import NEVER

POLL_S = 0.01
POLL_S_MAX = 0.2
POLL_SHARE = 0.05
LOG_S = 300.0
"""The maximum time to copy a log."""
PART_BYTES = 4 << 20
"""How much of a file one command copies."""
CONNECT_S = 0.3
"""The maximum time for a connection attempt. A machine that is down never answers."""
SILENT = "no answer"
"""Why a connection attempt failed, if it was not even refused."""
HEALTH_S = 30.0
"""The maximum time for a health check, as in Docker."""
CHANGE_S = 0.3
"""How long to watch whether a file changes."""
CHILDREN_END_S = 2.0
"""The maximum time to wait until killed child processes have disappeared."""


EXIT = f"{FOLDER}/exit"
"""The file with the exit status of the node's program. It exists only after the program has exited."""

ENDED = f"{FOLDER}/ended"
"""If a node runs several programs, this file has a line for each exit: the status and the name of the program."""


COMMAND_EFFECT_NS = 5_000_000_000
"""The maximum time from the end of a user's command until an exit that it may have caused."""
_STOPPING = re.compile(
    r"\b(?:p?kill(?:all)?|stop|(?:re)?start|shutdown|quit|reload|switchover|failover|svc?)\b", re.IGNORECASE
)
"""Matches the commands that may end a server."""

SHARED_FOLDERS = ("/tmp", "/var/log")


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
        """Leaves out the addresses that the receiver must not block: those that it has itself, such as that of a
        bridge for containers, and those from which it is controlled."""
        spared = {receiver.address, *receiver.others, *receiver.callers}
        return self._replace(others=tuple(each for each in self.others if each not in spared))


class NotReady(NodeProblem):
    """A node did not start. The message contains the end of its log."""


class RunningNode:
    """A node and its machine. One process runs the system under test. It may have children.

    Implements `NodeControl`, which describes the methods that have no docstring here.
    """

    mechanisms: ClassVar[Mapping[Signal, str]] = {
        name: f"SIG{name} to the node's process" for name in get_args(Signal)
    }
    keeps_network: bool = True
    """Whether the node keeps its network and its firewall rules when it restarts."""
    reads_assertions = True
    """Whether sunder reads the files of the Antithesis SDK."""
    has_control_in_log = False
    """Whether the main log has had the line of the control. If this line is gone later, others are too."""
    _examined: object = None
    """The processes whose environments were last searched for files with assertions."""
    log_file = LOG
    shared_folders: tuple[str, ...] = ()
    """Folders such as /tmp that are searched for logs too. None on a host, where other programs write there."""
    _commanded_ns = 0
    """When the last command of the user ended that may end the server."""
    _background_mark = ""
    """An entry in the environment of all commands in the background. Empty until the first one begins."""
    _launches = 0
    _cause = ""
    """What sunder has done to end the current process."""
    _has_ended = True
    """Whether `exits` has the exit of the last process."""
    _has_failed = False
    """Whether `exits` has the exit of the first process, whose children still run."""
    usual_ports = frozenset[int]()
    """If the program has no port for clients, the ports on which it was first seen to listen during the run."""
    _learns_ports = False
    start_order: StartOrder | None = None
    """Decides when the program may restart. None before the run."""

    def __init__(self, name: str, address: str, remote: Remote, program: Program) -> None:
        self.name = name
        self.address = address
        self.remote = remote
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
        self._commands: dict[str, str] = {}
        """For each family of user-defined faults, the command that ends the active fault."""
        self.pid = 0
        """The PID of the last process, or 0 if none was started."""
        self._started = ""
        """The start time of the process. It shows whether the PID now belongs to another process."""
        self.is_dismissed = False
        """Whether sunder has asked the database to remove this node. Its process may then exit."""
        self.lacks_faults = False
        """Whether another program has restarted the process, and the active faults have not been injected again."""
        self.exits: list[Exit] = []
        """All exits so far. These times, and the following ones, are those of `time.monotonic_ns`."""
        self.log_sizes: list[tuple[int, int]] = [(time.monotonic_ns(), 0)]
        """Some times, each with the size of the log in bytes. They show when a line was written."""
        self.assertions = AssertionFiles()
        self._running_ns = time.monotonic_ns()
        """When the process was last seen alive."""
        self._read: dict[str, int] = {}
        """For each file that `_read_files` follows, the number of bytes that it has read."""
        self._watching = asyncio.Lock()
        self.log_files = LogFiles(remote)
        self._listener = Listener(remote, program.port)
        self.children = Children(name)
        self._has_searched = False

    @property
    def root(self) -> str:
        """The path at which the node's shell sees the files of the program."""
        return ""

    @property
    def is_launched(self) -> bool:
        """Whether the program has been started, and has been neither signalled to end nor seen to exit."""
        return bool(self.pid) and not (self._has_ended or self._cause)

    @property
    def pids(self) -> list[int]:
        """The program's first process, and the process that serves clients, which need not be its descendant."""
        return sorted({self.pid, self._server_pid})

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

    async def is_healthy(self) -> bool:
        """Runs the health check of the node's image or service, if there is one. Raises NodeProblem."""
        return True

    async def write_files(self) -> None:
        """Writes the program's files. Raises NodeProblem if this fails."""
        for path, content in self.program.files.items():
            await write_file(self.remote, path, content)

    async def execute(self, command: Sequence[str]) -> Reply:
        """Runs a command on the machine or in the container of the program, in the program's folder and with its
        environment variables."""
        if not _STOPPING.search(shlex.join(command)):
            return await self._execute(command)
        self._commanded_ns = NEVER
        try:
            return await self._execute(command)
        finally:
            self._commanded_ns = time.monotonic_ns()

    async def _execute(self, command: Sequence[str]) -> Reply:
        variables = [f"{name}={value}" for name, value in self.program.environment.items()]
        words = shlex.join(["env", *variables, *command])
        limit_s = self.program.start_seconds
        if not IN_BACKGROUND.get():
            return await self.remote.run(f"( cd {FOLDER} 2>/dev/null; {words} )", limit_s)
        self._background_mark = self._background_mark or f"SUNDER_BACKGROUND={secrets.token_hex(8)}"
        marked = f"( cd {FOLDER} 2>/dev/null; {self._background_mark} {words} )"
        # If the command is killed, bash would print it with its whole environment.
        return await self.remote.run_aside(f"{{ {marked} 2>&1; }} 2>/dev/null", limit_s)

    async def kill_background_commands(self) -> None:
        """Kills the commands of maintenance. One that outlived a loss of its files could store what no real disk would."""
        if self._background_mark:
            await self.remote.run(
                f"while found=$(grep -lzsx {self._background_mark} /proc/[0-9]*/environ | cut -d/ -f3); "
                '[ -n "$found" ]; do kill -KILL $found; done 2>/dev/null'
            )

    async def keep_command(self, family: str, command: str) -> None:
        """Saves a command on the node. The command ends a user-defined fault, and the node runs it if the harness dies.
        An empty command deletes the earlier one.
        """
        if command != self._commands.get(family, ""):
            self._commands[family] = command
            await write_file(
                self.remote, COMMANDS, json.dumps([each for each in self._commands.values() if each]).encode()
            )

    async def software(self, packages: Sequence[str]) -> dict[str, str]:
        """Returns the versions of the tested software by name. `packages` are those that sunder installed."""
        found = dict(package.rsplit(":", 1) for package in packages if ":" in package)  # Maven artifacts
        debian = shlex.join(package for package in packages if ":" not in package)
        reply = await self.remote.run(f"dpkg-query --show {debian} 2>/dev/null") if debian else None
        return found | dict(line.split("\t") for line in (reply.output.splitlines() if reply else ()))

    async def launch(self) -> None:
        """Starts the program now, or in the background once the services that it needs are ready."""
        if not (self.start_order and await self.start_order.holds_back(self)):
            await self.launch_now()

    async def launch_now(self) -> None:
        """Starts the program, but does not wait until it is ready. Raises NotReady if this fails."""
        async with self._watching:
            with contextlib.suppress(NodeProblem):  # the machine of the last process may be gone
                await self._notice_exits()
            launched_ns = time.monotonic_ns()
            self._launches += 1
            is_new = await self._launch()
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

    async def _launch(self) -> bool:
        """Starts the program. Returns False if there is no new process, because another program had started one."""
        environment = {SDK_OUTPUT: f"{ASSERTIONS}/start-{self._launches}", **self.environment}
        exports = " ".join(f"{name}={shlex.quote(value)}" for name, value in environment.items())
        command = self.program.command
        words = shlex.join(["bash", "-c", command] if isinstance(command, str) else command)
        # Start the program in its own session, so that it continues when the shell exits. A second shell waits until
        # the program exits, and writes its exit status to EXIT.
        reply = await self.remote.run(
            f"mkdir -p {FOLDER}; mkdir -pm 1777 {ASSERTIONS}; rm -f {EXIT}; read -r pid < <( cd {FOLDER}; "
            f"setsid env {exports} {words} >>{LOG} 2>&1 </dev/null & echo $!; exec >&- 2>&-; wait $!; echo $? >{EXIT} ); echo $pid"
        )
        if reply.status or not reply.output.strip().isdigit():
            raise NotReady(f"{self.name} could not be launched: {reply.output.strip()}")
        self.pid = int(reply.output)
        self._started = (await self._stat())[1]
        return True

    async def notice_exits(self, *, is_last: bool = False) -> None:
        """Adds the exits since the last call to `exits`, and notes how far the node's output has grown.

        The first and the last call also search the node's folders for log files.
        Does nothing while the program is being launched. Raises NodeProblem if the machine does not answer.
        """
        if not self._watching.locked():
            async with self._watching:
                self._has_searched &= not is_last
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
        hidden = await self._hidden_exits(is_dead)
        with contextlib.suppress(NodeProblem):  # the next call tries again
            await self._read_log_files(is_dead)
        with contextlib.suppress(NodeProblem):
            if self.reads_assertions:
                if not is_dead and (is_last or self._examined != (self.pid, self._listener.server)):
                    await self.find_assertion_files()
                    self._examined = self.pid, self._listener.server
                await self._read_assertions(is_dead)
        self._record(hidden, "")
        self._record([] if self._has_failed else ended, self._cause)
        self._has_ended |= is_dead
        self._running_ns = self._running_ns if is_dead else asked_ns
        if not (is_dead or self._cause):
            with contextlib.suppress(NodeProblem):
                await self._watch_server(is_last=is_last)
        with contextlib.suppress(NodeProblem):
            cause = self._cause or LEFT_CLUSTER * self.is_dismissed
            await self.children.poll(self.pid, self._server_pid, cause, is_dead=is_dead)

    async def _read_log_files(self, is_dead: bool) -> None:
        if is_dead and self.root:  # the files of a container can be read only while it runs
            return
        server = self._listener.server
        pids = self.pids if not is_dead else ()
        folders = () if self._has_searched else (self.program.directory, FOLDER, *self.shared_folders)
        named = [each if each.startswith("/") else f"{FOLDER}/{each}" for each in self.program.logs]
        processes = TREE + "".join(f"tree {pid}; " for pid in pids)
        await self.log_files.poll(
            processes,
            self.root,
            named,
            folders,
            known=self.log_file,
            first=self.pid,
            server=server.pid if server else 0,
        )
        self._has_searched = True

    async def written_outside(self) -> list[str]:
        """Returns the files outside the data directory to which the program is writing, except its logs."""
        reply = await self.remote.run(
            f"{{ readlink -f {shlex.quote(self.program.directory)}; {TREE} tree {self.pid}; tree {self._server_pid}; "
            "for each in $tree; do find /proc/$each/fd -perm -u+w -xtype f -printf '%p %l\\n'; done; } 2>/dev/null"
        )
        folders = (self.program.directory, reply.output.partition("\n")[0] or ASSERTIONS, ASSERTIONS)
        spared = tuple(f"{each.rstrip('/')}/" for each in (*folders, "/var/log", "/proc", "/sys", "/dev"))
        files = {
            link: path
            for link, path in re.findall(
                r"(?m)^(/proc/\d+/fd/(?![12] )\d+) (/.+)(?<! \(deleted\))$", reply.output
            )
            if not (path.startswith(spared) or self.log_files.has(path) or path in self.assertions.paths)
        }
        if not files:
            return []
        # Only a file that changes counts, because programs also keep files with locks and PIDs open.
        stat = f"stat -Lc '%n %s %.9Y' {' '.join(files)} 2>/dev/null"
        before, _, after = (
            await self.remote.run(f"{stat}; echo =; sleep {CHANGE_S}; {stat}")
        ).output.partition("=")
        changed = [line.partition(" ")[0] for line in {*after.splitlines()} - {*before.splitlines()}]
        return sorted({files[link] for link in changed if link in files})

    async def _watch_server(self, *, is_last: bool) -> None:
        """Records the exit of a server that is not the first process of its node."""
        listener = self._listener
        if self._learns_ports and not self.usual_ports:
            self.usual_ports = await listener.list_ports()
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
        self._cause, self._has_ended, self._has_failed, self._running_ns = "", False, False, began_ns
        self._listener = Listener(self.remote, self.program.port)

    def _record(self, ended: Sequence[tuple[str, str]], cause: str) -> None:
        """Records exits. Each has the name of its program, and says how it exited."""
        cause = cause or (LEFT_CLUSTER if self.is_dismissed else "")
        is_job = not (self.program.port or self.usual_ports)
        times: dict[str, Any] = {"running_ns": self._running_ns, "at_ns": time.monotonic_ns()}
        self.exits += [
            Exit(node=self.name, program=name, how=how, cause=cause, is_job=is_job, **times)
            for name, how in ended
        ]

    async def _hidden_exits(self, is_dead: bool) -> list[tuple[str, str]]:
        """Returns the new exits that `state` does not show, because other processes of the node still run."""
        files = await self._read_files(EXIT, ENDED)
        found = [line.split(" ", 1) for line in files.pop(ENDED, ())]
        ended = [(name, f"exit status {status}") for status, name in found]
        # A program may start the database in the background, and then exit with the status 0.
        if (status := "".join(files.pop(EXIT, ()))) not in ("", "0") and not (is_dead or self._cause):
            ended += [] if self._has_failed else [("", f"exit status {status}")]
            self._has_failed = True
        self._read.pop(EXIT, None)  # each launch replaces this file
        return ended

    @property
    def _server_pid(self) -> int:
        return self._listener.server.pid if self._listener.server else self.pid

    async def write_controls(self, wanted: Sequence[tuple[str, str, str]]) -> list[tuple[str, str]]:
        """Writes lines where the server would, as `write` in agents/logs.py says. Raises NodeProblem."""
        command = call_agent("write", str(self._server_pid), json.dumps(wanted))
        return json.loads(await self.remote.check_output(command, LOG_S))

    async def find_assertion_files(self) -> list[str]:
        """Returns the files for assertions that the processes name now. A start script may have chosen its own."""
        reply = await self.remote.run(
            f"{{ {TREE} {''.join(f'tree {pid}; ' for pid in self.pids)} for each in $tree; do "
            "while read -rd '' line; do [[ $line = ANTITHESIS_* ]] && { [[ $line = *=/* ]] && echo / || "
            'echo "$(readlink /proc/$each/cwd)"; echo "${line%%$\'\n\'*}"; }; done </proc/$each/environ; done; } 2>/dev/null'
        )
        lines = reply.output.splitlines()
        found = {
            path for at, line in zip(lines[::2], lines[1::2], strict=False) for path in list_paths([line], at)
        }
        self.assertions.paths |= found
        return sorted(found)

    async def _read_assertions(self, is_dead: bool) -> None:
        paths = shlex.join(sorted(self.assertions.paths))
        reply = await self.remote.run(f"stat -Lc '%F %s %.9Y %n' {ASSERTIONS}/* {paths} 2>/dev/null")
        for version, size, path in re.findall(
            r"(?m)^regular (?:empty )?file ((\d+) \S+) (.+)$", reply.output
        ):
            if version != self.assertions.versions.get(path):
                content = await self.remote.run(f"head -c {size} {shlex.quote(path)} 2>/dev/null", LOG_S)
                self.assertions.add_content(path, content.output, self.pid, self._running_ns)
                self.assertions.versions[path] = version

    async def _read_files(self, *patterns: str) -> dict[str, list[str]]:
        """Returns the new lines of the files that match these patterns. Also notes the size of the log."""
        reply = await self.remote.run(
            f"stat -Lc '%s %n' {shlex.quote(self.log_file)} {' '.join(patterns)} 2>/dev/null"
        )
        sizes = {path: int(size) for size, path in re.findall(r"^(\d+) (.+)$", reply.output, re.MULTILINE)}
        if self.log_file in sizes:
            self.log_sizes.append((time.monotonic_ns(), sizes.pop(self.log_file)))
        found: dict[str, list[str]] = {}
        for path, size in sizes.items():
            read = self._read.get(path, 0)
            read = read if read <= size else 0  # another process has emptied the file
            if read < size:
                command = f"tail -c +{read + 1} {shlex.quote(path)} 2>/dev/null | head -c {READ_BYTES_MAX}"
                whole, newline, _ = (await self.remote.run(command)).output.rpartition("\n")
                found[path] = whole.split("\n") if newline else []
                self._read[path] = read + len(f"{whole}{newline}".encode())
        return found

    def meet(self, neighbours: Mapping[str, RunningNode]) -> None:
        """Notes that the whole cluster has started."""
        self.neighbours, self._learns_ports = neighbours, not self.program.port

    async def announce_run(self) -> None:
        """Tells a command that looks for this file that the run begins."""
        if BEGUN in self.program.command:
            await self.remote.run(f": >{BEGUN}")

    async def detect_restart(self) -> str | None:
        """Finds out whether another program, such as a service manager, has started the program again since the last call.

        Returns None if not. Otherwise, returns how the program had exited, or "" if that is unknown.
        """
        return None

    async def read_log(self, offset: int) -> bytes:
        """Returns the log of a node on a host from this byte on. Raises NodeProblem if this fails."""
        command = f"( set -o pipefail; {self._print_log(offset)} | base64 )"
        return base64.b64decode(await self.remote.check_output(command, LOG_S))

    def _print_log(self, offset: int) -> str:
        return f"tail -c +{offset + 1} {LOG}"

    @property
    def has_log_shrunk(self) -> bool:
        return any(later < earlier for (_, earlier), (_, later) in pairwise(self.log_sizes))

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
        await self.remote.check_output(f"find {shlex.quote(self.program.directory)} -mindepth 1 -delete")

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
            await self._send("CONT")
        if state != "dead":
            await self._send("TERM")
        deadline = time.monotonic() + processes.find_grace_s(self)
        while await self.state() != "dead":
            if time.monotonic() > deadline:
                await self._send("KILL")
                return False
            await asyncio.sleep(POLL_S_MAX)
        return True

    async def pack_files(self, pattern: PurePosixPath, archive: IO[bytes]) -> PurePosixPath:
        """Writes a tar archive with at least the files that match a pattern, or nothing if there are none.

        Returns the folder to which the names in the archive are relative. Raises NodeProblem if this fails.
        """
        packed = (await self.remote.check_output("mktemp")).strip()
        try:
            # The status 1 means that a file has changed while tar read it.
            await self.remote.check_output(
                f"( cd {self.root}/ && mapfile -t found < <(compgen -G {shlex.quote(f'.{pattern}')}); "
                f'[ -z "$found" ] || tar -czf {packed} "${{found[@]}}" || [ $? = 1 ] )',
                LOG_S,
            )
            while part := await self.remote.check_output(
                f"tail -c +{archive.tell() + 1} {packed} 2>/dev/null | head -c {PART_BYTES} | base64 -w0",
                LOG_S,
            ):
                archive.write(base64.b64decode(part))
        finally:
            await self.remote.run(f"rm -f {packed}")
        return PurePosixPath("/")

    async def write(self, path: str, content: bytes) -> None:
        await write_file(self.remote, path, content)

    async def list_callers(self) -> Callers | None:
        """Returns None if the callers cannot be seen. Through a tunnel, they look like the node itself."""
        is_forwarded = self.endpoint[0] in ("127.0.0.1", "localhost")
        return None if is_forwarded else read_callers((await self.remote.run(PRINT_TABLES)).output)

    async def version(self) -> str:
        """Returns the version of the running process, as its program describes it."""
        reply = await self.remote.run(
            f"tr '\\0' '\\n' </proc/{self.pid}/environ 2>/dev/null | grep ^{VERSION}="
        )
        return reply.output.strip().partition("=")[2]

    async def signal(self, name: Signal) -> None:
        """Sends `KILL`, `STOP`, `CONT` or `TERM` to all processes of the program."""
        if name in ("KILL", "TERM"):
            async with self._watching:
                with contextlib.suppress(NodeProblem):
                    await self._notice_exits(is_last=True)  # the signal must not hide an earlier crash
                self._cause = describe_signal(name)
        await self._send(name)

    async def _send(self, name: Signal) -> None:
        await self.remote.run(f"{{ {self._define_send()} send {name}; }} 2>/dev/null")

    def _define_send(self) -> str:
        """Returns bash code that lists the program's processes in `tree`, and defines the function `send SIGNAL`.

        It signals the program's process group. Some programs start the database outside this group, so the process that
        serves clients and its children also get the signal.

        No process gets it twice. A second SIGTERM ends many programs at once, and hides how they shut down.
        """
        listening = f"$(ss -Hltnp 'sport = :{self.program.port}' | grep -o 'pid=[0-9]*')"
        return (
            f"{TREE} for each in {listening}; do tree ${{each#pid=}}; done; outside=; "
            "for each in $(printf '%s\\n' $tree | sort -u); do read -r line </proc/$each/stat && set -- ${line##*) } && "
            f'[ "$3" != {self.pid} ] && [ $each != {self.pid} ] && outside+=" $each"; done; '
            f"send() {{ kill -$1 -- -{self.pid} || kill -$1 {self.pid}; kill -$1 $outside; }};"
        )

    async def pause_for(self, seconds: float) -> State:
        """Pauses the program, and lets its own machine resume it. Returns its state during this time."""
        probe = f"seen=; for each in {self.pid} $tree; do read -r line </proc/$each/stat && set -- ${{line##*) }} && seen+=$1; done"
        reply = await self.remote.run(
            f"{{ {self._define_send()} send STOP; "
            f"for ((turn = 0; turn < 1000; turn++)); do {probe}; [[ $seen == *[^TtZ]* ]] || break; sleep 0.001; done; "
            f"sleep {seconds:.4f}; {probe}; send CONT; echo $seen; }} 2>/dev/null"
        )
        letters = {*reply.output.strip().upper()} - {"Z"}
        return "dead" if not letters else "paused" if letters == {"T"} else "running"

    async def state(self) -> State:
        """Returns the state of the process and its children.

        The state is `dead` if all have exited, `running` if any of them runs, and otherwise `paused`.
        """
        if not self.pid:
            return "dead"
        letter, started = await self._stat()
        if letter and started != self._started:
            # The PID is also the id of the process group. The kernel reuses it only after the whole group has exited.
            # So if another process has this PID now, the old processes are dead.
            return "dead"

        # The first process counts as running even if it is a zombie, because its other threads may still use the port
        # and the files.
        if letter and letter not in "Tt":
            return "running"
        children = await self._child_states()
        if not letter and not children:
            return "dead"
        # Ignore zombies (Z) among the children, because they do not run.
        return "paused" if set(children) <= set("TtZ") and (letter or "T" in children) else "running"

    async def stays_dead(self) -> bool:
        """Whether the process has exited, and will not run again unless sunder starts it."""
        return await self.state() == "dead"

    async def exit(self) -> str:
        """Returns how the process exited, or "" if that is unknown."""
        # The second shell writes the file a moment after the end of the process.
        wait = f"for poll in $(seq 20); do [ -s {EXIT} ] && break; sleep 0.05; done"
        status = (await self.remote.run(f"{wait}; cat {EXIT} 2>/dev/null")).output.strip()
        return f"exit status {status}" if status else ""

    async def kill_children(self) -> None:
        """Kills the remaining children after the process has exited."""
        if not self.pid or (await self._stat())[0]:
            return
        if await self._child_states():
            await self.signal("KILL")
        deadline = time.monotonic() + CHILDREN_END_S
        while await self._child_states() and time.monotonic() < deadline:
            await asyncio.sleep(POLL_S)

    async def _child_states(self) -> str:
        """Returns the state letters of all other processes in the process group."""
        # The fields after the last parenthesis are the state, the parent and the process group. This loop starts no process.
        reply = await self.remote.run(
            "for each in /proc/[0-9]*; do { read -r line <$each/stat; } 2>/dev/null && set -- ${line##*) } && "
            f'[ "$3" = {self.pid} ] && [ $each != /proc/{self.pid} ] && printf $1; done'
        )
        return reply.output

    async def _stat(self) -> tuple[str, str]:
        """Returns the state letter and the start time of the process. Both are empty if there is no process."""
        reply = await self.remote.run(f"{print_file(f'/proc/{self.pid}/stat')} 2>/dev/null")
        # The command name may contain spaces and parentheses, so split only what follows the last parenthesis.
        fields = reply.output.rpartition(")")[2].split()
        return (fields[0], fields[19]) if len(fields) > 19 else ("", "")

    async def unready(self) -> str:
        """Returns why the program does not serve clients, or "" if it does.

        Without a port for clients, it has to run, and to listen on some port if it did before.
        """
        if not self.program.port:
            if await self.state() != "running":
                return "its process does not run"
            with contextlib.suppress(NodeProblem):
                is_open = not self.usual_ports or await self._listener.list_ports()
                return "" if is_open else await self.explain_closed_ports()
            return SILENT
        problem = await self.program.ready(*self.endpoint)
        # A tunnel accepts connections even if the program is dead, and some clients send nothing when they connect.
        return problem or ("its process does not run" if self.tunnel_port and await self._is_gone() else "")

    async def explain_closed_ports(self) -> str:
        """Says which of the `usual_ports` are closed now, or returns "". Raises NodeProblem.

        The kernel may have chosen another port this time. A port may also move to another node, as a leader's does.
        """
        now = await self._listener.list_ports() if self.usual_ports else self.usual_ports
        closed = self.usual_ports - now
        if any(port in EPHEMERAL for port in now - self.usual_ports):
            closed = {port for port in closed if port not in EPHEMERAL}
        for other in self.neighbours.values():
            if closed and other._learns_ports and other.has_network:
                closed -= await other._listener.list_ports() - other.usual_ports
        return f"it listened on port {min(closed)} before, and does not now" if closed else ""

    async def _is_gone(self) -> bool:
        with contextlib.suppress(NodeProblem):  # the machine may still come back
            return await self.state() == "dead"
        return False

    async def answers(self, limit_s: float) -> bool:
        """Waits until the program is ready.

        Returns False if it is not ready in time, or if the process exits.
        """
        began = time.monotonic()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while True:
                    self.obstacle = await self.unready()
                    if not self.obstacle:
                        return True
                    if await self.state() == "dead":
                        return False
                    # The convergence time after a restart begins here, so this must not be much too late.
                    await asyncio.sleep(min(max(POLL_S, (time.monotonic() - began) * POLL_SHARE), POLL_S_MAX))
        return False

    async def recovers(self) -> str:
        """Waits until the program is ready after a restart. Returns "", or the reason if it is not ready in time."""
        if self.start_order and not await self.start_order.await_launch(self):
            return STARTING
        if self.is_cut_off or await self.answers(self.program.restart_seconds):
            return ""
        return f"does not answer ({self.obstacle}); {await self.log_end()}"

    def hits(self) -> None:
        """Returns None, because the messages that a fault affects are not counted on real nodes."""

    async def refuses(self) -> bool:
        """Whether the client port refuses connections."""
        if not self.program.port:
            return await self.state() == "dead"
        if self.tunnel_port:
            # Connect from the node itself, because a tunnel accepts connections even if the program does not.
            port = f"/dev/tcp/{self.address}/{self.program.port}"
            return (await self.remote.run(f"( exec 3<>{port} ) 2>/dev/null")).status != 0
        return bool(await connection_problem(*self.endpoint))

    async def log_end(self) -> str:
        """Returns the end of the node's log, as a part of an error message."""
        return reason_in((await self.remote.run(f"tail -c 20000 {LOG}")).output)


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
