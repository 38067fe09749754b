"""Reads from a history what single replicas have shown of each key, and what the faults allow them to lose.

Three checkers judge these *sightings*: `replicas`, `restarts` and `copies`. They share four rules:

- A read takes time, and the reads of two nodes are not simultaneous. So a sighting comes after an event only if its read
  began after it.
- Only acknowledged writes are owed. A store may undo any other.
- A node is not judged once a fault may have damaged its files unnoticed, or moved keys between the nodes.
- A run may have few sightings, or none. So these checkers count only if they have judged something.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.guarantees import REPLICATION, ReplicationGuarantee, guarantee_of
from sunder.checkers.registers.version_graph import version_graphs
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Checker, Findings, Verdict, conclude
from sunder.history.generator import SECOND
from sunder.history.history import NEVER, History, Operation, Undecidable
from sunder.nemeses.harm import TO_CLIENTS, TO_FILES, Harm
from sunder.timeline.episodes import Episode, Span, timeline_of
from sunder.timeline.observations import STAGES, STORED, find_primaries, read_observations, stage

SETTLE_NS = SECOND
"""The time that an undisturbed node may need to sync a write that it shows."""

RESTART = "restart"
"""In older histories, the stage of a look after a restart. They had looks only if the replicas were durable."""

SPARES_SYNCS = Harm.CUT | Harm.LOSSY | Harm.CLOCK | TO_CLIENTS
CRASHES = Harm.DOWN | Harm.EXITED | Harm.UNSYNCED_LOST | Harm.SHUTDOWN
REPLACES_DATA = Harm.WIPED | Harm.ROLLED_BACK
DAMAGES_DATA = TO_FILES & ~(Harm.UNSYNCED_LOST | REPLACES_DATA)
MOVES_ALL_DATA = Harm.MEMBERS | Harm.RESTORED | Harm.UNDECLARED


class Sighting(NamedTuple):
    """What one replica has shown of one key."""

    probe: Operation
    node: str
    ids: Sequence[Any]
    began_ns: int
    """The read began at this time, or later."""

    @property
    def end_ns(self) -> int:
        return self.probe.end_ns

    def follows(self, other: Sighting) -> bool:
        stages = other.probe.meta.get("stage"), self.probe.meta.get("stage")
        return other.end_ns <= self.began_ns or stages == STAGES


class _Look(msgspec.Struct):
    """The `meta` of an observation `stored`."""

    began_ns: int | None = None
    replicas: dict[str, list[str]] = {}
    truncated: list[str] = []


class Sightings:
    """All sightings that can be judged. Get it with `history.once(Sightings)`."""

    def __init__(self, history: History) -> None:
        self._history, self._timeline = history, timeline_of(history)
        self.guarantee = guarantee_of(history, REPLICATION, ReplicationGuarantee)
        self.of_key = defaultdict[Any, list[Sighting]](list)
        """The sightings of each key that clients have used, in the order in which they ended."""
        self.replicas: dict[Any, Sequence[str]] = {}
        self.truncated = set[Any]()
        """The keys whose vector clock a sighting has called truncated."""
        self._episodes: dict[tuple[str, Harm], list[Episode]] = {}
        self._judged_until_ns = defaultdict[Any, int](lambda: NEVER)
        """The key None stands for all nodes."""
        for each in self._timeline.episodes:
            if each.harm & (MOVES_ALL_DATA | DAMAGES_DATA):
                node = None if each.harm & MOVES_ALL_DATA else each.subject
                self._judged_until_ns[node] = min(self._judged_until_ns[node], each.possible.begin_ns)
        graphs = version_graphs(history)
        for key, each in sorted(
            (*self._read_looks(), *self._read_ending()), key=lambda pair: pair[1].probe.end
        ):
            if key in graphs and each.end_ns < min(
                self._judged_until_ns[None], self._judged_until_ns[each.node]
            ):
                self.of_key[key].append(each)

    def _read_looks(self) -> Iterator[tuple[Any, Sighting]]:
        for probe, held in read_observations(self._history, STORED, dict[str, list[int | str]]):
            try:
                look = msgspec.convert(probe.meta, _Look)
            except msgspec.ValidationError as problem:
                raise Undecidable(
                    f"the observation `{STORED}` (event {probe.index}) is malformed: {problem}"
                ) from None
            self.replicas |= look.replicas
            self.truncated.update(look.truncated)
            began_ns = probe.invoke.time if look.began_ns is None else look.began_ns
            yield from ((key, Sighting(probe, str(probe.node), ids, began_ns)) for key, ids in held.items())

    def _read_ending(self) -> Iterator[tuple[Any, Sighting]]:
        """The observations at the end of a run may be recorded long after their reads, and omit empty keys."""
        history = self._history
        begun_ns = [
            each.time for each in history.harness_events if (each.f, each.value) == ("phase", "recovery")
        ]
        if not begun_ns or REPLICATION not in history.header.guarantees:
            return
        primaries = find_primaries(history)
        self.replicas = primaries | self.replicas
        for seen in (stage(history, name) for name in STAGES):
            for key, nodes in primaries.items():
                for node in filter(seen.replicas.__contains__, nodes):
                    if seen.replicas[node].invoke.time >= begun_ns[0]:
                        yield key, Sighting(seen.replicas[node], node, seen.holds(node, key), begun_ns[0])

    def list_episodes(self, node: str, harm: Harm, span: Span) -> list[Episode]:
        """Returns the episodes on a node that have one of these harms, and may overlap the span."""
        if (own := self._episodes.get((node, harm))) is None:
            own = [each for each in self._timeline.episodes if each.subject == node and each.harm & harm]
            self._episodes[node, harm] = own
        return [each for each in own if each.possible.overlaps(span)]

    def find_crash(self, node: str, span: Span) -> Episode | None:
        """Returns the first episode that may have ended the node's process within the span."""
        return min(self.list_episodes(node, CRASHES, span), key=lambda each: each.possible, default=None)

    def may_be_reset(self, node: str, span: Span) -> bool:
        """Whether the node may have lost even its synced data within the span.

        That includes a restart after an exit which the history does not have yet, because its time is unknown.
        """
        if self.list_episodes(node, REPLACES_DATA, span):
            return True
        has_started = self._timeline.find_start(node, span.begin_ns).begin_ns <= span.end_ns
        return has_started and self.find_crash(node, span) is None

    def has_rested(self, node: str, span: Span) -> bool:
        """Whether the span includes SETTLE_NS in which nothing kept the node from syncing."""
        since_ns = span.begin_ns
        for busy in sorted(each.possible for each in self.list_episodes(node, ~SPARES_SYNCS, span)):
            if busy.begin_ns - since_ns > SETTLE_NS:
                return True
            since_ns = max(since_ns, busy.end_ns)
        return span.end_ns - since_ns > SETTLE_NS


class ReplicaChecker(Checker):
    """A checker of sightings. No later event can refute its anomalies."""

    subject = "replicas"
    guarantee = Any
    only_if_guaranteed = True
    also_reads = ("lost_writes", "siblings")
    needs_final_reads = False

    def conclude(self, history: History, found: Findings, judged: Iterable[str], nothing: str) -> Verdict:
        """`judged` has the node of each judged copy. `nothing` says why there may be none."""
        nodes = [*judged]
        scope = Scope.of_run(history, len(nodes), "copies", sorted({*nodes}))
        counts = bool(nodes or found.kinds) or None
        return conclude(history, self, found, "" if nodes else nothing, judged=counts, scope=scope)
