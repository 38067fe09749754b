"""Finds the last attempts to bring a write to a replica that lacks it: hints, anti-entropy and read repair."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import NamedTuple

import msgspec

from sunder.harness.common.wording import clock
from sunder.harness.explain.life.lanes import Trail, decode
from sunder.history.capture import Event
from sunder.history.plural import count
from sunder.history.values import as_mapping
from sunder.store import messages
from sunder.store.messages import Message
from sunder.store.ring import token
from sunder.store.steps import Merged, Started
from sunder.store.versions import Record

ANSWER_NS = 100_000_000
"""A node without a fault has handled a message within this time."""
WRITE_NS = 3_000_000_000
"""A coordinator has given up a write by this time."""
SHOWN_MAX = 6
EQUAL = "is not among those that differ"


@dataclass(frozen=True)
class Mistake:
    """The result of one check in mistakes.py. Events are given as indexes into the capture."""

    clues: Sequence[str]
    event: int | None = None
    mark: str = ""
    """The short note that the page shows in the row of `event`."""
    others: Mapping[int, str] = field(default_factory=dict[int, str])
    """Further events to show as rows, each with its text. A step needs no text, because words.py describes it."""


class Sent(NamedTuple):
    place: int
    event: Event
    message: Message


def list_messages(events: Sequence[Event], places: range, part: bytes = b"") -> Iterator[Sent]:
    """Yields the messages that contain these bytes."""
    for at in places:
        if (event := events[at]).kind == "tcp" and part in event.content:
            with suppress(msgspec.DecodeError, RecursionError, ValueError):
                yield Sent(at, event, messages.decode(event.content))


def list_records(trail: Trail, message: Message) -> list[Record]:
    """Returns the records of the key that a message asks its receiver to store."""
    pairs = message.items if isinstance(message, messages.EntriesDone | messages.Repair) else ()
    if isinstance(message, messages.Write):
        pairs = ((message.key, message.record),)
    return [decode(record) for key, record in pairs if key == trail.lanes.key]


def carries(trail: Trail, message: Message) -> bool:
    return any(map(trail.has, list_records(trail, message)))


def find_attempts(trail: Trail, lacking: str, healed_ns: int) -> Mistake | None:
    """Says why a replica lacks the write at the end. No fault has been active since `healed_ns`."""
    end_ns, name = trail.subject.end_ns, trail.subject.name
    state = trail.lanes.find_state(end_ns)
    copies = trail.list_copies(state)
    lacked = (e for e in trail.moments[::-1] if e.node == lacking and trail.has(e.was.record))
    begin = next(lacked, None) or next((e for e in trail.moments if trail.is_gain(e)), None)
    if begin is None or not copies or copies.get(lacking) == "record" or lacking not in state:
        return None
    events = trail.lanes.events
    places = range(begin.place, bisect_right(events, end_ns, key=_get_time))
    sent = [each for each in list_messages(events, places) if lacking in (each.event.node, each.event.target)]
    holders = [node for node, copy in copies.items() if copy == "record"]
    found = [
        *_find_ignored(trail, lacking, sent, healed_ns),
        *_find_waiting_hint(trail, lacking, sent),
        *_find_exchange(trail, lacking, holders, sent),
        *_find_read(trail, lacking, begin.place),
    ] or [*_find_missing_hint(trail, lacking)]
    others = f", although {' and '.join(holders)} had it" if holders else ""
    lag = f"{lacking} still lacked {name} at {clock(end_ns)}{others}."
    if not any(trail.is_hinted(held, lacking) for held in state.values()):
        lag += f" No node kept it as a hint for {lacking}."
    if not found:
        return Mistake([lag])
    rows = {at: text for each in found for at, text in each.others.items()}
    return replace(found[0], clues=[*found[0].clues, lag, *(e.clues[0] for e in found[1:])], others=rows)


def _find_ignored(trail: Trail, lacking: str, sent: Sequence[Sent], healed_ns: int) -> Iterator[Mistake]:
    """Finds a message that delivered the write to the lacking replica, which did not store it."""
    for place, event, message in sent[::-1]:
        arrived_ns = event.done_ns
        if event.target != lacking or arrived_ns is None or getattr(message, "hint_for", ""):
            continue
        if healed_ns < arrived_ns < trail.subject.end_ns - ANSWER_NS and carries(trail, message):
            own = (
                e
                for e in sent
                if e.event.target == event.node and 0 <= e.event.at_ns - arrived_ns < ANSWER_NS
            )
            answers = (e for e in own if getattr(e.message, "id", None) == getattr(message, "id", 0))
            answer, kind = next(answers, None), type(message).__name__
            said = f"{lacking} received {trail.subject.name} in {kind} from {event.node} at {clock(arrived_ns)}, but did not store it."
            rows = {place: f"sends {kind} with it to {lacking}"}
            if answer is not None:
                rows[answer.place] = f"answers {event.node} with {type(answer.message).__name__}"
            yield Mistake([said], answer and answer.place, "has not stored it", rows)
            return


def _find_waiting_hint(trail: Trail, lacking: str, sent: Sequence[Sent]) -> Iterator[Mistake]:
    for node, held in trail.lanes.find_state(trail.subject.end_ns).items():
        if not trail.is_hinted(held, lacking):
            continue
        own = [each for each in trail.moments if each.node == node]
        began = (e for e in own[::-1] if isinstance(e.step, Started) or not trail.is_hinted(e.was, lacking))
        since = next(began, own[0])
        tries = [
            each
            for each in sent
            if each.place > since.place
            and each.event.node == node
            and isinstance(each.message, messages.Write)
            if carries(trail, each.message)
        ]
        what = "restarted with" if isinstance(since.step, Started) else "stored"
        said = f"{node} {what} a hint with {trail.subject.name} for {lacking} at {clock(since.at_ns)}"
        if not tries:
            yield Mistake([f"{said}, and has not sent it since."], since.place, "does not hand it off")
        else:
            last = tries[-1]
            fate = "arrived" if last.event.done_ns is not None else "did not arrive"
            said += f", and has sent it {count(len(tries), 'time')}. The last Write, at {clock(last.event.at_ns)}, {fate}."
            yield Mistake(
                [said], last.place, "the last attempt", {last.place: f"sends Write with it to {lacking}"}
            )
        return


def _find_missing_hint(trail: Trail, lacking: str) -> Iterator[Mistake]:
    """Finds the coordinator's last `Write`, if the lacking replica never got the write and no node stored a hint for it."""
    first_record, lanes = trail.first_record, trail.lanes
    has_hints = as_mapping(lanes.history.header.config.get("options")).get("hinted_handoff", True)
    if not (first_record and has_hints) or any(trail.is_hinted(each.now, lacking) for each in trail.moments):
        return
    if any(e.node == lacking and trail.has(e.now.record) for e in trail.moments):
        return
    end = bisect_right(lanes.events, min(trail.subject.end_ns, first_record.at_ns + WRITE_NS), key=_get_time)
    rows: dict[int, str] = {}
    for place, event, message in list_messages(lanes.events, range(first_record.place, end), lanes.key):
        if (
            event.node == first_record.node
            and isinstance(message, messages.Write)
            and list_records(trail, message) == [first_record.record]
        ):
            purpose = f" as a hint for {message.hint_for}" if message.hint_for else ""
            lost = " (it does not arrive)" if event.done_ns is None else ""
            rows[place] = f"sends Write with it to {event.target}{purpose}{lost}"
    if rows:
        last = max(rows)
        said = f"No node has ever stored {trail.subject.name} as a hint for {lacking}. The last attempt of its coordinator was at "
        said += f"{clock(lanes.events[last].at_ns)}: {first_record.node} {rows[last]}."
        yield Mistake([said], last, f"{lacking} gets no hint", dict([*rows.items()][-SHOWN_MAX:]))


