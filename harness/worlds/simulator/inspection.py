"""Stops a simulated run at one moment, and hands over the stacks of a node. The run does not notice."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from sunder.harness.core.spec.world import ClusterView
from sunder.harness.worlds.simulator.endless_loops import list_awaiting
from sunder.harness.worlds.simulator.loop import SimLoop
from sunder.harness.worlds.simulator.simulation import SimWorld
from sunder.harness.worlds.simulator.world import Simulator
from sunder.history.capture import Awaited, Capture, Event


@dataclass(frozen=True, kw_only=True)
class InspectedSimulator(Simulator):
    """The same world, but it stops at one moment. No saved run has this world."""

    node: str
    at_ns: int
    event: Awaited | None
    arrive: Callable[[list[list[FrameType]]], None]
    """Gets the stack that adds the `event`. Without one, it gets those of all tasks. The innermost frames come first."""

    def open(self, cluster: ClusterView, folder: Path | None) -> SimWorld:
        world, awaited = super().open(cluster, folder), self.event
        capture = world.trace.capture or Capture()

        def notice(event: Event) -> None:
            if not world.started_ns:
                return
            if awaited is None:
                capture.watch = None
                world.loop.call_at_ns(world.started_ns + self.at_ns, self._show_tasks, world)
            elif awaited.notice(event, world.started_ns):
                capture.watch = None
                self.arrive([_list_callers()])

        capture.watch = notice
        return world

    def _show_tasks(self, world: SimWorld) -> None:
        process = world.machines[self.node].process
        tasks = process.tasks.living if process else ()
        self.arrive([[*list_awaiting(each.coroutine)][::-1] for each in tasks])


def _list_callers() -> list[FrameType]:
    """A coroutine runs inside those that await it, so they are on the stack too."""
    frame, frames = inspect.currentframe(), list[FrameType]()
    while frame and frame.f_code is not SimLoop.drive.__code__:
        frames.append(frame)
        frame = frame.f_back
    return frames
