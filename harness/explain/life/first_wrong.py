"""Decides which replica went wrong first. If others may have been earlier, it gives an interval and names no node."""

from collections.abc import Sequence

from sunder.harness.common.wording import clock, join_with_and, plain
from sunder.harness.explain.life.contradictions import Wrong, list_wrong_records
from sunder.harness.explain.life.mistake import Mistake, Place
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.restarts import find_crash
from sunder.harness.explain.life.suspects import Suspect, list_silent_changes, list_suspects
from sunder.harness.explain.life.words import (
    describe_inputs,
    describe_moment,
    describe_time,
    describe_writes,
)
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.harness.explain.values import Pattern

NO_CLOCKS = "sunder sees no clocks here. So either that node's own step was wrong, or the message that it was handling."


def find_first_wrong(trail: Trail, faults: Sequence[FaultSpan]) -> Mistake | None:
    firsts: dict[str, Wrong] = {}
    for each in list_wrong_records(trail, faults):
        if each.moment.place < firsts.setdefault(each.moment.node, each).moment.place:
            firsts[each.moment.node] = each
    if not firsts:
        return None
    wrong = sorted(firsts.values(), key=lambda each: each.moment.place)
    rivals = {
        each.moment.node for each in wrong if each is wrong[0] or each.moment.may_precede(wrong[0].moment)
    }
    copies = [each for each in wrong if each.moment.sender in rivals]
    first, *later = [each for each in wrong if each not in copies] or wrong
    if first.moment.node not in rivals:  # each rival has got a message from another one
        first, *later = wrong
    if origin := _blame_forwarder(trail, first) or _blame_origin(trail, first.moment):
        return origin
    suspects = [*list_suspects(trail, [each.moment for each in (first, *later)], faults)]
    return _name_suspects(trail, first, suspects) if suspects else _blame(trail, first, faults)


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
    clues = [f"{describe_moment(trail, moment)}. {wrong.reason} {inputs}".rstrip()]
    return Mistake(
        clues if trail.lanes.source.is_change_log else [*clues, NO_CLOCKS],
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


def _name_suspects(trail: Trail, first: Wrong, suspects: Sequence[Suspect]) -> Mistake:
    moment, write = first.moment, trail.subject.write
    firsts = {each.node: each for each in sorted(suspects, key=lambda each: -each.since_ns)}
    begin_ns = min(moment.earliest_ns, *(each.since_ns for each in suspects))
    period_ns = min(moment.at_ns, max(begin_ns, write.invoke.time if write else 0)), moment.latest_ns
    reasons = " ".join(f"{node} {each.reason}." for node, each in sorted(firsts.items()))
    clues = [
        f"{describe_time(*period_ns)}, one of {join_with_and(sorted({moment.node, *firsts}))} went wrong first. "
        f"{describe_moment(trail, moment)}. {first.reason}",
        f"But it may only have merged the record of another replica. {reasons}",
        describe_writes(trail, *period_ns),
    ]
    others: dict[Place, str] = {each.moment: "" for each in firsts.values() if each.moment}
    return Mistake(clues, mark=first.mark, others=others, suspects=[moment], period_ns=period_ns)


def _blame_forwarder(trail: Trail, wrong: Wrong) -> Mistake | None:
    """If two nodes have carried out one put, neither could know of the other. The client's node has given it to both."""
    if (put := wrong.repeated) is None or wrong.others[0].node == wrong.moment.node:
        return None
    both, events, name = (
        (wrong.others[0], wrong.moment),
        trail.lanes.events,
        f"put {plain(put.invoke.value, 20)}",
    )
    twice = f"{describe_moment(trail, wrong.moment)}. {wrong.reason}"
    others: dict[Place, str] = dict.fromkeys(both, "")
    pattern, value = Pattern(put.key), plain(put.invoke.value).encode(errors="replace")

    def find_request(made: Moment) -> int | None:
        own = (
            at
            for at in range(made.event or 0)
            if (events[at].node, events[at].target) == (put.node, made.node)
        )
        during = (at for at in own if events[at].at_ns >= put.invoke.time and value in events[at].content)
        return (
            made.event
            if made.node == put.node
            else next((at for at in during if pattern.has_key(events[at].content)), None)
        )

    requests = [at for at in map(find_request, both) if at is not None]
    if len(requests) < len(both):
        said = f"{twice} The client had sent it to {put.node}, which may have passed it on twice."
        return Mistake(
            [said], None, wrong.mark, others, [wrong.moment], (put.invoke.time, wrong.moment.latest_ns)
        )
    others |= {at: f"passes {name} on to {events[at].target}" for at in requests if events[at].is_message}
    said = f"At {clock(events[max(requests)].at_ns)}, {put.node} gives {name} to a second coordinator."
    return Mistake([said, twice], max(requests), "a second time", others)


def _blame_origin(trail: Trail, wrong: Moment) -> Mistake | None:
    """Blames another node, if the bytes on the disks show that it has made what the first wrong replica took over."""
    subject, writes = trail.subject, [each for each in trail.moments[: wrong.place] if each.stored]
    if wrong.kind != "disk write" or subject.write is None:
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
    taken = next((each for each in writes if each.stored == wrong.stored), wrong)
    silent = [e for e in list_silent_changes(trail, wrong) if e.node == taken.node and e.place <= taken.place]
    if silent and trail.is_loss(wrong):
        why = f"{wrong.node} later takes a record of {taken.node} over, and so loses {subject.name}."
        said = f"{describe_moment(trail, silent[-1])}. Its values stay the same, but its bytes change. {why}"
        return Mistake([said], silent[-1], "changes only its clock", {taken: "", wrong: ""})
    return None
