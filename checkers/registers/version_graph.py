"""Finds out for each key which write replaced which. The result is called the version graph.

A write replaces the values in its context, which lists what its client had read. The graph includes all writes that may
have taken effect (ok and info). The servers' own clocks are ignored, because they may be wrong.
"""

from collections.abc import Collection, Iterable, Mapping, Set
from functools import cached_property
from operator import attrgetter
from typing import Any

import msgspec

from sunder.history.history import NEVER, History, Operation, Undecidable, get_guarantee_options


class Reply(msgspec.Struct, frozen=True, gc=False):
    """The ids that a successful get or write returned."""

    op: Operation
    ids: tuple[Any, ...]

    @property
    def end(self) -> int:
        return self.op.end


class Graph(msgspec.Struct, kw_only=True, dict=True):
    """All client operations on one key.

    Several checkers use a finished graph, and share what it computes. So change neither the graph nor its results.
    """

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
    truncated_at: int = NEVER
    """When the first operation began whose answer says that the key's vector clock has lost entries."""

    _closures: dict[frozenset[Any], Set[Any]] = {}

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
                self.truncated_at = min(self.truncated_at, op.index)

    def _add_put(self, op: Operation) -> None:
        id = op.invoke.value
        puts = self.puts
        if id in puts:
            raise ReusedId(
                f"key {self.key!r}: id {id!r} was put twice (events {self.puts[id].index} and {op.index})"
            )
        if op.possible:
            # Ignore ids that had not been put yet, because `lost_writes` reports them.
            self.contexts[id] = tuple(filter(puts.__contains__, dict.fromkeys(context(op))))
        puts[id] = op

    @property
    def final(self) -> Operation | None:
        """The last successful final read."""
        return self.finals[-1].op if self.finals else None

    @property
    def truncated(self) -> bool:
        """Whether the store reported that it had removed entries from the key's vector clock."""
        return self.truncated_at != NEVER

    def is_truncated_for(self, op: Operation) -> bool:
        """Whether the answer to an operation may come from a vector clock that has lost entries."""
        return op.end > self.truncated_at

    @cached_property
    def acknowledged(self) -> dict[Any, Operation]:
        """The acknowledged puts by id, in the order in which they began."""
        return {id: put for id, put in self.puts.items() if put.type == "ok"}

    @cached_property
    def begun(self) -> dict[Any, int]:
        """Maps the id of each put that may have taken effect to the event at which the put began."""
        return {id: put.index for id, put in self.puts.items() if put.possible}

    @cached_property
    def descent(self) -> Descent:
        return Descent(self)

    def shown_by(self, held: Iterable[Any]) -> Set[Any]:
        """Returns the `closure` of the values that a node holds. Computes it once for all nodes that agree."""
        held = frozenset(held)
        if held not in self._closures:
            self._closures[held] = self.closure(held)
        return self._closures[held]

    def list_missing(self, visible: Iterable[Any], expired: Set[Any] = frozenset()) -> list[Any]:
        """Returns the acknowledged puts that are neither visible, nor replaced by a visible one, deleted or expired."""
        shown, deleted = self.shown_by(visible), self.deleted
        return [id for id in self.acknowledged if not (id in deleted or id in shown or id in expired)]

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
        puts, index = self.puts, write.index
        return tuple([v for v in context(write) if v in puts and puts[v].index < index])

    def first_to_replace[T](self, writes: Iterable[tuple[T, Iterable[Any]]]) -> dict[Any, T]:
        """Maps each replaced id to the first write that replaced it, directly or through other writes.

        `writes` lists the writes in order, each with the ids that it replaced directly.
        """
        found: dict[Any, T] = {}
        contexts = self.contexts
        for write, replaced in writes:
            todo = [*replaced]
            while todo:
                id = todo.pop()
                if id not in found:
                    found[id] = write
                    todo += contexts.get(id, ())
        return found

    @cached_property
    def replacing_writes(self) -> dict[Any, Operation]:
        """Maps each replaced id to the first acknowledged write that replaced it, directly or through other writes."""
        writes = [*self.acknowledged.values(), *(d for d in self.deletes if d.type == "ok")]
        writes.sort(key=attrgetter("end"))
        return self.first_to_replace(zip(writes, map(self.covers, writes), strict=True))

    @cached_property
    def deleted(self) -> dict[Any, int]:
        """Maps each id to the first event at which it may have been deleted."""
        return self.first_to_replace((delete.index, self.covers(delete)) for delete in self.deletes)

    @cached_property
    def expiring(self) -> list[Any]:
        """The ids of the puts that have a time to live. Includes failed puts."""
        return [id for id, put in self.puts.items() if put.invoke.meta.get("ttl_seconds")]

    @cached_property
    def removals(self) -> dict[Any, int]:
        """Maps each id to the first event at which it may have been deleted or have expired."""
        expired = self.first_to_replace((self.begun[id], (id,)) for id in self.expiring if id in self.begun)
        earlier = {id: index for id, index in expired.items() if index < self.deleted.get(id, NEVER)}
        return self.deleted | earlier if earlier else self.deleted


