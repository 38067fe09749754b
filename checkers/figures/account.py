"""The account of a key whose writes name what they replace: the fate of each write, and the old values that remain."""

from collections.abc import Iterator
from functools import cached_property
from typing import Any

from sunder.checkers.figures.counts import Fate
from sunder.checkers.figures.ending import Ending, View
from sunder.checkers.figures.siblings import SiblingAudit
from sunder.checkers.registers.overwrites import order_of
from sunder.checkers.registers.truncation import Truncation
from sunder.checkers.registers.version_graph import Expiry, Graph, Reply, version_graphs
from sunder.history.history import NEVER, History, Operation
from sunder.timeline.clocks import Clocks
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
    def truncation(self) -> Truncation:
        return Truncation(self._history, self.graph)

    @cached_property
    def siblings(self) -> SiblingAudit:
        return SiblingAudit(
            self._history, self.graph, self.truncation, self.settled, has_pending_hint=self.has_pending_hint
        )

    @cached_property
    def settled(self) -> list[View]:
        """The settled reads of each round."""
        return self._ending.list_settled(self.graph.replies)

    # The last view

    @cached_property
    def _view(self) -> View:
        """The first view that proves a loss which nothing allows, or else the last one."""
        graph = self.graph
        views = self._ending.list_views(graph.key, graph.replies, final_tried=graph.final_tried)
        for view in (*views, *self.settled) if self.settled else views[:-1]:
            missing = self._find_missing(view) if view.can_prove_loss else []
            if not all(self._find_cause(graph.puts[id], view) for id in missing):
                return view
        return views[-1]

    @property
    def is_early(self) -> bool:
        """Whether the reads after a round judge the writes, and not the final ones."""
        return self._view.is_early

    @property
    def views(self) -> list[Reply]:
        """The operations that show which values are left. The one that proves most comes first."""
        return self._view.replies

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

    def list_holders(self, id: Any) -> list[str]:
        """Returns the nodes that stored a value when they were last observed."""
        last = self._ending.last
        return sorted(node for node in last.replicas if id in last.holds(node, self.graph.key))

    # Writes

    def _find_remaining(self, view: View) -> set[Any]:
        """Returns the values that are left, and those of the puts that the view came too early to judge."""
        graph, shown = self.graph, {id for each in view.replies for id in each.ids}
        if view.is_settled or not view.is_early:
            return shown
        return shown | {id for id in graph.begun if graph.puts[id].end > view.until}

    @cached_property
    def _expired(self) -> set[Any]:
        return self._history.once(Expiry).find_expired_ids(self.graph)

    def _list_winners(self, view: View) -> list[Operation]:
        """Returns the writes that may have been the last one."""
        graph = self.graph
        expired = graph.begun.keys() & graph.expiring if view.is_settled else self._expired
        left = (graph.puts[id] for id in self._find_remaining(view) | expired if id in graph.puts)
        end = view.end
        return sorted((op for op in (*left, *graph.deletes) if op.index < end), key=lambda op: op.index)

    def _find_unexplained(self, view: View) -> list[Any]:
        """Returns the acknowledged puts that are neither left, nor replaced by a value that is, deleted or expired."""
        graph, remaining = self.graph, self._find_remaining(view)
        if not view.is_settled:
            return graph.list_missing(remaining, self._expired)
        shown, end = graph.shown_by(remaining), view.end
        gone = (id for id, put in graph.acknowledged.items() if put.end < view.until and id not in shown)
        return [id for id in gone if graph.removals.get(id, NEVER) > end]

    def _find_missing(self, view: View) -> list[Any]:
        graph = self.graph
        missing = self._find_unexplained(view)
        if not missing or self._history.once(order_of) == "causal":
            return missing
        # With last-write-wins, a write may overwrite any other that is not certainly newer.
        last_end = max((each.end for each in self._list_winners(view)), default=-1)
        return [id for id in missing if graph.puts[id].index > last_end]

    @cached_property
    def missing(self) -> list[Any]:
        """The ids of the acknowledged puts whose absence from the last view nothing explains."""
        return self._find_missing(self._view)

    def find_cause(self, put: Operation) -> str:
        """Says why the guarantee allows that a put is missing. Returns "" if it does not."""
        return self._find_cause(put, self._view)

    def _find_cause(self, put: Operation, view: View) -> str:
        is_skewed = self._history.once(order_of) == "lww-skewed"
        return self._history.once(Clocks).explain_loss(put, self._list_winners(view)) if is_skewed else ""

    @cached_property
    def wrongly_missing(self) -> list[Any]:
        """Those of `missing` whose loss the guarantee forbids."""
        return [id for id in self.missing if not self.find_cause(self.graph.puts[id])]

    @property
    def doubt(self) -> str:
        """Says why the history proves neither that the guarantee is broken, nor that it holds. Else it is empty."""
        is_open = self.wrongly_missing or (self._view.is_early and self.graph.acknowledged)
        return self._view.doubt if is_open else ""

    @property
    def lost(self) -> list[Any]:
        """Those of `wrongly_missing` that are certainly lost."""
        return self.wrongly_missing if self._view.can_prove_loss else []

    def list_fates(self) -> Iterator[tuple[Operation, Fate]]:
        """Yields each acknowledged put with its fate."""
        graph, view, missing = self.graph, self._view, {*self.missing}
        has_view = view.is_early or self._ending.has_view(graph.key, graph.finals)
        shown = graph.shown_by(self._find_remaining(view))
        for id, put in graph.acknowledged.items():
            if not has_view or put.end > view.until:
                yield put, Fate.NOT_JUDGED
            elif id in missing:
                yield put, Fate.LOST if view.can_prove_loss else Fate.NOT_JUDGED
            elif id in self.visible:
                yield put, Fate.KEPT
            elif id in shown:
                yield put, Fate.REPLACED
            elif id in graph.deleted:
                yield put, Fate.DELETED
            else:
                yield put, Fate.EXPIRED if id in self._expired else Fate.REPLACED

    # Old values

    def is_only_behind(self, view: Operation, id: Any) -> bool:
        """Whether the node of a view shows a replaced value only because it never got the newer one.

        That needs a recorded difference between the nodes, and no sign that this node had dropped the value before.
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
