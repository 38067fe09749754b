"""Observes a node in lockstep. The supervisor knows its processes and sees each write, so nothing has to be searched."""

from collections.abc import Sequence

from sunder.harness.core.spec.running_world import Output, Written
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.nodes.callers import Callers
from sunder.harness.worlds.nodes.children import Children, End
from sunder.harness.worlds.nodes.log_files import LogFiles
from sunder.harness.worlds.nodes.process_table import WRAPPERS, Elder, Server
from sunder.lockstep import Pieces
from sunder.machine.logs import BYTES_MAX


class SimulatedProcessTable:
    """Implements `ProcessTable`. PIDs are never used twice here, so they also tell the age of a process."""

    def __init__(self, node: str) -> None:
        self._node = node

    async def find_server(self, port: int) -> Server | None:
        if (found := supervisor.find_server(self._node, port)) is None:
            return None
        return Server(
            started=found.pid,
            pid=found.pid,
            sockets=frozenset([f"opened by {found.opener}"]),
            is_wrapped=not WRAPPERS.isdisjoint(found.parent_names),
        )

    async def is_alive(self, server: Server) -> bool:
        return supervisor.has_process(self._node, server.pid)

    async def list_elders(self, first: int, server: Server) -> list[Elder]:
        processes = supervisor.list_processes(self._node)
        return [Elder({*each.names}, each.has_socket) for each in processes if each.pid < server.pid]

    async def list_ports(self) -> frozenset[int]:
        return frozenset(supervisor.list_ports(self._node))

    async def list_callers(self) -> Callers:
        accepted, callers = supervisor.list_callers(self._node)
        return Callers(accepted, {(address, port): segments for address, port, segments in callers})


class SimulatedChildren(Children):
    async def take_ends(self, first: int, server: int, *, is_dead: bool) -> Sequence[End]:
        self.ordinary = self.ordinary or 0
        return [
            End(each.name, each.status, each.age_ns, each.is_fork, is_of_server=each.parent == server)
            for each in supervisor.take_child_exits(self._node)
        ]


class SimulatedLogFiles(LogFiles):
    def __init__(self, node: str) -> None:
        self._node = node

    def outputs(self, zero_ns: int) -> dict[str, Output]:
        pieces: dict[str, Pieces] = {}
        is_stderr: dict[str, bool] = {}
        for file in supervisor.list_logs(self._node):
            if not file.pieces:
                continue
            if sum(len(piece) for _, piece in file.pieces) >= BYTES_MAX:
                self.problem = f"{file.path} is larger than {BYTES_MAX // 10**6} MB"
            # Several files have one path if a log was rotated, or deleted and written anew.
            pieces.setdefault(file.path, []).extend(file.pieces)
            is_stderr[file.path] = file.is_stderr
        outputs: dict[str, Output] = {}
        for path, own in pieces.items():
            lines, times = split_lines(own)
            written = [Written(line, at_ns - zero_ns, at_ns - zero_ns) for line, at_ns in enumerate(times)]
            text = b"\n".join(lines).decode(errors="replace")
            outputs[path] = Output(text, written, is_stderr=is_stderr[path])
        return outputs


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
