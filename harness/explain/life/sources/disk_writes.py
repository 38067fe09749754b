"""Finds what the replicas of a store have held of a key, in the writes to their disks.

The format of the files is unknown. A *record* is a key with the bytes up to the next key. Its numbers may be values,
counters or times. So sunder first learns from the records of all keys which bytes precede a value: those after which
there is nearly always a value that a client had put to that key.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice, starmap
from statistics import median_high
from typing import Any, NamedTuple

from sunder.checkers.registers.version_graph import Graph
from sunder.harness.common.wording import plain
from sunder.harness.explain.life.replica_lanes import Moment, Record, Version
from sunder.harness.explain.values import find_numbers, is_whole_key
from sunder.history.capture import Event
from sunder.history.grouping import group_by

LEARNED_WRITES_MAX, LEARNED_BYTES_MAX = 2_000, 16_384
"""sunder learns the format from so many writes, of at most this size."""

PREFIX_BYTES, VERSION_BYTES = (1, 2, 3, 5, 8), 12
"""How many bytes before a number may say that it is a value, and how many tell two versions of one value apart."""

VALUES_MIN, STRANGERS_SHARE_MAX = 5, 0.02
"""A prefix must precede so many different values, and may precede this share of other numbers."""

FIRST_SHARE_MIN = 0.95
"""A database logs a put before it replicates it, if the client's node has written this share of the values first."""

_DIGITS = re.compile(rb"\d+")


class _Number(NamedTuple):
    number: int
    version: bytes

    def list_prefixes(self) -> list[bytes]:
        """A prefix may contain the counter of a dot. So each also counts with zeros in place of its numbers."""
        forms = {self.version, _DIGITS.sub(b"0", self.version)}
        return [each[-size:] for each in forms for size in PREFIX_BYTES]


class _Record(NamedTuple):
    graph: Graph
    node: str
    at_ns: int
    numbers: Sequence[_Number]
    content: bytes

    def is_value(self, number: int) -> bool:
        return number in self.graph.puts and self.graph.puts[number].invoke.time <= self.at_ns

    @property
    def may_be_deleted(self) -> bool:
        return any(each.invoke.time <= self.at_ns for each in self.graph.deletes[:1])


class Disks:
    """The records in the captured writes. `graphs` has the operations of each key."""

    def __init__(self, events: Sequence[Event], graphs: Mapping[Any, Graph]) -> None:
        self._events = events
        self._graphs = {plain(key).encode(errors="replace"): each for key, each in graphs.items()}
        self._any_key = re.compile(b"|".join(map(re.escape, sorted(self._graphs, key=len, reverse=True))))
        small = (each for each in events if each.kind == "write" and each.size <= LEARNED_BYTES_MAX)
        writes = islice(small, LEARNED_WRITES_MAX)
        records = [record for each in writes for record in self._split(each)]
        self._prefixes = _learn_prefixes(records)
        counted = [(len(self._select_values(each)), each) for each in records]
        self.has_siblings = any(count > 1 for count, _ in counted)
        """Whether a record has all siblings. Otherwise, one that lacks a value proves nothing."""
        self._shows_deletes = not any(count == 0 and not each.may_be_deleted for count, each in counted)
        """False if keys also appear without their values, as in an index."""
        by_key = group_by(records, lambda each: each.graph.key).values()
        self.usual_copies = median_high([len({each.node for each in own}) for own in by_key] or [0])
        """How many nodes write a typical key."""
        writers = group_by(
            ((each, number.number) for each in records for number in self._select_values(each)),
            lambda pair: (pair[0].graph.key, pair[1]),
        ).values()
        firsts = [
            own[0][0].node == client_node
            for own in writers
            if (client_node := own[0][0].graph.puts[own[0][1]].node) in {each.node for each, _ in own}
        ]
        self.logs_first = sum(firsts) >= FIRST_SHARE_MIN * max(1, len(firsts))

    def list_writes(self, graph: Graph) -> list[Moment]:
        """Returns the writes of one key, in order. Returns none if sunder cannot tell the values in the files.

        Leaves out a write with several keys that repeats a record of this one. That is a compaction, which may copy old
        records and hints in any order.
        """
        key, found, known = plain(graph.key).encode(errors="replace"), list[Moment](), set[object]()
        holders = set[str]()
        for at, event in enumerate(self._events if self._prefixes else ()):
            if event.kind != "write" or key not in event.content or event.size > len(event.content):
                continue
            records = [*self._split(event)]
            own = [(each, self._select_values(each)) for each in records if each.graph is graph]
            states = [(event.node, *numbers) for _, numbers in own if numbers]
            for record, numbers in own if len(own) == len(records) or known.isdisjoint(states) else ():
                # A key without values may be an entry of an index. That cannot mislead on a node that has no value yet.
                if numbers or self._shows_deletes or event.node not in holders:
                    held = Record(tuple(Version(each.number, content=each.version) for each in numbers))
                    found.append(
                        Moment(event.at_ns, event.node, "disk write", held, at, stored=record.content)
                    )
            known.update(states)
            holders.update(node for node, *_ in states)
        return found

    def _select_values(self, record: _Record) -> list[_Number]:
        known = (each for each in record.numbers if record.is_value(each.number))
        return [each for each in known if not self._prefixes.isdisjoint(each.list_prefixes())]

    def _split(self, event: Event) -> Iterator[_Record]:
        content = event.content
        keys = [each for each in self._any_key.finditer(content) if is_whole_key(content, *each.span())]
        ends = [*(each.start() for each in keys), len(content)][1:]
        for key, end in zip(keys, ends, strict=True):
            found = find_numbers(content, key.end(), end, VERSION_BYTES)
            numbers = [*starmap(_Number, found)]
            yield _Record(self._graphs[key[0]], event.node, event.at_ns, numbers, content[key.end() : end])


def _learn_prefixes(records: Sequence[_Record]) -> set[bytes]:
    values, strangers = defaultdict[bytes, set[Any]](set), defaultdict[bytes, set[Any]](set)
    for record in records:
        for each in record.numbers:
            seen = values if record.is_value(each.number) else strangers
            for prefix in each.list_prefixes():
                seen[prefix].add((record.graph.key, each.number))
    return {
        prefix
        for prefix, own in values.items()
        if len(own) >= VALUES_MIN and len(strangers[prefix]) <= STRANGERS_SHARE_MAX * len(own)
    }
