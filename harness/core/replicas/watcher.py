"""The watcher of the replicas: the one loop that polls them, and all of its time limits.

A *watch* polls one source (see `__init__.py`) from one moment on, until the replicas agree or their time is over. It then
records a measurement (checkers/health/agreement.py).

* Each heal begins a watch in the background, while clients go on. The next fault interrupts it. A wrong clock hinders no
  replication, so it neither begins nor ends one.
* Once the clients rest, the run asks for further watches, one after another. Sources that repair nothing come first.

How long the run waits depends on what is pending:

| pending                                         | the run waits                                       |
|-------------------------------------------------|-----------------------------------------------------|
| a write that no replica has, or a silent node   | for the recovery time, once for all watches         |
| a difference, after one has broken a limit      | only for a last look                                |
| a difference, if the replicas must agree        | for the recovery time, or until it breaks the limit |
| any other difference                            | for a few seconds                                   |
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from sunder.checkers.health.agreement import OBSERVATION, Measurement
from sunder.harness.core.nemesis.effects import hinders_replication
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.replicas.inspected import DifferencesUnderLoad, Hints
from sunder.harness.core.replicas.inspector import ClientInspector
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.measurement import measure
from sunder.harness.core.replicas.promise import Promise
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Acknowledged, Inspector, Moment, Source
from sunder.harness.core.spec.running_world import Unsupported
from sunder.history.cluster_state import EXITED
from sunder.history.generator import MS, NEVER, SECOND
from sunder.nemeses.harm import DISK_ERRORS, TO_FILES, Harm

LOOK_BACK_NS_MAX = 250 * MS
"""The longest pause of a source that looks back, because nodes remember only their latest changes."""

LIMIT_FACTOR = 1.2
"""The run may wait a little longer than the limit, because only a difference after the limit proves a violation."""

AROUND_LIMIT = 0.99, 1.001
"""The shares of the limit at which polls are due. An agreement between these two proves nothing."""

PATIENCE_NS, SHORT_PATIENCE_NS = 8 * SECOND, SECOND
"""How long to wait for an agreement that is not guaranteed, before and after the run has once waited in vain."""

LAST_LOOK_SHARE = 0.03
"""After a proof, each further watch gets this share of the limit."""

TAIL_NS = 250 * MS
"""If clients work for longer than this after the last heal, a quiet time counts from when they stopped."""

PROGRESS_FACTOR = 3
"""While the nodes make visible progress, they get up to this many times as long."""

LOSES_COPIES = TO_FILES | Harm.MEMBERS | Harm.UNDECLARED
"""After these harms, a replica may lack any key, and not only those that were written lately."""

HIDES_DAMAGE = Harm.DAMAGED | Harm.UNDECLARED | DISK_ERRORS
"""After these harms, a node may serve records from memory that its files lack. Any later restart may lose them."""


@dataclass
class _Watch:
    source: Source
    moment: Moment
    started_ns: int
    is_owed: bool
    """Whether the replicas must agree."""
    is_timed: bool = True
    """Whether it measures a convergence time."""
    has_limit: bool = True
    """Whether a limit on that time applies to it."""
    asked_ns: int = 0
    """When its latest poll began."""
    awaited_ns: int = NEVER
    """Since when the run has been waiting for these replicas."""
    cut_ns: int = NEVER
    """When the next fault began."""
    is_over: bool = False
    """Whether the run has given up on it, or it has broken the limit."""
    is_obscured: bool = False
    """Whether a fault has kept sunder from reaching some nodes meanwhile."""
    task: Any = None
    step: Any = None
    """The task of its present pause, or of a poll that a fault may interrupt."""

    def wake(self) -> None:
        if self.step is not None:
            self.step.cancel()


class Watcher:
    """Watches the replicas of one run. `find_round` returns the number of the current round."""

    pause_share, pause_ns_min = 0.08, 0
    """The pause between two polls, as a share of the time so far, and its minimum. They set the precision of a measurement."""

    def __init__(
        self,
        session: Session,
        nemesis: Nemesis,
        inspector: Inspector,
        ledger: Ledger,
        find_round: Callable[[], int],
    ) -> None:
        self._session, self._world, self._find_round = session, session.world, find_round
        self._nemesis, self._inspector, self._ledger = nemesis, inspector, ledger
        self.promise = Promise.of(session.cluster, session.header)
        self._limit_ns = (self.promise.limit_seconds or 0) * SECOND
        self.proof = ""
        """The difference that has broken a limit, if there was one."""
        self._has_waited_in_vain = False
        self._heal: _Watch | None = None
        """The watch of the latest heal."""
        self._rest: Moment | None = None
        self._rest_awaited_ns = self._faulted_ns = -1
        self._latest: Measurement | None = None
        """The latest measurement of the writes that was not interrupted."""
        self._lost_ns: int | None = None
        """When the latest fault began that may have destroyed copies. None if the replicas have agreed since."""
        self._has_hidden_damage = False
        self._is_polled = isinstance(inspector, ClientInspector) and inspector.follows_writes
        nemesis.await_repairs = self._await_repairs
        if self._limit_ns or self._is_polled:  # the verdict needs these measurements
            self.follow_heals()

    def follow_heals(self) -> None:
        """Measures the convergence time of each later heal, if the inspector can."""
        if self._inspector.follows_writes:
            self._nemesis.on_fault, self._nemesis.on_unhindered = self._note_fault, self._note_heal

    @property
    def comes_before_reads(self) -> bool:
        """Whether the run must call `await_replicas` before it reads any key."""
        return self._is_polled and self.promise.reads_may_repair

    @property
    def _follows_heal(self) -> bool:
        """Whether it is measuring, or has measured, a heal that came after the latest fault."""
        return self._heal is not None and self._heal.cut_ns == NEVER

    @property
    def has_seen_agreement(self) -> bool:
        """Whether the replicas had all writes in the latest measurement, and no fault has come since."""
        time = self._latest
        return time is not None and time.upper_ns is not None and time.began_ns >= self._faulted_ns

    # The loop

    async def _follow(self, watch: _Watch) -> Measurement:
        source = watch.source
        with closing(source):
            while True:
                watch.asked_ns, is_cut = self._world.now_ns(), watch.cut_ns != NEVER
                is_last = is_cut or watch.asked_ns >= self._find_end_ns(watch)
                if source.looks_back or watch.moment.is_quiet:
                    await source.poll(is_last=is_last)
                elif not is_cut:  # the next fault interrupts it, because it may wait for a stopped node
                    await self._step(watch, partial(source.poll, is_last=is_last))
                self._note_proof(watch)
                if is_last or source.is_done or await self._is_hopeless(watch):
                    return self._record(watch)
                if watch.awaited_ns != NEVER:
                    self._session.report_progress()
                if watch.cut_ns == NEVER:
                    await self._step(watch, partial(self._world.sleep, self._find_pause_ns(watch)))

    async def _step(self, watch: _Watch, work: Callable[[], Awaitable[None]]) -> None:
        async def perform() -> None:
            await work()

        step = watch.step = self._world.spawn(perform(), name="watcher-step")
        try:
            await asyncio.wait([step])
        finally:
            step.cancel()
        if not step.cancelled():
            step.result()

    def _find_end_ns(self, watch: _Watch) -> float:
        """Returns when the time of a watch is over, by the table above."""
        source = watch.source
        is_patient = bool(source.missing) or source.awaits_nodes or (watch.is_owed and not self.proof)
        if watch.is_over and not (is_patient and watch.is_owed):
            return 0
        allowed_ns = max(self.promise.recovery_seconds * SECOND, self._limit_ns * LIMIT_FACTOR)
        if is_patient and source.changed_ns is not None:
            return min(source.changed_ns + allowed_ns, watch.started_ns + PROGRESS_FACTOR * allowed_ns)
        patience_ns = SHORT_PATIENCE_NS if self._has_waited_in_vain or self.proof else PATIENCE_NS
        if self.proof and self._limit_ns:
            patience_ns = min(patience_ns, self._limit_ns * LAST_LOOK_SHARE)
        patience_ns = self._session.cluster.patience.find_limit_ns(min(patience_ns, allowed_ns))
        end_ns = max(watch.started_ns, watch.awaited_ns, source.ready_ns) + patience_ns
        return max(end_ns, watch.awaited_ns + allowed_ns) if is_patient else end_ns

    def _find_pause_ns(self, watch: _Watch) -> int:
        """The pause grows with the time so far. Polls are also due right before and after the limit, and when the time is over."""
        source, asked_ns, now_ns = watch.source, watch.asked_ns, self._world.now_ns()
        began_ns = source.written_ns or watch.moment.at_ns
        since_ns = 0 if source.is_confirming else now_ns - max(began_ns, source.changed_ns or 0)
        pause_ns = min(since_ns, LOOK_BACK_NS_MAX) if source.looks_back else since_ns * self.pause_share
        pause_ns = max(pause_ns, self.pause_ns_min)
        due_ns = [at_ns for share in AROUND_LIMIT if (at_ns := began_ns + share * self._limit_ns) > asked_ns]
        until_ns = min(now_ns + max(source.pause_ns_min, pause_ns), self._find_end_ns(watch), *due_ns)
        return max(0, math.ceil(until_ns - now_ns))

    def _note_proof(self, watch: _Watch) -> None:
        limit = watch.is_timed and watch.has_limit and self.promise.limit_seconds
        if limit and self._world.now_ns() > watch.moment.at_ns + self._limit_ns:
            found = self._measure(watch)
            if found.time.lower > limit:
                self.proof, watch.is_over = self.proof or found.what, True
        self.proof = self.proof or watch.source.proof
        if self.proof:
            self._session.has_failed.set()

    async def _is_hopeless(self, watch: _Watch) -> bool:
        """Whether the source expects no agreement, or the run waits for a node that has exited."""
        source = watch.source
        if watch.awaited_ns == NEVER or source.awaits_nodes or not source.silent:
            return source.is_hopeless
        return EXITED in map((await self._world.absent()).get, source.silent)

    def _measure(self, watch: _Watch) -> Measurement:
        source, is_cut = watch.source, watch.cut_ns != NEVER
        has_seen_lag = any(lag.lacked_ns >= watch.asked_ns for lag in source.lags)
        return measure(
            source,
            watch.moment,
            min(watch.cut_ns, self._world.now_ns()),
            is_cut=is_cut,
            is_obscured=watch.is_obscured,
            is_blind=bool(source.silent) and not (has_seen_lag or self.proof),
        )

    def _record(self, watch: _Watch) -> Measurement:
        source, found = watch.source, self._measure(watch)
        if watch.is_timed and (len(source.nodes) > 1 or not watch.moment.is_quiet):
            self._session.recorder.observe(OBSERVATION, msgspec.to_builtins(found))
        if not found.is_cut_short:
            self._has_waited_in_vain |= not source.has_agreed
            self._ledger.note_wait(source.missing, self._world.now_ns())
        return found

    # Heals

    def _note_fault(self, harm: Harm) -> None:
        if not hinders_replication(harm):
            if self._heal:
                self._heal.is_obscured |= Harm.CLIENT_CUT in harm
            return
        self._faulted_ns = self._world.now_ns()
        self._has_hidden_damage |= bool(harm & HIDES_DAMAGE)
        if harm & LOSES_COPIES or (self._has_hidden_damage and harm & Harm.DOWN):
            self._lost_ns = self._faulted_ns
        self._cut(self._faulted_ns)

    def _note_heal(self, ended_ns: int) -> None:
        earlier = self._heal
        moment = Moment(self._find_round(), max(ended_ns, self._faulted_ns))
        is_new = earlier is None or earlier.cut_ns != NEVER or moment.at_ns > earlier.moment.at_ns
        has_writes = self._ledger.written_ns >= 0 if self._is_polled else self._ledger.has_acknowledged
        if moment.at_ns > 0 and is_new and has_writes:
            self._cut(moment.at_ns)
            heal = self._heal = _Watch(Source(), moment, self._world.now_ns(), self._are_writes_owed)
            heal.is_obscured = self._nemesis.effects.cuts_off_clients
            heal.task = self._world.spawn(self._follow_heal(heal, earlier and earlier.task), name="watcher")

    async def _follow_heal(self, heal: _Watch, earlier: Any) -> None:
        if earlier is not None:
            await earlier  # it takes its last look, and they may share connections
        heal.source, *_ = self._follow_writes(heal.moment)
        self._note_writes(heal.moment, await self._follow(heal))

    def _follow_writes(self, moment: Moment) -> Sequence[Source]:
        def find_acknowledged() -> Acknowledged:
            self._session.recorder.catch_up()
            return self._ledger.find_acknowledged(moment.at_ns, of_all_keys=self._lost_ns is not None)

        return self._inspector.follow_writes(moment, find_acknowledged)

    def _note_writes(self, moment: Moment, found: Measurement) -> None:
        if not found.is_cut_short:
            self._latest = found
        if found.upper_ns is not None:
            self._ledger.agreed_ns = moment.at_ns
            if self._lost_ns is not None and self._lost_ns <= moment.at_ns:
                self._lost_ns = None

    @property
    def _are_writes_owed(self) -> bool:
        """Without a limit, replicas that only reads repair make the run unknown. One wait is enough to show that."""
        promise = self.promise
        return bool(promise.limit_seconds) or (promise.must_agree and not self._has_waited_in_vain)

    def _cut(self, at_ns: int) -> None:
        if heal := self._heal:
            heal.cut_ns = min(heal.cut_ns, at_ns)
            heal.wake()

    async def _await_heal(self) -> None:
        if heal := self._heal:
            heal.awaited_ns = min(heal.awaited_ns, self._world.now_ns())
            await heal.task

    async def await_heal_under_load(self) -> None:
        """Waits for the measurement of the latest heal, unless only a rest of the clients could show more."""
        if (heal := self._heal) is None:
            return
        heal.awaited_ns = min(heal.awaited_ns, self._world.now_ns())
        while not heal.task.done():
            if heal.source.written_ns:
                heal.awaited_ns = NEVER
                return
            await asyncio.wait([heal.task], timeout=LOOK_BACK_NS_MAX / SECOND)
        await heal.task

    async def end_heal(self, *, gives_up: bool) -> None:
        """Waits for the latest heal if the convergence time has a limit.

        Otherwise, it is followed further, unless the run `gives_up` on the replicas.
        """
        if self._faulted_ns >= 0 and not (self._follows_heal or self._is_polled):
            # No measurement has begun, for example because a heal has failed.
            now_ns = self._world.now_ns()
            self._record(_Watch(Source(), Moment(self._find_round(), now_ns), now_ns, is_owed=False))
        if self._limit_ns and not self.comes_before_reads:
            await self._await_heal()
        elif gives_up and (heal := self._heal):
            heal.is_owed, heal.is_over = False, True
            heal.wake()
            await heal.task

    async def aclose(self) -> None:
        if self._heal:
            self._heal.task.cancel()

    # Rests

    def find_rest(self, stopped_ns: int) -> Moment:
        """Returns the moment of this round since which neither faults nor clients have acted. They stopped at `stopped_ns`."""
        if self._rest is None or self._rest.round != self._find_round():
            effects = self._nemesis.effects
            has_tail = stopped_ns - effects.completed_ns > TAIL_NS or not effects.ended_ns
            after = "heal" if not has_tail and effects.unhindered_ns == effects.ended_ns else "write"
            at_ns = max(effects.ended_ns, stopped_ns if has_tail else 0)
            self._rest = Moment(self._find_round(), at_ns, after, is_quiet=True)
            self._rest_awaited_ns = self._world.now_ns()
        return self._rest

    async def await_replicas(self, rest: Moment) -> None:
        """Waits until the replicas have all writes, or until their time is over. It repairs none of them."""
        await self._await_heal()
        written_ns, time = self._ledger.written_ns, self._latest
        has_failed = time is not None and time.upper_ns is None and time.began_ns >= self._faulted_ns
        if has_failed or self.proof or written_ns < 0:
            return
        moment = rest._replace(at_ns=max(written_ns, rest.at_ns), after="write")
        for source in self._follow_writes(moment):
            watch = _Watch(source, moment, self._world.now_ns(), self._are_writes_owed)
            watch.awaited_ns = self._rest_awaited_ns
            self._note_writes(moment, await self._follow(watch))
            if self.proof or not source.has_agreed:
                return

    async def compare(self, source: Source, rest: Moment, *, is_owed: bool) -> None:
        """Measures how long quiet replicas need to agree in a further source. It shares the time of its `rest`."""
        # Token ranges also differ by unacknowledged writes. So a limit applies to them only if no heal is followed.
        has_limit = bool(self._limit_ns) and not (source.unit == "token ranges" and self._follows_heal)
        watch = _Watch(source, rest, self._world.now_ns(), is_owed or has_limit, has_limit=has_limit)
        watch.is_timed, watch.awaited_ns = not self.proof, self._rest_awaited_ns
        await self._follow(watch)

    async def await_agreement(
        self, source: Source, *, is_owed: bool = True, shares_rest: bool = False
    ) -> None:
        """Waits for a source without measuring a convergence time. Its time begins now, unless it `shares_rest`."""
        now_ns = self._world.now_ns()
        watch = _Watch(source, Moment(0, now_ns, is_quiet=True), now_ns, is_owed, is_timed=False)
        watch.awaited_ns = self._rest_awaited_ns if shares_rest else now_ns
        await self._follow(watch)

    async def _await_repairs(self) -> dict[str, object]:
        """Waits until the replicas have all earlier writes, while clients go on. Returns what is still missing, by kind."""
        inspector = self._inspector
        if not inspector.sees_differences:
            raise Unsupported("this database cannot show whether its replicas agree")
        (ranges := DifferencesUnderLoad(inspector)).ready_ns = 0
        for kind, source in (("hints", Hints(inspector)), ("ranges", ranges)):
            await self.await_agreement(source)
            if not source.has_agreed:
                return {kind: sorted(lag.key for lag in source.lags if lag.arrived_ns is None) or "unknown"}
        return {}
