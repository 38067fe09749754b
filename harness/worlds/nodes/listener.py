"""Detects the exit of the process that serves clients (the server), when the node's first process keeps running.

A shell or a supervisor can hide the exit of the server, because it stays alive as the node's first process. The server
is the oldest process that holds the listening socket. It counts as replaced if it is gone, and another process listens
on a different socket. So it is no exit if a server reopens its port, or passes its socket on to a child. Nor is it one
if a start script runs a temporary server, for example for recovery, and then becomes the real server with `exec`.
"""

import time
from typing import NamedTuple

from sunder.harness.worlds.nodes.process_table import WRAPPERS, ProcessTable, Server
from sunder.history.alarms import LOOPED, MANAGED, REPLACED, RESTARTED, VANISHED

PASSIVE = WRAPPERS | {"sleep", "tail", "cat", "tee", "su", "tini", "dumb-init", "docker-init", "catatonit"}
"""Programs that never decide to stop a server."""

GONE_NS = 5_000_000_000
"""How long to wait for a new server after one without a manager has exited.

The whole program may also exit in this time, which gives a more informative report.
"""

EPHEMERAL = range(32768, 61000)
"""The ephemeral ports, from which Linux chooses if a program asks for no specific port."""


class Ended(NamedTuple):
    """A server that has exited between `running_ns` and `at_ns`, which are times of `time.monotonic_ns`."""

    server: Server
    running_ns: int
    at_ns: int
    has_manager: bool
    """Whether another program, such as a supervisor, may have stopped the server on purpose."""
    is_in_loop: bool
    """Whether the manager looks like a plain restart loop: it has no socket, so it cannot learn of a fault and react to it."""
    is_replaced: bool = False

    def describe(self, *, is_commanded: bool) -> str:
        """Returns `Exit.how`. With `is_commanded`, a command of the user may have stopped the server."""
        if not (self.has_manager or is_commanded):
            return RESTARTED if self.is_replaced else VANISHED
        if not self.is_replaced:
            return MANAGED
        return LOOPED if self.is_in_loop and not is_commanded else REPLACED


class Listener:
    """Watches the server during one launch of a node's program. The methods raise NodeProblem."""

    def __init__(self, table: ProcessTable, port: int) -> None:
        self._table = table
        self.port = port
        self.server: Server | None = None
        self._running_ns = 0
        self._ended: Ended | None = None
        self._programs = 0
        """For a wrapped server, how many of its elders (see process_table.py) were not PASSIVE when the server was found."""

    async def poll(self, first: int, *, is_last: bool = False) -> Ended | None:
        """Checks the server. Returns its exit once, or else None. `first` is the PID of the first process of the node's program."""
        asked_ns, old = time.monotonic_ns(), self.server
        if old is not None and self._ended is None:
            if await self._table.is_alive(old):
                self._running_ns = asked_ns
                return None
            elders = [] if old.is_wrapped else await self._table.list_elders(first, old)
            active = [each for each in elders if not PASSIVE & each.names]
            has_manager = not (old.is_wrapped or (elders and not active))
            is_in_loop = bool(active) and not any(each.has_socket for each in active)
            self._ended = Ended(old, self._running_ns, time.monotonic_ns(), has_manager, is_in_loop)
        ended, new = self._ended, await self._table.find_server(self.port)
        if old and new and new[:2] == old[:2]:  # only its first thread has exited
            self._ended = None
            return None
        if ended and not (new or is_last or (asked_ns > ended.at_ns + GONE_NS and not ended.has_manager)):
            return None
        if ended and not new and await self._count_programs(first, ended.server) > self._programs:
            return None  # a script has called `exec`; the new program may listen soon
        self.server, self._running_ns, self._ended = new, asked_ns, None
        self._programs = await self._count_programs(first, new) if new else 0
        if ended and new:
            was_step = ended.server.is_wrapped and new[:2] < ended.server[:2]
            return (
                None if was_step or ended.server.sockets & new.sockets else ended._replace(is_replaced=True)
            )
        return ended

    async def _count_programs(self, first: int, server: Server) -> int:
        elders = await self._table.list_elders(first, server) if server.is_wrapped else []
        return sum(not PASSIVE & each.names for each in elders)
