"""Finds a cluster that accepts no write while a single node is away, although it guarantees a failover."""

from collections.abc import Iterator
from itertools import pairwise

from sunder.checkers.health.errors import READS, is_answer
from sunder.checkers.health.faults import description, evidence, family_of
from sunder.checkers.health.outages import kind_of
from sunder.checkers.health.recovery import ATTEMPTS_MIN
from sunder.checkers.observations import list_exits
from sunder.checkers.verdict import Anomaly, anomaly, get_guarantee_options
from sunder.history.history import History, Operation
from sunder.history.op import MAINTENANCE, SETTLE

AWAY = {
    "kill": "dead",
    "stop": "stopped",
    "power-loss": "without power",
    "pause": "paused",
    "partition": "cut off",
}

MAY_CHANGE_NOTHING = ("assign", "dequeue", "drain")
"""These operations are no reads, but their success does not show that the cluster accepts writes."""

WEAKENING = ("membership", "rot", "fsync")
"""After these families, a cluster may have settled with a member less, or with damage that nobody has met yet."""


def find_missed_failovers(history: History) -> Iterator[Anomaly]:
    """Judges each fault that has hit one node of a settled cluster, until the next step of the nemesis."""
    if not (seconds_max := get_guarantee_options(history, "availability").get("failover_seconds_max")):
        return
    steps = [op for op in history.nemesis if family_of(op) != MAINTENANCE and op.parent is None]
    crashed_ns = min((each.at_ns for each in list_exits(history) if not each.cause), default=float("inf"))
    for before, (fault, after) in zip([None, *steps], pairwise(steps), strict=False):
        if family_of(fault) in WEAKENING or crashed_ns < after.invoke.time:
            return  # a second node may be missing
        due_ns = fault.end_ns + seconds_max * 1e9
        is_settled = before is None or (before.f == SETTLE and evidence(before).get("verified"))
        is_alone = is_settled and evidence(fault).get("verified")
        if not (is_alone and due_ns < after.invoke.time and (node := _find_absent_node(history, fault))):
            continue
        # A write that has timed out has no `end`, because it may still take effect.
        ended = (op for op in history.client if op.complete and op.complete.index < after.index)
        writes = [op for op in ended if fault.end < op.index and _is_write(op)]
        if any(op.type == "ok" or is_answer(op) for op in writes):
            continue
        refused = [op for op in writes if op.node != node]
        # Perhaps only the new leader accepts writes, so each node must have been asked.
        asked = {op.node for op in refused if op.invoke.time > (fault.end_ns + due_ns) / 2}
        if (
            len(refused) >= ATTEMPTS_MIN
            and refused[-1].end_ns > due_ns
            and {*asked, node} >= {*history.header.serving}
        ):
            message = (
                f"No failover: while only {node} was {AWAY[fault.f]}, the other nodes accepted none of {len(refused)} writes "
                f"in {(refused[-1].end_ns - fault.end_ns) / 1e9:.0f} s ({refused[-1].error})"
            )
            witness = [
                (fault, "the only fault"),
                (refused[0], "the first attempt"),
                (refused[-1], "the last attempt"),
            ]
            yield anomaly("no-failover", None, message, witness, obligation="availability")


def _is_write(op: Operation) -> bool:
    # The absent node's client may hold a lock.
    return (
        op.parent is None
        and op.f not in ("acquire", "release", *MAY_CHANGE_NOTHING)
        and kind_of(op) not in READS
    )


def _find_absent_node(history: History, fault: Operation) -> str:
    """Returns the one node that a fault has taken away completely, or ""."""
    about, nodes = description(fault), history.header.nodes
    blocked = {(a, b) for a, b in about.get("blocked", ())}
    for node in nodes if fault.f in AWAY else ():
        own = {link for other in nodes if other != node for link in ((node, other), (other, node))}
        if [*about.get("nodes", ())] == [node] or blocked == own:
            return node
    return ""
