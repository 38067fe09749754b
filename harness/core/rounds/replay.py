"""A round that repeats the operations and faults of a schedule, each at its recorded time."""

from bisect import bisect_left
from typing import Any

from msgspec.structs import replace

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.session import Session
from sunder.nemeses.schedule import TimedFault, TimedOp, follow_schedule


class ReplayRound(Round):
    """Clients send only the recorded operations.

    It does not wait for service, because the recorded times already include the waits of the original run.
    """

    def __init__(self, session: Session, nemesis: Nemesis, keys: Keys, clients: Clients) -> None:
        super().__init__(session, nemesis, keys, clients)
        assert self.test.schedule is not None
        self._schedule = self.test.schedule
        self._ops = sorted(self._schedule.ops, key=_sort_key)
        """The operations that have not begun."""
        self._asking: Any = None
        """The task that asks the nodes who the leader is, at the times at which the original run did."""

    async def start(self) -> None:
        if self._schedule.leader_questions:
            self._asking = self.session.world.spawn(self._repeat_questions(), name="questions")

    async def _repeat_questions(self) -> None:
        for time_ns in self._schedule.leader_questions:
            await self.session.world.sleep(max(0, time_ns - self.now_ns()))
            self.ask_for_leader()

    def close(self) -> None:
        if self._asking:
            self._asking.cancel()

    @property
    def has_more(self) -> bool:
        return self.plan.has_more or bool(self._ops)

    async def await_service(self) -> bool:
        return True

    async def inject(self) -> bool:
        # The plan has the steps of the schedule. This round gets the operations that began before its `settle`.
        steps, settle = self.plan.next_round
        count = bisect_left(self._ops, _sort_key(settle), key=_sort_key) if settle else len(self._ops)
        ops, self._ops = self._ops[:count], self._ops[count:]
        end_ns = settle.time if settle else self._schedule.end
        if self.number > 1:
            # The recorded times already include the checks between rounds, so drop the lag that the last check has
            # added to the plan. The round begins at its recorded time, or now if that has passed.
            first_ns = min((each.time for each in (*ops[:1], *steps[:1])), default=end_ns)
            self.plan.align(planned_ns=first_ns, run_ns=max(first_ns, self.now_ns()))
        this_round = replace(self._schedule, ops=tuple(ops), faults=tuple(steps), end=end_ns)
        await self.clients.run_only(follow_schedule(this_round, lag_ns=self.plan.lag_ns))
        return True

    async def await_heals(self) -> None:
        await self.clients.await_nemesis(rest=True)

    def end_plan(self) -> None:
        """Faults after the end of a schedule were cut off on purpose, so they are not recorded as left out."""


def _sort_key(event: TimedOp | TimedFault) -> tuple[int, int]:
    return event.time, event.order