def _find_exchange(
    trail: Trail, lacking: str, holders: Sequence[str], sent: Sequence[Sent]
) -> Iterator[Mistake]:
    """Finds the last attempts of anti-entropy between the replica and the holders, for the key's token range."""
    number, pair = _find_range(trail, trail.lanes.key), f"{lacking} and {' or '.join(holders)}"
    since_ns = {
        e.node: e.at_ns
        for e in trail.moments
        if e.node in holders and trail.has(e.now.record) and trail.is_gain(e)
    }

    def is_with_holder(each: Sent) -> bool:
        ends = {each.event.node, each.event.target}
        return lacking in ends and not ends.isdisjoint(holders)

    exchanges = [
        each
        for each in _group_exchanges(trail, [*filter(is_with_holder, sent)], number)
        if since_ns.get(each[0].event.node, since_ns.get(each[0].event.target, 0)) <= each[0].event.at_ns
    ]
    ended = [
        each
        for each in exchanges
        if len(each) > 1 and each[-1].event.at_ns < trail.subject.end_ns - ANSWER_NS
    ]
    if ended:
        last = max(ended[-4:], key=lambda each: (len(each), each[0].place))
        rows = {each.place: _describe(trail, each, number) for each in (last[:2] + last[2:][2 - SHOWN_MAX :])}
        end = last[-1]
        said = (
            f"Anti-entropy between {pair} compared token range {number} in {count(len(ended), 'exchange')} without repairing "
            f"the key. One of the last exchanges ended at {clock(end.event.at_ns)}: {end.event.node} {rows[end.place]}."
        )
        if isinstance(done := end.message, messages.RootsDone) and _judge_range(done, number) == EQUAL:
            said += " So it takes the two Merkle roots for equal, although the records differ."
        yield Mistake([said], end.place, "the exchange ends here", rows)
    else:
        events = trail.lanes.events
        earlier = list_messages(
            events, range(bisect_right(events, trail.subject.end_ns, key=_get_time))[::-1]
        )
        roots = (e for e in earlier if isinstance(e.message, messages.Roots) and number in e.message.ranges)
        for last in islice(filter(is_with_holder, roots), 1):
            did = _describe(trail, last, number)
            said = (
                f"Anti-entropy between {pair} has finished no comparison of token range {number} since they differed. The last attempt "
                f"was at {clock(last.event.at_ns)}: {last.event.node} {did}."
            )
            yield Mistake([said], last.place, "the last attempt", {last.place: did})


