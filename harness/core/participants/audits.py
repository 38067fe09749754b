"""Reads retired keys in a run that is judged while it lasts, because a lost write shows only when somebody reads it.

Each key is read when its generation retires, and again half a minute later, because the first answer may have been stale.
If a fault strikes in between, the second read follows its heal. A sample of all old keys is read once more at the end of
the run, because old data gets lost too.
"""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, NamedTuple, TypeVar

from sunder.harness.common import limits
from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.keys import RECENT_NS
from sunder.harness.core.participant import Participant
from sunder.harness.core.rounds.reads import audit
from sunder.harness.core.session import Session
from sunder.history.op import AUDITED

T = TypeVar("T")

LOOK_NS = 100_000_000

CALM_NS, PATIENCE_NS = 2_000_000_000, 60_000_000_000
"""Keys are read again when no fault has been active for CALM_NS, or when they have waited for PATIENCE_NS."""

BACKLOG_MAX = 3
"""If more generations wait for their first read, the oldest is judged without it, and is read later."""

WAITING_MAX = 1_000

SAMPLE_PATIENCE_SECONDS = 1.0
"""The sample ends when no key could be read for this long."""

UNREAD_MAX = 600
"""This many keys of the sample get final reads, if they could not be read before."""


class _Retired(NamedTuple):
    generation: int
    keys: list[str]
    time_ns: int


class Audits(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return session.follower is not None

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        assert session.follower is not None
        self._world, self._keys, self._follower = session.world, session.keys, session.follower
        self._goes_on = True
        self._recent = deque[_Retired]()
        self._waiting = deque[_Retired](maxlen=WAITING_MAX)
        """The generations to read again."""
        self._last_retired = -1

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Reads keys in the background. At the end, waits for the reads in progress, and raises their errors."""
        steps = (self._retire, self._read_again, self._hear_judge)
        tasks = [self._world.spawn(self._repeat(step), name="audit") for step in steps]
        try:
            yield
            self._goes_on = False
            for task in tasks:
                await task
        finally:
            for task in tasks:
                task.cancel()

    async def wind_down(self) -> None:
        """Asks the judge on which keys the nodes must agree, and which writes they must have."""
        self._keys.wanted += await self._ask_judge(self._follower.list_unsettled)
        await self._ask_judge(self._follower.recall_latest)

    async def before_final_reads(self) -> None:
        """Reads the sample. Keys that cannot be read now get final reads."""
        waiting = [key for retired in (*self._waiting, *self._recent) for key in retired.keys]
        unread = [*dict.fromkeys([*waiting, *sorted(self._keys.list_retired())])]
        unread = await audit(self.session, unread, patience_seconds=SAMPLE_PATIENCE_SECONDS)
        self.session.recorder.observe(AUDITED, self._last_retired)
        self._keys.wanted += [*await self._ask_judge(self._follower.list_unsettled), *unread[:UNREAD_MAX]]

    async def _repeat(self, step: Callable[[], Any]) -> None:
        try:
            while self._goes_on:
                if not await step():
                    await self._world.sleep(LOOK_NS)
        except Exception:
            self.session.stopping.set()  # the rest of the run could not be judged
            raise

    async def _retire(self) -> bool:
        now_ns, test = self._world.now_ns(), self.session.test
        if (ended := self._keys.retire(now_ns)) is None:
            return False
        retired = _Retired(*ended, now_ns)
        is_read = self._keys.generations <= BACKLOG_MAX and not await self._read(retired.keys)
        (self._recent if is_read else self._waiting).append(retired)
        self._last_retired = max(self._last_retired, retired.generation)
        self.session.recorder.observe(AUDITED, retired.generation)
        if test.fail_fast and test.world.deterministic:  # so each run of a seed stops at the same moment
            await self._ask_judge(lambda: self._hear(waits=True))
        return True

    async def _read_again(self) -> bool:
        now_ns, session = self._world.now_ns(), self.session
        is_calm = not session.nemesis.standing and now_ns - self._keys.disturbed_ns >= CALM_NS
        while self._recent and (not is_calm or now_ns - self._recent[0].time_ns > RECENT_NS):
            self._waiting.append(self._recent.popleft())
        if not self._waiting or not (is_calm or now_ns - self._waiting[0].time_ns > PATIENCE_NS):
            return False
        retired = self._waiting.popleft()
        if unread := await self._read(retired.keys):
            self._waiting.append(_Retired(retired.generation, unread, self._world.now_ns()))
            await self._world.sleep(CALM_NS // 2)
        session.recorder.observe(AUDITED, retired.generation)
        return True

    async def _read(self, keys: Sequence[str]) -> list[str]:
        return await audit(self.session, keys, goes_on=lambda: self._goes_on)

    async def _hear_judge(self) -> bool:
        if self.session.journal.is_cut:
            raise NodeProblem(
                "The disk is full, so the rest of the run could not be judged. Free some space."
            )
        if not (self.session.test.fail_fast and self.session.test.world.deterministic):
            self._hear(waits=False)
        return False

    def _hear(self, *, waits: bool) -> None:
        known = self._follower.anomaly
        if self._follower.find_anomaly(waits=waits) != known:  # raises an error if the judge has died
            self.session.report_progress()
        if self._follower.anomaly and self.session.test.fail_fast:
            self.session.stopping.set()

    async def _ask_judge(self, ask: Callable[[], T]) -> T:
        self.session.journal.flush()
        return ask() if self.session.test.world.simulated else await limits.in_thread(None, ask)
