"""A dense round: requests are in flight when a fault begins and when it ends, and few are sent in between.

Each request costs CPU, and those far from any fault rarely show a bug. This file decides what to send around each step of
the plan. The generator `Bursts` sends it: a steady `flow` with a mean gap, and a `burst` of requests at given times.
"""

import math
from collections.abc import Callable, Collection

from msgspec.structs import replace

from sunder.checkers.health.failover import MAY_CHANGE_NOTHING
from sunder.harness.core.rounds.bursts import MIXES, Bursts, Request
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.session import Session
from sunder.harness.core.spec.planning import families_in
from sunder.history.generator import MS, NEMESIS_THREAD, NEVER, SECOND, TICK_NS, Context, bit, wait_until
from sunder.history.op import MAINTENANCE, Op
from sunder.nemeses.draw import choose, log_uniform
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import Disruption, Settle
from sunder.nemeses.schedule import TimedFault
from sunder.nemeses.target import nodes_in
from sunder.workloads.several import parts_of

BURST, BURST_GAP_NS = (2, 14), (MS // 10, 2 * MS)
"""The limits for the number of requests in a burst, and for the time between them."""

BACKLOG, BACKLOG_GAP_NS = (8, 64), 3 * MS
"""The limits for the number of writes in a backlog, and the mean time between them. A node that has missed many writes
catches up in another way than one that has missed a few, such as from a snapshot."""


class DenseRound(Round):
    """Each step keeps its planned distance from the one before it. Times are multiples of the election timeout."""

    def __init__(self, session: Session, clients: Clients) -> None:
        super().__init__(session, clients)
        self._election_ns, self._limit_ns = self.test.election_ns, NEVER
        self._is_quiet = False
        """Whether clients rest during the faults of this round."""

    async def start(self) -> None:
        self.clients.operations = self._bursts = Bursts(self.session, self.make_operations(math.inf))

    async def await_service(self) -> bool:
        self._bursts.flow(self._bursts.usual_gap_ns)
        return await self.clients.await_service()

    async def inject(self) -> bool:
        faults, end = self.plan.next_round
        self._limit_ns = self.find_limit_ns()
        self._is_quiet = end is not None and end.fault == Settle(quiet=True)
        calm_ns = (
            NEVER if self._is_quiet else self._draw("calm", self._election_ns // 8, 2 * self._election_ns)
        )
        self.plan.align(self.plan.remaining[0].time, self.now_ns() + TICK_NS)
        for step in [*faults, end] if end else faults:
            self._bursts.flow(calm_ns)
            await self._sleep_until(step.time + self.plan.lag_ns)
            if step is end or not await self._take_step(step):
                break
        await self._await(lambda _: not self._bursts.has_requests)
        # Slow faults must not use up the time of a campaign, once each family has had an effect.
        is_proved = families_in(self.plan.steps) <= self.session.nemesis.effects.proved
        if is_proved and self.now_ns() > self.test.time_ns:
            self.plan.drop_later_rounds()
        return self.now_ns() < self._limit_ns

    async def _take_step(self, step: TimedFault) -> bool:
        """Injects one fault or heal in the middle of a burst. Returns False if the time of the round is over."""
        is_maintenance = step.fault.family == MAINTENANCE
        is_at_failpoint = isinstance(step.fault, AtFailpoint)
        await self._await(lambda ctx: not ctx.busy & bit(NEMESIS_THREAD))
        if not (self._is_quiet or is_maintenance or is_at_failpoint):
            victim = self.session.nemesis.predict_victim(step.fault)
            await self._begin_burst(step, victim, await self._await_writes(step, victim))
        if self.now_ns() >= self._limit_ns:
            return False
        await self.clients.inject(step)
        if isinstance(step.fault, Disruption) and not is_maintenance:
            # An injection takes a moment, and a thread reaches most failpoints only while clients work.
            sparse_ns = self._election_ns // 8 if is_at_failpoint else NEVER
            self._bursts.flow(sparse_ns if self._is_quiet else self._bursts.usual_gap_ns)
            await self._await(lambda _: self.session.nemesis.lanes.is_last_step_done)
        self.plan.align(step.time, self.now_ns())
        return True

    async def _await_writes(self, step: TimedFault, victim: str) -> Op | None:
        """If the step needs them, sends writes until one is acknowledged, or often a backlog. Returns the latest of them."""
        if not step.awaits_write_ns:
            return None
        nodes, recorder, bursts = self.session.world.nodes, self.session.recorder, self._bursts
        began_ns, earlier = self.now_ns(), recorder.served.copy()

        def list_writes() -> list[Op]:
            new = (op for op in recorder.latest_served.values() if op.time >= began_ns)
            return [op for op in new if not (bursts.reads(op) or op.f in MAY_CHANGE_NOTHING)]

        def count_writes() -> int:
            return sum(recorder.served[op.f] - earlier[op.f] for op in list_writes())

        avoided: Collection[str] = ()
        if not isinstance(step.fault, Disruption):  # a node that comes back must have missed the writes
            avoided = [victim]
        elif step.fault.destructive:  # a node that loses its data must have taken them
            avoided = [node for node in nodes if node not in nodes_in(step.fault)]
        bursts.flow(self._election_ns // 3, avoided, mix="writes")
        await self._await(lambda _: bool(list_writes()), began_ns + step.awaits_write_ns)
        if list_writes() and self.session.draw("has-backlog", len(self.plan.remaining)) % 3:
            backlog = self._draw("backlog", *BACKLOG) // self.session.workload.calls_per_operation
            serving = list_writes()[0].node
            others = [node for node in nodes if node != serving]
            bursts.flow(BACKLOG_GAP_NS, others if serving else avoided, mix="writes")
            await self._await(lambda _: count_writes() >= backlog, self.now_ns() + 3 * self._election_ns)
        bursts.flow(self._election_ns // 4, avoided)
        return max(list_writes(), key=lambda op: op.time, default=None)

    async def _begin_burst(self, step: TimedFault, victim: str, written: Op | None) -> None:
        """Begins a burst, half of which goes to the victim. Returns at the moment at which the step must be injected."""
        count, gap_ns = self._draw("burst", *BURST), self._draw("burst-gap", *BURST_GAP_NS)
        before, now_ns = 0 if written else self._draw("before", count // 2, count), self.now_ns()
        requests = [Request(now_ns + i * gap_ns, "" if i % 2 else victim) for i in range(count)]
        inject_ns, read = now_ns + before * gap_ns, self._bursts.last_read
        # The victim is asked as it is healed, and just after.
        if read and not isinstance(step.fault, Disruption):
            if written and written.key and read.key and len(parts_of(self.session.workload)) == 1:
                read = replace(read, key=written.key)
            lead_ns = self._draw("question", MS // 10, 5 * MS)
            requests[:0] = [Request(inject_ns, victim, read), Request(inject_ns + 2 * lead_ns, victim, read)]
            inject_ns += lead_ns
        self._bursts.burst(requests, choose(MIXES, self.session.draw, "mix", len(self.plan.remaining)))
        await self._sleep_until(inject_ns)

    async def await_heals(self) -> None:
        clients, (_, end) = self.clients, self.plan.next_round
        if self._is_quiet:
            await clients.run_only(clients.until_nemesis_is_idle())
            return
        await clients.work(clients.until_nemesis_is_idle())
        if end is not None:
            await clients.work_until(self.now_ns() + TICK_NS)

    def _draw(self, purpose: str, low: int, high: int) -> int:
        """Returns a number between the limits, which the seed chooses anew for each step."""
        return log_uniform(low, high, self.session.draw, purpose, len(self.plan.remaining))

    async def _await(self, is_over: Callable[[Context], bool], end_ns: int = NEVER) -> None:
        """Works until the condition holds, and a tick longer, so that a replay keeps the order of the next event."""
        await self.clients.work(wait_until(is_over, min(end_ns, self._limit_ns), poll_ns=SECOND))
        await self._sleep_until(self.now_ns() + TICK_NS)

    async def _sleep_until(self, end_ns: int) -> None:
        await self.clients.work(wait_until(lambda _: False, min(end_ns, self._limit_ns), poll_ns=SECOND))
