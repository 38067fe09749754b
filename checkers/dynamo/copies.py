"""Checks that each acknowledged write has as many copies as the database declares, from its acknowledgement on.

A repair soon spreads a write that only one node holds. But until then, the loss of that node would lose it.

The checker counts the replicas that certainly lack a write. All others count as copies, also those that were not read or
were wiped. A replica must never forget, so the sightings need not be simultaneous.

With strict quorums, each sighting counts. Otherwise, a node may hold a copy that no sighting shows: as a hint, or in a
queue of writes that it has yet to apply. It then lacks a write only in these cases:

- It was dead or paused for as long as the write lasted.
- It was cut off from the client's node for that long. A client may send its write past the partition, as token-aware
  drivers do. So the client's side must already show the write when the node lacks it.

No time proves a lack, because nothing says how long a queue may take.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from sunder.checkers.dynamo.holdings import Holdings, holdings_of
from sunder.checkers.dynamo.sightings import ReplicaChecker, Sighting, Sightings
from sunder.checkers.guarantees import REPLICATION
from sunder.checkers.kinds import Category, Kind
from sunder.checkers.registers.overwrites import write_text
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.verdict import Anomaly, Findings, Step, Verdict, anomaly, ids
from sunder.history import plural
from sunder.history.history import History, Operation, get_guarantee_options
from sunder.nemeses.harm import TAKES_AWAY
from sunder.timeline.episodes import Episode, Span
from sunder.timeline.observations import STORED
from sunder.timeline.steps import list_links

WRITES_MAX = 8
"""A sighting is searched for this many of the latest writes before it."""

STOPPING = ("kill", "power-loss", "pause")
"""The faults after which a node certainly does nothing."""


class _Lack(NamedTuple):
    """The proof that a replica lacks a write: a sighting, a fault, or both."""

    seen: Sighting | None
    absence: Episode | None
    """The fault that kept the write from the node."""
    crash: Episode | None = None
    """A crash of the node between the write and the sighting."""


class Copies(ReplicaChecker):
    name = "copies"
    claim = "each acknowledged write has the declared number of copies"
    rank = (Kind("too-few-copies", "Too few copies", Category.DIVERGENCE),)

    @classmethod
    def notices(cls, history: History) -> bool:
        is_declared = get_guarantee_options(history, REPLICATION).get("copies")
        return bool(is_declared and history.select_observations(STORED))

    def check(self, history: History) -> Verdict:
        sightings, graphs = history.once(Sightings), version_graphs(history)
        found, judged = Findings(self), list[str]()
        for key, replicas in sightings.replicas.items() if sightings.guarantee.copies else ():
            if key not in sightings.of_key:
                continue
            count = _Count(history, holdings_of(history, graphs[key]), replicas)
            for write, later in count.group_by_write(sightings.of_key[key]):
                judged += {each.node for each in later}
                lacks = count.find_lacks(write, later)
                if len(count.nodes) - len(lacks) < count.owed:
                    found.add("too-few-copies", [write.index], count.explain, write, lacks, key=key)
        return self.conclude(history, found, judged, "no replica was read after an acknowledged write")


class _Cut(NamedTuple):
    partition: Episode
    side: Sequence[str]
    """The nodes that the client's node could still reach, and itself."""


