"""Describes the moments of a key in words."""

from collections.abc import Mapping
from itertools import islice
from typing import assert_never

from sunder.harness.common.wording import clock, join_items, plain
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life_picture import Copy
from sunder.history.history import NEVER

WRITES_MAX = 3

WRITE = "Write"
"""The only message of the built-in store that carries a record, and is no part of anti-entropy."""


def describe_step(trail: Trail, moment: Moment) -> str:
    """Says what a node does at a moment, in the present tense."""
    return f"{_describe_action(trail, moment)} {describe_cause(moment)}".rstrip()


def _describe_action(trail: Trail, moment: Moment) -> str:  # noqa: PLR0912  one case for each kind
    record, target = trail.write_record(moment.record), plain(moment.target, 20)
    match moment.kind:
        case "change" if not moment.record.versions:
            return f"deletes its record with {trail.write_record(moment.was.record)}"
        case "change":
            return f"holds {record}"
        case "start":
            hints = f" and {len(moment.hints)} of its hints" if moment.hints or moment.was.hints else ""
            return f"restarts, and holds {record}{hints} after recovery from its log"
        case "sighting":
            return f"is found to hold {record}"
        case "disk write":
            return f"writes {record} to its disk"
        case "disk loss":
            return "has no legible copy left on its disk"
        case "hint":
            return f"keeps a hint for {target}: {record}"
        case "hint deleted":
            return f"deletes its hint for {target}: {record}"
        case "message":
            return f"sends {record} to {target}{'' if moment.message == WRITE else ', for anti-entropy'}"
        case "quorum":
            return f"has a quorum for {record}: {plain(sorted(moment.confirmed), 40)} confirmed"
        case "merge":
            answers = islice(moment.answers.items(), 5)
            said = "; ".join(f"{plain(node, 20)}: {trail.write_values(each)}" for node, each in answers)
            return f"merges the replies ({said}) into {record}"
        case "acknowledgement":
            return f"acknowledges a write with {record}"
        case "response":
            return f"makes its response to a get from {record}"
        case _:
            assert_never(moment.kind)


def describe_cause(moment: Moment) -> str:
    """Says why a node has changed a record or stored a hint, as in `after handoff from n3`."""
    purpose = "" if moment.cause == "write" else moment.cause
    if not moment.record.versions and purpose == "transfer":
        return ""
    if moment.sender:
        return f"after {purpose or 'a write'} from {plain(moment.sender, 20)}"
    if purpose:
        return f"by {purpose}"
    if not moment.cause:
        return ""
    return "after a write" if moment.message else "as the coordinator"


def describe_time(begin_ns: int, end_ns: int) -> str:
    return f"At {clock(end_ns)}" if begin_ns == end_ns else f"Between {clock(begin_ns)} and {clock(end_ns)}"


def describe_moment(trail: Trail, moment: Moment) -> str:
    return f"At {clock(moment.at_ns)}, {moment.node} {describe_step(trail, moment)}"


def describe_rest(trail: Trail, moment: Moment) -> str:
    copies = trail.list_copies(moment.after)
    return f"After that, {trail.subject.name} was {'only ' if copies else ''}on {name_copies(copies)}."


def name_copies(copies: Mapping[str, Copy]) -> str:
    return (
        ", ".join(node if copy == "record" else f"{node} (as a hint)" for node, copy in copies.items())
        or "no node"
    )


def describe_inputs(trail: Trail, moment: Moment) -> str:
    """Describes the inputs of a changed record: the node's previous record, and the record in the message that it received."""
    if not moment.is_change or moment.kind == "start" or moment.node not in moment.before:
        return ""
    said, events = f"It had held {trail.write_record(moment.was.record)}", trail.lanes.events
    if moment.unseen_ns:
        return f"{said} at {clock(moment.at_ns - moment.unseen_ns)}."
    sent = (each for each in trail.moments[: moment.place][::-1] if each.kind == "message")
    own = (e for e in sent if (e.message, e.node, e.target) == (moment.message, moment.sender, moment.node))
    arrivals = ((e, e.at_ns if e.event is None else events[e.event].done_ns or NEVER) for e in own)
    latest = [*islice(((each, at_ns) for each, at_ns in arrivals if at_ns <= moment.at_ns), 2)]
    # If two such messages were waiting, either may be the cause.
    if latest and [each for each in latest if each[1] == moment.at_ns] == latest[:1]:
        said += f", and the message had {trail.write_record(latest[0][0].record)}"
    return f"{said}."


def describe_writes(trail: Trail, begin_ns: int, end_ns: int) -> str:
    writes = (*trail.graph.puts.values(), *trail.graph.deletes)
    during = [op for op in writes if op.possible and op.invoke.time <= end_ns and begin_ns <= op.end_ns]
    names = [
        f"{f'put {plain(op.invoke.value, 20)}' if op.f == 'put' else 'a delete'} to {op.node} at {clock(op.invoke.time)}"
        for op in sorted(during, key=lambda op: op.index)
    ]
    return f"In that time, clients sent {join_items(names, WRITES_MAX) or 'no write of the key'}."
