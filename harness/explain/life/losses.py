"""Finds the step that has destroyed a copy: an overwrite, a removal, a dropped hint, or a restart."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

from sunder.harness.common.wording import clock, plain
from sunder.harness.explain.life.lanes import Held, Moment, Trail, list_values
from sunder.harness.explain.life.quorums import find_quorum, has_moved
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.restarts import explain_restart, list_damages
from sunder.harness.explain.life.subject import may_be_removed
from sunder.harness.explain.life.words import describe_inputs, describe_moment, describe_rest
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.store.steps import Changed, HintDropped, Started

LOSSES_MAX = 50


def find_destroyed_copy(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds an overwrite, a removal or a restart that is wrong in itself, regardless of later events."""
    name, old = trail.subject.name, trail.subject.old
    losses = [*islice(filter(trail.is_loss, trail.moments), LOSSES_MAX)]
    for each in losses:
        if not isinstance(step := each.step, Changed):
            continue
        keepers = [node for node, held in sorted(each.after.items()) if _has_value(held, old)]
        if each.record.versions:
            said = f"{describe_moment(trail, each)}, and so it loses {name}. {describe_inputs(trail, each)}"
            yield Mistake([said], each.place, f"loses {trail.subject.value or 'the delete'}")
        elif step.cause == "removal" and (values := list_values(each.was.record)):
            said = (
                f"{describe_moment(trail, each)}. That record was no tombstone: it had {plain(values, 40)}."
            )
            yield Mistake([said], each.place, f"loses {plain(values, 40)}")
        elif step.cause == "transfer" and each.node in trail.lanes.primaries and not has_moved(trail):
            said = f"{describe_moment(trail, each)}, although it is a primary replica of the key."
            yield Mistake([said], each.place, f"loses {name}")
        elif keepers and step.cause == "removal":
            how = "in its record" if old in list_values(each.after[keepers[0]].record) else "in a hint"
            said = f"{describe_moment(trail, each)}. {keepers[0]} still had {old} {how}, which that record had replaced."
            yield Mistake([said], each.place, f"{keepers[0]} still has {old}")
    for each in losses:
        if isinstance(each.step, Started):
            yield from explain_restart(trail, each, faults, must_keep=False)


def find_overwrite(trail: Trail) -> Iterator[Mistake]:
    """Finds a real node that overwrote a record that had the write with one that lacks it.

    The mistake has no decisive event, because there is no capture to replay.
    """
    for each in filter(trail.is_loss, trail.moments) if not trail.lanes.is_lww else ():
        if isinstance(each.step, Changed) and each.step.cause and each.record.versions:
            said = f"{describe_moment(trail, each)}, and so it loses {trail.subject.name}. {describe_inputs(trail, each)}"
            yield Mistake([said], others={each.place: ""})


def find_needed_copy(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds a replaced value that came back, or a hint or record that a node dropped before another node had taken it over."""
    yield from _find_return(trail, faults)
    for each in islice(filter(trail.is_loss, trail.moments), LOSSES_MAX):
        if isinstance(each.step, HintDropped):
            yield from _explain_dropped_hint(trail, each, each.step.target)
        elif (
            isinstance(each.step, Changed) and each.step.cause == "transfer" and _leaves_too_few(trail, each)
        ):
            said = f"{describe_moment(trail, each)}, as it does when a key has moved. {describe_rest(trail, each)}"
            said += f" In the end, the primary replicas were {', '.join(trail.lanes.primaries)}."
            yield Mistake([said], each.place, "too few copies are left")


def _find_return(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds the moment at which a replaced value comes back, after all nodes had got rid of it."""
    old, was_there = trail.subject.old, False
    for each in trail.moments if old is not None else ():
        if (
            was_there
            and _has_value(each.now, old)
            and not any(_has_value(e, old) for e in each.before.values())
        ):
            if isinstance(each.step, Started):
                yield from explain_restart(trail, each, faults, must_keep=False)
            if not trail.list_copies(each.before):  # otherwise, a late message does no harm
                said = f"{describe_moment(trail, each)}. By then, no node held {old}, or anything that had replaced it."
                yield Mistake([said], each.place, f"{old} is back")
        was_there = was_there or (trail.has(each.record) and old not in list_values(each.record))


def _has_value(held: Held, value: Any) -> bool:
    return any(value in list_values(each) for each in (held.record, *(hint for _, hint in held.hints)))


def _explain_dropped_hint(trail: Trail, moment: Moment, target: str) -> Iterator[Mistake]:
    primaries, last = trail.lanes.primaries, trail.moments[-1].after
    for node in [target] if target in primaries or not primaries else primaries:
        has_got = any(each.node == node and trail.has(each.now.record) for each in trail.moments)
        is_hinted = any(trail.is_hinted(held, node) for held in (*moment.after.values(), *last.values()))
        if not (has_got or is_hinted) and node in moment.after:
            said = f"{describe_moment(trail, moment)}, but {node} had not stored {trail.subject.name}, and did not get it later."
            yield Mistake([said, describe_rest(trail, moment)], moment.place, f"{node} never gets it")


def _leaves_too_few(trail: Trail, moment: Moment) -> bool:
    """Whether this step takes the number of nodes with the write below W, and the number stays below W until the end."""
    write = trail.subject.write
    if write is None or write.f != "put" or may_be_removed(trail.graph, trail.subject.value):
        return False
    w = max(1, find_quorum(trail, write, "w"))
    later = (each for each in trail.moments if each.place >= moment.place)
    return len(trail.list_copies(moment.before)) >= w > max(len(trail.list_copies(e.after)) for e in later)


def find_last_loss(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    for each in [*filter(trail.is_loss, trail.moments)][::-1][:LOSSES_MAX]:
        if isinstance(each.step, Started) and _leaves_too_few(trail, each):
            damages = list_damages(faults, each, trail.first_record.at_ns if trail.first_record else 0)
            after = f", after the fault `{damages[-1].label}`" if damages else ""
            said = f"{each.node} restarted at {clock(each.at_ns)} without {trail.subject.name}{after}. {describe_rest(trail, each)}"
            yield Mistake([said], each.place, "too few copies are left")
