"""Plans plays: short rounds that tell the story of a few keys, in a store without a leader.

Such a store hides its mistakes: a spare copy answers, and the next repair brings back what a replica has lost. So a play
makes the replicas of its keys differ, and then takes away whatever could hide a mistake. It has five acts:

1. The opening. The *victim* coordinates most first writes.
2. The absence. One node, the *absentee*, misses some writes, often for longer than one of the store's periods. Then
   another replica may take its place, or the nodes that keep its hints.
3. The crash. The victim or all nodes crash, or the victim loses its data. Writes are often in flight.
4. The return. The nodes often return alone, so that no repair can hide what they have lost. The victim gets writes at once.
5. The heal, sometimes of one direction first, and often onto slow links, which widen each race between a repair and a
   write. After a power loss, the victim often crashes once more. Nodes that were cut off with none of the keys are often
   cut off again.

The seed draws each act, and may leave it out. The traits of a family decide its role: it causes the absence or the crash,
or it makes clocks wrong or links slow. *Cues* between the steps tell the clients what to do (cues.py).
"""

from collections.abc import Callable, Collection, Sequence
from itertools import permutations
from statistics import fmean

from sunder.history.generator import MS, NEVER
from sunder.nemeses.absences import NOTICE
from sunder.nemeses.clock import SKEW_MS_MAX, ResetClocks, Skew
from sunder.nemeses.cues import Backlog, Casting, Cue, CuedFault, Recall, Rest, Silence, Stream, Turn
from sunder.nemeses.disk import Rollback, Snapshot
from sunder.nemeses.draw import Draw, between, choose, log_uniform, shuffle_items
from sunder.nemeses.failpoint import ANY_MOMENT, KillAtFailpoint, add_power_loss
from sunder.nemeses.fault import (
    FAMILY,
    Action,
    Disruption,
    Family,
    Heal,
    HealPartition,
    Impair,
    Partition,
    RestoreLinks,
    Settle,
    select_families,
    undo,
)
from sunder.nemeses.harm import Harm
from sunder.nemeses.partition import block_links, both_ways, deafen, half_healed
from sunder.nemeses.plan import Injections, Scope
from sunder.nemeses.schedule import SERIES_MAX, TimedFault
from sunder.nemeses.target import nodes_in

PATIENCE = 6
"""How long a step waits for the requests before it, and for nodes that are starting, in election timeouts."""

LENGTH = 4
"""The time that the plan allows for the requests of a play, in election timeouts. Its rests add to that."""

LONG_OPENING_PERCENT, LONG_ABSENCE_PERCENT = 35, 65
"""How often these acts outlast one of the store's periods."""

KEYS = 4, 4, 4, 4, 4, 6, 6, 12
"""The number of keys in a play. A few plays have many, so that batches and pages fill up."""

BACKLOG = 8, 32
"""The range for the number of writes in a backlog, which makes logs and queues grow."""

SYNC_NS = 1_100 * MS
"""A replica owes a value after a crash only if it has had a second to sync it."""

LINK_DELAYS_MS = 20, 200

CUTS = "alone", "alone", "alone", "pair", "pair", "deaf", "mute", "mute", "any"
"""How a partition keeps the absentee away. A mute node performs requests, but nobody hears that it has."""

STREAM_ANSWERS = 0, 0, 0, 1, 2, 4
"""How many answers of a stream come before a power loss. Other crashes wait for one more, so that they meet a write."""


def estimate_play_ns(election_ns: int, periods_ns: Sequence[int]) -> float:
    """Returns about how much of the time of a plan one play takes."""
    long_ns = 1.5 * fmean((fmean(periods_ns), max(periods_ns))) + 2 * min(periods_ns)
    return (LENGTH + 1) * election_ns + (LONG_OPENING_PERCENT + LONG_ABSENCE_PERCENT) / 100 * long_ns


def can_crash(family: Family) -> bool:
    """Whether a family can play the crash."""
    return family.crashes or family.destructive or family.name == KillAtFailpoint.family


def can_keep_away(family: Family) -> bool:
    """Whether a family can play the absence. That is the role of each family that has no other."""
    return family.keeps_away or not (can_crash(family) or family.name in (Skew.family, Impair.family))


