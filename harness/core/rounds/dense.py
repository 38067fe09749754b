"""A dense round: requests are in flight when a fault begins and when it ends, and few are sent in between.

Each request costs CPU, and those far from any fault rarely show a bug. So clients send this around each step of the plan:

    .    .    .    .   w  w  wwwwwwww   ||||||X||||||  . . . . .
    a sparse flow      writes, if the   a burst, with  the usual flow, until
    until it is due    step awaits one  the step at X  the fault is in place

A flow is a series of requests whose mean gap slowly grows. It lasts until the next flow is set. A burst is a list of requests
with exact times. `Bursts` sends both whenever this file waits. The victim of a step is the node that it breaks or heals.
After an acknowledged write, X comes at the start of the burst.
"""

import math
from collections.abc import Callable, Collection

from sunder.checkers.health.failover import MAY_CHANGE_NOTHING
from sunder.harness.core.rounds.bursts import ANY_NODE, MIXES, Bursts, Request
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

BURST, BURST_GAP_NS = (2, 14), (MS // 10, 2 * MS)
"""The limits for the number of requests in a burst, and for the time between them."""

BACKLOG, BACKLOG_GAP_NS = (8, 64), 3 * MS
"""The limits for the number of writes in a backlog, and the mean time between them. A node that has missed many writes
catches up in another way than one that has missed a few, such as from a snapshot."""

READ_OFFSET_NS = (MS // 10, 5 * MS)
"""The limits for the time between a heal and the two reads around it."""


class DenseRound(Round):
    """Each step keeps its planned distance from the one before it. Most gaps scale with the election timeout."""

    def __init__(self, session: Session, clients: Clients) -> None:
        super().__init__(session, clients)
        self._election_ns = self.test.election_ns
        self._deadline_ns = NEVER
        """No wait of this round lasts beyond this time of the run."""
        self._is_quiet = False
        """Whether clients rest during the faults of this round, because their requests could repair the damage."""

    async def start(self) -> None:
        self._bursts = Bursts(self.session, self.make_operations(rate=math.inf))
        self.clients.operations = self._bursts

    async def await_service(self) -> bool:
        self._bursts.flow(self._bursts.usual_gap_ns)
        return await self.clients.await_service()

    async def inject(self) -> bool:
        steps, settle = self.plan.next_round
        self._deadline_ns = self.find_deadline_ns()
        self._is_quiet = settle is not None and settle.fault == Settle(quiet=True)
        sparse_gap_ns = self._draw("calm", self._election_ns // 8, 2 * self._election_ns)
        # The first step is due at once.
        self.plan.align(planned_ns=self.plan.remaining[0].time, run_ns=self.now_ns() + TICK_NS)
        for step in [*steps, settle] if settle else steps:
            self._bursts.flow(NEVER if self._is_quiet else sparse_gap_ns)
            await self._sleep_until(step.time + self.plan.lag_ns)
            if step is settle:  # the second half of the round takes this step
                break
            await self._prepare_step(step)
            if self.now_ns() >= self._deadline_ns:
                break
            await self._inject_step(step)  # this removes it from `plan.remaining`
            # The distance to the next step counts from now.
            self.plan.align(planned_ns=step.time, run_ns=self.now_ns())
        await self._await(lambda _: not self._bursts.has_requests)
        # Slow faults must not use up the time of a campaign, once each family has had an effect.
        is_proved = families_in(self.plan.steps) <= self.session.nemesis.effects.proved
        if is_proved and self.now_ns() > self.test.time_ns:
            self.plan.drop_later_rounds()
        return self.now_ns() < self._deadline_ns

    async def _prepare_step(self, step: TimedFault) -> None:
        """Sends what comes before a step. Returns at the moment at which it must be injected."""
        await self._await(lambda ctx: not ctx.busy & bit(NEMESIS_THREAD))  # the nemesis is free
        # Maintenance and faults at failpoints take effect at a moment that no burst can aim at.
        if self._is_quiet or step.fault.family == MAINTENANCE or isinstance(step.fault, AtFailpoint):
            return
        victim = self.session.nemesis.predict_victim(step.fault)
        last_write = await self._send_writes(step, victim) if step.awaits_write_ns else None
        inject_ns = self._begin_burst(step, victim, last_write)
        await self._sleep_until(inject_ns)

    async def _send_writes(self, step: TimedFault, victim: str) -> Op | None:
        """Writes until one write is acknowledged, and for two steps in three a whole backlog. Returns the last, if any."""
        nodes, bursts = self.session.world.nodes, self._bursts
        avoided: Collection[str] = ()
        if not isinstance(step.fault, Disruption):  # a heal: the victim must have missed the writes
            avoided = [victim]
        elif step.fault.destructive:  # a node that loses its data must have taken them
            avoided = [node for node in nodes if node not in nodes_in(step.fault)]

        writes = AcknowledgedWrites(self.session, bursts.is_read)
        bursts.flow(self._election_ns // 3, avoided, mix="writes")
        await self._await(lambda _: bool(writes.latest), self.now_ns() + step.awaits_write_ns)

        if writes.latest and self.session.draw("has-backlog", len(self.plan.remaining)) % 3 != 0:
            backlog = self._draw("backlog", *BACKLOG) // self.session.workload.calls_per_operation
            serving = writes.latest[0].node  # the backlog goes to a node that is known to take writes
            others = [node for node in nodes if node != serving]
            bursts.flow(BACKLOG_GAP_NS, avoided=others if serving else avoided, mix="writes")
            await self._await(lambda _: writes.count >= backlog, self.now_ns() + 3 * self._election_ns)

        bursts.flow(self._election_ns // 4, avoided)
        return max(writes.latest, key=lambda op: op.time, default=None)

    def _begin_burst(self, step: TimedFault, victim: str, last_write: Op | None) -> int:
        """Begins a burst, half of which goes to the victim. Returns the time of the run at which to inject the step."""
        now_ns, count = self.now_ns(), self._draw("burst", *BURST)
        gap_ns = self._draw("burst-gap", *BURST_GAP_NS)
        requests = [Request(now_ns + i * gap_ns, ANY_NODE if i % 2 else victim) for i in range(count)]
        # A step that has waited for a write follows it at once. Any other comes in the second half of the burst.
        inject_ns = now_ns if last_write else now_ns + gap_ns * self._draw("before", count // 2, count)

        # A victim is most likely to be stale around its heal. So it gets a read just before, and one just after.
        is_heal = not isinstance(step.fault, Disruption)
        if is_heal and (read := self._bursts.make_read(after=last_write)):
            offset_ns = self._draw("question", *READ_OFFSET_NS)
            inject_ns += offset_ns
            reads = [Request(at_ns, victim, read) for at_ns in (inject_ns - offset_ns, inject_ns + offset_ns)]
            requests = [*reads, *requests]

        self._bursts.burst(requests, mix=choose(MIXES, self.session.draw, "mix", len(self.plan.remaining)))
        return inject_ns

    async def _inject_step(self, step: TimedFault) -> None:
        """Hands a step to the nemesis. Waits until a fault is in place, but not for a heal or for maintenance."""
        await self.clients.hand_to_nemesis(step)
        if not isinstance(step.fault, Disruption) or step.fault.family == MAINTENANCE:
            return
        if not self._is_quiet:
            self._bursts.flow(self._bursts.usual_gap_ns)  # this also ends the special mix of a burst
        elif isinstance(step.fault, AtFailpoint):  # a thread reaches most failpoints only while clients work
            self._bursts.flow(self._election_ns // 8)
        await self._await(lambda _: self.session.nemesis.lanes.is_last_step_done)

    async def await_heals(self) -> None:
        await self.clients.await_nemesis(rest=self._is_quiet)
        _, settle = self.plan.next_round
        if settle is not None and not self._is_quiet:
            await self.clients.work_until(self.now_ns() + TICK_NS)

    def _draw(self, purpose: str, low: int, high: int) -> int:
        """Returns a number between the limits. The count of remaining steps identifies the step, so each gets its own."""
        return log_uniform(low, high, self.session.draw, purpose, len(self.plan.remaining))

    async def _await(self, is_over: Callable[[Context], bool], end_ns: int = NEVER) -> None:
        """Works until the condition holds, and a tick longer, so that a replay keeps the order of the next event."""
        await self.clients.work(wait_until(is_over, min(end_ns, self._deadline_ns), poll_ns=SECOND))
        await self._sleep_until(self.now_ns() + TICK_NS)

    async def _sleep_until(self, end_ns: int) -> None:
        await self.clients.work(wait_until(lambda _: False, min(end_ns, self._deadline_ns), poll_ns=SECOND))


class AcknowledgedWrites:
    """The writes that the database has acknowledged since this object was made."""

    def __init__(self, session: Session, is_read: Callable[[Op], bool]) -> None:
        self._recorder, self._is_read = session.recorder, is_read
        self._began_ns, self._earlier = session.world.now_ns(), session.recorder.served.copy()

    @property
    def latest(self) -> list[Op]:
        """The latest write of each kind, such as `put` and `cas`."""
        new = (op for op in self._recorder.latest_served.values() if op.time >= self._began_ns)
        return [op for op in new if not (self._is_read(op) or op.f in MAY_CHANGE_NOTHING)]

    @property
    def count(self) -> int:
        return sum(self._recorder.served[op.f] - self._earlier[op.f] for op in self.latest)
