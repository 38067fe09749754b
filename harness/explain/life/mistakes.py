"""Finds the decisive event in the life of a key. The first question that has an answer wins.

1. Has a node made a record that contradicts the history? All later damage may follow from it.
2. Has a node confirmed the write before it was durable, or acknowledged it with too few copies?
3. Has a node destroyed a copy that was still needed?
4. Has a coordinator answered without the write, although the copies existed?
5. Why has no repair brought the write to the replica that lacks it?
6. Has a fault destroyed the copies?
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from sunder.harness.explain.life import repairs
from sunder.harness.explain.life.lanes import Trail
from sunder.harness.explain.life.losses import find_destroyed_copy, find_last_loss, find_needed_copy
from sunder.harness.explain.life.quorums import find_early_confirmation, find_weak_acknowledgement
from sunder.harness.explain.life.reads import describe_unrepaired, find_wrong_answer
from sunder.harness.explain.life.records import list_wrong_records
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.restarts import explain_restart, list_damages
from sunder.harness.explain.life.words import describe_moment
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.store.steps import Counted, Started


def find_mistake(
    trail: Trail, faults: Sequence[FaultSpan], violation: tuple[str, int] | None
) -> Mistake | None:
    """Returns the first mistake found. If the anomaly is a broken invariant, `violation` has its kind and its event index."""
    wrong = min(list_wrong_records(trail), key=lambda each: each.event or 0, default=None)
    if wrong or trail.subject.write is None:
        return wrong
    if violation is not None:
        return next(_explain_violation(trail, faults, *violation), None)
    found = chain(
        find_early_confirmation(trail),
        find_weak_acknowledgement(trail),
        find_destroyed_copy(trail, faults),
        find_needed_copy(trail, faults),
        find_wrong_answer(trail),
        _find_failed_repair(trail, faults),
        find_last_loss(trail, faults),
    )
    return next(found, None)


def _explain_violation(trail: Trail, faults: Sequence[FaultSpan], kind: str, place: int) -> Iterator[Mistake]:
    """Finds the earlier step that caused a broken invariant, for the kinds where that step explains more than the violation."""
    node = trail.lanes.events[place].node
    own = [each for each in trail.moments if each.place < place and each.node == node]
    if kind in ("unsafe-write", "lost-hint", "unrepaired-read"):
        yield from find_early_confirmation(trail)
        yield from find_destroyed_copy(trail, faults)
    if kind == "unsafe-write":
        yield from find_weak_acknowledgement(trail)
        for each in own[::-1]:
            if isinstance(step := each.step, Counted) and each.record == own[-1].record:
                said = f"In its view, the primary replicas were {', '.join(step.primaries)}, and the quorum was {step.needed}."
                yield Mistake([f"{describe_moment(trail, each)}. {said}"], each.place, "too few copies")
    elif kind == "unrepaired-read" and own:
        yield from describe_unrepaired(trail, own[-1])
    elif kind in ("forgotten-data", "undone-change") and own and isinstance(own[-1].step, Started):
        yield from explain_restart(trail, own[-1], faults, must_keep=True)


def _find_failed_repair(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    subject, state = trail.subject, trail.lanes.find_state(trail.subject.end_ns)
    if subject.seen and subject.seen.f != "replica" and not subject.seen.meta.get("final"):
        return  # replicas may be behind for a while
    behind = [node for node in trail.lanes.primaries if node in state and not trail.has(state[node].record)]
    ends = (
        min(each.healed_ns or each.start_ns, subject.end_ns)
        for each in faults
        if each.start_ns <= subject.end_ns
    )
    for lacking in ([subject.lacking] if subject.lacking else behind)[:1]:
        found = repairs.find_attempts(trail, lacking, max(ends, default=0))
        losses = [each for each in trail.moments if each.node == lacking and trail.is_loss(each)]
        if found and found.event is None and losses and not list_damages(faults, losses[-1], 0):
            said = f"{describe_moment(trail, losses[-1])}. It had held {subject.name}, and never got it back."
            found = Mistake([said, *found.clues], losses[-1].place, f"loses {subject.name}")
        if found:
            yield found
