"""Finds an acknowledgement with too few copies."""

from collections.abc import Iterator

from sunder.harness.common.wording import clock
from sunder.harness.explain import responses
from sunder.harness.explain.case import Case
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.subject import may_be_removed
from sunder.harness.explain.life.words import describe_moment
from sunder.harness.explain.values import Pattern
from sunder.history.history import Operation
from sunder.history.values import as_mapping

REPLY_NS = 50_000_000
"""An invariant is checked when a node replies, and the client gets the reply within this time."""


def find_weak_acknowledgement(trail: Trail) -> Iterator[Mistake]:
    write, first, lanes = trail.subject.write, trail.first_record, trail.lanes
    if write is None or write.type != "ok" or write.end_ns > trail.subject.end_ns + REPLY_NS:
        return
    if write.f == "delete":
        during = (e for e in trail.moments if e.latest_ns >= write.invoke.time and trail.has(e.record))
        first = next(during, None) if len(trail.graph.deletes) == 1 else None
    if first is None or not lanes.source.is_change_log:
        return
    same = [e for e in lanes.moments if e.record == first.record and e.earliest_ns <= write.end_ns]
    coordinator = next((each.node for each in same if not each.sender), first.node)
    own = [each for each in same if each.node == coordinator]
    if counted := next((each for each in own if each.kind == "quorum"), None):
        yield from _judge_quorum(trail, write, counted)
    elif lanes.has_all_steps(lanes.history.header.nodes, write.invoke.time, write.end_ns):
        last = next((each for each in own if each.kind == "acknowledgement"), own[0] if own else first)
        said = f"The client of {trail.subject.name} got its acknowledgement at {clock(write.end_ns)}"
        said += f", although its coordinator {coordinator} had not counted a quorum."
        yield Mistake([said], last, "no quorum has confirmed it")


def _judge_quorum(trail: Trail, write: Operation, counted: Moment) -> Iterator[Mistake]:
    w, pw = find_quorum(trail, write, "w") or counted.needed, find_quorum(trail, write, "pw")
    confirmed, lanes = sorted(counted.confirmed), trail.lanes
    said = f"{counted.node} found a quorum for {trail.subject.name} at {clock(counted.at_ns)}"
    said += f", with confirmations from {', '.join(confirmed)}"
    had = {each.node for each in lanes.moments if each.may_precede(counted) and trail.is_gain(each)}
    known = (node for node in confirmed if lanes.has_all_steps([node], write.invoke.time, counted.latest_ns))
    if without := [node for node in known if node not in had and node in counted.before]:
        said += f". But {without[0]} had not stored it."
        # Only the captured messages show whether that node has really confirmed the write.
        if counted.event is None and without[0] != counted.node:
            yield Mistake([said], mark=f"{without[0]} lacks it", suspects=[counted])
        yield Mistake([said], counted, f"{without[0]} lacks it")
    elif len(confirmed) < w:
        own_w = "" if counted.needed == w else f", and the coordinator used W={counted.needed}"
        yield Mistake([f"{said} only. The client was promised W={w}{own_w}."], counted, f"too few for W={w}")
    elif len({*confirmed} & {*counted.primaries}) < pw:
        said += (
            f". The primary replicas are {', '.join(counted.primaries)}, and the client was promised PW={pw}."
        )
        yield Mistake([said], counted, f"too few for PW={pw}")


def find_unstored_write(trail: Trail, case: Case) -> Iterator[Mistake]:
    """Finds the acknowledgement of a put that no node has ever stored."""
    write, name, lanes = trail.subject.write, trail.subject.name, trail.lanes
    if write is None or (write.f, write.type) != ("put", "ok") or write.invoke.value in lanes.first_records:
        return
    during = (e for e in lanes.moments if write.invoke.time <= e.latest_ns and e.earliest_ns <= write.end_ns)
    # The quorums of other writes in that time are for records with a new version.
    older = {version for e in lanes.moments if e.at_ns < write.invoke.time for version in e.record.versions}
    quorums = [each for each in during if each.kind == "quorum" and older.issuperset(each.record.versions)]
    if len({each.node for each in quorums}) == 1:
        said = f"{describe_moment(trail, quorums[0])}. It counts that for {name}, but the record lacks it, and no node ever stores it."
        yield Mistake([said], quorums[0], f"without {name}")
    pattern = Pattern(trail.graph.key, [write.invoke.value])
    may_be_written = (each.kind == "write" and pattern.may_match(each.content) for each in lanes.events)
    is_replaced = any(map(trail.is_gain, trail.moments)) or may_be_removed(trail.graph, write.invoke.value)
    if lanes.source.name == "steps" or (
        lanes.source.name == "records" and not (is_replaced or any(may_be_written))
    ):
        for origin in filter(None, [responses.find_origin(case, write)]):
            answer = case.events[origin.answer]
            said = f"At {clock(answer.at_ns)}, {answer.node} acknowledges {name}, which no node ever writes to its disk."
            yield Mistake(
                [said], origin.answer, "never stored", {origin.answer: f"sends its answer to {name}"}
            )


def find_quorum(trail: Trail, op: Operation, name: str) -> int:
    """Returns the R, W or PW that a client has asked for. 0 if that is unknown."""
    history = trail.lanes.history
    defaults = [as_mapping(each.value) for each in history.select_observations("quorums")]
    defaults += [
        as_mapping(history.header.guarantees.get("durability")),
        as_mapping(history.header.config.get("options")),
    ]
    return next((n for each in (op.invoke.meta, *defaults) if isinstance(n := each.get(name), int)), 0)
