"""The part of a key's account that finds the values which answers should not have shown beside others."""

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Any, NamedTuple

from sunder.checkers.figures.counts import SiblingCounts
from sunder.checkers.figures.ending import View
from sunder.checkers.health.restore import Restored, restores
from sunder.checkers.registers.truncation import Truncation
from sunder.checkers.registers.version_graph import Graph, Reply
from sunder.history.history import History, Operation


class FalsePair(NamedTuple):
    """Two siblings of which one had replaced the other, and the first reply that showed both."""

    reply: Reply
    write: Any
    ancestor: Any


class OldSibling(NamedTuple):
    """A read of replicas that agree, and the acknowledged write that had replaced one of its values before."""

    reply: Reply
    write: Operation


class SiblingAudit:
    """Examines each reply of one key on its own, because a coordinator may answer before a newer write has arrived."""

    def __init__(
        self,
        history: History,
        graph: Graph,
        truncation: Truncation,
        settled: Sequence[View],
        *,
        has_pending_hint: bool,
    ) -> None:
        self._graph, self._truncation = graph, truncation
        self.several = [reply for reply in graph.replies if len(reply.ids) > 1]
        """The replies with siblings."""
        self.false_pairs: list[FalsePair] = []
        self.left: dict[Any, OldSibling] = {}
        """The replaced siblings in the last final read, and in the settled reads of a round."""
        self.is_waiting = False
        """Whether the last final read shows such a sibling, but a pending hint may still resolve it."""
        self._excused = set[Any]()
        self._excused_replies = set[int]()
        self._find_false_pairs(history.once(restores))
        # If the final reads differ, a replica is merely lagging, and the checker `convergence` judges that.
        agreed = history.header.has_quorums or len({frozenset(read.ids) for read in graph.finals}) == 1
        self._ends_with_siblings = agreed and bool(graph.finals) and len(graph.finals[-1].ids) > 1
        if self._ends_with_siblings:
            left = self._find_left(graph.finals[-1], graph.finals[-1].ids)
            self.left, self.is_waiting = ({}, bool(left)) if has_pending_hint else (left, False)
        for view in settled:
            if len(common := view.list_common_ids()) > 1:
                self.left = self._find_left(view.replies[0], common) | self.left

    def _find_false_pairs(self, restored: Sequence[Restored]) -> None:
        graph = self._graph
        covers, known, before = graph.descent, set[tuple[Any, Any]](), set[Any]()
        for reply in self.several:
            if not (ancestors := covers.find_replaced(reply.ids, reply.ids)):
                continue
            if not (ancestors := self._drop_excused(reply, ancestors)):
                continue
            here = set(reply.ids)
            new = here - before  # the others were in the previous reply, so they are already compared
            before = set[Any]() if reply.op.index in self._excused_replies else here
            for ancestor in ancestors:
                for write in here if ancestor in new else new:
                    pair = write, ancestor
                    if pair not in known and covers(*pair) and not _is_forgotten(graph, *pair, restored):
                        known.add(pair)
                        self.false_pairs.append(FalsePair(reply, *pair))

    def _find_left(self, reply: Reply, ids: Sequence[Any]) -> dict[Any, OldSibling]:
        """Leaves out the values whose successor is in the read too, because these are false pairs."""
        graph = self._graph
        known = [id for id in dict.fromkeys(ids) if id in graph.puts]
        paired = {*graph.descent.find_replaced(known, reply.ids)}
        writes = ((id, graph.replacing_writes.get(id)) for id in known if id not in paired)
        left = {id: write for id, write in writes if write is not None and write.end < reply.op.index}
        return {id: OldSibling(reply, left[id]) for id in self._drop_excused(reply, [*left])}

    def _drop_excused(self, reply: Reply, replaced: Sequence[Any]) -> list[Any]:
        """Returns the replaced values of a reply that no truncation explains, and counts the others."""
        excused = {id for id in replaced if self._truncation.explains(id, reply.op)}
        if excused:
            self._excused |= excused
            self._excused_replies.add(reply.op.index)
        return [id for id in replaced if id not in excused]

    @cached_property
    def unresolved(self) -> set[Any]:
        """The values that an answer showed twice, or although they had been replaced."""
        found = {*self.left, *(pair.ancestor for pair in self.false_pairs)}
        for reply in self.several:
            if len(set(reply.ids)) < len(reply.ids):
                found.update(id for id, times in Counter(reply.ids).items() if times > 1)
        return found

    @cached_property
    def counts(self) -> SiblingCounts:
        graph, unresolved = self._graph, self.unresolved
        truncated = (reply for reply in graph.replies if graph.is_truncated_for(reply.op))
        return SiblingCounts(
            unresolved=len(unresolved),
            excused=len(self._excused - unresolved),
            answers=len(graph.replies),
            answers_truncated=sum(1 for _ in truncated) if graph.truncated else 0,
            answers_excused=len(self._excused_replies),
            keys=int(self._ends_with_siblings),
            most=max((len(reply.ids) for reply in self.several or graph.replies), default=0),
        )


def _is_forgotten(graph: Graph, write: Any, ancestor: Any, restored: Sequence[Restored]) -> bool:
    """Whether a restore may have undone the intermediate writes through which `write` replaced `ancestor`.

    A client keeps its context across a restore. The database then cannot know what an undone write had replaced.
    """
    covers = graph.descent
    return ancestor not in graph.contexts[write] and any(
        each.backup_begin < put.end
        and put.index < each.end
        and covers(write, value)
        and covers(value, ancestor)
        for each in restored
        if graph.puts[ancestor].index < each.backup_end and each.begin < graph.puts[write].end
        for value, put in graph.puts.items()
        if value not in (write, ancestor)
    )
