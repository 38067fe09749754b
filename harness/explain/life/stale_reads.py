"""Finds a read that has answered without a write whose copies existed, or before its repair was durable."""

from collections.abc import Iterator

from sunder.harness.common.wording import clock, plain
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.quorums import find_quorum
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.saving import list_durable_copies
from sunder.harness.explain.life.words import describe_moment, name_copies
from sunder.history.history import Operation


def find_wrong_answer(trail: Trail) -> Iterator[Mistake]:
    seen, earlier, name = trail.subject.seen, trail.subject.earlier, trail.subject.name
    if seen is None or seen.f != "get":
        return
    if earlier and earlier.f == "get":
        responses = (each for each in _list_steps_of(trail, earlier) if each.kind == "response")
        for response in [each for each in responses if trail.has(each.record)][:1]:
            if len(list_durable_copies(trail, response.at_ns)) < find_quorum(trail, earlier, "r"):
                yield from describe_unrepaired(trail, response)
    steps = _list_steps_of(trail, seen)
    own = [each for each in steps if not trail.has(each.record)]
    shown = {*(seen.value or ())}
    last = max(own, key=lambda e: ({*e.record.values} == shown, e.kind == "merge", e.place), default=None)
    if last is None or not (copies := trail.list_copies(last.after)):
        return
    r, pr = find_quorum(trail, seen, "r"), find_quorum(trail, seen, "pr")
    said, answers = [f"{describe_moment(trail, last)}."], last.answers
    if not answers:
        if merges := [each for each in steps if each.kind == "merge" and each.place < last.place]:
            last = merges[-1]
            said = [
                f"{describe_moment(trail, last)}. But the client got {plain([*shown], 40) or 'no value'}."
            ]
    elif len(answers) < r:
        said.append(f"The client was promised R={r}.")
    elif len({*answers} & {*trail.lanes.primaries}) < pr and not trail.has_moved:
        said.append(
            f"The client was promised PR={pr}, and the primary replicas are {', '.join(trail.lanes.primaries)}."
        )
    elif not any(map(trail.has, answers.values())) and (seen.meta.get("final") or len(copies) < 2):
        return  # the coordinator could not know better
    said.append(f"At that time, {name} was on {name_copies(copies)}.")
    yield Mistake([" ".join(said)], last, f"the answer lacks {name}")


def _list_steps_of(trail: Trail, get: Operation) -> list[Moment]:
    """Returns the read steps that the coordinator of a get recorded between its invocation and its completion."""
    own = (each for each in trail.moments if each.node == get.node and each.kind in ("merge", "response"))
    return [each for each in own if get.invoke.time <= each.latest_ns and each.earliest_ns <= get.end_ns]


def describe_unrepaired(trail: Trail, response: Moment) -> Iterator[Mistake]:
    own = (each for each in trail.moments[: response.place] if each.node == response.node)
    durable = list_durable_copies(trail, response.at_ns)
    for merge in [each for each in own if each.kind == "merge" and each.record == response.record][-1:]:
        said = f"{describe_moment(trail, merge)}. It answered at {clock(response.at_ns)}"
        if len(durable) < merge.needed:
            said += f", when {trail.subject.name} was durable on {name_copies(durable)}"
        elif behind := [node for node, each in merge.answers.items() if each != merge.record]:
            said += f". The reply of {' and '.join(behind)} had lacked a part of that result"
        yield Mistake([f"{said}."], merge, "too few nodes have the result", {response: ""})
