"""Finds a read that has answered without a write whose copies existed, or before its repair was durable."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from sunder.harness.common.wording import clock, plain
from sunder.harness.explain.life import disks
from sunder.harness.explain.life.lanes import Moment, Trail, decode, list_values
from sunder.harness.explain.life.picture import Copy
from sunder.harness.explain.life.quorums import GAINS_MAX, find_quorum, has_moved
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.words import describe_moment, name_copies
from sunder.history.history import Operation
from sunder.store.steps import Merged, Replied, Started


def find_wrong_answer(trail: Trail) -> Iterator[Mistake]:
    seen, earlier, name = trail.subject.seen, trail.subject.earlier, trail.subject.name
    if seen is None or seen.f != "get":
        return
    if earlier and earlier.f == "get":
        for reply in [
            e for e in _list_steps_of(trail, earlier) if isinstance(e.step, Replied) and trail.has(e.record)
        ][:1]:
            if len(list_durable_copies(trail, reply.at_ns)) < find_quorum(trail, earlier, "r"):
                yield from describe_unrepaired(trail, reply)
    steps = _list_steps_of(trail, seen)
    own = [each for each in steps if not trail.has(each.record)]
    shown = {*(seen.value or ())}
    last = max(
        own,
        key=lambda e: ({*list_values(e.record)} == shown, isinstance(e.step, Merged), e.place),
        default=None,
    )
    if last is None or not (copies := trail.list_copies(last.after)):
        return
    r, pr = find_quorum(trail, seen, "r"), find_quorum(trail, seen, "pr")
    said = [f"{describe_moment(trail, last)}."]
    answers = last.step.answers if isinstance(last.step, Merged) else {}
    if not answers:
        if merges := [each for each in steps if isinstance(each.step, Merged) and each.place < last.place]:
            last = merges[-1]
            said = [
                f"{describe_moment(trail, last)}. But the client got {plain([*shown], 40) or 'no value'}."
            ]
    elif len(answers) < r:
        said.append(f"The client was promised R={r}.")
    elif len({*answers} & {*trail.lanes.primaries}) < pr and not has_moved(trail):
        said.append(
            f"The client was promised PR={pr}, and the primary replicas are {', '.join(trail.lanes.primaries)}."
        )
    elif not any(trail.has(decode(each)) for each in answers.values()) and (
        seen.meta.get("final") or len(copies) < 2
    ):
        return  # the coordinator could not know better
    said.append(f"At that time, {name} was on {name_copies(copies)}.")
    yield Mistake([" ".join(said)], last.place, f"the answer lacks {name}")


def list_durable_copies(trail: Trail, at_ns: int) -> dict[str, Copy]:
    copies = trail.list_copies(trail.lanes.find_state(at_ns))
    return {node: copy for node, copy in copies.items() if _is_durable(trail, node, at_ns)}


def _is_durable(trail: Trail, node: str, at_ns: int) -> bool:
    gains = (e for e in trail.moments if e.node == node and e.at_ns <= at_ns and trail.is_gain(e))
    return any(
        isinstance(e.step, Started) or disks.follow_saving(trail.lanes, e).synced_ns <= at_ns
        for e in islice(gains, GAINS_MAX)
    )


def _list_steps_of(trail: Trail, get: Operation) -> list[Moment]:
    """Returns the read steps that the coordinator of a get recorded between its invocation and its completion."""
    during = (e for e in trail.moments if e.node == get.node and get.invoke.time <= e.at_ns <= get.end_ns)
    return [
        e
        for e in during
        if isinstance(e.step, Merged) or (isinstance(e.step, Replied) and not e.step.is_write)
    ]


def describe_unrepaired(trail: Trail, reply: Moment) -> Iterator[Mistake]:
    merges = [
        e
        for e in trail.moments
        if isinstance(e.step, Merged)
        and e.node == reply.node
        and e.record == reply.record
        and e.place < reply.place
    ]
    durable = list_durable_copies(trail, reply.at_ns)
    for merge in merges[-1:]:
        assert isinstance(merge.step, Merged), merge
        said = f"{describe_moment(trail, merge)}. It answered at {clock(reply.at_ns)}"
        if len(durable) < merge.step.needed:
            said += f", when {trail.subject.name} was durable on {name_copies(durable)}"
        elif behind := [node for node, each in merge.step.answers.items() if decode(each) != merge.record]:
            said += f". The reply of {' and '.join(behind)} had lacked a part of that result"
        yield Mistake([f"{said}."], merge.place, "too few nodes have the result", {reply.place: ""})