class PlayInjections(Injections):
    """Plans one play for each round. `election_ns` is the unit of the times that no period of the store decides."""

    ends_on_time = False

    def __init__(self, families: Collection[str], scope: Scope, draw: Draw, *, election_ns: int) -> None:
        super().__init__(families, scope, draw, in_rounds=True)
        self._election_ns = election_ns

    def plan_rounds(
        self, part: int, begin_ns: int, end_ns: int, interval_ns: int, *, is_last: bool
    ) -> list[TimedFault]:
        self._begin_part(part, begin_ns, NEVER)
        at_ns = begin_ns
        while self._list_families() and (at_ns < end_ns or (is_last and self._is_family_owed())):
            self.number += 1
            self._add(_Play(self).write(), at_ns)
            at_ns = self._events[-1].time + 1
        return self._events

    # What a play needs

    @property
    def scope(self) -> Scope:
        return self._scope

    @property
    def election_ns(self) -> int:
        return self._election_ns

    def draw(self, *purpose: object) -> int:
        return self._draw("play", self.number, *purpose)

    def list_nodes(self, family: str) -> tuple[str, ...]:
        """Returns the nodes that a family may hit now."""
        return self._scope.of(family, self._part)

    def allows(self, family: str) -> bool:
        return family in self._list_families()

    def is_owed(self, family: str) -> bool:
        return self.allows(family) and not self._uses[family]

    def list_candidates(self, fits: Callable[[Family], bool]) -> tuple[str, ...]:
        return select_families(fits, self._list_families())

    def note_use(self, family: str) -> None:
        self._uses[family] += 1

    def draw_injection(self, family: str) -> list[TimedFault]:
        """Returns the steps of an ordinary injection of a family."""
        return self._faults(family, self._election_ns, self._election_ns)


