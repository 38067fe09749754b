"""The second half of a round: the cluster recovers from its faults, and sunder examines it.

sunder reads from the victims of the faults at once, because a node that has just come back is the most likely to give a
stale answer. Meanwhile, it waits for service, and compares all members. Then it reads the keys of this round and some
older ones. If the database's reads may repair replicas, the watcher observes these before any of those reads.

A read is marked as `settled` if an acknowledged write that it lacks is certainly lost: the replicas have agreed on its key,
or the read asks all of them, and no write of it can still be on its way. So a run can stop after the round that lost a write.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import cache

from sunder.checkers.dynamo.lost_writes import lacks_writes
from sunder.harness.core.cluster.patience import CLUSTER
from sunder.harness.core.keys.keys import OLDER_KEYS, can_retire
from sunder.harness.core.keys.reads import audit
from sunder.harness.core.participant import Participants
from sunder.harness.core.replicas.answers import Answers, LacksWrite
from sunder.harness.core.replicas.comparisons import Comparisons
from sunder.harness.core.replicas.inspected import Comparison
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.rounds.load import Load
from sunder.harness.core.session import Session
from sunder.harness.core.spec.guarantees import compares_replicas
from sunder.harness.core.spec.inspector import Moment
from sunder.history.cluster_state import EXITED
from sunder.history.generator import MS, SECOND
from sunder.history.history import Undecidable
from sunder.history.journal import read_journal
from sunder.nemeses.fault import Evidence

MECHANISM = "healed what was broken, waited for all nodes, and compared them"

READ_KEYS_MAX, COMPARED_KEYS_MAX = 100, 600
"""The most keys that are read after a round, and that are compared on all nodes."""

NODES_PAUSE_NS_MIN, NODES_PAUSE_SHARE = 50 * MS, 0.04
"""The pause between two looks at nodes that are not back yet, and its share of the time so far."""

VICTIM_KEYS = 3
"""The number of keys that each victim is asked for."""


class Examiner:
    """Examines the cluster after each round."""

    keys_max = COMPARED_KEYS_MAX
    """The most keys that are chosen for any purpose. If lost writes are judged, those that the round has written are read too."""
    rejoin_elections = 0
    """For how many election timeouts the reads from a victim are retried, so that it has time to rejoin the cluster."""
    clients_work = False
    """What the participants are told about the clients."""

    def __init__(
        self,
        session: Session,
        load: Load,
        ledger: Ledger,
        watcher: Watcher,
        comparisons: Comparisons,
        participants: Participants,
    ) -> None:
        self._session, self._load, self._nemesis, self._keys = (
            session,
            load,
            load.round.nemesis,
            load.round.keys,
        )
        self._ledger, self._watcher, self._comparisons, self._participants = (
            ledger,
            watcher,
            comparisons,
            participants,
        )

    @property
    def _judges_losses(self) -> bool:
        """Whether the reads after a round judge its writes."""
        return self._watcher.promise.judges_losses

    async def settle(self) -> None:
        """Heals what is broken, and examines the cluster. If it does not recover, no further round begins."""
        load, problem = self._load, await self._examine()
        self._keys.end_round()
        if problem:
            load.end_early(f"after round {load.round.number}, {problem}")
        else:
            await self._participants.end_round()

    async def _examine(self) -> str:
        """Returns why the run cannot go on, or ""."""
        world, watcher = self._session.world, self._watcher
        step = self._nemesis.begin_settle()  # records the step, and calls `Plan.begin_settle`
        await self._nemesis.heal_all()
        began_ns = world.now_ns()
        problem = await self._nemesis.start_exited_nodes(may_replace=self._load.round.has_more)
        rest, read = watcher.find_rest(self._load.stopped_ns), 0
        if watcher.comes_before_reads:
            problem = problem or await self._await_nodes()
            if self._load.round.has_more and not problem:  # otherwise, the end of the run follows at once
                await self._await_replicas(rest)
                problem = self._describe(watcher.proof)
        if not watcher.comes_before_reads or (self._load.round.has_more and not problem):
            problem, read = await self._compare_and_read(rest, problem)
        found: dict[str, object] = {"keys": read, "siblings": len(self._keys.siblings)}
        found |= {"problem": problem} if problem else {}
        evidence = Evidence(not problem, MECHANISM, began_ns, world.now_ns(), {}, found)
        self._nemesis.end_settle(step, evidence)
        return problem

    async def _await_replicas(self, rest: Moment) -> None:
        await self._watcher.await_replicas(rest)

    async def _compare_and_read(self, rest: Moment, problem: str) -> tuple[str, int]:
        """Returns why the run cannot go on, or "", and the number of keys that were read."""
        session, round, began_ns = self._session, self._load.round, self._session.world.now_ns()
        # Each workload has its own part of the session. No keys are read after the last round, because reads could
        # repair damage that the final checks must see.
        parts = [part for part in session.parts() if can_retire(part.workload) and round.has_more]
        keys = [(part, self._choose_keys(part, READ_KEYS_MAX)) for part in parts]
        further = [self._list_written_keys(part, own) for part, own in keys]
        compared = [
            (part, key)
            for part in session.parts()
            if compares_replicas(session.database, part.workload)
            for key in self._choose_keys(part, COMPARED_KEYS_MAX)
        ]
        lacks_write = self._suspect_lost_writes()
        awaited = lacks_write if self._judges_losses and keys else None
        async with (
            self._reading_victims(keys),
            self._comparisons.comparing(compared, rest, awaited, is_last=False) as comparison,
        ):
            if not self._watcher.comes_before_reads:
                problem = problem or await self._await_nodes()
        session.cluster.patience.give_up(began_ns, *comparison.silent)
        problem = problem or await self._judge(comparison)
        if round.has_more:
            problem = problem or await self._comparisons.compare_members(round.number)
            for each in self._participants:
                problem = problem or await each.after_round(round.number, is_loaded=self.clients_work)
        read = 0
        for (part, own), more in () if problem else zip(keys, further, strict=True):
            read += await self._read_keys(part, own, more, comparison, lacks_write)
        return problem, read

    @asynccontextmanager
    async def _reading_victims(self, keys: Sequence[tuple[Session, Sequence[str]]]) -> AsyncGenerator[None]:
        """Reads some keys through each victim of the round. The end of the context waits for these reads."""
        tasks = [
            self._session.world.spawn(
                audit(part, own[:VICTIM_KEYS], [node], patience_seconds=self._find_patience_seconds(node)),
                name="victim",
            )
            for node in dict.fromkeys(reversed(self._nemesis.effects.victims))
            for part, own in keys
        ]
        try:
            yield
            for task in tasks:
                await task
        finally:
            for task in tasks:
                task.cancel()

    def _find_patience_seconds(self, victim: str) -> float:
        is_standby = self._session.cluster.formation.refuses_by_design(victim)
        return 0 if is_standby else self.rejoin_elections * self._session.test.election_ns / SECOND

    def _choose_keys(self, part: Session, count: int) -> list[str]:
        return self._keys.choose_for_round(part.workload, min(count, self.keys_max))

    def _list_written_keys(self, part: Session, chosen: Sequence[str]) -> list[str]:
        """Returns the further keys that must be read, so that all writes of the round are judged."""
        keys = self._keys
        if not self._judges_losses or keys.written_ns.keys() <= {*chosen}:
            return []
        idle = keys.choose_for_round(part.workload, READ_KEYS_MAX + OLDER_KEYS)
        return [key for key in idle[:READ_KEYS_MAX] if key in keys.written_ns and key not in chosen]

    async def _read_keys(
        self,
        part: Session,
        compared: Sequence[str],
        further: Sequence[str],
        comparison: Comparison,
        lacks_write: LacksWrite,
    ) -> int:
        """Reads the keys of a round, so that checkers can judge them. Returns how many could be read."""
        keys = [*compared, *further]
        watcher, ledger = self._watcher, self._ledger
        may_settle = self._judges_losses and (watcher.has_seen_agreement or not watcher.comes_before_reads)
        settled = {key for key in keys if may_settle and comparison.is_settled(key)}
        meta = {"settled": True, **comparison.settled_quorum}
        unread = await audit(part, keys, meta=dict.fromkeys(settled, meta))
        shown = {key: ledger.answers[key] for key in keys if key not in unread and key in ledger.answers}
        if may_settle and not isinstance(comparison, Answers):
            await self._read_again(part, [key for key in shown if key not in settled], lacks_write)
        elif may_settle:
            lacking = [
                key for key, ids in shown.items() if ledger.has_awaited(key, ids) or lacks_write(key, ids)
            ]
            settled |= await self._await_writes(part, [key for key in lacking if key in further], lacks_write)
            # As in the final reads, a write is lost only if no node shows it. The nodes may have agreed by chance.
            lacking = [key for key in lacking if key in settled]
            for node in part.world.nodes if lacking else ():
                await audit(part, lacking, [node], meta=dict.fromkeys(lacking, meta))
            ledger.note_wait(lacking, part.world.now_ns())
        return len(keys) - len(unread)

    async def _read_again(self, part: Session, keys: Sequence[str], lacks_write: LacksWrite) -> None:
        """Settles the keys whose answers lack a write, if the nodes show their hints. The replicas may still differ."""
        if lacking := [key for key in keys if lacks_write(key, self._ledger.answers[key])]:
            lacking, n = await self._comparisons.await_hints(lacking), part.test.workload_options.n
            await audit(part, lacking, meta={key: {"settled": True, "r": n, "pr": n} for key in lacking})

    async def _await_writes(self, part: Session, keys: Sequence[str], lacks_write: LacksWrite) -> set[str]:
        """Compares keys whose answers lack a write, and waits for it. Returns the keys that have settled."""
        if not keys:
            return set()
        answers = await self._comparisons.await_answers(
            [(part, key) for key in keys], lacks_write, is_last=False
        )
        return {*filter(answers.is_settled, keys)}

    def _suspect_lost_writes(self) -> LacksWrite:
        """Returns a function that says whether the ids of an answer lack an acknowledged write of their key.

        It reads the history only if the ledger has a suspicion, because that is too expensive for every round.
        """
        session = self._session

        @cache
        def read_history() -> LacksWrite:
            try:
                return lacks_writes(read_journal(session.journal.bytes()))
            except Undecidable:  # the checker reports this
                return lambda key, ids: False

        return lambda key, ids: self._ledger.may_lack_write(key, ids) and read_history()(key, ids)

    async def _await_nodes(self) -> str:
        """Waits until all nodes serve clients, and the cluster has formed. Returns what is wrong if that takes too long."""
        session, world = self._session, self._session.world
        patience, began_ns = session.cluster.patience, world.now_ns()
        limit_ns = patience.find_limit_ns(max(session.test.recovery_ns, world.restart_ns))
        while True:
            absent = await world.absent()
            late = {node: why for node, why in absent.items() if why != EXITED}
            if len(absent) == len(world.nodes) and not late:
                return "no node was running"
            if not late and await session.cluster.formation.has_formed():
                patience.note_recovery()
                return ""
            if world.now_ns() >= began_ns + limit_ns:
                break
            await world.sleep(max(NODES_PAUSE_NS_MIN, int((world.now_ns() - began_ns) * NODES_PAUSE_SHARE)))
        patience.give_up(began_ns, *(late or [CLUSTER]))
        if late:
            return f"{', '.join(late)} did not serve clients for {limit_ns / SECOND:g} s ({next(iter(late.values()))})"
        return f"the cluster did not form for {limit_ns / SECOND:g} s{session.cluster.formation.problem}"

    async def _judge(self, comparison: Comparison) -> str:
        """Returns why the run cannot go on after this comparison, or ""."""
        session, must_agree = self._session, self._comparisons.must_agree(comparison)
        if isinstance(comparison, Answers):
            self._keys.wanted += comparison.differing_keys if must_agree else []
            for node in comparison.silent:
                error = comparison.errors[node]
                return f"{node} did not answer reads for {session.test.recovery_time_seconds:g} s ({error})"
        await self._end_heal(comparison.difference, must_agree=must_agree)
        return self._describe(self._watcher.proof or (comparison.difference if must_agree else ""))

    async def _end_heal(self, difference: str, *, must_agree: bool) -> None:
        await self._watcher.end_heal(gives_up=bool(difference))

    def _describe(self, difference: str) -> str:
        return difference and f"{difference} when the time for the recovery was over"