DEPTH = 256
"""How many writes `Descent` looks back at first."""


class Descent:
    """Tells whether one write of a key replaced another, directly or indirectly.

    The writes that some write replaced are numbered from 1, in the order in which they began. Each write has a bit mask that
    looks back from it: bit i is set if it replaced the write with the number `older - i`, where `older` is the last
    number before it. So the mask of a write is the union of the shifted masks of its context.

    Whole masks would need quadratic time and memory. But a write that replaced all of the distant past has a short
    negative mask. And nearly all questions are about recent writes. So long masks are cut, and are computed again with
    more bits only if a question needs them.
    """

    def __init__(self, graph: Graph) -> None:
        self._contexts = {id: graph.contexts.get(id, ()) for id in graph.puts}
        replaced = set[Any]().union(*graph.contexts.values())
        self._numbers = {id: n for n, id in enumerate(filter(replaced.__contains__, graph.puts), start=1)}
        self._look_back(DEPTH)

    def _look_back(self, depth: int) -> None:
        """Computes the first `depth` bits of all masks."""
        self._depth = NEVER
        """The number of bits that are right in all masks."""
        masks: dict[Any, tuple[int, int]] = {}
        self._masks = masks
        """Maps each write to (older, mask)."""
        numbers, older = self._numbers, 0
        for id, context in self._contexts.items():
            mask = 0 if older else -1
            for v in context:
                before, bits = masks[v]
                if (distance := older - before - 1) < depth:
                    mask |= (bits << 1 | 1) << distance
                else:
                    self._depth = depth
            if mask.bit_length() > depth:
                mask &= (1 << depth) - 1
                self._depth = depth
            masks[id] = older, mask
            older += id in numbers

    def find_replaced(self, ids: Collection[Any], writes: Collection[Any]) -> list[Any]:
        """Returns those of the ids that one of the writes replaced. Both may contain ids that no put wrote."""
        masks, numbers = self._masks, self._numbers
        last = union = 0
        for write in writes:
            older, mask = masks.get(write, (0, 0))
            if older > last:
                last, union = older, union << older - last | mask
            else:
                union |= mask << last - older
        found: list[Any] = []
        for id in ids:
            if (distance := last - numbers.get(id, NEVER)) >= 0:
                if union >> distance & 1:
                    found.append(id)
                elif distance >= self._depth:
                    self._look_back(4 * distance)
                    return self.find_replaced(ids, writes)
        return found

    def find_missing(self, ids: Iterable[Any], shown: Collection[Any]) -> list[Any]:
        """Returns those of the ids that are neither in `shown`, nor replaced by one of its writes."""
        others = [id for id in ids if id not in shown]
        if others and (replaced := {*self.find_replaced(others, shown)}):
            return [id for id in others if id not in replaced]
        return others

    def __call__(self, write: Any, ancestor: Any) -> bool:
        """Whether `write` replaced `ancestor`."""
        return bool(self.find_replaced((ancestor,), (write,)))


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
                id for id in graph.expiring if id in graph.contexts and self._may_have_expired(graph.puts[id])
            )
        return found

    def _may_have_expired(self, put: Operation) -> bool:
        """Whether the value of a put with a time to live may have expired by the end of the history."""
        return self.clocks_differ or self._last_ns - put.invoke.time >= put.invoke.meta["ttl_seconds"] * 1e9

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
