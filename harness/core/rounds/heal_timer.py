"""Times the convergence from each heal, while clients go on. checkers/health/agreement.py says what the times mean.

The timer follows a heal until every replica has the writes that were acknowledged before the heal, or until the next
fault begins. It works in the background, and the run waits for it only if the convergence time has a limit. So without
a limit, it does not change the course of a simulated run.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from sunder.checkers.health.agreement import CURVE_MAX, OBSERVATION, Last, RoundTime
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Acknowledged, Backlog, Lag
from sunder.harness.core.writes import Writes
from sunder.history.generator import MS, NEVER
from sunder.nemeses.harm import DISK_ERRORS, TO_FILES, Harm

PAUSE_NS_MIN, PAUSE_NS_MAX = 50 * MS, 250 * MS
"""The pause between two polls of the replicas grows with the time since the heal, within these bounds."""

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
    cut_ns: int = NEVER
    """When the next fault began."""
    was_awaited: bool = False
    """Whether the run has waited for the replicas to agree, and has given up."""
    backlog: Backlog | None = None


class HealTimer:
    """Measures the convergence time after each heal. Does nothing unless the inspector can follow writes.

    `find_round` returns the number of the current round.
    """

    def __init__(self, session: Session, find_round: Callable[[], int]) -> None:
        self._session, self._world, self._find_round = session, session.world, find_round
        self._limit_seconds = session.test.convergence_max_seconds
        self._writes = Writes()
        self._heals = deque[_Heal]()
        """The heals that have not been recorded yet. All but the last one were interrupted by a later fault or heal."""
        self._healed_ns = self._faulted_ns = -1
        self._lost_ns: int | None = None
        """When the latest fault began that may have destroyed copies. None if the replicas have agreed since."""
        self._has_hidden_damage = False
        self._task: Any = None
        self._pause: Any = None
        if session.inspector.follows_writes and (session.test.observes or self._limit_seconds):
            session.keys.on_events = self._writes.note
            session.nemesis.on_fault, session.nemesis.on_whole = self._note_fault, self._note_whole

    @property
    def is_in_use(self) -> bool:
        """Whether it is measuring, or has measured, a heal that came after the latest fault."""
        return self._healed_ns >= max(0, self._faulted_ns)

    def _note_fault(self, harm: Harm) -> None:
        self._faulted_ns = self._world.now_ns()
        self._healed_ns = -1
        self._has_hidden_damage |= bool(harm & HIDES_DAMAGE)
        if harm & LOSES_COPIES or (self._has_hidden_damage and harm & Harm.DOWN):
            self._lost_ns = self._faulted_ns
        self._cut(self._faulted_ns)

    def _note_whole(self, ended_ns: int) -> None:
        at_ns = max(ended_ns, self._faulted_ns)
        if at_ns > max(0, self._healed_ns) and self._writes.has_any:
            self._cut(at_ns)
            self._healed_ns = at_ns
            self._heals.append(_Heal(self._find_round(), at_ns))
            if len(self._heals) == 1:
                self._task = self._world.spawn(self._follow_all(self._task), name="heal-timer")

    def _cut(self, at_ns: int) -> None:
        if self._heals:
            self._heals[-1].cut_ns = min(self._heals[-1].cut_ns, at_ns)
            self._end_pause()

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()

    async def end_round(self, *, gave_up: bool) -> str:
        """Waits for the replicas if the convergence time has a limit. Returns a description of a write that a replica
        still lacks after that, or "".

        `gave_up` says that the run has already waited in vain for equal replicas.
        """
        self._end_pause()
        if (
            self._faulted_ns >= 0 and not self.is_in_use
        ):  # no measurement has begun, for example because a heal has failed
            self._record(_Heal(self._find_round(), self._world.now_ns(), was_awaited=True))
        if self._limit_seconds and self._heals:
            allowed_ns = max(self._session.test.recovery_ns, self._limit_seconds * LIMIT_FACTOR * 1e9)
            end_ns = self._heals[-1].at_ns + allowed_ns + 2 * PAUSE_NS_MAX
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
        if self._task is not None:
            self._task.cancel()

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
        while True:
            is_last = heal.cut_ns != NEVER
            await backlog.update()
            if is_last or backlog.is_empty:
                return
            if heal.cut_ns == NEVER:
                pause_ns = min(max(PAUSE_NS_MIN, world.now_ns() - heal.at_ns), PAUSE_NS_MAX)
                self._pause = world.spawn(self._sleep(pause_ns), name="heal-timer-pause")
                await asyncio.wait([self._pause])

    async def _sleep(self, pause_ns: int) -> None:
        await self._world.sleep(pause_ns)

    def _find_acknowledged(self, heal: _Heal) -> Acknowledged:
        self._session.recorder.catch_up()
        return self._writes.find_acknowledged(heal.at_ns, of_all_keys=self._lost_ns is not None)

    def _record(self, heal: _Heal) -> None:
        time = _measure(heal, self._world.now_ns())
        self._session.recorder.observe(OBSERVATION, msgspec.to_builtins(time))
        if time.upper_ns is not None:
            self._writes.note_agreement(heal.at_ns)
            if self._lost_ns is not None and self._lost_ns <= heal.at_ns:
                self._lost_ns = None


def _measure(heal: _Heal, now_ns: int) -> RoundTime:
    """Returns the convergence time of a heal, as far as it is known."""
    backlog = heal.backlog
    unmeasured = RoundTime(
        round=heal.round,
        began_ns=heal.at_ns,
        after="heal",
        is_quiet=False,
        is_measured=False,
        is_cut_short=not heal.was_awaited,
        lower_ns=0,
        upper_ns=None,
        followed_ns=min(heal.cut_ns, now_ns) - heal.at_ns,
        unit="keys",
        nodes=(),
        what=f"{', '.join(backlog.silent)} did not answer" if backlog and backlog.silent else "",
        curve=((0, 0),),
    )
    if backlog is None or backlog.known_ns is None or backlog.known_ns > heal.cut_ns:
        return unmeasured

    def find_end_ns(lag: Lag) -> int:
        return NEVER if lag.arrived_ns is None or lag.arrived_ns > heal.cut_ns else lag.arrived_ns

    last = max(backlog.lags, key=lambda lag: (find_end_ns(lag), lag.lacked_ns), default=None)
    agreed_ns = max(backlog.known_ns, find_end_ns(last) if last else 0)
    has_agreed = agreed_ns != NEVER
    lower_ns = min(max((lag.lacked_ns for lag in backlog.lags), default=heal.at_ns), heal.cut_ns) - heal.at_ns
    ends_ns = {lag.key: find_end_ns(lag) - heal.at_ns for lag in sorted(backlog.lags, key=find_end_ns)}
    upper_ns = max(lower_ns, agreed_ns - heal.at_ns) if has_agreed else None
    return msgspec.structs.replace(
        unmeasured,
        is_measured=True,
        is_cut_short=not (has_agreed or heal.was_awaited),
        lower_ns=lower_ns,
        upper_ns=upper_ns,
        nodes=backlog.nodes,
        what=f"{last.node} still lacked a write of {last.key} from before the heal" if last else "",
        last=Last(last.node, last.key, last.cause if has_agreed else "") if last else None,
        curve=_make_curve(sorted(ends_ns.values()), lower_ns if upper_ns is None else upper_ns),
    )


def _make_curve(ends_ns: Sequence[int], watched_ns: int) -> tuple[tuple[int, int], ...]:
    """Returns how many keys were behind at each time. `ends_ns` says when each key stopped being behind, in order."""
    points = [(0, len(ends_ns))]
    points += [(at_ns, len(ends_ns) - n) for n, at_ns in enumerate(ends_ns, 1) if at_ns <= watched_ns]
    return (*points[:: len(points) // CURVE_MAX + 1], (watched_ns, points[-1][1]))
