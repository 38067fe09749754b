"""Finds the records that contradict the history, such as one whose clock covers a write that nobody has seen.

A replica that has not yet heard of a write is behind, but not wrong. It is wrong if it has a value twice, keeps a value
that it knows to be replaced, or drops one that nothing has replaced. A change log also shows wrong dots and clocks.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from sunder.harness.common.wording import clock, items, plain
from sunder.harness.explain.life.mistake import Mistake
from sunder.harness.explain.life.replica_lanes import TOMBSTONE, Dot, Moment, Record, Trail, Version
from sunder.harness.explain.life.restarts import find_crash, may_lose
from sunder.harness.explain.life.subject import list_shown, may_be_removed
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.history.history import Operation
from sunder.history.values import as_mapping


class Wrong(NamedTuple):
    """A moment with a wrong record. `reason` is a sentence, and `others` are earlier moments that it mentions."""

    moment: Moment
    reason: str
    mark: str
    others: Sequence[Moment] = ()
    is_merged: bool = True
    """Whether the record comes from the node's earlier record and a message, so that these may explain it."""
    repeated: Operation | None = None
    """The put that this record has a second time, with a new dot. The first time is in `others`."""


def list_wrong_records(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Wrong]:
    """Yields the moments of each kind of wrong record, in order. So the first of all may come late."""
    subject, lanes = trail.subject, trail.lanes
    if subject.write and not subject.write.possible:
        said = f"But its client was told that {subject.name} had failed."
        refused = _list_lasting(trail, lambda record: subject.value in record.values)
        yield from (Wrong(each, said, "the put is refused", is_merged=False) for each in refused)
    if lanes.source.is_change_log and lanes.keeps_siblings:
        yield from _find_reused_dot(trail)
        yield from _find_short_clock(trail)
        yield from _find_false_cover(trail)
        yield from _find_ignored_context(trail)
    elif lanes.source.is_change_log:
        yield from _find_older_timestamp(trail)
    yield from _find_false_sibling(trail)
    yield from _find_overwrite(trail, faults)
    yield from _find_hidden_value(trail)


def _list_lasting(trail: Trail, is_wrong: Callable[[Record], object]) -> list[Moment]:
    """Returns the moments with a wrong record.

    Without a change log, only a state that lasts counts. A hint, a record that two writes have cut
    in half, and a late answer can all look wrong for a moment.
    """
    if trail.lanes.source.is_change_log:
        return [each for each in trail.moments if is_wrong(each.record)]
    right = {each.node: each.place for each in trail.moments if not is_wrong(each.record)}
    return [each for each in trail.moments if each.place > right.get(each.node, -1)]


def _find_false_sibling(trail: Trail) -> Iterator[Wrong]:
    """Finds a record that has a value twice, or beside a write that has replaced it."""
    old, descent = trail.subject.old, trail.graph.descent
    if old is None:
        return
    for moment in _list_lasting(trail, lambda record: old in record.values):
        values = moment.record.values
        if values.count(old) > 1:
            yield Wrong(moment, f"No earlier record has {old} twice.", f"doubles {old}")
        elif not moment.record.is_truncated and descent.find_replaced([old], values):
            new = next(each for each in values if descent(each, old))
            said = f"This is the first record that has {old} beside {new}, which had replaced it."
            yield Wrong(moment, said, f"keeps {old}")


def _find_overwrite(trail: Trail, faults: Sequence[FaultSpan]) -> Iterator[Wrong]:
    """Finds a replica that had the write, and no longer has it. losses.py judges removals and restarts in a change log."""
    subject = trail.subject
    for each in filter(trail.is_loss, _list_lasting(trail, lambda record: not trail.has(record))):
        is_overwrite = each.kind == "change" and each.record.versions
        if not (is_overwrite or _shows_loss(trail, each)):
            continue
        said = f"So it loses {subject.name}."
        if crash := find_crash(faults, each):
            if may_lose(trail, each, crash, faults):
                continue
            said = f"So it has lost {subject.name}, perhaps in its restart after `{crash.label}`."
        yield Wrong(
            each, said, f"loses {subject.value}" if subject.value is not None else f"takes {subject.old} back"
        )


