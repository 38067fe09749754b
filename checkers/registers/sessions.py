"""Checks the session guarantees: read your writes, monotonic reads, monotonic writes, writes follow reads.

Each key is judged separately. A read must return the value that its session wrote or read before, or a newer one. This
applies only if the read and the earlier operation used a common primary replica. This file judges stores that keep
siblings, and checkers/registers/register_sessions.py judges plain registers.

Source: Terry et al., "Session guarantees for weakly consistent replicated data", 1994.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.guarantees import SessionGuarantee, guarantee_of
from sunder.checkers.kinds import Kind
from sunder.checkers.registers.overwrites import is_plain, sessions_of
from sunder.checkers.registers.register_sessions import LABELS, RegisterSessions
from sunder.checkers.registers.truncation import Truncation
from sunder.checkers.registers.version_graph import Graph, version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Findings,
    Step,
    Verdict,
    anomaly,
    conclude,
    ids,
    is_guaranteed,
)
from sunder.history import plural
from sunder.history.history import NEVER, History, Operation
from sunder.history.op import Process

COMPARED_MAX = 50_000
"""The maximum number of values to compare for each key when checking "monotonic writes" and "writes follow reads"."""


class Limits(NamedTuple):
    """The limits for judging one key."""

    examined: int
    """The maximum number of reads to check for "monotonic writes" and "writes follow reads". Only reads that lack a
    value need this slow check."""
    side_by_side: int
    """The maximum number of concurrent values that a read has to return. Once there are more, the rest of the key's
    history is not judged."""


JUDGED = Limits(1_000, 1_000)
MEASURED = Limits(100, 20)
"""Smaller limits, for systems that do not guarantee session guarantees. For these systems, the checker only counts
violations, and may miss some."""

OWED_MAX = 10_000_000
"""The maximum number of older values to remember for one key (`_Judge._owed`). Once there are more, the rest of the
key's history is not judged."""


ANSWERS_AT_ONCE = 16


class SessionCounts(msgspec.Struct):
    """Statistics about all keys, which the verdict reports as evidence."""

    reads: int = 0
    reads_judged: int = 0
    """The number of reads that had to show at least one value."""
    unexamined: int = 0
    cut_short_keys: int = 0
    """The number of keys that were judged only in part, because they had too many values at once."""
    truncated_anomalies: int = 0
    """The number of violations that are not reported, because the key's vector clock had lost entries."""


class Owed(msgspec.Struct, frozen=True, gc=False):
    """A value that later reads must show, because the operation `source` wrote or returned it.

    At least `reach` primary replicas hold it.
    """

    id: Any
    reach: int
    source: Operation


Answer = tuple[Collection[Any], int, Operation]
"""The ids that an operation wrote or returned, the number of primary replicas that certainly hold them, and the operation."""


class Sessions(Checker):
    name = "sessions"
    claim = "a read is never older than data that was written or read before it"
    guarantee = bool | SessionGuarantee
    also_reads = ("lost_writes", "linearizability")
    judges_windows = True
    needs_final_reads = False
    spans_keys = True
    key_holds = "values"
    first_anomaly = "by-prefix"
    rank = (
        Kind("read-your-writes", "Client does not see its own write"),
        Kind("monotonic-reads", "Client reads an older value than before"),
        Kind("monotonic-writes", "Writes of one client out of order"),
        Kind("writes-follow-reads", "Write visible without its cause"),
        "stale-read",
    )

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, SessionGuarantee)
        judged = is_guaranteed(history, self.name)
        most = JUDGED if judged else MEASURED
        if not judged:
            # The system guarantees no session guarantees, so violations are only counted. Count them as for a system with
            # a single replica, which the default options of `SessionGuarantee` describe.
            guarantee = SessionGuarantee(regular=bool(history.header.has_quorums))
        counts, found = SessionCounts(), Findings(self)
        if history.once(is_plain):
            plain = RegisterSessions(history, guarantee.kinds, found)
            plain.run()
            counts.reads, counts.reads_judged = plain.reads, plain.reads_judged
        else:
            for graph in version_graphs(history).values():
                _Judge(history, graph, guarantee, most, counts, found).run()
        scope = Scope.of_answers(history, "get").counting(counts.reads_judged, "reads")
        return conclude(history, self, found, _explain_undecided(counts, most), counts=counts, scope=scope)


