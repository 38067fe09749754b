"""`--fail-fast`: ends a run at its first anomaly.

The run asks the live judge at fixed times, and waits for each answer. Simulated time stands still meanwhile, so each run of a
seed stops at the same moment. On real nodes, the clients go on.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.judging.live import Question

ASK_EVERY_NS = 249_999_999
"""It is no round number, because faults often begin at round times, and a replay could change the order of the two."""


class FailFast(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        return session.test.fail_fast and session.judge is not None

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with self.session.repeating(self._await_anomaly, pause_ns=ASK_EVERY_NS):
            yield

    async def end_round(self) -> None:
        """Crashes and alarms count only now, because the rest of their round may excuse them."""
        session = self.session
        await session.world.processes(recovered=False)
        await session.alarms.poll()
        if session.alarms.has_news:
            session.alarms.has_news = False
            await self._stop_if_found("nodes")

    async def _await_anomaly(self) -> bool:
        await self._stop_if_found("anomaly")
        return False

    async def _stop_if_found(self, question: Question) -> None:
        if (await self.session.ask_judge(question)).anomaly:
            self.session.report_progress()
            self.session.stopping.set()
