"""Injects faults at failpoints into real nodes. During a fault, a program on the node (agents/failpoints) traces the database."""

import asyncio
import contextlib
import json
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, replace

import msgspec

from sunder.checkers.health.stops import KILLED_LATE, OVERDUE
from sunder.harness.common.errors import NodeProblem
from sunder.harness.common.tasks import concurrently
from sunder.harness.core.spec.running_world import Support, Unsupported
from sunder.harness.worlds.nodes.agent import Agent
from sunder.harness.worlds.nodes.mechanism import Mechanism
from sunder.harness.worlds.nodes.node import RunningNode
from sunder.machine.disk.file_systems import BEYOND_EXT4
from sunder.machine.draws import Draws
from sunder.machine.failpoints.calls import match_any
from sunder.machine.failpoints.requests import NAMES_SUFFIX, FailpointAnswer, FailpointRequest
from sunder.nemeses.failpoint import (
    ANY_MOMENT,
    ANY_OPERATION,
    MOMENTS,
    Catalog,
    CrashAtFailpoint,
    ErrorAtFailpoint,
    FailpointFault,
    HoldAtFailpoint,
    PowerLossAtFailpoint,
    StopAtFailpoint,
    describe_injection,
    describe_place,
)
from sunder.nemeses.fault import Evidence
from sunder.timeline.steps import CANDIDATES, INJECTION, UNCONFIRMED

MECHANISM = "ptrace holds one thread at a breakpoint or at a system call"
REMEDY = "Faults at failpoints need x86-64, Linux 5.3, python3 and the right to use ptrace: remove `failpoint` from the faults."

TRY_TRACING = """\
import ctypes, os, platform, signal
child = os.fork() or signal.pause()
is_traced = ctypes.CDLL(None).ptrace(0x4206, child, None, None) == 0
os.kill(child, 9)
is_recent = [int(each) for each in platform.release().replace("-", ".").split(".")[:2]] >= [5, 3]
print("works" if is_traced and is_recent and platform.machine() == "x86_64" else "fails")
"""

SAMPLE_S = 0.3
"""The duration of one sample, in which the agent records the failpoints that the node passes."""
SAMPLES_MIN, LEARNS_EVERY = 2, 6
"""Each fault first samples the failpoints, until the catalog for its activity has SAMPLES_MIN samples.

After that, only every LEARNS_EVERY-th fault does, because sampling is expensive.
"""
SAMPLES_MAX = 15
"""The maximum number of samples to find a first failpoint. On a busy machine, several samples in a row may be empty."""
START_S = 3.0
"""The maximum time to learn the failpoints of a recovery."""
ARMED_COUNTS = (2, 4, 8, 16, 64, 1024)
"""How many failpoints are armed in each stage of the wait. If none of them is reached, the next stage arms more."""
MOMENT_STAGES = 4
POLL_S, POLLS_MIN = 0.03, 20
CANDIDATES_MAX = 12
"""How many of the runner-up failpoints the evidence lists. A campaign remembers them."""
STARTING = "start"


