"""Checks that no read after recovery shows a value that was replaced or deleted.

Judges the settled reads after each round, and the final reads. If the system guarantees that all replicas agree after the
final reads, also judges the data that each node holds afterwards.

Other reads may show old values. Those that a truncated vector clock explains are counted but not reported. A
replica that never got the newer value is left to the checker `convergence`, if that makes the run invalid.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from sunder.checkers.dynamo.convergence import Convergence
from sunder.checkers.figures.account import Account, accounts_of
from sunder.checkers.kinds import Kind
from sunder.checkers.registers.overwrites import order_of
from sunder.checkers.registers.version_graph import Graph, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Anomaly, Checker, Step, Verdict, anomaly, conclude, is_guaranteed
from sunder.history.history import History, Operation, get_guarantee_options
from sunder.timeline.observations import Stage, find_primaries, stage


class ResurrectionCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    covered: int = 0
    """The number of ids that were replaced by an acknowledged write."""
    final_reads: int = 0
    truncated_anomalies: int = 0


class Resurrection(Checker):
    name = "resurrection"
    claim = "deleted and replaced values never come back"
    guarantee = bool
    also_reads = ("lost_writes", "convergence")
    judges_windows = True
    early_kinds = ("resurrected",)
    key_holds = "values"
    first_anomaly = "by-write"
    rank = (Kind("resurrected", "Old value is back"),)

    @classmethod
    def is_final(cls, history: History, anomaly: Anomaly) -> bool:
        return has_whole_clock(history, anomaly.key)

    def check(self, history: History) -> Verdict:
        mode = history.once(order_of)
        after, primaries = _after(history), find_primaries(history)
        counts = ResurrectionCounts()
        found: list[Anomaly] = []
        undecided: list[str] = []
        for account in accounts_of(history).values():
            graph = account.graph
            covered = _find_replacing_writes(graph, mode, primaries.get(graph.key, ()))
            counts.covered += len(covered)
            counts.final_reads += graph.final is not None
            if covered and graph.final is None:
                undecided.append(f"key {graph.key} had no successful final read")
            views = _find_old_values(history, account, covered, after)
            wrong = {id: view for id, view in views.items() if not account.truncation.explains(id, view)}
            counts.truncated_anomalies += len(views) - len(wrong)
            if wrong and account.has_pending_hint:
                undecided.append(f"key {graph.key} shows an old value, but a hint for it was pending")
                wrong = {}
            for id, read in _find_after_rounds(account, covered):
                wrong.setdefault(id, read)
            found += (_explain(graph, view, id, covered[id]) for id, view in wrong.items())
        if counts.final_reads == 0:
            undecided = ["no final read succeeded, so the state after recovery is unknown"]
        elif counts.covered == 0:
            undecided.append("no acknowledged write replaced anything")
        scope = Scope.of_answers(history, "put", "delete").counting(counts.covered, "replaced values")
        return conclude(history, self, found, undecided, counts=counts, scope=scope)


def has_whole_clock(history: History, key: Any) -> bool:
    """Whether the vector clock of a key has lost no entries. If it has, later answers may still excuse an old value."""
    return not version_graphs(history)[key].truncated


def _after(history: History) -> Stage:
    """Returns what was observed on the nodes after the final reads. The result contains no observations if the system
    does not guarantee that replicas agree by then."""
    guarantee = get_guarantee_options(history, "convergence").get("after") in ("full-read", "anti-entropy")
    return stage(history, "read") if guarantee else Stage({}, {})


def _find_replacing_writes(graph: Graph, mode: str, primaries: Sequence[str]) -> dict[Any, Operation]:
    """Returns for each id the acknowledged write that certainly replaced it.

    With last-write-wins, only deletes are certain to replace a value. If clocks may also differ (`lww-skewed`), a
    delete may get an earlier timestamp than the value, and replace nothing. So a delete counts only if it went to a
    primary replica that had already accepted the value.
    """
    if mode == "causal":
        return graph.replacing_writes
    found: dict[Any, Operation] = {}
    for delete in sorted((d for d in graph.deletes if d.type == "ok"), key=lambda d: d.end):
        for v in graph.covers(delete):
            put = graph.puts[v]
            same = put.type == "ok" and put.end < delete.index and put.node == delete.node
            if mode != "lww-skewed" or (same and put.node in primaries):
                found.setdefault(v, delete)
    return found


def _find_old_values(
    history: History, account: Account, covered: dict[Any, Operation], after: Stage
) -> dict[Any, Operation]:
    """Returns the replaced values that are still visible, each with the first operation that shows it."""
    graph = account.graph
    snapshots = [(r.op, list(r.ids)) for r in graph.finals if r.op.value is not None]
    if graph.final is not None:
        snapshots += [
            (o, after.holds(node, graph.key))
            for node, o in sorted(after.replicas.items())
            if o.index > graph.final.index
        ]
    found: dict[Any, Operation] = {}
    for op, ids in snapshots:
        for id in ids:
            is_old = id in covered and covered[id].end < op.index
            if is_old and not (account.is_only_behind(op, id) and history.once(_breaks_convergence)):
                found.setdefault(id, op)
    return found


def _find_after_rounds(account: Account, covered: dict[Any, Operation]) -> Iterator[tuple[Any, Operation]]:
    """Yields the replaced values that all settled reads of a round show, each with the first of these reads."""
    for view in account.settled:
        read = view.replies[0].op
        for id in view.list_common_ids():
            if id in covered and covered[id].end < view.until and not account.truncation.explains(id, read):
                yield id, read


def _breaks_convergence(history: History) -> bool:
    """Whether the checker `convergence` makes the run invalid. In a run with windows, it judges only the last ones."""
    header = history.header
    counts = (
        is_guaranteed(history, "convergence") and "convergence" not in header.waived and not header.windows
    )
    return counts and bool(Convergence().check(history).anomalies)


def _explain(graph: Graph, view: Operation, id: Any, write: Operation) -> Anomaly:
    last = "the last read of the key; after this read, all primary replicas must agree"
    more = [(graph.final, last)] if view.f != "get" and graph.final is not None else []
    return old_value("resurrected", "Old value is back", graph, view, id, write, more)


def old_value(
    kind: str, label: str, graph: Graph, op: Operation, id: Any, write: Operation, more: list[Step]
) -> Anomaly:
    """Describes a value that `op` shows although `write` had replaced it. `more` contains further steps of the proof."""
    did = "removed" if write.f == "delete" else "replaced"
    steps: list[Step] = [
        (graph.puts[id], f"wrote {id}"),
        (write, f"acknowledged; it {did} {id}"),
        (op, f"began after the {write.f} had ended, and still shows {id}"),
    ]
    when = "after a round has settled" if op.invoke.meta.get("settled") else "after recovery"
    message = (
        f"{label}: {graph.key} shows {id} {when} (event {op.index}), "
        f"although an acknowledged {write.f} (event {write.index}) had {did} it"
    )
    return anomaly(kind, graph.key, message, steps + more)
