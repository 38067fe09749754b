"""Checks that a queue delivers every acknowledged message once, and nothing else (Jepsen's total-queue).

A message is lost if it was never delivered, although the queue was empty later. If the queue guarantees the order of
messages, a message is also lost if a later one was delivered. Unanswered operations may have taken some of the missing
messages: one for each dequeue, and any number for a drain.
"""

from bisect import bisect_left, bisect_right, insort
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import accumulate
from math import inf
from operator import attrgetter
from typing import Any, NamedTuple, cast

from sunder.checkers.guarantees import QueueGuarantee, guarantee_of
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Findings, Step, Verdict, anomaly, conclude, how_often
from sunder.history import plural
from sunder.history.history import NEVER, History, Operation


class Message(NamedTuple):
    """A message and its delivery. If equal messages were sent, the first delivery counts as the delivery of the first
    message, and so on."""

    send: Operation
    sent: int
    """The event by which the queue certainly had the message, or NEVER."""
    take: Operation | None
    taken: int
    """The event by which the message was certainly delivered, or NEVER."""

    @property
    def value(self) -> Any:
        return self.send.invoke.value


KINDS = ("enqueue", "dequeue", "drain")


class Proof(NamedTuple):
    """Shows that a message had left the queue at some event."""

    event: int
    steps: list[Step]
    other: Message | None = None
    """A message that was sent later, but had already been delivered. None if an empty queue is the proof instead."""

    @property
    def why(self) -> str:
        return (
            f"message {self.other.value} was sent later and delivered"
            if self.other
            else "the queue was emptied"
        )


class Queue(Checker):
    """The option `{"order": "fifo"}` also requires that messages are delivered in order.

    The option `{"delivery": "at-least-once"}` allows a message to be delivered twice. The option `{"initial": [8, 9]}` lists
    messages that were in the queue before the test.
    """

    name = "queue"
    claim = "every message is delivered exactly once"
    guarantee = bool | QueueGuarantee
    levels = ("linearizable",)
    other_levels = {"fifo": {"order": "fifo"}}
    only_if_guaranteed = True
    first_anomaly = "by-write"
    rank = (
        Kind("phantom", "Phantom message"),
        "failed-but-delivered",
        Kind("lost", "Lost message", Category.LOSS),
        Kind("duplicate", "Duplicate message"),
        Kind("reordered", "Messages out of order"),
        Kind("false-empty", "Queue falsely empty"),
    )

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, QueueGuarantee)
        fifo = guarantee.order == "fifo"
        repeats = guarantee.delivery == "at-least-once"
        found = Findings(self)
        counts = Counter(sent=0, delivered=0, missing=0)
        unclear = 0
        alike = False
        queues = history.by_key(*KINDS)
        for ops in queues.values():
            old = Counter[Any](guarantee.initial)
            sends, takes = _group_by_value(ops, old, repeats=repeats)
            for value, by in takes.items():
                _judge_deliveries(found, value, by, sends.get(value, []), repeats=repeats)
            counts.update(sent=len(sends), delivered=len(takes))
            held = _count_held_messages(ops)
            exact = not (held(NEVER) or repeats)
            emptied = max((op.index for op in ops if _says_empty(op)), default=-1) if exact else -1
            # With several queues, it is unknown which one contained the messages from before the test. So do not report
            # any of these messages as lost.
            found.include(_lost_old(old, ops, emptied if len(queues) == 1 else -1))
            # Clients may send the same value several times. If the queue delivered the value exactly as often, and was
            # empty at the end, no delivery was a repetition.
            sent = max((op.end for op in ops if op.f == "enqueue"), default=-1)
            emptied_at_end = not held(NEVER) and _says_empty(ops[-1]) and sent < ops[-1].index
            repeated = set[Any]()
            for v, several in sends.items() if repeats else ():
                number = sum(op.possible for op in several)
                if number > 1 and not (emptied_at_end and len(takes.get(v, [])) == number):
                    repeated.add(v)
            messages = [
                m
                for v, several in sends.items()
                for number, m in enumerate(_copies(several, takes.get(v, []), exact=exact, emptied=emptied))
                # If a value was sent several times, all deliveries after the first may be repetitions, so leave them
                # out.
                if not (v in repeated and number and m.take)
            ]
            left = _find_departures(messages, ops, fifo=fifo, repeats=repeats)
            missing = [m for m in messages if m.take is None and m.sent != NEVER]
            lost = [(m, proof) for m, proof in left if m.take is None]
            unclear += len(missing) - len(lost)
            found.include(_find_lost_messages(lost, _find_unanswered_takes(ops), held, sends, takes))
            returned = held if repeats or not fifo else _count_held_messages([])
            if not repeats:  # otherwise, the queue may seem empty between two deliveries of a message
                found.include(_falsely_empty(messages, ops, returned))
            if fifo:
                found.include(_find_reordered_messages(messages, left, ops, takes, returned))
            alike |= fifo and bool(repeated)
            counts["missing"] += len(missing)
        undecided = ""
        if not counts["delivered"]:
            undecided = "no message was delivered"
        elif unclear:
            messages = plural.count(unclear, "message was", "messages were")
            undecided = f"{messages} never delivered, but nothing shows that the queue was empty at the end"
        elif alike:
            undecided = (
                "some messages had equal values, so a message in the wrong order may be an earlier one that was "
                "delivered again; give each message a different value"
            )
        return conclude(
            history, self, found, undecided, evidence=dict(counts), scope=Scope.of_answers(history, *KINDS)
        )


