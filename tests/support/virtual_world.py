"""Running nodes without a database, for tests of the core. It uses asyncio's loop with simulated time."""

import asyncio
import heapq
import selectors
from collections.abc import Callable, Coroutine, Mapping
from functools import cached_property
from typing import Any

import simulated_time

from sunder.checkers.health.resources import Usage
from sunder.harness.common import limits
from sunder.harness.core.spec.running_world import Output, Summary, Support
from sunder.harness.core.spec.transport import Transport
from sunder.harness.worlds.nodes.transport import NodeTransport
from sunder.history.cluster_state import ClusterState
from sunder.nemeses.fault import Action, Evidence


class _JumpingSelector(selectors.DefaultSelector):
    """Advances the time instead of waiting."""

    jump: Callable[[], None]

    def select(self, timeout: float | None = None) -> Any:
        if timeout is None or timeout > 0:
            self.jump()
        return super().select(0)


class Idle:
    """A node without a process."""

    endpoint = ("127.0.0.1", 7)

    def __init__(self, name: str) -> None:
        self.name = name
        self.address = f"10.0.0.{name[1:]}"

    async def state(self) -> str:
        return "running"

    async def software(self, packages: tuple[str, ...]) -> dict[str, str]:
        return {}


class VirtualWorld:
    """A world whose time starts at 0 and does not depend on the real time. `injected` returns the evidence for each
    fault."""

    restart_ns = 0

    def __init__(
        self,
        nodes: tuple[str, ...] = ("n1", "n2", "n3"),
        injected: Callable[[Action], Evidence] | None = None,
        controls: Mapping[str, Any] | None = None,
    ) -> None:
        self.controls = controls or {node: Idle(node) for node in nodes}
        self.nodes = nodes
        self._injected = injected
        self._now = 0
        self._timers: list[tuple[int, int, asyncio.Future[None]]] = []
        self._set = 0
        self.tasks: list[asyncio.Task[Any]] = []
        self.alive: list[asyncio.Task[Any]] = []
        """The tasks that were still running at the end of `run`."""

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        selector = _JumpingSelector()
        selector.jump = self._jump
        return asyncio.SelectorEventLoop(selector)

    def _jump(self) -> None:
        while self._timers and self._timers[0][2].done():  # cancelled
            heapq.heappop(self._timers)
        assert self._timers, "all tasks wait"
        self._now = self._timers[0][0]
        while self._timers and self._timers[0][0] <= self._now:
            _, _, future = heapq.heappop(self._timers)
            if not future.done():
                future.set_result(None)

    def now_ns(self) -> int:
        return self._now

    async def call_blocking(self, function: Any, *arguments: Any) -> Any:
        if isinstance(asyncio.get_running_loop(), simulated_time.Loop):  # its clock does not wait for threads
            return function(*arguments)
        return await limits.in_thread(None, function, *arguments)

    async def sleep(self, delay_ns: int) -> None:
        future = self._loop.create_future()
        self._set += 1
        heapq.heappush(self._timers, (self._now + delay_ns, self._set, future))
        await future

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> Any:
        task = self._loop.create_task(coroutine, name=name)
        self.tasks.append(task)
        return task

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    def transport(self, node: str, *, client: str) -> Transport:
        return NodeTransport(lambda: self.endpoint(node))

    def node(self, name: str) -> Any:
        return self.controls[name]

    def endpoint(self, node: str) -> tuple[str, int]:
        return self.controls[node].endpoint

    def open_pool(self, output: Any) -> Any: ...

    def host(self, client: Any, use: str) -> Any:
        return client

    def report_to(self, recorder: Any) -> None: ...

    def keep(self) -> None: ...

    def summary(self) -> Summary:
        return Summary()

    async def absent(self) -> dict[str, str]:
        return {}

    async def measure(self, node: str) -> Usage:
        return Usage()

    async def cluster_state(self) -> ClusterState:
        return ClusterState()

    async def inject(self, fault: Action, until_ns: int = 0) -> Evidence:
        assert self._injected is not None, f"no fault was expected: {fault}"
        return self._injected(fault)

    def support(self, family: str) -> Support:
        return Support(family, "a function of the test")

    def list_exits(self) -> tuple[()]:
        return ()

    async def copy_logs(self) -> None: ...

    def output(self, node: str) -> Output:
        return Output("")

    async def take_output(self, node: str) -> Output:
        return Output("")

    def logs(self) -> dict[str, str]:
        return {}

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        try:
            return self._loop.run_until_complete(main)
        finally:
            self._loop.run_until_complete(self._unwind())
            self._loop.close()

    async def _unwind(self) -> None:
        for _ in range(5):  # cancelled tasks may need several steps to end
            await asyncio.sleep(0)
        self.alive = [t for t in self.tasks if not t.done()]
        for task in self.alive:
            task.cancel()
        await asyncio.gather(*self.alive, return_exceptions=True)
