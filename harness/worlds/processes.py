"""Injects process faults, and verifies them. All worlds share this code.

Each world implements `Controlled`, which starts a node's process, sends it signals and returns its state.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import ClassVar, Protocol

import msgspec

from sunder.checkers.health.stops import KILLED_LATE, OVERDUE, Overdue
from sunder.harness.common.errors import MachineProblem
from sunder.harness.common.tasks import concurrently, from_each
from sunder.harness.core.spec.running_world import ON_INJECTED, State
from sunder.history.cluster_state import STARTING
from sunder.history.generator import NEVER
from sunder.history.values import as_mapping
from sunder.nemeses.fault import BUILT_IN, Evidence
from sunder.nemeses.process import Crash, NewAddress, Pause, ProcessFault, Restart, Resume, Stop, Throttle

Signal = str
"""The name of a signal, without `SIG`."""

_CRASHES = {
    each.family: each.signal for each in BUILT_IN if issubclass(each, Crash) and each is not NewAddress
}
ENDING_SIGNALS = {*_CRASHES.values()}
SIGNALS = {name: f"SIG{name} to the node's process" for name in (*_CRASHES.values(), "STOP", "CONT")}
"""How each signal is sent, unless a world says otherwise."""


class Controlled(Protocol):
    """The process of the system under test on one node."""

    name: str
    mechanisms: ClassVar[Mapping[Signal, str]]
    """Maps each signal to a description of how it is sent. The evidence of a fault contains this description."""

    @property
    def stop_seconds(self) -> float | None:
        """The grace period between SIGTERM and SIGKILL, or None if the user has not set one."""
        ...

    @property
    def needs(self) -> Collection[str]:
        """The nodes that start before this one, and stop after it."""
        ...

    async def cancel_start(self) -> None:
        """Prevents a dead process from being started before the next call of `launch`."""
        ...

    async def state(self) -> State: ...

    async def signal(self, name: Signal) -> None: ...

    async def launch(self) -> None:
        """Starts the process, but does not wait until it is ready."""
        ...

    async def recovers(self) -> str:
        """Waits until the process serves clients. Returns "" on success, and otherwise the reason why it does not serve them."""
        ...

    async def unplug(self) -> None:
        """Cuts the machine off from the network until the next `launch`, if the world can. This is the first step of a power loss."""
        ...

    async def refuses(self) -> bool:
        """Whether the client port refuses connections."""
        ...

    async def kill_children(self) -> None:
        """Kills the remaining children after the process has exited."""
        ...

    def hits(self) -> int | None:
        """Returns how many messages, requests and tasks were lost or delayed because of process faults since the last
        call.

        Returns None if the world does not count them.
        """
        ...


class Processes:
    """Injects process faults into the nodes of one world."""

    def __init__(self, nodes: Mapping[str, Controlled], now_ns: Callable[[], int]) -> None:
        self._nodes = nodes
        self._now_ns = now_ns
        self._throttling: dict[str, asyncio.Task[None]] = {}
        """The tasks that pause and resume throttled nodes."""
        self._paused: set[str] = set()

    async def inject(self, fault: ProcessFault, until_ns: int = NEVER, *, held_ns: int = 0) -> Evidence:
        """Injects a fault. After a restart, waits until the nodes answer, or until the time `until_ns`.

        `held_ns` is how long sunder holds one of the threads at a failpoint. The grace period of a `Stop` is extended
        by that time.
        """
        nodes = [self._nodes[name] for name in fault.nodes]
        self._paused -= {*fault.nodes}
        match fault:
            case Stop():
                return await stop(nodes, self._now_ns, held_ns)
            case Crash():
                return await _end(nodes, self._now_ns, fault.signal, SIGNAL_S)
            case Restart():
                return await restart(nodes, self._now_ns, until_ns)
            case Pause():
                paused = await pause(nodes, self._now_ns)
                self._paused |= {name for name, state in paused.after.items() if state == "paused"}
                return paused
            case Resume():
                self.end_throttling(fault.nodes)
                return await resume(nodes, self._now_ns)
            case Throttle():
                return await self._throttle(nodes, fault.percent / 100)

    async def put_back(self, node: Controlled) -> None:
        """Pauses a node again if its process was replaced during a pause."""
        if node.name in self._paused:
            await node.signal("STOP")

    def end_throttling(self, names: Iterable[str]) -> None:
        """Stops the tasks that throttle these nodes. A node may still be paused, so resume it afterwards."""
        for name in names:
            if name in self._throttling:
                self._throttling.pop(name).cancel()

    async def _throttle(self, nodes: Sequence[Controlled], share: float) -> Evidence:
        """Pauses and resumes processes repeatedly. The fault is verified if the first pause stops every process, and
        all processes run again afterwards."""
        paused = await pause(nodes, self._now_ns)
        resumed = await resume(nodes, self._now_ns)
        self.end_throttling([node.name for node in nodes])
        for node in nodes:
            self._throttling[node.name] = asyncio.create_task(_take_turns(node, share))
        return msgspec.structs.replace(
            resumed,
            verified=paused.verified and resumed.verified and "dead" not in resumed.after.values(),
            mechanism=mechanisms(nodes[0].mechanisms)["throttle"],
            injected_ns=paused.injected_ns,
            before=paused.before,
            after={name: f"{state}, then {resumed.after[name]}" for name, state in paused.after.items()},
            fired=None,
        )


def describe_signal(signal: Signal) -> str:
    """Returns the text that is recorded as the cause of an exit after this signal."""
    return f"sunder sent SIG{signal}"


def mechanisms(signals: Mapping[Signal, str]) -> dict[str, str]:
    """Describes how each family of process faults is injected. `signals` describes how each signal is sent."""
    return {
        **{family: signals[name] for family, name in _CRASHES.items()},
        "pause": signals["STOP"],
        "throttle": f"alternately: {signals['STOP']}, and {signals['CONT']}",
    }


STOP_S = 16.0
"""The default grace period: how long a process may take to exit after SIGTERM."""

SIGNAL_S = 5.0
"""The maximum time until a signal other than SIGTERM takes effect."""

POLL_S = 0.02

TURN_S = 0.2
"""The time from the beginning of one pause to the next, if a process is throttled."""


async def kill(nodes: Sequence[Controlled], now_ns: Callable[[], int]) -> Evidence:
    """Kills processes with SIGKILL.

    The fault is verified if at least one process was alive before, and afterwards all processes have exited and all
    ports are closed.
    """
    return await _end(nodes, now_ns, "KILL", SIGNAL_S)


async def stop(nodes: Sequence[Controlled], now_ns: Callable[[], int], held_ns: int = 0) -> Evidence:
    """Stops processes with SIGTERM, each before the nodes that it depends on. Kills those that exceed their grace period.

    The fault is verified in the same way as `kill`.
    """
    needed = {name for node in nodes for name in node.needs}
    if later := [node for node in nodes if node.name in needed]:
        first = await stop([node for node in nodes if node.name not in needed], now_ns, held_ns)
        return _combine([first, await stop(later, now_ns, held_ns)])
    limits = dict.fromkeys(map(find_grace_s, nodes))
    if len(limits) > 1:
        groups = ([node for node in nodes if find_grace_s(node) == each] for each in limits)
        return _combine(await concurrently(stop(each, now_ns, held_ns) for each in groups))
    limit_s = next(iter(limits), STOP_S)
    stopped = await _end(nodes, now_ns, "TERM", limit_s + held_ns / 1e9)
    if not (late := [name for name, state in (await states(nodes)).items() if state != "dead"]):
        return stopped
    killed = await _end(nodes, now_ns, "KILL", SIGNAL_S)
    times = Overdue(round(limit_s * 1e9), stopped.injected_ns + held_ns, killed.injected_ns)
    overdue = {
        node.name: msgspec.to_builtins(times) for node in nodes if node.name in late and node.stop_seconds
    }
    return msgspec.structs.replace(
        killed,
        mechanism=f"{stopped.mechanism}, and {limit_s:g} s later {killed.mechanism}",
        injected_ns=stopped.injected_ns,
        before=stopped.before,
        after=killed.after
        | {name: f"{killed.after[name]}, {KILLED_LATE}" for name in late}
        | ({OVERDUE: overdue} if overdue else {}),
    )


def find_grace_s(node: Controlled) -> float:
    return STOP_S if node.stop_seconds is None else node.stop_seconds


def _combine(parts: Sequence[Evidence]) -> Evidence:
    """Merges the evidence from stopping several groups of nodes into one."""
    alive = [each for each in parts if {*each.before.values()} != {"dead"}]
    overdue = {name: times for each in parts for name, times in as_mapping(each.after.get(OVERDUE)).items()}
    return Evidence(
        bool(alive) and all(each.verified for each in alive),
        "; ".join(dict.fromkeys(each.mechanism for each in parts)),
        min(each.injected_ns for each in parts),
        max(each.verified_ns for each in parts),
        {name: seen for each in parts for name, seen in each.before.items()},
        {name: seen for each in parts for name, seen in each.after.items()}
        | ({OVERDUE: overdue} if overdue else {}),
    )


async def _end(
    nodes: Sequence[Controlled], now_ns: Callable[[], int], signal: Signal, limit_s: float
) -> Evidence:
    for node in nodes:
        await node.cancel_start()
    evidence = await _signal(nodes, signal, now_ns, lambda state: state == "dead", limit_s)
    closed = await from_each(nodes, lambda node: node.refuses())
    return msgspec.structs.replace(
        evidence,
        verified=evidence.verified
        and all(closed.values())
        and any(s != "dead" for s in evidence.before.values()),
        verified_ns=now_ns(),
        after={
            name: f"{state}, port {'refuses' if closed[name] else 'still open'}"
            for name, state in evidence.after.items()
        },
    )


async def restart(nodes: Sequence[Controlled], now_ns: Callable[[], int], until_ns: int = NEVER) -> Evidence:
    """Starts every process that has exited. Waits until the nodes answer, or until the time `until_ns`.

    The restart is verified if every node answers, except paused nodes.
    """
    # Children of a crashed process could write to the new process's files, so kill them first.
    await concurrently(node.kill_children() for node in nodes)
    before = await states(nodes)
    await concurrently(node.launch() for node in nodes if before[node.name] == "dead")
    injected_ns = now_ns()
    ON_INJECTED.get()()
    awaited = [node for node in nodes if before[node.name] != "paused"]
    problems = await from_each(awaited, lambda node: _recovers(node, until_ns, now_ns))
    after: dict[str, object] = dict(before)
    after |= {name: problem or "answers" for name, problem in problems.items()}
    verified, mechanism = not any(problems.values()), "a new process with the same data directory"
    return Evidence(verified, mechanism, injected_ns, now_ns(), dict(before), after, _hits(nodes))


async def _recovers(node: Controlled, until_ns: int, now_ns: Callable[[], int]) -> str:
    """Does the same as `node.recovers`. Returns STARTING if the node has not answered by `until_ns`."""
    try:
        async with asyncio.timeout(None if until_ns == NEVER else max(0, until_ns - now_ns()) / 1e9):
            return await node.recovers()
    except TimeoutError:
        return STARTING


async def pause(nodes: Sequence[Controlled], now_ns: Callable[[], int]) -> Evidence:
    """Pauses processes with SIGSTOP.

    The fault is verified if at least one process was running before, and afterwards none is running.
    """
    evidence = await _signal(nodes, "STOP", now_ns, lambda state: state != "running")
    stopped = "running" in evidence.before.values() and "paused" in evidence.after.values()
    return msgspec.structs.replace(evidence, verified=evidence.verified and stopped)


async def resume(nodes: Sequence[Controlled], now_ns: Callable[[], int]) -> Evidence:
    """Resumes processes with SIGCONT. The fault counts as ended once no process is paused."""
    resumed = await _signal(nodes, "CONT", now_ns, lambda state: state != "paused")
    return msgspec.structs.replace(resumed, fired=_hits(nodes))


async def states(nodes: Sequence[Controlled]) -> dict[str, State]:
    return await from_each(nodes, lambda node: node.state())


async def _signal(
    nodes: Sequence[Controlled],
    name: Signal,
    now_ns: Callable[[], int],
    wanted: Callable[[State], bool],
    limit_s: float = SIGNAL_S,
) -> Evidence:
    """Sends a signal to all processes that have not exited.

    The fault is verified if every process reaches a wanted state in time.
    """
    before = await states(nodes)
    await concurrently(node.signal(name) for node in nodes if before[node.name] != "dead")
    injected_ns = now_ns()
    clock = asyncio.get_running_loop()  # the loop's clock shows simulated time in the simulator
    deadline = clock.time() + limit_s
    after = await states(nodes)
    while not all(map(wanted, after.values())) and clock.time() < deadline:
        await asyncio.sleep(POLL_S)
        after = await states(nodes)
    verified = all(map(wanted, after.values()))
    mechanism = nodes[0].mechanisms[name] if nodes else ""
    return Evidence(verified, mechanism, injected_ns, now_ns(), dict(before), dict(after))


async def _take_turns(node: Controlled, share: float) -> None:
    """Pauses and resumes a process repeatedly. A `share` of 0.1 lets it run for 10 % of the time. Never returns."""
    turns: tuple[tuple[Signal, float], ...] = (("STOP", 1 - share), ("CONT", share))
    while True:
        for signal, part in turns:
            with contextlib.suppress(MachineProblem):  # the next signal opens a new shell
                await node.signal(signal)
            await asyncio.sleep(TURN_S * part)


def _hits(nodes: Sequence[Controlled]) -> int | None:
    counted = [hits for node in nodes if (hits := node.hits()) is not None]
    return sum(counted) if counted else None
