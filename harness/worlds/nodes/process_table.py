"""What the kernel of a node knows about its processes and their sockets."""

import re
from pathlib import PurePosixPath
from string.templatelib import Template
from typing import NamedTuple, Protocol

from sunder.harness.worlds.nodes.callers import PRINT_TABLES, Callers, read_callers
from sunder.harness.worlds.nodes.remote import Remote, print_file

WRAPPERS = frozenset({"sh", "ash", "dash", "bash", "zsh", "busybox", "supervisord", "runsv", "supervise"})
"""Programs that may restart a server, but never decide to stop it. A manager such as Patroni does both."""


def list_trees(*pids: int) -> Template:
    """Returns bash code that puts these processes and all their descendants into the variable `tree`. The bash function
    `tree PID` then adds more."""
    return t"""
tree=
tree() {{
  local list each children
  tree+=" $1"
  for list in /proc/$1/task/*/children; do children=; read -r children <$list; for each in $children; do tree $each; done; done
}}
for each in {pids}; do tree $each; done;"""


class Server(NamedTuple):
    started: int
    """The start time of the process, in ticks."""
    pid: int
    sockets: frozenset[str]
    is_wrapped: bool
    """Whether one of the WRAPPERS has started the process."""


class Elder(NamedTuple):
    """A process that started no later than the server, such as its supervisor. This excludes the server's children."""

    names: set[str]
    has_socket: bool


class ProcessTable(Protocol):
    """Queries about the processes and sockets of a node. The methods raise NodeProblem if the machine does not answer."""

    async def find_server(self, port: int) -> Server | None:
        """Returns the oldest process that listens on this port. Ignores sockets on loopback addresses."""
        ...

    async def is_alive(self, server: Server) -> bool: ...

    async def list_elders(self, first: int, server: Server) -> list[Elder]:
        """Returns the processes in the tree of `first` that started no later than the server, except the server itself."""
        ...

    async def list_ports(self) -> frozenset[int]:
        """Returns the TCP ports on which the node listens, except on loopback addresses."""
        ...

    async def list_callers(self) -> Callers | None:
        """Returns the node's incoming connections, or None if its kernel does not count connections."""
        ...


class ShellProcessTable:
    """Implements `ProcessTable` with /proc and `ss`."""

    def __init__(self, remote: Remote) -> None:
        self._remote = remote

    async def find_server(self, port: int) -> Server | None:
        listed = await self._list("-pe", f"sport = :{port}")
        stats = {
            int(pid): await read_stat(self._remote, int(pid)) for pid in {*re.findall(r"pid=(\d+)", listed)}
        }
        if not (ages := [(int(fields[19]), pid) for pid, fields in stats.items() if fields]):
            return None
        started, pid = min(ages)
        parent, session = int(stats[pid][1]), stats[pid][3]
        programs = await self._name(parent)
        # A process in another session than its parent is a daemon. The parent may have adopted it without starting it.
        is_child = (await read_stat(self._remote, parent))[3:4] == [session]
        is_wrapped = "s6-supervise" in programs or (is_child and bool(programs & WRAPPERS))
        return Server(started, pid, frozenset(re.findall(r"ino:(\d+)", listed)), is_wrapped)

    async def list_elders(self, first: int, server: Server) -> list[Elder]:
        tree = (await self._remote.run(t"{{ {list_trees(first)} echo $tree; }} 2>/dev/null")).output
        stats = {int(pid): await read_stat(self._remote, int(pid)) for pid in re.findall(r"\d+", tree)}
        alive = {pid: int(fields[19]) for pid, fields in stats.items() if fields and fields[0] != "Z"}
        return [
            Elder(await self._name(pid), await self._has_socket(pid))
            for pid, started in alive.items()
            if started <= server.started and pid != server.pid
        ]

    async def list_ports(self) -> frozenset[int]:
        return frozenset(map(int, re.findall(r"(?m)^LISTEN +\d+ +\d+ +\S+:(\d+) ", await self._list())))

    async def is_alive(self, server: Server) -> bool:
        fields = await read_stat(self._remote, server.pid)
        return bool(fields) and fields[0] != "Z" and int(fields[19]) == server.started

    async def list_callers(self) -> Callers | None:
        return read_callers((await self._remote.run(PRINT_TABLES)).output)

    async def _list(self, *options: str) -> str:
        listed = (await self._remote.run(t"ss -Hltn {options} 2>/dev/null")).output
        # Start scripts often run a temporary server that only they can reach.
        return re.sub(r"(?m)^.* (127\.[\d.]+|\[::1]|\[::ffff:127\.[\d.]+]):\d+ .*$", "", listed)

    async def _has_socket(self, pid: int) -> bool:
        """Whether a process has a socket open. Also returns True if its file descriptors cannot be read."""
        files = (await self._remote.run(t"readlink /proc/{pid}/fd/* 2>/dev/null")).output
        return "socket:" in files or not files

    async def _name(self, pid: int) -> set[str]:
        names = await self._remote.run(t"{{ readlink /proc/{pid}/exe; cat /proc/{pid}/comm; }} 2>/dev/null")
        return {PurePosixPath(each).name for each in names.output.splitlines()}


async def read_stat(remote: Remote, pid: int) -> list[str]:
    """Returns the fields of /proc/PID/stat that follow the name, or [] if there is no such process."""
    reply = await remote.run(t"{print_file(f'/proc/{pid}/stat')} 2>/dev/null")
    fields = reply.output.rpartition(")")[2].split()  # the name may contain spaces and parentheses
    return fields if len(fields) > 19 else []
