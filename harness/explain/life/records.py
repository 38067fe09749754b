"""Finds the first record that contradicts the history, such as one whose clock covers a write that nobody has seen."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Any

import msgspec

from sunder.harness.common.wording import clock, items, plain
from sunder.harness.explain.life import repairs
from sunder.harness.explain.life.lanes import Moment, Trail, decode, list_values, name_version
from sunder.harness.explain.life.repairs import Mistake
from sunder.harness.explain.life.subject import may_be_removed
from sunder.harness.explain.life.words import describe_inputs, describe_moment
from sunder.history.history import Operation
from sunder.history.values import as_mapping
from sunder.store.steps import Changed, Merged, Replied, Started
from sunder.store.versions import Version


def list_wrong_records(trail: Trail) -> Iterator[Mistake]:
    subject = trail.subject
    if subject.write and not subject.write.possible and trail.first_record:
        said = f"{describe_moment(trail, trail.first_record)}, although its client was told that {subject.name} had failed."
        yield Mistake([said], trail.first_record.place, "the put is refused")
    questions = (
        (_find_older_timestamp,)
        if trail.lanes.is_lww
        else (_find_reused_dot, _find_short_clock, _find_false_cover)
    )
    for question in (*questions, _find_false_sibling, _find_hidden_value):
        yield from islice(question(trail), 1)


def _find_reused_dot(trail: Trail) -> Iterator[Mistake]:
    """Finds a value with two dots, or a dot with two values."""
    followed = {trail.subject.value, trail.subject.old}
    owners, dots = dict[tuple[int, int], tuple[Any, Moment]](), dict[Any, tuple[int, int]]()
    for moment in trail.moments:
        for version in moment.record.versions:
            name, dot = name_version(version), (version.actor, version.counter)
            owner, first = owners.setdefault(dot, (name, moment))
            if owner != name and followed & {owner, name}:
                written = trail.lanes.write_dot(*dot)
                said = f"{describe_moment(trail, moment)}. It gave {name} the dot {written}"
                said += f", which {first.node} had given to {owner} at {clock(first.at_ns)}."
                starts = [
                    e.place
                    for e in trail.moments
                    if isinstance(e.step, Started)
                    and e.node == moment.node
                    and first.place < e.place < moment.place
                ]
                said += f" In between, {moment.node} had restarted." if starts else ""
                yield Mistake(
                    [said],
                    moment.place,
                    f"reuses the dot {written}",
                    dict.fromkeys([first.place, *starts[-1:]], ""),
                )
            if name in followed and dots.setdefault(name, dot) != dot:
                first_record = trail.lanes.first_records[name][0]
                said = f"{describe_moment(trail, moment)}. So one request was carried out twice: "
                said += f"{first_record.node} had written {name} at {clock(first_record.at_ns)}."
                yield Mistake([said], moment.place, f"writes {name} again")


def _find_short_clock(trail: Trail) -> Iterator[Mistake]:
    """Finds a clock that does not cover a value of its own record, or that has forgotten a replaced value."""
    for moment in trail.moments:
        step, record = moment.step, moment.record
        inputs = (
            [*map(decode, step.answers.values())]
            if isinstance(step, Merged)
            else [moment.was.record]
            if isinstance(step, Changed)
            else []
        )
        for value in (
            each for each in (trail.subject.value, trail.subject.old) if each in trail.lanes.first_records
        ):
            if not record.clock or trail.covers(record, value):
                continue
            version = trail.lanes.first_records[value][1]
            dot = f"the dot {trail.lanes.write_dot(version.actor, version.counter)} of {value}"
            if value in list_values(record):
                yield _blame(
                    trail,
                    moment,
                    f"This clock does not cover {dot}, which is in the record.",
                    f"the clock lacks {value}",
                )
            elif (
                not record.truncated
                and not trail.has(moment.was.record) > trail.has(record)
                and any(trail.covers(each, value) for each in inputs)
            ):
                yield _blame(
                    trail,
                    moment,
                    f"This clock does not cover {dot}, although a clock from which it was made did.",
                    f"forgets {value}",
                )


def _find_false_cover(trail: Trail) -> Iterator[Mistake]:
    """Finds a record whose clock covers the write, although nothing in it has replaced the write."""
    value, version, first_record = trail.subject.value, trail.version, trail.first_record
    if version is None or first_record is None:
        return
    for moment in (each for each in trail.moments if each.place > first_record.place):
        if trail.covers(moment.record, value) and not trail.has(moment.record):
            dot = trail.lanes.write_dot(version.actor, version.counter)
            said = f"This clock covers the dot {dot} of {trail.subject.name}, but no write in the record had seen {value}."
            yield _blame(trail, moment, said, f"{'loses' if trail.is_loss(moment) else 'covers'} {value}")


def _find_false_sibling(trail: Trail) -> Iterator[Mistake]:
    """Finds a record with a value, and with a write that has replaced it."""
    old, descent = trail.subject.old, trail.graph.descent
    for moment in trail.moments if old is not None else ():
        values = list_values(moment.record)
        if old in values and not moment.record.truncated and descent.find_replaced([old], values):
            new = next(each for each in values if descent(each, old))
            yield _blame(
                trail,
                moment,
                f"This is the first record that has {old} beside {new}, which had replaced it.",
                f"keeps {old}",
            )


def _blame(trail: Trail, moment: Moment, reason: str, mark: str) -> Mistake:
    """Blames a node for a wrong record. If the record first appeared in a message to that node, blames the sender instead."""
    source, lanes = getattr(moment.step, "source", None), trail.lanes
    is_new = not any(each.record == moment.record for each in trail.moments if each.place < moment.place)
    for sent in (
        repairs.list_messages(lanes.events, range(moment.place), lanes.key) if source and is_new else ()
    ):
        if sent.event.target == moment.node and moment.record in repairs.list_records(trail, sent.message):
            did = f"sends {type(sent.message).__name__} with {trail.write_record(moment.record)} to {moment.node}"
            said = f"At {clock(sent.event.at_ns)}, {sent.event.node} {did}. No node had held this record. {reason}"
            merges = [
                e.place
                for e in trail.moments
                if isinstance(e.step, Merged) and e.node == sent.event.node and e.place < sent.place
            ]
            return Mistake(
                [said],
                sent.place,
                "a wrong record",
                {sent.place: did, **dict.fromkeys([moment.place, *merges[-1:]], "")},
            )
    return Mistake(
        [f"{describe_moment(trail, moment)}. {reason} {describe_inputs(trail, moment)}".rstrip()],
        moment.place,
        mark,
    )


def _find_hidden_value(trail: Trail) -> Iterator[Mistake]:
    """Finds a response that lacks a value of the record from which it was made."""
    value, version = trail.subject.value, trail.version
    if version is None or may_be_removed(trail.graph, value):
        return
    replies = [e for e in trail.moments if isinstance(e.step, Replied) and not e.step.is_write]
    times = [each.at_ns for each in replies]
    for get, shown in (
        (each.op, each.ids) for each in trail.graph.replies if each.op.f == "get" and value not in each.ids
    ):
        during = replies[bisect_left(times, get.invoke.time) : bisect_right(times, get.end_ns)]
        own = [each for each in during if each.node == get.node]
        if (
            own
            and get.end_ns <= trail.subject.end_ns
            and all(value in list_values(each.record) for each in own)
        ):
            said = f"{describe_moment(trail, own[-1])}. But its response shows {plain([*shown], 40) or 'no value'}, without {value}."
            if version.end is not False:
                said += f" That value has a time to live of {(version.end - version.wall_ns) / 1e9:g} s, although its put asked for none."
            yield Mistake([said], own[-1].place, f"the response lacks {value}")


def _find_older_timestamp(trail: Trail) -> Iterator[Mistake]:
    """Finds a write that has got an older timestamp than the record which it replaced on its coordinator."""
    followed = {trail.subject.value, trail.subject.old}
    for moment in trail.moments:
        step, pair = moment.step, (*moment.was.record.versions[:1], *moment.record.versions[:1])
        is_own = isinstance(step, Changed) and step.source is None and step.cause == "write"
        if (
            is_own
            and len(pair) == 2
            and pair[1].wall_ns < pair[0].wall_ns
            and followed & {*map(name_version, pair)}
        ):
            old, early_ms = name_version(pair[0]), (pair[0].wall_ns - pair[1].wall_ns) / 1e6
            said = f"{describe_moment(trail, moment)}. Its timestamp is {early_ms:,.0f} ms older than that of {old}, which it replaced."
            yield Mistake([said], moment.place, f"is older than {old}")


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
            return Mistake([said], others={moment.place: ""})
    return None


def _has_item(version: Version, item: Any) -> bool | None:
    """Whether a cart or a set shows an item. None if it cannot be read."""
    try:
        content = as_mapping(msgspec.json.decode(version.body))
    except msgspec.DecodeError, RecursionError, ValueError:
        return None
    having = {name for name, each in content.items() if item in (items(each) or ())}
    return bool(having) and "removed" not in having
