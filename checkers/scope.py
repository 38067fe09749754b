"""What a proof covers: how many operations or observations, on which nodes, and in which time."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from sunder.history.compiled import NoColumns
from sunder.history.grouping import group_by
from sunder.history.history import History, Operation


class Scope(msgspec.Struct, frozen=True):
    """What a checker has examined to prove an obligation. A scope with a `count` of 0 proves nothing.

    >>> print(Scope(1200, "operations", ("n1", "n2"), 500_000_000, 30_000_000_000))
    operations: 1,200; nodes: n1, n2; from 0.5 s to 30.0 s
    """

    count: int
    """How many things were examined."""
    unit: str
    """What was counted, in the plural, such as "reads"."""
    nodes: tuple[str, ...] = ()
    """The nodes that they came from. Empty if the history names none."""
    from_ns: int = 0
    """When the first of them began, in nanoseconds since the start of the run."""
    to_ns: int = 0
    """When the last of them ended."""

    @classmethod
    def of(
        cls, operations: Iterable[Operation], unit: str = "operations", nodes: Iterable[str] | None = None
    ) -> Scope:
        """Covers these operations or observations. By default, the nodes are theirs."""
        ops = [*operations]
        return cls(
            len(ops),
            unit,
            tuple(sorted({op.node for op in ops if op.node} if nodes is None else {*nodes})),
            min([op.invoke.time for op in ops], default=0),
            max([op.end_ns for op in ops], default=0),
        )

    @classmethod
    def of_answers(cls, history: History, *f: str) -> Scope:
        """Covers the successful operations of clients with one of these names. Without a name, covers all of them."""
        own = (scope for name, scope in history.once(_cover_each_kind).items() if not f or name in f)
        return sum(own, cls(0, "operations"))

    @classmethod
    def of_run(cls, history: History, count: int, unit: str, nodes: Iterable[str] | None = None) -> Scope:
        """Covers things that were watched during the whole run, such as the lines of a log. By default, on all nodes."""
        return cls(count, unit, tuple(history.header.nodes if nodes is None else nodes), 0, history.last_ns)

    def counting(self, count: int, unit: str) -> Scope:
        """Returns the same nodes and time with another count, for a checker that could judge only a part."""
        return msgspec.structs.replace(self, count=count, unit=unit)

    def __add__(self, other: Scope) -> Scope:
        if not (self.count and other.count):
            return self if self.count else other
        nodes = tuple(sorted({*self.nodes, *other.nodes}))
        from_ns, to_ns = min(self.from_ns, other.from_ns), max(self.to_ns, other.to_ns)
        return Scope(self.count + other.count, self.unit, nodes, from_ns, to_ns)

    def __str__(self) -> str:
        nodes = f"; nodes: {', '.join(self.nodes)}" if self.nodes else ""
        time = f"; from {self.from_ns / 1e9:,.1f} s to {self.to_ns / 1e9:,.1f} s" if self.to_ns else ""
        return f"{self.unit}: {self.count:,}{nodes}{time}"


def _cover_each_kind(history: History) -> dict[str, Scope]:
    with suppress(NoColumns):
        if history.prefers_columns:
            return _cover_columns(history)
    kinds = group_by((op for op in history.client if op.type == "ok"), lambda op: op.f)
    return {f: Scope.of(ops) for f, ops in kinds.items()}


def _cover_columns(history: History) -> dict[str, Scope]:
    """Like `_cover_each_kind`, but for a large history: it creates no object for each operation."""
    from sunder.history.columns import OK  # noqa: PLC0415  loads numpy

    table, found = history.columns, dict[str, Scope]()
    for code, f in enumerate(table.fs):
        if count := int((rows := (table.f == code) & (table.kind == OK)).sum()):
            used: set[int] = {*table.node[rows].tolist()}
            nodes = sorted(name for at, name in enumerate(table.nodes) if at in used)
            from_ns, to_ns = int(table.asked_ns[rows].min()), int(table.answered_ns[rows].max())
            found[f] = Scope(count, "operations", tuple(nodes), from_ns, to_ns)
    return found
