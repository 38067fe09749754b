"""Holds back the restart of a node until the services that it depends on are ready, as `depends_on` says.

The node waits in the background, because only a later heal may bring these services back.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Protocol

from sunder.harness.common.errors import NodeProblem
from sunder.harness.worlds.nodes.program import Program
from sunder.harness.worlds.processes import Controlled
from sunder.history.alarms import Deviation

POLL_S = 0.2


class Ordered(Controlled, Protocol):
    """The part of `RunningNode` (node.py) that `StartOrder` uses."""

    program: Program

    @property
    def neighbours(self) -> Mapping[str, Ordered]: ...

    async def launch_now(self) -> None: ...

    async def stays_dead(self) -> bool: ...

    async def is_healthy(self) -> bool: ...


class StartOrder:
    def __init__(self, nodes: Mapping[str, Ordered], report: Callable[[Deviation], None]) -> None:
        """`nodes` are the nodes that get faults. Other services are never restarted, so no node waits for one that is dead."""
        self._nodes, self._report = nodes, report
        self._waiting: dict[str, asyncio.Task[None]] = {}
        self._launching = asyncio.Lock()
        self._changes = 0

    def is_waiting(self, name: str) -> bool:
        """Whether a node is held back. Raises NodeProblem once if its launch has failed."""
        if name in self._waiting and self._waiting[name].done():
            self._waiting.pop(name).result()
        return name in self._waiting

    async def holds_back(self, node: Ordered) -> bool:
        """Whether a node must wait. If so, it is launched later."""
        if not self.is_waiting(node.name) and await self._find_unready(node):
            self._waiting[node.name] = asyncio.create_task(self._launch_later(node))
        return node.name in self._waiting

    async def await_launch(self, node: Ordered) -> bool:
        """Waits until a node is launched. Returns False if a node that it needs is down, so that only a later heal can help."""
        while self.is_waiting(node.name):
            held = {name for name in node.program.needs if self.is_waiting(name)}
            if down := await self._list_down(node) - held:
                if down <= {*node.program.optional}:
                    text = f"sunder let {node.name} wait for {min(down)}, in spite of `required: false`"
                    self._report(Deviation(node.name, text))
                return False
            await asyncio.sleep(POLL_S)
        return True

    async def cancel(self, name: str) -> None:
        async with self._launching:
            if self.is_waiting(name):
                self._waiting.pop(name).cancel()

    def close(self) -> None:
        while self._waiting:
            self._waiting.popitem()[1].cancel()

    @asynccontextmanager
    async def changing_faults(self) -> AsyncGenerator[None]:
        """Delays all launches during this block, because the active faults are changing, and a new process must get them."""
        async with self._launching:
            self._changes += 1
        try:
            yield
        finally:
            self._changes -= 1

    async def _launch_later(self, node: Ordered) -> None:
        """Waits until the services that a node needs are ready, and then launches it.

        The wait for a health check has a limit. A service may never become healthy without this node, for example for
        lack of a quorum.
        """
        began = time.monotonic()
        while other := await self._find_unready(node):
            if await self._list_down(node):
                began = time.monotonic()
            elif time.monotonic() > began + (limit_s := other.program.restart_seconds):
                text = f"sunder started {node.name} in spite of `depends_on`, because {other.name} was not healthy for {limit_s:g} s"
                self._report(Deviation(node.name, text))
                break
            await asyncio.sleep(max(POLL_S, (time.monotonic() - began) / 10))
        async with self._launching:
            while self._changes:
                await asyncio.sleep(POLL_S / 10)
            await node.launch_now()

    async def _list_down(self, node: Ordered) -> set[str]:
        """Returns the nodes that this one needs and that are dead. Includes paused ones if they must be healthy."""
        return {
            name
            for name, needs_health in node.program.needs.items()
            if name in self._nodes
            if (state := await self._nodes[name].state()) == "dead" or (state == "paused" and needs_health)
        }

    async def _find_unready(self, node: Ordered) -> Ordered | None:
        if down := await self._list_down(node):
            return self._nodes[min(down)]
        for name, needs_health in node.program.needs.items():
            other = node.neighbours[name]
            if needs_health and (name in self._nodes or not await other.stays_dead()):
                with suppress(NodeProblem):
                    if await other.is_healthy():
                        continue
                return other
        return None
