"""Finds cycles in the dependency graph of transactions.

Returns a short cycle of each kind, worst kinds first. The number of `rw` edges decides the kind of a cycle. A cycle
without `rw` edges is G0 (only `ww` edges) or G1c. With one `rw` edge, it is G-single. With several, it is G2-item if
two of them are in a row, else G-nonadjacent. Snapshot isolation forbids all kinds except G2-item.

To find cycles without two `rw` edges in a row, the search remembers whether it entered a transaction by an `rw` edge.
"""

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from itertools import chain
from typing import Any

import msgspec

from sunder.checkers.search import patience
from sunder.checkers.transactions.dependencies import Dependency, Graph, Kind

Edges = dict[int, dict[int, tuple[Dependency, ...]]]
Node = int
"""Represents a transaction in a path: twice its number, plus 1 if the path reached it through an `rw` edge."""

TRANSACTIONS_TRIED_MAX = 200_000
"""If no read shows the order of some appends, the search tries all orders. It gives up if the number of orders times
the number of transactions exceeds this limit. The option `--time` raises it."""

_SNAPSHOT = ("G0", "G1c", "G-single", "G-nonadjacent")
"""The kinds of cycles that snapshot isolation forbids, worst first."""


class Cycle(msgspec.Struct, frozen=True):
    """A cycle of transactions. `steps` lists the transactions, each with the edge to the next one.

    `name` is the kind of anomaly. Sometimes no read shows which of two appends came first, but both orders lead to a
    cycle. In this case, `steps` is the cycle for one order, and `opposite` is the cycle for the other order.
    """

    name: str
    steps: tuple[tuple[int, Dependency], ...]
    opposite: tuple[tuple[int, Dependency], ...] = ()
    indefinite: bool = False
    """Whether some transaction of the cycle had no answer, so that it may have been aborted."""

    @property
    def anomaly(self) -> str:
        """Returns the anomaly that the cycle certainly proves.

        If one of its transactions may have been aborted, a G0 cycle proves only a dirty update.
        """
        return "dirty-update" if self.indefinite and self.name == "G0" else self.name


def _components(nodes: Collection[int], following: Callable[[int], Iterable[int]]) -> dict[int, int]:
    """Returns the group of each node that is part of a cycle. The nodes of a group can all reach each other."""
    successors = {a: [*following(a)] for a in nodes}
    with suppress(CycleError):  # most graphs have no cycle, and this shows it faster
        TopologicalSorter(successors).prepare()
        return {}
    import networkx  # noqa: PLC0415  loading it takes time, and few histories need it

    graph = networkx.DiGraph((a, b) for a, each in successors.items() for b in each)
    groups = sorted(
        sorted(group) for group in networkx.strongly_connected_components(graph) if len(group) > 1
    )
    return {a: number for number, group in enumerate(groups) for a in group}


def _in_cycles(edges: Edges, nodes: Iterable[int]) -> set[int]:
    """Returns the nodes that are part of a cycle."""
    inside = set(nodes)
    return set(_components(inside, lambda a: [b for b in edges.get(a, ()) if b in inside]))


