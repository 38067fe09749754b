"""Decides which replica went wrong first. If the evidence cannot tell, it gives an interval and names no node.

A wrong record spreads, because the other replicas rightly merge it. So the first wrong record that sunder sees may be
a copy, in two ways:

* Polls and replica reads have inexact times. A replica that was found later may have gone wrong earlier.
* Without a change log, clocks are invisible. A record with the right values and a wrong clock looks right, until
  another replica merges it.
"""

from collections.abc import Iterator, Sequence

from sunder.harness.common.wording import join_with_and
from sunder.harness.explain.life.lanes import Moment, Trail
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.records import Wrong, list_wrong_records
from sunder.harness.explain.life.restarts import find_crash
from sunder.harness.explain.life.words import (
    describe_inputs,
    describe_moment,
    describe_step,
    describe_time,
    describe_writes,
)
from sunder.harness.explain.run.fault_spans import FaultSpan


def find_first_wrong(trail: Trail, faults: Sequence[FaultSpan]) -> Mistake | None:
    firsts: dict[str, Wrong] = {}
    for each in list_wrong_records(trail, faults):
        if each.moment.place < firsts.setdefault(each.moment.node, each).moment.place:
            firsts[each.moment.node] = each
    if not firsts:
        return None
    first = min(firsts.values(), key=lambda each: each.moment.place)
    rivals = [each for each in firsts.values() if each is first or each.moment.may_precede(first.moment)]
    nodes = {each.moment.node for each in rivals}
    makers = [each for each in rivals if each.moment.sender not in nodes] or rivals
    if makers[1:]:
        return _name_rivals(trail, sorted(makers, key=lambda each: each.moment.place))
    if trail.lanes.source.is_change_log:
        return _blame(trail, makers[0], faults)
    origin = _blame_origin(trail, first.moment)
    return origin or _doubt_clock(trail, first, faults) or _blame(trail, first, faults)


def _blame(trail: Trail, wrong: Wrong, faults: Sequence[FaultSpan]) -> Mistake:
    moment = wrong.moment
    begin_ns = _find_begin_ns(trail, moment)
    if trail.is_loss(moment) and (crash := find_crash(faults, moment)):
        begin_ns = min(begin_ns, _find_start_ns(trail, moment) or crash.start_ns)
    inputs = describe_inputs(trail, moment) if wrong.is_merged else ""
    others = [*wrong.others]
    if moment.kind == "message":
        is_new = all(each.record != moment.record for each in trail.moments[: moment.place])
        inputs = "No node had held this record." if is_new and moment.event is not None else ""
        others += [e for e in trail.moments[: moment.place] if (e.kind, e.node) == ("merge", moment.node)][
            -1:
        ]
        others += [e for e in trail.moments[moment.place :] if e.is_change and e.sender == moment.node][:1]
    return Mistake(
        [f"{describe_moment(trail, moment)}. {wrong.reason} {inputs}".rstrip()],
        moment,
        wrong.mark,
        dict.fromkeys(others, ""),
        period_ns=None if begin_ns == moment.latest_ns else (begin_ns, moment.latest_ns),
    )


def _find_begin_ns(trail: Trail, moment: Moment) -> int:
    """No record can be wrong about a write that has not begun."""
    write = trail.subject.write
    is_later = write is not None and moment.earliest_ns < write.invoke.time < moment.at_ns
    return write.invoke.time if write and is_later else moment.earliest_ns


def _find_start_ns(trail: Trail, moment: Moment) -> int:
    """Returns when the node of a captured moment had last started, or 0."""
    earlier = (trail.lanes.events[at] for at in range(moment.event or 0)[::-1])
    return next((each.at_ns for each in earlier if (each.kind, each.node) == ("start", moment.node)), 0)


def _name_rivals(trail: Trail, rivals: Sequence[Wrong]) -> Mistake:
    first, moments = rivals[0], [each.moment for each in rivals]
    period_ns = min(_find_begin_ns(trail, each) for each in moments), min(each.latest_ns for each in moments)
    nodes = join_with_and(sorted(each.node for each in moments))
    said = (
        f"{describe_time(*period_ns)}, one of {nodes} went wrong first. The others may have copied its record. "
        f"{first.moment.node} {describe_step(trail, first.moment)}. {first.reason}"
    )
    clues = [said, describe_writes(trail, *period_ns)]
    return Mistake(clues, mark=first.mark, suspects=moments, period_ns=period_ns)


