"""Finds the copies of one write in the files and messages of any database.

A copy is a place in a file where the key appears next to the written value, or next to a later value. The format of the
files is unknown, so the search can miss copies. So this write or similar ones (the controls) must be found on enough
nodes; otherwise, the search gives up.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import partial
from itertools import chain, islice
from typing import NamedTuple

from sunder.harness.common.wording import integer
from sunder.harness.explain import payloads
from sunder.harness.explain.case import VALUES_MAX, Case, list_values
from sunder.harness.explain.conversations import SEARCHED_MAX
from sunder.harness.explain.life.files import Files, Span
from sunder.harness.explain.life.replica_lanes import EMPTY, Moment, Record, Version
from sunder.harness.explain.values import Pattern
from sunder.history.capture import Event
from sunder.history.history import NEVER, Operation
from sunder.history.values import as_mapping
from sunder.nemeses.harm import Harm

CONTROLS_MAX, CONTROL_NS = 8, 2_000_000_000
CONTROLS_MIN = 3
"""The number of control writes that must be on equally many nodes to show that a database keeps fewer copies than a majority."""
STAGES = {
    "synced": "{} had synced it",
    "written": "{} had written it without a completed sync",
    "replaced": "{} had a value that may have replaced it",
    "destroyed": "no legible copy was left on {}",
    "nameless": "{} had written it only to a deleted file",
    "received": "{} had only received it",
    "": "no copy was seen on {}",
}
"""The stages that a write can have reached on a node, each with its wording."""
ILLEGIBLE = (
    "sunder cannot follow the copies of this write, because it finds keys with their values in the files of too few "
    "nodes. The files may be compressed, encrypted, or written through memory. Turn that off, if the database can."
)
UNKNOWN_FORMAT = (
    "sunder cannot follow the copies of this write. The nodes' files seem to have keys and values, but sunder cannot "
    "tell where each of them ends. Give the database a `Diagnostics.decode` that returns them as words."
)


class Ledger:
    """The copies of one write on each node, until `end_ns`. With `decodes`, it also looks into encoded values."""

    def __init__(self, case: Case, write: Operation, end_ns: int, *, decodes: bool) -> None:
        self._traffic, self._events, self._decodings = case.traffic, case.events, SEARCHED_MAX * decodes
        self.write = write
        every = case.list_writes(write.key) if write.f == "put" else []
        rivals = [o for o in every if o.index != write.index and (o.type != "ok" or o.end > write.index)]
        later = list_values(o for o in rivals if o.index > write.end)
        self._exact = Pattern(write.key, [write.invoke.value])
        self._later = Pattern(write.key, [write.invoke.value, *later])
        self._rivals = Pattern(write.key, [write.invoke.value, *list_values(rivals)])
        """A concurrent write may have replaced this one, but only on a node that had it."""
        self.sees_replacement = len(rivals) <= VALUES_MAX and all(o.f != "delete" for o in rivals)
        """True if the search can recognize every write that may have replaced this one: none is a delete, and they are few enough."""
        find_cut_ns = partial(find_fault_ns, case, Harm.UNSYNCED_LOST) if case.is_partial else None
        self.holders = {
            node: Files(case.events, self._locate_copies, find_cut_ns) for node in case.traffic.nodes
        }
        self.received: dict[str, int] = {}
        """The first message that has brought the value to each node."""
        self.period = case.traffic.between(write.invoke.time, end_ns)
        for at in self.period:
            event = case.events[at]
            is_first = event.target in self.holders and event.target not in self.received
            if not event.is_message and event.node in self.holders:
                self.holders[event.node].apply(at)
            elif (
                event.is_message and is_first and event.done_ns is not None and self._locate(at, self._exact)
            ):
                self.received[event.target] = at

    def list_holders(self, at: int) -> list[str]:
        return [node for node, each in self.holders.items() if each.holds(at)]

    def count_reached(self, *, in_files: bool) -> int:
        if in_files:
            return sum(bool(each.copies) or each.nameless is not None for each in self.holders.values())
        return len(self.received)

    def find_stage(self, node: str, at: int) -> str:
        """Returns the key in STAGES that says how far the write had come on a node at the event `at`."""
        holder, at_ns = self.holders[node], self._events[at].at_ns
        if live := [each for each in holder.copies if each.written <= at < each.destroyed]:
            if not (exact := [each for each in live if each.is_exact]):
                return "replaced"
            return "synced" if any(each.synced_ns <= at_ns for each in exact) else "written"
        if any(each.written <= at for each in holder.copies):
            return "destroyed"
        if holder.nameless is not None and holder.nameless <= at:
            return "nameless"
        has_arrived = node in self.received and self._traffic.read_arrival_ns(self.received[node]) <= at_ns
        return "received" if has_arrived else ""

    def describe_stages(self, at: int) -> str:
        stages: dict[str, list[str]] = {}
        for node in self.holders:
            stages.setdefault(self.find_stage(node, at), []).append(node)
        return "; ".join(
            words.format(", ".join(stages[each])) for each, words in STAGES.items() if each in stages
        )

    def list_moments(self) -> list[Moment]:
        """Returns when each node wrote its first copy, and when its last one was destroyed."""
        found, record = list[Moment](), Record((Version(self.write.invoke.value),))
        for node, holder in self.holders.items():
            if (at := next((each.written for each in holder.copies if each.is_exact), None)) is not None:
                found.append(Moment(self._events[at].at_ns, node, "disk write", record, at))
                if (at := holder.destroyed) != NEVER:
                    found.append(Moment(self._events[at].at_ns, node, "disk loss", EMPTY, at))
        return sorted(found, key=lambda each: each.event or 0)

    def _locate_copies(self, at: int, has_copy: bool) -> dict[Span, bool]:
        spans = self._locate(at, self._rivals if has_copy else self._later)
        exact = self._locate(at, self._exact) if spans else spans
        return {each: each in exact for each in spans}

    def _locate(self, at: int, pattern: Pattern) -> list[tuple[int, int]]:
        content = self._events[at].content
        may_decode = self._decodings and payloads.may_have(content, pattern.key)
        if (found := pattern.locate(content)) or not may_decode:
            return found
        self._decodings -= 1
        start = max(0, content.find(pattern.key))
        return [(start, start + 1)] if self._traffic.has_value(at, pattern) else []


class Search(NamedTuple):
    """What the search for a write has found."""

    ledger: Ledger | None
    """None if neither files nor messages are legible."""
    required: int = 0
    """How many nodes must have the write."""
    in_files: bool = False
    lacks: str = ""


def search(case: Case, write: Operation, end_ns: int) -> Search:
    """Follows a write in the files if they are legible, and otherwise in the messages."""
    if not case.traffic.between(-NEVER, write.invoke.time):
        return Search(
            None, lacks="The capture has lost its beginning, which has the write: shrink the run first."
        )
    required = _count_required(case, write)
    if usual := _count_usual(case, write):
        required = min(required, usual)
    for in_files, decodes in ((True, False), (True, True), (False, True)):
        ledger = Ledger(case, write, end_ns, decodes=decodes)
        controls = (
            Ledger(case, o, o.end_ns + CONTROL_NS, decodes=decodes) for o in list_controls(case, write)
        )
        if any(each.count_reached(in_files=in_files) >= required for each in chain([ledger], controls)):
            has_files = not in_files and any(case.events[at].kind == "write" for at in ledger.period)
            return Search(
                ledger, required, in_files, _describe_obstacle(case, write, required) if has_files else ""
            )
    has_files = any(each.kind == "write" for each in case.events)
    return Search(None, lacks=_describe_obstacle(case, write, required) if has_files else "")


def _describe_obstacle(case: Case, write: Operation, required: int) -> str:
    """Says why the files show too few copies, both of this write and of its controls."""
    for each in (write, *list_controls(case, write)):
        pattern = Pattern(each.key, [each.invoke.value])
        events = (case.events[at] for at in case.traffic.between(each.invoke.time, each.end_ns + CONTROL_NS))
        if len({e.node for e in events if e.kind == "write" and pattern.may_match(e.content)}) >= required:
            return UNKNOWN_FORMAT
    return ILLEGIBLE


def find_fault_ns(case: Case, harm: Harm, event: Event) -> int:
    """Returns when a fault with one of these harms next began or ended on the node of an event, or NEVER.

    A node may still write after its power is cut, but no sync completes until its restart.
    """
    own = (each for each in case.faults if each.harm & harm and event.node in each.effects)
    times = (time for each in own for time in (each.start_ns, each.find_last_ns(event.node)))
    return min((each for each in times if each >= event.at_ns), default=NEVER)


def list_controls(case: Case, write: Operation) -> Iterator[Operation]:
    """Yields the controls: nearby acknowledged writes of the same kind as this one, the earlier ones first."""
    clients = case.run.clients
    own = bisect_left(clients.index, write.index)
    rows = chain(range(own)[::-1][:SEARCHED_MAX], range(own + 1, len(clients))[:SEARCHED_MAX])
    similar = (o for o in map(clients.operation, rows) if (o.f, o.type) == (write.f, "ok"))
    return islice(similar, CONTROLS_MAX)


def _count_usual(case: Case, write: Operation) -> int:
    """Returns the number of nodes on which each control write is stored.

    Returns 0 if the controls are too few or disagree, or if the run has an explicit write quorum W.
    """
    if "w" in write.invoke.meta or any(case.run.history.select_observations("quorums")):
        return 0
    ledgers = (Ledger(case, o, o.end_ns + CONTROL_NS, decodes=False) for o in list_controls(case, write))
    counts = [each.count_reached(in_files=True) for each in ledgers]
    return counts[0] if len(counts) >= CONTROLS_MIN and len({*counts}) == 1 else 0


def _count_required(case: Case, write: Operation) -> int:
    """Returns how many nodes must have a write: its W, or else a majority."""
    quorums = next(iter(case.run.history.select_observations("quorums")), None)
    usual = as_mapping(quorums.value).get("w") if quorums else None
    return integer(write.invoke.meta.get("w", usual)) or len(case.traffic.nodes) // 2 + 1
