"""Finds the first damage in an invalid run on real nodes: when it began, which node differs, and which fault came before.

One lost write can cause thousands of anomalies, and most of them involve healthy nodes too. This file asks the same checker
again, with parts of the history:

- The shortest prefix of the history that is invalid contains the first anomaly.
- If the history is valid without the answers of one node, this node differs from the others.

It changes only how anomalies are ordered and described, never the verdict.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial

from msgspec.structs import replace

from sunder.checkers.health.ends import AFTERMATH_SECONDS
from sunder.checkers.registers.model import LOST_WRITE, STALE_READ
from sunder.checkers.registers.overwrites import WRITES, get_found_value
from sunder.checkers.verdict import (
    OPERATIONS_MAX,
    Anomaly,
    Checker,
    Valid,
    Verdict,
    is_about_own_operations,
)
from sunder.history.generator import SECOND
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import NEMESIS, PROBE
from sunder.nemeses.harm import TO_FILES, Harm
from sunder.timeline.episodes import Span, timeline_of
from sunder.timeline.operations import get_written_value
from sunder.timeline.steps import describe_failpoint

Judge = Callable[[History], Verdict]

DESTROYING = Harm.DOWN | Harm.MEMBERS | TO_FILES
"""The harms after which a node may lack data that it had before."""

READS = frozenset(["get", "read", "cas", "watch", "poll", "balances"])


def applies(history: History) -> bool:
    """Whether this is a run of a user's database, and small enough to be judged several times."""
    header = history.header
    return bool(history.phases) and not header.has_quorums and not header.simulated and not history.large


def with_first_anomaly(history: History, verdict: Verdict, judge: Judge, checker: type[Checker]) -> Verdict:
    """Moves the anomaly that became visible first to the front.

    Anomalies in operations that sunder added to the workload are chosen only if there are no others.
    """
    if len(verdict.anomalies) < 2:
        return verdict
    has_clients = not is_about_own_operations(history, verdict.anomalies[0])

    def select(anomalies: Iterable[Anomaly]) -> list[Anomaly]:
        return [each for each in anomalies if not (has_clients and is_about_own_operations(history, each))]

    if checker.first_anomaly == "by-write":
        # The final reads show these losses, so only the time of the write says which one came first.
        heal = history.phases.get("heal", NEVER)

        def written_at(anomaly: Anomaly) -> int:
            return max((i for i in anomaly.proof if i < heal and anomaly.is_loss), default=NEVER)

        first = min(select(verdict.anomalies), key=written_at)
        return replace(verdict, anomalies=(first, *(each for each in verdict.anomalies if each is not first)))
    first = min(select(verdict.anomalies), key=lambda each: _visible_at(history, each))
    # Most checkers describe only some of their anomalies, so an earlier one may be missing.
    low, high = 0, _visible_at(history, first)
    while low < high < len(history):
        middle = (low + high) // 2
        earlier = select(judge(history.with_events(history.between(0, middle + 1))).anomalies)
        if earlier:
            first, high = min(earlier, key=lambda each: _visible_at(history, each)), middle
        else:
            low = middle + 1
    others = [each for each in verdict.anomalies if each.proof != first.proof]
    anomalies = [first, *others][: len(verdict.anomalies)]
    if {each.kind for each in verdict.anomalies} - {each.kind for each in anomalies}:
        anomalies = [first, *others]
    more = max(0, verdict.more + len(verdict.anomalies) - len(anomalies))
    return replace(verdict, anomalies=tuple(anomalies), more=more)


def explain_damage(history: History, verdict: Verdict, judge: Judge) -> Verdict:
    """Adds the node that gives wrong answers, and the preceding fault, to the first anomaly.

    Relabels stale reads that are lost writes.
    """
    verdict = name_losses(verdict, partial(_as_loss, history))
    anomalies = [*verdict.anomalies]
    node = _differing_node(history, judge, anomalies[0])
    if node is None:  # the anomalies may have different causes, so the worst comes first
        anomalies.sort(key=lambda each: not each.is_loss)
    anomalies[0] = _with_context(history, anomalies[0], node)
    evidence = verdict.evidence | ({"differing_node": node} if node else {})
    return replace(verdict, evidence=evidence).reword(anomalies)