def _group_by_value(
    ops: list[Operation], old: Counter[Any], *, repeats: bool
) -> tuple[dict[Any, list[Operation]], dict[Any, list[Operation]]]:
    """Returns the sends and the deliveries of each value. Removes delivered messages from `old`, and leaves them out."""
    sends, takes = defaultdict[Any, list[Operation]](list), defaultdict[Any, list[Operation]](list)
    for op in ops:
        if op.f == "enqueue":
            sends[op.invoke.value].append(op)
        for value in _list_deliveries(op):
            # A queue that repeats messages may also repeat those from before the test.
            repeated_old = repeats and value in old and value not in sends
            if old[value]:
                old[value] -= 1
            elif not repeated_old:
                takes[value].append(op)
    return sends, takes


def _list_deliveries(op: Operation) -> list[Any]:
    if op.f == "enqueue" or op.type != "ok" or op.value is None:
        return []
    value: Any = op.value
    return cast("list[Any]", value) if isinstance(value, list) else [value]


def _says_empty(op: Operation) -> bool:
    """Whether the operation shows that the queue was empty. A drain takes messages until the queue is empty."""
    return op.type == "ok" and (op.f == "drain" or (op.f == "dequeue" and not _list_deliveries(op)))


def _copies(
    sends: list[Operation], takes: list[Operation], *, exact: bool, emptied: int
) -> Iterator[Message]:
    """Matches the sends of one value with its deliveries. Yields one message for each send.

    Equal messages cannot be distinguished. So the first message counts as sent when the first send has ended, and so
    on. `exact` is false if unanswered operations may have taken some of the messages. In this case, the function
    assumes that these operations took the first messages. `emptied` is the last event at which the queue was certainly
    empty.
    """
    sent = [op for op in sends if op.type == "ok"]
    unanswered = deque(op for op in sends if op.type == "info")
    ends = sorted(op.end for op in sent)
    last = ends[-1] if ends else -1
    taken = sorted(op.end for op in takes)[: len(sent) + len(unanswered)]
    for number, event in enumerate(taken):
        if unanswered and (number >= len(sent) or sent[number].index > event):
            # The queue had delivered more messages than the answered sends can explain, so an unanswered send took
            # effect.
            insort(sent, unanswered.popleft(), key=attrgetter("index"))
            insort(ends, event if exact else NEVER)
    if last >= emptied:
        # Some of the deliveries may belong to the remaining unanswered sends, so include these sends. This is
        # unnecessary if the queue was empty after the last answered send, because all messages of answered sends had
        # then been delivered.
        sent = sorted([*sent, *unanswered], key=attrgetter("index"))
        ends += [NEVER] * len(unanswered)
    certain = ends if exact else ends[len(sent) - len(taken) :]
    for number, send in enumerate(sent):
        if number < len(taken):
            yield Message(send, certain[number], takes[number], taken[number])
        else:
            yield Message(send, ends[number], None, NEVER)


def _find_unanswered_takes(ops: list[Operation]) -> list[Operation]:
    """Returns the operations that may have taken messages, although they have no answer."""
    return [op for op in ops if op.f != "enqueue" and op.type == "info"]


def _count_held_messages(ops: list[Operation]) -> Callable[[int], float]:
    """Returns a function that tells how many messages unanswered operations may have taken before an event."""
    unanswered = _find_unanswered_takes(ops)
    in_batches = any(op.f == "dequeue" and isinstance(op.value, list) for op in ops)
    held = list(accumulate((inf if in_batches or op.f == "drain" else 1 for op in unanswered), initial=0))
    return lambda event: held[bisect_left(unanswered, event, key=lambda op: op.index)]


