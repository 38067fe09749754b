"""Waits until the cluster of a database has formed, sets it up, and proves that its nodes share their data."""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from itertools import cycle
from typing import Any

from msgspec import to_builtins
from msgspec.structs import replace

from sunder.harness.common.errors import NodeProblem, UsageError
from sunder.harness.common.tasks import concurrently, explain_delay
from sunder.harness.core.client import sockets
from sunder.harness.core.client.direct import MISTAKES
from sunder.harness.core.client.driver import Connect
from sunder.harness.core.cluster import controls
from sunder.harness.core.cluster.canaries import Canaries, Canary
from sunder.harness.core.cluster.leaders import Leaders
from sunder.harness.core.cluster.patience import CLUSTER, Patience
from sunder.harness.core.participant import Participant
from sunder.harness.core.spec.client import Node, describe, on_client
from sunder.harness.core.spec.cluster import find_node
from sunder.harness.core.spec.database import Database, defines
from sunder.harness.core.spec.parts import Replication, Timing
from sunder.harness.core.spec.properties import Violated, properties_of
from sunder.harness.core.spec.running_world import RunningWorld
from sunder.harness.core.spec.test import Test
from sunder.history.cluster_state import EXITED
from sunder.history.controls import Controls
from sunder.history.errors import UNSENT, ClassifiedError
from sunder.history.op import Op
from sunder.timeline.formation import Formed
from sunder.workloads.canaries import CanaryOperations
from sunder.workloads.connection import Definite, Indefinite

POLL_S = 0.1

UNFORMED_SECONDS = 5.0
"""How long to wait for a leader before calling `set_up`. Some clusters have no leader until `set_up` forms them."""

SET_UP_SECONDS = 30.0
"""How long to repeat `set_up` while it fails."""

FIRST_READ_S = 30.0
"""The maximum time to wait until a node answers a read. If no node answers in time, the test starts anyway, because the
client may have a bug.
"""

REFUSAL_S = 2.0
"""A node that refuses reads for this long, and may do so by design, is a standby."""

PROBE_S = 5.0
"""How long to wait until the node that accepted the write of a canary returns it.

If it does not, the client cannot use new keys.
"""

UNREACHED = (*UNSENT, "disconnected", "timeout")
"""The classes of the errors of requests that no node has answered."""

OUTCOMES = ("saw", "missed", "standby")


class _NoCanary(ClassifiedError):
    """The client cannot write a canary in this way. The message says why."""


