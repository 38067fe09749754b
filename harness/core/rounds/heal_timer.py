"""Times the convergence from each heal, while clients go on. checkers/health/agreement.py says what the times mean.

The timer follows a heal until every replica has the writes that were acknowledged before the heal, or until the next
fault begins. Only faults that hinder replication count: a wrong clock neither begins nor ends a measurement.

It works in the background, and the run waits for it only if the convergence time has a limit. So without a limit, it does
not change the course of a simulated run. But if it polls a database whose reads may repair replicas (core/replicas/), the
run always waits before its own reads. The timer then also follows the writes that came after the last heal.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from sunder.checkers.health.agreement import CURVE_MAX, OBSERVATION, After, Last, RoundTime
from sunder.harness.core.nemesis.effects import hinders_replication
from sunder.harness.core.replicas.inspector import ClientInspector
from sunder.harness.core.rounds.comparison import PATIENCE_NS, SHORT_PATIENCE_NS
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Acknowledged, Backlog, Lag
from sunder.history.cluster_state import EXITED
from sunder.history.generator import MS, NEVER
from sunder.nemeses.harm import DISK_ERRORS, TO_FILES, Harm

PAUSE_NS_MIN, PAUSE_NS_MAX = 50 * MS, 250 * MS
"""The pause between two polls of the replicas grows with the time since the heal, within these bounds."""

POLLED_SHARE = 0.08
"""If a poll shows only the present state, the pause is this share of the time since the heal. It sets the precision."""

LIMIT_FACTOR = 1.2
"""The run waits a little longer than the limit, because only a difference after the limit proves a violation."""

LOSES_COPIES = TO_FILES | Harm.MEMBERS | Harm.UNDECLARED
"""After these harms, a replica may lack any key, and not only those that were written lately."""

HIDES_DAMAGE = Harm.DAMAGED | Harm.UNDECLARED | DISK_ERRORS
"""After these harms, a node may serve records from memory that its files lack. Any later restart may lose them."""


@dataclass
class _Heal:
    round: int
    at_ns: int
    after: After = "heal"
    """With "write", this is no heal, but the moment at which the clients began to rest."""
    cut_ns: int = NEVER
    """When the next fault began, or when the run gave up waiting."""
    is_obscured: bool = False
    """Whether a fault has kept sunder from reaching some nodes meanwhile."""
    was_awaited: bool = False
    """Whether the run has waited for the replicas to agree, and has given up."""
    backlog: Backlog | None = None

    @property
    def began_ns(self) -> int:
        """When the convergence time begins."""
        return (self.backlog and self.backlog.written_ns) or self.at_ns


class HealTimer:
    """Measures the convergence time after each heal. Does nothing unless the inspector can follow writes.

    `find_round` returns the number of the current round.
    """

    def __init__(self, session: Session, find_round: Callable[[], int]) -> None:
        self._session, self._world, self._find_round = session, session.world, find_round
        inspector = session.inspector
        self._polled = inspector.promise if isinstance(inspector, ClientInspector) else None
        """What the database guarantees, if the inspector polls its nodes through the client."""
        self._limit_seconds = (
            self._polled.limit_seconds if self._polled else session.test.convergence_max_seconds
        )
        self._patience_ns = (
            session.test.recovery_ns if self._polled and self._polled.must_agree else PATIENCE_NS
        )
        """How long the run's own reads wait for the replicas, if the convergence time has no limit."""
        self._latest: RoundTime | None = None
        """The latest time that was measured to its end."""
        self._heals = deque[_Heal]()
        """The heals that have not been recorded yet. All but the last one were interrupted by a later fault or heal."""
        self._healed_ns = self._faulted_ns = -1
        self._lost_ns: int | None = None
        """When the latest fault began that may have destroyed copies. None if the replicas have agreed since."""
        self._has_hidden_damage = False
        self._task: Any = None
        self._pause: Any = None
        self._poll: Any = None
        if session.inspector.follows_writes and (
            session.test.observes or self._limit_seconds or self._polled
        ):
            session.nemesis.on_fault, session.nemesis.on_unhindered = self._note_fault, self._note_heal

    @property
    def is_in_use(self) -> bool:
        """Whether it is measuring, or has measured, a heal that came after the latest fault."""
        return self._healed_ns >= max(0, self._faulted_ns)

    @property
    def comes_before_reads(self) -> bool:
        """Whether the run must call `await_replicas` before it reads any key."""
        return self._polled is not None and self._polled.reads_may_repair

    @property
    def has_seen_agreement(self) -> bool:
        """Whether the replicas have agreed in the latest measurement, and no fault has come since."""
        time = self._latest
        return time is not None and time.upper_ns is not None and time.began_ns >= self._faulted_ns

    def _note_fault(self, harm: Harm) -> None:
        if not hinders_replication(harm):
            for heal in self._heals:
                heal.is_obscured |= Harm.CLIENT_CUT in harm
            return
        self._faulted_ns = self._world.now_ns()
        self._healed_ns = -1
        self._has_hidden_damage |= bool(harm & HIDES_DAMAGE)
        if harm & LOSES_COPIES or (self._has_hidden_damage and harm & Harm.DOWN):
            self._lost_ns = self._faulted_ns
        self._cut(self._faulted_ns)

    def _note_heal(self, ended_ns: int) -> None:
        at_ns = max(ended_ns, self._faulted_ns)
        ledger = self._session.ledger
        has_writes = ledger.written_ns >= 0 if self._polled else ledger.has_acknowledged
        if at_ns > max(0, self._healed_ns) and has_writes:
            self._cut(at_ns)
            self._healed_ns = at_ns
            self._begin(at_ns, "heal")

    def _begin(self, at_ns: int, after: After) -> None:
        is_obscured = self._session.nemesis.effects.cuts_off_clients
        self._heals.append(_Heal(self._find_round(), at_ns, after, is_obscured=is_obscured))
        if len(self._heals) == 1:
            self._task = self._world.spawn(self._follow_all(self._task), name="heal-timer")

    def _cut(self, at_ns: int) -> None:
        if self._heals:
            self._heals[-1].cut_ns = min(self._heals[-1].cut_ns, at_ns)
            self._end_pause()
            if self._poll is not None:  # it may wait for a node that the new fault has stopped
                self._poll.cancel()

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()

    async def await_replicas(self, stopped_ns: int, *, is_loaded: bool = False) -> str:
        """Waits until the replicas have all acknowledged writes, or until their time is over.

        Returns a description of what still differs if that breaks a limit, or "". `stopped_ns` is when the clients began
        to rest, unless the cluster `is_loaded`.
        """
        await self._await_heal(is_loaded=is_loaded)
        written_ns, time = self._session.ledger.written_ns, self._latest
        is_news = time is None or self._faulted_ns > time.began_ns
        is_news = is_news or (time is not None and time.upper_ns is not None and written_ns > time.began_ns)
        if is_news and written_ns >= 0 and not (is_loaded or self._heals):
            self._begin(max(written_ns, stopped_ns, self._healed_ns), "write")
            await self._await_heal(is_loaded=False)
        time = self._latest
        return (
            time.what if self._limit_seconds and time and time.is_measured and time.upper_ns is None else ""
        )

    async def _await_heal(self, *, is_loaded: bool) -> None:
        """Waits for the latest measurement. Ends it if its time is over, because later reads would spoil it."""
        if not self._heals:
            return
        world, heal, since_ns = self._world, self._heals[-1], self._world.now_ns()
        allowed_ns = self._find_allowed_ns()
        self._end_pause()
        while not self._task.done():
            if is_loaded and heal.backlog and heal.backlog.written_ns:
                return  # only a rest of the clients could show more
            began_ns = since_ns if heal.is_obscured else min(heal.began_ns, since_ns + allowed_ns)
            is_late = world.now_ns() >= max(since_ns, began_ns + allowed_ns) + 2 * PAUSE_NS_MAX
            if is_late or await self._waits_for_exited_node(heal):
                heal.was_awaited, self._patience_ns = True, SHORT_PATIENCE_NS
                self._cut(world.now_ns())
                break
            self._session.report_progress()
            await asyncio.wait(
                [self._task, pause := self._start_pause(PAUSE_NS_MAX)], return_when="FIRST_COMPLETED"
            )
            pause.cancel()
        await self._task

    async def _waits_for_exited_node(self, heal: _Heal) -> bool:
        silent = heal.backlog.silent if heal.backlog else ()
        return bool(silent) and EXITED in map((await self._world.absent()).get, silent)

    def _find_allowed_ns(self) -> float:
        if self._limit_seconds:
            return max(self._session.test.recovery_ns, self._limit_seconds * LIMIT_FACTOR * 1e9)
        return self._patience_ns

    async def end_round(self, *, gave_up: bool) -> str:
        """Waits for the replicas if the convergence time has a limit. Returns a description of a write that a replica
        still lacks after that, or "".

        `gave_up` says that the run has already waited in vain for equal replicas.
        """
        self._end_pause()
        # No measurement has begun, for example because a heal has failed.
        if self._faulted_ns >= 0 and not (self.is_in_use or self._polled):
            self._record(_Heal(self._find_round(), self._world.now_ns(), was_awaited=True))
        if self.comes_before_reads or (self._polled and not self._limit_seconds):
            return ""  # the run has waited already, or it leaves the waiting to the participant `Digests`
        if self._limit_seconds and self._heals:
            heal = self._heals[-1]
            began_ns = self._world.now_ns() if heal.is_obscured else heal.at_ns
            end_ns = began_ns + self._find_allowed_ns() + 2 * PAUSE_NS_MAX
            while self._heals and not self._task.done() and self._world.now_ns() < end_ns:
                await self._world.sleep(PAUSE_NS_MIN)
        if not self._heals or not (self._limit_seconds or gave_up):
            return ""
        heal = self._heals[-1]
        heal.was_awaited = True
        time = _measure(heal, self._world.now_ns())
        return time.what if self._limit_seconds and time.is_measured and time.upper_ns is None else ""

    async def finish(self) -> None:
        """Records the last heal. Call it before the final reads, because they repair replicas."""
        await self.end_round(gave_up=True)
        if self._task is not None and self._task.done():
            self._task.result()  # raises the inspector's error
        await self.aclose()
        while self._heals:
            self._record(self._heals.popleft())

    async def aclose(self) -> None:
        self._end_pause()
        for task in filter(None, (self._task, self._poll)):
            task.cancel()

    async def _follow_all(self, earlier: Any) -> None:
        if earlier is not None:
            earlier.result()  # it has ended, and this raises its error
        while self._heals:
            await self._follow(self._heals[0])
            self._record(self._heals.popleft())

    async def _follow(self, heal: _Heal) -> None:
        world = self._world
        backlog = heal.backlog = self._session.inspector.follow_writes(
            heal.at_ns, partial(self._find_acknowledged, heal)
        )
        with closing(backlog):
            while True:
                is_last = heal.cut_ns != NEVER
                if not self._polled:
                    await backlog.update()
                elif not is_last:  # a poll cannot look back to the time before the next fault
                    await self._poll_until_cut(backlog)
                if is_last or backlog.is_empty:
                    return
                if heal.cut_ns == NEVER:
                    pause_ns = int((world.now_ns() - heal.began_ns) * (POLLED_SHARE if self._polled else 1))
                    self._pause = self._start_pause(min(max(PAUSE_NS_MIN, pause_ns), PAUSE_NS_MAX))
                    await asyncio.wait([self._pause])

    async def _poll_until_cut(self, backlog: Backlog) -> None:
        poll = self._poll = self._world.spawn(backlog.update(), name="heal-timer-poll")
        await asyncio.wait([poll])
        if not poll.cancelled():
            poll.result()

    def _start_pause(self, pause_ns: int) -> Any:
        async def sleep() -> None:
            await self._world.sleep(pause_ns)

        return self._world.spawn(sleep(), name="heal-timer-pause")

    def _find_acknowledged(self, heal: _Heal) -> Acknowledged:
        self._session.recorder.catch_up()
        return self._session.ledger.find_acknowledged(heal.at_ns, of_all_keys=self._lost_ns is not None)

    def _record(self, heal: _Heal) -> None:
        time = _measure(heal, self._world.now_ns())
        # If replicas are equal at the first look, the time of that look says less than the heal before it.
        has_heal = self._latest is not None and self._latest.round == heal.round and self.has_seen_agreement
        if not (heal.after == "write" and has_heal and time.is_measured and time.last is None):
            self._session.recorder.observe(OBSERVATION, msgspec.to_builtins(time))
        if not time.is_cut_short:
            self._latest = time
        if time.upper_ns is not None:
            self._session.ledger.agreed_ns = heal.at_ns
            if self._lost_ns is not None and self._lost_ns <= heal.at_ns:
                self._lost_ns = None