def _blame_origin(trail: Trail, wrong: Moment) -> Mistake | None:
    """Blames another node, if the bytes on the disks show that it has made what the first wrong replica took over."""
    subject, writes = trail.subject, [each for each in trail.moments[: wrong.place] if each.stored]
    if not (wrong.stored and subject.write):
        return None

    def list_versions(moment: Moment) -> set[bytes]:
        return {each.content for each in moment.record.versions if each.name == subject.old}

    having = [each for each in writes if list_versions(each)]
    maker = next((each for each in having if list_versions(each) & list_versions(wrong)), None)
    is_renewed = maker and maker is not having[0] and maker.at_ns > subject.write.invoke.time
    if maker and is_renewed and maker.node != wrong.node and subject.old != subject.value:
        why = f"The bytes of {subject.old} differ from those of its first version, and {wrong.node} later takes this one back."
        return Mistake(
            [f"{describe_moment(trail, maker)}. {why}"], maker, f"renews {subject.old}", {wrong: ""}
        )
    maker = next((each for each in writes if each.stored == wrong.stored), None)
    if maker and trail.is_loss(wrong) and maker in _list_silent_changes(trail, wrong):
        why = f"Its values stay the same, but its bytes change. {wrong.node} later takes these bytes over, and so loses {subject.name}."
        return Mistake(
            [f"{describe_moment(trail, maker)}. {why}"], maker, "changes only its clock", {wrong: ""}
        )
    return None


def _list_silent_changes(trail: Trail, wrong: Moment) -> Iterator[Moment]:
    """Yields the disk writes in which another replica may have learned of the write, without keeping its value."""
    previous: dict[str, bytes] = {}
    for each in (each for each in trail.moments[: wrong.place] if each.stored and each.node != wrong.node):
        is_same = each.record.values == each.was.record.values and each.stored != previous.get(each.node)
        if is_same and each.node in previous and each.node in trail.lanes.primaries:
            yield from [each] if trail.list_copies(each.before) and not trail.has(each.record) else ()
        previous[each.node] = each.stored


def _doubt_clock(trail: Trail, wrong: Wrong, faults: Sequence[FaultSpan]) -> Mistake | None:
    """Names no node if an earlier record of another replica may have had a wrong clock."""
    moment = wrong.moment
    if trail.is_loss(moment):
        suspect, doubt = _find_false_cover(trail, moment, faults), f"may already cover {trail.subject.name}"
    else:
        suspect, doubt = _find_short_clock(trail, moment), f"may not cover {trail.subject.old}"
    if suspect is None:
        return None
    begin_ns = _find_begin_ns(trail, suspect)
    period_ns = (
        max(begin_ns, trail.subject.write.invoke.time) if trail.subject.write else begin_ns,
        moment.at_ns,
    )
    said = (
        f"{describe_time(*period_ns)}, {moment.node} or {suspect.node} went wrong. {describe_moment(trail, moment)}. "
        f"{wrong.reason} But it may only have merged the record {trail.write_record(suspect.record)} of {suspect.node}, "
        f"whose clock {doubt}."
    )
    return Mistake([said], mark=wrong.mark, others={suspect: ""}, suspects=[moment], period_ns=period_ns)


def _find_false_cover(trail: Trail, loss: Moment, faults: Sequence[FaultSpan]) -> Moment | None:
    """Returns a record of another replica that may cover the write, and whose values the loser has taken."""
    others = [e for e in trail.moments if e.node != loss.node and e.node in trail.lanes.primaries]
    suspects = [*_list_silent_changes(trail, loss)]
    # A coordinator that has lost the write in a crash may use its dot again.
    coordinator = trail.first_record and trail.first_record.node
    own = (each for each in others if each.node == coordinator and each.place < loss.place)
    suspects += (each for each in own if trail.is_loss(each) and find_crash(faults, each))
    if loss.event is None:  # between two reads, a replica may get the write and drop it
        latest = {each.node: each for each in others if each.earliest_ns < loss.at_ns}
        suspects += (each for each in latest.values() if not trail.has(each.record))
    taken = {*loss.record.values}
    return next((each for each in suspects if each.record.values and taken >= {*each.record.values}), None)


def _find_short_clock(trail: Trail, kept: Moment) -> Moment | None:
    """Returns the first record with the replacing write, if nothing shows that it has covered the old value."""
    subject, first = trail.subject, trail.first_record
    if first is None or first.node == kept.node or subject.old in (None, subject.value):
        return None
    has_covered = any(subject.old in each.record.dropped for each in trail.moments[: kept.place])
    return None if has_covered or first.place > kept.place else first
