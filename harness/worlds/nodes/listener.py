"""Notices that the process that serves clients has ended, although its node goes on.

A shell or a supervisor hides the exit of the server, because the node's first process goes on. The server is the
oldest process with the listening socket. It was replaced if it is gone, and another process listens on another socket.
So a server may open its port again, or pass its socket on to a child. A start script may also run a server for a
moment, as for a recovery, before it becomes the real one with `exec`.
"""

import re
import time
from pathlib import PurePosixPath
from typing import NamedTuple

from sunder.harness.worlds.nodes.remote import Remote, print_file
from sunder.history.alarms import LOOPED, MANAGED, REPLACED, RESTARTED, VANISHED

TREE = """
tree=
tree() {
  local list each children
  tree+=" $1"
  for list in /proc/$1/task/*/children; do children=; read -r children <$list; for each in $children; do tree $each; done; done
}
"""
"""A bash function that adds a process and all its descendants to the variable `tree`."""

WRAPPERS = frozenset({"sh", "ash", "dash", "bash", "zsh", "busybox", "supervisord", "runsv", "supervise"})
"""Programs that start a server again, but never decide to stop it. A manager such as Patroni does both."""

PASSIVE = WRAPPERS | {"sleep", "tail", "cat", "tee", "su", "tini", "dumb-init", "docker-init", "catatonit"}
"""Programs that never decide to stop a server."""

GONE_NS = 5_000_000_000
"""Without a manager, how long to wait for a new server, or for the exit of the whole program, which says more."""

EPHEMERAL = range(32768, 61000)
"""The ports that Linux chooses if a program names none."""


class Server(NamedTuple):
    started: int
    """The start time of the process, in ticks."""
    pid: int
    sockets: frozenset[str]
    is_wrapped: bool
    """Whether one of the WRAPPERS has started the process."""


class Ended(NamedTuple):
    """A server that has exited between two times of `time.monotonic_ns`."""

    server: Server
    running_ns: int
    at_ns: int
    has_manager: bool
    """Whether another program may have stopped it on purpose."""
    is_in_loop: bool
    """Whether no such program has a socket. Without one, it cannot hear of a fault."""
    is_replaced: bool = False

    def describe(self, *, is_commanded: bool) -> str:
        """Returns `Exit.how`. With `is_commanded`, a command of the user may have stopped the server."""
        if not (self.has_manager or is_commanded):
            return RESTARTED if self.is_replaced else VANISHED
        if not self.is_replaced:
            return MANAGED
        return LOOPED if self.is_in_loop and not is_commanded else REPLACED


class Elder(NamedTuple):
    """A process that is as old as a server, or older. The server's children are younger."""

    names: set[str]
    has_socket: bool


class Listener:
    """Watches the server during one launch of a node's program. The methods raise NodeProblem."""

    def __init__(self, remote: Remote, port: int) -> None:
        self._remote = remote
        self.port = port
        self.server: Server | None = None
        self._running_ns = 0
        self._ended: Ended | None = None
        self._programs = 0
        """How many elders of a wrapped server were more than shells when it was found."""

    async def poll(self, first: int, *, is_last: bool = False) -> Ended | None:
        """Returns the earlier server once, if it has exited. `first` is the first process of the node's program."""
        asked_ns, old = time.monotonic_ns(), self.server
        if old is not None and self._ended is None:
            fields = await self._stat(old.pid)
            if fields and fields[0] != "Z" and int(fields[19]) == old.started:
                self._running_ns = asked_ns
                return None
            elders = [] if old.is_wrapped else await self._list_elders(first, old)
            active = [each for each in elders if not PASSIVE & each.names]
            has_manager = not (old.is_wrapped or (elders and not active))
            is_in_loop = bool(active) and not any(each.has_socket for each in active)
            self._ended = Ended(old, self._running_ns, time.monotonic_ns(), has_manager, is_in_loop)
        ended, new = self._ended, await self._find()
        if old and new and new[:2] == old[:2]:  # only its first thread has exited
            self._ended = None
            return None
        if ended and not (new or is_last or (asked_ns > ended.at_ns + GONE_NS and not ended.has_manager)):
            return None
        if ended and not new and await self._count_programs(first, ended.server) > self._programs:
            return None  # a script has become a program, which may listen soon
        self.server, self._running_ns, self._ended = new, asked_ns, None
        self._programs = await self._count_programs(first, new) if new else 0
        if ended and new:
            was_step = ended.server.is_wrapped and new[:2] < ended.server[:2]
            return (
                None if was_step or ended.server.sockets & new.sockets else ended._replace(is_replaced=True)
            )
        return ended

    async def _count_programs(self, first: int, server: Server) -> int:
        elders = await self._list_elders(first, server) if server.is_wrapped else []
        return sum(not PASSIVE & each.names for each in elders)

    async def list_ports(self) -> frozenset[int]:
        """Returns the TCP ports on which the node listens for other machines."""
        return frozenset(map(int, re.findall(r"(?m)^LISTEN +\d+ +\d+ +\S+:(\d+) ", await self._list(""))))

    async def _list(self, options: str) -> str:
        listed = (await self._remote.run(f"ss -Hltn {options} 2>/dev/null")).output
        # Start scripts often run a temporary server that only they can reach.
        return re.sub(r"(?m)^.* (127\.[\d.]+|\[::1]|\[::ffff:127\.[\d.]+]):\d+ .*$", "", listed)

    async def _list_elders(self, first: int, server: Server) -> list[Elder]:
        tree = (await self._remote.run(f"{{ {TREE} tree {first}; echo $tree; }} 2>/dev/null")).output
        stats = {int(pid): await self._stat(int(pid)) for pid in re.findall(r"\d+", tree)}
        alive = {pid: int(fields[19]) for pid, fields in stats.items() if fields and fields[0] != "Z"}
        return [
            Elder(await self._name(pid), await self._has_socket(pid))
            for pid, started in alive.items()
            if started <= server.started and pid != server.pid
        ]

    async def _has_socket(self, pid: int) -> bool:
        """A process whose descriptors are hidden may have one."""
        files = (await self._remote.run(f"readlink /proc/{pid}/fd/* 2>/dev/null")).output
        return "socket:" in files or not files

    async def _name(self, pid: int) -> set[str]:
        names = await self._remote.run(f"{{ readlink /proc/{pid}/exe; cat /proc/{pid}/comm; }} 2>/dev/null")
        return {PurePosixPath(each).name for each in names.output.splitlines()}

    async def _find(self) -> Server | None:
        listed = await self._list(f"-pe 'sport = :{self.port}'")
        stats = {int(pid): await self._stat(int(pid)) for pid in {*re.findall(r"pid=(\d+)", listed)}}
        if not (ages := [(int(fields[19]), pid) for pid, fields in stats.items() if fields]):
            return None
        started, pid = min(ages)
        parent, session = int(stats[pid][1]), stats[pid][3]
        programs = await self._name(parent)
        # A process in another session is a daemon, which its parent may only have adopted.
        is_child = (await self._stat(parent))[3:4] == [session]
        is_wrapped = "s6-supervise" in programs or (is_child and bool(programs & WRAPPERS))
        return Server(started, pid, frozenset(re.findall(r"ino:(\d+)", listed)), is_wrapped)

    async def _stat(self, pid: int) -> list[str]:
        """Returns the fields of a process that follow its name, or none if there is no such process."""
        reply = await self._remote.run(f"{print_file(f'/proc/{pid}/stat')} 2>/dev/null")
        fields = reply.output.rpartition(")")[2].split()
        return fields if len(fields) > 19 else []
