"""Follows the value of an anomaly through any database, and returns the decisive event with the life of its key."""

from collections.abc import Sequence
from dataclasses import replace

from sunder.checkers.dynamo.convergence import Convergence
from sunder.checkers.registers.sessions import Sessions
from sunder.checkers.registry import find_checker
from sunder.harness.explain import responses
from sunder.harness.explain.case import Case, Finding
from sunder.harness.explain.life import durability
from sunder.harness.explain.life.contradictions import find_wrong_item
from sunder.harness.explain.life.drawing import draw_failure
from sunder.harness.explain.life.dynamo.change_log import find_violation, list_differing_keys
from sunder.harness.explain.life.fate import Fate
from sunder.harness.explain.life.first_wrong import find_first_wrong
from sunder.harness.explain.life.mistake import Mistake, Place
from sunder.harness.explain.life.questions import explain_violation, find_later_mistake
from sunder.harness.explain.life.replica_lanes import NODES_MAX, Moment, Trail
from sunder.harness.explain.life.sources import copies, has_change_log, is_eventual
from sunder.harness.explain.life.trails import find_trail
from sunder.harness.explain.life.words import describe_step
from sunder.harness.explain.story import describe_event
from sunder.history.capture import Event

EQUAL = "By then, the primary replicas had equal records for each key that this run had written: only their hashes differ."
INCOMPLETE = "The capture lacks a part of this key's life, so no step of it counts as decisive."


def follow_value(case: Case, polls: Sequence[Event] = ()) -> Finding:
    """`polls` has what real nodes have answered to the inspector."""
    if has_change_log(case) or _has_wrong_replica(case):
        needs_files = not has_change_log(case) and case.anomaly.checker != Convergence.name
        search = _search_files(case, case.end_ns) if needs_files else None
        trail = find_trail(case, polls, search and search.ledger)
        return _add_fate(case, trail, _find_wrong_replica(case, trail, search))
    found = responses.find(case) if case.wrong else Finding(node=case.anomaly.node, at_ns=case.end_ns)
    if search := _search_files(case, found.at_ns):
        found = durability.find(case, search, found)
    trail = find_trail(case, polls, search and search.ledger)
    found = _add_life(case, trail, found)
    return _add_fate(case, trail, found) if is_eventual(case.run.history) else found


def _add_fate(case: Case, trail: Trail | None, found: Finding) -> Finding:
    """Makes the first clue name the missed write, its nodes and its faults. A decisive event stays in front."""
    if trail is None or (fate := Fate.of(trail, case.faults)) is None:
        return found
    first, *others = found.clues or [""]
    if trail.subject.name in first and all(each.label in first for each in fate.faults):
        return found
    clues = (
        [f"{first} {fate.describe()}".lstrip(), *others] if found.node else [fate.describe(), *found.clues]
    )
    return replace(found, clues=clues)


def _has_wrong_replica(case: Case) -> bool:
    """Whether the anomaly says that replicas hold wrong data. Then the read that has noticed it is not to blame."""
    history, checker = case.run.history, case.anomaly.checker
    if history.header.guarantees.get("lost_writes") == "causal":
        return checker != Sessions.name
    is_about_state = checker == "lost_writes" or find_checker(checker).subject == "replicas"
    return is_about_state and is_eventual(history) and history.header.world != "foreign"


def _search_files(case: Case, end_ns: int) -> copies.Search | None:
    return copies.search(case, case.write, end_ns) if case.write and case.events else None


def _find_wrong_replica(case: Case, trail: Trail | None, search: copies.Search | None) -> Finding:
    judged = trail if trail and _is_whole(case, trail) else None
    wrong = judged and find_first_wrong(judged, case.faults)
    found = _ask_files(case, search, wrong) if search else Finding(at_ns=case.end_ns)
    if found.event is not None:
        return _add_life(case, trail, found)
    if mistake := wrong or _ask_questions(case, judged, trail):
        found = _locate(case, mistake)
    if trail is None:
        return found
    source = trail.lanes.source
    lacks = INCOMPLETE if source.name == "steps" and not judged else source.lacks
    if lacks and found.event is None and (trail.lanes.moments or not source.is_change_log):
        found = replace(found, lacks=[lacks])
    return replace(found, life=draw_failure(case, trail, mistake or Mistake([])))


def _ask_files(case: Case, search: copies.Search, wrong: Mistake | None) -> Finding:
    """Follows the write through the files. If a record is known to be `wrong`, that can only add the exact event."""
    undecided = Finding(at_ns=case.end_ns)
    if wrong is None:
        return durability.find(case, search, undecided)
    if isinstance(wrong.decisive, Moment) and wrong.period_ns:
        return durability.find_destruction(case, search, wrong.decisive.node, wrong.period_ns) or undecided
    return undecided


def _is_whole(case: Case, trail: Trail) -> bool:
    """Whether the lanes have enough to blame a node."""
    lanes, write = trail.lanes, trail.subject.write
    if not lanes.moments or lanes.known_ns <= trail.subject.end_ns or lanes.source.name == "copies":
        return False
    has_beginning = lanes.source.name != "steps" or case.events[0].at_ns < (write.invoke.time if write else 0)
    return has_beginning and len(lanes.history.header.nodes) <= NODES_MAX


def _ask_questions(case: Case, judged: Trail | None, trail: Trail | None) -> Mistake | None:
    """Finds a mistake that has left no wrong record. `judged` is the trail if it is whole."""
    proof, events = case.run.proof(case.anomaly), () if case.is_partial else case.events
    violation, found = find_violation(events, proof), None
    if judged and judged.subject.write is None:
        changes = (op for op in proof[::-1] if op.f in ("add", "remove"))
        found = next(filter(None, (find_wrong_item(judged, each) for each in changes)), None)
    elif judged and violation:
        found = next(explain_violation(judged, case.faults, *violation), None)
    elif judged and (judged.lanes.primaries or judged.lanes.source.is_change_log):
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
    texts: dict[Place, str] = {} if found.event is None else {found.event: describe_event(case, found.event)}
    life = trail and draw_failure(case, trail, Mistake([], found.event, others=texts))
    return replace(found, life=life, has_story=True)
