"""The generator of dense rounds.

It sends the workload's operations at the times and to the nodes that `DenseRound` asks for.
"""

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from typing import Literal, NamedTuple

from msgspec.structs import replace

from sunder.harness.core.keys.keys import Keys, can_retire
from sunder.harness.core.nemesis.effects import Effects
from sunder.harness.core.session import Session
from sunder.history.generator import (
    MS,
    NEVER,
    SECOND,
    Ask,
    Context,
    Generator,
    Pending,
    Step,
    bit,
)
from sunder.history.op import Op
from sunder.workloads.several import parts_of

Mix = Literal["all", "reads", "writes"]
MIXES: tuple[Mix, ...] = ("all", "reads", "writes", "writes")
SKIPS_MAX = 4
"""Reads and writes take different code paths, so many bursts have only one of the two kinds.

To find a write, the generator skips at most SKIPS_MAX reads.
"""

SLOWER_EVERY = 6
"""Each time the steady flow has sent this many requests, its mean pause grows by its initial length.

It stops growing at the election timeout.
"""

USUAL_CLIENTS = 3
"""A request goes to one of the first USUAL_CLIENTS free clients of a node, because each further client costs a connection or a process."""

POLL_GAP_NS = MS
"""The time between the first two polls."""

ANY_NODE = ""


class Request(NamedTuple):
    due_ns: int
    node: str = ANY_NODE
    ask: Ask | None = None
    """By default, the workload's next operation."""
    mix: Mix = "all"
    polls_since_ns: int = NEVER
    """Set for a poll: the request is dropped if its node has already served a request that began after this time."""


