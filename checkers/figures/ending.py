"""What a run has seen of the nodes after the last heal: their replicas, their hints, and which of them answered."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, NamedTuple

from sunder.checkers.registers.version_graph import Graph, Reply
from sunder.history.history import History, Operation
from sunder.history.op import READER, is_auditor
from sunder.timeline.observations import STAGES, Stage, find_primaries, silent_hint_holders, stage


class Audit(NamedTuple):
    """A read after a round. With all later answers, it stands in for the final reads of a run that ended before them."""

    read: Operation
    is_settled: bool
    """Whether a write that these answers lack is lost. Otherwise, it may only be late."""


class Ending:
    """Get it with `history.once(Ending)`."""

    def __init__(self, history: History) -> None:
        self.stages = [stage(history, name) for name in STAGES]
        self.last = next((s for s in reversed(self.stages) if s.replicas or s.hints), Stage({}, {}))
        """The last stage in which any node was observed."""
        self.primaries = find_primaries(history)
        hints = {node: snapshot for seen in self.stages for node, snapshot in seen.hints.items()}
        self._pending = {key for snapshot in hints.values() for _, key, _ in snapshot.value}
        self._unseen = silent_hint_holders(history)
        self._steps = [op.index for op in history.nemesis]
        self._stores: set[str] = set() if history.header.has_quorums else _find_final_nodes(history)

    def list_views(self, graph: Graph) -> list[Reply]:
        """Returns the operations that show which values are left: the final reads, latest first, and then the last
        observations of the nodes. Leaves out the reads if all primary replicas were observed later."""
        last = max((read.end for read in graph.finals), default=-1)
        seen = [self.last.replicas.get(node) for node in self.primaries.get(graph.key, ())]
        is_stale = bool(seen) and all(snapshot is not None and snapshot.index >= last for snapshot in seen)
        held = [Reply(op, tuple(self.last.holds(node, graph.key))) for node, op in self.last.replicas.items()]
        return held if is_stale else [*reversed(graph.finals), *held]

    def find_audit(self, reads: Sequence[Operation]) -> Audit | None:
        """Returns sunder's last reads of a key after a round. `reads` are all successful reads of the key, in order."""
        own = [
            op for op in reads if op.f == "get" and (is_auditor(op.process) or op.invoke.meta.get("settled"))
        ]
        if not own:
            return None
        at = bisect_left(self._steps, own[-1].index)
        began = self._steps[at - 1] if at else -1
        settled = (op for op in own if op.index > began and op.invoke.meta.get("settled"))
        first = next(settled, None)
        return Audit(first or own[-1], is_settled=first is not None)

    def list_holdings(self, key: Any) -> list[Reply]:
        """Returns what each node held of a key, in each stage."""
        return [Reply(op, tuple(s.holds(node, key))) for s in self.stages for node, op in s.replicas.items()]

    def has_view(self, key: Any, finals: Sequence[Operation]) -> bool:
        """Whether a final read has succeeded, or every primary replica was observed."""
        known = self.primaries.get(key, ())
        return bool(finals) or (bool(known) and all(primary in self.last.replicas for primary in known))

    def doubt(self, key: Any, finals: Sequence[Operation]) -> str:
        """Says why a write that seems lost may still exist. `finals` are the successful final reads of the key."""
        if finals and (unread := sorted(self._stores - {read.node for read in finals})):
            return f"a write is missing, but {', '.join(unread)} answered no final read and may still have it"
        if key in self._pending:
            return "a hint was still pending at the last observation"
        if self._unseen:
            return f"{', '.join(self._unseen)} never answered when asked for hints"
        if not self.has_view(key, finals):
            return "no final read succeeded, and not every primary replica was observed"
        return ""


def _find_final_nodes(history: History) -> set[str]:
    """Returns the nodes of a user's database whose answers decide whether a write is lost.

    These are the nodes that have answered reads of clients, and that were absent at the end or were asked for every key.
    """
    served = {op.node for op in history.select("get") if op.type == "ok" and op.node}
    asked = {op.node for op in history.select("get") if str(op.process).startswith(f"{READER}-")}
    absent: list[Any] = [snapshot.value for snapshot in history.select_observations("absent")]
    return {
        node
        for node in served
        if node in asked or any(type(each) is dict and node in each for each in absent)
    }
