"""The generator of plays. A *move* is a few requests that one client sends for one key, one after another."""

from collections.abc import Sequence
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

RETRY_ELECTIONS = 0.25
"""The pause before a move that has failed begins again, in election timeouts."""


@dataclass(eq=False)
class _Move:
    due_ns: int
    thread: int
    key: str
    requests: Sequence[str]
    tries: int
    sent: int = 0
    """How many requests of the present try have been sent."""


class Moves:
    """Sends each move when it is due, and when its client has finished the earlier ones. A failure ends its try."""

    def __init__(self, session: Session, keys: PlayedKeys) -> None:
        nodes, clients = session.world.nodes, session.test.concurrency
        self._threads = {
            node: range(first, clients, len(nodes))[:CLIENTS_MAX] for first, node in enumerate(nodes)
        }
        """Clients are assigned to the nodes in turn."""
        self._has_contexts = session.test.workload_options.requests.contexts
        self._keys, self._values = keys, count(1)
        self._retry_ns = round(RETRY_ELECTIONS * session.test.election_ns)
        self._waiting: list[_Move] = []
        self._places: dict[str, int] = {}
        self._used = 0
        """The threads that have sent a request since `clear`."""
        self._keeps_connections = not session.test.world.simulated
        self._connected, self._broken = set[int](), set[int]()
        self._idle_key = session.workload.keys(session.test.workload_options)[0]

    def has_client(self, node: str) -> bool:
        return bool(self._threads.get(node))

    def add(self, due_ns: int, node: str, key: str, requests: Sequence[str], tries: int) -> None:
        """A key keeps its client on each node, so that this client remembers its contexts."""
        threads = self._threads[node]
        thread = threads[self._places.setdefault(key, len(self._places)) % len(threads)]
        self._waiting.append(_Move(due_ns, thread, key, requests, tries))

    def note_crash(self, node: str) -> None:
        """Lets the node's clients read first, because a write on a broken connection would fail, and lose their contexts."""
        if self._keeps_connections:
            self._broken |= self._connected.intersection(self._threads.get(node, ()))

    def are_over(self, ctx: Context) -> bool:
        """Whether all moves since `clear` have ended."""
        self._note_answers(ctx)
        return not self._waiting

    def clear(self) -> None:
        """Drops the requests that have not begun, and stops waiting for the others."""
        self._waiting, self._used = [], 0

    def op(self, ctx: Context) -> Step:
        self._note_answers(ctx)
        for move in sorted(self._waiting, key=lambda each: not each.sent):
            if move.due_ns <= ctx.time:
                self._avoid_stuck_client(move, ctx)
                if ctx.free & bit(move.thread):
                    return self._take(move), self
        return Pending(
            min((each.due_ns for each in self._waiting if each.due_ns > ctx.time), default=NEVER)
        ), self

    def _note_answers(self, ctx: Context) -> None:
        for move in [each for each in self._waiting if each.sent and not ctx.busy & bit(each.thread)]:
            if self._keys.has_failed[move.thread]:
                move.due_ns, move.tries, move.sent = ctx.time + self._retry_ns, move.tries - 1, 0
            if not move.tries or move.sent == len(move.requests):
                self._waiting.remove(move)

    def _avoid_stuck_client(self, move: _Move, ctx: Context) -> None:
        """A client may still wait for a node that has since restarted. The repairs would be over before its timeout."""
        if ctx.busy & ~self._used & bit(move.thread):
            [threads] = (each for each in self._threads.values() if move.thread in each)
            move.thread = next((each for each in threads if ctx.free & bit(each)), move.thread)

    def _take(self, move: _Move) -> Ask:
        self._used |= bit(move.thread)
        self._connected.add(move.thread)
        if move.thread in self._broken:
            self._broken.remove(move.thread)
            return Ask("get", self._idle_key, thread=move.thread)
        f, meta = REQUESTS[move.requests[move.sent]]
        move.sent += 1
        value = None if f == "get" else next(self._values)
        return Ask(f, move.key, value, dict(meta) if self._has_contexts else {}, move.thread)
