"""Notices that a wrapper on a node has replaced the process that serves clients.

A shell loop or a supervisor hides the exit of the server, because the node's first process goes on. The server is the
oldest process with the listening socket. It was replaced if it is gone, and another process listens on another socket.
So a server may open its port again, or pass its socket on to a child.
"""

import re
import time
from pathlib import PurePosixPath
from typing import NamedTuple

from sunder.harness.worlds.nodes.remote import Remote, print_file

WRAPPERS = frozenset({"sh", "ash", "dash", "bash", "zsh", "busybox", "supervisord", "runsv", "supervise"})
"""Programs that start a server again, but never decide to stop it. A manager such as Patroni does both."""


class Server(NamedTuple):
    started: int
    """The start time of the process, in ticks."""
    pid: int
    sockets: frozenset[str]
    is_wrapped: bool
    """Whether one of the WRAPPERS has started the process."""


class Replaced(NamedTuple):
    """A server that has exited between two times of `time.monotonic_ns`."""

    server: Server
    running_ns: int
    at_ns: int


class Listener:
    """Watches the server during one launch of a node's program."""

    def __init__(self, remote: Remote, port: int) -> None:
        self._remote = remote
        self._port = port
        self.server: Server | None = None
        self._running_ns = 0
        self._gone_ns = 0

    async def look(self) -> Replaced | None:
        """Returns the earlier server, if another one has taken its place. Raises NodeProblem."""
        asked_ns, old = time.monotonic_ns(), self.server
        if old is not None:
            fields = await self._stat(old.pid)
            if fields and fields[0] != "Z" and int(fields[19]) == old.started:
                self._running_ns = asked_ns
                return None
            self._gone_ns = self._gone_ns or time.monotonic_ns()
        if (new := await self._find()) is None or (old is not None and new[:2] == old[:2]):
            return None
        replaced = old and Replaced(old, self._running_ns, self._gone_ns)
        self.server, self._running_ns, self._gone_ns = new, asked_ns, 0
        return replaced if old and not old.sockets & new.sockets else None

    async def _find(self) -> Server | None:
        listed = (await self._remote.run(f"ss -Hltnpe 'sport = :{self._port}' 2>/dev/null")).output
        # Start scripts often run a temporary server that only they can reach.
        listed = re.sub(r"(?m)^.* (127\.[\d.]+|\[::1]|\[::ffff:127\.[\d.]+]):\d+ .*$", "", listed)
        stats = {int(pid): await self._stat(int(pid)) for pid in {*re.findall(r"pid=(\d+)", listed)}}
        if not (ages := [(int(fields[19]), pid) for pid, fields in stats.items() if fields]):
            return None
        started, pid = min(ages)
        parent, session = int(stats[pid][1]), stats[pid][3]
        names = await self._remote.run(
            f"{{ readlink /proc/{parent}/exe; cat /proc/{parent}/comm; }} 2>/dev/null"
        )
        programs = {PurePosixPath(each).name for each in names.output.splitlines()}
        # A process in another session is a daemon, which its parent may only have adopted.
        is_child = (await self._stat(parent))[3:4] == [session]
        is_wrapped = "s6-supervise" in programs or (is_child and bool(programs & WRAPPERS))
        return Server(started, pid, frozenset(re.findall(r"ino:(\d+)", listed)), is_wrapped)

    async def _stat(self, pid: int) -> list[str]:
        """Returns the fields of a process that follow its name, or none if there is no such process."""
        reply = await self._remote.run(f"{print_file(f'/proc/{pid}/stat')} 2>/dev/null")
        fields = reply.output.rpartition(")")[2].split()
        return fields if len(fields) > 19 else []
