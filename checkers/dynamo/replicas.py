"""Checks each replica by itself while it runs: it never forgets or goes back (setbacks.py), and holds only possible values.

A quorum read hides what one replica does wrong, and repairs soon undo it. So the clients may see nothing until a second
replica fails too.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any

from sunder.checkers.dynamo.holdings import Holdings, SiblingHoldings, holdings_of
from sunder.checkers.dynamo.setbacks import Setbacks
from sunder.checkers.dynamo.sightings import ReplicaChecker, Sighting, Sightings
from sunder.checkers.guarantees import REPLICATION
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.overwrites import UNORDERED, order_of
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.verdict import Anomaly, Findings, Step, Verdict, anomaly, ids, is_guaranteed, value_text
from sunder.history.history import NEVER, History
from sunder.timeline.observations import STORED

RELATIVES = {
    "forgotten-write": ("lost_writes", "linearizability"),
    "went-back": ("lost_writes", "linearizability", "resurrection"),
    "phantom": ("lost_writes", "linearizability"),
    "duplicate": ("siblings",),
    "false-concurrency": ("siblings",),
}
"""The checkers that would report each kind if it reached the clients. It counts if one is guaranteed, and none is waived."""


class Replicas(ReplicaChecker):
    name = "replicas"
    claim = "no replica forgets a write, goes back to an older value, or holds an impossible one"
    rank = (
        Kind("forgotten-write", "Forgotten write", Category.DIVERGENCE),
        Kind("went-back", "Replica went back", Category.DIVERGENCE),
        Kind("phantom", "Phantom value"),
        Kind("duplicate", "Duplicate sibling"),
        Kind("false-concurrency", "False siblings"),
    )

    @classmethod
    def notices(cls, history: History) -> bool:
        return is_guaranteed(history, REPLICATION) and bool(history.select_observations(STORED))

    def check(self, history: History) -> Verdict:
        kinds, found, judged = self._select_kinds(history), Findings(self), list[str]()
        setbacks, graphs = history.once(Setbacks), version_graphs(history)
        for each in setbacks.found[False]:
            if (kind := "forgotten-write" if each.older is None else "went-back") in kinds:
                found.add(kind, [each.after.probe.index], setbacks.explain, kind, each, key=each.write.key)
        for key, own in history.once(Sightings).of_key.items() if kinds else ():
            holdings, looks = (
                holdings_of(history, graphs[key]),
                [e for e in own if e.probe.f == STORED and e.ids],
            )
            judged += (each.node for each in looks)
            first = {a.kind: a for seen in reversed(looks) for a in _find_impossible(holdings, seen)}
            found.include(each for kind, each in first.items() if kind in kinds)
        return self.conclude(history, found, judged, "no replica has shown a value while the run lasted")

    def _select_kinds(self, history: History) -> set[str]:
        header = history.header
        waived = () if self.name in header.checkers else header.waived
        kinds = {
            kind
            for kind, names in RELATIVES.items()
            if any(is_guaranteed(history, name) for name in names)
            and not any(name in waived for name in names)
        }
        may_lose = history.once(order_of) == UNORDERED
        return kinds - {"forgotten-write", "went-back"} if may_lose else kinds


def _find_impossible(holdings: Holdings, seen: Sighting) -> Iterator[Anomaly]:
    graph = holdings.graph

    def describe(kind: str, title: str, why: str, *values: Any) -> Anomaly:
        shown = f"{seen.node} stores {ids(seen.ids)} for {graph.key}"
        steps: list[Step] = [(seen.probe, shown), *((graph.puts[id], f"wrote {id}") for id in values)]
        message = f"{title}: {shown} (event {seen.probe.index}), although {why}"
        return anomaly(kind, graph.key, message, steps, node=seen.node)

    for id in seen.ids:
        if (graph.puts[id].index if id in graph.puts else NEVER) > seen.probe.end:
            yield describe(
                "phantom", "Phantom value", f"no client had written {value_text(id)}", *islice(graph.puts, 1)
            )
    if len(seen.ids) < 2 or not isinstance(holdings, SiblingHoldings):
        return
    for id in (id for id in dict.fromkeys(seen.ids) if seen.ids.count(id) > 1 and id in graph.puts):
        yield describe("duplicate", "Duplicate sibling", f"{id} was written once", id)
    for id in graph.descent.find_replaced(seen.ids, seen.ids):
        if not holdings.may_be_truncated(id, seen):
            newer = next(each for each in seen.ids if graph.descent(each, id))
            yield describe("false-concurrency", "False siblings", f"{newer} had replaced {id}", id, newer)
