"""Reads retired keys in a long run that is judged while it runs, because a lost write only shows when its key is read.

Each key is read when its generation retires, and again half a minute later, because the first answer may have been stale.
If a fault comes in between, the second read follows its heal. A sample of all old keys is read once more at the end of
the run, because old data gets lost too.
"""

from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from sunder.harness.common.errors import NodeProblem
from sunder.harness.core.keys.reads import audit
from sunder.harness.core.monitoring.polling import Polling
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.judging.live import DISK_FULL
from sunder.history.op import AUDITED

from .retirement import RECENT_NS, SoakKeys

POLL_NS = 100_000_000

CALM_NS, PATIENCE_NS = 2_000_000_000, 60_000_000_000
"""Keys are read a second time when no fault has been active for CALM_NS, or when they have waited for PATIENCE_NS."""

BACKLOG_MAX = 3
"""If more generations of keys than this wait for their first read, the oldest is judged without that read, and is read later."""

WAITING_MAX = 1_000

SAMPLE_PATIENCE_SECONDS = 1.0
"""The final read of the sample of old keys ends when no key could be read for this long."""

UNREAD_MAX = 600
"""At most this many keys of the sample that could not be read are added to the final reads."""


class _Retired(NamedTuple):
    generation: int
    keys: list[str]
    time_ns: int


class Audits(Participant):
    def __init__(
        self, session: Session, nemesis: Nemesis, keys: SoakKeys, inspector: Inspector, polling: Polling
    ) -> None:
        super().__init__(session)
        self._world, self._nemesis, self._keys = session.world, nemesis, keys
        self._inspector, self._polling = inspector, polling
        self._goes_on = True
        self._recent = deque[_Retired]()
        self._waiting = deque[_Retired](maxlen=WAITING_MAX)
        """The generations to read again."""
        self._last_retired = -1

    async def set_up(self) -> None:
        # The first question makes the judge start reading the history.
        await self.session.ask_judge("anomaly")

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with self.session.repeating(
            self._retire, self._read_again, self._check_judge, pause_ns=POLL_NS
        ):
            yield
            self._goes_on = False

    async def end_round(self) -> None:
        await self._polling.update_alarms()  # so that an interrupted run has them too

    async def wind_down(self) -> None:
        self._keys.wanted += (await self.session.ask_judge("unsettled")).unsettled

    async def before_final_reads(self) -> None:
        """Reads the sample. Keys that cannot be read now get final reads."""
        waiting = [key for retired in (*self._waiting, *self._recent) for key in retired.keys]
        unread = [*dict.fromkeys([*waiting, *sorted(self._keys.list_retired())])]
        unread = await audit(self.session, unread, patience_seconds=SAMPLE_PATIENCE_SECONDS)
        self.session.recorder.observe(AUDITED, self._last_retired)
        self._keys.wanted += [*(await self.session.ask_judge("unsettled")).unsettled, *unread[:UNREAD_MAX]]

    async def _retire(self) -> bool:
        now_ns = self._world.now_ns()
        if (ended := self._keys.retire(now_ns)) is None:
            return False
        retired = _Retired(*ended, now_ns)
        may_read = self._keys.generations <= BACKLOG_MAX and not self._inspector.forbids_reads
        is_read = may_read and not await self._read(retired.keys)
        (self._recent if is_read else self._waiting).append(retired)
        self._last_retired = max(self._last_retired, retired.generation)
        self.session.recorder.observe(AUDITED, retired.generation)
        return True

    async def _read_again(self) -> bool:
        now_ns, session = self._world.now_ns(), self.session
        is_calm = not self._nemesis.effects.standing and now_ns - self._keys.disturbed_ns >= CALM_NS
        is_calm &= not self._inspector.forbids_reads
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

    async def _check_judge(self) -> bool:
        """Raises an error if the rest of the run could not be judged."""
        if self.session.journal.is_cut:
            raise NodeProblem(DISK_FULL)
        assert self.session.judge is not None
        self.session.judge.poll()
        return False