@dataclass
class Formation:
    test: Test
    world: RunningWorld
    connect: Connect
    call: Callable[..., Awaitable[Any]]
    """Runs a hook of the database."""
    leaders: Leaders
    canaries: Canaries
    patience: Patience
    first: Formed | None = None
    """The result of the proof, before the run, that the nodes share their data.

    None until then, or if clients do not test this.
    """
    was_unread: bool = False
    """Whether no node answered a read within FIRST_READ_S."""
    problem: str = ""
    """The reason why the cluster has not formed yet. Empty if the reason is not known."""

    @property
    def database(self) -> Database:
        return self.test.database

    @property
    def nodes(self) -> tuple[Node, ...]:
        return tuple(find_node(self.world, name) for name in self.world.nodes)

    async def begin(self, controls: Controls) -> None:
        """Waits until the cluster has formed, calls `set_up`, and proves that the nodes share their data.

        Raises NodeProblem if the cluster does not form in time, or if `set_up` fails.
        """
        database = self.database
        try:
            async with asyncio.timeout(Timing.of(database).start_seconds):
                with explain_delay(database.name, lambda: self.problem.removeprefix("; ")):
                    await self._set_up()
                if Replication.of(database).read_every_node:
                    await self._first_read()
                await self._check_properties()
        except TimeoutError:
            raise NodeProblem(
                f"{database.name} was not ready after {Timing.of(database).start_seconds:g} s{self.problem}: "
                "read the nodes' logs, or increase `start_seconds` of `sunder.Timing`"
            ) from None
        if Replication.of(database).read_every_node:
            sockets.begin(self.nodes)
            with controls.timing("replication", asyncio.get_running_loop().time):
                formed = await self.prove()
            self.first = replace(formed, exited=await self._list_exited(formed))
            self.patience.has_roles = bool(formed.standbys)

    async def _list_exited(self, formed: Formed) -> tuple[str, ...]:
        """Returns the nodes that have exited before the run.

        This needs its own check, because such a node may look like a standby, and without canaries no request is sent
        to it.
        """
        nodes = self.world.nodes
        if len(nodes) == 1 or {*formed.saw} >= {*nodes}:
            return ()
        absent = await self.world.absent()
        return tuple(node for node in nodes if absent.get(node) == EXITED and node not in formed.saw)

    def refuses_by_design(self, node: str) -> bool:
        """Whether this node is expected to refuse reads: only one node served reads before the faults, and this node
        now follows another leader.
        """
        first = self.first
        return bool(first and first.standbys and len(first.saw) == 1) and self.leaders.follows(node)

    async def has_formed(self) -> bool:
        try:
            async with asyncio.timeout(Timing.of(self.database).restart_seconds):
                formed = bool(await self.call(self.database.formed))
        except UsageError:
            raise
        except Exception as raised:  # an exception means that the cluster has not formed yet
            self.problem = f"; `formed` raised {describe(raised)}"
            return False
        self.problem = ""
        return formed

    async def _set_up(self) -> None:
        """Waits until the cluster has formed, and calls `set_up`. If that fails, tries again, because a new cluster may
        refuse its first requests.

        Raises NodeProblem if it still fails after SET_UP_SECONDS, or at once if the method's own code is wrong.
        """
        clock = asyncio.get_running_loop()
        early, end = (
            math.inf if defines(self.database, "formed") else clock.time() + UNFORMED_SECONDS,
            0.0,
        )
        of_client = getattr(self.database.client, "set_up", None)
        steps, failed = [self.database.set_up, *([on_client(of_client)] if of_client else [])], ""
        while True:
            formed = await self.has_formed()
            if formed and not end:
                end, failed = clock.time() + SET_UP_SECONDS, ""
            if steps and (formed or clock.time() > early):
                try:
                    while steps:
                        await self.call(steps[0])
                        del steps[0]
                    failed = ""
                except Exception as raised:
                    # Report the first error. Later errors may only be its consequences, such as "table exists already".
                    failed = failed or describe(raised)
                    if formed and (isinstance(raised, MISTAKES) or clock.time() >= end):
                        raise NodeProblem(f"`set_up` of {self.database.name} failed: {failed}") from raised
            if formed and not steps:
                return
            self.problem += failed and f"; `set_up` failed: {failed}"
            await asyncio.sleep(POLL_S)

    async def _first_read(self) -> None:
        """Waits until a node answers a read, because the nodes of a new cluster may still be electing their leader.

        Raises NodeProblem if no node answers after a crash in a first start, because that crash may be the cause.
        """
        client, test = self.database.client, self.test
        if not hasattr(client, "read") or test.workload.has_model:
            return
        recovery_s = Timing.of(self.database).restart_seconds + test.recovery_time_seconds
        limit_s = max(FIRST_READ_S, recovery_s) if test.first_crashes else FIRST_READ_S
        try:
            async with asyncio.timeout(limit_s):
                for node in cycle(self.nodes):
                    async with aclosing(self.connect(lambda _, node=node: node)) as connection:
                        if await connection.answers():
                            return
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            if test.first_crashes:
                raise NodeProblem(f"no node answered a read within {limit_s:g} s") from None
            self.was_unread = True

    async def _check_properties(self) -> None:
        """Calls the properties once, so that mistakes in their code end the run before it begins."""
        client = self.database.client
        async with aclosing(self.connect(lambda _: self.leaders.current or self.nodes[0])) as connection:
            for name, about in properties_of(client).items():
                with suppress(Definite, Indefinite, Violated):
                    await connection.hold(name, about)

    async def prove(self) -> Formed:
        """Writes a canary for each node through one node, and waits until each node that serves reads returns its own.

        Each node has its own canary, because a read may take the value away, as `pop` of a user's model does.
        """
        if len(self.nodes) == 1:
            return Formed()
        sockets.watch()
        clock, failed, why = (
            asyncio.get_running_loop(),
            False,
            "the client has no operations on keys of sunder's choice",
        )
        for operations in self.canaries.list_operations():
            try:
                writer, canaries, empty = await self._write_canaries(operations)
                began = clock.time()
                await self._await_own(writer, canaries[writer], empty)
            except _NoCanary as problem:
                # A client that cannot use a new key fails in another way than a cluster that does not answer.
                failed, why = problem.error_class in UNREACHED, str(problem)
                continue
            others = [node for node in canaries if node != writer]
            answers = await concurrently(self._await(node, canaries[node], empty) for node in others)
            seen = {writer: "saw", **dict(zip(others, answers, strict=True))}
            saw, missed, standbys = (tuple(n for n in canaries if seen[n] == each) for each in OUTCOMES)
            silent = {node: error for node, error in seen.items() if error not in OUTCOMES}
            seconds = round(clock.time() - began, 1)
            refusals = await concurrently(self._refusal(operations, node) for node in saw if node != writer)
            read_only = {node: error for node, error in refusals if error}
            return Formed(
                writer,
                saw,
                missed,
                standbys,
                silent,
                seconds,
                "",
                read_only,
                self._find_unreached_nodes(),
                self.leaders.following,
            )
        return Formed(canary_error=why, unanswered=failed)

    async def prove_again(self) -> Formed | None:
        """Like `prove`, but retries for a while if the result is worse than before the faults.

        Returns None if the first proof has failed or had no canaries.
        """
        before = self.first
        if before is None or not before.saw or before.problem():
            return None
        clock = asyncio.get_running_loop()
        began = clock.time()
        own = max(Timing.of(self.database).formation_seconds, self.test.recovery_time_seconds)
        while (formed := await self.prove()).decline(before):
            awaited = [*formed.silent] or [CLUSTER]
            if (seconds := clock.time() - began) >= self._find_limit_seconds(*awaited, own=own):
                if (since_ns := self.patience.find_start_ns(*awaited)) is not None:
                    seconds = max(seconds, (self.world.now_ns() - since_ns) / 1e9)
                return replace(formed, waited_seconds=round(seconds))
            await asyncio.sleep(5 * POLL_S)
        return formed

    def _find_limit_seconds(self, *subjects: str, own: float = 0) -> float:
        """Returns how long to wait. By default, the wait's `own` limit is the time in which a cluster must form."""
        own = own or Timing.of(self.database).formation_seconds
        if self.first is None:
            # Nothing is overdue before the run, but a node may have to recover from a crash.
            test = self.test
            return max(own, test.recovery_time_seconds) if test.first_crashes else own
        return self.patience.find_limit_ns(own * 1e9, *subjects) / 1e9

    async def _refusal(self, operations: CanaryOperations, node: str) -> tuple[str, str]:
        """Returns the node, and why it does not accept a write. The reason is empty if it does."""
        with closing(self.canaries.make(operations)) as canary:
            return node, (await canary.write(node)).error or ""

    def _find_unreached_nodes(self) -> tuple[str, ...]:
        return () if self.test.world.has_service else sockets.find_unreached_nodes(self.nodes)

    async def _write_canaries(self, operations: CanaryOperations) -> tuple[str, dict[str, Canary], Any]:
        """Returns a node that accepts writes, the canary of each node, and what a read of a new key returns.

        Raises _NoCanary if no node accepts the writes in time.
        """
        clock = asyncio.get_running_loop()
        end = clock.time() + self._find_limit_seconds(CLUSTER)
        while True:
            failures: list[Op] = []
            for writer in self.canaries.list_writers():
                # Take new keys for each attempt, because a write without an answer may still take effect.
                canaries = {node.name: self.canaries.make(operations) for node in self.nodes}
                with closing(canaries[writer]) as own:
                    done = empty = await own.read(writer)
                for canary in canaries.values():
                    with closing(canary):
                        done = await canary.write(writer) if done.type == "ok" else done
                if done.type == "ok":
                    self.patience.note_service(CLUSTER)
                    return writer, canaries, empty.value
                failures.append(done)
            if clock.time() > end or all(each.meta["is_mistake"] for each in failures):
                raise _NoCanary(failures[0].error, error_class=failures[0].error_class)
            await asyncio.sleep(POLL_S)

    async def _await_own(self, writer: str, canary: Canary, empty: Any) -> None:
        """Raises _NoCanary if the node that accepted the write of a canary does not return it, as after an UPDATE of a missing row."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PROBE_S):
                while await self._await(writer, canary, empty) != "saw":
                    await asyncio.sleep(POLL_S)
                return
        raise _NoCanary(f"{writer} accepted a write of a new key, but did not return it")

    async def _await(self, node: str, canary: Canary, empty: Any) -> str:
        """Reads a canary until the node returns it. Returns one of OUTCOMES, or the error of a node that never answered."""
        clock = asyncio.get_running_loop()
        began, outcome, limit = clock.time(), "", self._find_limit_seconds(node)
        with closing(canary):
            while True:
                read = await canary.read(node)
                if read.type == "ok" and read.value != empty:
                    self.patience.note_service(node)
                    return "saw"
                if read.type == "ok" or outcome == "missed":
                    outcome = "missed"
                else:
                    outcome = "standby" if self._stands_by(node, read) else read.error or ""
                waited = clock.time() - began
                if waited > limit or (outcome == "standby" and waited > REFUSAL_S):
                    return outcome
                await asyncio.sleep(POLL_S)

    def _stands_by(self, node: str, read: Op) -> bool:
        """Whether a node may refuse reads by design: with an exception that the client expects, or as a follower."""
        is_expected = read.type == "fail" and read.error_class not in UNREACHED
        return is_expected or not Replication.of(self.database).standbys_serve or self.leaders.follows(node)


class FormationProof(Participant):
    """Records the proof that the nodes form one cluster: before the first fault, and again at the end."""

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Ends the run if the cluster has not formed, because faults would then test something else."""
        session, formed = self.session, self.session.cluster.formation.first
        session.recorder.observe("formation", to_builtins(formed))
        if formed and formed.outsiders and controls.are_wanted(session.cluster.test):
            session.stopping.set()
        yield

    async def finish(self) -> None:
        """Also records whether the clients have talked to the nodes. A node that is down leaves its own obligation open."""
        session = self.session
        if not await session.world.absent() and (formed := await session.cluster.formation.prove_again()):
            session.recorder.observe("formation", to_builtins(formed))
        session.recorder.observe("connections", to_builtins(sockets.summarize()))