class _Play:
    """Writes the steps of one play."""

    def __init__(self, plays: PlayInjections) -> None:
        self._plays, self._scope, self._draw = plays, plays.scope, plays.draw
        self._steps: list[TimedFault] = []
        self._cues: list[Cue] = []
        """The cues of the next step."""
        self._at_ns = LENGTH * plays.election_ns
        self._cut: Partition | None = None
        self._standing: list[Disruption] = []
        """The other faults that still need a heal."""
        self._absence = self._choose_absence()
        self._crash = self._choose_crash()
        self._victim = self._choose_node("victim", self._crash, avoided=())
        is_possible = self._absence == Partition.family and len(self._scope.nodes) > 3
        self._has_outsiders = is_possible and self._chance("outsiders", 30)
        """Whether the nodes that are cut off store none of the keys, so that they need fallbacks or must refuse."""
        self._absentee = self._choose_node("absentee", self._absence, (self._victim,))
        is_same = not self._has_outsiders and self._chance("victim is absent", 40)
        if is_same and (not self._absence or self._victim in plays.list_nodes(self._absence)):
            self._absentee = self._victim
        self._partner = self._choose_node("partner", self._absence, (self._victim, self._absentee))
        """A third replica, which follows the absentee."""
        self._companion = self._choose_node("companion", "", (self._victim, self._absentee, self._partner))
        """A node that may be cut off together with the absentee."""
        cast = (*dict.fromkeys((self._victim, self._absentee, self._partner, self._companion)),)[:3]
        self._cast = self._list_others((self._absentee, self._companion)) if self._has_outsiders else cast
        """The nodes that should be the replicas of the keys."""

    def write(self) -> list[TimedFault]:
        self._open()
        if self._absence:
            self._keep_away()
        if self._crash:
            self._strike()
        self._bring_back()
        self._heal()
        if self._crash and Harm.UNSYNCED_LOST in FAMILY[self._crash].harm and self._chance("encore", 50):
            self._crash_again()
        if self._has_outsiders and self._chance("reprise", 60):
            self._cut_off_again()
        self._add(Settle())
        assert len(self._steps) < SERIES_MAX // 2
        return self._steps

    # The acts

    def _open(self) -> None:
        outsiders = (self._absentee, self._companion) if self._has_outsiders else ()
        self._cues.append(Casting(self._cast, choose(KEYS, self._draw, "keys"), outsiders))
        self._cues.append(Turn((self._victim,), 85))
        if self._crash == Rollback.family:
            self._add(Snapshot((self._victim,)))
        if self._chance("second turn", 50) or self._crash == Rollback.family:
            self._cues.append(Turn((self._victim, self._absentee), 60))
        self._outlast_period("opening", LONG_OPENING_PERCENT)

    def _keep_away(self) -> None:
        family = FAMILY[self._absence]
        if family.name == Partition.family:
            recall = [Recall(self._absentee)] if self._has_outsiders or self._chance("recall", 25) else []
            self._cues += recall
            self._partition(self._draw_cut())
            self._cues += recall
        elif family.keeps_away or (family.affects == "processes" and family.faults):
            if Harm.UNSYNCED_LOST in family.harm:  # it waits for a write
                self._cues.append(Stream((self._absentee,), 1))
            self._inject(family.hit((self._absentee,), self._draw, 0))
        else:
            self._interlude(family.name)
            return
        if self._chance("notice", 40):
            self._rest(NOTICE * self._plays.election_ns)
        present = (*(node for node in (self._victim, self._partner) if node != self._absentee),)
        if not self._has_outsiders and self._plays.allows(Partition.family) and self._chance("relay", 20):
            self._relay(present)
            return
        self._cues.append(Turn(present, 30 if self._has_outsiders else 90))
        if self._cut:
            self._cues += [Recall(self._absentee)] if self._chance("stale read", 35) else []
            self._cues.append(Turn((self._absentee,), 90 if self._has_outsiders else 35))
        self._cues.append(Silence())
        if self._chance("backlog", 25 if self._crash else 5) or Harm.DISK_FULL in family.harm:
            self._cues.append(Backlog(log_uniform(*BACKLOG, self._draw, "backlog")))
        if self._chance("second absent turn", 30):
            self._cues.append(Turn(present, 70))
        self._outlast_period("absence", LONG_ABSENCE_PERCENT)
        if self._cut and self._chance("shift", 45):
            self._shift()

    def _relay(self, present: tuple[str, ...]) -> None:
        """Lets the absentee return while the nodes that keep its hints are away. Deletes then outdate these hints."""
        self._cues.append(Turn(present, 100, kind="replace"))
        fallbacks = self._list_others(self._cast)
        keepers = fallbacks if fallbacks and self._chance("fallbacks", 75) else present[:1]
        if keepers := [node for node in keepers if node in self._plays.list_nodes(Partition.family)]:
            self._partition(self._isolate(keepers))
        for fault in [*self._standing]:
            self._end(fault)
        self._cues.append(Turn((*(node for node in self._cast if node not in keepers),), 100, kind="delete"))
        self._cues.append(Silence())
        self._outlast_period("relay", 100)

    def _shift(self) -> None:
        """Lets the absentee and the partner take turns, so that quorums change while the replicas differ."""
        reader = self._choose_node("reader", "", (self._absentee, self._partner))
        self._partition(self._isolate([self._partner]))
        self._cues.append(Recall(reader))
        if self._chance("shift back", 50):
            self._partition(self._isolate([self._absentee]))
            self._cues.append(Recall(reader))
        else:
            self._cues.append(Turn((self._absentee,), 70))

    def _draw_cut(self) -> Partition:
        nodes, absentee = self._plays.list_nodes(Partition.family), (self._absentee,)
        match "pair" if self._has_outsiders else choose(CUTS, self._draw, "cut"):
            case "pair" if len(self._scope.nodes) > 3:
                pair = self._absentee, self._companion
                return Partition("halves", tuple(sorted(both_ways(pair, {*nodes} - {*pair}))))
            case "deaf":
                return deafen(nodes, absentee)
            case "mute":
                return Partition("one-way", block_links("one-way", nodes, absentee))
            case "any":
                cut = Partition.choose(nodes, self._draw, 0)
                assert isinstance(cut, Partition)
                return cut
            case _:
                return self._isolate(absentee)

    def _interlude(self, family: str) -> None:
        """Plays the absence with an ordinary injection, such as a change of the members, and with moves between its steps."""
        self._plays.note_use(family)
        earlier_ns = 0
        for step in self._plays.draw_injection(family):
            self._rest(step.time - earlier_ns)
            self._add(step.fault)
            self._cues.append(Turn((), 100))
            earlier_ns = step.time

    def _strike(self) -> None:
        family, plays = FAMILY[self._crash], self._plays
        for fault in [each for each in self._standing if Harm.DOWN not in each.harm]:
            self._end(fault)
        is_of_all = family.crashes and self._chance("all crash", 90 if self._has_outsiders else 50)
        hit = plays.list_nodes(family.name) if is_of_all else (self._victim,)
        if self._victim in self._list_down() and not is_of_all:
            self._restart()
        nodes = tuple(node for node in hit if node not in self._list_down())
        if self._chance("time to sync", 60):
            self._rest(SYNC_NS)
        if self._victim in nodes and self._wants(Skew.family, 50):
            # The clock changes before the crash, because only a running process can prove that.
            back_ns = self._at_ns + log_uniform(plays.election_ns, SKEW_MS_MAX * MS, self._draw, "old clock")
            self._inject(Skew({self._victim: -back_ns}))
        if not family.is_prompt or not family.crashes or self._chance("stream", 50):
            answers = choose(STREAM_ANSWERS, self._draw, "answers") + (Harm.UNSYNCED_LOST not in family.harm)
            writers = self._absentee if self._has_outsiders else self._victim, self._partner
            self._cues.append(Stream(writers, answers))
        if nodes:
            self._inject(self._make_crash(family, nodes))

    def _make_crash(self, family: Family, nodes: tuple[str, ...]) -> Disruption:
        if family.name != KillAtFailpoint.family:
            return family.hit(nodes, self._draw, 0)
        hold_ns = log_uniform(MS, 100 * MS, self._draw, "hold")
        fault = KillAtFailpoint(nodes, ANY_MOMENT, hold_ns, wait_ns=self._plays.election_ns)
        return add_power_loss(fault, self._draw, 0) if self._plays.allows("power") else fault

    def _bring_back(self) -> None:
        returning = [node for each in self._standing if each.heal.starts for node in nodes_in(each)]
        if not returning:
            return
        if self._wants(Partition.family, 60):
            self._partition(self._isolate(returning))
        elif self._cut and self._chance("open return", 70):
            self._partition(None)
        self._restart()
        if self._cut and self._chance("reunion", 60):
            self._reunite()
        self._cues.append(Turn((self._victim if self._victim in returning else self._absentee,), 90))

    def _reunite(self) -> None:
        """Leaves out one replica, most often the one that has met no fault. The other two must then be right by themselves."""
        left_out = choose((self._partner, self._partner, self._absentee), self._draw, "left out")
        self._partition(self._isolate([left_out]))
        if self._chance("recall at the reunion", 60):
            self._cues.append(Recall(self._victim))

    def _heal(self) -> None:
        span_ns = 0
        if self._wants(Impair.family, 40):
            delay_ms = log_uniform(*LINK_DELAYS_MS, self._draw, "delay")
            links = tuple(permutations(self._plays.list_nodes(Impair.family), 2))
            self._inject(Impair("slow", links, delay_ms=delay_ms, jitter_ms=delay_ms // 2))
            span_ns = 4 * delay_ms * MS
        if not self._crash and self._wants(Skew.family, 30):
            self._inject(FAMILY[Skew.family].choose(self._plays.list_nodes(Skew.family), self._draw, 0))
        if self._cut and self._chance("half heal", 50 if self._has_outsiders else 10):
            self._partition(half_healed(self._cut, self._draw, 0))
            self._rest(min(self._scope.periods_ns))
        self._partition(None)
        late = [each for each in self._standing if each.heal in (RestoreLinks, ResetClocks)]
        for fault in [each for each in self._standing if each not in late]:
            self._end(fault)
        if self._chance("races", 50 if span_ns else 20):
            self._cues.append(Turn((), 100, span_ns // 4, "race"))
        elif late or self._chance("last turn", 40):  # otherwise, only the repairs in the background can help
            span_ns = choose((0, span_ns, min(self._scope.periods_ns)), self._draw, "last span")
            self._cues.append(Turn((), 80, span_ns))
        for fault in late:
            self._end(fault)

    def _crash_again(self) -> None:
        """A recovery may leave the files in a state in which later writes do not survive, such as behind a torn record."""
        self._cues.append(Turn((self._victim,), 70))
        self._rest(SYNC_NS)
        self._cues.append(Stream((self._victim,), choose(STREAM_ANSWERS, self._draw, "answers", "encore")))
        self._inject(FAMILY[self._crash].hit((self._victim,), self._draw, 1))
        if self._plays.allows(Partition.family):
            self._partition(self._isolate([self._victim]))
        self._restart()
        self._partition(None)

    def _cut_off_again(self) -> None:
        """A fallback forgets its keys when it has handed them off. It may then repeat what it has done the first time."""
        self._rest(2 * min(self._scope.periods_ns))
        self._partition(self._draw_cut())
        self._cues.append(Turn((self._absentee,), 100))
        self._partition(None)

    # Steps

    def _add(self, step: Action) -> None:
        """Adds a step with the cues that have gathered."""
        follows_start = bool(self._steps) and isinstance(last := self._steps[-1].fault, Heal) and last.starts
        waits = follows_start or any(isinstance(each, Turn | Recall | Backlog) for each in self._cues)
        patience_ns = PATIENCE * self._plays.election_ns if waits and not isinstance(step, Settle) else 0
        self._steps.append(CuedFault(self._at_ns, step, awaits_write_ns=patience_ns, cues=(*self._cues,)))
        self._cues, self._at_ns = [], self._at_ns + MS

    def _inject(self, fault: Disruption) -> None:
        self._add(fault)
        self._plays.note_use(fault.family)
        if not fault.instant:
            self._standing.append(fault)

    def _end(self, fault: Disruption) -> None:
        self._standing.remove(fault)
        self._add(undo(fault))

    def _restart(self) -> None:
        """Starts the nodes that are down."""
        for fault in [each for each in reversed(self._standing) if each.heal.starts]:
            self._end(fault)

    def _list_others(self, nodes: Collection[str]) -> tuple[str, ...]:
        return (*(node for node in self._scope.nodes if node not in nodes),)

    def _list_down(self) -> list[str]:
        return [node for each in self._standing if Harm.DOWN in each.harm for node in nodes_in(each)]

    def _partition(self, cut: Partition | None) -> None:
        """Replaces the present partition."""
        if cut and cut.blocked != (self._cut and self._cut.blocked):
            self._add(cut)
            self._plays.note_use(cut.family)
        elif self._cut and not cut:
            self._add(HealPartition())
        self._cut = cut

    def _isolate(self, nodes: Sequence[str]) -> Partition:
        """Returns a partition that leaves each of these nodes alone."""
        every = self._plays.list_nodes(Partition.family)
        links = {link for node in nodes for link in both_ways([node], {*every} - {node})}
        return Partition("isolate", tuple(sorted(links)), choose(("drop", "reject"), self._draw, "mode"))

    def _rest(self, span_ns: int) -> None:
        if span_ns > 0:
            self._cues.append(Rest(span_ns))
            self._at_ns += span_ns

    def _outlast_period(self, purpose: str, percent: int) -> None:
        """With this chance, rests for longer than one of the store's periods."""
        if self._chance(f"long {purpose}", percent):
            periods_ns = self._scope.periods_ns
            period_ns = choose(
                (*periods_ns, *[max(periods_ns)] * len(periods_ns)), self._draw, "period", purpose
            )
            self._rest(between(period_ns, 2 * period_ns, self._draw, "rest", purpose) + 2 * min(periods_ns))

    # Random choices

    def _chance(self, purpose: str, percent: int) -> bool:
        return self._draw("chance", purpose) % 100 < percent

    def _wants(self, family: str, percent: int) -> bool:
        return self._plays.is_owed(family) or (self._plays.allows(family) and self._chance(family, percent))

    def _choose_absence(self) -> str:
        """Prefers a family that no play has had, and that has no other role. Otherwise, it prefers partitions."""
        names = self._plays.list_candidates(can_keep_away)
        owed = [name for name in names if self._plays.is_owed(name) and not can_crash(FAMILY[name])]
        if Partition.family in names and self._chance("partition first", 50):
            return Partition.family
        return choose(owed or names or [""], self._draw, "absence")

    def _choose_crash(self) -> str:
        """Prefers a family that no play has had. Returns "" for a play without a crash."""
        names = self._plays.list_candidates(can_crash)
        if not names or (self._absence and self._chance("no crash", 30)):
            return ""
        return choose([*filter(self._plays.is_owed, names)] or names, self._draw, "crash")

    def _choose_node(self, role: str, family: str, avoided: Collection[str]) -> str:
        """Returns a node that clients use, if possible one that the family may hit and that is not avoided."""
        possible = self._plays.list_nodes(family) if family else self._scope.nodes
        nodes = shuffle_items(self._scope.nodes, self._draw, role)
        return min(nodes, key=lambda node: (node not in possible, node in avoided))
