"""Notices that the process that serves clients has ended, although its node goes on.

A shell or a supervisor hides the exit of the server, because the node's first process goes on. The server is the
oldest process with the listening socket. It was replaced if it is gone, and another process listens on another socket.
So a server may open its port again, or pass its socket on to a child. A start script may also run a server for a
moment, as for a recovery, before it becomes the real one with `exec`.
"""

import time
from typing import NamedTuple

from sunder.harness.worlds.nodes.process_table import WRAPPERS, ProcessTable, Server
from sunder.history.alarms import LOOPED, MANAGED, REPLACED, RESTARTED, VANISHED

PASSIVE = WRAPPERS | {"sleep", "tail", "cat", "tee", "su", "tini", "dumb-init", "docker-init", "catatonit"}
"""Programs that never decide to stop a server."""

GONE_NS = 5_000_000_000
"""Without a manager, how long to wait for a new server, or for the exit of the whole program, which says more."""

EPHEMERAL = range(32768, 61000)
"""The ports that Linux chooses if a program names none."""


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


class Listener:
    """Watches the server during one launch of a node's program. The methods raise NodeProblem."""

    def __init__(self, table: ProcessTable, port: int) -> None:
        self._table = table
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
        elders = await self._table.list_elders(first, server) if server.is_wrapped else []
        return sum(not PASSIVE & each.names for each in elders)
