"""The load of dense rounds: requests are in flight when a fault begins and when it ends, and few are sent in between.

Each request costs CPU, and those far from any fault rarely show a bug.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Literal, NamedTuple

from msgspec.structs import replace

from sunder.checkers.health.failover import MAY_CHANGE_NOTHING
from sunder.harness.core.session import Session
from sunder.history.generator import (
    MS,
    NEMESIS_THREAD,
    NEVER,
    SECOND,
    TICK_NS,
    Ask,
    Context,
    Generator,
    Pending,
    Step,
    bit,
    wait_until,
)
from sunder.history.op import MAINTENANCE, Op
from sunder.nemeses.draw import choose, log_uniform
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import Disruption, Settle
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule
from sunder.nemeses.target import nodes_in
from sunder.workloads.several import parts_of

BURST, BURST_GAP_NS = (2, 14), (MS // 10, 2 * MS)
"""The limits for the number of requests in a burst, and for the time between them."""

BACKLOG, BACKLOG_GAP_NS = (8, 64), 3 * MS
"""The limits for the number of writes in a backlog, and the mean time between them. A node that has missed many writes
catches up in another way than one that has missed a few, such as from a snapshot."""

Mix = Literal["all", "reads", "writes"]
MIXES: tuple[Mix, ...] = ("all", "reads", "writes")
SKIPS_MAX = 4
"""Reads and writes take different paths, so many bursts have only one kind. A write skips at most so many reads."""

SLOWER_EVERY = 6
"""After this many requests, the pauses of the steady flow grow by their first length."""
PAUSE_NS_MAX = 500 * MS


class _Request(NamedTuple):
    due_ns: int
    node: str = ""
    ask: Ask | None = None
    """By default, the workload's next operation."""


