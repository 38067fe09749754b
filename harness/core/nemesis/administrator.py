"""Runs the maintenance operations of a database in the background, and records how each of them ended."""

import asyncio
from typing import Any

import msgspec

from sunder.harness.common.options import Option, form_of, option
from sunder.harness.common.tasks import wait_at_most
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.spec import declaration
from sunder.harness.core.spec.client import Node, describe, on_client
from sunder.harness.core.spec.cluster import Cluster
from sunder.harness.core.spec.fault import Fault, with_variables
from sunder.harness.core.spec.maintenance import Operation
from sunder.harness.core.spec.running_world import IN_BACKGROUND, Unsupported
from sunder.history.generator import NEVER
from sunder.history.op import MAINTENANCE
from sunder.history.recorder import Recorder
from sunder.nemeses.custom import Custom
from sunder.nemeses.fault import Evidence
from sunder.timeline.maintenance import Attempt

AWAITED_NS_MAX = 5_000_000_000
"""How long a fault waits for the end of the operation that it is aimed at."""

CALL_NS_MAX = 30_000_000_000
"""An operation that takes longer counts as unanswered."""

AFTERMATH_NS = 3_000_000_000
"""How long after a heal an operation may still fail because of the fault."""

REPEATS_NS_MAX = 10_000_000_000
REPEAT_GAP_NS = 50_000_000
"""How long an operation repeats if no fault comes, and the pause between two attempts."""

CLOSING_NS_MAX = 10_000_000_000
"""How long the recovery waits for the last operations."""


class Maintenance(Fault):
    """Runs the database's administrative operations under load, and aims other faults at them."""

    name = MAINTENANCE
    operation: Any = Option(
        description="name of the operation", field="", form=form_of(str), default="", by_file=True
    )
    awaited: bool = option("later faults wait until the operation has ended", False)
    repeated: bool = option(
        "the operation runs again and again, until the next fault has been injected", False
    )

    def inject(self, cluster: Cluster, node: Node) -> None:
        raise AssertionError("the nemesis hands maintenance to its administrator")


class Administrator:
    """Runs the maintenance operations. At most one operation of each name runs at a time, as with a careful operator."""

    def __init__(self, cluster: RunningCluster, recorder: Recorder) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._recorder = recorder
        self._operations = declaration.list_maintenance(cluster.database)
        self._running: dict[str, asyncio.Task[None]] = {}
        self._calm_ns = 0
        """The time from which no fault disturbs the database."""
        self._calls: set[asyncio.Task[Any]] = set()
        self._repeat_until_ns: dict[str, int] = {}

    def note_fault(self, *, is_active: bool) -> None:
        """Notes that a fault or a heal takes place now. `is_active` says whether any fault is active afterwards."""
        self._calm_ns = NEVER if is_active else self._world.now_ns() + AFTERMATH_NS

    def end_repeats(self) -> None:
        """Lets the operations that repeat end after their present attempt."""
        self._repeat_until_ns.clear()

    async def begin(self, request: Custom) -> Evidence:
        """Begins an operation on the node of the request. Raises Unsupported if that is not possible now."""
        if len(request.nodes) != 1:
            many = "an operation runs on one node: name only one"
            raise Unsupported(many if request.nodes else "the cluster has no such node")
        values, began_ns = dict(request.values), self._world.now_ns()
        name, node = str(values.get("operation")), self._cluster.node(request.nodes[0])
        if name not in self._operations:
            raise Unsupported(f"{self._cluster.database.name} has no maintenance operation {name!r}")
        if node.name in self._cluster.unusable:
            raise Unsupported(f"{node.name} is no member now")
        if name in self._running:
            raise Unsupported(f"an earlier {name} has not ended")
        if values.get("repeated"):
            self._repeat_until_ns[name] = began_ns + REPEATS_NS_MAX
        task = self._running[name] = self._world.spawn(self._run(name, node), name=name)
        if values.get("awaited"):
            await wait_at_most(self._world.sleep(AWAITED_NS_MAX), task)
        return Evidence(True, f"{name} was requested; the history says how it ended", began_ns, began_ns)

    async def finish(self) -> None:
        """Waits a while for the operations that still run. The others are recorded as unanswered."""
        self.end_repeats()
        if running := [*self._running.values()]:
            await wait_at_most(self._world.sleep(CLOSING_NS_MAX), *running)
            for call in self._calls:
                call.cancel()
            await asyncio.wait(running)

    async def _run(self, name: str, node: Node) -> None:
        try:
            await self._attempt(name, node)
            while self._world.now_ns() < self._repeat_until_ns.get(name, 0):
                await self._world.sleep(REPEAT_GAP_NS)
                if name in self._repeat_until_ns:
                    await self._attempt(name, node)
        finally:
            del self._running[name]

    async def _attempt(self, name: str, node: Node) -> None:
        began_ns, error, answer = self._world.now_ns(), "no answer", None
        call = self._world.spawn(self._call(self._operations[name], node), name=name)
        self._calls.add(call)
        try:
            await wait_at_most(self._world.sleep(CALL_NS_MAX), call)
            if call.done() and not call.cancelled():
                answer, error = call.result()
        finally:
            call.cancel()
            self._calls.remove(call)
        ended = Attempt(
            operation=name,
            began_ns=began_ns,
            error=error,
            was_idle=answer is False,
            was_calm=self._calm_ns <= began_ns,
        )
        self._recorder.observe(MAINTENANCE, msgspec.to_builtins(ended), node=node.name)

    async def _call(self, operation: Operation, node: Node) -> tuple[Any, str]:
        """Returns the operation's answer and its error, which is empty if it has succeeded."""
        cluster = self._cluster
        IN_BACKGROUND.set(True)  # only for this task
        method = getattr(cluster.client if operation.of_client else cluster.database, operation.attribute)

        def run_command(cluster: RunningCluster, node: Node) -> str:
            return cluster.run(node, "sh", "-c", with_variables(operation.command, node))

        function = run_command if operation.command else on_client(method) if operation.of_client else method
        try:
            return await cluster.call(function, node), ""
        except Exception as problem:
            return None, describe(problem)
