"""Chooses how quiet replicas are compared after a round and at the end of a run, and lets the watcher wait for them."""

from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import asynccontextmanager

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.replicas import member_digests
from sunder.harness.core.replicas.answers import Answers, LacksWrite
from sunder.harness.core.replicas.inspected import Comparison, Differences, Hints
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Inspector, Moment
from sunder.harness.core.spec.parts import Replication
from sunder.history.generator import SECOND
from sunder.workloads.requests import StoreWorkload

ComparedKeys = Sequence[tuple[Session, str]]
"""Keys, each with the session of its workload."""


class Comparisons:
    members, stage = member_digests.Members, "round"
    """The source that compares the members after a round, and the stage that it records."""

    def __init__(
        self, session: Session, keys: Keys, inspector: Inspector, ledger: Ledger, watcher: Watcher
    ) -> None:
        self._session, self._watcher, self._promise = session, watcher, watcher.promise
        self._keys, self._inspector, self._ledger = keys, inspector, ledger
        self._without_digest = set[str]()
        """The members that have given no digest during a whole comparison. Later rounds do not wait for them."""

    @property
    def _are_replicas_equal(self) -> bool:
        return self._watcher.comes_before_reads and self._watcher.has_seen_agreement

    def must_agree(self, comparison: Comparison) -> bool:
        if isinstance(comparison, Answers):
            return self._promise.must_agree
        return self._promise.must_agree and Replication.of(self._session.database).converges

    @asynccontextmanager
    async def comparing(
        self, keys: ComparedKeys, rest: Moment, lacks_write: LacksWrite | None, *, is_last: bool
    ) -> AsyncGenerator[Comparison]:
        """Compares the answers for these keys, or else what an inspector sees. Wait for the nodes inside this context.

        Its end waits for the comparison. The one that `is_last` also waits for nodes that may differ, because the final
        reads must judge every key.
        """
        session = self._session
        comparison, is_owed = Comparison(), is_last and lacks_write is not None and bool(keys)
        if keys:
            keys = [each for each in keys if self._may_differ(*each)] or keys
            expected = () if is_last else self._list_expected()
            comparison = self.open_answers(keys, lacks_write, rest, expected, is_owed=is_owed)
        elif self._inspector.sees_differences and (session.test.observes or not is_last):
            comparison = self._open_differences(is_last=is_last)
        watching = self._watcher.compare(comparison, rest, is_owed=is_owed or self.must_agree(comparison))
        task = session.world.spawn(watching, name="comparison")
        try:
            yield comparison
            comparison.ready_ns = session.world.now_ns()
            await task
        finally:
            task.cancel()

    def _open_differences(self, *, is_last: bool) -> Differences:
        return Differences(
            self._inspector,
            repairs_itself=Replication.of(self._session.database).converges,
            settles=self._promise.judges_losses and not is_last,
        )

    def open_answers(
        self,
        keys: ComparedKeys,
        lacks_write: LacksWrite | None,
        rest: Moment | None = None,
        expected: Collection[str] = (),
        *,
        is_owed: bool,
    ) -> Answers:
        return Answers(
            self._session,
            keys,
            rest=rest,
            written_ns=self._keys.written_ns,
            expected=expected,
            lacks_write=lacks_write,
            is_judged=is_owed or self._promise.must_agree,
            are_replicas_equal=rest is not None and self._are_replicas_equal,
        )

    async def await_answers(
        self, keys: ComparedKeys, lacks_write: LacksWrite | None, *, is_last: bool
    ) -> Answers:
        """Compares the answers for some further keys, without timing them."""
        is_owed = is_last and lacks_write is not None
        answers = self.open_answers(keys, lacks_write, is_owed=is_owed)
        answers.ready_ns = 0
        await self._watcher.await_agreement(
            answers, is_owed=is_owed or self._promise.must_agree, shares_rest=not is_last
        )
        return answers

    async def await_hints(self, keys: Sequence[str]) -> list[str]:
        """Waits for the delivery of the hints for these keys. Returns the keys that are known to have none."""
        pending = await self._inspector.find_pending_keys()
        if pending and not {*keys}.isdisjoint(pending):
            await self._watcher.await_agreement(Hints(self._inspector), is_owed=False)
            pending = await self._inspector.find_pending_keys()
        return [] if pending is None else [key for key in keys if key not in pending]

    def _may_differ(self, part: Session, key: str) -> bool:
        """A value in a key that no client has written is a phantom, which later reads show."""
        is_followed = self._are_replicas_equal and isinstance(part.workload, StoreWorkload)
        return key in self._ledger or not is_followed

    def _list_expected(self) -> Collection[str]:
        """If every node has served reads before the first fault, none of them is a standby."""
        cluster, nodes = self._session.cluster, {*self._session.world.nodes}
        formed = cluster.formation.first
        return nodes - cluster.unusable if formed and {formed.writer, *formed.saw} >= nodes else ()

    async def compare_members(self, number: int) -> str:
        """Compares the digests of the members after a round. Returns why the run cannot go on, or ""."""
        session = self._session
        if "digests" in session.header.waived or not member_digests.are_compared(session.test):
            return ""
        source = self.members(
            session.cluster,
            session.recorder,
            {"stage": self.stage, "round": number},
            limit_ns=self._promise.recovery_seconds * SECOND,
            excused=self._without_digest,
        )
        await self._watcher.await_agreement(source)
        self._without_digest.update(source.list_without_digest())
        return (
            "" if source.has_agreed else "the members did not report the same digest within the recovery time"
        )

    async def compare_members_at_end(self) -> None:
        session = self._session
        if member_digests.are_compared(session.test):
            source = member_digests.Members(session.cluster, session.recorder, {"stage": "after"})
            await self._watcher.await_agreement(source, is_owed="digests" not in session.header.waived)
