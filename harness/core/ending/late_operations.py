"""Continues a workload after the last heal, until every kind of operation has succeeded again."""

from contextlib import closing
from functools import partial
from itertools import islice

from msgspec.structs import replace

from sunder.harness.core.cluster.patience import CLUSTER
from sunder.harness.core.interpreter import RETRY_NS
from sunder.harness.core.keys.keys import Keys, can_retire
from sunder.harness.core.keys.new_keys import explain_unusable_keys
from sunder.harness.core.keys.reads import audit
from sunder.harness.core.session import Session
from sunder.harness.core.spec.client import has_method
from sunder.harness.core.spec.parts import Replication
from sunder.history.generator import sequence, skip_operations
from sunder.history.own_keys import AFTER_HEAL
from sunder.timeline.operations import kind_of_request
from sunder.workloads.pass_through import PassThrough

RECOVERY_NS_MIN = 2_500_000_000
"""The minimum time to wait for the recovery. Nodes that seem settled may still begin repairs during this time."""

LATE = "late-{}"
"""The names of the clients that work after the heal."""

FIRST = 1_000_000_000
"""The number of the first operation. It is so high that all written values are new."""

OPERATIONS_MAX = 60
"""After this many operations, clients go on only while a kind of operation fails with an error."""


async def perform_every_kind(session: Session, keys: Keys) -> list[str]:
    """Sends operations of the session's workload, one at a time. Returns the keys to compare and to read.

    Operations that replace a value use a new key, so that the final reads still see the effects of the faults.
    """
    test, workload, world = session.test, session.workload, session.world
    is_direct = isinstance(workload, PassThrough)
    overwrites = not is_direct or (can_retire(workload) and "put" in workload.operations)
    options = replace(test.workload_options, hold_seconds=0, keys=1 if overwrites else test.keys)
    generator = skip_operations(workload.generator(options), FIRST)
    if generator is None or workload.proves_recovery or (test.schedule and test.schedule.keys):
        return []
    has_new_key = overwrites and await _can_use_new_key(session, keys)
    if overwrites and not has_new_key:
        await audit(session, workload.keys(options))  # read the keys first, because a write could hide a loss
    if is_direct:  # the client may lack the methods that its own `load` never chooses
        offered = {f for f, count in session.recorder.served.items() if count}
        sample = islice(sequence(generator, session.draw), OPERATIONS_MAX)
        missing = {kind_of_request(ask.f, ask.value) for ask in sample if ask.f in offered}
    else:
        offered = {*workload.operations}
        missing = {f for f in offered if f != "delete" or has_method(session.database.client, f)}
    used, failing, names = list[str](), set[str](), map(LATE.format, session.late_clients)
    patience, began_ns = session.cluster.patience, world.now_ns()
    own_limit_ns = max(test.recovery_ns + RECOVERY_NS_MIN, world.restart_ns)
    end_ns = began_ns + patience.find_limit_ns(own_limit_ns, CLUSTER)
    invokers = partial(session.invoker, options=options)
    with closing(session.open_client(lambda: next(names), world.nodes, invokers=invokers)) as client:
        # Each attempt takes the next operation, because a write without an answer must not be repeated.
        for number, ask in enumerate(sequence(generator, session.draw)):
            if not (missing if number < OPERATIONS_MAX else missing & failing) or world.now_ns() > end_ns:
                break
            if is_direct and ask.f not in offered:
                continue
            done = await client.perform(replace(ask, key=AFTER_HEAL.format(ask.key)) if has_new_key else ask)
            if done.key is not None and (overwrites or can_retire(workload)):
                used.append(done.key)
            kind = kind_of_request(done.f, ask.value)
            if done.type == "ok":
                missing.discard(kind)
            else:
                (failing.discard if done.error_class == "unchanged" else failing.add)(kind)
                await world.sleep(RETRY_NS)
    if not missing:
        patience.note_service(CLUSTER)
    elif world.now_ns() > end_ns:  # any node that does serve will show that at once
        patience.give_up(began_ns, *world.nodes)
    return [*dict.fromkeys(used)]


async def _can_use_new_key(session: Session, keys: Keys) -> bool:
    if keys.are_fixed:
        return False
    # If this run retires keys, `NewKeyProof` has already shown that new keys work. A database with an inspector is not
    # tested, because the inspector would find the test's keys, which the history does not explain.
    is_known = keys.lifetime is not None or not Replication.of(session.database).read_every_node
    return is_known or not await explain_unusable_keys(session)
