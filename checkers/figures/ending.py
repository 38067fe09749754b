"""What a run has seen after its heals: the answers, the replicas, the hints, and which nodes answered."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, NamedTuple

from sunder.checkers.registers.version_graph import Reply
from sunder.history.grouping import group_by
from sunder.history.history import NEVER, History
from sunder.history.op import READER, SETTLE, is_auditor
from sunder.timeline.episodes import is_fault
from sunder.timeline.observations import (
    STAGES,
    Stage,
    find_primaries,
    keys_with_hints,
    silent_hint_holders,
    stage,
)

NO_VIEW = "no final read succeeded, and not every primary replica was observed"


class View(NamedTuple):
    """Operations that together show which values of a key are left. The one that proves most comes first."""

    replies: list[Reply]
    doubt: str
    """Says why a write that they lack may still exist. Empty if it is lost."""
    until: int = NEVER
    """It judges the writes that ended before this event."""
    is_settled: bool = False
    """Whether it has the settled reads of a round. They prove a loss, although they cannot prove that there is none."""

    @property
    def can_prove_loss(self) -> bool:
        return self.is_settled or not self.doubt

    @property
    def is_early(self) -> bool:
        """Whether it comes before the final reads."""
        return self.until != NEVER

    @property
    def end(self) -> int:
        """The operations that began after this event do not change what it proves."""
        return max(each.end for each in self.replies) if self.is_settled else NEVER

    def list_common_ids(self) -> list[Any]:
        """Returns the values that each of its operations shows."""
        first, *others = self.replies
        return [id for id in first.ids if all(id in each.ids for each in others)]


class Ending:
    """Get it with `history.once(Ending)`."""

    def __init__(self, history: History) -> None:
        self.stages = [stage(history, name) for name in STAGES]
        self.last = next((s for s in reversed(self.stages) if s.replicas or s.hints), Stage({}, {}))
        """The last stage in which any node was observed."""
        self.primaries = find_primaries(history)
        hints = {node: snapshot for seen in self.stages for node, snapshot in seen.hints.items()}
        self._pending = {key for snapshot in hints.values() for _, key, _ in snapshot.value}
        self._pending_earlier = history.once(keys_with_hints)
        self._unseen = silent_hint_holders(history)
        self._steps = [op.index for op in history.nemesis]
        unfinished = (op.index for op in history.nemesis if op.f == SETTLE and op.complete is None)
        self._settling = next(unfinished, NEVER)
        """The beginning of a round's checks, if the history ends before they do."""
        header = history.header
        self._stores: set[str] = set() if header.has_quorums else _find_final_nodes(history)
        has_faults = bool(header.families) or any(map(is_fault, history.nemesis))
        self._may_hide_hints = set(header.nodes if has_faults and not (hints or header.has_quorums) else ())
        """The nodes that may keep hints which sunder cannot see."""

    def list_views(self, key: Any, replies: Sequence[Reply], *, final_tried: bool) -> list[View]:
        """Returns the views of a key: what clients can read, and what the replicas store.

        A write must be in each of them, so the replicas never refute the answers. If no view proves a loss, the last one
        decides. `replies` are all answers about the key, in order.
        """
        finals = [
            each for each in reversed(replies) if each.op.f == "get" and each.op.invoke.meta.get("final")
        ]
        doubt = self._find_doubt(key, finals)
        early = None if final_tried else self._find_audit(replies)
        hinted = "a hint was still pending before the final reads" if key in self._pending_earlier else ""
        readable = early or View(finals, doubt or hinted if finals else doubt or NO_VIEW)
        if not self.last.replicas:
            return [readable]
        primaries = self.primaries.get(key, ())
        copies = ((op, self.last.holds(node, key)) for node, op in self.last.replicas.items())
        held = [Reply(op, tuple(ids)) for op, ids in copies if ids or op.node in primaries]
        last = max((read.end for read in finals), default=-1)
        is_complete = self._shows_all_copies(key) and all(
            self.last.replicas[node].index >= last for node in primaries
        )
        return [readable, View(held if is_complete else [*finals, *held], doubt)]

    def list_settled(self, replies: Sequence[Reply]) -> list[View]:
        """Returns a view of a key for each round that has ended with settled reads of it, in order."""
        reads = (each for each in replies if each.op.f == "get" and each.op.invoke.meta.get("settled"))
        rounds = group_by(
            (each for each in reads if each.op.index < self._settling),
            lambda each: bisect_left(self._steps, each.op.index),
        )
        return [View(own, NO_VIEW, own[0].op.index, is_settled=True) for own in rounds.values()]

    def _find_audit(self, replies: Sequence[Reply]) -> View | None:
        """Returns sunder's last reads of a key after a round. Unless they are settled, all later answers count too."""
        reads = (each.op for each in reversed(replies) if each.op.f == "get")
        read = next((op for op in reads if is_auditor(op.process) or op.invoke.meta.get("settled")), None)
        if read is None:
            return None
        for view in self.list_settled(replies)[-1:]:
            if view.replies[-1].op is read:
                return view
        later = sorted(
            (each for each in replies if each.end > read.index), key=lambda each: each.op is not read
        )
        return View(later, self._find_doubt(read.key, ()) or NO_VIEW, read.index)

    def list_holdings(self, key: Any) -> list[Reply]:
        """Returns what each node held of a key, in each stage."""
        return [Reply(op, tuple(s.holds(node, key))) for s in self.stages for node, op in s.replicas.items()]

    def has_view(self, key: Any, finals: Sequence[Reply]) -> bool:
        """Whether a final read has succeeded, or every copy was observed."""
        return bool(finals) or self._shows_all_copies(key)

    def _shows_all_copies(self, key: Any) -> bool:
        """Whether every primary replica was observed, and no fallback node may have a hint that sunder cannot see."""
        known = {*self.primaries.get(key, ())}
        return bool(known) and known <= self.last.replicas.keys() and self._may_hide_hints <= known

    def _find_doubt(self, key: Any, finals: Sequence[Reply]) -> str:
        if finals and (unread := sorted(self._stores - {read.op.node for read in finals})):
            return f"a write is missing, but {', '.join(unread)} answered no final read and may still have it"
        if key in self._pending:
            return "a hint was still pending at the last observation"
        if self._unseen:
            return f"{', '.join(self._unseen)} never answered when asked for hints"
        return "" if self.has_view(key, finals) else NO_VIEW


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
