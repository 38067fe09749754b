"""Records the state of all nodes and links. These probes prove that a fault has lasted until its heal."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any, Literal

from sunder.harness.common.tasks import wait_at_most
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.history.op import MAINTENANCE, PROBE, Op
from sunder.history.recorder import Recorder

RECENT_NS = 250_000_000
"""If probes are inline, the state is recorded before a fault if the last record is older than this."""

PROBE_NS = 300_000_000
"""The time that a probe may need on real nodes. Probes run only in gaps of the plan that are at least this long."""


class Probes:
    """The probes of one run.

    If they `are_inline`, each step of the nemesis has a probe before and after it. Otherwise, they run in the gaps of the
    plan, and a probe counts only if no step has begun or ended meanwhile.
    """

    def __init__(self, world: RunningWorld, recorder: Recorder, *, are_inline: bool) -> None:
        self._world, self._recorder, self._are_inline = world, recorder, are_inline
        self._turn = asyncio.Lock()
        self._probed_ns = -1 - RECENT_NS
        self._steps = self._changes = 0
        """How many steps are open, and how often one has begun or ended."""
        self._planned: dict[asyncio.Task[None], asyncio.Future[None]] = {}
        """The probes in the present gap, each with a future that is cancelled when the gap is over."""

    @asynccontextmanager
    async def around(self, step: Op, gap_ns: int) -> AsyncGenerator[None]:
        """Surrounds a step of the nemesis. `gap_ns` is the planned time until the next one."""
        if self._are_inline:
            async with self._turn:
                if self._world.now_ns() - self._probed_ns > RECENT_NS:
                    await self._probe("before", fault=step.index)
                yield
                if step.meta.get("family") != MAINTENANCE:  # a fault may be due at once
                    await self._probe("after", fault=step.index)
            return
        await self.end_gap()
        self._steps, self._changes = self._steps + 1, self._changes + 1
        try:
            yield
        finally:
            self._steps, self._changes = self._steps - 1, self._changes + 1
        if gap_ns >= PROBE_NS:
            end = asyncio.get_running_loop().create_future()
            self._planned[self._world.spawn(self._fill_gap(step, gap_ns, end), name="probe")] = end

    async def probe(self) -> None:
        """Probes once more, unless a step is open. On real nodes, no step waits for it."""
        if not (self._turn.locked() or self._steps):
            async with self._turn:
                await self._probe("now")

    async def end_gap(self) -> None:
        """Ends the current gap, and waits for its probes.

        They are evidence, so they must not be skipped on a slow machine.
        """
        for task, end in [*self._planned.items()]:
            end.cancel()
            try:
                await task
            finally:
                self._planned.pop(task, None)

    async def idle(self) -> None:
        """Waits until all probes have ended."""
        await self.end_gap()
        async with self._turn:
            pass

    async def _fill_gap(self, step: Op, gap_ns: int, end: asyncio.Future[None]) -> None:
        """Probes right after a step, and again shortly before the next one is due."""
        while not await self._probe("after", fault=step.index):
            pass
        if gap_ns < 2 * PROBE_NS:
            return
        due_ns = step.time + gap_ns - PROBE_NS
        await wait_at_most(self._world.sleep(max(0, due_ns - self._world.now_ns())), end)
        while not await self._probe("now"):
            pass

    async def _probe(self, when: Literal["before", "after", "now"], **about: Any) -> bool:
        """Records the state of the cluster.

        Returns False, and records nothing, if a step began or ended while the state was being read.
        """
        changes = self._changes
        meta: dict[str, Any] = {"when": when, **about}
        state = await self._world.cluster_state()
        if changes != self._changes:
            return False
        invocation = self._recorder.invoke(Op(PROBE, "invoke", "cluster-state", meta=meta))
        self._recorder.complete(invocation.complete_as("ok", state, **meta))
        self._probed_ns = self._world.now_ns()
        return True
