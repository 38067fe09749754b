"""Finds the key and the write that an anomaly is about. It reads only the operations of the witness."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from sunder.checkers.dynamo.resurrection import Resurrection
from sunder.checkers.dynamo.siblings import Siblings
from sunder.checkers.health.agreement import OBSERVATION, Measurement
from sunder.checkers.registers.version_graph import Graph
from sunder.checkers.verdict import Anomaly
from sunder.harness.common.wording import items, plain
from sunder.history.history import NEVER, History, Operation
from sunder.history.values import as_mapping
from sunder.timeline.observations import STORED, read_observation

SIBLINGS_MAX = 200

REPLICA_READS = "replica", STORED
"""The probes that show what one node holds: at the end of a run, and while it lasts."""

ABOUT_OLD_VALUES = Siblings.name, Resurrection.name


@dataclass(frozen=True, kw_only=True)
class Subject:
    """What went wrong with one key: `seen` lacks `write`, or it still shows the value `old` that `write` has replaced."""

    graph: Graph
    write: Operation | None = None
    old: Any = None
    seen: Operation | None = None
    """A reply to a client, or what a probe has found on a node."""
    lacking: str = ""
    """The replica that should have the write by `end_ns`."""
    end_ns: int
    earlier: Operation | None = None
    """An earlier reply that has shown the write."""
    lag: Measurement | None = None
    """The convergence time, if it was too long."""

    @property
    def value(self) -> Any:
        """The id of the put. None for a delete."""
        return self.write.invoke.value if self.write and self.write.f == "put" else None

    def sort(self, values: Iterable[Any]) -> list[Any]:
        """Puts the values that the anomaly is about first, so that a shortened list keeps them."""
        return sorted(values, key=lambda each: (each != self.value, each != self.old))

    @property
    def name(self) -> str:
        if self.write is None:
            return ""
        return (
            f"put {plain(self.value, 20)}"
            if self.write.f == "put"
            else f"the delete of {plain(self.old, 20)}"
        )


def list_shown(op: Operation, key: Any) -> Sequence[Any] | None:
    """Returns the values of a key that a reply or a probe shows. None if it says nothing about them."""
    is_about_key = key in as_mapping(op.value) if op.f == STORED else op.f == "replica" or op.key == key
    if op.type != "ok" or not is_about_key:
        return None
    if op.f in ("get", *REPLICA_READS):
        shown = op.value if op.f == "get" else as_mapping(op.value).get(key)
    elif (shown := op.meta.get("returned")) is None:
        return None
    return [each for each in (items(shown) or [])[:SIBLINGS_MAX] if isinstance(each, int | str)]


def list_requests(history: History, witness: Sequence[Operation]) -> list[Operation]:
    """Returns the witness, with each operation on a cart or a set replaced by the last request that it sent."""
    outer = {op.index for op in witness if op.f in ("add", "remove", "read")}
    parts = {op.parent: op for op in history.client if op.parent in outer} if outer else {}
    return [parts.get(op.index, op) for op in witness]


def read_lag(witness: Sequence[Operation]) -> Measurement | None:
    """Returns the convergence time that a witness shows, if it names the replica that came last."""
    times = (read_observation(op, Measurement) for op in witness if op.f == OBSERVATION)
    return next((each for each in times if each.last), None)


def list_replaced(graph: Graph, write: Operation, *, keeps_siblings: bool) -> list[Any]:
    """Returns the values that a write has replaced directly. Without siblings, a delete needs no context for that."""
    if keeps_siblings or write.f != "delete":
        return [*graph.covers(write)]
    earlier = (value for value, put in reversed(graph.puts.items()) if put.possible and put.end < write.index)
    return [*dict.fromkeys((*graph.covers(write), *earlier))]


def find_subject(
    graph: Graph, anomaly: Anomaly, witness: Sequence[Operation], end_ns: int, *, keeps_siblings: bool
) -> Subject:
    """Returns what went wrong with the key of `graph`. `witness` has the requests and probes of the anomaly's proof.

    One answer may both lack a write and show an old value, and a truncated clock may excuse the latter. So the anomaly
    decides which of them counts. The result may have no `write`, if none of the writes is missing or undone.
    """
    writes = [op for op in witness if op.f in ("put", "delete") and op.key == graph.key]
    views = [(op, shown) for op in witness[::-1] if (shown := list_shown(op, graph.key)) is not None]
    if any(op.f == "invariant" for op in witness):
        views = []
    # The reply to a put shows only what its coordinator has, so it may rightly lack a write. It counts as a read only
    # if the proof ends with it.
    reads = [(op, shown) for op, shown in views if op.f in ("get", *REPLICA_READS) or op.end_ns == end_ns]
    old = _find_false_siblings(graph, writes, views)
    missing = _find_missing(graph, writes, reads, views, keeps_siblings=keeps_siblings)
    found = chain(old, missing) if anomaly.checker in ABOUT_OLD_VALUES else chain(missing, old)
    if subject := next(found, None):
        return subject
    write = max(writes, key=lambda op: op.index) if writes and not (reads and writes[-1].possible) else None
    deleted = None
    if write and write.f == "delete":
        deleted = next(iter(list_replaced(graph, write, keeps_siblings=keeps_siblings)), None)
    is_known = write and (write.f == "put" or deleted is not None)
    seen = reads[0][0] if reads else None
    return Subject(graph=graph, write=write if is_known else None, old=deleted, seen=seen, end_ns=end_ns)


View = tuple[Operation, Sequence[Any]]


def _find_false_siblings(
    graph: Graph, writes: Sequence[Operation], views: Sequence[View]
) -> Iterator[Subject]:
    named = {op.invoke.value for op in writes if op.f == "put"}
    for seen, values in views:
        shown = sorted(values, key=lambda each: each not in named)
        for old in [each for each in shown if shown.count(each) > 1 and each in graph.puts][:1]:
            yield Subject(graph=graph, write=graph.puts[old], old=old, seen=seen, end_ns=seen.end_ns)
        replaced = graph.descent.find_replaced(shown, shown)
        for old in (each for each in shown if each in replaced):
            new = next(each for each in shown if graph.descent(each, old))
            yield Subject(graph=graph, write=graph.puts[new], old=old, seen=seen, end_ns=seen.end_ns)


def _find_missing(
    graph: Graph,
    writes: Sequence[Operation],
    reads: Sequence[View],
    views: Sequence[View],
    *,
    keeps_siblings: bool,
) -> Iterator[Subject]:
    for seen, shown in reads:
        before = {
            value: op
            for op, values in views
            if op.end < seen.index and op.f not in REPLICA_READS
            for value in values
        }
        candidates = sorted(writes, key=lambda op: (op.end > seen.index, op.f == "delete", op.index))
        candidates += [graph.puts[value] for value in before if value in graph.puts]
        for write in (each for each in candidates if each.index < seen.index and each.possible):
            replaced = graph.closure(list_replaced(graph, write, keeps_siblings=keeps_siblings))
            old = next((each for each in shown if each in replaced), None)
            value = write.invoke.value
            if graph.descent.find_missing([value], shown) if write.f == "put" else old is not None:
                yield Subject(
                    graph=graph,
                    write=write,
                    old=old,
                    seen=seen,
                    lacking=seen.node or "" if seen.f in REPLICA_READS else "",
                    end_ns=seen.end_ns,
                    earlier=before.get(value) if write.f == "put" else None,
                )


def may_be_removed(graph: Graph, value: Any) -> bool:
    """Whether a delete or a time to live may have removed a value."""
    return graph.removals.get(value, NEVER) != NEVER
