"""Checks a partitioned log such as Kafka's: no record may be lost, repeated, invented, reordered or skipped.

Clients send records to partitions, and poll them. Each record has an offset in its partition. Offsets increase, but may
have gaps. Consumers start at the beginning of a partition and continue where their last poll ended. After `subscribe`,
the system may assign a partition to another consumer at any time, so only the order within one poll is judged. A final
poll names a partition, and reads all of it.

Transactions may send and poll records. The records that a transaction sent become visible when it commits. So two
transactions cannot have polled each other's records.

The kinds of anomalies are the same as in Jepsen's kafka workload.
"""

from bisect import bisect_right, insort
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import pairwise
from operator import attrgetter
from typing import Any, NamedTuple, cast

import msgspec

from sunder.checkers.kinds import Category, Kind
from sunder.checkers.scope import Scope
from sunder.checkers.transactions.cycles import cycles
from sunder.checkers.transactions.dependencies import Dependency, Graph
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Findings,
    Verdict,
    add_unwritten,
    anomaly,
    conclude,
    how_often,
)
from sunder.history.history import History, Operation


class Partition(msgspec.Struct, frozen=True):
    key: Any
    sent: dict[Any, Operation] = {}
    """Maps each record to the first operation that sent it. A failed `send` counts only if no other `send` contains the
    record."""
    times: Counter[Any] = Counter()
    """How often each record was sent, not counting failed operations."""
    acknowledged: dict[Any, list[Operation]] = {}
    """Maps each record to its acknowledged sends, sorted by their end."""
    polled: dict[Any, Operation] = {}
    """Maps each record to the first poll that returned it."""
    places: dict[int, Any] = {}
    """Maps each offset that was polled to its record."""
    at: dict[int, dict[Any, Operation]] = {}
    """Maps each offset to its records, each with the operation that showed it first. Two records at one offset are an
    anomaly."""
    ends: list[Operation] = []
    """The final polls, which read the whole partition."""

    def single(self, record: Any) -> bool:
        """Whether the record was sent only once. Otherwise, it is unclear which operation stored it at which offset."""
        return record in self.sent and self.times[record] <= 1

    def show(self, offset: int, record: Any, by: Operation) -> None:
        shown = self.at.setdefault(offset, {})
        if record not in shown or by.end < shown[record].end:
            shown[record] = by


class PartitionedLog(Checker):
    name = "partitioned_log"
    claim = "the log keeps every record, once and in order"
    keeps_anomalies = True
    guarantee = bool
    levels = ("linearizable",)
    only_if_guaranteed = True
    first_anomaly = "by-write"
    rank = (
        Kind("phantom", "Phantom record"),
        "failed-but-delivered",
        Kind("G1c", "Circular information flow"),
        Kind("inconsistent-offset", category=Category.LOSS),
        Kind("lost", "Lost record", Category.LOSS),
        Kind("duplicate", "Duplicate record"),
        Kind("reordered", "Records out of order"),
        Kind("skipped", "Skipped record"),
    )

    def check(self, history: History) -> Verdict:
        ops = list(history.select("send", "poll", "assign", "subscribe"))
        partitions: dict[Any, Partition] = {}

        def partition(key: Any) -> Partition:
            if key not in partitions:
                partitions[key] = Partition(key, {}, Counter(), {}, {}, {}, {}, [])
            return partitions[key]

        for op in ops:
            if op.f == "send":
                each, record = partition(op.key), op.invoke.value
                if not each.sent.setdefault(record, op).possible:
                    each.sent[record] = op
                each.times[record] += op.possible
                if op.type == "ok":
                    insort(each.acknowledged.setdefault(record, []), op, key=attrgetter("end"))
                if op.type == "ok" and op.value is not None:
                    partition(op.key).show(op.value, op.invoke.value, op)
            if op.f == "poll" and op.type == "ok" and op.meta.get("final"):
                partition(op.key).ends.append(op)
            for key, offset, record in _read_records(op):
                partition(key).polled.setdefault(record, op)
                partition(key).show(offset, record, op)
                partition(key).places[offset] = record
        committed = {
            partition.sent[record].meta.get("transaction"): (partition.sent[record], poll)
            for partition in partitions.values()
            for record, poll in partition.polled.items()
            if partition.single(record)
        }
        found = Findings(self)
        for each in partitions.values():
            found.include(_judge(each, committed))
            for record, poll in each.polled.items():
                sent = each.sent.get(record)
                add_unwritten(found, poll, each.key, record, sent, kind="failed-but-delivered", what="record")
        _judge_consumers(found, ops, partitions)
        found.include(_circular(ops, partitions))
        unseen = sum(
            (
                Counter({r: len(sends) for r, sends in each.acknowledged.items()})
                - Counter(each.places.values())
            ).total()
            for each in partitions.values()
        )
        undecided = ""
        if not any(each.polled for each in partitions.values()):
            undecided = "no record was polled"
        elif unseen:
            undecided = f"no consumer reached the last {unseen} acknowledged records, so they may be lost"
        evidence = {"partitions": len(partitions), "acknowledged_but_not_polled": unseen}
        scope = Scope.of_answers(history, "send", "poll")
        return conclude(history, self, found, undecided, evidence=evidence, scope=scope)


