"""Notices when the processes of real nodes exit, and whether they are back at the end of a run."""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from functools import partial

import msgspec

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import from_each
from sunder.harness.worlds.nodes.health_checks import await_health, list_unhealthy
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.harness.worlds.nodes.standbys import await_life
from sunder.history import alarms
from sunder.history.cluster_state import EXITED
from sunder.history.generator import NEVER

LAST_ANSWER_S = 10.0
"""How long to wait for each node at the end of a run."""

LAST_PROBE_S = 3.0
"""The time limit for the last search for exits and alarms, in a run that ends early."""

SETTLE_S = 0.5
"""The minimum time from the last request until the last probe of the processes, because a request may cause an exit."""


class ProcessWatch:
    """Watches the processes of `nodes`. `serving` names the nodes to which clients connect.

    In the methods, `zero_ns` is the monotonic time at which the run began.
    """

    def __init__(self, nodes: dict[str, RunningNode], serving: Sequence[str]) -> None:
        self.nodes, self._serving = nodes, serving
        self.others: dict[str, RunningNode] = {}
        """The services that get neither clients nor faults."""
        self.answered_ns = NEVER
        """When all nodes had answered for the first time."""
        self.lock = asyncio.Lock()
        self._noticed = 0.0
        self._has_looked_last = False
        self._unhealthy: set[str] = set()

    @property
    def all(self) -> dict[str, RunningNode]:
        return self.nodes | self.others

    async def note_health(self) -> None:
        """Remembers the services whose health checks already fail before the run."""
        self._unhealthy = await list_unhealthy([*self.all.values()])

    async def notice_exits(self, fresh_s: float) -> None:
        """Probes all processes, unless the last probe ended less than `fresh_s` ago. The caller must hold `lock`."""
        if time.monotonic() >= self._noticed + fresh_s:
            await from_each(self.all.values(), _notice_exits)
            self._noticed = time.monotonic()

    async def notice_last_exits(self) -> None:
        """Probes once more if the run has ended early. Raises nothing, because the clean-up must follow."""
        if not self._has_looked_last:
            with contextlib.suppress(Exception):
                async with asyncio.timeout(LAST_PROBE_S):
                    await from_each(self.all.values(), partial(_notice_exits, is_last=True))

    async def conclude(self, zero_ns: int, *, recovered: bool) -> alarms.Processes:
        """Returns all exits, and which nodes are down. If the cluster should have `recovered`, first waits for its nodes."""
        settled = time.monotonic() + SETTLE_S * recovered
        watched = self.all
        down = await from_each(watched.values() if recovered else (), _down)
        back = [watched[name] for name, problem in down.items() if not (problem or watched[name].has_left)]
        # `await_health` lets one failing check replace another, as after a change of leader. That makes sense only
        # among serving nodes, so skip the other services that were unhealthy from the start.
        back = [each for each in back if each.name in self._serving or each.name not in self._unhealthy]
        down |= await await_health(back, self._unhealthy)
        await asyncio.sleep(max(0, settled - time.monotonic()))
        async with self.lock:
            unseen = await from_each(watched.values(), partial(_notice_exits, is_last=True))
        up = {name: _describe_return(watched[name]) for name, problem in down.items() if not problem}
        for name, other in self.others.items():
            if (
                down.get(name)
                and not other.is_launched
                and [each.how for each in other.exits[-1:]] == ["exit status 0"]
            ):
                down[name], up[name] = "", "it had done its job"
        self._has_looked_last = recovered
        return alarms.Processes(
            self.list_exits(zero_ns),
            {name: problem for name in watched if (problem := down.get(name) or unseen[name])},
            up if recovered else msgspec.UNSET,
            {
                name: count
                for name in watched
                if watched[name].children.is_proved and (count := watched[name].children.ordinary) is not None
            },
            tuple(_convert_gap_time(gap, zero_ns) for node in watched.values() for gap in node.list_gaps())
            or msgspec.UNSET,
        )

    def list_exits(self, zero_ns: int) -> tuple[alarms.Exit, ...]:
        return tuple(
            self._convert_exit_times(each, zero_ns)
            for node in self.all.values()
            for each in (*node.exits, *node.children.failures)
        )

    def _convert_exit_times(self, ended: alarms.Exit, zero_ns: int) -> alarms.Exit:
        """Returns the exit with times relative to the start of the run, and with its stack, gap and cause filled in."""
        has_served = ended.running_ns > self.answered_ns and not (ended.is_job or ended.program)
        early = alarms.PEERS_READY if has_served else alarms.PEERS_STARTING
        node = self.all[ended.node]
        gap = node.find_gap(ended)
        if gap and any(
            each.text == gap.text and each.at_ns < zero_ns <= ended.at_ns for each in node.list_gaps()
        ):
            gap = None  # the node became ready despite this missing feature
        return msgspec.structs.replace(
            ended,
            stack=node.find_stack(ended),
            gap=gap and _convert_gap_time(gap, zero_ns),
            running_ns=ended.running_ns - zero_ns,
            at_ns=ended.at_ns - zero_ns,
            cause=ended.cause or (early if ended.at_ns < zero_ns else ""),
        )

    async def list_absent(self) -> dict[str, str]:
        """Returns the nodes that serve no clients now, each with the reason."""
        problems = await from_each(self.nodes.values(), _obstacle)
        return {name: problem for name, problem in problems.items() if problem}


def _convert_gap_time(gap: alarms.Gap, zero_ns: int) -> alarms.Gap:
    return msgspec.structs.replace(gap, at_ns=gap.at_ns - zero_ns, last_ns=gap.last_ns - zero_ns)


async def _notice_exits(node: RunningNode, *, is_last: bool = False) -> str:
    """Does the same as `node.notice_exits`. Returns the problem if the machine does not answer."""
    try:
        await node.notice_exits(is_last=is_last)
    except NodeProblem as problem:  # the next call tries again
        return str(problem)
    return ""


async def _down(node: RunningNode) -> str:
    """Waits a little for a node. Returns why it does not serve clients, or ""."""
    with contextlib.suppress(NodeProblem):
        if await node.answers(LAST_ANSWER_S):
            if not node.program.port:
                return await _await_ports(node)
            return "" if node.is_cut_off or node.has_left else await await_life(node, LAST_ANSWER_S)
        if await node.has_exited():
            return await _obstacle(node) if node.is_held_back else EXITED
    return node.obstacle or "no answer"


async def _await_ports(node: RunningNode) -> str:
    end = time.monotonic() + LAST_ANSWER_S
    while (problem := await node.explain_closed_ports()) and time.monotonic() < end:
        await asyncio.sleep(SETTLE_S)
    return problem


def _describe_return(node: RunningNode) -> str:
    """Returns the evidence that a node is back, after `_down` has found no problem."""
    if node.program.port:
        return "it was ready for clients"
    return "it listened on its ports" if node.usual_ports else "it ran, and it had never opened a port"


async def _obstacle(node: RunningNode) -> str:
    """Returns why the node does not serve clients, or ""."""
    if node.is_held_back:
        return f"it waits for {', '.join(node.needs)}"
    obstacle = await node.unready()
    try:
        return EXITED if obstacle and await node.stays_dead() else obstacle
    except NodeProblem as problem:  # the machine may still come back
        return f"{obstacle}; {problem}"
