"""Compares the health checks of images and compose files before the faults and after them."""

import asyncio
import time
from collections.abc import Collection, Sequence
from contextlib import suppress

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import from_each
from sunder.harness.worlds.nodes.node import RunningNode

POLL_S = 1.0


async def list_unhealthy(nodes: Sequence[RunningNode]) -> set[str]:
    async def passes(node: RunningNode) -> bool:
        with suppress(NodeProblem):
            return await node.is_healthy()
        return False

    return {name for name, has_passed in (await from_each(nodes, passes)).items() if not has_passed}


async def await_health(nodes: Sequence[RunningNode], unhealthy_before: Collection[str]) -> dict[str, str]:
    """Waits until the health checks pass, for as long as a restart may take. Describes the nodes whose checks no longer pass.

    A check may pass only on the leader, and the leader may have changed. So it is enough if no more nodes fail than
    before the faults.
    """
    began, allowed = time.monotonic(), sum(each.name in unhealthy_before for each in nodes)
    while len(failing := await list_unhealthy(nodes)) > allowed:
        nodes = [each for each in nodes if each.name in failing]
        if time.monotonic() > began + (limit_s := max(each.program.restart_seconds for each in nodes)):
            text = f"its health check passed before the faults, and has now failed for {limit_s:g} s"
            return {each.name: text for each in nodes if each.name not in unhealthy_before}
        await asyncio.sleep(POLL_S)
    return {}
