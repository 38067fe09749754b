"""The first half of a round: clients send operations while faults strike."""

import math
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import msgspec

from sunder.harness.core.cluster.own_load import shape_load
from sunder.harness.core.interpreter import Interpreter
from sunder.harness.core.rounds.bursts import Bursts
from sunder.harness.core.rounds.service import OUTAGE_OPERATIONS, ServiceWatch, find_patience_ns, is_down
from sunder.harness.core.session import Session
from sunder.harness.core.spec.live_judging import is_long
from sunder.harness.core.spec.parts import Timing
from sunder.harness.core.spec.planning import plan_faults
from sunder.harness.core.spec.running_world import Pool, PoolOutput
from sunder.history.generator import (
    MS,
    NEVER,
    SECOND,
    TICK_NS,
    Context,
    Generator,
    Step,
    any_of,
    as_long_as,
    time_limit,
    wait_until,
)
from sunder.nemeses.fault import Settle
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule, split_round

T = TypeVar("T")

GRACE_NS = 5 * SECOND
"""How long to wait for the last operations."""

LATENESS_NS_MAX = 750 * MS
LATENESS_SHARE = 0.15
"""How late a fault on real nodes may be before it delays the later ones: this share of the interval, but at most this
time. Each injection takes a moment."""

FAILOVERS, STRETCH_MAX = 2, 2.0
"""On real nodes, the interval between faults grows to this many failover times, but at most by this factor."""


class _Continued:
    """A generator that keeps its place from one round to the next."""

    def __init__(self, generator: Generator) -> None:
        self._generator = generator

    def op(self, ctx: Context) -> Step | None:
        if (step := self._generator.op(ctx)) is None:
            return None
        ask, self._generator = step
        return ask, self