def _read_records(op: Operation) -> list[tuple[Any, int, Any]]:
    """Returns the records of a poll, as (partition, offset, record)."""
    return cast("list[tuple[Any, int, Any]]", op.value or []) if op.f == "poll" and op.type == "ok" else []


Committed = dict[Any, tuple[Operation, Operation]]
"""Contains all transactions that must have committed, each with one of its sends and a poll that returned the sent record."""


def _judge(partition: Partition, committed: Committed) -> Iterator[Anomaly]:
    key = partition.key
    offsets: defaultdict[Any, list[int]] = defaultdict(list)
    for offset, records in partition.at.items():
        for record in records:
            offsets[record].append(offset)
        if len(records) > 1:
            (a, by), (b, then), *_ = records.items()
            message = f"offset {offset} of partition {key} has two records: {a} and {b}"
            yield anomaly("inconsistent-offset", key, message, [(by, f"shows {a}"), (then, f"shows {b}")])
    for record, places in offsets.items():
        if len(places) > max(1, partition.times[record]):
            a, b = sorted(places)[-2:]
            message = (
                f"record {record} was sent {how_often(max(1, partition.times[record]))} to partition {key}, but is "
                f"stored {how_often(len(places))}, {'last ' if len(places) > 2 else ''}at offsets {a} and {b}"
            )
            steps = [
                (partition.at[a][record], f"shows it at {a}"),
                (partition.at[b][record], f"shows it at {b}"),
            ]
            yield anomaly("duplicate", key, message, steps)
    yield from _find_lost_records(partition, offsets, committed)
    yield from _find_vanished_records(partition)
    yield from _sent_in_order(partition, offsets)


def _find_lost_records(
    partition: Partition, offsets: dict[Any, list[int]], committed: Committed
) -> Iterator[Anomaly]:
    """Finds stored records that no consumer got, although a consumer got a later record or reached the end.

    A record is stored if it was acknowledged, or if a consumer got another record of its transaction.
    """
    if not partition.polled:
        return
    end_polled = max(partition.places)
    last = partition.places[end_polled]
    newest = max(
        (r for r in partition.polled if partition.single(r)),
        key=lambda r: partition.sent[r].index,
        default=last,
    )
    copies = Counter(partition.places.values())
    for record, send in partition.sent.items():
        transaction, got = send.meta.get("transaction"), copies[record]
        acknowledged = partition.acknowledged.get(record, [])[: got + 1]
        if len(acknowledged) > got:
            end, steps = acknowledged[-1].end, [(each, "acknowledged") for each in acknowledged]
            how = f"acknowledged {f'{how_often(got + 1)} ' if got else ''}by"
        elif record in partition.polled or not send.possible or not partition.single(record):
            continue
        elif transaction is not None and transaction in committed:
            other, poll = committed[transaction]
            end, how = poll.end, "sent in a committed transaction to"
            steps = [
                (send, "never polled"),
                (other, "sent in the same transaction"),
                (poll, "shows that the transaction committed"),
            ]
        else:
            continue
        missed = f"consumers got it only {how_often(got)}" if got else "no consumer got it"
        message = f"record {record} was {how} partition {partition.key}, but {missed}, although "
        if any(offset < end_polled and offset not in partition.places for offset in offsets.get(record, ())):
            message += f"a consumer got the later record {last}"
            steps.append((partition.polled[last], f"returned {last}, which has a higher offset"))
        elif newest in partition.sent and partition.sent[newest].index > end:
            message += f"a consumer got record {newest}, which was sent afterwards"
            steps += [
                (partition.sent[newest], "sent afterwards"),
                (partition.polled[newest], f"returned {newest}"),
            ]
        elif partition.ends and partition.ends[-1].index > end:
            message += "a consumer read the partition to its end"
            steps.append((partition.ends[-1], "read the whole partition"))
        else:
            continue
        yield anomaly("lost", partition.key, message, steps)


