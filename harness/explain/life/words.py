"""Describes the steps of a key in words."""

from __future__ import annotations

from itertools import islice
from typing import Any

from sunder.harness.common.wording import clock, plain
from sunder.harness.explain.life.lanes import Moment, Trail, decode, describe_cause
from sunder.harness.explain.life.repairs import list_messages, list_records
from sunder.history.history import NEVER
from sunder.store.steps import Changed, Counted, HintDropped, HintStored, Merged, Started


def describe_step(trail: Trail, moment: Moment) -> str:
    """Says what a node does at a moment, in the present tense."""
    step, record = moment.step, trail.write_record(moment.record)
    match step:
        case Changed(cause=None):
            said = f"is found to hold {record}"
        case Changed() if not moment.record.versions:
            said = f"deletes its record {trail.write_record(moment.was.record)}"
        case Changed():
            said = f"holds {record}"
        case Started():
            said = f"restarts, and holds {record}" + (
                f" and {len(hints)} of its hints" if (hints := moment.now.hints) or moment.was.hints else ""
            )
        case HintStored():
            said = f"keeps a hint for {plain(step.target, 20)}: {record}"
        case HintDropped():
            said = f"deletes its hint for {plain(step.target, 20)}: {record}"
        case Counted():
            said = f"has a quorum for {record}: {plain(sorted(step.confirmed), 40)} confirmed"
        case Merged():
            answers = (
                f"{plain(node, 20)}: {trail.write_values(decode(each))}"
                for node, each in islice(step.answers.items(), 5)
            )
            said = f"merges the replies ({'; '.join(answers)}) into {record}"
        case _:
            said = f"{'acknowledges a write with' if getattr(step, 'is_write', False) else 'makes its response to a get from'} {record}"
    return f"{said} {describe_cause(moment, is_exact=trail.lanes.is_exact)}".rstrip()


def describe_moment(trail: Trail, moment: Moment) -> str:
    return f"At {clock(moment.at_ns)}, {moment.node} {describe_step(trail, moment)}"


def describe_rest(trail: Trail, moment: Moment) -> str:
    copies = trail.list_copies(moment.after)
    return f"After that, {trail.subject.name} was {'only ' if copies else ''}on {name_copies(copies)}."


def name_copies(copies: dict[str, Any]) -> str:
    return (
        ", ".join(node if copy == "record" else f"{node} (as a hint)" for node, copy in copies.items())
        or "no node"
    )


def describe_inputs(trail: Trail, moment: Moment) -> str:
    """Describes the inputs of a changed record: the node's previous record, and the record in the message that it received."""
    step, lanes = moment.step, trail.lanes
    if not isinstance(step, Changed):
        return ""
    said = f"It had held {trail.write_record(moment.was.record)}"
    sent = list_messages(lanes.events, range(moment.place)[::-1], lanes.key) if step.source else ()
    arrived = (
        e for e in sent if e.event.target == moment.node and (e.event.done_ns or NEVER) <= moment.at_ns
    )
    own = (each for each in arrived if (type(each.message).__name__, each.event.node) == step.source)
    latest = [*islice(own, 2)]
    just_arrived = [each for each in latest if each.event.done_ns == moment.at_ns]
    # If two such messages were waiting, either may be the cause.
    if latest and just_arrived == latest[:1] and (records := list_records(trail, latest[0].message)):
        said += f", and the message had {trail.write_record(records[0])}"
    return f"{said}."
