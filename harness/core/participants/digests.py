"""Asks each member for a digest of its own data: before the run, after each round, and at the end.

checkers/health/digests.py judges the answers.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import AsyncExitStack, aclosing

import msgspec

from sunder.checkers.health.digests import OBSERVATION, Digest, find_arrivals
from sunder.harness.core.cluster.connection import DriverConnection
from sunder.harness.core.participant import Participant
from sunder.harness.core.participants.loops import LoopWatch
from sunder.harness.core.replicas.digests import ask_for_digests
from sunder.harness.core.session import Session
from sunder.harness.core.spec.guarantees import compares_digests
from sunder.history.generator import SECOND
from sunder.history.values import as_mapping

DIGEST_PAUSE_NS = 250_000_000
FIRST_DIGEST_ATTEMPTS = 8

LOADED_SHARE_MAX = 0.05
"""The largest share of a soak that is spent on comparing members.

A digest of much data is slow, and keeps the node busy.
"""

Answers = Mapping[str, list[Digest]]


class Digests(Participant):
    def __init__(self, session: Session) -> None:
        super().__init__(session)
        seconds = as_mapping(session.header.guarantees.get("digests")).get("seconds_max")
        self._limit_ns = math.ceil(seconds * SECOND) if seconds else session.test.recovery_ns
        """How long the checker lets a member differ. Once a difference is proved, the last comparison is short."""
        self._silent = set[str]()
        """The members that have given no digest during a whole comparison. Later rounds do not wait for them."""
        self._has_stood_still = False
        """Whether the latest comparison has ended because no answer had changed for the whole limit."""
        self._loaded_ns = 0
        """The time that comparisons have taken while clients worked."""

    @classmethod
    def is_needed(cls, session: Session) -> bool:
        is_optional = session.test.ends_with_clients and not session.test.world.deterministic
        return compares_digests(session.database) and not is_optional

    async def set_up(self) -> None:
        """Records the digests before the clients start. A digest that is still the same at the end proves nothing."""
        world = self.session.world
        for attempts_left in reversed(range(FIRST_DIGEST_ATTEMPTS)):
            async with AsyncExitStack() as stack:
                answers = await ask_for_digests(await self._connect(stack, world.nodes))
            if not attempts_left or not all(each.error for each in answers):
                for node, said in zip(world.nodes, answers, strict=True):
                    self._record(node, said, stage="before")
                return
            await world.sleep(DIGEST_PAUSE_NS)

    async def after_round(self, number: int, *, is_loaded: bool) -> str:
        world, began_ns = self.session.world, self.session.world.now_ns()
        if "digests" in self.session.header.waived or self._loaded_ns > began_ns * LOADED_SHARE_MAX:
            return ""

        def is_done(answers: Answers) -> bool:
            awaited = {
                node: own for node, own in answers.items() if own[-1].digest or node not in self._silent
            }
            # Under load, only positions can be compared.
            is_blind = is_loaded and all(
                own[-1].digest and own[-1].position is None for own in awaited.values()
            )
            return is_blind or len(find_arrivals(awaited, is_loaded=is_loaded)) == len(awaited)

        answers = await self._compare(is_done, stage="loaded" if is_loaded else "round", round=number)
        self._loaded_ns += (world.now_ns() - began_ns) * is_loaded
        self._silent |= {node for node, own in answers.items() if not own[-1].digest}
        if self._has_stood_still and len({own[-1] for own in answers.values() if own[-1].digest}) > 1:
            self._limit_ns = min(self._limit_ns, self.session.test.short_wait_ns)
        return (
            "" if is_done(answers) else "the members did not report the same digest within the recovery time"
        )

    async def before_final_reads(self) -> None:
        await self._compare(lambda answers: bool(find_arrivals(answers)), stage="after")

    async def _compare(self, is_done: Callable[[Answers], bool], **meta: object) -> Answers:
        """Asks all running members until `is_done`, or until no answer has changed for the whole limit.

        While answers still change, it waits up to three times as long. Returns the answers that it has recorded.
        """
        session = self.session
        world, cluster, limit_ns = session.world, session.cluster, self._limit_ns
        away = {node: f"it was not running ({why})" for node, why in (await world.absent()).items()}
        away |= dict.fromkeys(sorted(cluster.unusable), "it had left the cluster")
        for node, why in away.items():
            self._record(node, Digest(away=why), **meta)
        answers: dict[str, list[Digest]] = {node: [] for node in world.nodes if node not in away}
        began_ns = changed_ns = world.now_ns()
        loops = LoopWatch(session)
        async with AsyncExitStack() as stack:
            connections = await self._connect(stack, answers)
            while answers:
                self._has_stood_still = world.now_ns() > changed_ns + limit_ns
                is_last = self._has_stood_still or world.now_ns() > began_ns + 3 * limit_ns
                latest = await ask_for_digests(connections)
                for (node, own), said in zip(answers.items(), latest, strict=True):
                    is_new = not own or (own[-1].digest, own[-1].position) != (said.digest, said.position)
                    self._has_stood_still &= not is_new
                    if is_new or is_last:
                        own.append(said)
                        self._record(node, said, **meta)
                        changed_ns = world.now_ns()
                if is_last or is_done(answers) or session.stopping.is_set():
                    break
                if meta.get("stage") != "loaded":
                    await loops.note(dict(zip(answers, latest, strict=True)))
                session.report_progress()
                # Digests are expensive, so a search asks less and less often while nothing changes.
                backs_off = session.test.pace.saves_cpu and not loops.is_counting
                still_ns = world.now_ns() - changed_ns if backs_off else 0
                await world.sleep(max(DIGEST_PAUSE_NS, min(still_ns // 4, (limit_ns - still_ns) // 2)))
        return answers

    async def _connect(self, stack: AsyncExitStack, nodes: Iterable[str]) -> list[DriverConnection]:
        cluster = self.session.cluster
        connections = (cluster.connection_to(lambda _, node=node: cluster.node(node)) for node in nodes)
        return [await stack.enter_async_context(aclosing(each)) for each in connections]

    def _record(self, node: str, said: Digest, **meta: object) -> None:
        self.session.recorder.observe(OBSERVATION, msgspec.to_builtins(said), None, node, **meta)