def name_losses(verdict: Verdict, examine: Callable[[Anomaly], Anomaly] = lambda each: each) -> Verdict:
    """Gives the kind `lost` to the stale reads that the final reads prove to be lost writes. `examine` may find more.

    The checker cannot do that itself, because a witness alone must give the same kind as the whole history.
    """
    if verdict.checker != "linearizability" or not verdict.anomalies:
        return verdict
    anomalies = tuple(
        replace(each, kind=LOST_WRITE.name) if each.newer_value == "gone" else examine(each)
        for each in verdict.anomalies
    )
    kinds = Counter[str](verdict.evidence.get("kinds") or {})
    kinds.update(each.kind for each in anomalies)
    kinds.subtract(each.kind for each in verdict.anomalies)
    return replace(verdict, anomalies=anomalies, evidence=verdict.evidence | {"kinds": dict(+kinds)})


def _visible_at(history: History, anomaly: Anomaly) -> int:
    """Returns the event with which the proof of an anomaly is complete."""
    return max((op.index if op.end == NEVER else op.end for op in history.at(anomaly.proof)), default=NEVER)


def _informs(op: Operation) -> bool:
    """Whether an answer reveals something about the data, beyond the fact that a write succeeded."""
    done = op.complete
    if done is None or done.type != "ok":
        return False
    return op.f in READS or done.value not in (None, op.invoke.value) or bool(done.meta.keys() - {"returned"})


def _differing_node(history: History, judge: Judge, first: Anomaly) -> str | None:
    """Returns the one node whose answers cause all anomalies: without them, the history is valid. Otherwise, returns None.

    At least two other nodes must have answered after the first anomaly began, because with only two nodes, either may
    be the wrong one. Also returns None if all nodes lack the same write at the end.
    """
    begin = min(first.proof, default=0)
    answering = {op.node for op in history.client if op.node and op.index >= begin and _informs(op)}
    last = [op for op in history.client if op.type == "ok" and op.key == first.key and op.meta.get("final")]
    is_lost_everywhere = first.is_loss and len({op.node for op in last}) > 1 == len(
        {repr(op.value) for op in last}
    )
    if len(answering) < 3 or is_lost_everywhere:
        return None
    suspects: list[str] = []
    for node in sorted(answering):
        events = {event.index: event for event in history.events}
        for op in history.client:
            if op.node == node and _informs(op):
                events[op.end] = replace(events[op.end], type="info", value=op.invoke.value, meta={})
        if judge(history.with_events(events.values())).valid is Valid.VALID:
            suspects.append(node)
    return suspects[0] if len(suspects) == 1 else None


def _destroying_fault(history: History, nodes: set[str | None], begin: int, end: int) -> Operation | None:
    """Returns the last fault between two events after which one of the nodes may lack data."""
    faults = (
        each.cause for each in reversed(timeline_of(history).select(DESTROYING)) if each.subject in nodes
    )
    return next((fault for fault in faults if begin < fault.end and fault.index < end), None)


def _with_context(history: History, anomaly: Anomaly, node: str | None) -> Anomaly:
    """Adds the node to the message, and a nearby fault to the witness. Only shrinking can show that a fault is the cause."""
    proof = [op for op in history.at(anomaly.proof) if op.process not in (NEMESIS, PROBE)]
    if not proof:
        return anomaly
    begin, end = proof[0].index, _visible_at(history, anomaly)
    if node is not None:
        fault = _destroying_fault(history, {node}, -1, end)
        relation = f"the latest fault of this kind on {node}"
        anomaly = replace(anomaly, message=f"{anomaly.message}; only {node} gives wrong answers")
    elif anomaly.kind == "rolled-back" and (fault := _wrong_clock(history, proof[:-1])):
        relation = "a clock was wrong during a write"
    elif anomaly.is_loss:
        # A write is most likely lost soon after it was made, on the node that acknowledged it.
        writes = [op for op in proof if not _informs(op)] or proof
        fault = _first_destroying_fault(history, writes[-1], end)
        relation = f"hit {writes[-1].node} during or after the write"
    else:
        fault = _destroying_fault(history, {op.node for op in proof}, begin, end)
        relation = "injected during or between these operations"
    if fault is None or len(anomaly.witness) >= OPERATIONS_MAX or len(anomaly.why) != len(anomaly.witness):
        return anomaly
    without = anomaly.without or ("",) * len(anomaly.witness)
    rows = sorted(
        [
            *zip(anomaly.witness, anomaly.why, without, strict=True),
            (fault.index, relation + describe_failpoint(fault), ""),
        ]
    )
    return replace(
        anomaly,
        witness=tuple(index for index, _, _ in rows),
        why=tuple(why for _, why, _ in rows),
        without=tuple(each for _, _, each in rows) if anomaly.without else (),
        context=tuple(sorted([*anomaly.context, fault.index])),
    )


