"""Finds the decisive event in the life of a key. The first question that has an answer wins.

1. Has a replica got a record that contradicts the history? All later damage may follow from it.
2. Has a node confirmed the write before it was durable, or acknowledged it with too few copies?
3. Has a node destroyed a copy that was still needed?
4. Has a coordinator answered without the write, although the copies existed?
5. Why has no repair brought the write to the replica that lacks it?
6. Has a fault destroyed the copies?
7. In which interval did it go wrong, if no source shows the moment?

first_wrong.py answers the first question, and this file asks the others. A question has no answer if the source lacks
the moments that it needs.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain

from sunder.harness.explain.case import Case
from sunder.harness.explain.life.delays import find_calm_ns, find_wait
from sunder.harness.explain.life.dynamo import repairs
from sunder.harness.explain.life.dynamo.confirmations import find_early_confirmation
from sunder.harness.explain.life.losses import find_destroyed_copy, find_last_loss, find_needed_copy
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.quorums import find_unstored_write, find_weak_acknowledgement
from sunder.harness.explain.life.replica_lanes import Trail
from sunder.harness.explain.life.restarts import explain_restart, list_damages
from sunder.harness.explain.life.stale_reads import describe_unrepaired, find_wrong_answer
from sunder.harness.explain.life.subject import REPLICA_READS
from sunder.harness.explain.life.words import describe_moment, describe_time, describe_writes
from sunder.harness.explain.run.fault_spans import FaultSpan


def find_later_mistake(trail: Trail, case: Case) -> Mistake | None:
    faults = case.faults
    found = chain(
        find_early_confirmation(trail),
        find_weak_acknowledgement(trail),
        find_unstored_write(trail, case),
        find_destroyed_copy(trail, faults),
        find_needed_copy(trail, faults),
        find_wrong_answer(trail),
        _find_failed_repair(trail, faults),
        find_last_loss(trail, faults),
        _find_interval(trail),
    )
    return next(found, None)


def explain_violation(trail: Trail, faults: Sequence[FaultSpan], kind: str, at: int) -> Iterator[Mistake]:
    """Finds the earlier step that caused a broken invariant, for the kinds where that step explains more than the violation."""
    node = trail.lanes.events[at].node
    own = [each for each in trail.moments if (each.event or 0) < at and each.node == node]
    if kind in ("unsafe-write", "lost-hint", "unrepaired-read"):
        yield from find_early_confirmation(trail)
        yield from find_destroyed_copy(trail, faults)
    if kind == "unsafe-write":
        yield from find_weak_acknowledgement(trail)
        for each in (e for e in own[::-1] if e.kind == "quorum" and e.record == own[-1].record):
            said = f"In its view, the primary replicas were {', '.join(each.primaries)}, and the quorum was {each.needed}."
            yield Mistake([f"{describe_moment(trail, each)}. {said}"], each, "too few copies")
    elif kind == "unrepaired-read" and own:
        yield from describe_unrepaired(trail, own[-1])
    elif kind in ("forgotten-data", "undone-change") and own and own[-1].kind == "start":
        yield from explain_restart(trail, own[-1], faults, must_keep=True)


def _find_failed_repair(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    subject, state = trail.subject, trail.lanes.find_state(trail.subject.end_ns)
    if subject.seen and subject.seen.f not in REPLICA_READS and not subject.seen.meta.get("final"):
        return  # replicas may be behind for a while
    behind = [node for node in trail.lanes.primaries if node in state and not trail.has(state[node].record)]
    for lacking in ([subject.lacking] if subject.lacking else behind)[:1]:
        wait = find_wait(trail, lacking, faults)
        if wait is None or trail.lanes.source.name != "steps":
            yield from filter(None, [wait])
            return
        attempts = repairs.list_attempts(trail, lacking, find_calm_ns(faults, subject.end_ns))
        first, *others = attempts or [Mistake([])]
        losses = [each for each in trail.moments if each.node == lacking and trail.is_loss(each)]
        if first.decisive is None and losses and not list_damages(faults, losses[-1], 0):
            said = f"{describe_moment(trail, losses[-1])}. It had held {subject.name}, and never got it back."
            first = Mistake([said, *first.clues], losses[-1], f"loses {subject.name}")
        rows = {at: text for each in (wait, *attempts) for at, text in each.others.items()}
        yield replace(first, clues=[*first.clues, *wait.clues, *(e.clues[0] for e in others)], others=rows)


def _find_interval(trail: Trail) -> Iterator[Mistake]:
    """The interval begins with the write. It ends when all replicas are known to lack it, or else with the witness."""
    subject, lanes = trail.subject, trail.lanes
    if subject.write is None or lanes.source.name == "steps":
        return
    end_ns, said = subject.end_ns, "No replica was seen to go wrong, so sunder names no node."
    if subject.value is not None and subject.old is None and not any(map(trail.is_gain, trail.moments)):
        said = f"No replica was ever seen with {subject.name}, which the client had sent to {subject.write.node}."
        seen = (each for each in trail.moments if each.at_ns > subject.write.end_ns and each.is_change)
        firsts = {each.node: each.at_ns for each in [*seen][::-1]}
        end_ns = max((firsts.get(node, end_ns) for node in lanes.primaries), default=end_ns)
    period_ns = subject.write.invoke.time, end_ns
    clues = [f"{describe_time(*period_ns)}, something went wrong. {said}", describe_writes(trail, *period_ns)]
    yield Mistake(clues, period_ns=period_ns)
