"""The recovery at the end of a run: all faults have ended, and the cluster serves every kind of operation again."""

from collections.abc import Sequence
from contextlib import suppress

from sunder.checkers.dynamo.lost_writes import lacks_writes
from sunder.harness.core.cluster.patience import CLUSTER
from sunder.harness.core.rounds.comparison import Comparison, InspectedComparison, KeyComparison
from sunder.harness.core.rounds.late_operations import RECOVERY_NS_MIN, perform_every_kind
from sunder.harness.core.rounds.settle import QUICK_KEYS_MAX
from sunder.harness.core.rounds.stopwatch import Stopwatch
from sunder.harness.core.session import Session
from sunder.harness.core.spec.guarantees import Checks, compares_replicas
from sunder.harness.core.spec.inspector import OBSERVE_EVERY_NS
from sunder.history.cluster_state import EXITED
from sunder.history.excerpt import Excerpt
from sunder.history.history import History, Undecidable
from sunder.history.journal import read_journal
from sunder.workloads.pass_through import PassThrough

RETIRED_KEYS_MAX = 600
"""At most this many retired keys are compared too, if the run no longer knows all of its keys."""


async def recover(session: Session, stopwatch: Stopwatch | None) -> dict[str, list[str]]:
    """Waits until all nodes serve clients and all replicas agree, or until the time for this is over.

    Returns for each workload the keys that clients used after the heal.
    """
    parts = [part for part in session.parts() if compares_replicas(session.database, part.workload)]
    comparison = Comparison(session, stopwatch)
    if parts:
        keys = [(part, key) for part in parts for key in _choose_keys(part, must_agree=comparison.must_agree)]
        comparison = await _compare_keys(session, stopwatch, keys)
    elif stopwatch and session.test.observes and session.inspector.sees_differences:
        comparison = InspectedComparison(session, stopwatch, is_loaded=False, is_last=True)
    comparing = session.world.spawn(comparison.run(), name="comparison")
    try:
        late_keys = await _wait_for_nodes(session)
        comparison.nodes_are_back()
        # These writes came after the heal, so they do not count for the convergence time.
        if keys := [(part, key) for part in parts for key in late_keys.get(part.workload.name, ())]:
            late = await _compare_keys(session, None, keys)
            late.nodes_are_back()
            await late.run()
            late.record_differences()
        await comparing
    finally:
        comparing.cancel()
    if isinstance(comparison, KeyComparison):
        comparison.record_summary()
        comparison.record_differences()
    return late_keys


def _choose_keys(part: Session, *, must_agree: bool) -> list[str]:
    """Returns the keys to compare.

    A few are enough if the comparison only measures the convergence time, and the final reads do not have to wait for
    the replicas.
    """
    keys = [*dict.fromkeys([*part.list_final_keys(), *part.keys.list_retired()[:RETIRED_KEYS_MAX]])]
    guarantees = Checks.of(part.database).guarantees_by_checker(part.workload)
    needs_all = must_agree or part.test.pace.is_thorough or guarantees.get("linearizability") is not True
    return keys if needs_all else keys[-QUICK_KEYS_MAX:]


async def _compare_keys(
    session: Session, stopwatch: Stopwatch | None, keys: Sequence[tuple[Session, str]]
) -> KeyComparison:
    """Prepares a comparison that also waits for acknowledged writes, if their loss would be an anomaly."""
    comparison = KeyComparison(session, stopwatch, keys)
    if comparison.judges_losses:
        with suppress(Undecidable):  # the checker reports this
            comparison.await_writes(lacks_writes(await _read_recent_history(session)), is_last=True)
    return comparison


async def _read_recent_history(session: Session) -> History:
    if not session.has_windows:
        return read_journal(session.journal.bytes())
    return Excerpt(session.header, (await session.ask_judge("latest")).latest)


async def _wait_for_nodes(session: Session) -> dict[str, list[str]]:
    """Waits until all nodes serve clients, the cluster has formed, and the inspector sees no unfinished repairs."""
    test, world = session.test, session.world
    late_keys, began, in_a_row, formed = dict[str, list[str]](), world.now_ns(), 0, False
    quiet_ns = began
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
        await world.sleep(OBSERVE_EVERY_NS)
        absent = await world.absent()
        late = {node for node, reason in absent.items() if reason != EXITED}
        formed = await session.cluster.formation.has_formed()
        awaited = [*late] or ([] if formed else [CLUSTER])
        if was_late and not awaited:
            patience.note_recovery()
        was_late = bool(awaited)
        if formed and not late_keys and not late:
            late_keys = await _use_workloads(session)
            if isinstance(session.workload, PassThrough):  # it has written keys that the final reads need
                quiet_ns = world.now_ns()
        recovered = formed and not late and await session.inspector.is_settled()
        in_a_row = in_a_row + 1 if recovered else 0
        if in_a_row >= 2 and world.now_ns() - quiet_ns >= RECOVERY_NS_MIN:
            break
        if absent.keys() >= {*world.nodes} and not late:
            break  # no node can come back
    patience.give_up(began, *awaited)
    if late and formed and not late_keys:
        late_keys = await _use_workloads(session)
    session.inspector.after_recovery()
    if absent:
        session.recorder.observe("absent", absent)
    return late_keys


async def _use_workloads(session: Session) -> dict[str, list[str]]:
    """Performs every kind of operation of each workload, and returns the keys that were used, by workload.

    Skips workloads with a user's model. Their operations may overwrite anything, so they run after the final reads
    instead.
    """
    parts = (part for part in session.parts() if not part.workload.has_model)
    return {part.workload.name: await perform_every_kind(part) for part in parts}
