"""Follows the key of an anomaly, or the key with the most siblings, through a run of the built-in store."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.verdict import Anomaly
from sunder.harness.common.wording import plain
from sunder.harness.databases.dynamo.backlog import PREFIX
from sunder.harness.explain.life import graph, mistakes
from sunder.harness.explain.life.lanes import NODES_MAX, Lanes, Trail, list_steps, list_values
from sunder.harness.explain.life.losses import find_overwrite
from sunder.harness.explain.life.picture import Life
from sunder.harness.explain.life.polls import list_changes
from sunder.harness.explain.life.reads import list_durable_copies
from sunder.harness.explain.life.records import find_wrong_item
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.rows import Rows
from sunder.harness.explain.life.subject import Subject, find_subject, list_requests, read_lag
from sunder.harness.explain.life.words import describe_step
from sunder.harness.explain.run.run_data import RunData
from sunder.history.capture import Event
from sunder.history.history import NEVER, History, Malformed, Operation, TooLarge, Undecidable
from sunder.history.values import as_mapping
from sunder.store.steps import Changed, Counted, Started, Violated

WRITES_MAX, OPERATIONS_MAX = 100, 100_000

REMEMBERED = (
    "Real nodes report their changes twice a second. So the lanes lack hints, senders and the last changes before a crash, "
    "and their times may be off by some milliseconds."
)
EQUAL = "By then, the primary replicas had equal records for each key that this run had written: only their hashes differ."
INCOMPLETE = "The capture lacks a part of this key's life, so no step of it counts as decisive."


def follow_failure(
    run: RunData, anomaly: Anomaly, events: Sequence[Event], polls: Sequence[Event]
) -> tuple[Life | None, Mistake | None]:
    """Returns the life of the anomaly's key, and the mistake that explains the anomaly.

    Without a capture (`events`), the mistake names no decisive event. The life then comes from `polls`, the changes
    that real nodes have reported.
    """
    history, proof = run.history, run.proof(anomaly)
    if not history.header.has_quorums or not proof:
        return None, None
    violation = _find_violation(events, proof)
    claimed = Mistake([], violation[1], "the invariant does not hold") if violation else None
    try:
        trail = _find_trail(history, anomaly, proof, events, polls)
    except Undecidable, Malformed, TooLarge:
        trail = None
    if trail is None:
        is_equal = anomaly.kind == "digests-differ" and events and events[0].at_ns < 0
        return None, Mistake([EQUAL]) if is_equal and _has_equal_records(events, proof) else claimed
    faults, lanes, subject = [each for each in run.faults if each.injected], trail.lanes, trail.subject
    has_all_times = bool(events) and events[0].at_ns < 0 and lanes.known_ns > subject.end_ns
    is_whole = has_all_times and bool(lanes.moments) and len(history.header.nodes) <= NODES_MAX
    mistake = mistakes.find_mistake(trail, faults, violation) if is_whole else None
    if is_whole and subject.write is None:
        for change in (op for op in proof[::-1] if op.f in ("add", "remove")):
            mistake = mistake or find_wrong_item(trail, change)
    if not events:
        mistake = next(find_overwrite(trail), None)
    if mistake is None and claimed and violation:
        mistake = _place_claim(trail, claimed, violation[1])
    rows = Rows(trail, faults).choose(mistake or Mistake([]))
    changes = [row for row in rows if row.is_decisive and row.holds] or [row for row in rows if row.holds][
        -1:
    ]
    beside = [value for row in changes for value in row.holds or ()][:3]

    def write_clock(value: Any) -> tuple[str, str]:
        moment, version = lanes.first_records.get(value, (None, None))
        if not (moment and version and moment.record.clock):
            return "", ""
        # If steps are missing, the first known record with a value may be a much later one.
        is_first = is_whole or (version.actor, version.counter) in (each[:2] for each in moment.record.clock)
        whole_clock = lanes.write_clock(moment.record) if is_first else ""
        return lanes.write_dot(version.actor, version.counter), whole_clock

    involved = {*lanes.primaries, *(name for row in rows for name in (row.node, row.sender))}
    life = Life(
        key=plain(subject.graph.key, 40),
        followed=subject.name,
        versions=len(subject.graph.puts) + len(subject.graph.deletes),
        boxes=graph.draw_failure(history, subject, anomaly, write_clock, beside),
        nodes=[node for node in history.header.nodes if node in involved] if rows else [],
        primaries=lanes.primaries,
        rows=rows,
        unknown="" if is_whole or not lanes.moments else INCOMPLETE if events else REMEMBERED,
    )
    is_empty = not rows and len(life.boxes) < 2  # one version alone shows nothing
    return None if is_empty else life, mistake


def follow_siblings(history: History) -> Life | None:
    """Returns the versions around the reply with the most siblings. None if no reply has two, or the history is large."""
    if not history.header.has_quorums or len(history) > OPERATIONS_MAX or history.is_excerpt:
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


def _find_violation(events: Sequence[Event], proof: Sequence[Operation]) -> tuple[str, int] | None:
    """If the proof has a broken invariant, returns its kind and the event index of its `Violated` step."""
    for probe in (op for op in proof if op.f == "invariant"):
        if (kind := as_mapping(probe.value).get("kind")) == "low-horizon":
            continue  # the simulator checks this while a node claims something else
        for place, event, step in list_steps(events, b"Violated"):
            if isinstance(step, Violated) and step.kind == kind and event.at_ns == probe.invoke.time:
                return step.kind, place
    return None


def _place_claim(trail: Trail, claimed: Mistake, place: int) -> Mistake:
    """Points the mistake at the key's step in which the node claimed the invariant, if there is one. Both have the same stack."""
    event = trail.lanes.events[place]
    own = [e for e in trail.moments if e.node == event.node and e.at_ns == event.at_ns and e.place < place]
    if not own:
        return replace(claimed, others={place: "relies on an invariant"})
    said = f"At that moment, {event.node} {describe_step(trail, own[-1])}."
    return replace(claimed, clues=[said], event=own[-1].place)


