"""The first phase of a run: clients send operations while faults strike."""

import math
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager

import msgspec

from sunder.checkers.health.availability import OK_SHARE_MIN
from sunder.harness.core import guarantees
from sunder.harness.core.cluster.own_load import shape_load
from sunder.harness.core.interpreter import Interpreter
from sunder.harness.core.phases.template import Template
from sunder.harness.core.plan import plan_faults
from sunder.harness.core.session import Session
from sunder.harness.core.workers.pool import Pool, choose_launcher
from sunder.history.generator import NEVER, Generator, any_of, as_long_as, time_limit, without_faults
from sunder.history.op import SHARED_PROCESS
from sunder.nemeses.schedule import Schedule, TimedFault, follow_schedule
from sunder.nemeses.watchful import follow_bursts
from sunder.workloads.windows import in_windows

GRACE_NS = 5_000_000_000
"""How long to wait for the last operations."""

LATE_NS = 10_000_000_000
"""How long delayed faults can still be injected after the clients have stopped."""

LATENESS_NS_MAX = 750_000_000
"""How late a fault of the user's script may be before it delays the later ones. Each injection takes a moment."""

OVERTIME = 2
"""A watchful run lasts up to this many times as long as planned, until its last burst ends and each family has struck."""

SERVED_SECONDS = 0.5
SERVED_MIN, SERVED_MAX = 5, 100
"""A watchful nemesis strikes when the operations of SERVED_SECONDS have succeeded, but within these limits."""

SHARE_MIN, CATCH_UP_NS_MAX = 3 * OK_SHARE_MIN, 8_000_000_000
"""After long outages, clients get up to this much time, until this share of all operations so far has succeeded."""

SLOW_NS = 1_000_000_000
"""A database may be slower than the planned rate. So this long after the first success, SERVED_MIN operations suffice."""


