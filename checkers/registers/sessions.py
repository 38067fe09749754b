"""Checks the session guarantees: read your writes, monotonic reads, monotonic writes, writes follow reads.

Each key is judged separately. A read must return the value that its session wrote or read before, or a newer one. This
applies only if the read and the earlier operation used a common home replica. This file judges stores that keep
siblings, and checkers/registers/register_sessions.py judges plain registers.

Source: Terry et al., "Session guarantees for weakly consistent replicated data", 1994.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.guarantees import SessionGuarantee, guarantee_of
from sunder.checkers.registers.overwrites import is_plain, sessions_of
from sunder.checkers.registers.register_sessions import LABELS, RegisterSessions
from sunder.checkers.registers.version_graph import Descent, Graph, version_graphs
from sunder.checkers.verdict import Anomaly, Findings, Step, Verdict, anomaly, conclude, ids, is_guaranteed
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


class Owed(msgspec.Struct, frozen=True):
    """A value that later reads must show, because the operation `source` wrote or returned it.

    At least `reach` home replicas hold it.
    """

    id: Any
    reach: int
    source: Operation


class Sessions:
    name = "sessions"
    rank = ("read-your-writes", "monotonic-reads", "monotonic-writes", "writes-follow-reads", "stale-read")

    def check(self, history: History) -> Verdict:
        guarantee = guarantee_of(history, self.name, SessionGuarantee)
        judged = is_guaranteed(history, self.name)
        most = JUDGED if judged else MEASURED
        if not judged:
            # The system guarantees no session guarantees, so violations are only counted. Count them as for a system with
            # a single replica, which the default options of `SessionGuarantee` describe.
            guarantee = SessionGuarantee(regular=bool(history.header.has_quorums))
        counts, found = SessionCounts(), Findings(self.rank)
        if history.once(is_plain):
            plain = RegisterSessions(history, guarantee.kinds, found)
            plain.run()
            counts.reads, counts.reads_judged = plain.reads, plain.reads_judged
            return conclude(history, self, found, _explain_undecided(counts, most), counts=counts)
        for graph in version_graphs(history).values():
            wrong = Findings(self.rank) if graph.truncated else found
            _Judge(graph, guarantee, most, counts, wrong, history.once(sessions_of)).run()
            if graph.truncated:
                counts.truncated_anomalies += wrong.kinds.total()
        return conclude(history, self, found, _explain_undecided(counts, most), counts=counts)


def _explain_undecided(counts: SessionCounts, most: Limits) -> str:
    if not counts.reads_judged:
        return "no read had to show an earlier value, so nothing was tested"
    if counts.cut_short_keys:
        keys = f"{counts.cut_short_keys} key{'s were' if counts.cut_short_keys > 1 else ' was'}"
        return f"{keys} judged only in part, because reads had to return more than {most.side_by_side} values at once"
    return ""


class Frontier:
    """The values that reads must show. An older value is dropped once a newer one is on at least as many replicas."""

    def __init__(self, covers: Descent, excused: dict[Any, int]) -> None:
        self._covers = covers
        self._excused = excused
        self.musts: dict[Any, Owed] = {}
        self._reach: dict[Any, int] = {}
        """Maps each value to the highest number of home replicas that are known to hold it."""

    def add(self, musts: list[Owed], now: int) -> None:
        """Adds the values that an operation showed. The operation ended at the event `now`."""
        if excused := self._excused:
            # Reads need not show a value that may have been deleted.
            for id in [id for id in self.musts if excused.get(id, NEVER) < now]:
                del self.musts[id]
            musts = [must for must in musts if excused.get(must.id, NEVER) >= now]
        for must in musts:
            if self._reach.get(must.id, -1) < must.reach:
                self._reach[must.id] = must.reach
                self._add(must)

    def _add(self, must: Owed) -> None:
        covers = self._covers
        replaced: list[Any] = []
        for id, other in self.musts.items():
            if other.reach >= must.reach and covers(id, must.id):
                return
            if other.reach <= must.reach and (id == must.id or covers(must.id, id)):
                replaced.append(id)
        for id in replaced:
            del self.musts[id]
        self.musts[must.id] = must


class _Judge:
    """Judges one key. Goes through its events in order."""

    def __init__(
        self,
        graph: Graph,
        guarantee: SessionGuarantee,
        most: Limits,
        counts: SessionCounts,
        found: Findings,
        session: Callable[[Operation], Process],
    ) -> None:
        self._session = session
        self._graph = graph
        self._guarantee = guarantee
        self._most = most
        self._counts = counts
        self._found = found
        self._covers = Descent(graph)
        self._excused = graph.removals()
        self._sessions: dict[Process, Frontier] = {}
        self._all = Frontier(self._covers, self._excused)
        self._reach_max = -1
        """The highest number of home replicas that are known to hold the same value."""
        self._owed: dict[Any, list[Owed]] = {}
        """Maps each put to the older values that its client knew and did not replace. A read that shows the put must
        also show these values."""
        self._owed_number = 0
        self._cut_short = False
        self._deletes = [delete for delete in graph.deletes if delete.type == "ok"]
        first = sorted(self._deletes, key=lambda delete: delete.end)
        self._removed = graph.first_to_replace((delete.end, graph.covers(delete)) for delete in first)
        """Maps each deleted value to the event at which the first of its deletes ended."""
        self._reported: set[tuple[str, Any]] = set()
        self._examined = 0
        self._compared = 0

    def run(self) -> None:
        began: dict[int, tuple[list[Owed], int]] = {}
        for _, step, op in sorted(_steps(self._graph), key=lambda s: s[:2]):
            if step == ANSWERED:
                if op.f == "get":
                    self._read(op, *began.pop(op.index))
                self._tell(op)
            elif op.f == "get":
                began[op.index] = list(self._all.musts.values()), self._reach_max
            elif op.possible:
                self._owe(op)
            if self._cut_short:
                self._counts.cut_short_keys += 1
                break

    def _select_known_ids(self, op: Operation) -> list[Any]:
        """Returns the ids in an answer. Leaves out ids that had not been written yet, because another checker reports
        them.
        """
        shown = op.value if op.f == "get" else op.meta.get("returned")
        graph = self._graph
        return [v for v in dict.fromkeys(shown or ()) if v in graph.contexts and graph.puts[v].index < op.end]

    def _tell(self, op: Operation) -> None:
        """Remembers what this operation wrote or returned, because later reads must show it."""
        reach = self._guarantee.reach(op)
        session = self._sessions.setdefault(self._session(op), Frontier(self._covers, self._excused))
        shown = self._select_known_ids(op) if op.f != "get" or self._guarantee.blocking else []
        if op.f == "put":
            shown.append(op.invoke.value)
        musts = [Owed(id, reach, op) for id in shown]
        session.add(musts, op.end)
        self._all.add(musts, op.end)
        if musts:
            self._reach_max = max(self._reach_max, reach)
        self._cut_short |= max(len(session.musts), len(self._all.musts)) > self._most.side_by_side

    def _owe(self, put: Operation) -> None:
        session = self._sessions.get(self._session(put))
        if session is None or not session.musts:
            return
        replaced = self._covers.shown_by(self._graph.contexts[put.invoke.value])
        if owed := [m for m in session.musts.values() if not replaced(m.id)]:
            self._owed[put.invoke.value] = owed
            self._owed_number += len(owed)
            self._cut_short |= self._owed_number > OWED_MAX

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
            put = self._graph.puts[id]
            witness = [op.index for op in (read, source, put, later) if op is not None]
            self._found.add(kind, witness, explain_session, kind, read, source, put, later)

    def _read(self, read: Operation, began: list[Owed], reach_max: int) -> None:
        shown = self._select_known_ids(read)
        shows = self._covers.shown_by(shown)
        guarantee = self._guarantee
        enough = guarantee.n - guarantee.reach(read)
        """If more than `enough` home replicas hold a value, the read has asked at least one of them."""
        self._counts.reads += 1
        self._counts.reads_judged += 0 <= reach_max > enough

        def lacks(must: Owed) -> bool:
            return must.reach > enough and self._excused.get(must.id, NEVER) > read.end and not shows(must.id)

        session = self._sessions.get(self._session(read))
        for must in filter(lacks, session.musts.values() if session is not None else ()):
            own = self._session(self._graph.puts[must.id]) == self._session(read)
            kind = "read-your-writes" if own else "monotonic-reads"
            self._report(kind, (read.process, must.id), read, must.source, must.id)
        for id in shown:
            if self._removed.get(id, NEVER) < read.index:
                self._report_undone_delete(read, id, enough)
        if lacking := [*filter(lacks, began)]:
            if guarantee.regular:
                for must in lacking:
                    self._report("stale-read", must.id, read, must.source, must.id)
            self._out_of_order(read, shown, lacks)

    def _report_undone_delete(self, read: Operation, id: Any, enough: int) -> None:
        """Reports that the read shows the value `id`, although a delete had removed it before."""
        for delete in self._deletes:
            own = self._session(delete) == self._session(read)
            if (
                delete.end < read.index
                and (own or self._guarantee.regular)
                and self._guarantee.reach(delete) > enough
                and self._covers.shown_by(self._graph.covers(delete))(id)
            ):
                kind, subject = ("read-your-writes", (read.process, id)) if own else ("stale-read", id)
                self._report(kind, subject, read, delete, id)

    def _out_of_order(self, read: Operation, shown: list[Any], lacks: Callable[[Owed], bool]) -> None:
        """Reports values that became visible out of order: the read shows a value, but lacks an older one that its writer
        knew.
        """
        if self._examined == self._most.examined or self._compared >= COMPARED_MAX:
            self._counts.unexamined += 1
            return
        self._examined += 1
        below = self._graph.closure(shown)
        for id, owed in self._owed.items():
            if id not in below or (put := self._graph.puts[id]).process == read.process:
                continue
            self._compared += len(owed)
            for must in owed:
                if must.source.end < read.index and lacks(must):
                    own = self._session(self._graph.puts[must.id]) == self._session(put)
                    kind = "monotonic-writes" if own else "writes-follow-reads"
                    self._report(kind, (id, must.id), read, must.source, must.id, put)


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


BEGAN, ANSWERED = 0, 1


def _steps(graph: Graph) -> Iterator[tuple[int, int, Operation]]:
    """Yields the start of each read and put, and the end of each acknowledged operation, as (event, BEGAN or ANSWERED,
    operation)."""
    for reply in graph.replies:
        if reply.op.f == "get":
            yield reply.op.index, BEGAN, reply.op
            yield reply.op.end, ANSWERED, reply.op
    for put in graph.puts.values():
        yield put.index, BEGAN, put
        if put.type == "ok":
            yield put.end, ANSWERED, put
    for delete in graph.deletes:
        if delete.type == "ok":
            yield delete.end, ANSWERED, delete
