"""Finds out for each key which write replaced which. The result is called the version graph.

A write replaces the values in its context, which lists what its client had read. The graph includes all writes that may
have taken effect (ok and info). The servers' own clocks are ignored, because they may be wrong.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, TypeVar

import msgspec

from sunder.checkers.verdict import Undecidable, get_guarantee_options
from sunder.history.history import History, Operation

T = TypeVar("T")


class Reply(msgspec.Struct, frozen=True):
    """The ids that a successful get or write returned."""

    op: Operation
    ids: tuple[Any, ...]

    @property
    def end(self) -> int:
        return self.op.end


class Graph(msgspec.Struct, kw_only=True):
    """All client operations on one key. Do not change a finished graph, because several checkers use it."""

    key: Any
    puts: dict[Any, Operation] = msgspec.field(default_factory=dict[Any, Operation])
    """The put of each id, in the order in which the puts began. Includes failed puts."""
    contexts: dict[Any, tuple[Any, ...]] = msgspec.field(default_factory=dict[Any, tuple[Any, ...]])
    """Maps the id of each put to the ids that the put replaced. Failed puts are left out."""
    deletes: list[Operation] = msgspec.field(default_factory=list[Operation])
    """Deletes that may have taken effect."""
    replies: list[Reply] = msgspec.field(default_factory=list[Reply])
    """The replies that returned ids, in the order in which their operations began."""
    finals: list[Reply] = msgspec.field(default_factory=list[Reply])
    """The successful final reads."""
    final_tried: bool = False
    truncated: bool = False
    """Whether the store reported that it had removed entries from the key's vector clock."""

    def add(self, op: Operation) -> None:
        """Adds the next operation on the key. Raises ReusedId if another put wrote the same id."""
        done = op.complete
        if op.f == "put":
            self._add_put(op)
        elif op.f == "delete" and op.possible:
            self.deletes.append(op)
        elif op.f == "get" and op.invoke.meta.get("final"):
            self.final_tried = True
            if done is not None and done.type == "ok":
                self.finals.append(Reply(op, tuple(done.value or ())))
        if done is not None and done.type == "ok":
            returned = done.value if op.f == "get" else done.meta.get("returned")
            if returned is not None:
                self.replies.append(Reply(op, tuple(returned)))
            if done.meta.get("truncated"):
                self.truncated = True

    def _add_put(self, op: Operation) -> None:
        id = op.invoke.value
        if id in self.puts:
            raise ReusedId(
                f"key {self.key!r}: id {id!r} was put twice (events {self.puts[id].index} and {op.index})"
            )
        if op.possible:
            # Ignore ids that had not been put yet, because `lost_writes` reports them.
            self.contexts[id] = tuple(v for v in dict.fromkeys(context(op)) if v in self.puts)
        self.puts[id] = op

    @property
    def final(self) -> Operation | None:
        """The last successful final read."""
        return self.finals[-1].op if self.finals else None

    def closure(self, starts: Iterable[Any]) -> set[Any]:
        """Returns the given ids and everything that they replaced, directly or indirectly."""
        contexts = self.contexts
        seen = set(starts)
        todo = list(seen)
        while todo:
            for id in contexts.get(todo.pop(), ()):
                if id not in seen:
                    seen.add(id)
                    todo.append(id)
        return seen

    def covers(self, write: Operation) -> tuple[Any, ...]:
        """Returns the ids that a put, delete or remove replaced directly."""
        if write.f == "remove":  # removing a missing item replaces nothing
            return () if write.meta.get("observed") is False else (write.invoke.value,)
        if write.f == "put":
            return self.contexts.get(write.invoke.value, ())
        return tuple(v for v in context(write) if v in self.puts and self.puts[v].index < write.index)

    def first_to_replace(self, writes: Iterable[tuple[T, Iterable[Any]]]) -> dict[Any, T]:
        """Maps each replaced id to the first write that replaced it, directly or through other writes.

        `writes` lists the writes in order, each with the ids that it replaced directly.
        """
        found: dict[Any, T] = {}
        for write, replaced in writes:
            todo = list(replaced)
            while todo:
                id = todo.pop()
                if id not in found:
                    found[id] = write
                    todo += self.contexts.get(id, ())
        return found

    def find_replacing_writes(self) -> dict[Any, Operation]:
        """Maps each replaced id to the first acknowledged write that replaced it, directly or through other writes."""
        writes = [op for _, op in self.list_acknowledged_puts()] + [d for d in self.deletes if d.type == "ok"]
        return self.first_to_replace((w, self.covers(w)) for w in sorted(writes, key=lambda w: w.end))

    def removals(self) -> dict[Any, int]:
        """Maps each id to the first event at which it may have been deleted or have expired."""
        removals = [(delete.index, self.covers(delete)) for delete in self.deletes]
        removals += [
            (self.puts[id].index, (id,))
            for id in self.contexts
            if self.puts[id].invoke.meta.get("ttl_seconds")
        ]
        return self.first_to_replace(sorted(removals))

    def list_acknowledged_puts(self) -> Iterator[tuple[Any, Operation]]:
        for id, put in self.puts.items():
            if put.type == "ok":
                yield id, put