class Bursts:
    """Paces the operations of a generator that makes no pauses, and chooses their nodes. It is a generator itself."""

    def __init__(self, session: Session, operations: Generator, effects: Effects, keys: Keys) -> None:
        self._effects, self._keys = effects, keys
        self._session, self._operations, self._now_ns = session, operations, session.world.now_ns
        self.usual_gap_ns = int(SECOND / session.test.rate)
        """The mean time between requests at the rate of the test."""
        self._last_read: Ask | None = None
        """The latest read, as a pattern for further ones."""
        self._requests = deque[Request]()
        self._has_own_load = session.database.client.load is not None
        # In other workloads, a client may hold a lock or a position, so each must get its turn.
        self._usual_clients = USUAL_CLIENTS if all(map(can_retire, parts_of(session.workload))) else None
        self.flow(self.usual_gap_ns)

    def flow(
        self, gap_ns: int, avoided: Collection[str] = (), *, mix: Mix = "all", at_once: bool = False
    ) -> None:
        """Sets the mean time between the requests outside of bursts, and the nodes that get none of them.

        The first request comes `at_once`, or after half of this time. `NEVER` stops the flow.
        """
        self._gap_ns, self._avoided, self._sent = max(1, gap_ns), avoided, 0
        self._mix: Mix = mix
        self._due_ns = NEVER if gap_ns == NEVER else self._now_ns() + (0 if at_once else gap_ns // 2)

    def burst(self, requests: Iterable[Request]) -> None:
        """Sends these requests beside the flow, each at its time."""
        self._requests = deque(sorted([*self._requests, *requests], key=lambda each: each.due_ns))

    def poll(self, node: str, span_ns: int) -> None:
        """Polls a node with reads of the most recently written key.

        The pauses between them double, until the node answers or `span_ns` has passed.
        """
        now_ns, times = self._now_ns(), [0]
        while times[-1] < span_ns:
            times.append(max(POLL_GAP_NS, 2 * times[-1]))
        for read in self.list_checks()[:1]:
            self.burst(Request(now_ns + each, node, read, polls_since_ns=now_ns) for each in times)

    def end_polls(self, node: str = ANY_NODE) -> None:
        def goes_on(request: Request) -> bool:
            return request.polls_since_ns == NEVER or node not in (ANY_NODE, request.node)

        self._requests = deque(filter(goes_on, self._requests))

    def list_checks(self) -> list[Ask]:
        """Returns reads of the keys of the latest acknowledged writes, the newest first. They are copies of the latest read."""
        read, keys = (
            self._last_read,
            dict.fromkeys(key for key in reversed(self._keys.acknowledged) if key),
        )
        if read and read.key and keys and len(parts_of(self._session.workload)) == 1:
            return [replace(read, key=key) for key in keys]
        return [read] if read else []

    @property
    def has_requests(self) -> bool:
        """Whether requests of a burst are still waiting to be sent. Polls do not count."""
        return any(each.polls_since_ns == NEVER for each in self._requests)

    def op(self, ctx: Context) -> Step | None:
        """Called by the interpreter. Returns a request that is due, or else when to ask again. Bursts come first."""
        while self._requests and self._requests[0].due_ns <= ctx.time:
            _, node, ask, mix, since_ns = self._requests.popleft()
            if any(
                op.node == node and op.time >= since_ns
                for op in self._session.recorder.latest_served.values()
            ):
                self.end_polls(node)
            elif found := self._send(
                ctx, [node] if node else self.list_present(), ask, mix, keeps_one_free=ask is None
            ):
                return found, self
        if self._due_ns <= ctx.time:
            self._sent += 1
            grown_ns = self._gap_ns * (1 + self._sent // SLOWER_EVERY)
            pause_ns = max(self._gap_ns, min(grown_ns, self._session.test.election_ns))
            self._due_ns = ctx.time + 1 + ctx.draw("flow", ctx.time) % (2 * pause_ns)
            nodes = [node for node in self._session.world.nodes if node not in self._avoided]
            # Further requests to a silent node would only use up its clients.
            if self._gap_ns > self.usual_gap_ns:
                nodes = [node for node in nodes if not self._is_silent(node, ctx.time)]
            if found := self._send(ctx, nodes, None, self._mix, keeps_one_free=not self._avoided):
                return found, self
        return Pending(min(self._due_ns, self._requests[0].due_ns if self._requests else NEVER)), self

    def _send(
        self, ctx: Context, nodes: Collection[str], ask: Ask | None, mix: Mix, *, keeps_one_free: bool
    ) -> Ask | None:
        """Gives an operation to a free client of one of these nodes. Returns None if there is no such client.

        With `keeps_one_free`, a node with more than two clients keeps one of them idle, for the reads around a heal.
        """
        names, clients, free = self._session.world.nodes, self._session.test.concurrency, 0
        is_dead = self._effects.is_dead  # a refused connection costs much, and tests nothing
        for first in (at for at, name in enumerate(names) if name in nodes and not is_dead(name)):
            own = range(first, clients, len(names))  # clients are assigned to the nodes in turn
            idle = ctx.free & sum(map(bit, own))
            reserved = 1 if keeps_one_free and len(own) > 2 else 0
            if idle.bit_count() > reserved:
                free |= sum([bit(each) for each in own if idle & bit(each)][: self._usual_clients])
        if not free:
            return None
        if ask is None:
            ask = self._take_operation(ctx, mix)
        if ask is None or ask.thread is not None:
            return ask
        return replace(ask, thread=replace(ctx, free=free).pick())

    def _take_operation(self, ctx: Context, mix: Mix) -> Ask | None:
        """Returns an operation for a mix. It repeats or skips only reads, because later operations may need a write."""
        ask, mix = None, "all" if self._has_own_load else mix
        if mix == "reads" and self._last_read:
            return self.list_checks()[0]
        for _ in range(1 + SKIPS_MAX if mix == "writes" else 1):
            if (step := self._operations.op(ctx)) is None:
                break
            wanted, self._operations = step
            if isinstance(wanted, Pending):
                break
            ask = wanted
            if ask.thread is not None or not self.is_read(ask):
                break
            self._last_read = ask
        return ask

    def list_present(self) -> Sequence[str]:
        """Returns the nodes that no fault has taken away (`list_away`), or all nodes if none is left."""
        nodes, away = self._session.world.nodes, self._effects.list_away()
        return [node for node in nodes if node not in away] or nodes

    def _is_silent(self, node: str, now_ns: int) -> bool:
        """Whether a node has not yet answered a request that was sent to it within the last half election timeout."""
        since_ns = now_ns - self._session.test.election_ns // 2
        running = self._session.recorder.list_running()
        return any(op.node == node and op.time > since_ns for op in running)

    def is_read(self, op: Ask | Op) -> bool:
        return any(part.reads_only(op) for part in parts_of(self._session.workload))