class Bursts:
    """Decides when the operations of a generator without pauses are sent, and to which node. It is a generator itself.

    `work` must run this generator until the given one has ended.
    """

    def __init__(
        self, session: Session, operations: Generator, work: Callable[[Generator], Awaitable[None]]
    ) -> None:
        self._session, self._operations, self._work = session, operations, work
        self._nemesis, self._now_ns = session.nemesis, session.world.now_ns
        self._requests = deque[_Request]()
        self._read: Ask | None = None
        """The latest read, as a pattern for the question to a victim."""
        self._has_own_load = session.database.client.load is not None
        self._limit_ns = NEVER
        self._flow(self._rate_ns)

    async def strike(self, steps: Sequence[TimedFault], limit_ns: int) -> None:
        """Injects the faults and heals of a round. Each step keeps its planned distance from the one before it."""
        self._limit_ns, nemesis = limit_ns, self._nemesis
        is_quiet, election_ns = steps[-1].fault == Settle(quiet=True), self._session.test.election_ns
        calm_ns = NEVER if is_quiet else self._draw("calm", election_ns // 8, 2 * election_ns)
        nemesis.lag_ns = self._now_ns() + TICK_NS - steps[0].time
        for step in steps:
            self._flow(calm_ns)
            await self._sleep_until(step.time + nemesis.lag_ns)
            if isinstance(step.fault, Settle):
                break
            await self._await(lambda ctx: not ctx.busy & bit(NEMESIS_THREAD))
            if not (is_quiet or step.fault.family == MAINTENANCE or isinstance(step.fault, AtFailpoint)):
                await self._prepare(step)
            if self._now_ns() >= limit_ns:
                break
            await self._work(follow_schedule(Schedule(faults=(replace(step, time=0),))))
            if isinstance(step.fault, Disruption) and step.fault.family != MAINTENANCE:
                # An injection takes a moment, and a thread reaches most failpoints only while clients work.
                sparse_ns = election_ns // 8 if isinstance(step.fault, AtFailpoint) else NEVER
                self._flow(sparse_ns if is_quiet else self._rate_ns)
                await self._await(lambda _: nemesis.has_struck)
            nemesis.lag_ns = self._now_ns() - step.time
        await self._await(lambda _: not self._requests)
        if self._now_ns() > self._session.test.time_ns:  # slow faults must not use up the campaign
            nemesis.drop_later_rounds()

    def serve(self) -> None:
        """Lets requests flow at the rate of the test, as they must before a round."""
        self._flow(self._rate_ns)

    async def _prepare(self, step: TimedFault) -> None:
        """Begins the burst of a step, and returns at the moment at which the step must strike."""
        is_heal, victim = not isinstance(step.fault, Disruption), self._nemesis.predict_victim(step.fault)
        # A node that comes back must have missed the writes. One that loses its data must have taken them.
        losing = nodes_in(step.fault) if step.fault.destructive else self._session.world.nodes
        avoided = [victim] if is_heal else [node for node in self._session.world.nodes if node not in losing]
        written = await self._await_writes(step.awaits_write_ns, avoided)
        count, gap_ns = self._draw("burst", *BURST), self._draw("burst-gap", *BURST_GAP_NS)
        before, now_ns = 0 if written else self._draw("before", count // 2, count), self._now_ns()
        self._mix = choose(MIXES, self._session.draw, "mix", len(self._nemesis.remaining))
        requests = [_Request(now_ns + i * gap_ns, victim * (i % 2 == 0)) for i in range(count)]
        strike_ns = now_ns + before * gap_ns
        if is_heal and self._read:  # the victim is asked as it is healed, and just after
            is_keyed = (
                written and written.key and self._read.key and len(parts_of(self._session.workload)) == 1
            )
            question = replace(self._read, key=written.key) if written and is_keyed else self._read
            lead_ns = self._draw("question", MS // 10, 5 * MS)
            requests[:0] = [
                _Request(strike_ns, victim, question),
                _Request(strike_ns + 2 * lead_ns, victim, question),
            ]
            strike_ns += lead_ns
        self._requests = deque(sorted(requests, key=lambda each: each.due_ns))
        await self._sleep_until(strike_ns)

    async def _await_writes(self, patience_ns: int, avoided: Collection[str]) -> Op | None:
        """Sends writes to the nodes that are not avoided, until they acknowledge one, or often a backlog. Returns the latest of them."""
        recorder, election_ns, began_ns = (
            self._session.recorder,
            self._session.test.election_ns,
            self._now_ns(),
        )

        def list_writes() -> list[Op]:
            new = (op for op in recorder.latest_served.values() if op.time >= began_ns)
            return [op for op in new if not (self._reads(op) or op.f in MAY_CHANGE_NOTHING)]

        def count_writes() -> int:
            return sum(recorder.served[op.f] - earlier[op.f] for op in list_writes())

        if not patience_ns:
            return None
        earlier = recorder.served.copy()
        self._flow(election_ns // 3, avoided, mix="writes")
        await self._await(lambda _: bool(list_writes()), began_ns + patience_ns)
        if list_writes() and self._session.draw("has-backlog", len(self._nemesis.remaining)) % 3:
            backlog, serving = self._draw("backlog", *BACKLOG), list_writes()[0].node
            backlog //= self._session.workload.calls_per_operation
            others = [node for node in self._session.world.nodes if node != serving]
            self._flow(BACKLOG_GAP_NS, others if serving else avoided, mix="writes")
            await self._await(lambda _: count_writes() >= backlog, self._now_ns() + 3 * election_ns)
        self._flow(election_ns // 4, avoided)
        return max(list_writes(), key=lambda op: op.time, default=None)

    # The generator

    def op(self, ctx: Context) -> Step | None:
        while self._requests and self._requests[0].due_ns <= ctx.time:
            _, node, ask = self._requests.popleft()
            if found := self._send(
                ctx, [node] if node else self._session.world.nodes, ask, spares=ask is None
            ):
                return found, self
        if self._due_ns <= ctx.time:
            self._sent += 1
            pause_ns = max(self._gap_ns, min(self._gap_ns * (1 + self._sent // SLOWER_EVERY), PAUSE_NS_MAX))
            self._due_ns = ctx.time + 1 + ctx.draw("flow", ctx.time) % (2 * pause_ns)
            nodes = [node for node in self._session.world.nodes if node not in self._avoided]
            if (
                self._gap_ns > self._rate_ns
            ):  # further requests to a silent node would only use up its clients
                nodes = [node for node in nodes if not self._is_silent(node, ctx.time)]
            if found := self._send(ctx, nodes, None, spares=not self._avoided):
                return found, self
        return Pending(min(self._due_ns, self._requests[0].due_ns if self._requests else NEVER)), self

    def _send(self, ctx: Context, nodes: Collection[str], ask: Ask | None, *, spares: bool) -> Ask | None:
        """Gives an operation to a free client of these nodes. If it `spares` one on each, that stays free for a question."""
        names, clients, free = self._session.world.nodes, self._session.test.concurrency, 0
        for first in (at for at, name in enumerate(names) if name in nodes):
            own = range(first, clients, len(names))
            idle = ctx.free & sum(map(bit, own))
            free |= idle if idle.bit_count() > (spares and len(own) > 2) else 0
        if not free:
            return None
        if ask is None:
            ask = self._take_operation(ctx)
        if ask is None or ask.thread is not None:
            return ask
        return replace(ask, thread=replace(ctx, free=free).pick())

    def _take_operation(self, ctx: Context) -> Ask | None:
        """Returns an operation for the present mix. It repeats or skips only reads, because later operations may need a write."""
        ask, mix = None, "all" if self._has_own_load else self._mix
        if mix == "reads" and self._read:
            return self._read
        for _ in range(1 + SKIPS_MAX * (mix == "writes")):
            if (step := self._operations.op(ctx)) is None:
                break
            wanted, self._operations = step
            if isinstance(wanted, Pending) or (ask := wanted).thread is not None or not self._reads(ask):
                break
            self._read = ask
        return ask

    def _flow(self, gap_ns: int, avoided: Collection[str] = (), *, mix: Mix = "all") -> None:
        """Sets the mean time between the requests outside of bursts. The first one comes after half of it."""
        self._gap_ns, self._avoided, self._sent = max(1, gap_ns), avoided, 0
        self._mix: Mix = mix
        self._due_ns = NEVER if gap_ns == NEVER else self._now_ns() + gap_ns // 2

    def _is_silent(self, node: str, now_ns: int) -> bool:
        """Whether a node owes the answer to a request of the last election timeout."""
        since_ns = now_ns - self._session.test.election_ns
        running = self._session.recorder.list_running()
        return any(op.node == node and op.time > since_ns for op in running)

    def _reads(self, op: Ask | Op) -> bool:
        return any(part.reads_only(op) for part in parts_of(self._session.workload))

    @property
    def _rate_ns(self) -> int:
        return int(SECOND / self._session.test.rate)

    def _draw(self, purpose: str, low: int, high: int) -> int:
        return log_uniform(low, high, self._session.draw, purpose, len(self._nemesis.remaining))

    async def _await(self, is_over: Callable[[Context], bool], end_ns: int = NEVER) -> None:
        await self._work(wait_until(is_over, min(end_ns, self._limit_ns), poll_ns=SECOND))
        await self._sleep_until(self._now_ns() + TICK_NS)

    async def _sleep_until(self, end_ns: int) -> None:
        await self._work(wait_until(lambda _: False, min(end_ns, self._limit_ns), poll_ns=SECOND))
