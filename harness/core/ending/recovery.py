"""The recovery at the end of a run: all faults have ended, and the cluster serves every kind of operation again."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from sunder.checkers.dynamo.lost_writes import lacks_writes
from sunder.harness.core.cluster.patience import CLUSTER
from sunder.harness.core.ending.final_reads import read_final_state
from sunder.harness.core.ending.late_operations import RECOVERY_NS_MIN, perform_every_kind
from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.replicas.answers import Answers, LacksWrite
from sunder.harness.core.replicas.comparisons import Comparisons
from sunder.harness.core.replicas.inspected import Repairs
from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.replicas.watcher import Watcher
from sunder.harness.core.session import Session
from sunder.harness.core.spec.guarantees import Checks, compares_replicas
from sunder.harness.core.spec.inspector import OBSERVE_EVERY_NS, Inspector, Moment
from sunder.history.cluster_state import EXITED
from sunder.history.history import History, Undecidable
from sunder.workloads.pass_through import PassThrough

RETIRED_KEYS_MAX = 600
"""At most this many retired keys are compared too, if the run no longer knows all of its keys."""


class Recovery:
    """`read_history` returns at least the recent history. Reads that only time the convergence use `timed_keys_max` keys."""

    def __init__(
        self,
        session: Session,
        keys: Keys,
        inspector: Inspector,
        ledger: Ledger,
        watcher: Watcher,
        comparisons: Comparisons,
        read_history: Callable[[], Awaitable[History]],
        timed_keys_max: int,
    ) -> None:
        self._session, self._keys, self._inspector, self._ledger = session, keys, inspector, ledger
        self._watcher, self._comparisons = watcher, comparisons
        self._read_history, self._timed_keys_max = read_history, timed_keys_max
        self._late_keys: dict[str, list[str]] = {}

    async def recover(self, rest: Moment) -> None:
        """Waits until all nodes serve clients and all replicas agree, or until the time for this is over."""
        session, watcher, comparisons = self._session, self._watcher, self._comparisons
        if watcher.comes_before_reads:  # every read from here on may repair a replica
            await watcher.await_replicas(rest)
            for part in session.parts():
                await self._inspector.before_final_reads(self._keys.list_final(part.workload))
        parts = [part for part in session.parts() if compares_replicas(session.database, part.workload)]
        must_agree = watcher.promise.must_agree
        keys = [(part, key) for part in parts for key in self._choose_keys(part, must_agree=must_agree)]
        lacks_write = await self._suspect_lost_writes() if parts and watcher.promise.judges_losses else None
        async with comparisons.comparing(keys, rest, lacks_write, is_last=True) as comparison:
            late_keys, absent = await self._wait_for_nodes(rest)
            comparison.ready_ns = session.world.now_ns()
            # These writes came after the heal, so they do not count for the convergence time.
            if keys := [(part, key) for part in parts for key in late_keys.get(part.workload.name, ())]:
                lacks_write = lacks_write and await self._suspect_lost_writes()
                (await comparisons.await_answers(keys, lacks_write, is_last=True)).record_differences()
            await watcher.await_agreement(
                Repairs(self._inspector), is_owed=not absent.keys() >= {*session.world.nodes}
            )
        self._inspector.after_recovery()
        if absent:
            session.recorder.observe("absent", absent)
        if isinstance(comparison, Answers):
            comparison.record_summary()
            comparison.record_differences()
        await watcher.end_heal(gives_up=True)
        self._late_keys = late_keys

    async def read_keys(self, part: Session) -> None:
        """Makes the final reads of a workload, also of the keys that clients have used after the heal."""
        keys = [*self._keys.list_final(part.workload), *self._late_keys.get(part.workload.name, ())]
        await read_final_state(part, [*dict.fromkeys(keys)], self._inspector, self._watcher)

    def _choose_keys(self, part: Session, *, must_agree: bool) -> list[str]:
        """Returns the keys to compare.

        A few are enough if the comparison only measures the convergence time, and the final reads do not have to wait for
        the replicas.
        """
        keys = [
            *dict.fromkeys(
                [*self._keys.list_final(part.workload), *self._keys.list_retired()[:RETIRED_KEYS_MAX]]
            )
        ]
        guarantees = Checks.of(part.database).guarantees_by_checker(part.workload)
        needs_all = must_agree or guarantees.get("linearizability") is not True
        return keys if needs_all else keys[-self._timed_keys_max :]

    async def _suspect_lost_writes(self) -> LacksWrite | None:
        """Returns a function that says whether an answer lacks an acknowledged write that the run has not awaited yet."""
        with suppress(Undecidable):  # the checker reports this
            lacks_write = lacks_writes(await self._read_history())
            return lambda key, ids: lacks_write(key, ids) and not self._ledger.has_awaited(key, ids)
        return None

    async def _wait_for_nodes(self, rest: Moment) -> tuple[dict[str, list[str]], dict[str, str]]:
        """Waits until all nodes serve clients, and the cluster has formed. Then uses each workload once more.

        Returns the keys that each workload has used, and the nodes that are absent.
        """
        session, test, world = self._session, self._session.test, self._session.world
        late_keys, began, in_a_row, formed = dict[str, list[str]](), world.now_ns(), 0, False
        quiet_ns = rest.at_ns
        absent: dict[str, str] = {}
        late: set[str] = set()
        """The absent nodes that may still come back."""
        # A node that has just been restarted may need longer than the time that the user allows for the recovery.
        longest_ns = max(test.recovery_ns, world.restart_ns)
        patience = session.cluster.patience
        limits_ns = {
            each: patience.find_limit_ns(longest_ns, each) for each in (CLUSTER, *world.nodes, *test.watched)
        }
        awaited, was_late = [CLUSTER], False
        while world.now_ns() - began < max((limits_ns[each] for each in awaited), default=test.recovery_ns):
            # The pause also lets the comparison look at the replicas before clients write again.
            await world.sleep(0 if session.has_failed.is_set() and not was_late else OBSERVE_EVERY_NS)
            absent = await world.absent()
            late = {node for node, reason in absent.items() if reason != EXITED}
            formed = await session.cluster.formation.has_formed()
            awaited = [*late] or ([] if formed else [CLUSTER])
            if was_late and not awaited:
                patience.note_recovery()
            was_late = bool(awaited)
            if formed and not late_keys and not late:
                late_keys = await self._use_workloads()
                if isinstance(session.workload, PassThrough):  # it has written keys that the final reads need
                    quiet_ns = world.now_ns()
            in_a_row = 0 if awaited else in_a_row + 1
            is_calm = in_a_row >= 2 and world.now_ns() - quiet_ns >= RECOVERY_NS_MIN
            if is_calm or (in_a_row and session.has_failed.is_set()):
                break
            if absent.keys() >= {*world.nodes} and not late:
                break  # no node can come back
        patience.give_up(began, *awaited)
        if late and formed and not late_keys:
            late_keys = await self._use_workloads()
        return late_keys, absent

    async def _use_workloads(self) -> dict[str, list[str]]:
        """Performs every kind of operation of each workload, and returns the keys that were used, by workload.

        Skips workloads with a user's model. Their operations may overwrite anything, so they run after the final reads
        instead.
        """
        parts = (part for part in self._session.parts() if not part.workload.has_model)
        return {part.workload.name: await perform_every_kind(part, self._keys) for part in parts}