def _find_trail(
    history: History,
    anomaly: Anomaly,
    proof: Sequence[Operation],
    events: Sequence[Event],
    polls: Sequence[Event],
) -> Trail | None:
    graphs, lag = version_graphs(history), read_lag(proof)
    end_ns = max((op.end_ns for op in proof if op.f == "invariant"), default=max(op.end_ns for op in proof))
    key, lacking, before_ns = anomaly.key, "", NEVER
    if lag and lag.last:
        key, lacking = lag.last.key, lag.last.node
        before_ns, end_ns = lag.began_ns, lag.began_ns + lag.lower_ns - 1
    elif key is None and anomaly.kind in ("digests-differ", "slow"):
        key = next((each for each in _list_differing_keys(events, end_ns) if each in graphs), None)
    if not isinstance(key, int | str) or key not in graphs or not graphs[key].puts:
        return None
    lanes = Lanes(history, key, events or list_changes(polls, f"{PREFIX}{key}"), is_exact=bool(events))
    subject = find_subject(graphs[key], anomaly, list_requests(history, proof), end_ns)
    # A broken invariant names all values of a record.
    if subject.write and any(op.f == "invariant" for op in proof):
        puts = [op for op in proof[::-1] if op.f == "put"]
        trails = (Trail(lanes, replace(subject, write=each)) for each in puts or [subject.write])
        return min(trails, key=lambda each: len(list_durable_copies(each, end_ns)))
    if subject.write is None and (anomaly.key is None or any(op.f == "replica" for op in proof)):
        subject = _find_lacked_write(lanes, replace(subject, lacking=lacking), before_ns)
    return Trail(lanes, subject)


def _find_lacked_write(lanes: Lanes, subject: Subject, before_ns: int) -> Subject:
    """Returns the subject for a write that ended by `before_ns`, and that one replica has but another lacks."""
    own, state = subject.graph, lanes.find_state(subject.end_ns)
    writes = [
        op
        for op in (*own.puts.values(), *own.deletes)
        if op.possible and op.end_ns <= min(before_ns, subject.end_ns)
    ]
    for write in sorted(writes, key=lambda op: (op.type != "ok", -op.index))[:WRITES_MAX]:
        replaced = own.closure(own.covers(write))
        for node in [subject.lacking] if subject.lacking else lanes.primaries:
            if node not in state:
                continue
            old = next((each for each in list_values(state[node].record) if each in replaced), None)
            if write.f == "delete" and old is None:
                old = next(iter(own.covers(write)), None)
            seen = subject.seen if subject.seen and subject.seen.node == node else None
            trail = Trail(lanes, replace(subject, write=write, old=old, lacking=node, seen=seen))
            if trail.list_copies(state) and not trail.has(state[node].record):
                return trail.subject
    return subject


def _has_equal_records(events: Sequence[Event], proof: Sequence[Operation]) -> bool:
    has_steps = any(each.kind == "step" for each in events)
    return has_steps and not _list_differing_keys(events, max(op.end_ns for op in proof))


def _list_differing_keys(events: Sequence[Event], end_ns: int) -> list[str]:
    """Returns the keys whose primary replicas differ, the one with the oldest last change first."""
    records: dict[bytes, dict[str, bytes]] = {}
    primaries: dict[bytes, Sequence[str]] = {}
    for _, event, step in list_steps(events):
        if event.at_ns > end_ns:
            break
        if isinstance(step, Counted):
            primaries[step.key] = step.primaries
        elif isinstance(step, Changed | Started):
            changed = step.records if isinstance(step, Started) else {step.key: step.record}
            for key, record in changed.items():
                records[key] = records.pop(key, {}) | {event.node: record}
    differing = (
        key
        for key, held in records.items()
        if len({held.get(node, b"") for node in primaries.get(key, held)}) > 1
    )
    return [key.decode(errors="replace").removeprefix(PREFIX) for key in differing]
