"""Makes witnesses small: removes all operations that are not needed to prove the anomaly.

To test an operation, all other operations of the witness are copied into a small history (checkers/witness/subhistory.py),
and the same checker judges this history. If the checker still reports the anomaly, the operation was unnecessary.
"""

import re
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from sunder.checkers.verdict import Anomaly, Checker, Edge, OverBudget, Verdict
from sunder.checkers.witness.explanation import EDGE_MEANING, index_writes
from sunder.checkers.witness.subhistory import Cut, Source, TooLargeToCut, weigh_events
from sunder.history.history import NEVER, History, Operation, TooLarge
from sunder.history.op import NEMESIS, PROBE

LINES_MAX = 100_000
"""The maximum number of events to judge while minimising the witnesses of one verdict, as `weigh_events` counts them.
After that, the remaining witnesses keep their size. The current one may use as many again."""

LARGE_MAX = 2
"""In a large history, only this many witnesses of each verdict are minimised."""

DISAPPEARS = "the anomaly disappears"
"""Describes what happens if one operation is removed from a minimal proof."""


def minimise_witnesses(
    history: History, verdicts: Sequence[Verdict], checkers: Sequence[Checker]
) -> list[Verdict]:
    """Returns the verdicts with smaller witnesses. If a witness cannot be examined, it stays as it was."""
    source, found = Source(history), [*verdicts]
    for i, (verdict, checker) in enumerate(zip(verdicts, checkers, strict=True)):
        if verdict.judged and verdict.anomalies:
            anomalies = map(Examination(source, checker).of, verdict.anomalies)
            found[i] = msgspec.structs.replace(verdict, anomalies=tuple(anomalies))
    return found


_EVENT = re.compile(r"\(event (\d+)\)")


class Examination:
    """Minimises the witnesses of one verdict. Stops when LINES_MAX is reached."""

    def __init__(self, source: Source, checker: Checker) -> None:
        self._source = source
        self._checker = checker
        self._spent = 0
        self._examined = 0

    def of(self, anomaly: Anomaly) -> Anomaly:
        """Returns the anomaly with a minimised witness.

        Also finds out how the operations are related.
        """
        if not anomaly.witness or anomaly.table:  # a case of the workload `api` is a single operation
            return anomaly
        self._examined += 1
        if self._examined > LARGE_MAX and self._source.history.large:
            return _unproven(anomaly, f"only the first {LARGE_MAX} anomalies of a large history are examined")
        try:
            examined = (
                self._least(anomaly)
                if self._spent <= LINES_MAX
                else _unproven(
                    anomaly,
                    "the search for unnecessary operations reached its limit at an earlier anomaly",
                )
            )
            if examined.edges:  # the dependencies that the checker found in a cycle of transactions
                return examined
            ops, missed = self._source.history.at(examined.witness), self._checker.key_holds == "values"
            return msgspec.structs.replace(examined, edges=tuple(relations(self._source, ops, missed=missed)))
        except TooLargeToCut as problem:
            return _unproven(anomaly, str(problem))
        except MemoryError, OverBudget, TooLarge:
            raise
        except Exception as problem:
            # This is a bug in the code that makes witnesses smaller. The anomaly itself is still proven.
            return _unproven(
                anomaly, f"the search for unnecessary operations crashed: {type(problem).__name__}: {problem}"
            )

    def _least(self, anomaly: Anomaly) -> Anomaly:
        cut = Cut(self._source, self._checker, anomaly)
        kept = [i for i in anomaly.witness if i not in anomaly.context]
        if not reports_anomaly(self._judge(cut, kept), anomaly):
            return _unproven(
                anomaly, "these operations prove the anomaly only together with the rest of the history"
            )
        again = True
        while again:
            # Dropping one operation can make another one unnecessary, so repeat this until no operation can be dropped.
            again = False
            for index in reversed(kept):
                without = [i for i in kept if i != index]
                if without and reports_anomaly(self._judge(cut, without), anomaly):
                    kept, again = without, True
        # Keep operations that the anomaly's description mentions, even if the proof does not need them.
        named = {int(event) for event in _EVENT.findall(anomaly.message)}
        context = [i for i in anomaly.witness if i not in kept and (i in anomaly.context or i in named)]
        shown = [i for i in anomaly.witness if i in kept or i in context]
        why = dict(zip(anomaly.witness, anomaly.why, strict=True))
        return msgspec.structs.replace(
            anomaly,
            witness=tuple(shown),
            why=tuple(why[i] for i in shown),
            context=tuple(context),
            without=tuple(DISAPPEARS if i in kept else "" for i in shown),
        )

    def _judge(self, cut: Cut, kept: Collection[int]) -> Verdict:
        history = cut.only(kept)
        self._spent += weigh_events(history.events)
        if self._spent > 2 * LINES_MAX:
            raise TooLargeToCut("its operations are too large to be judged again and again")
        return type(self._checker)().check(history)


def reports_anomaly(verdict: Verdict, anomaly: Anomaly) -> bool:
    """Whether the verdict contains an anomaly with the kind and key of this one."""
    return any(a.kind == anomaly.kind and a.key == anomaly.key for a in verdict.anomalies)


def _unproven(anomaly: Anomaly, reason: str) -> Anomaly:
    return msgspec.structs.replace(anomaly, unproven=reason)


