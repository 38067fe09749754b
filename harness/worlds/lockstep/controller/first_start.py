"""Crashes a node in its first start (nemeses/first_start.py). The history has these faults at the time 0."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from sunder.harness.core.cluster.formation import UNFORMED_SECONDS
from sunder.harness.worlds.lockstep.controller import supervisor
from sunder.harness.worlds.nodes.mechanisms.failpoints import MECHANISM
from sunder.harness.worlds.nodes.node import POLL_S, RunningNode
from sunder.history.op import FIRST_START, NEMESIS, Op
from sunder.history.recorder import Recorder
from sunder.machine.failpoints.requests import FailpointRequest
from sunder.nemeses.failpoint import describe_place
from sunder.nemeses.fault import Action, Evidence, tag_of
from sunder.nemeses.first_start import FirstStartFault, PowerLossInFirstStart
from sunder.nemeses.process import Kill, PowerLoss
from sunder.nemeses.schedule import LOOKAHEAD
from sunder.timeline.steps import INJECTION


async def await_moment(node: RunningNode, fault: FirstStartFault) -> str:
    """Stops a node that has just been launched at the moment of a fault, and returns that failpoint.

    Returns "" if the start has ended before that.
    """
    ask = FailpointRequest("attach", roots=node.pids, directory=node.program.directory)
    supervisor.ask_failpoints(node.name, ask)
    arm = FailpointRequest("arm", failpoints=["after *"], freeze=True, changes_before=fault.skip)
    seen = supervisor.ask_failpoints(node.name, arm)
    starting = asyncio.create_task(_await_end(node))
    try:
        while not (seen.held_ns or starting.done()):
            await asyncio.wait([starting], timeout=POLL_S)
            seen = supervisor.ask_failpoints(node.name, FailpointRequest("poll"))
    finally:
        starting.cancel()
    if not seen.held_ns:
        supervisor.ask_failpoints(node.name, FailpointRequest("leave"))
    return seen.reached if seen.held_ns else ""


async def _await_end(node: RunningNode) -> None:
    """Many nodes open their port early, and create their files only when they have asked their peers."""
    began, limit_s = time.monotonic(), node.program.start_seconds
    if await node.answers(limit_s):
        await asyncio.sleep(min(UNFORMED_SECONDS, (began + limit_s - time.monotonic()) / 4))


async def crash(
    fault: FirstStartFault, failpoint: str, inject: Callable[[Action], Awaitable[Evidence]]
) -> Evidence:
    """Ends a node that `await_moment` has stopped."""
    ended = await inject((PowerLoss if isinstance(fault, PowerLossInFirstStart) else Kill)(fault.nodes))
    supervisor.ask_failpoints(fault.nodes[0], FailpointRequest("leave"))
    after: dict[str, object] = {
        **ended.after,
        "failpoint": failpoint,
        INJECTION: f"{fault.effect} in its first start, {describe_place(failpoint)}",
    }
    return Evidence(True, f"{MECHANISM}; {ended.mechanism}", 0, 0, {}, after, ended.fired)


def record(recorder: Recorder, fault: FirstStartFault, evidence: Evidence | None) -> None:
    """Without `evidence`, the fault was not injected."""
    meta: dict[str, object] = {"family": FIRST_START, LOOKAHEAD: {}}
    asked = recorder.invoke(Op(NEMESIS, "invoke", tag_of(fault), None, fault, meta=meta))
    missed = (
        f"the start of {fault.nodes[0]} ended before its first process made file operation {fault.skip + 1} "
        "(if that process is a shell, let it `exec` the server)"
    )
    recorder.complete(
        asked.complete_as("ok", evidence) if evidence else asked.complete_as("fail", error=missed)
    )