def _group_exchanges(trail: Trail, sent: Sequence[Sent], number: int) -> list[list[Sent]]:
    """Returns the messages of each exchange about one token range. Each begins with `Roots`."""
    exchanges: list[list[Sent]] = []
    latest: dict[tuple[str, str], list[Sent]] = {}
    asked: dict[tuple[str, int], list[Sent]] = {}
    for each in sent:
        node, target, message = each.event.node, each.event.target, each.message
        match message:
            case messages.Roots() if number in message.ranges:
                exchanges.append([])
                own = latest[node, target] = exchanges[-1]
            case messages.Compare() | messages.Entries() if message.token_range == number:
                own = latest.get((node, target))
            case messages.Repair() if any(_find_range(trail, key) == number for key, _ in message.items[:1]):
                own = latest.get((node, target))
            case messages.More():
                own = asked.get((node, message.session))
            case messages.ExchangeAnswer():
                own = asked.get((target, message.id))
            case _:
                continue
        if own is not None:
            own.append(each)
            if isinstance(message, messages.Question):
                asked[node, message.id] = own
    return exchanges


def _find_range(trail: Trail, key: bytes) -> int:
    return token(key) * trail.lanes.token_ranges >> 64


def _judge_range(answer: messages.RootsDone, number: int) -> str:
    if any(each[0] == number for each in answer.differing):
        return "differs"
    return "is busy" if number in answer.busy else EQUAL


def _get_time(event: Event) -> int:
    return event.at_ns


def _describe(trail: Trail, sent: Sent, number: int) -> str:
    """Says what a message of anti-entropy means for the key."""
    message, detail = sent.message, ""
    match message:
        case messages.RootsDone():
            detail = f"range {number} {_judge_range(message, number)}"
        case messages.Compare():
            detail = f"hashes at depth {message.depth + message.bits}"
        case messages.CompareDone():
            detail = (
                "cannot compare"
                if message.differing is None
                else f"{len(message.differing)} of the hashes differ"
            )
        case messages.Entries():
            detail = f"{count(sum(message.counts), 'digest')} at depth {message.depth}"
        case messages.EntriesDone() if message.left < 0:
            detail = "cannot answer"
        case messages.EntriesDone() | messages.Repair():
            records = list_records(trail, message)
            detail = f"{count(len(message.items), 'record')}, "
            detail += (
                f"with {trail.write_values(records[0])} for this key" if records else "none for this key"
            )
            if isinstance(message, messages.EntriesDone):
                detail += f"; wants {len(message.wanted)}"
        case messages.RepairDone() if message.era:
            detail = "refused, because its era is over"
        case _:
            pass
    lost = " (it does not arrive)" if sent.event.done_ns is None else ""
    return f"sends {type(message).__name__} to {sent.event.target}{f': {detail}' if detail else ''}{lost}"


def _find_read(trail: Trail, lacking: str, begin: int) -> Iterator[Mistake]:
    is_off = as_mapping(trail.lanes.history.header.config.get("options")).get("read_repair") == "off"
    for moment in () if is_off else trail.moments[::-1]:
        step = moment.step
        is_in_time = moment.place > begin and moment.at_ns <= trail.subject.end_ns - ANSWER_NS
        if is_in_time and isinstance(step, Merged) and lacking in step.answers and trail.has(moment.record):
            said = f"{moment.node} saw in a read at {clock(moment.at_ns)} that {lacking} lacked it, but no repair took effect."
            yield Mistake([said], moment.place, f"{lacking} stays behind", {moment.place: ""})
            return