class Load:
    """The clients and the faults of a run. Call `run_round` until it returns False, and then `finish`."""

    def __init__(self, session: Session) -> None:
        self._session, self._nemesis, self._now_ns = session, session.nemesis, session.world.now_ns
        self._test = test = session.test
        self.is_continuous = session.follower is not None and is_long(test)
        """Whether clients go on between the rounds, as in a soak."""
        self.stopped_ns = 0
        """When the clients last began to rest."""
        self.rounds = 0
        """The number of rounds that have begun."""
        _, self._until_seconds = next(session.seeds)
        self._replayed = sorted(test.schedule.ops if test.schedule else (), key=_find_place)
        """The operations of a replay that have not begun."""
        self._operations: Generator = any_of()
        self._delay: Callable[[Generator], Generator] = lambda faults: faults
        self._is_striking, self._limit_ns = False, NEVER
        self._aiming: Any = None
        self._patience_ns = find_patience_ns(session)
        self._pool: Pool | None = None
        self._bursts: Bursts | None = None
        self._interpreter = Interpreter(
            session.world,
            any_of(),
            session.invoker,
            session.nemesis,
            session.recorder,
            concurrency=test.concurrency,
            draw=session.draw,
            grace_ns=GRACE_NS,
            # Allow more time for faults, because some of them wait until all replicas agree.
            nemesis_grace_ns=GRACE_NS + test.recovery_ns,
            is_unpaced=test.rate == math.inf and test.schedule is None,
            stopping=session.stopping,
            nemesis_has_room=session.nemesis.has_room,
        )
        session.nemesis.on_free_lane = self._interpreter.wake

    async def aclose(self) -> None:
        """Ends all clients at once, even after an error."""
        self._interpreter.close()
        if self._pool:
            self._pool.close()

    async def start(self, delay: Callable[[Generator], Generator]) -> None:
        """Starts the clients. `delay` may hold back faults."""
        session, test = self._session, self._test
        await self._nemesis.targets.look()
        self._aiming = session.world.spawn(self._nemesis.targets.watch(), name="targets")
        self._delay = delay
        if test.schedule is not None:
            return
        client, faults = test.database.client(), self._nemesis.active_families
        is_dense = test.dense and test.has_own_rounds
        options = msgspec.structs.replace(test.workload_options, rate=math.inf if is_dense else test.rate)
        operations = session.keys.retire_during(shape_load(test.workload, options, client, faults))
        if is_dense:
            self._operations = self._bursts = Bursts(session, operations, self._work)
            return
        self._pool = session.world.open_pool(
            PoolOutput(session.recorder, session.errors, session.count_unjudged)
        )
        self._operations = await self._pool.start(operations) if self._pool else _Continued(operations)

    @property
    def has_more_rounds(self) -> bool:
        """Whether faults or operations are left after the present round."""
        test, nemesis = self._test, self._nemesis
        if nemesis.remaining or self._replayed:
            return True
        return test.schedule is None and not test.has_own_rounds and nemesis.planned_ns < test.time_ns

    async def run_round(self) -> bool:
        """Lets clients work while the faults of the next round strike. Returns whether the round must now settle.

        Returns False after the last round, and if the run cannot go on.
        """
        if self._interpreter.is_stopped or (self.rounds and not self.has_more_rounds):
            return False
        self.rounds += 1
        self._nemesis.stretch_round(self._find_stretch())
        if self._test.schedule is not None:
            await self._interpreter.advance(self._delay(self._replay_round(self._test.schedule)))
        elif not await self._await_service():
            seconds = f"{self._patience_ns / SECOND:.0f}"
            return self.end_early(
                f"clients were not served for {seconds} s before the faults of round {self.rounds}"
            )
        elif not await self._strike():
            return self.end_early(f"the faults of round {self.rounds} did not end in time")
        await self._end_round()
        return self._must_settle()

    async def beside(self, checks: Awaitable[T]) -> T:
        """Returns the result of the checks after a round. In a soak, the clients go on meanwhile."""
        return await (self._work_during(checks) if self.is_continuous else checks)

    async def _work_during(self, other: Awaitable[T]) -> T:
        task = self._session.world.spawn(_wait(other), name="settle")
        try:
            await self._work(wait_until(lambda _: task.done()))
            return await task
        finally:
            task.cancel()

    def end_early(self, reason: str) -> bool:
        """Records why the remaining rounds are left out. Returns False."""
        if not self._interpreter.is_stopped:
            self._nemesis.record_left_out(reason)
            self._interpreter.stop()
        return False

    async def finish(self) -> None:
        """Waits for the open operations, and closes the clients."""
        session = self._session
        if self._test.schedule is None and not self._interpreter.is_stopped:
            self._nemesis.record_left_out()
        session.errors.extend(await self._interpreter.run())
        if self._pool:
            await self._pool.finish(GRACE_NS)
        self._aiming.cancel()
        self.stopped_ns = self._now_ns()
        # Return to the run's first seed, which decides the operations after the heal. A replay has only this seed, and
        # must choose the same operations.
        session.draw.reseed(self._test.seed)

    def continue_with_next_seed(self) -> None:
        """Changes to the next seed of the run, if its time has come. That seed decides all later operations and faults.

        Called at each observation, because a separate timer could change the timing of a run even before it expires.
        """
        session, nemesis = self._session, self._nemesis
        if self._now_ns() / 1e9 < self._until_seconds:
            return
        seed, self._until_seconds = next(session.seeds)
        if session.recorder.phase != "safety":
            return
        session.draw.reseed(seed)
        if self._bursts:  # its faults stay, and the new seed changes only the requests around them
            return
        nemesis.replan(plan_faults(self._test, seed, nemesis.planned_ns), nemesis.planned_ns)
        if self._is_striking:
            self._interpreter.generator = self._make_round()

    # One round

    def _find_stretch(self) -> float:
        """Returns by what factor the next round must be longer than planned, so that its faults outlast a failover."""
        test, failover_ns = self._test, self._nemesis.failover_ns
        # A soak must end in time, and at a low rate the pauses of clients look like outages.
        is_free = test.has_own_rounds and not (
            test.schedule or test.dense or test.world.deterministic or self.is_continuous
        )
        is_chosen = test.nemesis_interval_seconds not in (
            None,
            Timing.of(test.database).nemesis_interval_seconds,
        )
        if is_chosen or not is_free or failover_ns < OUTAGE_OPERATIONS * SECOND / test.rate:
            return 1
        return min(max(1, FAILOVERS * failover_ns / test.interval_ns), STRETCH_MAX)

    async def _await_service(self) -> bool:
        """Lets clients work until they are served, and moves the round's faults behind that. False if they are not served.

        A run with fixed times begins without waiting.
        """
        if self.rounds == 1 and not self._test.has_own_rounds:
            return True
        if self._bursts:
            self._bursts.serve()
        is_served = ServiceWatch(self._session).is_served
        await self._await(is_served)
        if first := self._nemesis.remaining[:1]:
            self._nemesis.lag_ns = max(self._nemesis.lag_ns, self._now_ns() + TICK_NS - first[0].time)
        return is_served()

    async def _strike(self) -> bool:
        """Injects and heals the faults of a round. Returns False if the time limit has cut them off."""
        test, (faults, end) = self._test, split_round(self._nemesis.remaining)
        began_ns, ends_ns = self._now_ns(), (end.time if end else test.time_ns) + self._nemesis.lag_ns
        # A slow machine makes a round longer. But a fault that hangs must not hold up the run forever.
        slack_ns = GRACE_NS + (test.recovery_ns + self._session.world.restart_ns) * len(faults)
        self._limit_ns = max(ends_ns, began_ns + test.time_ns * (end is None)) + slack_ns
        if self._bursts and (steps := [*faults, end] if end else faults):
            await self._bursts.strike(steps, self._limit_ns)
            return self._now_ns() < self._limit_ns
        self._is_striking = True
        await self._interpreter.advance(self._make_round())
        self._is_striking = False
        if end is None and self.rounds == 1:  # the preparations must not shorten the load
            await self._work(wait_until(lambda _: False, began_ns + test.time_ns))
        return self._now_ns() < self._limit_ns

    def _make_round(self) -> Generator:
        test, (faults, end) = self._test, split_round(self._nemesis.remaining)
        is_real = not test.world.simulated
        timetable = follow_schedule(
            Schedule(faults=tuple(faults), end=end.time if end else test.time_ns),
            lag_ns=self._nemesis.lag_ns,
            unhurried=is_real and test.script is None,
            lateness_max_ns=self._lateness_ns if is_real else NEVER,
        )
        lead = time_limit(self._limit_ns - self._now_ns(), self._delay(timetable))
        return lead if self._is_quiet(end) else as_long_as(lead, self._operations)

    async def _end_round(self) -> None:
        """Lets clients work until the last heal has completed. An outage must end first too, or its length would be unknown."""
        _, end = split_round(self._nemesis.remaining)
        limit_ns = self._now_ns() + self._interpreter.nemesis_grace_ns + self._session.world.restart_ns
        idle = wait_until(lambda _: not self._interpreter.is_nemesis_busy, limit_ns)
        if self._test.schedule is not None or self._is_quiet(end):
            await self._interpreter.advance(idle)
        else:
            await self._work(idle)
            if end is not None:
                if not self._bursts:
                    await self._outlast_outage()
                await self._work(wait_until(lambda _: False, self._now_ns() + TICK_NS))
        self.stopped_ns = self._now_ns()

    async def _outlast_outage(self) -> None:
        """Lets clients work while they are not served. With a limit for outages, they must also see the last heal."""
        session, has_limit = self._session, self._test.outage_max_seconds is not None
        if has_limit and not self._interpreter.is_nemesis_busy:
            await self._work_during(self._nemesis.heal_all())
            await self._await(ServiceWatch(session).is_served)
        if not self._nemesis.standing:
            await self._await(lambda: not is_down(session))

    async def _await(self, is_over: Callable[[], bool]) -> None:
        await self._work(wait_until(lambda _: is_over(), self._now_ns() + self._patience_ns))

    def _must_settle(self) -> bool:
        if self._interpreter.is_stopped or not any(
            isinstance(e.fault, Settle) for e in self._nemesis.remaining[:1]
        ):
            return False
        if self._interpreter.is_nemesis_busy:
            return self.end_early(f"the last heal of round {self.rounds} did not complete")
        return True

    def _replay_round(self, schedule: Schedule) -> Generator:
        """Returns the next round of a schedule. If the checks before it took longer than in the original, it begins later."""
        faults, end = split_round(self._nemesis.remaining)
        count = bisect_left(self._replayed, _find_place(end), key=_find_place) if end else len(self._replayed)
        ops, self._replayed = self._replayed[:count], self._replayed[count:]
        part = msgspec.structs.replace(
            schedule, ops=tuple(ops), faults=tuple(faults), end=end.time if end else schedule.end
        )
        first_ns = min((each.time for each in (*ops[:1], *faults[:1])), default=part.end)
        self._nemesis.lag_ns = max(0, self._now_ns() - first_ns) if self.rounds > 1 else 0
        return follow_schedule(part, lag_ns=self._nemesis.lag_ns)

    async def _work(self, lead: Generator) -> None:
        await self._interpreter.advance(as_long_as(lead, self._operations))

    def _is_quiet(self, end: TimedFault | None) -> bool:
        """Whether clients rest during the faults of a round. Then no outage could be measured."""
        is_possible = not self.is_continuous and self._test.outage_max_seconds is None
        return is_possible and end is not None and end.fault == Settle(quiet=True)

    @property
    def _lateness_ns(self) -> int:
        test = self._test
        return (
            LATENESS_NS_MAX if test.script else min(LATENESS_NS_MAX, int(test.interval_ns * LATENESS_SHARE))
        )


def _find_place(event: Any) -> tuple[int, int]:
    return event.time, event.order


async def _wait(checks: Awaitable[T]) -> T:
    return await checks
