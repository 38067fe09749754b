"""Offers the relations that checkers find in a history as networkx graphs (docs/guides/extending.md).

Each function returns a new graph, which the caller may change. Explanations use this module, but no checker does.
"""

from __future__ import annotations  # `inspect.signature` would fail, because networkx has no generic classes

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import networkx

from sunder.checkers import isolation_levels
from sunder.checkers.registers.version_graph import Graph, ReusedId
from sunder.checkers.transactions.dependencies import INITIAL, Inference, process_order, realtime_order
from sunder.checkers.transactions.transaction import Transaction, transactions
from sunder.history.history import History, Operation

Order = Callable[[list[Transaction], list[int]], Iterable[tuple[int, int]]]


def real_time_graph(history: History) -> networkx.DiGraph[int]:
    """Returns a graph with a path from one operation to another if the first ended before the second began.

    A node is the index of a client's invocation, and has the attribute `operation`. Edges that follow from other edges
    are left out. An operation without an answer never ends. If the history has no times, there are no edges.
    """
    is_timed = isolation_levels.read_guarantee(history).timed
    return _order_operations(history, realtime_order if is_timed else lambda found, among: ())


def session_graph(history: History) -> networkx.DiGraph[int]:
    """Returns a graph with an edge from each operation to the next operation of the same client.

    The nodes are those of `real_time_graph`. No edge begins at an operation without an answer, because it may take
    effect later.
    """
    return _order_operations(history, process_order)


def _order_operations(history: History, order: Order) -> networkx.DiGraph[int]:
    operations = [op for op in history.client if op.parent is None]
    spans = [Transaction(op.index, op.process, op.type, op.index, op.end, ()) for op in operations]
    graph: networkx.DiGraph[int] = networkx.DiGraph()
    graph.add_nodes_from((op.index, {"operation": op}) for op in operations)
    graph.add_edges_from((spans[a].index, spans[b].index) for a, b in order(spans, list(range(len(spans)))))
    return graph


def dependency_graph(history: History) -> networkx.MultiDiGraph[int]:
    """Returns Adya's graph of the transactions that certainly committed. A cycle shows that they are not serializable.

    A node is the index of a transaction's invocation, and has the attribute `operation`. The key of an edge is its kind:
    `ww`, `wr` or `rw`. Its attributes `object`, `old` and `new` name a key and the versions that prove the edge.
    `graph.graph["undecided"]` maps the keys that give no edges to the reason.
    """
    inference, operations = history.once(_infer), _by_index(history)
    index = [each.index for each in inference.transactions]
    graph: networkx.MultiDiGraph[int] = networkx.MultiDiGraph(undecided=dict(inference.undecided))
    graph.add_nodes_from((index[t], {"operation": operations[index[t]]}) for t in inference.committed)
    for a, later in inference.graph.edges.items():
        for b, reasons in later.items():
            for why in reasons:
                graph.add_edge(
                    index[a], index[b], why.kind, object=why.key, old=_value(why.old), new=_value(why.new)
                )
    return graph


def version_graph(history: History) -> networkx.DiGraph[tuple[Any, Any]]:
    """Returns a graph with an edge from each version of a key to the versions that certainly came after it.

    A node is (key, value), and its attribute `operation` is the write. A version of a list is named by its last element.
    (key, None) is the state before the first transaction, and has no operation. A put comes after the versions in its
    context. `graph.graph["undecided"]` maps the keys that are left out to the reason.
    """
    inference, operations = history.once(_infer), _by_index(history)
    undecided = dict(inference.undecided)
    graph: networkx.DiGraph[tuple[Any, Any]] = networkx.DiGraph(undecided=undecided)
    for each in inference.graph.versions:
        graph.add_node((each.key, None), operation=None)
        for value, t in each.writers.items():
            graph.add_node((each.key, value), operation=operations[inference.transactions[t].index])
        for old, later in each.following.items():
            if old == INITIAL or old in each.writers:
                graph.add_edges_from(((each.key, _value(old)), (each.key, new)) for new in later)
    for key in history.once(_group_puts):
        try:
            own = put_graph(history, key)
        except ValueError as problem:
            undecided[key] = str(problem)
            continue
        graph.add_nodes_from(((key, value), about) for value, about in own.nodes.items())
        graph.add_edges_from(((key, old), (key, new)) for old, new in own.edges)
    return graph


def put_graph(history: History, key: Any) -> networkx.DiGraph[Any]:
    """Returns the part of `version_graph` for the puts of one key, with values as nodes.

    Raises ValueError if two puts have the same value.
    """
    versions = Graph(key=key)
    try:
        for put in history.once(_group_puts).get(key, ()):
            versions.add(put)
    except ReusedId as problem:
        raise ValueError(str(problem)) from None
    graph: networkx.DiGraph[Any] = networkx.DiGraph()
    graph.add_nodes_from((value, {"operation": versions.puts[value]}) for value in versions.contexts)
    for new, context in versions.contexts.items():
        graph.add_edges_from((old, new) for old in context if old in versions.contexts)
    return graph


def _group_puts(history: History) -> Mapping[Any, Sequence[Operation]]:
    return history.by_key("put")


def _infer(history: History) -> Inference:
    return Inference(transactions(history), guarantee=isolation_levels.read_guarantee(history))


def _by_index(history: History) -> dict[int, Operation]:
    return {op.index: op for op in history.client}


def _value(version: Any) -> Any:
    return None if version == INITIAL else version