def _measure(heal: _Heal, now_ns: int) -> RoundTime:
    """Returns the convergence time of a heal, as far as it is known."""
    backlog = heal.backlog or Backlog()
    unmeasured = RoundTime(
        round=heal.round,
        began_ns=heal.at_ns,
        after=heal.after,
        is_quiet=heal.after == "write",
        is_measured=False,
        is_cut_short=not heal.was_awaited,
        lower_ns=0,
        upper_ns=None,
        followed_ns=min(heal.cut_ns, now_ns) - heal.at_ns,
        source=backlog.source,
        unit=backlog.unit,
        nodes=(),
        what=f"{', '.join(backlog.silent)} did not answer" if backlog.silent else "",
        curve=((0, 0),),
    )
    time = unmeasured
    if backlog.known_ns is not None and backlog.known_ns <= heal.cut_ns:
        time = _add_bounds(unmeasured, heal, backlog, backlog.known_ns)
    if time.is_cut_short and backlog.written_ns:  # the clients never rested, so the differences prove nothing
        return msgspec.structs.replace(unmeasured, followed_ns=0)
    if (
        time.is_cut_short and heal.is_obscured
    ):  # no node is to blame for the time in which it was out of reach
        return msgspec.structs.replace(time, followed_ns=time.lower_ns)
    return time