def relations(source: Source, operations: Iterable[Operation], *, missed: bool = False) -> list[Edge]:
    """Returns all relations between these operations. With `missed`, also returns edges from writes to the reads and
    observations that miss them."""
    ops = sorted({o.index: o for o in operations}.values(), key=lambda o: o.index)
    among = _ValueEdges(source, ops)
    names = list(EDGE_MEANING)
    edges = [*among.link_superseded(), *among.link_seen(), *(among.link_missed() if missed else ())]
    joined = {frozenset((e.source, e.destination)) for e in edges}
    edges += _sessions(ops)
    joined |= {frozenset((e.source, e.destination)) for e in edges if e.name == "session"}
    # Two operations that are already connected need no real-time edge.
    edges += [e for e in _real_time(ops) if frozenset((e.source, e.destination)) not in joined]
    return sorted(dict.fromkeys(edges), key=lambda e: (e.destination, e.source, names.index(e.name)))


def list_shown_values(op: Operation) -> Iterator[tuple[Any, list[Any]]]:
    """Yields each key that the operation's answer shows, together with the ids of its values, in order."""
    done = op.complete
    if done is None or done.type != "ok":
        return
    value: Any = done.value
    match op.f:
        case "get" | "read":
            if not isinstance(value, int):  # counters have numbers, not ids
                yield op.key, list(value or ())
        case "put" | "delete" if "returned" in done.meta:
            yield op.key, [v for v in done.meta["returned"] or () if v != op.invoke.value]
        case "cas":
            yield op.key, [op.invoke.value[0]]
        case "replica":
            for key, ids in value.items():
                yield key, list(ids or ())
        case "hints":
            for _, key, ids in value:
                yield key, list(ids)
        case _:
            return


class _ValueEdges:
    """Finds relations by comparing the values that operations wrote and returned."""

    def __init__(self, source: Source, ops: Sequence[Operation]) -> None:
        self._source = source
        self._ops = ops
        self._writes = index_writes(ops)

    def link_superseded(self) -> Iterator[Edge]:
        """Yields edges from each write to the writes that it replaced, and from each remove to the add of its item."""
        for op in self._ops:
            if op.f in ("put", "delete", "remove") and op.possible:
                replaced = self._source.key(op.key).covers(op)
                yield from (Edge(op.index, w.index, "superseded") for w in self._writers(op.key, replaced))

    def link_seen(self) -> Iterator[Edge]:
        """Yields edges from each write to the operations that showed its value.

        The write may be missing from the given operations. In this case, the edges begin at the newest given writes
        that the missing one had replaced.
        """
        for op in self._ops:
            name = "observed" if op.process == PROBE else "read-from"
            for key, ids in list_shown_values(op):
                yield from (Edge(w.index, op.index, name) for w in self._writers(key, ids) if w is not op)

    def _writers(self, key: Any, ids: Iterable[Any]) -> list[Operation]:
        """Returns the writes of these ids. If a write is missing from the given operations, returns in its place the
        newest given writes that the missing one had replaced.
        """
        mine = self._writes.get(key)
        if not mine:
            return []
        of = self._source.key(key)
        hashable = [v for v in ids if isinstance(v, Hashable)]
        found = {w for v in hashable for w in ([v] if v in mine else of.first(v, mine))}
        return [write for value in found for write in mine[value]]

    def link_missed(self) -> Iterator[Edge]:
        """Yields edges from each acknowledged write to the later reads and observations that show neither the written value
        nor a newer one."""
        for read in self._ops:
            if read.type != "ok" or read.f not in ("get", "read", "replica"):
                continue
            said = dict(list_shown_values(read))
            for key in self._writes if read.f == "replica" else [read.key]:
                of = self._source.key(key)
                # This operation need not show values that may have been removed before it ended.
                gone = [op for op in self._ops if op.key == key and op.possible and op.index < read.end]
                ids = [v for v in said.get(key, ()) if isinstance(v, Hashable)]
                ids += [v for op in gone if op.f in ("delete", "remove") for v in of.covers(op)]
                excused = of.closure(ids)
                for value, writes in self._writes.get(key, {}).items():
                    if value not in excused:
                        yield from (
                            Edge(w.index, read.index, "missed")
                            for w in writes
                            if w.type == "ok" and w.end < read.index
                        )


def _sessions(ops: Sequence[Operation]) -> Iterator[Edge]:
    """Yields edges from each operation of a client to the client's next operation."""
    last: dict[int, Operation] = {}
    for op in ops:
        if isinstance(op.process, int):
            before = last.get(op.process)
            if before is not None and before.end < op.index:
                yield Edge(before.index, op.index, "session")
            if op.end != NEVER:
                last[op.process] = op


def _real_time(ops: Sequence[Operation]) -> Iterator[Edge]:
    """Yields edges from each operation to the operations that began after its end. Leaves out edges that follow from
    other edges."""
    for op in ops:
        before = [o for o in ops if o.end < op.index]
        latest = max((o.index for o in before), default=-1)
        for o in before:
            # The harness probes all nodes in turn, so the order of two probes proves nothing.
            probes = o.process == op.process == PROBE
            if o.end > latest and not probes and NEMESIS not in (o.process, op.process):
                yield Edge(o.index, op.index, "real-time")
