"""Finds the last attempts to bring a write to a replica that lacks it: hints, anti-entropy and read repair."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice, pairwise

from sunder.harness.common.wording import clock, duration
from sunder.harness.explain.life.delays import find_begin
from sunder.harness.explain.life.dynamo.captured_messages import Sent, carries, list_messages, list_records
from sunder.harness.explain.life.dynamo.change_log import count_token_ranges, encode_key
from sunder.harness.explain.life.mistake import Mistake, Place
from sunder.harness.explain.life.replica_lanes import Held, Moment, Trail
from sunder.history.capture import Event
from sunder.history.plural import count
from sunder.history.values import as_mapping
from sunder.store import messages
from sunder.store.ring import token

ANSWER_NS = 100_000_000
"""A node without a fault has handled a message within this time."""
WRITE_NS = 3_000_000_000
"""A coordinator has given up a write by this time."""
WAIT_NS = 1_000_000_000
"""A node that needs longer for its next message of an exchange has waited for something."""
SHOWN_MAX = 6
EQUAL = "is not among those that differ"


def list_attempts(trail: Trail, lacking: str, healed_ns: int) -> list[Mistake]:
    """Says why a replica lacks the write at the end, the best reason first. No fault has been active since `healed_ns`."""
    events, begin, end_ns = trail.lanes.events, find_begin(trail, lacking), trail.subject.end_ns
    assert begin is not None and begin.event is not None, lacking
    places = range(begin.event, bisect_right(events, end_ns, key=_get_time))
    sent = [each for each in list_messages(events, places) if lacking in (each.event.node, each.event.target)]
    copies = trail.list_copies(trail.lanes.find_state(end_ns))
    holders = [node for node, copy in copies.items() if copy == "record"]
    ranges = count_token_ranges(events)
    number = _find_range(encode_key(trail.graph.key), ranges)
    own = [each for each in sent if _is_between(lacking, holders, each)]
    exchanges = _list_exchanges(trail, holders, own, number, ranges)
    if slow := _find_slow_exchange(trail, exchanges, number, healed_ns):
        return [slow]
    return [
        *_find_ignored(trail, lacking, sent, healed_ns),
        *_find_waiting_hint(trail, lacking, sent),
        *_find_exchange(trail, lacking, holders, exchanges, number),
        *_find_read(trail, lacking, begin.place),
    ] or [*_find_missing_hint(trail, lacking)]


def _find_ignored(trail: Trail, lacking: str, sent: Sequence[Sent], healed_ns: int) -> Iterator[Mistake]:
    """Finds the first message that delivered the write to the lacking replica, which did not store it."""
    for place, event, message in sent:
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
            answer = next(answers, None)
            kind = "a write" if isinstance(message, messages.Write) else "a repair of anti-entropy"
            said = f"{lacking} received {trail.subject.name} in {kind} from {event.node} at {clock(arrived_ns)}, but did not store it."
            rows: dict[Place, str] = {place: f"sends {kind} with it to {lacking}"}
            if answer is not None:
                rows[answer.place] = f"answers {event.node}"
            yield Mistake(
                [said],
                answer.place if answer else _look_at(trail, lacking, arrived_ns),
                "has not stored it",
                rows,
            )
            return


def _look_at(trail: Trail, node: str, at_ns: int) -> Moment:
    state = trail.lanes.find_state(at_ns)
    return Moment(at_ns, node, "sighting", state.get(node, Held()).record, before=state, after=state)


def _find_waiting_hint(trail: Trail, lacking: str, sent: Sequence[Sent]) -> Iterator[Mistake]:
    for node, held in trail.lanes.find_state(trail.subject.end_ns).items():
        if not trail.is_hinted(held, lacking):
            continue
        own = [each for each in trail.moments if each.node == node]
        began = (e for e in own[::-1] if e.kind == "start" or not trail.is_hinted(e.was, lacking))
        since = next(began, own[0])
        tries = [
            each
            for each in sent
            if each.place > (since.event or 0)
            and each.event.node == node
            and isinstance(each.message, messages.Write)
            if carries(trail, each.message)
        ]
        what = "restarted with" if since.kind == "start" else "stored"
        said = f"{node} {what} a hint with {trail.subject.name} for {lacking} at {clock(since.at_ns)}"
        if not tries:
            yield Mistake([f"{said}, and has not sent it since."], since, "does not hand it off")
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
    rows, key = dict[int, str](), encode_key(trail.graph.key)
    for place, event, message in list_messages(lanes.events, range(first_record.event or 0, end), key):
        if (
            event.node == first_record.node
            and isinstance(message, messages.Write)
            and list_records(message, key) == [first_record.record]
        ):
            purpose = f" as a hint for {message.hint_for}" if message.hint_for else ""
            lost = " (it does not arrive)" if event.done_ns is None else ""
            rows[place] = f"sends Write with it to {event.target}{purpose}{lost}"
    if rows:
        last = max(rows)
        said = f"No node has ever stored {trail.subject.name} as a hint for {lacking}. The last attempt of its coordinator was at "
        said += f"{clock(lanes.events[last].at_ns)}: {first_record.node} {rows[last]}."
        yield Mistake([said], last, f"{lacking} gets no hint", dict[Place, str]([*rows.items()][-SHOWN_MAX:]))


def _list_exchanges(
    trail: Trail, holders: Sequence[str], sent: Sequence[Sent], number: int, ranges: int
) -> list[list[Sent]]:
    """Returns the exchanges about the key's token range that a holder has joined after it had got the write."""
    gains = (e for e in trail.moments if e.node in holders and trail.has(e.now.record) and trail.is_gain(e))
    since_ns = {each.node: each.at_ns for each in gains}
    return [
        each
        for each in _group_exchanges(sent, number, ranges)
        if since_ns.get(each[0].event.node, since_ns.get(each[0].event.target, 0)) <= each[0].event.at_ns
    ]


