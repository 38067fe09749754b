"""Says what became of the write or delete that an anomaly misses: who acknowledged it, which faults it met, and who lacks it.

These are facts of the history and of the lanes. They blame no step, so they also hold if sunder cannot tell which
replica went wrong first.
"""

from collections.abc import Iterator, Sequence
from itertools import filterfalse

from sunder.harness.common.wording import clock, join_with_and, plain
from sunder.harness.explain.life.replica_lanes import Moment, Trail
from sunder.harness.explain.life.restarts import CHANGES_FILES
from sunder.harness.explain.life.subject import list_shown
from sunder.harness.explain.run.fault_spans import FaultSpan
from sunder.history.history import Operation
from sunder.nemeses.harm import TAKES_AWAY, Harm

FAULTS_MAX = 2
"""How many faults one sentence names."""

ENDS_PROCESS = Harm.DOWN | CHANGES_FILES


class Fate:
    """The faults that an acknowledged write has met, and the replicas that have missed or lost it."""

    def __init__(self, trail: Trail, write: Operation, faults: Sequence[FaultSpan]) -> None:
        self._trail, self._write, self._faults = trail, write, faults
        self._nodes = {write.node or "", *trail.lanes.primaries}
        self._changes = [each for each in trail.moments if each.is_change]
        self._missing = self._list_missing()
        self._loss = self._find_loss()
        self._during = self._list_during()
        self._before, self._after = self._list_before(), self._list_after()
        self.faults = [*self._during, *self._before, *self._after]

    @classmethod
    def of(cls, trail: Trail, faults: Sequence[FaultSpan]) -> Fate | None:
        """Returns None unless the write was acknowledged, has gone missing, and has met a fault."""
        write, seen = trail.subject.write, trail.subject.seen
        shown = (seen and list_shown(seen, trail.graph.key)) or ()
        if write is None or write.type != "ok" or not write.node or trail.subject.value in shown:
            return None
        fate = cls(trail, write, faults)
        return fate if fate.faults else None

    def describe(self) -> str:
        return " ".join(self._write_sentences())

    def _write_sentences(self) -> Iterator[str]:
        write, subject = self._write, self._trail.subject
        during = f", during {_name(self._during)}" if self._during else ""
        yield f"{write.node} acknowledged {subject.name} at {clock(write.end_ns)}{during}."
        if self._before:
            yield f"It was the first write of the key since {_name(self._before)}."
        old = plain(subject.old, 20)
        if self._missing:
            lack = f"missed it, and kept the value {old}" if write.f == "delete" else "never showed it"
            yield f"{join_with_and(self._missing)} {lack}."
        if loss := self._loss:
            state = f"had the value {old} back" if write.f == "delete" else "had lost it"
            after = f", after {_name(self._after)}" if self._after else ""
            yield f"{loss.node} {state} by {clock(loss.at_ns)}{after}."
        elif self._after:
            yield f"Then came {_name(self._after)}."

    def _lacks(self, moment: Moment) -> bool:
        """A replica without the key does not lack a delete: it may have removed the tombstone."""
        if self._write.f == "delete":
            return self._trail.subject.old in moment.record.values
        return not self._trail.has(moment.record)

    def _list_missing(self) -> list[str]:
        """Returns the replicas that have lacked the write in all that is known of them since it began.

        Without a change log, a read after the acknowledgement must have shown that.
        """
        lanes, begin_ns, missing = self._trail.lanes, self._write.invoke.time, list[str]()
        proved = {e.node for e in lanes.source.reads if e.at_ns > self._write.end_ns and self._lacks(e)}
        for node in (each for each in lanes.primaries if lanes.source.is_change_log or each in proved):
            own = [each for each in self._changes if each.node == node]
            since = [e for e in own if e.at_ns < begin_ns][-1:] + [e for e in own if e.at_ns >= begin_ns]
            missing += [node] if since and all(map(self._lacks, since)) else []
        return missing

    def _find_loss(self) -> Moment | None:
        """Returns the first moment at which a replica lacks the write again, and for good."""
        had, losses = set[str](), dict[str, Moment]()
        for each in filterfalse(self._trail.is_early, self._changes):
            if not self._lacks(each):
                had.add(each.node)
                losses.pop(each.node, None)
            elif each.node in had and each.node in self._trail.lanes.primaries:
                losses.setdefault(each.node, each)
        return min(losses.values(), key=lambda each: each.place, default=None)

    def _list_during(self) -> list[FaultSpan]:
        """Returns the faults that were active on the write's nodes. Those that keep a node away come first."""
        write = self._write
        active = (
            each
            for each in self._faults
            for node in self._nodes & each.effects.keys()
            if each.start_ns <= write.end_ns and write.invoke.time < each.find_last_ns(node)
        )
        distinct = {each.line: each for each in active}.values()
        return sorted(distinct, key=lambda each: not each.harm & TAKES_AWAY)[:FAULTS_MAX]

    def _list_before(self) -> list[FaultSpan]:
        """Returns a crash since the previous write of the key. The node may have forgotten what it had written."""
        write, graph = self._write, self._trail.graph
        earlier = (op for op in (*graph.puts.values(), *graph.deletes) if op.possible)
        since_ns = max((op.invoke.time for op in earlier if op.index < write.index), default=write.end_ns)
        crashes = self._list_crashes(since_ns, write.invoke.time, self._nodes)
        return [each for each in crashes if each not in self._during][-1:]

    def _list_after(self) -> list[FaultSpan]:
        """Returns the last crashes before the loss, preferably of its node. If none was seen, the first after the write."""
        begin_ns, loss = self._write.end_ns, self._loss
        if loss is None:
            is_explained = self._missing and self._during
            return [] if is_explained else self._list_crashes(begin_ns, self._trail.subject.end_ns)[:1]
        own = self._list_crashes(begin_ns, loss.at_ns, {loss.node})
        return (own or self._list_crashes(begin_ns, loss.at_ns))[-FAULTS_MAX:]

    def _list_crashes(self, begin_ns: int, end_ns: int, nodes: set[str] | None = None) -> list[FaultSpan]:
        crashes = (e for e in self._faults if e.harm & ENDS_PROCESS and begin_ns <= e.start_ns <= end_ns)
        return [each for each in crashes if nodes is None or nodes & each.effects.keys()]


def _name(faults: Sequence[FaultSpan]) -> str:
    return join_with_and([f"`{each.label}`" for each in faults])
