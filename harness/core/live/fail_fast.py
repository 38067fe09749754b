"""Ends a run as soon as a failure is proved. Until then the run is unchanged, so the verdict is the same.

This serves `--fail-fast`, the jobs of a campaign, and the attempts to repeat a failure. The run asks the live judge after
each round and at fixed times, and waits for each answer. Simulated time stands still meanwhile, so each run of a
seed stops at the same moment. On real nodes, the clients go on.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.logs.watch import AlarmWatch
from sunder.harness.core.monitoring.polling import Polling
from sunder.harness.core.nemesis.plan import Plan
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.judging.live import Question
from sunder.history.generator import SECOND

ASK_EVERY_NS = 249_999_999
"""How often the judge is asked.

It is not a round number, because faults often begin at round times, and a replay could then swap the order of the
question and the fault.
"""


class FailFast(Participant):
    """Asks a judge that works in windows, so that each question costs little."""

    def __init__(self, session: Session, alarms: AlarmWatch) -> None:
        super().__init__(session)
        self._alarms = alarms

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with self.session.repeating(self._await_anomaly, pause_ns=ASK_EVERY_NS):
            yield

    async def end_round(self) -> None:
        session = self.session
        await session.world.processes(recovered=False)
        await self._alarms.poll()
        await self._judge_nodes()

    async def _await_anomaly(self) -> bool:
        await self._stop_if_found("anomaly")
        return False

    async def _judge_nodes(self) -> None:
        """Asks the judge about new crashes and alarms.

        Call this only after the faults of a round, because those may excuse them.
        """
        if self._alarms.has_news:
            self._alarms.has_news = False
            await self._stop_if_found("nodes")

    async def _stop_if_found(self, question: Question) -> None:
        if (await self.session.ask_judge(question)).anomaly:
            self.session.report_progress()
            self.session.stopping.set()


class FailFastOnPrefix(FailFast):
    """Asks the judge of a run without windows: after each round, and when the history has grown in events or in time."""

    def __init__(
        self, session: Session, alarms: AlarmWatch, polling: Polling, plan: Plan, keys: Keys
    ) -> None:
        super().__init__(session, alarms)
        self._polling, self._plan, self._keys = polling, plan, keys
        self._due_events = self._due_ns = 0.0
        self._polls_nodes = session.test.fail_fast
        """Polls change the history, so only a setting that a replay has too may ask for them."""

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with super().running():
            yield
        if self.session.has_failed.is_set() and not self.session.stopping.is_set():
            await self._judge_answers()  # the replicas have not agreed in time, so the round had no end

    async def end_round(self) -> None:
        await self._judge_answers()
        if self._polls_nodes and not self.session.stopping.is_set():
            await super().end_round()

    async def _judge_answers(self) -> None:
        growth = self.session.test.world.pacing.judging_growth
        self._due_events = growth * self._keys.events
        self._due_ns = growth * self.session.world.now_ns() + SECOND
        await self._stop_if_found("anomaly")

    async def _await_anomaly(self) -> bool:
        if self._keys.events > self._due_events or self.session.world.now_ns() > self._due_ns:
            await self._judge_answers()
        if self._polls_nodes and self._plan.is_settling:  # the round may be stuck waiting for a dead node
            await self._polling.update_alarms()
            await self._judge_nodes()
        return False


class FailFastAtEnd(Participant):
    """Stops a replayed schedule with `fails_fast` before its final heal, if it has failed.

    Otherwise, the final reads could make the checkers classify the failure differently.
    """

    def __init__(self, session: Session, alarms: AlarmWatch) -> None:
        super().__init__(session)
        self._alarms = alarms

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        yield
        session = self.session
        if session.stopping.is_set():
            return
        await session.world.processes(recovered=False)
        await self._alarms.poll()
        if (await session.ask_judge("any anomaly")).anomaly:
            session.stopping.set()