def _find_departures(
    messages: list[Message], ops: list[Operation], *, fifo: bool, repeats: bool
) -> list[tuple[Message, Proof]]:
    """Returns the messages that had certainly left the queue at some event, each with the earliest proof.

    With `repeats`, the queue may deliver a message again later, and seem empty until then. So an empty queue counts as
    a proof only after the last send.
    """
    last = max((op.end for op in ops if op.f == "enqueue" and op.type != "info"), default=-1)
    proofs = [
        (op.index, Proof(op.end, [(op, "found the queue empty")]))
        for op in ops
        if _says_empty(op) and (not repeats or op.index > last)
    ]
    if fifo:
        proofs += [
            (m.send.index, Proof(m.taken, [(m.send, "sent later"), (m.take, f"delivered {m.value}")], m))
            for m in messages
            if m.take is not None
        ]
    proofs.sort(key=lambda each: -each[0])
    first = list(accumulate((proof for _, proof in proofs), lambda a, b: min(a, b, key=attrgetter("event"))))
    later = (bisect_left(proofs, -m.sent, key=lambda each: -each[0]) for m in messages)
    return [(m, first[number - 1]) for m, number in zip(messages, later, strict=True) if number]


def _find_lost_messages(
    missing: list[tuple[Message, Proof]],
    unanswered: list[Operation],
    held: Callable[[int], float],
    sends: dict[Any, list[Operation]],
    takes: dict[Any, list[Operation]],
) -> Iterator[Anomaly]:
    """Finds messages that were never delivered, although the queue was emptied.

    The operations in `unanswered` may have taken some of them. So this reports a loss only if more messages are missing
    than these operations can have taken.

    Names a message as lost only if no unanswered operation can have taken it. Otherwise, gives the minimum number of
    lost messages.
    """
    missing = sorted(missing, key=lambda each: each[1].event)
    for m, proof in missing:
        if held(proof.event):
            continue
        sent, delivered = [op for op in sends[m.value] if op.possible], takes.get(m.value, [])
        times = f"sent {how_often(len(sent))}, but delivered {how_often(len(delivered))}"
        what = times if delivered else "acknowledged and never delivered"
        message = f"message {m.value} was {what}, although {proof.why}"
        steps = [*((op, "sent it") for op in sent), *((op, "delivered it") for op in delivered)]
        yield anomaly("lost", m.value, message, [*steps, *proof.steps])
    named = sum(not held(proof.event) for _, proof in missing)
    most, number = max(
        (
            (count - int(held(p.event)), count)
            for count, (_, p) in enumerate(missing, 1)
            if held(p.event) < count
        ),
        default=(0, 0),
    )
    if most <= named:
        return
    proof = missing[number - 1][1]
    takers = [op for op in unanswered if op.index < proof.event]
    message = (
        f"at least {most} of {plural.count(number, 'undelivered message')} {'is' if most == 1 else 'are'} lost: "
        f"{proof.why}, and the operations "
        f"without an answer can have taken only {number - most} of them"
    )
    steps = [(m.send, f"sent {m.value}, which was never delivered") for m, _ in missing[:number]]
    open_takes = [(op, "has no answer, so it may have taken a message") for op in takers]
    yield anomaly("lost", None, message, [*proof.steps, *steps[: len(takers) + 1], *open_takes])


def _lost_old(old: Counter[Any], ops: list[Operation], emptied: int) -> Iterator[Anomaly]:
    """Finds messages from before the test that were never delivered, although the queue was empty at the event `emptied`."""
    for op in ops:
        for value in +old if op.index == emptied else ():
            message = f"message {value} was in the queue before the test and never delivered, although the queue was emptied"
            yield anomaly("lost", value, message, [(op, "found the queue empty")])


