"""Finds the step that has destroyed a copy without leaving a wrong record: a removal, a dropped hint, or a restart."""

from collections.abc import Iterator, Sequence
from itertools import islice

from sunder.harness.common.wording import clock, plain
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.quorums import find_quorum
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.restarts import explain_restart, find_crash, list_damages
from sunder.harness.explain.life.subject import may_be_removed
from sunder.harness.explain.life.words import describe_moment, describe_rest
from sunder.harness.explain.run.fault_spans import FaultSpan

LOSSES_MAX = 50


def find_destroyed_copy(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds a removal or a restart that is wrong in itself, regardless of later events."""
    name, old = trail.subject.name, trail.subject.old
    losses = [*islice(filter(trail.is_loss, trail.moments), LOSSES_MAX)]
    for each in (each for each in losses if each.kind == "change"):
        keepers = [node for node, held in sorted(each.after.items()) if held.shows(old)]
        if each.cause == "the reaper" and (values := each.was.record.values):
            said = (
                f"{describe_moment(trail, each)}. That record was no tombstone: it had {plain(values, 40)}."
            )
            yield Mistake([said], each, f"loses {plain(values, 40)}")
        elif each.cause == "transfer" and each.node in trail.lanes.primaries and not trail.has_moved:
            said = f"{describe_moment(trail, each)}, although it is a primary replica of the key."
            yield Mistake([said], each, f"loses {name}")
        elif keepers and each.cause == "the reaper":
            how = "in its record" if old in each.after[keepers[0]].record.values else "in a hint"
            said = f"{describe_moment(trail, each)}. {keepers[0]} still had {old} {how}, which that record had replaced."
            yield Mistake([said], each, f"{keepers[0]} still has {old}")
    for each in (each for each in losses if each.kind == "start"):
        yield from explain_restart(trail, each, faults, must_keep=False)


def find_needed_copy(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds a replaced value that came back, or a hint or record that a node dropped before another node had taken it over."""
    yield from _find_return(trail, faults) if trail.lanes.source.is_change_log else ()
    for each in islice(filter(trail.is_loss, trail.moments), LOSSES_MAX):
        if each.kind == "hint deleted":
            yield from _explain_dropped_hint(trail, each)
        elif each.cause == "transfer" and _leaves_too_few(trail, each):
            said = f"{describe_moment(trail, each)}, as it does when a key has moved. {describe_rest(trail, each)}"
            said += f" In the end, the primary replicas were {', '.join(trail.lanes.primaries)}."
            yield Mistake([said], each, "too few copies are left")


def _find_return(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds the moment at which a replaced value comes back, after all nodes had got rid of it."""
    old, was_there = trail.subject.old, False
    for each in trail.moments if old is not None else ():
        if was_there and each.now.shows(old) and not any(e.shows(old) for e in each.before.values()):
            if each.kind == "start":
                yield from explain_restart(trail, each, faults, must_keep=False)
            if not trail.list_copies(each.before):  # otherwise, a late message does no harm
                said = f"{describe_moment(trail, each)}. By then, no node held {old}, or anything that had replaced it."
                yield Mistake([said], each, f"{old} is back")
        was_there = was_there or (trail.has(each.record) and old not in each.record.values)


def _explain_dropped_hint(trail: Trail, moment: Moment) -> Iterator[Mistake]:
    primaries, last = trail.lanes.primaries, trail.moments[-1].after
    for node in [moment.target] if moment.target in primaries or not primaries else primaries:
        has_got = any(each.node == node and trail.has(each.now.record) for each in trail.moments)
        is_hinted = any(trail.is_hinted(held, node) for held in (*moment.after.values(), *last.values()))
        is_known = trail.lanes.has_all_steps([node], moment.earliest_ns, moment.latest_ns)
        if is_known and not (has_got or is_hinted) and node in moment.after:
            said = f"{describe_moment(trail, moment)}, but {node} had not stored {trail.subject.name}, and did not get it later."
            yield Mistake([said, describe_rest(trail, moment)], moment, f"{node} never gets it")


def _leaves_too_few(trail: Trail, moment: Moment) -> bool:
    """Whether this step takes the number of nodes with the write below W, and the number stays below W until the end."""
    write = trail.subject.write
    if write is None or write.f != "put" or may_be_removed(trail.graph, trail.subject.value):
        return False
    w, later = max(1, find_quorum(trail, write, "w")), trail.moments[moment.place :]
    return len(trail.list_copies(moment.before)) >= w > max(len(trail.list_copies(e.after)) for e in later)


def find_last_loss(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Mistake]:
    """Finds the restart that has left too few copies. Without the node's steps, an early confirmation may be to blame."""
    name = trail.subject.name
    for each in [*filter(trail.is_loss, trail.moments)][::-1][:LOSSES_MAX]:
        crash = find_crash(faults, each)
        if not ((each.kind == "start" or crash) and _leaves_too_few(trail, each)):
            continue
        if crash:
            said = f"{describe_moment(trail, each)}: it has lost {name} in `{crash.label}`. {describe_rest(trail, each)}"
            yield Mistake([said], mark="too few copies are left", suspects=[each])
            continue
        damages = list_damages(faults, each, trail.first_record.at_ns if trail.first_record else 0)
        after = f", after the fault `{damages[-1].label}`" if damages else ""
        said = f"{each.node} restarted at {clock(each.at_ns)} without {name}{after}. {describe_rest(trail, each)}"
        yield Mistake([said], each, "too few copies are left")