class Descent:
    """Tells whether one write of a key replaced another.

    Nearly every write replaced all older ones, directly or indirectly. So this class stores for each write only the few older
    writes that it did not replace.
    """

    def __init__(self, graph: Graph) -> None:
        replaced = {v for context in graph.contexts.values() for v in context}
        self._number: dict[Any, int] = {}
        """Maps each replaced write to its number. The writes are numbered in the order in which they began."""
        self._kept: dict[Any, tuple[int, int, int]] = {}
        """Maps each write to (older, first, mask), which tells which older writes it replaced.

        Older writes have numbers below `older`, as in `_number`. The write replaced all of them that have a number
        below `first`. For the others, bit i of `mask` is set if the write did not replace number `first + i`."""
        for id in graph.puts:
            self._kept[id] = self._after(graph.contexts.get(id, ()))
            if id in replaced:
                self._number[id] = len(self._number)

    def _after(self, context: Iterable[Any]) -> tuple[int, int, int]:
        """Returns the entry of `_kept` for a write with this context."""
        first, mask = 0, -1
        for v in context:
            older, start, bits = self._kept[v]
            bits |= -1 << older - start  # `v` cannot have replaced newer writes
            if v in self._number:
                bits &= ~(1 << self._number[v] - start)
            if start > first:
                first, mask = start, mask >> start - first
            mask &= bits >> first - start
        count = len(self._number)
        mask &= (1 << count - first) - 1
        skipped = (mask & -mask).bit_length() - 1 if mask else count - first
        return count, first + skipped, mask >> skipped

    def __call__(self, write: Any, ancestor: Any) -> bool:
        """Whether `write` replaced `ancestor`, directly or indirectly."""
        return write in self._kept and self._has_replaced(self._kept[write], ancestor)

    def _has_replaced(self, kept: tuple[int, int, int], ancestor: Any) -> bool:
        older, first, mask = kept
        number = self._number.get(ancestor, older)
        return number < older and (number < first or not mask >> number - first & 1)

    def shown_by(self, ids: Collection[Any]) -> Callable[[Any], bool]:
        """Returns a function that takes an id. It returns whether `ids` contains this id, or a newer id that replaced
        it.
        """
        kept = self._after(v for v in ids if v in self._kept)
        return lambda id: id in ids or self._has_replaced(kept, id)


def context(write: Operation) -> tuple[Any, ...]:
    """Returns the ids in the context of a put or delete."""
    return tuple(write.invoke.meta.get("context") or ())


class ReusedId(Undecidable):
    """Two puts of a key wrote the same id, so reads cannot be matched to writes."""


def version_graphs(history: History) -> dict[Any, Graph]:
    """Returns the graph of every key that a client used.

    Do not modify the graphs. Raises ReusedId if two puts of a key wrote the same id.
    """
    return history.once(_build_graphs)


def _build_graphs(history: History) -> dict[Any, Graph]:
    graphs: dict[Any, Graph] = {}
    for op in history.client:
        if op.f in ("put", "delete", "get"):
            graph = graphs.get(op.key)
            if graph is None:
                graph = graphs[op.key] = Graph(key=op.key)
            graph.add(op)
    return graphs


class Expiry:
    """Finds values that may have expired. If the nodes' clocks may differ, any value with a time to live may have
    expired."""

    def __init__(self, history: History) -> None:
        self._last_ns = history.last_ns
        header = history.header
        self.clocks_differ = "clock" in header.families or not header.simulated
        """Whether the nodes' clocks may differ."""
        self.forgets_tombstones = bool(get_guarantee_options(history, "convergence").get("reaps"))
        """Whether the store may remove tombstones during the run."""
        self._expired: dict[Any, set[Any]] = {}

    def find_expired_ids(self, graph: Graph) -> set[Any]:
        """Returns the ids of all values that may have expired, and of the older values that they had replaced."""
        found = self._expired.get(graph.key)
        if found is None:
            found = self._expired[graph.key] = graph.closure(
                id for id in graph.contexts if self.may_have_expired(graph.puts[id])
            )
        return found

    def may_have_expired(self, put: Operation) -> bool:
        """Whether the value of a put may have expired by the end of the history."""
        ttl_seconds = put.invoke.meta.get("ttl_seconds")
        if not ttl_seconds:
            return False
        return self.clocks_differ or self._last_ns - put.invoke.time >= ttl_seconds * 1e9

    def without_expired(
        self, held: Mapping[str, tuple[frozenset[Any], bool]], graph: Graph | None
    ) -> dict[str, tuple[frozenset[Any], bool]]:
        """Returns `held` without the values and tombstones that may have expired between two observations.

        `held` gives the ids on each node, and whether the node has a tombstone.
        """
        gone = self.find_expired_ids(graph) if graph is not None else set[Any]()
        return {
            node: (ids - gone, tombstone and not gone and not (self.forgets_tombstones and not ids))
            for node, (ids, tombstone) in held.items()
        }