def _falsely_empty(
    messages: list[Message], ops: list[Operation], returned: Callable[[int], float]
) -> Iterator[Anomaly]:
    """Finds operations that found the queue empty, although it contained a message during the whole operation.

    Unanswered operations may have taken messages that the queue delivers again later. Until then, the queue may be
    empty. `returned` tells how many such messages there may be at an event.
    """
    kept = sorted((m.sent, m.take.index, m) for m in messages if m.take is not None and m.sent < m.take.index)
    if not kept:
        return
    longest = list(accumulate(kept, lambda a, b: max(a, b, key=lambda each: each[1])))
    changes = sorted([*((begin, 1) for begin, _, _ in kept), *((end, -1) for _, end, _ in kept)])
    inside = list(accumulate((change for _, change in changes), initial=0))
    for empty in filter(_says_empty, ops):
        first, last = bisect_left(changes, (empty.index,)), bisect_left(changes, (empty.end,))
        if min(inside[first : last + 1]) <= returned(empty.end):
            continue
        steps: list[Step] = [(empty, "found the queue empty")]
        at = empty.index
        while at < empty.end:
            _, at, message = longest[bisect_left(kept, (at,)) - 1]
            assert message.take is not None
            steps += [(message.send, "acknowledged"), (message.take, f"took {message.value} later")]
        message = longest[bisect_left(kept, (empty.index,)) - 1][2]
        said = f"the queue was reported as empty, although message {message.value} was in it"
        yield anomaly("false-empty", message.value, said, steps)


def _judge_deliveries(
    found: Findings, value: Any, by: list[Operation], sends: list[Operation], *, repeats: bool
) -> None:
    """Finds a message that was delivered without a send, or more often than it was sent, unless the queue `repeats`."""

    def add(kind: str, what: str, *steps: Step) -> None:
        witness = (op.index for op, _ in steps)
        found.add(kind, witness, anomaly, kind, value, f"message {value} was {what}", steps, key=value)

    by = sorted(by, key=lambda op: op.end)
    first = (by[0], "delivered it")
    possible = [op for op in sends if op.possible]
    sent = next(iter(possible or sends), None)
    if sent is None or sent.index > by[0].end:
        return add("phantom", "delivered, but nobody had sent it", first)
    if not sent.possible:
        return add(
            "failed-but-delivered", "delivered, although sending it had failed", (sent, "failed"), first
        )
    for number, take in enumerate(() if repeats else by):
        tries = bisect_left(possible, take.end, key=lambda op: op.index)
        if number >= tries:
            again = tries < len(possible)
            delivered = how_often(number + 1 if again else len(by))
            what = f"sent {how_often(tries)}, but delivered {delivered}{' before it was sent again' if again else ''}"
            return add(
                "duplicate", what, (sent, f"sent {how_often(tries)}"), first, (take, "delivered it again")
            )
    return None


def _find_reordered_messages(
    messages: list[Message],
    left: list[tuple[Message, Proof]],
    ops: list[Operation],
    takes: dict[Any, list[Operation]],
    returned: Callable[[int], float],
) -> Iterator[Anomaly]:
    """Finds pairs of messages that were delivered in the wrong order. `left` has the result of `_find_departures`.

    Unanswered operations may have taken messages in the right order. If the queue delivers these messages again later,
    they only seem to be late. `returned` tells how many such messages there may be at an event.
    """
    pairs = [
        (m, proof.other)
        for m, proof in left
        if m.take is not None and proof.other is not None and proof.event < m.take.index
    ]
    copies = defaultdict[Any, list[Message]](list)
    for m in messages:
        if m.take is not None:
            copies[m.value].append(m)
    for op in ops:
        own: dict[Any, Iterator[Message]] = {}
        for value, times in Counter(_list_deliveries(op)).items():
            last = bisect_left(takes[value], op.end, key=attrgetter("index"))
            first = bisect_left(copies[value], op.index, key=attrgetter("taken"))
            if first == last - times and takes[value][first] is op:
                # While this operation ran, no other one took a message with this value. So these copies belong to this
                # operation.
                own[value] = iter(copies[value][first:last])
        batch = [m for value in _list_deliveries(op) if (m := next(own.get(value, iter(())), None))]
        newest = accumulate(batch, lambda a, b: max(a, b, key=lambda each: each.send.index))
        pairs += [
            (m, other) for other, m in zip(newest, batch[1:], strict=False) if m.sent < other.send.index
        ]
    earliest = {m.send.index: other.taken for m, other in sorted(pairs, key=lambda pair: -pair[1].taken)}
    events = sorted(earliest.values())
    for m, other in pairs:
        if bisect_right(events, other.taken) <= returned(other.taken):
            continue
        assert m.take is not None
        assert other.take is not None
        message = f"message {m.value} was sent before {other.value}, but delivered after it"
        steps = [
            (m.send, "sent first"),
            (other.send, "sent second"),
            (other.take, f"delivered {other.value} first"),
            (m.take, f"delivered {m.value} second"),
        ]
        yield anomaly("reordered", m.value, message, steps)
