"""A whole run at a coarse grain, in bounded memory: the outcomes and latencies of each node's operations over time."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate
from operator import add
from typing import TYPE_CHECKING, NamedTuple, Protocol, cast

from sunder.history.op import Op

if TYPE_CHECKING:
    from sunder.history.columns import Columns

BINS_MAX = 1024
WIDTH_NS_MIN = 125_000_000
NODES_MAX = 64
"""Operations of further nodes count as those of the node None."""

EDGES_NS = tuple(round(1_000 * 2 ** (step / 8)) for step in range(28 * 8))
"""The edges between the buckets of latencies, from 1 µs to 4 minutes. Each is 9 % above the one before it."""

_FAIL, _INFO = -2, -1
_EMPTY = array("I", [0] * (len(EDGES_NS) + 3))
"""The counts of one node in one bin: successful operations for each bucket of latency, then `fail`, then `info`."""


class Operation(Protocol):
    """An invocation with its completion, as in history.py."""

    @property
    def invoke(self) -> Op: ...

    @property
    def complete(self) -> Op | None: ...


class Tally(NamedTuple):
    """The operations of some nodes in some period."""

    latencies: tuple[int, ...]
    """The number of successful operations in each bucket. Bucket i ends before EDGES_NS[i]."""
    fail: int
    info: int

    @property
    def ok(self) -> int:
        return sum(self.latencies)

    @property
    def total(self) -> int:
        return self.ok + self.fail + self.info

    def latency_ns(self, quantile: float) -> int | None:
        """Returns a quantile of the successful operations' latencies, rounded down by at most 9 %, or None if there are none."""
        below = [*accumulate(self.latencies)]
        if not below[-1]:
            return None
        bucket = bisect_left(below, max(1, quantile * below[-1]))
        return EDGES_NS[bucket - 1] if bucket else 0


class Timeline:
    """Counts operations by node and by the time at which they ended. The bins double their width as the run grows.

    The result depends only on the operations, and not on their order or on how they were split into batches.

    >>> from sunder.history.history import Operation
    >>> put = Op(0, "invoke", "put", node="n1")
    >>> timeline = Timeline([Operation(put, Op(0, "ok", "put", time=2_048_000)), Operation(put)])
    >>> whole = timeline.tally()
    >>> timeline.nodes, whole.ok, whole.info, whole.latency_ns(0.5)
    (['n1'], 1, 1, 2048000)
    """

    def __init__(self, operations: Iterable[Operation] = ()) -> None:
        self.width_ns = WIDTH_NS_MIN
        """Bin i begins at i * width_ns."""
        self.bins = range(0)
        """The bins from the first operation to the last. There are at most BINS_MAX."""
        self._counts: dict[str | None, dict[int, array[int]]] = {}
        self.extend(operations)

    def extend(self, operations: Iterable[Operation]) -> None:
        """Counts these operations of clients. An operation that never completed counts as `info` at its start."""
        ends = ((o.invoke, o.complete or o.invoke) for o in operations)
        self._count((asked.node, done.type, asked.time, done.time) for asked, done in ends)

    def extend_by_columns(self, table: Columns) -> None:
        """Counts the operations of a large history that are not nested, without an object for each."""
        nodes, types = (*table.nodes, None), ("ok", "fail", "info")
        for first in range(0, len(table.invoked), 50_000):
            columns = (
                table.parent,
                table.completed,
                table.node,
                table.kind,
                table.asked_ns,
                table.answered_ns,
            )
            parts = [each[first : first + 50_000].tolist() for each in columns]
            rows = cast("Iterable[tuple[int, ...]]", zip(*parts, strict=True))
            self._count(
                (nodes[node], types[kind], asked_ns, asked_ns if completed < 0 else answered_ns)
                for parent, completed, node, kind, asked_ns, answered_ns in rows
                if parent < 0
            )

    def _count(self, operations: Iterable[tuple[str | None, str, int, int]]) -> None:
        counts, width_ns = self._counts, self.width_ns
        for node, outcome, asked_ns, ended_ns in operations:
            try:
                row = counts[node][ended_ns // width_ns]
            except KeyError:
                row, width_ns = self._row(node, ended_ns), self.width_ns
            if outcome == "ok":
                row[bisect_right(EDGES_NS, ended_ns - asked_ns)] += 1
            else:
                row[_FAIL if outcome == "fail" else _INFO] += 1

    @property
    def nodes(self) -> list[str | None]:
        """The nodes that got operations, sorted. None stands for operations that name no node."""
        return sorted(self._counts, key=lambda node: (node is None, node))

    def tally(self, nodes: Iterable[str | None] | None = None, bins: Iterable[int] | None = None) -> Tally:
        """Returns the sum of these nodes' operations in these bins. The defaults are all nodes and all bins."""
        counts = [self._counts.get(node, {}) for node in (self._counts if nodes is None else nodes)]
        bins = [*(self.bins if bins is None else bins)]
        rows = [own[at] for own in counts for at in bins if at in own]
        *latencies, fail, info = rows[0] if len(rows) == 1 else map(sum, zip(_EMPTY, *rows, strict=True))
        return Tally(tuple(latencies), fail, info)

    def _row(self, node: str | None, time_ns: int) -> array[int]:
        """Returns the counts of a node at a time. Widens the bins until they reach this time."""
        while True:
            at = time_ns // self.width_ns
            first, last = (min(at, self.bins[0]), max(at, self.bins[-1])) if self.bins else (at, at)
            if last - first < BINS_MAX:
                break
            self._double()
        self.bins = range(first, last + 1)
        if node not in self._counts and len(self._counts) >= NODES_MAX:
            node = None
        return self._counts.setdefault(node, {}).setdefault(at, _EMPTY[:])

    def _double(self) -> None:
        self.width_ns *= 2
        self.bins = range(self.bins[0] // 2, self.bins[-1] // 2 + 1)
        for node, rows in self._counts.items():
            merged: dict[int, array[int]] = {}
            for at, row in rows.items():
                merged[at // 2] = (
                    array("I", map(add, merged[at // 2], row, strict=False)) if at // 2 in merged else row
                )
            self._counts[node] = merged