def _explain_undecided(counts: SessionCounts, most: Limits) -> str:
    if not counts.reads_judged:
        return "no read had to show an earlier value, so nothing was tested"
    if counts.cut_short_keys:
        keys = plural.count(counts.cut_short_keys, "key was", "keys were")
        return f"{keys} judged only in part, because reads had to return more than {most.side_by_side} values at once"
    return ""


class Frontier:
    """The values that reads must show. An older value is dropped once a newer one is on at least as many replicas."""

    def __init__(self, graph: Graph) -> None:
        self._find_replaced = graph.descent.find_replaced
        self._excused = graph.removals
        self.musts: dict[Any, Owed] = {}
        self._reach: dict[Any, int] = {}
        """Maps each value to the highest number of primary replicas that are known to hold it."""
        self._reaches: set[int] = set()

    def add(self, answers: Iterable[Answer], now: int) -> None:
        """Adds the values of some answers. The last of them came at the event `now`."""
        musts, known, excused = self.musts, self._reach, self._excused
        has_grown = False
        for shown, reach, source in answers:
            for id in shown:
                # Reads need not show a value that may have been deleted.
                if known.get(id, -1) < reach and excused.get(id, NEVER) >= now:
                    known[id] = reach
                    musts.pop(id, None)
                    musts[id] = Owed(id, reach, source)
                    self._reaches.add(reach)
                    has_grown = True
        for id in [*musts] if excused else ():
            if excused.get(id, NEVER) < now:
                del musts[id]
        if has_grown and len(musts) > 1:
            for id in self._find_replaced(musts, musts) if len(self._reaches) == 1 else self._find_outdated():
                del musts[id]

    def _find_outdated(self) -> list[Any]:
        """Returns the values that a value on at least as many replicas has replaced."""
        musts = self.musts.values()
        return [
            id
            for reach in self._reaches
            for id in self._find_replaced(
                [must.id for must in musts if must.reach == reach],
                [must.id for must in musts if must.reach >= reach],
            )
        ]


class _Session:
    """The answers that one session has received for a key. Its frontier is computed only on demand."""

    def __init__(self, graph: Graph) -> None:
        self.answers: list[Answer] = []
        self._frontier = Frontier(graph)
        self._added = 0

    def list_musts(self, count: int) -> Mapping[Any, Owed]:
        """Returns what reads must show after the first `count` answers. `count` must never decrease."""
        # Add few answers at a time, because comparing distant writes is slow.
        for first in range(self._added, count, ANSWERS_AT_ONCE):
            answers = self.answers[first : min(first + ANSWERS_AT_ONCE, count)]
            self._frontier.add(answers, self.answers[count - 1][2].end)
        self._added = count
        return self._frontier.musts