def _find_vanished_records(partition: Partition) -> Iterator[Anomaly]:
    """Finds records that a consumer got, although a later poll of the whole partition did not return them."""
    for final in partition.ends:
        returned = {offset for _, offset, _ in _read_records(final)}
        for offset, record in partition.places.items():
            poll = partition.polled[record]
            if offset in returned or poll.end > final.index:
                continue
            if [partition.key, offset, record] in map(list, _read_records(poll)):
                message = (
                    f"a consumer got record {record} at offset {offset} of partition {partition.key}, but a later poll "
                    "of the whole partition did not return it"
                )
                steps = [(poll, f"returned {record}"), (final, "read the whole partition")]
                yield anomaly("lost", partition.key, message, steps)


class _Stored(NamedTuple):
    """A record at an offset."""

    send: Operation
    end: int
    """The event by which the record was certainly stored."""
    by: Operation
    """The first operation that showed the record at this offset."""
    offset: int
    record: Any


def _order_records(partition: Partition, offsets: dict[Any, list[int]]) -> Iterator[_Stored]:
    """Yields the records whose order is known. Assigns equal records to their offsets in the order in which they were
    sent."""
    for record, places in offsets.items():
        sends = partition.acknowledged.get(record, [])
        if partition.single(record):
            sends = [partition.sent[record]]
        elif not len(sends) == partition.times[record] == len(places):
            continue
        ends = [op.end for op in sends]
        for send, end, offset in zip(
            sorted(sends, key=attrgetter("index")), ends, sorted(places), strict=False
        ):
            by = partition.at[offset][record]
            yield _Stored(send, min(end, by.end), by, offset, record)


def _sent_in_order(partition: Partition, offsets: dict[Any, list[int]]) -> Iterator[Anomaly]:
    """Finds records that got a lower offset than an earlier record. A record is earlier if it was stored before the
    other one was sent, or if it comes first in the same batch."""
    stored = sorted(_order_records(partition, offsets), key=lambda each: each.send.index)
    ended = sorted(stored, key=attrgetter("end"), reverse=True)
    highest: _Stored | None = None
    batches: dict[Any, _Stored] = {}
    """The record with the highest offset in each batch."""
    for b in stored:
        while ended and ended[-1].end < b.send.index:
            last = ended.pop()
            highest = last if highest is None or last.offset > highest.offset else highest
        # It is unclear which of several equal records belongs to which batch.
        batch = b.send.meta.get("batch") if partition.single(b.record) else None
        previous = batches.get(batch, b)
        if batch is not None and b.offset >= previous.offset:
            batches[batch] = b
        a = previous if highest is None else max(previous, highest, key=attrgetter("offset"))
        if b.offset < a.offset:
            message = (
                f"record {b.record} was sent to partition {partition.key} after record {a.record}, "
                "but got a lower offset"
            )
            steps = [
                (a.send, f"sent {a.record}"),
                (a.by, f"shows {a.record} at offset {a.offset}"),
                (b.send, f"sent {b.record} later"),
                (b.by, f"shows {b.record} at offset {b.offset}"),
            ]
            yield anomaly("reordered", partition.key, message, steps)


