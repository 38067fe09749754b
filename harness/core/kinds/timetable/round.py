"""A round with a steady load, in which each fault is injected at its planned time."""

from collections.abc import Callable

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.rounds.clients import GRACE_NS, Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.rounds.serving import OUTAGE_OPERATIONS, is_down
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Timing
from sunder.harness.core.spec.running_world import Pool, PoolOutput
from sunder.history.generator import (
    MS,
    NEVER,
    SECOND,
    TICK_NS,
    Generator,
    time_limit,
)
from sunder.nemeses.fault import Settle
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule

LATENESS_NS_MAX = 750 * MS
LATENESS_SHARE = 0.15
"""How late a fault may be before it delays the later ones: LATENESS_SHARE of the interval, but at most LATENESS_NS_MAX."""

FAILOVERS = 2
"""The interval between faults grows to this many failover times, as far as the world's pacing allows."""


class TimetableRound(Round):
    """The classic round of Jepsen. The faults come from the seed, or from the user's script."""

    def __init__(
        self,
        session: Session,
        nemesis: Nemesis,
        keys: Keys,
        clients: Clients,
        replan: Callable[[int, int], list[TimedFault]],
    ) -> None:
        """`replan` returns the faults that another seed chooses from some time on."""
        super().__init__(session, nemesis, keys, clients)
        self._replan = replan
        self._pool: Pool | None = None
        self._deadline_ns: int | None = None
        """The time limit of the round, while its faults are injected."""

    async def start(self) -> None:
        session, operations = self.session, self.make_operations(self.test.rate)
        self._pool = session.world.open_pool(
            PoolOutput(session.recorder, session.errors, self._count_unjudged)
        )
        self.clients.operations = await self._pool.start(operations) if self._pool else operations

    @property
    def has_more(self) -> bool:
        has_time_left = not self.test.has_own_rounds and self.plan.now_ns < self.test.time_ns
        return bool(self.plan.remaining) or has_time_left

    async def await_service(self) -> bool:
        if self.number == 1 and not self.test.has_own_rounds:  # a run with fixed times begins at once
            return True
        self.plan.stretch_round(self._find_stretch())
        return await self.clients.await_service()

    async def inject(self) -> bool:
        began_ns, (_, settle) = self.now_ns(), self.plan.next_round
        self._deadline_ns = deadline_ns = self.find_deadline_ns()
        await self.clients.run_only(self._make_lead(deadline_ns))
        self._deadline_ns = None
        if settle is None and self.number == 1:  # the preparations must not shorten the load
            await self.clients.work_until(began_ns + self.test.time_ns)
        return self.now_ns() < deadline_ns

    async def await_heals(self) -> None:
        """Waits for the last heal.

        Also keeps the clients working until any outage has ended, or its length would be unknown.
        """
        clients, (_, settle) = self.clients, self.plan.next_round
        is_quiet = self._is_quiet
        await clients.await_nemesis(rest=is_quiet)
        if settle is not None and not is_quiet:
            await self._outlast_outage()
            await clients.work_until(self.now_ns() + TICK_NS)

    def reseed(self, seed: int) -> None:
        self.plan.replace_rest(self._replan(seed, self.plan.now_ns))
        if self._deadline_ns is not None:
            self.clients.interpreter.generator = self._make_lead(self._deadline_ns)

    async def finish(self) -> None:
        if self._pool:
            await self._pool.finish(GRACE_NS)

    def close(self) -> None:
        if self._pool:
            self._pool.close()

    def _count_unjudged(self) -> int:
        """Returns by how many events a judge is behind. Clients in other processes wait if that is too many."""
        return 0

    def _find_stretch(self) -> float:
        """Returns by what factor the next round must be longer than planned, so that its faults outlast a failover."""
        test, failover_ns = self.test, self.nemesis.effects.failover_ns
        is_chosen = test.nemesis_interval_seconds not in (
            None,
            Timing.of(test.database).nemesis_interval_seconds,
        )
        if is_chosen or not test.has_own_rounds:
            return 1
        if failover_ns < OUTAGE_OPERATIONS * SECOND / test.rate:  # it may have been a pause of the clients
            return 1
        return min(max(1, FAILOVERS * failover_ns / test.interval_ns), test.world.pacing.stretch_max)

    def _make_lead(self, deadline_ns: int) -> Generator:
        """Returns the remaining faults of the round, with the clients' operations beside them."""
        test, (steps, settle) = self.test, self.plan.next_round
        keeps_gaps = test.world.pacing.keeps_gaps
        lateness_ns = (
            LATENESS_NS_MAX if test.script else min(LATENESS_NS_MAX, int(test.interval_ns * LATENESS_SHARE))
        )
        timetable = follow_schedule(
            Schedule(faults=tuple(steps), end=settle.time if settle else test.time_ns),
            lag_ns=self.plan.lag_ns,
            unhurried=keeps_gaps and test.script is None,
            lateness_max_ns=lateness_ns if keeps_gaps else NEVER,
        )
        lead = time_limit(deadline_ns - self.now_ns(), timetable)
        return lead if self._is_quiet else self.clients.beside(lead)

    @property
    def _is_quiet(self) -> bool:
        """Whether clients rest during the faults of this round. Then no outage could be measured."""
        _, settle = self.plan.next_round
        is_possible = self.test.outage_max_seconds is None
        return is_possible and settle is not None and settle.fault == Settle(quiet=True)

    async def _outlast_outage(self) -> None:
        """Keeps the clients working until an outage is over.

        If outages have a time limit, first heals all faults and waits for service.
        """
        session, clients = self.session, self.clients
        if self.test.outage_max_seconds is not None and not clients.interpreter.is_nemesis_busy:
            await clients.work_during(self.nemesis.heal_all())
            watch = clients.watch_service()
            await clients.work_while(lambda: not watch.is_served())
        if not self.nemesis.effects.standing:
            await clients.work_while(lambda: is_down(session))
