"""The generator of plays. A *move* is a few requests that one client sends for one key, one after another."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count

from sunder.harness.core.session import Session
from sunder.history.generator import NEVER, Ask, Context, Pending, Step, bit
from sunder.workloads.requests import REMEMBERED

from .cast import PlayedKeys

REQUESTS: dict[str, tuple[str, dict[str, int]]] = {
    "get": ("get", {}),
    "put": ("put", {"back": 0}),
    "stale": ("put", {"back": 1}),
    "blind": ("put", {"back": REMEMBERED}),
    "delete": ("delete", {}),
}
"""The operation and the `meta` of each request. A put has the client's latest context, the one before it, or none."""

CLIENTS_MAX = 3
"""The most clients of a node that are used, because each costs a connection or a process."""


@dataclass(eq=False)
class _Move:
    due_ns: int
    thread: int
    key: str
    requests: deque[str]
    has_begun: bool = False


class Moves:
    """Sends each move when it is due, and when its client has finished the earlier ones. A failure ends a move."""

    def __init__(self, session: Session, keys: PlayedKeys) -> None:
        nodes, clients = session.world.nodes, session.test.concurrency
        self._threads = {
            node: range(first, clients, len(nodes))[:CLIENTS_MAX] for first, node in enumerate(nodes)
        }
        """Clients are assigned to the nodes in turn."""
        self._has_contexts = session.test.workload_options.requests.contexts
        self._keys, self._values = keys, count(1)
        self._waiting: list[_Move] = []
        self._places: dict[str, int] = {}
        self._used = 0
        """The threads that have sent a request since `clear`."""
        self._keeps_connections = not session.test.world.simulated
        self._connected, self._broken = set[int](), set[int]()
        self._idle_key = session.workload.keys(session.test.workload_options)[0]

    def has_client(self, node: str) -> bool:
        return bool(self._threads.get(node))

    def add(self, due_ns: int, node: str, key: str, requests: Iterable[str]) -> None:
        """A key keeps its client on each node, so that this client remembers its contexts."""
        threads = self._threads[node]
        thread = threads[self._places.setdefault(key, len(self._places)) % len(threads)]
        self._waiting.append(_Move(due_ns, thread, key, deque(requests)))

    def note_crash(self, node: str) -> None:
        """Lets the node's clients read first, because a write on a broken connection would fail, and lose their contexts."""
        if self._keeps_connections:
            self._broken |= self._connected.intersection(self._threads.get(node, ()))

    def are_over(self, ctx: Context) -> bool:
        """Whether all moves since `clear` have ended."""
        has_failed = self._keys.has_failed
        are_sent = all(each.has_begun and has_failed[each.thread] for each in self._waiting)
        return are_sent and not self._used & ctx.busy

    def clear(self) -> None:
        """Drops the requests that have not begun, and stops waiting for the others."""
        self._waiting, self._used = [], 0

    def op(self, ctx: Context) -> Step:
        for move in [*self._waiting]:
            if move.due_ns <= ctx.time and ctx.free & bit(move.thread):
                if not (move.has_begun and self._keys.has_failed[move.thread]):
                    return self._take(move), self
                self._waiting.remove(move)
        return Pending(
            min((each.due_ns for each in self._waiting if each.due_ns > ctx.time), default=NEVER)
        ), self

    def _take(self, move: _Move) -> Ask:
        self._used |= bit(move.thread)
        self._connected.add(move.thread)
        if move.thread in self._broken:
            self._broken.remove(move.thread)
            return Ask("get", self._idle_key, thread=move.thread)
        f, meta = REQUESTS[move.requests.popleft()]
        move.has_begun = True
        if not move.requests:
            self._waiting.remove(move)
        value = None if f == "get" else next(self._values)
        return Ask(f, move.key, value, dict(meta) if self._has_contexts else {}, move.thread)