class Load:
    """The clients and the faults of a run. A run can continue with another seed, which decides all later operations and
    faults.
    """

    def __init__(self, session: Session, template: Template) -> None:
        self._session = session
        self._template = template
        self._test = test = session.test
        _, self._until_seconds = next(session.seeds)
        # On real nodes, a slow injection postpones the later random faults, and those that miss the end are left out.
        self._is_unhurried = test.script is None and not test.world.simulated
        self._faults_end_ns = test.time_ns + (0 if self._is_unhurried else LATE_NS)
        launcher, self._obstacle = choose_launcher(test)
        windows = session.windows
        self._pool = (
            Pool(
                session,
                launcher,
                lambda: windows and windows.current(),
                lambda: windows is not None and test.rate == math.inf and windows.is_judge_behind(),
            )
            if launcher
            else None
        )
        self._interpreter = Interpreter(
            session.world,
            template.allow_quiet_periods(self._generator()),
            session.invoker,
            session.nemesis,
            session.recorder,
            concurrency=test.concurrency,
            draw=session.draw,
            grace_ns=GRACE_NS,
            # Allow more time for faults, because some of them wait until all replicas agree.
            nemesis_grace_ns=GRACE_NS + test.recovery_ns,
            is_unpaced=test.rate == math.inf and test.schedule is None,
        )

    @asynccontextmanager
    async def preparing_clients(self) -> AsyncGenerator[None]:
        """Loads the code of clients that run in processes while the nodes start. Ends these processes in any case."""
        try:
            if self._pool:
                self._pool.prepare()
            yield
        finally:
            if self._pool:
                self._pool.close()

    async def run(self) -> None:
        """Runs clients and faults together, until both have finished."""
        session, targets = self._session, self._session.nemesis.targets
        await targets.look()
        aiming = session.world.spawn(targets.watch(), name="targets")
        if self._obstacle:
            session.recorder.observe(SHARED_PROCESS, self._obstacle)
        if self._pool:
            await self._pool.start()
        session.errors.extend(await self._interpreter.run())
        if self._pool:
            await self._pool.finish(GRACE_NS)
        aiming.cancel()
        # Return to the run's first seed, which decides the operations after the heal. A replay has only this seed, and
        # must choose the same operations.
        session.draw.reseed(self._test.seed)
        # A watchful plan has more faults than any database has time for.
        if self._test.schedule is None and not (self._test.watchful or self._interpreter.is_stopped):
            session.nemesis.record_left_out()

    def stop(self) -> None:
        """Begins no further operation or fault."""
        self._interpreter.stop()

    def continue_with_next_seed(self) -> None:
        """Changes to the next seed of the run, if its time has come.

        Called at each observation, because a separate timer would change the timing of an emulated machine even before
        it expires.
        """
        session = self._session
        if session.world.now_ns() / 1e9 < self._until_seconds:
            return
        seed, self._until_seconds = next(session.seeds)
        if session.recorder.phase != "safety":
            return
        session.draw.reseed(seed)
        now_ns = session.world.now_ns()
        later = session.nemesis.replan(plan_faults(self._test, seed, now_ns), now_ns)
        self._interpreter.generator = any_of(
            without_faults(self._interpreter.generator),
            time_limit(self._faults_end_ns - now_ns, self._faults(later)),
        )

    def _generator(self) -> Generator:
        test, planned = self._test, self._session.nemesis.planned
        if test.schedule is not None:
            return follow_schedule(test.schedule)
        if test.watchful:
            bursts = follow_bursts(planned, self._watch_service, test.time_ns, unhurried=self._is_unhurried)
            return time_limit(OVERTIME * test.time_ns, as_long_as(bursts, self._operations()))
        if test.script is not None and not test.world.deterministic:
            # Real nodes may delay the faults of a user's script. Then each fault still gets most of its planned time,
            # and the clients continue for as long, because a fault without clients tests little.
            schedule = Schedule(concurrency=test.concurrency, faults=tuple(planned), end=test.time_ns)
            faults = follow_schedule(schedule, lateness_max_ns=LATENESS_NS_MAX)
            return time_limit(self._faults_end_ns, as_long_as(faults, self._operations()))
        return any_of(
            time_limit(test.time_ns, self._operations()),
            time_limit(self._faults_end_ns, self._faults(planned)),
        )

    def _operations(self) -> Generator:
        test, options = self._test, self._test.workload_options
        windows = self._session.windows
        if not windows and guarantees.needs_short_lived_keys(test.database, test.workload):
            options = msgspec.structs.replace(options, short_lived_seconds=test.time_seconds)
        operations = shape_load(
            test.workload, options, test.database.chosen_client(), self._session.nemesis.active_families
        )
        if self._pool:
            return self._pool.hand_out(operations)
        return in_windows(operations, windows.current) if windows else operations

    def _faults(self, planned: Sequence[TimedFault]) -> Generator:
        schedule = Schedule(concurrency=self._test.concurrency, faults=tuple(planned))
        return follow_schedule(schedule, unhurried=self._is_unhurried)

    def _watch_service(self) -> Callable[[], bool]:
        """Returns a function that says whether clients have been served from now on.

        Reads alone do not count. Nor do writes alone: each kind of operation must get half of its usual share.
        """
        recorder, now_ns = self._session.recorder, self._session.world.now_ns
        if self._template.is_used:  # a single command may run all the time, so wait for a fixed time
            rested_ns = now_ns() + SLOW_NS
            return lambda: now_ns() >= rested_ns
        before, writes = recorder.served.copy(), recorder.writes
        planned = min(max(SERVED_MIN, self._test.rate * SERVED_SECONDS), SERVED_MAX)
        began_ns = NEVER

        def is_served() -> bool:
            nonlocal began_ns
            since = recorder.served - before
            began_ns = min(began_ns, now_ns()) if since else NEVER
            needed = planned if now_ns() - began_ns < SLOW_NS else SERVED_MIN
            shares = {f: needed * count // (2 * before.total()) for f, count in before.items() if count}
            has_written = recorder.writes > writes or not writes
            is_behind = recorder.counts["ok"] < SHARE_MIN * sum(recorder.counts.values())
            if is_behind and now_ns() - began_ns < CATCH_UP_NS_MAX:
                return False
            return since.total() >= needed and has_written and all(since[f] >= n for f, n in shares.items())

        return is_served