class Failpoints(Mechanism):
    families = ("failpoint",)
    capabilities = ("SYS_PTRACE",)
    can_fail_calls = False
    probe = t"python3 -I -S -c {TRY_TRACING}"

    def __post_init__(self) -> None:
        self._agents = {name: Agent(node, "failpoints") for name, node in self.nodes.items()}
        self._catalogs = defaultdict[str, Catalog](Catalog)
        """The known failpoints for each activity (`fault.during`, or STARTING). The key "" stands for no special activity."""
        self._moments = defaultdict[tuple[str, type | None], Catalog](Catalog)
        """The same for faults at ANY_MOMENT, whose samples have no functions. File errors and stops have separate catalogs."""
        self._number = 0
        self._attached: set[str] = set()
        """The nodes whose programs the agent has read."""

    @staticmethod
    def supports(printed: str) -> dict[str, Support]:
        works = printed.split() == ["works"]
        return {
            "failpoint": Support("failpoint", MECHANISM) if works else Support("failpoint", remedy=REMEDY)
        }

    async def set_up(self) -> None:
        await super().set_up()
        if self.supported["failpoint"].mechanism:
            await concurrently(map(self._start_agent, self.nodes.values()))

    async def inject_at(
        self, fault: FailpointFault, crash: Callable[[], Awaitable[Evidence]], preferred: Sequence[str] = ()
    ) -> Evidence:
        """Waits until a thread reaches a failpoint, and holds it. If the fault ends the process, then calls `crash`.

        The fault is verified if the kernel shows the thread as stopped at the end of the hold, and if a process that
        should end was alive until then, and is dead afterwards.
        """
        if problem := fault.problem():
            raise Unsupported(problem)
        if isinstance(fault, ErrorAtFailpoint) and not self.can_fail_calls:
            raise Unsupported("only lockstep can let a single file operation fail: add --world lockstep")
        node, began_ns = self.nodes[fault.nodes[0]], self.now_ns()
        before: dict[str, object] = {node.name: await node.state()}
        if before[node.name] != "running":
            problem = f"{node.name} was {before[node.name]}, so it reached no failpoint"
            return Evidence(False, MECHANISM, began_ns, self.now_ns(), before, {"problem": problem})
        self._number += 1
        goes_on = False
        try:
            evidence = await self._inject_at(fault, node, crash, preferred)
            goes_on = evidence.verified and _is_lasting(fault)  # the agent detaches at the end of the hold
            return msgspec.structs.replace(evidence, before=before)
        except (
            NodeProblem
        ) as problem:  # the node may have crashed by itself, which the checker `crashes` judges
            return Evidence(False, MECHANISM, began_ns, self.now_ns(), before, {"problem": str(problem)})
        finally:
            with contextlib.suppress(NodeProblem):  # the agent also detaches when its shell ends
                await self._ask(node, FailpointRequest("poll" if goes_on else "leave"))

    async def _inject_at(
        self,
        fault: FailpointFault,
        node: RunningNode,
        crash: Callable[[], Awaitable[Evidence]],
        preferred: Sequence[str],
    ) -> Evidence:
        is_starting = isinstance(fault, CrashAtFailpoint) and fault.starting
        catalog = self._get_catalog(fault, STARTING if is_starting else fault.during)
        began_ns = self.now_ns()
        if is_starting and (fault.delay_ns or not (fault.failpoint or catalog.seen)):
            await self._learn_start(node)
        learned_ns = self.now_ns()
        await self._attach(node, restarts=is_starting)
        if fault.delay_ns and not is_starting:
            await asyncio.sleep(fault.delay_ns / 1e9)
        if not (is_starting or fault.failpoint):
            await self._learn(node, catalog)
        failpoints = [fault.failpoint] if fault.failpoint else self._choose(catalog, preferred)
        if fault.failpoint == ANY_MOMENT:
            choose = self._choose_operations if isinstance(fault, ErrorAtFailpoint) else self._choose_moments
            stages, parts = choose(catalog), MOMENT_STAGES
        elif isinstance(fault, ErrorAtFailpoint):  # a new stage would restart the count of `skip`
            stages, parts = [failpoints], 1
        else:
            # A recovery passes most failpoints only once, so its failpoints are armed together.
            counts = ARMED_COUNTS[2:3] if is_starting else ARMED_COUNTS
            stages = [failpoints[:count] for count in counts if failpoints]
            parts = len(counts)
        seen, armed_ns = await self._await_failpoint(
            node, fault, stages, fault.wait_ns / 1e9 / parts, catalog
        )
        injected_ns = self.now_ns() - (seen.ago_ns if seen.reached else 0)
        after: dict[str, object] = {
            "armed": next(iter(failpoints), ""),
            "reached": seen.reached,
            "delay_ns": (learned_ns if is_starting else armed_ns) - began_ns,
            CANDIDATES: failpoints[1 : 1 + CANDIDATES_MAX],
        }
        if not seen.held_ns:
            after["problem"] = _explain_miss(node.name, fault, seen, len(failpoints))
            return Evidence(False, MECHANISM, injected_ns, self.now_ns(), {}, after)
        catalog.hits[seen.reached] += 1
        after |= {
            "failpoint": seen.reached,
            "held_ns": seen.held_ns,
            "known_failpoints": len(catalog.seen),
        }
        after[INJECTION] = describe_injection(msgspec.structs.replace(fault, failpoint=seen.reached))
        if not fault.ends_process:
            return Evidence(True, MECHANISM, injected_ns, self.now_ns(), {}, after)
        if isinstance(fault, ErrorAtFailpoint):
            await asyncio.sleep(fault.hold_ns / 1e9)
        crashed = await crash()
        after[node.name] = await node.state()
        if isinstance(fault, PowerLossAtFailpoint):
            after["disk"] = crashed.after.get(node.name)
        if KILLED_LATE in str(crashed.after.get(node.name)):
            after[INJECTION] = f"{after[INJECTION]}; {KILLED_LATE}"
        after |= {
            key: crashed.after[key] for key in (UNCONFIRMED, OVERDUE, BEYOND_EXT4) if key in crashed.after
        }
        # A power loss at a failpoint counts even if everything was synced there.
        was_alive = isinstance(fault, ErrorAtFailpoint) or "dead" not in str(crashed.before[node.name])
        verified, mechanism = was_alive and after[node.name] == "dead", f"{MECHANISM}; {crashed.mechanism}"
        return Evidence(verified, mechanism, injected_ns, self.now_ns(), {}, after, crashed.fired)

    def _get_catalog(self, fault: FailpointFault, activity: str) -> Catalog:
        if fault.failpoint != ANY_MOMENT:
            return self._catalogs[activity]
        # File errors and stops get separate catalogs. Otherwise, their hits would count against rare moments, and
        # crashes would be aimed there less often (see the planted bug `log-rewritten-in-place`).
        outcome = type(fault) if isinstance(fault, ErrorAtFailpoint | StopAtFailpoint) else None
        return self._moments[activity, outcome]

    async def _attach(self, node: RunningNode, *, restarts: bool) -> None:
        if restarts:
            await self._prepare_names(node)
            await node.kill()
            await node.launch()
            if node.start_order and not await node.start_order.await_launch(node):
                raise Unsupported(f"{node.name} cannot start, because a service that it depends on is down")
        await self._start_agent(node)
        await self._ask(
            node,
            FailpointRequest(
                "attach", roots=node.pids, directory=node.program.directory, peers=[*self.nodes]
            ),
        )
        self._attached.add(node.name)

    async def _prepare_names(self, node: RunningNode) -> None:
        """Gives the agent the names of the running program. After a restart, they would come too late for the recovery."""
        if node.name not in self._attached:
            await self._attach(node, restarts=False)
            await self._ask(node, FailpointRequest("leave"))

    def _choose(self, catalog: Catalog, preferred: Sequence[str]) -> list[str]:
        others = (
            each for activity, each in self._catalogs.items() if each is not catalog and activity != STARTING
        )
        usual = {failpoint for each in others for failpoint in each.seen}
        wanted = {*filter(match_any([*preferred]), catalog.seen)}
        return catalog.choose(Draws(self.seed), self._number, usual, wanted)

    def _choose_moments(self, catalog: Catalog) -> Iterator[list[str]]:
        """Yields the moments to arm in each of the MOMENT_STAGES stages.

        The first two stages share one choice. The third chooses again, knowing what the node has passed since. The last
        arms all.
        """
        first = catalog.choose_moments(Draws(self.seed), self._number)
        yield from (first, first)
        yield catalog.choose_moments(Draws(self.seed, "again"), self._number)
        yield [*MOMENTS]

    def _choose_operations(self, catalog: Catalog) -> Iterator[list[str]]:
        """Yields the file operations to arm for an error in each stage. The last stage arms all of them."""
        for stage in range(MOMENT_STAGES - 1):
            yield catalog.choose_operations(Draws(self.seed, stage), self._number)
        yield [ANY_OPERATION]

    async def _learn(self, node: RunningNode, catalog: Catalog) -> None:
        if catalog.seen and catalog.samples >= SAMPLES_MIN and self._number % LEARNS_EVERY:
            return
        for _ in range(SAMPLES_MAX):
            await self._ask(node, FailpointRequest("learn"))
            await asyncio.sleep(SAMPLE_S)
            catalog.add_sample((await self._ask(node, FailpointRequest("poll"))).seen)
            if catalog.seen:
                return

    async def _learn_start(self, node: RunningNode) -> None:
        """Restarts a node, and learns the failpoints that it passes until it serves clients."""
        await self._attach(node, restarts=True)
        await self._ask(node, FailpointRequest("learn"))
        await node.answers(START_S)
        self._catalogs[STARTING].add_sample((await self._ask(node, FailpointRequest("leave"))).seen)

    async def _await_failpoint(
        self,
        node: RunningNode,
        fault: FailpointFault,
        stages: Iterable[Sequence[str]],
        stage_seconds: float,
        catalog: Catalog,
    ) -> tuple[FailpointAnswer, int]:
        """Arms one stage after another, until a hold has ended.

        Returns the agent's last answer, and the start time of the stage in which a failpoint was reached. If none was
        reached, that time is the current time.
        """
        goes_on = _is_lasting(fault) or isinstance(fault, StopAtFailpoint)
        arm = FailpointRequest(
            "arm",
            hold_ns=fault.hold_ns,
            freeze=isinstance(fault, CrashAtFailpoint) and not goes_on,
            fails_after=fault.skip if isinstance(fault, ErrorAtFailpoint) else None,
        )
        passed: dict[str, str] = {}

        async def ask(request: FailpointRequest) -> FailpointAnswer:
            answer = await self._ask(node, request)
            passed.update(answer.seen)
            if answer.reached and answer.traced and goes_on:
                answer.held_ns = max(1, answer.ago_ns)
            return answer

        seen, armed_ns = FailpointAnswer(), 0
        for stage in stages:
            deadline, armed_ns = time.monotonic() + stage_seconds, self.now_ns()
            seen = await ask(replace(arm, failpoints=[*stage]))
            while seen.traced and not seen.held_ns and (seen.reached or time.monotonic() < deadline):
                await asyncio.sleep(min(POLL_S, fault.wait_ns / 1e9 / POLLS_MIN))
                seen = await ask(FailpointRequest("poll"))
            if seen.reached or not seen.traced:
                break
            if fault.failpoint == ANY_MOMENT:
                catalog.add_sample(passed)
        if not seen.held_ns:
            seen = await ask(FailpointRequest("leave"))
            seen.held_ns = 0  # a hold may have ended just before, but the thread has gone on since then
        if fault.failpoint in ("", ANY_MOMENT):  # the node may have passed failpoints that are not known yet
            catalog.add({name: publisher for name, publisher in passed.items() if name not in catalog.seen})
        return seen, armed_ns if seen.reached else self.now_ns()

    async def _start_agent(self, node: RunningNode) -> None:
        await self._agents[node.name].ensure_running()

    async def _ask(self, node: RunningNode, request: FailpointRequest) -> FailpointAnswer:
        """Also demangles the symbols that the agent has met (agents/failpoints/names.py)."""
        agent = self._agents[node.name]
        answer = FailpointAnswer(**await agent.ask(**asdict(request)))
        if not answer.mangled:
            return answer
        names = await asyncio.to_thread(_encode_names, answer.mangled)
        await node.remote.check_output(t"cat >>{agent.folder}{NAMES_SUFFIX}", content=names)
        later = await self._ask(node, FailpointRequest("poll"))
        return replace(later, seen=answer.seen | later.seen)


def _encode_names(symbols: Iterable[str]) -> bytes:
    from sunder.machine.demangling import demangle

    return f"\n{json.dumps({symbol: demangle(symbol) for symbol in symbols})}".encode()


def _is_lasting(fault: FailpointFault) -> bool:
    return isinstance(fault, HoldAtFailpoint) and fault.lasting


def _explain_miss(node: str, fault: FailpointFault, seen: FailpointAnswer, known: int) -> str:
    wait = f"within {(fault.wait_ns or fault.delay_ns) / 1e9:g} s"
    if seen.reached:
        return f"the hold {describe_place(seen.reached)} ended early"
    if fault.failpoint == ANY_MOMENT:
        return f"{node} reached none of the armed moments {wait}"
    if fault.failpoint:
        return f"{node} did not reach the failpoint `{fault.failpoint}` {wait}: correct its name, or increase `wait`"
    if known:
        return f"{node} reached none of the armed failpoints {wait}"
    return f"{node} showed no failpoints: it was idle or very slow, or it has no symbols and writes no files"