class _Judge:
    """Judges one key. Goes through its events in order.

    No session knows more than all clients together. So single sessions matter only if a read lacks something that any
    client knew, which is rare.
    """

    def __init__(
        self,
        history: History,
        graph: Graph,
        guarantee: SessionGuarantee,
        most: Limits,
        counts: SessionCounts,
        found: Findings,
    ) -> None:
        self._session: Callable[[Operation], Process] = history.once(sessions_of)
        self._truncation = Truncation(history, graph)
        self._graph = graph
        self._guarantee = guarantee
        self._most = most
        self._counts = counts
        self._found = found
        self._find_missing = graph.descent.find_missing
        self._excused = graph.removals
        self._sessions: defaultdict[Process, _Session] = defaultdict(lambda: _Session(graph))
        self._all = Frontier(graph)
        self._reach_max = -1
        """The highest number of primary replicas that are known to hold the same value."""
        self._owed: dict[Any, list[Owed]] = {}
        """Maps each put to the older values that its client knew and did not replace. A read that shows the put must
        also show these values."""
        self._owed_number = 0
        self._puts: list[tuple[Any, _Session, int]] = []
        """The puts that `_owed` lacks so far: the id, the session, and the number of answers that it had received."""
        self._cut_short = False
        self._deletes = [delete for delete in graph.deletes if delete.type == "ok"]
        first = sorted(self._deletes, key=attrgetter("end"))
        self._removed = graph.first_to_replace((delete.end, graph.covers(delete)) for delete in first)
        """Maps each deleted value to the event at which the first of its deletes ended."""
        self._reported: set[tuple[str, Any]] = set()
        self._examined = 0
        self._compared = 0
        self._may_examine = True
        """Whether the limits allow further checks of "monotonic writes" and "writes follow reads"."""

    def run(self) -> None:
        began: dict[int, tuple[dict[Any, Owed], int]] = {}
        """What all clients knew when a read began."""
        for event, op in _order_events(self._graph):
            if event == op.index:
                if op.f == "get":
                    began[event] = self._all.musts.copy(), self._reach_max
                elif self._may_examine:
                    session = self._sessions[self._session(op)]
                    self._puts.append((op.invoke.value, session, len(session.answers)))
            else:
                self._judge_answer(op, began.pop(op.index, None))
            if self._cut_short:
                self._counts.cut_short_keys += 1
                break

    def _judge_answer(self, op: Operation, began: tuple[dict[Any, Owed], int] | None) -> None:
        """Judges a read. Remembers what any operation wrote or returned, because later reads must show it."""
        assert op.complete is not None, op
        reach, begun, end = self._guarantee.reach(op), self._graph.begun, op.end
        shown: dict[Any, None] = {}
        for id in (op.complete.meta.get("returned") if began is None else op.value) or ():
            # Leave out ids that had not been written yet, because another checker reports them.
            if id in begun and begun[id] < end:
                shown[id] = None
        if began is not None:
            self._read(op, shown, self._guarantee.n - reach, *began)
            if not self._guarantee.blocking:
                shown = {}
        elif op.f == "put":
            shown[op.invoke.value] = None
        answer = shown, reach, op
        self._sessions[self._session(op)].answers.append(answer)
        if shown:
            self._all.add((answer,), end)
            if reach > self._reach_max:  # noqa: PLR1730 # max() is slow in the hot path
                self._reach_max = reach
            if len(self._all.musts) > self._most.side_by_side:
                self._cut_short = True

    def _list_musts(self, session: _Session, count: int) -> Mapping[Any, Owed]:
        musts = session.list_musts(count)
        self._cut_short |= len(musts) > self._most.side_by_side
        return musts

    def _complete_owed(self) -> None:
        for id, session, count in self._puts:
            musts = self._list_musts(session, count)
            if missing := self._find_missing(musts, self._graph.contexts[id]):
                self._owed[id] = [musts[v] for v in missing]
                self._owed_number += len(missing)
            self._cut_short |= self._owed_number > OWED_MAX
            if self._cut_short:
                break
        self._puts.clear()

    def _report(
        self,
        kind: str,
        subject: Any,
        read: Operation,
        source: Operation,
        id: Any,
        later: Operation | None = None,
    ) -> None:
        """Reports each violation only once."""
        if kind in (*self._guarantee.kinds, "stale-read") and (kind, subject) not in self._reported:
            self._reported.add((kind, subject))
            if id in (read.value or ()) and self._truncation.explains(id, read):
                self._counts.truncated_anomalies += 1
                return
            put = self._graph.puts[id]
            witness = [op.index for op in (read, source, put, later) if op is not None]
            self._found.add(kind, witness, explain_session, kind, read, source, put, later)

    def _read(
        self, read: Operation, shown: Collection[Any], enough: int, began: Mapping[Any, Owed], reach_max: int
    ) -> None:
        """If more than `enough` primary replicas hold a value, the read has asked at least one of them."""
        self._counts.reads += 1
        self._counts.reads_judged += 0 <= reach_max > enough
        lacking = self._find_lacking(read, shown, enough, began.values())
        session = self._sessions[self._session(read)]
        # If operations are nested, a session may get an answer while its read is running.
        if lacking or (session.answers and session.answers[-1][2].end > read.index):
            self._complete_owed()
            musts = self._list_musts(session, len(session.answers))
            for must in self._find_lacking(read, shown, enough, musts.values()):
                own = self._session(self._graph.puts[must.id]) == self._session(read)
                kind = "read-your-writes" if own else "monotonic-reads"
                self._report(kind, (read.process, must.id), read, must.source, must.id)
        for id in shown:
            if self._removed.get(id, NEVER) < read.index:
                self._report_undone_delete(read, id, enough)
        if lacking:
            if self._guarantee.regular:
                for must in lacking:
                    self._report("stale-read", must.id, read, must.source, must.id)
            self._out_of_order(read, shown, enough)

    def _find_lacking(
        self, read: Operation, shown: Collection[Any], enough: int, musts: Iterable[Owed]
    ) -> list[Owed]:
        """Returns the values that the read had to show, but neither shows nor has replaced."""
        due = self._select_due(read, shown, enough, musts)
        return [due[id] for id in self._find_missing(due, shown)] if due else []

    def _select_due(
        self, read: Operation, shown: Collection[Any], enough: int, musts: Iterable[Owed]
    ) -> dict[Any, Owed]:
        """Returns the values that the read had to show, except those in `shown`."""
        due: dict[Any, Owed] = {}
        for must in musts:
            if must.id not in shown and must.reach > enough and self._excused.get(must.id, NEVER) > read.end:
                due[must.id] = must
        return due

    def _report_undone_delete(self, read: Operation, id: Any, enough: int) -> None:
        """Reports that the read shows the value `id`, although a delete had removed it before."""
        first, last = (
            bisect_left(self._deletes, index, key=attrgetter("index"))
            for index in (self._graph.deleted[id], read.index)
        )
        for delete in self._deletes[first:last]:
            own = self._session(delete) == self._session(read)
            if (
                delete.end < read.index
                and (own or self._guarantee.regular)
                and self._guarantee.reach(delete) > enough
                and not self._find_missing((id,), self._graph.covers(delete))
            ):
                kind, subject = ("read-your-writes", (read.process, id)) if own else ("stale-read", id)
                self._report(kind, subject, read, delete, id)

    def _out_of_order(self, read: Operation, shown: Collection[Any], enough: int) -> None:
        """Reports values that became visible out of order: the read shows a value, but lacks an older one that its writer
        knew.
        """
        if not self._may_examine:
            self._counts.unexamined += 1
            return
        self._examined += 1
        below = self._graph.closure(shown)
        for id, owed in self._owed.items():
            if id not in below or (put := self._graph.puts[id]).process == read.process:
                continue
            self._compared += len(owed)
            for must in self._select_due(read, below, enough, owed).values():
                if must.source.end < read.index:
                    own = self._session(self._graph.puts[must.id]) == self._session(put)
                    kind = "monotonic-writes" if own else "writes-follow-reads"
                    self._report(kind, (id, must.id), read, must.source, must.id, put)
        self._may_examine = self._examined < self._most.examined and self._compared < COMPARED_MAX


