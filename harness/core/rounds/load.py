"""The first half of a round: clients send operations while the nemesis injects faults."""

from typing import Any

from sunder.harness.core.rounds.round import Round
from sunder.harness.core.spec.planning import Seeds
from sunder.history.generator import SECOND
from sunder.nemeses.fault import Settle


class Load:
    """The clients and the faults of a run. Call `start`, `run_round` until it returns False, and then `finish`."""

    def __init__(self, round: Round, seeds: Seeds) -> None:
        self.round, self.clients, self._seeds = round, round.clients, seeds
        self._session, self._nemesis, self._now_ns = round.session, round.nemesis, round.now_ns
        self._interpreter = self.clients.interpreter
        self.stopped_ns = 0
        """When the clients last stopped sending operations."""
        _, self._seed_until_seconds = next(self._seeds)
        self._leader_watch: Any = None
        """The task that tracks the leader, so that faults can aim at it."""

    async def start(self) -> None:
        await self._nemesis.targets.update()
        self._leader_watch = self._session.world.spawn(self._nemesis.targets.watch(), name="targets")
        await self.round.start()

    async def run_round(self) -> bool:
        """Runs the faults of the next round. Returns whether the round must now settle.

        Returns False after the last round, and if the run cannot go on.
        """
        round = self.round
        if self._interpreter.is_stopped or (round.number and not round.has_more):
            return False
        round.number += 1
        began_ns = self._now_ns()
        if not await round.await_service():
            self._session.cluster.patience.give_up(began_ns, *self._session.world.nodes)
            seconds = f"{self.clients.patience_ns / SECOND:.0f}"
            return self.end_early(
                f"clients were not served for {seconds} s before the faults of round {round.number}"
            )
        if not await round.inject():
            return self.end_early(f"the faults of round {round.number} did not end in time")
        await round.await_heals()
        self.stopped_ns = self._now_ns()
        # A last round may have no `settle`. The end of the run examines it instead.
        must_settle = any(isinstance(step.fault, Settle) for step in self._nemesis.plan.remaining[:1])
        if must_settle and self._interpreter.is_nemesis_busy:
            return self.end_early(f"the last heal of round {round.number} did not complete")
        return must_settle and not self._interpreter.is_stopped

    def end_early(self, reason: str) -> bool:
        """Records why the remaining rounds are left out. Returns False."""
        if not self._interpreter.is_stopped:
            self._nemesis.record_left_out(reason)
            self._interpreter.stop()
        return False

    def continue_with_next_seed(self) -> None:
        """Changes to the next seed of the run, if its time has come. Call this regularly."""
        session = self._session
        if self._now_ns() / SECOND < self._seed_until_seconds:
            return
        seed, self._seed_until_seconds = next(self._seeds)
        if session.recorder.phase == "safety":
            session.draw.reseed(seed)
            self.round.reseed(seed)

    async def finish(self) -> None:
        """Waits for the open operations, and closes the clients."""
        session = self._session
        if not self._interpreter.is_stopped:
            self.round.end_plan()
        session.errors.extend(await self._interpreter.run())
        await self.round.finish()
        self._leader_watch.cancel()
        self.stopped_ns = self._now_ns()
        # Return to the run's first seed, which decides the operations after the heal. A replay has only this seed, and
        # must choose the same operations.
        session.draw.reseed(session.test.seed)

    async def aclose(self) -> None:
        """Ends all clients at once, even after an error."""
        self._interpreter.close()
        self.round.close()
