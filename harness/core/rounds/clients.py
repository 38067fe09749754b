"""The clients of the load, as a round drives them."""

import math
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from sunder.harness.core.interpreter import Interpreter
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.rounds.serving import ServiceWatch, find_patience_ns
from sunder.harness.core.session import Session
from sunder.history.generator import SECOND, TICK_NS, Context, Generator, Step, any_of, as_long_as, wait_until
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule

GRACE_NS = 5 * SECOND
"""How long to wait for the last operations."""


class Clients:
    """Runs the interpreter for a while at a time. In between, open operations go on, and the clients stay connected.

    The interpreter asks a generator what to do next, gives each operation to a client and each step to the nemesis, and
    records them. A `lead` is a generator that decides how long it runs. Clients "work" if they send `operations` meanwhile.
    """

    def __init__(self, session: Session, nemesis: Nemesis, served_max: int) -> None:
        """The cluster counts as serving after at most `served_max` successes."""
        test, lanes = session.test, nemesis.lanes
        self._session, self._now_ns, self._plan = session, session.world.now_ns, nemesis.plan
        self._served_max = served_max
        self.operations: Generator = any_of()
        """What the clients send while they work. Each period of work goes on where the last one has ended."""
        self.patience_ns = find_patience_ns(session)
        """How long clients may wait for service."""
        self.interpreter = Interpreter(
            session.world,
            any_of(),
            session.invoker,
            nemesis,
            session.recorder,
            concurrency=test.concurrency,
            draw=session.draw,
            grace_ns=GRACE_NS,
            # Allow more time for faults, because some of them wait until all replicas agree.
            nemesis_grace_ns=GRACE_NS + test.recovery_ns,
            is_unpaced=test.rate == math.inf and test.schedule is None,
            stopping=session.stopping,
            nemesis_has_room=lanes.has_room,
        )
        lanes.on_free = self.interpreter.wake

    def beside(self, lead: Generator) -> Generator:
        """Returns a generator that sends `operations` as long as the lead lasts."""
        return as_long_as(lead, self)

    def op(self, ctx: Context) -> Step | None:
        if (step := self.operations.op(ctx)) is None:
            return None
        ask, self.operations = step
        return ask, self

    async def work(self, lead: Generator) -> None:
        """Runs the lead, and sends `operations` beside it until the lead has ended."""
        await self.interpreter.advance(self.beside(lead))

    async def run_only(self, lead: Generator) -> None:
        """Runs the lead without `operations`."""
        await self.interpreter.advance(lead)

    async def hand_to_nemesis(self, step: TimedFault) -> None:
        """Hands the plan's next step to the nemesis at once, which takes it from the plan. Does not wait for its end."""
        await self.work(follow_schedule(Schedule(faults=(replace(step, time=0),))))

    async def work_until(self, end_ns: int) -> None:
        await self.work(wait_until(lambda _: False, end_ns))

    async def work_while(self, goes_on: Callable[[], bool]) -> None:
        """Lets the clients work while `goes_on` returns true, but at most for `patience_ns`."""
        await self.work(wait_until(lambda _: not goes_on(), self._now_ns() + self.patience_ns))

    async def work_during[T](self, other: Awaitable[T]) -> T:
        task = self._session.world.spawn(_wait(other), name="settle")
        try:
            await self.work(wait_until(lambda _: task.done()))
            return await task
        finally:
            task.cancel()

    def watch_service(self) -> ServiceWatch:
        return ServiceWatch(self._session, self._served_max)

    async def await_service(self) -> bool:
        """Lets the clients work until the cluster serves them, and postpones the remaining faults until then.

        Returns False if there is still no service after `patience_ns`.
        """
        watch, plan = self.watch_service(), self._plan
        await self.work_while(lambda: not watch.is_served())
        if plan.remaining:
            plan.postpone(plan.remaining[0].time, self._now_ns() + TICK_NS)
        return watch.is_served()

    async def await_nemesis(self, *, rest: bool) -> None:
        """Returns when the last heal has completed, or when its time is over. Until then, the clients work or `rest`."""
        limit_ns = self._now_ns() + self.interpreter.nemesis_grace_ns + self._session.world.restart_ns
        lead = wait_until(lambda _: not self.interpreter.is_nemesis_busy, limit_ns)
        await (self.run_only(lead) if rest else self.work(lead))


async def _wait[T](checks: Awaitable[T]) -> T:
    return await checks