def _add_bounds(time: RoundTime, heal: _Heal, backlog: Backlog, known_ns: int) -> RoundTime:
    def find_end_ns(lag: Lag) -> int:
        return NEVER if lag.arrived_ns is None or lag.arrived_ns > heal.cut_ns else lag.arrived_ns

    def rank(lag: Lag) -> tuple[int, int]:
        # Polls find the keys one after another. So the key that was last seen to lag says more than the last one read.
        is_exact = backlog.source == "change log"
        return find_end_ns(lag) if is_exact or find_end_ns(lag) == NEVER else 0, lag.lacked_ns

    began_ns, last = heal.began_ns, max(backlog.lags, key=rank, default=None)
    agreed_ns = max([known_ns, *map(find_end_ns, backlog.lags)])
    has_agreed = agreed_ns != NEVER and (backlog.is_empty or heal.was_awaited)
    lower_ns = max(0, min(max((lag.lacked_ns for lag in backlog.lags), default=0), heal.cut_ns) - began_ns)
    ends_ns = {lag.key: find_end_ns(lag) - began_ns for lag in sorted(backlog.lags, key=find_end_ns)}
    upper_ns = max(lower_ns, agreed_ns - began_ns) if has_agreed else None
    after = "write" if backlog.written_ns else heal.after
    return msgspec.structs.replace(
        time,
        began_ns=began_ns,
        after=after,
        is_quiet=after == "write",
        is_measured=True,
        is_cut_short=not (has_agreed or heal.was_awaited),
        lower_ns=lower_ns,
        upper_ns=upper_ns,
        nodes=backlog.nodes,
        what=_describe_lag(last, after) if last else "",
        last=Last(last.node, last.key, last.cause if has_agreed else "") if last else None,
        curve=_make_curve(sorted(ends_ns.values()), lower_ns if upper_ns is None else upper_ns),
    )


def _describe_lag(lag: Lag, after: After) -> str:
    if not lag.key:
        return f"the digest of {lag.node} still differed"
    return f"{lag.node} still lacked a write of {lag.key}{' from before the heal' if after == 'heal' else ''}"


def _make_curve(ends_ns: Sequence[int], watched_ns: int) -> tuple[tuple[int, int], ...]:
    """Returns how many keys were behind at each time. `ends_ns` says when each key stopped being behind, in order."""
    points = [(0, len(ends_ns))]
    points += [(max(0, at_ns), len(ends_ns) - n) for n, at_ns in enumerate(ends_ns, 1) if at_ns <= watched_ns]
    return (*points[:: len(points) // CURVE_MAX + 1], (watched_ns, points[-1][1]))
