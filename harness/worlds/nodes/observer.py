"""Observes real nodes: their processes, their clocks, and the links between them.

Each node sends packet trains to the other nodes (nodes/agents/traffic.py). Each direction is measured separately,
because a partition may cut only one direction.
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any, Literal, NamedTuple

from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import concurrently, from_each
from sunder.harness.worlds.link_quality import faster, link_states
from sunder.harness.worlds.nodes.agent import Agent
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.history.cluster_state import SLOW_NS, Clock, ClusterState, Process
from sunder.machine.links import Quality, Train, measure
from sunder.nemeses.base import Link

ANSWER_S = 0.5
"""The maximum time for an answer. A node that takes longer counts as silent."""


async def observe(nodes: Mapping[str, RunningNode], mechanisms: Collection[Mechanism] = ()) -> ClusterState:
    """Observes all nodes and links. Does not wait for datagrams on links that a fault has cut."""
    blocked = {link for each in mechanisms for link in each.blocked}
    probe, states, clock_faults = await asyncio.gather(
        probe_links(nodes, blocked), from_each(nodes.values(), probe_process), _clock_faults(mechanisms)
    )
    tested = {link: seen for link, seen in probe.links.items() if probe.clocks.keys() >= set(link)}
    return ClusterState(
        processes={node: state for node, state in states.items() if state not in ("running", "silent")},
        silent=tuple(node for node, state in states.items() if state == "silent"),
        clocks=_clocks(probe, clock_faults),
        **link_states(tested, partial(delay_ns, probe)),
        # The machine at one end did not answer, so the state of the link is unknown.
        unseen=tuple(f"{a}>{b}" for a, b in permutations(sorted(nodes), 2) if (a, b) not in tested),
    )


async def _clock_faults(mechanisms: Iterable[Mechanism]) -> dict[str, Clock]:
    found: dict[str, Clock] = {}
    for each in mechanisms:
        with contextlib.suppress(NodeProblem):  # a missing observation must not stop the run
            found |= await each.clocks()
    return found


async def probe_process(node: RunningNode) -> Process | Literal["running", "silent"]:
    """Returns the state of the node's process. It is `silent` if the process runs, but does not answer."""
    try:
        state = await node.state()
        return "silent" if state == "running" and not await node.answers(ANSWER_S) else state
    except NodeProblem:
        return "unknown"


def _clocks(probe: Observation, clock_faults: Mapping[str, Clock]) -> dict[str, Clock]:
    """Returns the clocks that are wrong. The error of a node's clock is the error of its machine's clock plus the
    injected error."""
    clocks: dict[str, Clock] = {}
    for node, machine in probe.clocks.items():
        fault = clock_faults.get(node, Clock(0))
        offset_ns, within_ns = machine.wall_ns + fault.offset_ns, machine.within_ns + fault.within_ns
        if abs(offset_ns) > within_ns:
            clocks[node] = Clock(offset_ns, within_ns)
    return clocks


BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
TRAVEL_MS = 100
"""On a healthy link, all packets of a packet train arrive within this time."""
POLL_S = 0.02
PROBE = Train(packets=3)
"""The packet train that tests a link. A single packet would not show partial loss."""
ATTEMPTS = 3
"""The maximum number of attempts to test the links. The first one can fail on a busy machine, or while the kernel looks
up addresses."""


class ClockErrors(NamedTuple):
    """The differences between a node's clocks and this machine's clocks. They are positive if the node's clocks are
    ahead.
    """

    within_ns: int
    wall_ns: int
    steady_ns: int


class Observation(NamedTuple):
    links: dict[Link, Quality]
    clocks: dict[str, ClockErrors]
    """How far the clocks of each machine differ from this machine's clocks. Machines that did not answer are left
    out."""


async def probe_links(nodes: Mapping[str, RunningNode], expected_lost: Collection[Link] = ()) -> Observation:
    """Tests each link with a few packets. Tries again if a link is slow or dead, unless it is in `expected_lost`."""
    late_ms = max((node.late_ms for node in nodes.values()), default=0)
    probe = await send_trains(nodes, PROBE, expected_lost, late_ms)
    for _ in range(ATTEMPTS - 1):
        if not any(
            (each.dead or delay_ns(probe, link) > SLOW_NS + late_ms * 1e6) and link not in expected_lost
            for link, each in probe.links.items()
        ):
            break
        again = await send_trains(nodes, PROBE, expected_lost, late_ms)
        probe = Observation(faster(probe.links, again.links), probe.clocks | again.clocks)
    return probe


def delay_ns(probe: Observation, link: Link) -> int:
    """Returns the travel time of the fastest packet. Returns 0 if it is unknown."""
    if probe.links[link].dead or not probe.clocks.keys() >= set(link):
        return 0
    source, destination = (probe.clocks[node] for node in link)
    ahead_ns = destination.steady_ns - source.steady_ns
    return max(
        0, round(probe.links[link].late_ms * 1e6) - ahead_ns - source.within_ns - destination.within_ns
    )


async def send_trains(
    nodes: Mapping[str, RunningNode],
    sent: Train,
    expected_lost: Collection[Link] = (),
    longest_ms: float = 0.0,
) -> Observation:
    """Sends a packet train over each link. Does not wait for packets on the links in `expected_lost`.

    `longest_ms` is the longest time by which an impairment can delay a packet.
    """
    token = secrets.token_hex(4)
    agents = {name: Agent(node, "traffic") for name, node in nodes.items() if node.has_network}
    names = {nodes[name].address: name for name in agents}
    clocks: dict[str, ClockErrors] = {}

    async def ask(name: str, **request: object) -> dict[str, Any]:
        try:
            asked_ns, wall_ns = time.monotonic_ns(), time.time_ns()
            answer = await agents[name].ask(**request)
        except NodeProblem:  # without an answer, all packets to this node count as lost
            return {"arrivals": {}}
        half_ns = (time.monotonic_ns() - asked_ns) // 2
        seen = ClockErrors(half_ns, answer["wall"] - wall_ns - half_ns, answer["steady"] - asked_ns - half_ns)
        # A node with this machine's boot id runs on this machine, and has the same clocks.
        seen = (
            ClockErrors(0, 0, 0)
            if BOOT_ID.exists() and answer["boot"] == BOOT_ID.read_text().strip()
            else seen
        )
        clocks[name] = min(seen, clocks.get(name, seen))
        return answer

    async def depart(name: str) -> None:
        request = {"train": token, "to": [each for each in names if names[each] != name], **sent._asdict()}
        if "boot" not in await ask(name, **request):
            with contextlib.suppress(NodeProblem):
                await agents[name].ensure_running()
                await ask(name, **request)

    await concurrently(map(depart, agents))
    deadline = time.monotonic() + (TRAVEL_MS + longest_ms) / 1e3
    while True:
        arrivals: dict[Link, list[tuple[int, float]]] = {link: [] for link in permutations(sorted(agents), 2)}
        for name, answer in zip(
            agents, await concurrently(ask(name, arrived=token) for name in agents), strict=True
        ):
            for source, packets in answer["arrivals"].items():
                if source in names:
                    arrivals[(names[source], name)] = [(number, us / 1e3) for number, us in packets]
        links = {link: measure(sent.packets, arrived) for link, arrived in arrivals.items()}
        if time.monotonic() > deadline or not any(
            each.lost for link, each in links.items() if link not in expected_lost
        ):
            return Observation(links, clocks)
        await asyncio.sleep(POLL_S)