def _judge_consumers(found: Findings, ops: list[Operation], partitions: dict[Any, Partition]) -> None:
    """Finds consumers that returned to an earlier offset or skipped a record."""
    known = {key: sorted(each.at) for key, each in partitions.items()}
    subscribed: set[Any] = set()
    positions: defaultdict[Any, dict[Any, tuple[int, Operation]]] = defaultdict(dict)
    for op in ops:
        mine = positions[op.process]
        if op.f in ("assign", "subscribe"):
            (subscribed.add if op.f == "subscribe" else subscribed.discard)(op.process)
            mine.clear()
        if op.f != "poll":
            continue
        if op.type != "ok" or op.process in subscribed or op.meta.get("rebalanced") or op.meta.get("final"):
            mine.clear()
        read: defaultdict[Any, list[tuple[int, Operation]]] = defaultdict(list)
        for key, offset, _ in _read_records(op):
            read[key].append((offset, op))
        for key, places in read.items():
            offsets = known[key]
            if key in mine:
                places.insert(0, mine[key])
            for before, after in pairwise(places):
                witness = before[1].index, op.index
                if after[0] <= before[0]:
                    found.add("reordered", witness, _explain_return, key, before, after, key=key)
                elif (skipped := offsets[bisect_right(offsets, before[0])]) < after[0]:
                    record, by = next(iter(partitions[key].at[skipped].items()))
                    missed = record, skipped, by
                    found.add(
                        "skipped", (*witness, by.index), _explain_skip, key, before, after, missed, key=key
                    )
            mine[key] = places[-1]


def _explain_return(key: Any, before: tuple[int, Operation], after: tuple[int, Operation]) -> Anomaly:
    (a, first), (b, then) = before, after
    message = (
        f"client {then.process} went back to an earlier offset of partition {key}: it got {a}, and then {b}"
    )
    return anomaly(
        "reordered", key, message, [(first, f"returned offset {a}"), (then, f"then returned offset {b}")]
    )


def _explain_skip(
    key: Any, before: tuple[int, Operation], after: tuple[int, Operation], missed: tuple[Any, int, Operation]
) -> Anomaly:
    (a, first), (b, then), (record, offset, by) = before, after, missed
    message = f"client {then.process} skipped record {record} of partition {key}: it got offset {a}, and then offset {b}"
    steps = [(first, f"returned offset {a}"), (then, f"then returned offset {b}")]
    return anomaly("skipped", key, message, [*steps, (by, f"shows {record} at offset {offset}")])


def _circular(ops: list[Operation], partitions: dict[Any, Partition]) -> Iterator[Anomaly]:
    """Finds cycles of transactions: each one sent a record that the next one polled, and the last one sent a record
    that the first one polled."""
    graph = Graph()
    polls: dict[tuple[int, Any, Any], Operation] = {}
    for op in ops:
        reader = op.meta.get("transaction")
        if reader is None:
            continue
        for key, _, record in _read_records(op):
            send = partitions[key].sent[record] if partitions[key].single(record) else None
            if send is not None and (writer := send.meta.get("transaction")) is not None:
                graph.add(writer, reader, Dependency("wr", key, None, record))
                polls[reader, key, record] = op
    for cycle in cycles(graph, {}, list(graph.edges)):
        steps: list[tuple[Operation, str]] = []
        said: list[str] = []
        for number, (_, why) in enumerate(cycle.steps):
            following = (number + 1) % len(cycle.steps)
            writer, reader = f"T{number + 1}", f"T{following + 1}"
            poll = polls[cycle.steps[following][0], why.key, why.new]
            steps += [
                (partitions[why.key].sent[why.new], f"{writer} sent {why.new}"),
                (poll, f"{reader} polled {why.new}"),
            ]
            said.append(f"{reader} polled {why.new}, which {writer} sent")
        message = (
            f"{len(said)} transactions polled each other's records, so at least one of them saw records that were not "
            f"yet committed: {'; '.join(said)}"
        )
        yield anomaly(cycle.name, cycle.steps[0][1].key, message, steps)
