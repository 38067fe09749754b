"""Finds a cluster that accepts no write while a single node is away, although it guarantees a failover."""

from collections.abc import Iterator

from msgspec.structs import replace

from sunder.checkers.health.errors import is_answer
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.health.incidents import Incident, IncidentKind
from sunder.checkers.health.recovery import ATTEMPTS_MIN, advise_restart
from sunder.checkers.verdict import Anomaly, Step, anomaly
from sunder.history.history import History, Operation, get_guarantee_options
from sunder.history.op import SETTLE
from sunder.nemeses.harm import Harm
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.operations import is_write
from sunder.timeline.steps import description, evidence

NO_FAILOVER = "no-failover"

AWAY = {
    Harm.DOWN: "dead",
    Harm.DOWN | Harm.UNSYNCED_LOST: "without power",
    Harm.FROZEN: "paused",
    Harm.CUT: "cut off",
}
"""The harms that take a node away, and do nothing else to it."""

HALF_ALIVE = {"deaf": "could send but not receive", "hung-disk": "had a disk that hung"}
SYNC_SECONDS = 0.001
"""The nominal duration of one fsync, which `slow-fsync` multiplies by its factor."""


def find_missed_failovers(history: History, excuses: Excuses) -> Iterator[Anomaly]:
    """Judges each fault that has hit one node of a settled cluster, until the next step or the end of the history."""
    declared = get_guarantee_options(history, "availability")
    if not (seconds_max := declared.get("failover_seconds_max")):
        return
    steps = [op for op in history.nemesis if op.parent is None]
    ends = [op.invoke for op in steps[1:]]
    if "heal" not in history.phases:  # the run has stopped, or it goes on
        ends.append(history.event(len(history) - 1))
    for before, fault, after in zip([None, *steps], steps, ends, strict=False):
        due_ns = fault.end_ns + seconds_max * 1e9
        is_settled = before is None or (before.f == SETTLE and evidence(before).get("verified"))
        is_alone = is_settled and evidence(fault).get("verified")
        node, state = _find_absent_node(history, fault, seconds_max)
        if not (
            is_alone and due_ns < after.time and state in (*AWAY.values(), *declared.get("failover_if", ()))
        ):
            continue
        # A write that has timed out has no `end`, because it may still take effect.
        ended = (op for op in history.client if op.complete and op.complete.index <= after.index)
        writes = [op for op in ended if fault.end < op.index and _is_write(op)]
        late_ns = (fault.end_ns + due_ns) / 2
        # The absent node may finish some writes before it notices the fault. But if only its disk hangs, such a write
        # shows that it can serve without the disk.
        counted = (op for op in writes if op.node != node or op.invoke.time > late_ns or state == "hung-disk")
        if any(op.type == "ok" or is_answer(op) for op in counted):
            continue
        refused = [op for op in writes if op.node != node]
        # Perhaps only the new leader accepts writes, so each node must have been asked.
        asked = {op.node for op in refused if op.invoke.time > late_ns}
        if (
            len(refused) >= ATTEMPTS_MIN
            and refused[-1].end_ns > due_ns
            and {*asked, node} >= {*history.header.serving}
            and not excuses.excuse(Incident((IncidentKind.NO_FAILOVER,), Span(fault.invoke.time, after.time)))
        ):
            how = HALF_ALIVE.get(state) or f"was {state}"
            message = (
                f"No failover: while only {node} {how}, the other nodes accepted none of {len(refused)} writes "
                f"in {(refused[-1].end_ns - fault.end_ns) / 1e9:.0f} s ({refused[-1].error})"
            )
            witness = [(fault, "the only fault"), *_choose_attempts(refused)]
            if state in HALF_ALIVE:
                message += (
                    f". It declares `fails_over`; if that excludes this case, add `no_failover_if: [{state}]`"
                )
            found = anomaly(
                NO_FAILOVER, None, message + advise_restart(history), witness, obligation="availability"
            )
            yield replace(found, origin=state) if state in HALF_ALIVE else found


def _choose_attempts(refused: list[Operation]) -> list[Step]:
    """Returns enough attempts to prove the anomaly, so that shrinking keeps them. Each node's last one is among them."""
    first, last = refused[0], refused[-1]
    of_nodes = {op.node: op for op in refused}.values()
    chosen = [*{op.index: op for op in (first, last, *of_nodes, *reversed(refused))}.values()]
    others = chosen[2 : max(ATTEMPTS_MIN, 1 + len(of_nodes))]
    return [
        (first, "the first attempt"),
        (last, "the last attempt"),
        *((op, "another attempt") for op in others),
    ]


def list_untested_states(history: History) -> list[str]:
    """Says which parts of a declared failover the run has not tested."""
    declared = get_guarantee_options(history, "availability")
    if declared.get("failover_seconds_max") == 0:
        return ["the failover, because only a run with --dense and at least three nodes tests it"]
    if not declared.get("failover_if"):
        return []
    faults = (op for op in history.nemesis if evidence(op).get("verified"))
    tested = {_find_absent_node(history, op, declared.get("failover_seconds_max") or 0)[1] for op in faults}
    missing = [each for each in declared["failover_if"] if each not in tested]
    return (
        [f"the failover from a half-alive node ({', '.join(missing)}), because no fault caused that"]
        if missing
        else []
    )


def _is_write(op: Operation) -> bool:
    # The absent node's client may hold a lock. A `cas` that finds another value has only read.
    return (
        op.parent is None
        and op.error_class != "unchanged"
        and op.f not in ("acquire", "release")
        and is_write(op)
    )


def _find_absent_node(history: History, fault: Operation, seconds_max: float) -> tuple[str, str]:
    """Returns the one node that a fault has taken away, with a value of AWAY or a key of HALF_ALIVE. Otherwise, returns "" twice."""
    about, nodes = description(fault), history.header.nodes
    blocked = {(a, b) for a, b in about.get("blocked", ())}
    harm = timeline_of(history).harm_of(fault) & ~Harm.SHUTDOWN
    for node in nodes:
        inward = {(other, node) for other in nodes if other != node}
        is_named = [*about.get("nodes", ())] == [node]
        is_isolated = blocked == inward | {(b, a) for a, b in inward}
        if harm in AWAY and (is_isolated if harm is Harm.CUT else is_named):
            return node, AWAY[harm]
        if harm is Harm.CUT and blocked == inward:
            return node, "deaf"
        if is_named and about.get("factor", 0) * SYNC_SECONDS > seconds_max:
            return node, "hung-disk"
    return "", ""
