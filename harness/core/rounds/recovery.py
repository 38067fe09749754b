"""The recovery at the end of a run: all faults have ended, and the cluster serves clients again, also with a new key."""

from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import count

import msgspec

from sunder.checkers.registers.lost_writes import lacks_writes
from sunder.checkers.verdict import Undecidable
from sunder.harness.core.interpreter import RETRY_NS
from sunder.harness.core.rounds.comparison import Comparison, InspectedComparison, KeyComparison
from sunder.harness.core.rounds.stopwatch import Stopwatch
from sunder.harness.core.session import Session
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.guarantees import compares_replicas
from sunder.harness.core.spec.inspector import OBSERVE_EVERY_NS
from sunder.history.cluster_state import EXITED
from sunder.history.excerpt import Excerpt
from sunder.history.generator import sequence, skip_operations
from sunder.history.history import History
from sunder.history.journal import read_journal
from sunder.workloads.pass_through import PassThrough

RECOVERY_NS_MIN = 2_500_000_000
"""The minimum time to wait for the recovery. Nodes that seem settled may still begin repairs during this time."""

LATE = "late-{}"
"""The names of the clients that use a new key after the heal."""

NEW_KEY = "{}-after-heal"
"""The name of a key that is used only after the heal."""

NEW_KEY_FIRST = 1_000_000_000
"""The number of the first operation on the new key. It is so high that all written values are new."""

NEW_KEY_OPERATIONS_MAX = 60
"""After this many operations, clients go on only while a kind of operation fails with an error."""

RETIRED_KEYS_MAX = 600
"""This many retired keys are compared too, if the run no longer knows all of them."""


async def recover(session: Session, stopwatch: Stopwatch | None) -> str:
    """Waits until all nodes serve clients and all replicas agree, or until the time for this is over.

    Returns the new key that clients used after the heal. Returns "" if there is none.
    """
    parts = [part for part in session.parts() if compares_replicas(session.database, part.workload)]
    comparison = Comparison(session, stopwatch)
    if parts:
        retired = session.keys.list_retired()[:RETIRED_KEYS_MAX]
        keys = [(part, key) for part in parts for key in dict.fromkeys([*part.list_final_keys(), *retired])]
        comparison = await _compare_keys(session, stopwatch, keys)
    elif stopwatch and session.test.observes and session.inspector.sees_differences:
        comparison = InspectedComparison(session, stopwatch, is_loaded=False, is_last=True)
    comparing = session.world.spawn(comparison.run(), name="comparison")
    try:
        new_key = await _wait_for_nodes(session)
        comparison.nodes_are_back()
        if new_key and parts:  # its writes came after the heal, so they do not count for the convergence time
            late = await _compare_keys(session, None, [(session, new_key)])
            late.nodes_are_back()
            await late.run()
            late.record_differences()
        await comparing
    finally:
        comparing.cancel()
    if isinstance(comparison, KeyComparison):
        comparison.record_summary()
        comparison.record_differences()
    return new_key


async def _compare_keys(
    session: Session, stopwatch: Stopwatch | None, keys: Sequence[tuple[Session, str]]
) -> KeyComparison:
    """Prepares a comparison that also waits for acknowledged writes, if their loss would be an anomaly."""
    comparison = KeyComparison(session, stopwatch, keys)
    if comparison.judges_losses:
        with suppress(Undecidable):  # the checker reports this
            comparison.await_writes(lacks_writes(await _read_recent_history(session)))
    return comparison


async def _read_recent_history(session: Session) -> History:
    if not session.has_windows:
        return read_journal(session.journal.bytes())
    return Excerpt(session.header, (await session.ask_judge("latest")).latest)


async def _wait_for_nodes(session: Session) -> str:
    """Waits until all nodes serve clients, the cluster has formed, and the inspector sees no unfinished repairs."""
    test, world = session.test, session.world
    new_key, began, in_a_row, formed = "", world.now_ns(), 0, False
    uses_new_key = not (session.keys.are_fixed or (test.schedule and test.schedule.keys))
    absent: dict[str, str] = {}
    late: set[str] = set()
    """The absent nodes that may still come back."""
    # A node that has just been restarted may need longer than the time that the user allows for the recovery.
    longest_ns = max(test.recovery_ns, world.restart_ns)
    while world.now_ns() - began < (test.recovery_ns if formed and not late else longest_ns):
        await world.sleep(OBSERVE_EVERY_NS)
        absent = await world.absent()
        late = {node for node, reason in absent.items() if reason != EXITED}
        formed = await session.cluster.formation.has_formed()
        if formed and uses_new_key and not new_key and not late:
            new_key = await _use_new_key(session)
        recovered = formed and not late and await session.inspector.is_settled()
        in_a_row = in_a_row + 1 if recovered else 0
        if in_a_row >= 2 and world.now_ns() - began >= RECOVERY_NS_MIN:
            break
        if len(absent) == len(world.nodes) and not late:
            break  # no node can come back
    if late and formed and uses_new_key and not new_key:
        new_key = await _use_new_key(session)
    session.inspector.after_recovery()
    if absent:
        session.recorder.observe("absent", absent)
    return new_key


async def _use_new_key(session: Session) -> str:
    """Continues the workload on a new key, until every kind of operation has succeeded once.

    This shows that the system works again after the faults. Other keys remain unchanged, so the final reads see the
    effects of the faults. Returns the new key, or "" if the workload cannot use one.
    """
    workload, world = session.workload, session.world
    # An operation of this workload may use several keys, so one new key is not enough.
    if isinstance(workload, PassThrough):
        return ""
    options = msgspec.structs.replace(session.test.workload_options, keys=1)
    # Values have to be unique, so continue with numbers that the clients cannot have reached.
    generator = skip_operations(workload.generator(options), NEW_KEY_FIRST)
    if generator is None:
        return ""
    new_key, missing, names = "", {*workload.operations}, map(LATE.format, count(1))
    failing = set[str]()
    if not has_method(session.database.client, "delete"):
        missing.discard("delete")
    end_ns = world.now_ns() + max(session.test.recovery_ns + RECOVERY_NS_MIN, world.restart_ns)
    invokers = partial(session.invoker, options=options)
    with closing(session.open_client(lambda: next(names), world.nodes, invokers=invokers)) as client:
        # Each attempt takes the next operation, because a write without an answer must not be repeated.
        for number, ask in enumerate(sequence(generator, session.draw)):
            wanted = missing if number < NEW_KEY_OPERATIONS_MAX else missing & failing
            if not wanted or not isinstance(ask.key, str) or world.now_ns() > end_ns:
                break
            new_key = NEW_KEY.format(ask.key)
            done = await client.perform(msgspec.structs.replace(ask, key=new_key))
            if done.type == "ok":
                missing.discard(done.f)
            else:
                (failing.discard if done.error_class == "unchanged" else failing.add)(done.f)
                await world.sleep(RETRY_NS)
    return new_key
