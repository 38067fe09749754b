"""The first phase of a run: clients send operations while faults strike."""

import msgspec

from sunder.harness.config.settings import REPEATABLE, Settings
from sunder.harness.run.interpreter import Interpreter
from sunder.harness.run.plans import faults_of
from sunder.harness.run.session import Session
from sunder.history.generator import Generator, any_of, as_long_as, time_limit, without_faults
from sunder.history.op import LEFT_OUT, NEMESIS, Op
from sunder.nemeses.fault import Disruption
from sunder.nemeses.plan import continue_plan
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule

GRACE_NS = 5_000_000_000
"""How long to wait for the last operations."""

LATE_NS = 10_000_000_000
"""How long delayed faults can still be injected after the clients have stopped."""

LATENESS_NS_MAX = 750_000_000
"""How late a fault of the user's schedule may be before it delays the later ones. Each injection takes a moment."""


def late_ns(settings: Settings) -> int:
    """Returns the time during which delayed faults can still be injected after the clients have stopped.

    On real nodes, this is 0 unless the user has written the fault schedule.
    """
    return 0 if settings.faults is None and settings.world != "sim" else LATE_NS


class Load:
    """The clients and the faults of a run. A run can continue with another seed, which decides all later operations and
    faults.
    """

    def __init__(self, session: Session) -> None:
        test = session.test
        self._session = session
        self._planned = list(test.faults)
        _, self._until_seconds = next(session.seeds)
        self._time_ns = int(test.settings.time_seconds * 1e9)
        self._interpreter = Interpreter(
            session.world,
            self._generator(),
            session.client,
            session.nemesis,
            session.recorder,
            concurrency=test.settings.concurrency,
            draw=session.draw,
            grace_ns=GRACE_NS,
            # Allow more time for faults, because some of them wait until all replicas agree.
            nemesis_grace_ns=GRACE_NS + test.recovery_ns,
        )
        # Tell the nemesis which faults come next, so that a slow restart does not delay them. This is not needed in the
        # simulator, where nodes start quickly. Runs in the emulated machine must be equal to their replays.
        if test.settings.world not in ("sim", "vm"):
            session.nemesis.coming = self._coming
            session.nemesis.repeats_changes = True

    async def run(self) -> None:
        """Runs clients and faults together, until both have finished."""
        session = self._session
        await session.targets.look()
        aiming = session.world.spawn(session.targets.watch(), name="targets")
        session.errors.extend(await self._interpreter.run())
        session.nemesis.coming = tuple  # the final heals wait as long as necessary
        session.nemesis.repeats_changes = False
        aiming.cancel()
        # Return to the run's first seed, which decides the operations after the heal. A replay has only this seed, and
        # must choose the same operations.
        session.draw.reseed(session.test.seed)
        if session.test.schedule is None:
            self._record_left_out()

    def continue_with_next_seed(self) -> None:
        """Changes to the next seed of the run, if its time has come.

        Called at each observation, because a separate timer would change the timing of an emulated machine even before
        it expires.
        """
        session, now_ns = self._session, self._session.world.now_ns()
        if now_ns / 1e9 < self._until_seconds:
            return
        seed, self._until_seconds = next(session.seeds)
        assert seed is not None
        if session.recorder.phase != "safety":
            return
        session.draw.reseed(seed)
        injected, now_ns = self._interpreter.faults, session.world.now_ns()
        other = faults_of(session.test.settings, seed, now_ns)
        self._planned = continue_plan(self._planned, injected, other, now_ns)
        end_ns = self._time_ns + late_ns(session.test.settings)
        self._interpreter.generator = any_of(
            without_faults(self._interpreter.generator),
            time_limit(end_ns - now_ns, self._faults(self._planned[injected:])),
        )

    def _coming(self) -> list[TimedFault]:
        schedule, present = self._session.test.schedule, max(0, self._interpreter.faults - 1)
        if schedule is None:
            return self._planned[present:]
        # A replay keeps the order of the events, so it waits for nodes that answered in time in the original run.
        planned = sorted(schedule.faults, key=lambda each: (each.time, each.order))[present:]
        return planned if planned and planned[0].left_starting else []

    def _generator(self) -> Generator:
        session = self._session
        test = session.test
        if test.schedule is not None:
            return follow_schedule(test.schedule)
        clients = session.system.generator(test.workload, test.load, session.nemesis.active_families)
        if test.settings.faults is not None and test.settings.world not in REPEATABLE:
            # Real nodes may delay the faults of a user's schedule. Then each fault still gets most of its planned time,
            # and the clients continue for as long, because a fault without clients tests little.
            schedule = Schedule(concurrency=test.settings.concurrency, faults=test.faults, end=self._time_ns)
            faults = follow_schedule(schedule, lateness_max_ns=LATENESS_NS_MAX)
            return time_limit(self._time_ns + LATE_NS, as_long_as(faults, clients))
        return any_of(
            time_limit(self._time_ns, clients),
            time_limit(self._time_ns + late_ns(test.settings), self._faults(self._planned)),
        )

    def _faults(self, planned: list[TimedFault]) -> Generator:
        settings = self._session.test.settings
        schedule = Schedule(concurrency=settings.concurrency, faults=tuple(planned))
        # Users decide themselves when the faults of their own schedule strike.
        return follow_schedule(schedule, unhurried=settings.faults is None and settings.world != "sim")

    def _record_left_out(self) -> None:
        """Records the planned faults that were never injected."""
        for left in self._planned[self._interpreter.faults :]:
            if isinstance(left.fault, Disruption):
                value = {"at_ns": left.time, **msgspec.to_builtins(left.fault)}
                meta = {"family": left.fault.family}
                self._session.recorder.event(Op(NEMESIS, "info", LEFT_OUT, None, value, meta=meta))
