"""Measures how stale reads are: how many acknowledged writes they miss, and for how long. This checker never fails a run.

The method follows Bailis et al., "Probabilistically bounded staleness", 2012. A read misses a write if it returns
neither the written value nor a newer one.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Any, NamedTuple

from sunder.checkers.registers.sessions import Frontier
from sunder.checkers.registers.version_graph import Graph, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Checker, Verdict, conclude
from sunder.history.history import NEVER, History, Operation

VERSIONS_MAX = 1_000
"""The maximum number of missing writes to count for one read, if the store keeps siblings."""

READS_MAX = 500
"""The maximum number of reads to measure for one key. If there are more, an evenly spaced sample is measured."""

RANKS = {"p50": 500, "p90": 900, "p99": 990, "p999": 999, "max": 1_000}
"""The percentiles to compute, each with its rank in thousandths."""


class MeasuredRead(NamedTuple):
    """How stale a read is. `versions` is the number of acknowledged writes that it misses.

    `behind_ns` is the time from the acknowledgement of the oldest missing write to the start of the read.
    """

    event: int
    versions: int
    behind_ns: int


class Staleness(Checker):
    name = "staleness"
    claim = "clients read recent data"
    guarantee = Any
    judges_windows = True
    needs_final_reads = False
    first_anomaly = "by-write"

    def check(self, history: History) -> Verdict:
        """Never returns the verdict `invalid`, because stores do not guarantee a limit for staleness."""
        graphs = version_graphs(history).values()
        has_siblings = keeps_siblings(graphs)
        reads = [read for graph in graphs for read in _reads(graph, has_siblings)]
        evidence: dict[str, Any] = {"reads": len(reads)}
        if reads:
            fresh = sum(not read.versions for read in reads)
            behind = _percentiles(sorted(read.behind_ns for read in reads))
            evidence |= {
                "values": "siblings" if has_siblings else "register",
                "fresh": fresh,
                "stale": len(reads) - fresh,
                "fresh_share": round(fresh / len(reads), 6),
                "versions": _percentiles(sorted(read.versions for read in reads)),
                "behind_ms": {name: round(ns / 1e6, 3) for name, ns in behind.items()},
            }
            if fresh < len(reads):
                evidence["worst"] = max(reads, key=lambda r: (r.versions, r.behind_ns, -r.event)).event
        undecided = "" if reads else "no read began after an acknowledged write of its key"
        scope = Scope.of_answers(history, "get").counting(len(reads), "reads")
        return conclude(history, self, undecided=undecided, evidence=evidence, judged=False, scope=scope)


def keeps_siblings(graphs: Iterable[Graph]) -> bool:
    """Whether the store keeps siblings. It does if a read returned several values, or if a write had a context."""
    return any(
        any(graph.contexts.values()) or any(len(reply.ids) > 1 for reply in graph.replies) for graph in graphs
    )


def _percentiles(ordered: list[int]) -> dict[str, int]:
    """Computes the percentiles by the nearest-rank method.

    >>> _percentiles([0, 0, 0, 5])
    {'p50': 0, 'p90': 5, 'p99': 5, 'p999': 5, 'max': 5}
    """
    return {name: ordered[-(-len(ordered) * rank // 1_000) - 1] for name, rank in RANKS.items()}


def _reads(graph: Graph, has_siblings: bool) -> Iterator[MeasuredRead]:
    """Measures some reads of a key, evenly spaced. Skips reads that began before any write was acknowledged."""
    puts = sorted(graph.acknowledged.values(), key=attrgetter("end"))
    missed = (_missed_siblings if has_siblings else _missed_in_register)(graph, puts)
    reads = [reply.op for reply in graph.replies if reply.op.f == "get"]
    for read in reads[:: -(-len(reads) // READS_MAX) or 1]:
        if puts and puts[0].end < read.index:
            missing = missed(read)
            behind_ns = max((read.invoke.time - put.end_ns for put in missing), default=0)
            yield MeasuredRead(read.index, len(missing), max(0, behind_ns))


Missed = Callable[[Operation], list[Operation]]
"""A function that takes a read. It returns the puts that were acknowledged before the read began, but are missing from
its result. Call it for each read, in order."""


def _missed_in_register(graph: Graph, puts: list[Operation]) -> Missed:
    """Returns the `Missed` function for registers. If a read found no value, the function ignores puts that may have
    been deleted.
    """
    over = {id: put.end for id, put in graph.puts.items() if put.possible}
    """The event by which each put had certainly taken effect: its own end, or the earlier end of a read that showed it."""
    for reply in graph.replies:
        if reply.op.f == "get":
            over |= {id: min(over[id], reply.end) for id in reply.ids if id in over}
    by_start = sorted(puts, key=lambda put: put.index)
    deletes = sorted(delete.index for delete in graph.deletes)

    def find_missed_writes(read: Operation) -> list[Operation]:
        shown = max((over.get(id, NEVER) for id in read.value), default=-1)
        if not read.value and (before := bisect_left(deletes, read.end)):
            shown = deletes[before - 1]  # this delete may have removed all earlier values
        first = bisect_left(by_start, shown, key=lambda put: put.index)
        last = bisect_left(by_start, read.index, key=lambda put: put.index)
        return [put for put in by_start[first:last] if put.end < read.index]

    return find_missed_writes


def _missed_siblings(graph: Graph, puts: list[Operation]) -> Missed:
    covers, gone = graph.descent, graph.removals
    frontier = Frontier(graph)
    """The acknowledged puts that have not been replaced so far."""
    added = 0

    def find_missed_writes(read: Operation) -> list[Operation]:
        nonlocal added
        ended = bisect_left(puts, read.index, added, key=attrgetter("end"))
        if ended > added:
            last = puts[ended - 1]
            frontier.add([([put.invoke.value for put in puts[added:ended]], 0, last)], last.end)
            added = ended
        found: list[Operation] = []
        shown = set(read.value)
        todo = list(frontier.musts)
        seen = set(todo)
        while todo and len(found) < VERSIONS_MAX:
            id = todo.pop()
            # If a value is shown or may be gone, the same is true for all values that it replaced.
            if gone.get(id, NEVER) <= read.end or not covers.find_missing((id,), shown):
                continue
            put = graph.puts[id]
            if put.type == "ok" and put.end < read.index:
                found.append(put)
            below = [v for v in graph.contexts.get(id, ()) if v not in seen]
            seen.update(below)
            todo += below
        return found

    return find_missed_writes