class _Count:
    """Counts the copies of the writes of one key."""

    def __init__(self, history: History, holdings: Holdings, replicas: Sequence[str]) -> None:
        self._history, self._holdings, self._sightings = history, holdings, history.once(Sightings)
        header, guarantee = history.header, self._sightings.guarantee
        others = [node for node in header.nodes if node not in (*replicas, *header.supporting)]
        self._fallbacks = [] if guarantee.strict else others
        self.nodes = [*replicas, *self._fallbacks]
        """Those whose copies count."""
        self.owed = min(guarantee.copies, len(replicas))

    def group_by_write(self, sightings: Sequence[Sighting]) -> Iterator[tuple[Operation, list[Sighting]]]:
        """Yields acknowledged writes with sightings after them. A write with its own quorum owes another number."""
        graph = self._holdings.graph
        writes = (*graph.acknowledged.values(), *(each for each in graph.deletes if each.type == "ok"))
        usual = sorted(
            (e for e in writes if e.invoke.meta.keys().isdisjoint(("w", "pw"))), key=attrgetter("end")
        )
        later = defaultdict[int, list[Sighting]](list)
        for seen in sightings:
            ended = bisect_right(usual, seen.began_ns, key=attrgetter("end_ns"))
            for at in range(max(0, ended - WRITES_MAX), ended):
                later[at].append(seen)
        return ((usual[at], own) for at, own in later.items())

    def find_lacks(self, write: Operation, later: Sequence[Sighting]) -> dict[str, _Lack]:
        """Returns the nodes that certainly had no copy."""
        lacks = {node: _Lack(None, stop) for node in self.nodes if (stop := self._find_stop(write, node))}
        for seen in (each for each in later if each.node not in lacks):
            if self._holdings.lacks(write, seen) and (lack := self._prove(write, seen, later)):
                lacks[seen.node] = lack
        if any(
            each.seen and each.absence for each in lacks.values()
        ):  # so the client has not bypassed the partition
            others = (node for node in self._fallbacks if node not in lacks)
            cuts = {node: self._find_cut(write, node) for node in others}
            lacks |= {node: _Lack(None, cut.partition) for node, cut in cuts.items() if cut}
        return {node: lacks[node] for node in self.nodes if node in lacks}

    def _prove(self, write: Operation, seen: Sighting, later: Sequence[Sighting]) -> _Lack | None:
        """Returns the proof, unless the node may have held a copy that this sighting does not show."""
        sightings, span = self._sightings, Span(write.invoke.time, seen.end_ns)
        crash, cut = sightings.find_crash(seen.node, span), self._find_cut(write, seen.node)
        if sightings.may_be_reset(seen.node, span) or (crash and not sightings.guarantee.durable):
            return None
        is_due = sightings.guarantee.strict or (cut and self._has_stayed(write, cut, seen, later))
        return _Lack(seen, cut.partition if cut else None, crash) if is_due else None

    def _has_stayed(self, write: Operation, cut: _Cut, seen: Sighting, later: Sequence[Sighting]) -> bool:
        """Whether a node on the client's side has shown the write while the partition lasted, and no later than `seen`."""
        certain = cut.partition.certain
        early = (each for each in later if each.node in cut.side and each.began_ns <= seen.end_ns)
        own = (each for each in early if certain and each.end_ns < certain.end_ns)
        return any(
            write.invoke.value in each.ids if write.f == "put" else not self._holdings.lacks(write, each)
            for each in own
        )

    def _list_lasting(self, write: Operation, node: str) -> Iterator[Episode]:
        """Yields the faults that certainly kept a node away for as long as a write lasted."""
        span = Span(write.invoke.time, write.end_ns)
        for each in self._sightings.list_episodes(node, TAKES_AWAY, span):
            if each.certain and each.cause.end_ns <= span.begin_ns and span.end_ns < each.certain.end_ns:
                yield each

    def _find_stop(self, write: Operation, node: str) -> Episode | None:
        if self._history.header.restarts_nodes or node == write.node:
            return None
        return next((each for each in self._list_lasting(write, node) if each.cause.f in STOPPING), None)

    def _find_cut(self, write: Operation, node: str) -> _Cut | None:
        """Returns the partition that left no path from the write's coordinator to a node.

        It is no proof without a sighting, because a client may send a write to several nodes.
        """
        if not write.node or self._sightings.find_crash(node, Span(write.invoke.time, write.end_ns)):
            return None  # a node that starts may have no firewall rules for a moment
        for each in (each for each in self._list_lasting(write, node) if each.cause.f == "partition"):
            blocked, reached = {*list_links(each.cause)}, [write.node]
            for source in reached:
                others = (other for other in self._history.header.nodes if other not in reached)
                reached += [other for other in others if (source, other) not in blocked]
            if node not in reached:
                return _Cut(each, reached)
        return None

    def explain(self, write: Operation, lacks: dict[str, _Lack]) -> Anomaly:
        owed, holders = self.owed, [node for node in self.nodes if node not in lacks]
        steps: list[Step] = [(write, f"acknowledged, so {plural.count(owed, 'node')} must store it")]
        context, causes = list[Step](), dict[str, None]()
        for node, (seen, absence, crash) in lacks.items():
            if seen:
                steps.append((seen.probe, f"{node} stores {ids(seen.ids)}"))
                steps += self._holdings.describe_older(self._holdings.find_older(write, seen))
            if absence:
                steps.append((absence.cause, f"kept the write from {node}"))
                causes[f"during {absence}"] = None
            elif crash:
                context.append((crash.cause, f"ended the process of {node}"))
                causes[f"after {crash}"] = None
        through = f" by {write.node}" if write.node else ""
        held = f"at most {', '.join(holders)} had it" if holders else "no node had it"
        when = f" {' and '.join(causes)}" if causes else ""
        message = (
            f"Too few copies: {write_text(write)} was acknowledged{through}, and needs "
            f"{plural.count(owed, 'copy', 'copies')}, but {held}; {', '.join(lacks)} lacked it{when}"
        )
        return anomaly("too-few-copies", write.key, message, steps, context=context, node=write.node)