def explain_session(
    kind: str, read: Operation, source: Operation, put: Operation, later: Operation | None
) -> Anomaly:
    """Describes a read that violates a session guarantee.

    There are two cases:

    - The read lacks the value of `put`, although `source` had written or returned it before. If `later` is given, the
      read shows the value of `later`, and the client that wrote it knew the missing value.
    - The read shows the value of `put`, although the delete `source` had removed it.
    """
    key, id = read.key, put.invoke.value
    earlier: Step = (
        source,
        f"ended before the read began, and {'wrote' if source is put else 'returned'} {id}",
    )
    did = "had written" if source is put else "had read"
    message = f"{LABELS[kind]}: get of {key} by client {read.process} (event {read.index}) "
    if id in read.value:
        message += f"returned {id}, which a delete (event {source.index}) had removed before"
        steps = [
            (read, f"returned {id} again"),
            (source, f"removed {id}, and was acknowledged before the read began"),
        ]
    elif later is None:
        who = "the same client" if source.process == read.process else "another client"
        message += (
            f"returned {ids(read.value)} and missed {id}, which {who} {did} before (event {source.index})"
        )
        steps = [(read, f"does not show {id}"), earlier]
    else:
        shown = later.invoke.value
        message += (
            f"shows {shown} (event {later.index}) but not {id}, which client {later.process} {did} "
            f"before that (event {source.index})"
        )
        steps = [(read, f"shows {shown} or a newer value, but not {id}"), (later, f"wrote {shown}"), earlier]
    if source is not put:
        steps.append((put, f"wrote {id}"))
    return anomaly(kind, key, message, steps)


def _order_events(graph: Graph) -> list[tuple[int, Operation]]:
    """Returns the start of each read and put, and the end of each acknowledged operation, as (event, operation)."""
    reads = [reply.op for reply in graph.replies if reply.op.f == "get"]
    puts = [put for put in graph.puts.values() if put.possible]
    events = [(op.index, op) for op in reads + puts]
    events += [(op.end, op) for op in reads + puts + graph.deletes if op.type == "ok"]
    return sorted(events, key=itemgetter(0))
