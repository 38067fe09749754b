"""Words the steps of a key."""

from __future__ import annotations

from itertools import islice
from typing import Any

from sunder.harness.results.report.why.life.lanes import (
    Moment,
    Trail,
    decode,
    describe_cause,
)
from sunder.harness.results.wording import plain, seconds
from sunder.store.steps import Changed, Counted, HintDropped, HintStored, Merged, Started


def describe_step(trail: Trail, moment: Moment) -> str:
    """Says what a node does at a moment, in the present tense."""
    step, record = moment.step, trail.write_record(moment.record)
    match step:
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
    return f"{said} {describe_cause(moment)}".rstrip()


def tell(trail: Trail, moment: Moment) -> str:
    return f"At {seconds(moment.at_ns)}, {moment.node} {describe_step(trail, moment)}"


def tell_rest(trail: Trail, moment: Moment) -> str:
    return f"After that, {trail.subject.name} was on {name_copies(trail.list_copies(moment.after))}."


def name_copies(copies: dict[str, Any]) -> str:
    return (
        ", ".join(node if copy == "record" else f"{node} (as a hint)" for node, copy in copies.items())
        or "no node"
    )