def _wrong_clock(history: History, writes: list[Operation]) -> Operation | None:
    """Returns a clock fault that was active on a node while it made one of these writes."""
    for write in writes:
        during = Span(write.invoke.time, NEVER if write.type == "info" else write.end_ns)
        for each in reversed(timeline_of(history).select(Harm.CLOCK)):
            if each.subject == write.node and each.possible.overlaps(during):
                return each.cause
    return None


def _first_destroying_fault(history: History, write: Operation, end: int) -> Operation | None:
    """Returns the first fault after a write that may have destroyed it on the node that acknowledged it."""
    first = None
    while earlier := _destroying_fault(history, {write.node}, write.index, end):
        first, end = earlier, earlier.index
    return first


def keep_decided(history: History, verdict: Verdict) -> Verdict | None:
    """Removes the stale reads that may still turn out to be lost writes from the verdict on an unfinished run.

    Returns None if no anomaly is left.
    """
    if verdict.checker != "linearizability" or not (verdict.anomalies and applies(history)):
        return verdict
    decided = [_as_loss(history, each) for each in verdict.anomalies if _is_lost(history, each) is not None]
    return replace(verdict, anomalies=tuple(decided)) if decided else None


def _as_loss(history: History, anomaly: Anomaly) -> Anomaly:
    """Relabels a stale read as a lost write if the write is permanently gone."""
    if not _is_lost(history, anomaly):
        return anomaly
    lost = replace(anomaly, kind=LOST_WRITE.name, category=LOST_WRITE.category)
    if anomaly.suspects:  # its message already names both answers that may be wrong
        return lost
    message = anomaly.message.replace(str(STALE_READ), str(LOST_WRITE), 1)
    return replace(lost, message=f"{message}; no node ever returned the newer value again")


def _is_lost(history: History, anomaly: Anomaly) -> bool | None:
    """Whether a stale read shows a write that is permanently gone.

    Three conditions must hold. A fault hit the node that had acknowledged the write. No node ever returned the newer
    value again. And that node returned the older value afterwards, while no node was cut off or paused. Returns None if
    only the last condition is missing.
    """
    if anomaly.kind != STALE_READ.name:
        return False
    *earlier, read = history.at(anomaly.proof)
    if anomaly.newer_value != "missed" or read.f not in ("get", "cas"):
        return False
    ops, older = history.once(History.by_key).get(read.key, []), get_found_value(read)
    reads = [op for op in ops if op.f in ("get", "cas") and op.type == "ok"]
    # If only a read shows that the other value is newer, that read may be the wrong one.
    missed = {get_written_value(op) for op in earlier if op.f in WRITES} - {older}
    answer = False
    for write in (op for op in ops if op.f in WRITES and op.type == "ok" and get_written_value(op) in missed):
        if write.end >= read.index or not (fault := _first_destroying_fault(history, write, read.end)):
            continue
        later = [op for op in reads if op.index > max(fault.index, write.end)]
        if not any(get_found_value(op) == get_written_value(write) for op in later if op.index >= read.index):
            own = (op for op in later if op.node == write.node and get_found_value(op) == older)
            if not all(_may_meet_old_leader(history, op) for op in own):
                return True
            answer = None
    return answer


def _may_meet_old_leader(history: History, read: Operation) -> bool:
    """Whether some node was cut off or paused during a read, or just before it.

    That node may be a deposed leader with stale data, and any node may have forwarded the read to it.
    """
    if read.invoke.meta.get("final"):
        return False
    timeline = timeline_of(history)
    for each in timeline.select(Harm.CUT | Harm.FROZEN):
        # A settle step waits for the cluster to recover before it reads any key.
        settle = timeline.find_settle(each.cause)
        end_ns = settle.invoke.time if settle else each.possible.end_ns + AFTERMATH_SECONDS * SECOND
        if each.possible.begin_ns <= read.end_ns and read.invoke.time < end_ns:
            return True
    return False
