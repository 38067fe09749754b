"""Follows the value of an anomaly through any database, and returns the decisive event with the life of its key."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from sunder.checkers.registers.overwrites import order_of
from sunder.checkers.registers.sessions import Sessions
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.registry import find_checker
from sunder.harness.common.wording import plain
from sunder.harness.explain import answers
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.life import durability, graph
from sunder.harness.explain.life.dynamo.change_log import find_violation, list_differing_keys
from sunder.harness.explain.life.first_wrong import find_first_wrong
from sunder.harness.explain.life.lanes import NODES_MAX, Moment, Trail
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.questions import explain_violation, find_later_mistake
from sunder.harness.explain.life.records import find_wrong_item
from sunder.harness.explain.life.rows import Rows
from sunder.harness.explain.life.sources import copies, has_change_log
from sunder.harness.explain.life.trails import find_trail
from sunder.harness.explain.life.words import describe_step
from sunder.harness.explain.life_picture import Life
from sunder.harness.explain.story import describe_event
from sunder.history.capture import Event
from sunder.history.history import History, Malformed, TooLarge, Undecidable

OPERATIONS_MAX = 100_000

EQUAL = "By then, the primary replicas had equal records for each key that this run had written: only their hashes differ."
INCOMPLETE = "The capture lacks a part of this key's life, so no step of it counts as decisive."


def follow_value(case: Case, polls: Sequence[Event] = ()) -> Finding:
    """`polls` has what real nodes have answered to the inspector."""
    has_steps = has_change_log(case)
    blames_replica = not has_steps and _has_wrong_replica(case)
    answer = Finding(node="" if blames_replica else case.anomaly.node, at_ns=case.end_ns)
    if case.wrong and not blames_replica:
        answer = answers.find(case)
    search = (
        copies.search(case, case.write, answer.at_ns)
        if case.write and case.events and not has_steps
        else None
    )
    trail = find_trail(case, polls, search and search.ledger)
    is_judged = bool(trail and _is_whole(case, trail) and (has_steps or blames_replica))
    mistake = find_first_wrong(trail, case.faults) if trail and is_judged else None
    if search and (found := _ask_files(case, search, answer, mistake)):
        if found.event is not None:
            return _add_life(case, trail, found)
        answer = found
    mistake = mistake or _ask_questions(case, trail if is_judged else None, trail)
    life = trail and _draw(case, trail, mistake or Mistake([]))
    if mistake or (has_steps and life and life.rows):
        answer = _locate(case, mistake or Mistake([]))
    is_explained = answer.event is not None or not (has_steps or blames_replica)
    return replace(
        answer,
        life=life,
        lacks=[life.unknown] if life and life.unknown and not is_explained else answer.lacks,
    )


def _ask_files(case: Case, search: copies.Search, answer: Finding, wrong: Mistake | None) -> Finding | None:
    """Follows the write through the files. If a replica is known to be `wrong`, that can only add the exact event."""
    if wrong is None or not isinstance(wrong.decisive, Moment):
        return durability.find(case, search, answer)
    return wrong.period_ns and durability.find_destruction(case, search, wrong.decisive.node, wrong.period_ns)


def follow_siblings(history: History) -> Life | None:
    """Returns the versions around the reply with the most siblings. None if no reply has two, or the history is large."""
    if len(history) > OPERATIONS_MAX or history.is_excerpt or history.once(order_of) != "causal":
        return None
    try:
        graphs = version_graphs(history).values()
    except Undecidable, Malformed, TooLarge:
        return None
    replies = ((len(each.ids), own, each.op) for own in graphs for each in own.replies)
    most, own, seen = max(replies, key=lambda each: each[0], default=(0, None, None))
    if most < 2 or own is None or seen is None:
        return None
    return Life(
        key=plain(own.key, 40),
        versions=len(own.puts) + len(own.deletes),
        boxes=graph.draw_siblings(own, seen),
    )


def _has_wrong_replica(case: Case) -> bool:
    """Whether the anomaly says that replicas hold wrong data. Then the read that has noticed it is not to blame."""
    history = case.run.history
    if history.header.guarantees.get("lost_writes") == "causal":
        return case.anomaly.checker != Sessions.name
    is_ordered = history.header.guarantees.keys() & {"linearizability", "sequential"}
    is_about_state = (
        case.anomaly.checker == "lost_writes" or find_checker(case.anomaly.checker).subject == "replicas"
    )
    return is_about_state and not is_ordered and bool(history.select_observations("replica"))


def _is_whole(case: Case, trail: Trail) -> bool:
    """Whether the lanes have enough to blame a node."""
    lanes, write = trail.lanes, trail.subject.write
    if not lanes.moments or lanes.known_ns <= trail.subject.end_ns or lanes.source.name == "copies":
        return False
    has_beginning = lanes.source.name != "steps" or case.events[0].at_ns < (write.invoke.time if write else 0)
    has_replicas = lanes.source.is_change_log or bool(lanes.primaries)
    return has_beginning and has_replicas and len(lanes.history.header.nodes) <= NODES_MAX


def _ask_questions(case: Case, judged: Trail | None, trail: Trail | None) -> Mistake | None:
    """Finds a mistake that has left no wrong record. `judged` is the trail if it is whole."""
    proof, events = case.run.proof(case.anomaly), () if case.is_partial else case.events
    violation, found = find_violation(events, proof), None
    if judged and judged.subject.write is None:
        changes = (op for op in proof[::-1] if op.f in ("add", "remove"))
        found = next(filter(None, (find_wrong_item(judged, each) for each in changes)), None)
    elif judged and violation:
        found = next(explain_violation(judged, case.faults, *violation), None)
    elif judged:
        found = find_later_mistake(judged, case)
    if violation and not found:
        return _blame_claim(trail, violation[1])
    is_complete = events and events[0].at_ns < 0 and has_change_log(case)
    if trail is None and case.anomaly.kind == "digests-differ" and is_complete:
        return None if list_differing_keys(events, max(op.end_ns for op in proof)) else Mistake([EQUAL])
    return found


def _blame_claim(trail: Trail | None, at: int) -> Mistake:
    """Blames the key's step in which the node claimed a broken invariant, if there is one. Both have the same stack."""
    mark = "the invariant does not hold"
    if trail is None:
        return Mistake([], at, mark)
    event = trail.lanes.events[at]
    own = [e for e in trail.moments if (e.node, e.at_ns) == (event.node, event.at_ns) and (e.event or 0) < at]
    if not own:
        return Mistake([], at, mark, {at: "relies on an invariant"})
    return Mistake([f"At that moment, {event.node} {describe_step(trail, own[-1])}."], own[-1], mark)