def _shows_loss(trail: Trail, moment: Moment) -> bool:
    """Whether a record that was found without the write proves that its replica has lost the write."""
    subject, values = trail.subject, moment.record.values
    if moment.kind not in ("sighting", "disk write") or moment.node not in trail.lanes.primaries:
        return False  # other nodes may drop their hints
    if moment.kind == "disk write" and not trail.lanes.keeps_siblings:
        # A log may have a late old value that has no effect. It has won only if the witness shows it.
        return subject.seen is not None and values == list_shown(subject.seen, trail.graph.key)
    return bool(values) or not trail.has_moved


def _find_reused_dot(trail: Trail) -> Iterator[Wrong]:
    """Finds a value with two dots, or a dot with two values."""
    followed = {trail.subject.value, trail.subject.old}
    owners, dots = dict[Dot, tuple[Any, Moment]](), dict[Any, Dot]()
    for moment in trail.moments:
        for name, dot in ((each.name, each.dot) for each in moment.record.versions if each.dot):
            owner, first = owners.setdefault(dot, (name, moment))
            if owner != name and followed & {owner, name}:
                written = trail.lanes.write_dot(dot)
                said = f"It gave {name} the dot {written}, which {first.node} had given to {owner} at {clock(first.at_ns)}."
                between = trail.moments[first.place : moment.place]
                starts = [each for each in between if (each.kind, each.node) == ("start", moment.node)]
                said += f" In between, {moment.node} had restarted." if starts else ""
                yield Wrong(moment, said, f"reuses the dot {written}", [first, *starts[-1:]], is_merged=False)
            if name in followed and dots.setdefault(name, dot) != dot:
                first = trail.lanes.first_records[name][0]
                said = f"So one request was carried out twice: {first.node} had written {name} at {clock(first.at_ns)}."
                put = trail.graph.puts.get(name)
                yield Wrong(moment, said, f"writes {name} again", [first], is_merged=False, repeated=put)


def _find_short_clock(trail: Trail) -> Iterator[Wrong]:
    """Finds a clock that does not cover a value of its own record, or that has forgotten a replaced value."""
    dots = {e: dot for e in (trail.subject.value, trail.subject.old) if (dot := trail.lanes.find_dot(e))}
    for moment in trail.moments:
        record = moment.record
        inputs = [moment.was.record] if moment.kind == "change" else moment.answers.values()
        for value in (each for each in dots if record.clock and not trail.covers(record, each)):
            said = f"This clock does not cover the dot {trail.lanes.write_dot(dots[value])} of {value}"
            is_loss = trail.has(moment.was.record) and not trail.has(record)
            if value in record.values:
                yield Wrong(moment, f"{said}, which is in the record.", f"the clock lacks {value}")
            elif not (record.is_truncated or is_loss) and any(trail.covers(each, value) for each in inputs):
                yield Wrong(
                    moment, f"{said}, although a clock from which it was made did.", f"forgets {value}"
                )


def _find_ignored_context(trail: Trail) -> Iterator[Wrong]:
    """Finds a new version that does not replace the old value, although its client had read that value."""
    subject, graph = trail.subject, trail.graph
    write, old = subject.write, subject.old
    if write is None or graph.truncated or old == subject.value or not trail.lanes.find_dot(old):
        return
    said = f"The client of {subject.name} had read {old}, but this record does not replace it."
    overlapping = [op for op in graph.deletes if op.index < write.end and write.index < op.end]
    for moment in trail.moments if old in graph.covers(write) else ():
        if write.f == "put":
            is_new = subject.value in moment.record.values and old not in moment.record.values
            is_wrong = is_new and not trail.covers(moment.record, old)
        else:  # a tombstone has no id, so only its time tells which delete has made it
            new = {*moment.record.versions} - {*moment.was.record.versions}
            is_made = moment.cause == "write" and not moment.message and any(e.name == TOMBSTONE for e in new)
            is_own = overlapping == [write] and write.invoke.time <= moment.at_ns <= write.end_ns
            is_wrong = is_made and is_own and not trail.has(moment.record)
        if is_wrong and not moment.record.is_truncated:
            yield Wrong(moment, said, f"does not replace {old}")