class Search:
    """Looks for cycles among the given nodes.

    Besides dependencies, the search follows edges of the kind `order`, such as `process` (the order of each client) or
    `realtime` (the real-time order).
    """

    def __init__(self, edges: Edges, nodes: set[int], order: Kind | None = None) -> None:
        self._edges = edges
        self._nodes = nodes
        self._after: tuple[Kind, ...] = ("ww", "wr", *((order,) if order else ()))
        self._order: Kind | None = order
        self._kinds = {
            a: [(b, {each.kind for each in why}) for b, why in edges.get(a, {}).items() if b in nodes]
            for a in nodes
        }

    def _next(self, a: int, kinds: tuple[Kind, ...]) -> list[int]:
        return [b for b, own in self._kinds[a] if not own.isdisjoint(kinds)]

    def _all(self, kind: Kind) -> list[tuple[int, int]]:
        return [(a, b) for a in sorted(self._nodes) for b in self._next(a, (kind,))]

    def g0(self) -> Cycle | None:
        kinds: tuple[Kind, ...] = ("ww", self._order) if self._order else ("ww",)
        return self._shortest("G0", "ww", kinds)

    def g1c(self) -> Cycle | None:
        return self._shortest("G1c", "wr", self._after)

    def find_fractured_read(self) -> Cycle | None:
        """Returns a cycle of two transactions, where one saw only some of the other's writes."""
        for a, b in self._all("rw"):
            if any(each.kind == "wr" for each in self._edges.get(b, {}).get(a, ())):
                return self._cycle("fractured-read", [a, b], [("rw",), ("wr",)])
        return None

    def causal(self) -> Cycle | None:
        return self._shortest("causal-read", "rw", ("wr", "process"))

    def g_single(self) -> Cycle | None:
        return self._shortest("G-single", "rw", self._after)

    def g_nonadjacent(self) -> Cycle | None:
        """Returns a cycle without two `rw` edges in a row. Call this only if every cycle has at least two `rw` edges."""

        def following(node: Node) -> Iterator[Node]:
            a, missed = divmod(node, 2)
            yield from (2 * b for b in self._next(a, self._after))
            if not missed:
                yield from (2 * b + 1 for b in self._next(a, ("rw",)))

        component = _components({2 * a + missed for a in self._nodes for missed in (0, 1)}, following)
        starts = {number: start for start, number in sorted(component.items(), reverse=True)}
        paths = [
            _path(
                start, start, lambda n, number=number: (m for m in following(n) if component.get(m) == number)
            )
            for number, start in starts.items()
        ]
        best = min(filter(None, paths), key=len, default=None)
        if best is None:
            return None
        kinds: list[tuple[Kind, ...]] = [("rw",) if node % 2 else self._after for node in best[1:]]
        return self._cycle("G-nonadjacent", [node // 2 for node in best[:-1]], kinds)

    def g2(self) -> Cycle | None:
        """Returns the shortest cycle with two `rw` edges in a row."""
        every: tuple[Kind, ...] = (*self._after, "rw")
        best: list[int] | None = None
        component = _components(self._nodes, lambda a: self._next(a, every))
        for a, b in self._all("rw"):
            for c in self._next(b, ("rw",)):
                if not component.get(a, -1) == component.get(b) == component.get(c):
                    continue
                limit = math.inf if best is None else len(best) - 1
                path = [c] if c == a else _path(c, a, lambda n: self._next(n, every), limit)
                if path and (best is None or len(path) + 1 < len(best)):
                    best = [a, b, *path[:-1]]
            if best is not None and len(best) == 2:
                break
        return (
            None if best is None else self._cycle("G2-item", best, [("rw",), ("rw",), *[every] * len(best)])
        )

    def _shortest(self, name: str, first: Kind, back: tuple[Kind, ...]) -> Cycle | None:
        """Returns the shortest cycle with one edge of the kind `first`. All other edges are of the kinds in `back`."""
        best: list[int] | None = None
        component = _components(self._nodes, lambda a: self._next(a, (first, *back)))
        following = {
            a: [b for b in self._next(a, back) if component.get(b) == group] for a, group in component.items()
        }
        for a, b in self._all(first):
            if a not in component or component[a] != component.get(b):
                continue
            path = _path(b, a, following.__getitem__, math.inf if best is None else len(best))
            if path and (best is None or len(path) < len(best)):
                best = [a, *path[:-1]]
            if best is not None and len(best) == 2:
                break
        return None if best is None else self._cycle(name, best, [(first,), *[back] * len(best)])

    def _cycle(self, name: str, nodes: list[int], kinds: Iterable[tuple[Kind, ...]]) -> Cycle:
        """Makes a cycle from its nodes. For each node, `kinds` lists the kinds that the edge to the next node may have."""
        following = [*nodes[1:], nodes[0]]
        steps = [(a, self._why(a, b, kind)) for a, b, kind in zip(nodes, following, kinds, strict=False)]
        return Cycle(f"{name}-{self._order}" if self._order else name, tuple(steps))

    def _why(self, a: int, b: int, kinds: tuple[Kind, ...]) -> Dependency:
        return min((d for d in self._edges[a][b] if d.kind in kinds), key=lambda d: kinds.index(d.kind))


def _path(
    start: Any, goal: Any, following: Callable[[Any], Iterable[Any]], limit: float = math.inf
) -> list[Any] | None:
    """Returns the shortest path with at least one edge, including `start` and `goal`.

    Looks only for paths with fewer nodes than `limit`.
    """
    before = dict[Any, Any]()
    queue = deque([(start, 1)])
    while queue:
        a, nodes = queue.popleft()
        if nodes + 1 >= limit:
            return None
        for b in following(a):
            if b == goal:
                path = [b, a]
                while path[-1] != start:
                    path.append(before[path[-1]])
                return path[::-1]
            if b not in before and b != start:
                before[b] = a
                queue.append((b, nodes + 1))
    return None


def cycles(
    graph: Graph,
    orders: Mapping[Kind, Iterable[tuple[int, int]]],
    nodes: list[int],
    indefinite: Collection[int] = (),
) -> list[Cycle]:
    """Returns one cycle of each kind that occurs, worst kinds first.

    `orders` maps kinds of order, such as `realtime`, to pairs of transactions in this order. `indefinite` lists the
    transactions without an answer.
    """
    edges: Edges = {a: graph.edges[a] for a in nodes if a in graph.edges}
    plain = _in_cycles(edges, nodes)
    ordered = _with(edges, ((a, b, Dependency(order)) for order, pairs in orders.items() for a, b in pairs))
    left = _in_cycles(ordered, nodes)
    if not left:
        return []
    found = _without_order(edges, plain, graph, indefinite) if plain else []
    names = {cycle.name for cycle in found}
    for order in orders:
        search = Search(ordered, left, order)
        # An anomaly that violates the order of one client also violates the real-time order. Report it only for the
        # client's order.
        weaker = ("", "-process") if order == "realtime" else ("",)
        for name, find in (("G0", search.g0), ("G1c", search.g1c), ("G-single", search.g_single)):
            if names.isdisjoint(name + more for more in weaker) and (cycle := find()):
                found.append(cycle)
                names.add(cycle.name)
        if (
            order == "process"
            and not names & {"fractured-read", "causal-read"}
            and (cycle := Search(_with_reads(ordered, graph, left), left, order).causal())
        ):
            found.append(msgspec.structs.replace(cycle, name="causal-read"))
        worse = {name + more for name in _SNAPSHOT for more in (*weaker, f"-{order}")}
        if not names & worse and (
            cycle := search.g_nonadjacent() or _in_either_order(ordered, left, graph, order)
        ):
            found.append(cycle)
            names.add(cycle.name)
        if names.isdisjoint(f"G2-item{more}" for more in weaker) and (cycle := search.g2()):
            found.append(cycle)
            names.add(cycle.name)
    return found


def _without_order(edges: Edges, nodes: set[int], graph: Graph, indefinite: Collection[int]) -> list[Cycle]:
    search = Search(edges, nodes)
    missed = Search(_with_reads(edges, graph, nodes), nodes)
    found = [cycle] if (cycle := Search(edges, nodes.difference(indefinite)).g0()) else []
    if not found and (cycle := search.g0()):
        found.append(msgspec.structs.replace(cycle, indefinite=True))
    found += [
        cycle for find in (search.g1c, missed.find_fractured_read, search.g_single) if (cycle := find())
    ]
    if not found and (
        cycle := _in_either_order(edges, nodes, graph, parallel=True)
        or search.g_nonadjacent()
        or _in_either_order(edges, nodes, graph)
    ):
        found.append(cycle)
    if cycle := search.g2():
        found.append(cycle)
    return found


def _in_either_order(
    edges: Edges, nodes: set[int], graph: Graph, order: Kind | None = None, *, parallel: bool = False
) -> Cycle | None:
    """Tries all orders of the appends that nobody read. If every order leads to a cycle that snapshot isolation
    forbids, returns one of these cycles.

    With `parallel`, looks only for cycles that parallel snapshot isolation also forbids. If there are too many orders
    to try, returns None and sets `graph.untried`.
    """
    component = _components(nodes, lambda a: [b for b in edges.get(a, ()) if b in nodes])
    pairs = [
        (a, b)
        for group in graph.unordered
        for i, a in enumerate(group)
        for b in group[i + 1 :]
        if a in component and component[a] == component.get(b)
    ]
    tried = 0

    def worst(chosen: list[tuple[int, int]]) -> Cycle | None:
        search = Search(_with(edges, ((a, b, Dependency("ww")) for a, b in chosen)), nodes, order)
        cycle = search.g0() or search.g1c() or search.g_single()
        return cycle if cycle or parallel else search.g_nonadjacent()

    def fails(chosen: list[tuple[int, int]], rest: list[tuple[int, int]]) -> Cycle | None:
        nonlocal tried
        tried += 1
        if tried * len(nodes) > TRANSACTIONS_TRIED_MAX * patience.get():
            graph.untried = True
            return None
        if cycle := worst(chosen):
            return cycle
        cycle = worst([*chosen, *rest])
        if cycle is None:
            return None
        # To avoid this cycle, at least one of its assumed pairs must be in the opposite order. So try both orders of
        # the first such pair.
        inside = [t for t, _ in cycle.steps]
        a, b = next(pair for pair in zip(inside, [*inside[1:], inside[0]], strict=True) if pair in rest)
        rest = rest.copy()
        rest.remove((a, b))
        first = fails([*chosen, (a, b)], rest)
        second = first and fails([*chosen, (b, a)], rest)
        if first is None or second is None:
            return None
        # Both orders of the pair lead to an anomaly, but the true order is unknown. So only the less serious anomaly is
        # certain. If both anomalies are equally serious, report the longer cycle, because it explains more.
        worse, certain = sorted(
            (second, first),
            key=lambda cycle: (_SNAPSHOT.index(cycle.name.removesuffix(f"-{order}")), len(cycle.steps)),
        )
        return msgspec.structs.replace(certain, opposite=worse.steps)

    return fails([], pairs) if pairs else None


def _with_reads(edges: Edges, graph: Graph, nodes: Collection[int]) -> Edges:
    """Adds a direct edge for each write that a transaction saw or missed. The weak levels follow no `ww` edges."""
    return _with(edges, chain(graph.find_missed_writes(nodes), graph.find_seen_writes(nodes)))


def _with(edges: Edges, added: Iterable[tuple[int, int, Dependency]]) -> Edges:
    more = {a: dict(following) for a, following in edges.items()}
    for a, b, dependency in added:
        more.setdefault(a, {})[b] = (*more.get(a, {}).get(b, ()), dependency)
    return more