def _is_between(lacking: str, holders: Sequence[str], sent: Sent) -> bool:
    ends = {sent.event.node, sent.event.target}
    return lacking in ends and not ends.isdisjoint(holders)


def _find_exchange(
    trail: Trail, lacking: str, holders: Sequence[str], exchanges: Sequence[Sequence[Sent]], number: int
) -> Iterator[Mistake]:
    """Finds the last attempts of anti-entropy between the replica and the holders, for the key's token range."""
    pair = f"{lacking} and {' or '.join(holders)}"
    ended = [
        each
        for each in exchanges
        if len(each) > 1 and each[-1].event.at_ns < trail.subject.end_ns - ANSWER_NS
    ]
    if ended:
        last = max(ended[-4:], key=lambda each: (len(each), each[0].place))
        shown = *last[:2], *last[2:][2 - SHOWN_MAX :]
        rows: dict[Place, str] = {each.place: _describe(trail, each, number) for each in shown}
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
        for last in islice(filter(partial(_is_between, lacking, holders), roots), 1):
            did = _describe(trail, last, number)
            said = (
                f"Anti-entropy between {pair} has finished no comparison of token range {number} since they differed. The last attempt "
                f"was at {clock(last.event.at_ns)}: {last.event.node} {did}."
            )
            yield Mistake([said], last.place, "the last attempt", {last.place: did})


def _find_slow_exchange(
    trail: Trail, exchanges: Sequence[Sequence[Sent]], number: int, healed_ns: int
) -> Mistake | None:
    """Blames the longest wait inside an exchange, if such waits fill much of the time since the heal."""

    def measure(pair: tuple[Sent, Sent]) -> int:
        earlier, later = pair[0].event, pair[1].event
        return later.at_ns - max(healed_ns, earlier.done_ns or later.at_ns)

    def list_waits(exchange: Sequence[Sent]) -> list[tuple[Sent, Sent]]:
        return [each for each in pairwise(exchange) if measure(each) > WAIT_NS]

    waits = max(map(list_waits, [(), *exchanges]), key=lambda own: sum(map(measure, own)))
    waited_ns, calm_ns = sum(map(measure, waits)), trail.subject.end_ns - healed_ns
    if not waits or 3 * waited_ns < calm_ns:
        return None
    _, late = longest = max(waits, key=measure)
    rows: dict[Place, str] = {e.place: _describe(trail, e, number) for pair in waits[-3:] for e in pair}
    rows |= {each.place: _describe(trail, each, number) for each in longest}
    said = (
        f"Anti-entropy is slow. {late.event.node} waited {duration(measure(longest))} in an exchange about token range "
        f"{number}, until it sent its next message to {late.event.target} at {clock(late.event.at_ns)}. "
        f"Such waits took {duration(waited_ns)} of the {duration(calm_ns)} since the last fault."
    )
    return Mistake([said], late.place, f"after a wait of {duration(measure(longest))}", rows)


def _group_exchanges(sent: Sequence[Sent], number: int, ranges: int) -> list[list[Sent]]:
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
            case messages.Repair() if any(_find_range(key, ranges) == number for key, _ in message.items[:1]):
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


def _find_range(key: bytes, ranges: int) -> int:
    return token(key) * ranges >> 64


def _judge_range(answer: messages.RootsDone, number: int) -> str:
    if any(each[0] == number for each in answer.differing):
        return "differs"
    return "is busy" if number in answer.busy else EQUAL


ACTIONS: dict[type, str] = {
    messages.Roots: "sends the hashes of its ranges to",
    messages.RootsDone: "compares its ranges for",
    messages.Compare: "sends finer hashes to",
    messages.CompareDone: "compares the finer hashes for",
    messages.Entries: "lists its keys for",
    messages.More: "asks for more records from",
    messages.EntriesDone: "sends the missing records to",
    messages.Repair: "sends a repair to",
    messages.RepairDone: "answers the repair of",
}
"""What a node does with each message of anti-entropy. The receiver follows."""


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
            records = list_records(message, encode_key(trail.graph.key))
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
    return f"{ACTIONS.get(type(message), 'sends a message to')} {sent.event.target}{f': {detail}' if detail else ''}{lost}"


def _find_read(trail: Trail, lacking: str, begin: int) -> Iterator[Mistake]:
    is_off = as_mapping(trail.lanes.history.header.config.get("options")).get("read_repair") == "off"
    for moment in () if is_off else trail.moments[::-1]:
        is_in_time = moment.place > begin and moment.at_ns <= trail.subject.end_ns - ANSWER_NS
        if is_in_time and lacking in moment.answers and trail.has(moment.record):
            said = f"{moment.node} saw in a read at {clock(moment.at_ns)} that {lacking} lacked it, but no repair took effect."
            yield Mistake([said], moment, f"{lacking} stays behind", {moment: ""})
            return