def _find_false_cover(trail: Trail) -> Iterator[Wrong]:
    """Finds a record whose clock covers the write, although nothing in it has replaced the write."""
    value, first_record = trail.subject.value, trail.first_record
    if first_record is None or (dot := trail.lanes.find_dot(value)) is None:
        return
    said = f"This clock covers the dot {trail.lanes.write_dot(dot)} of {trail.subject.name}, but no write in the record had seen {value}."
    for moment in trail.moments[first_record.place :]:
        if trail.covers(moment.record, value) and not trail.has(moment.record):
            yield Wrong(moment, said, f"{'loses' if trail.is_loss(moment) else 'covers'} {value}")


def _find_hidden_value(trail: Trail) -> Iterator[Wrong]:
    """Finds a response that lacks a value of the record from which it was made."""
    value, version = trail.subject.value, trail.version
    if version is None or may_be_removed(trail.graph, value):
        return
    responses = [each for each in trail.moments if each.kind == "response"]
    times = [each.at_ns for each in responses]
    for get, shown in ((e.op, e.ids) for e in trail.graph.replies if e.op.f == "get" and value not in e.ids):
        during = responses[bisect_left(times, get.invoke.time) : bisect_right(times, get.end_ns)]
        own = [each for each in during if each.node == get.node]
        if own and get.end_ns <= trail.subject.end_ns and all(value in each.record.values for each in own):
            said = f"But its response shows {plain([*shown], 40) or 'no value'}, without {value}."
            if version.expires_ns is not None:
                seconds = (version.expires_ns - version.wall_ns) / 1e9
                said += f" That value has a time to live of {seconds:g} s, although its put asked for none."
            yield Wrong(own[-1], said, f"the response lacks {value}", is_merged=False)


def _find_older_timestamp(trail: Trail) -> Iterator[Wrong]:
    """Finds a write that has got an older timestamp than the record which it replaced on its coordinator."""
    followed = {trail.subject.value, trail.subject.old}
    for moment in (each for each in trail.moments if each.cause == "write" and not each.message):
        for old, new in zip(moment.was.record.versions[:1], moment.record.versions[:1], strict=False):
            if new.wall_ns < old.wall_ns and followed & {old.name, new.name}:
                early_ms = (old.wall_ns - new.wall_ns) / 1e6
                said = (
                    f"Its timestamp is {early_ms:,.0f} ms older than that of {old.name}, which it replaced."
                )
                yield Wrong(moment, said, f"is older than {old.name}", is_merged=False)


def find_wrong_item(trail: Trail, change: Operation) -> Mistake | None:
    """Finds the first put of a cart or a set that has undone an add or a remove, although its client had seen it."""
    item, graph, first_records = change.invoke.value, trail.graph, trail.lanes.first_records
    own = next((value for value, put in graph.puts.items() if put.parent == change.index), None)
    removes = {op.index for op in trail.lanes.history.select("remove") if op.invoke.value == item}
    if own is None or (change.f == "add" and removes):
        return None
    for value, (moment, version) in first_records.items():
        if (
            value in graph.puts
            and graph.descent(value, own)
            and _has_item(version, item) is (change.f == "remove")
        ):
            said = (
                f"A client wrote {value} {'with' if change.f == 'remove' else 'without'} the item {item}, although it had read "
                f"{plain([*graph.contexts[value]], 40)}, which came after the {change.f} in put {own}. "
                "So look at how clients merge siblings."
            )
            return Mistake([said], others={moment: ""})
    return None


def _has_item(version: Version, item: Any) -> bool | None:
    """Whether a cart or a set shows an item. None if it cannot be read."""
    try:
        content = as_mapping(msgspec.json.decode(version.content))
    except msgspec.DecodeError, RecursionError, ValueError:
        return None
    having = {name for name, each in content.items() if item in (items(each) or ())}
    return bool(having) and "removed" not in having
