"""Chooses the transactions among which to look for cycles.

Finding the shortest cycle of every kind takes cubic time in a badly broken history, although its first few transactions
prove a bug. A cycle among some transactions is also one of the whole history. So a quick search may try a sample.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from itertools import chain, islice

from sunder.checkers.isolation_levels import Guarantee
from sunder.checkers.transactions import cycles, dependencies
from sunder.checkers.transactions.cycles import Cycle
from sunder.checkers.transactions.selection import Selection

EDGES_MAX = 40_000
"""A quick search takes all suspects only if they have at most so many edges."""

SAMPLE_SIZES = (8, 32)
"""A sample has so many of the likeliest transactions, and of their neighbours."""


def find_cycles(
    selected: Selection, nodes: list[int], guarantee: Guarantee, *, is_sample: bool
) -> list[Cycle]:
    found, graph = selected.found, selected.inference.graph
    if is_sample:  # do not try the orders of unread appends, and keep what the whole search needs
        graph = copy(graph)
        graph.unordered = []
    orders: dict[dependencies.Kind, Iterable[tuple[int, int]]] = {
        "process": dependencies.process_order(found, nodes)
    }
    if guarantee.timed:
        stale = dependencies.stale_order(graph, found, nodes)
        orders |= {
            "partition": dependencies.partition_order(found, nodes),
            "realtime": [*dependencies.realtime_order(found, nodes), *stale],
        }
    return cycles.cycles(graph, orders, nodes, {t for t in nodes if found[t].status != "ok"})


def has_too_many_edges(selected: Selection) -> bool:
    """Counts the edges of the suspects, with those that only the weak levels follow."""
    graph, nodes = selected.inference.graph, {*selected.in_cycles}
    own = (None for t in nodes for _ in graph.edges.get(t, ()))
    edges = chain(own, graph.find_missed_writes(nodes)) if nodes else ()
    return sum(1 for _ in islice(edges, EDGES_MAX + 1)) > EDGES_MAX


def list_samples(selected: Selection) -> Iterator[list[int]]:
    """Yields ever larger samples of the suspects, around the first trouble."""
    nodes: Sequence[int] = selected.in_cycles
    if not selected.likeliest:  # the kernels have chosen a few transactions already
        yield [*nodes]
        return
    center = nodes.index(selected.likeliest[0])
    for size in SAMPLE_SIZES:
        yield sorted({*selected.likeliest[:size], *nodes[max(0, center - size) : center + size]})