def _locate(case: Case, mistake: Mistake) -> Finding:
    place, period_ns = mistake.decisive, mistake.period_ns
    events = (each.event if isinstance(each, Moment) else each for each in mistake.others)
    others = [each for each in events if each is not None]
    if place is None:
        return Finding(clues=mistake.clues, at_ns=case.end_ns, period_ns=period_ns)
    if not isinstance(place, Moment):
        return case.blame(place, mistake.clues, others)
    if place.event is None:
        period_ns = period_ns or (place.earliest_ns, place.latest_ns)
    return Finding(
        clues=mistake.clues,
        node=place.node,
        at_ns=place.at_ns,
        event=place.event,
        period_ns=period_ns,
        events=others,
    )


def _add_life(case: Case, trail: Trail | None, found: Finding) -> Finding:
    """Draws the lanes around an event that only the files or messages have shown. The story tells it in more detail."""
    assert found.event is not None, found
    mistake = Mistake([], found.event, others={found.event: describe_event(case, found.event)})
    return replace(found, life=trail and _draw(case, trail, mistake), has_story=True)


def _draw(case: Case, trail: Trail, mistake: Mistake) -> Life | None:
    history, lanes, subject = case.run.history, trail.lanes, trail.subject
    rows, fault_lines = Rows(trail, case.faults, mistake).choose() if lanes.moments else ([], [])
    changes = [row for row in rows if row.holds]
    center = [row for row in changes if row.is_decisive] or changes[-1:]
    beside = [value for row in center for value in row.holds or ()][:3]
    is_cut = lanes.source.name == "steps" and bool(lanes.moments) and not _is_whole(case, trail)

    def write_clock(value: Any) -> tuple[str, str]:
        moment, version = lanes.first_records.get(value, (None, None))
        if not (moment and version and version.dot and moment.record.clock):
            return "", ""
        # If steps are missing, the first known record with a value may be a much later one.
        is_first = (
            moment.event is not None and case.events[0].at_ns < 0
        ) or version.dot in moment.record.clock
        return lanes.write_dot(version.dot), lanes.write_clock(moment.record) if is_first else ""

    involved = {*lanes.primaries, *(name for row in rows for name in (row.node, row.sender))}
    life = Life(
        key=plain(subject.graph.key, 40),
        followed=subject.name,
        versions=len(subject.graph.puts) + len(subject.graph.deletes),
        boxes=graph.draw_failure(history, subject, case.anomaly, write_clock, beside),
        nodes=[node for node in history.header.nodes if node in involved] if rows else [],
        primaries=lanes.primaries,
        rows=rows,
        fault_lines=fault_lines,
        unknown=INCOMPLETE
        if is_cut
        else lanes.source.lacks
        if lanes.moments or not lanes.source.is_change_log
        else "",
    )
    has_graph = len(life.boxes) > 1 and (lanes.keeps_siblings or lanes.source.is_change_log)
    return life if rows or has_graph else None  # one version alone shows nothing
