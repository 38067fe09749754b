"""The account of a key whose writes name what they replace: the fate of each write, and the old values that remain."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import Any

from sunder.checkers.figures.counts import Fate
from sunder.checkers.figures.ending import Audit, Ending
from sunder.checkers.figures.siblings import SiblingAudit
from sunder.checkers.registers.overwrites import order_of
from sunder.checkers.registers.version_graph import Expiry, Graph, Reply, version_graphs
from sunder.history.history import History, Operation
from sunder.timeline.observations import keys_with_hints


class Account:
    """What became of the values of one key. Each part is computed when it is first needed."""

    def __init__(self, history: History, graph: Graph) -> None:
        self._history, self.graph = history, graph

    @property
    def _ending(self) -> Ending:
        return self._history.once(Ending)

    @property
    def has_pending_hint(self) -> bool:
        """Whether a node kept a hint for the key after the recovery. Old values are allowed meanwhile."""
        return self.graph.key in self._history.once(keys_with_hints)

    @cached_property
    def siblings(self) -> SiblingAudit:
        return SiblingAudit(self._history, self.graph, has_pending_hint=self.has_pending_hint)

    # The last view

    @cached_property
    def _audit(self) -> Audit | None:
        if self.graph.final_tried or self._ending.last.replicas:
            return None
        return self._ending.find_audit([each.op for each in self.graph.replies])

    @cached_property
    def views(self) -> list[Reply]:
        """The operations that show which values are left. The one that proves most comes first."""
        if (audit := self._audit) is None:
            return self._ending.list_views(self.graph)
        later = [each for each in self.graph.replies if each.end > audit.read.index]
        return sorted(later, key=lambda each: each.op is not audit.read)

    @cached_property
    def visible(self) -> set[Any]:
        """The ids of the values that are left."""
        return {id for view in self.views for id in view.ids}

    def list_last_operations(self) -> list[Operation]:
        """Returns the operations that prove the last state of a key with a lost write."""
        views = [view.op for view in self.views]
        if views[0].f == "get":
            return views[:1]
        return [view for view in views if view.node in self._ending.primaries.get(self.graph.key, ())]

    def list_sightings(self) -> list[Reply]:
        """Returns each operation that showed values of the key: the replies to clients, and then the nodes' holdings."""
        return self.graph.replies + self._ending.list_holdings(self.graph.key)

    # Writes

    @cached_property
    def _finals(self) -> list[Operation]:
        return [read.op for read in self.graph.finals]

    @cached_property
    def _remaining(self) -> set[Any]:
        """The values that are left, and those of the puts that the last view came too early to judge."""
        if (audit := self._audit) is None:
            return self.visible
        return self.visible | {id for id in self.graph.begun if self.graph.puts[id].end > audit.read.index}

    @cached_property
    def _expired(self) -> set[Any]:
        return self._history.once(Expiry).find_expired_ids(self.graph)

    @cached_property
    def missing(self) -> list[Any]:
        """The ids of the acknowledged puts whose absence from the last view nothing explains."""
        graph = self.graph
        missing = graph.list_missing(self._remaining, self._expired)
        if not missing or self._history.once(order_of) == "causal":
            return missing
        # With last-write-wins, a write may overwrite any other that is not certainly newer.
        winners = [graph.puts[id] for id in self._remaining | self._expired if id in graph.puts]
        last_end = max((each.end for each in (*winners, *graph.deletes)), default=-1)
        return [id for id in missing if graph.puts[id].index > last_end]

    @cached_property
    def doubt(self) -> str:
        """Says why the history proves neither that a write is lost, nor that none is. Empty if it proves one of them."""
        is_open = self.missing or (self._audit and self.graph.acknowledged)
        return self._ending.doubt(self.graph.key, self._finals) if is_open else ""

    @property
    def lost(self) -> list[Any]:
        """The ids of the acknowledged puts that are certainly lost."""
        return self.missing if (self._audit and self._audit.is_settled) or not self.doubt else []

    def list_fates(self) -> Iterator[tuple[Any, Fate]]:
        """Yields the id of each acknowledged put with its fate."""
        graph, missing = self.graph, {*self.missing}
        has_view = self._audit or self._ending.has_view(graph.key, self._finals)
        shown = graph.shown_by(self._remaining)
        for id, put in graph.acknowledged.items():
            if not has_view or (self._audit and put.end > self._audit.read.index):
                yield id, Fate.NOT_JUDGED
            elif id in missing:
                yield id, Fate.LOST if self.lost else Fate.NOT_JUDGED
            elif id in self.visible:
                yield id, Fate.KEPT
            elif id in shown:
                yield id, Fate.REPLACED
            elif id in graph.deleted:
                yield id, Fate.DELETED
            else:
                yield id, Fate.EXPIRED if id in self._expired else Fate.REPLACED

    # Old values

    def is_only_behind(self, view: Operation, id: Any) -> bool:
        """Whether the node of a view shows a replaced value only because it never got the newer one.

        That needs a recorded difference between the nodes, which `convergence` reports, and no sign that this node had
        dropped the value before.
        """
        graph, node = self.graph, view.node
        if view.f != "get":
            primaries = self._ending.primaries.get(graph.key, ())
            stages = [
                {each: id in seen.holds(each, graph.key) for each in primaries if each in seen.replicas}
                for seen in self._ending.stages
            ]
            return all(holds.get(node or "") and not all(holds.values()) for holds in stages)
        if self._history.header.has_quorums:  # its final reads ask all primary replicas
            return False
        is_split = any(id not in read.ids and read.op.node != node for read in graph.finals)
        is_recorded = graph.key in self._history.once(_find_differing_keys)
        return is_split and is_recorded and not self._has_dropped(node, id)

    def _has_dropped(self, node: str | None, id: Any) -> bool:
        """Whether a node has acknowledged the replacement of a value, or has answered without it after knowing it."""
        graph = self.graph
        writes = (op for op in (*graph.puts.values(), *graph.deletes) if op.type == "ok" and op.node == node)
        if id in graph.closure(each for write in writes for each in graph.covers(write)):
            return True
        replies = [reply for reply in graph.replies if reply.op.node == node]
        first = min((reply.end for reply in replies if id in reply.ids), default=-1)
        return any(
            id not in reply.ids
            and (0 <= first < reply.op.index or graph.descent.find_replaced([id], reply.ids))
            for reply in replies
        )


def _find_differing_keys(history: History) -> set[Any]:
    """Returns the keys on which the nodes still differed when the recovery ended."""
    differing = {each.key for each in history.select_observations("answer")}
    quiet, *_ = (ending := history.once(Ending)).stages
    for key, nodes in ending.primaries.items():
        if len({frozenset(quiet.holds(node, key)) for node in nodes if node in quiet.replicas}) > 1:
            differing.add(key)
    return differing


def accounts_of(history: History) -> dict[Any, Account]:
    """Returns the account of every key that a client used. Raises ReusedId if two puts of a key wrote the same id."""
    return history.once(_open_accounts)


def _open_accounts(history: History) -> dict[Any, Account]:
    return {key: Account(history, graph) for key, graph in version_graphs(history).items()}
