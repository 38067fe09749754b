"""Guesses tiny schedules for a failure: its witness, and the faults around it.

Removing events from a run changes its elections. Another node then leads, or leads later, and the remaining events miss
it. So an excerpt keeps the roles of the nodes instead of their names, and gives each election enough time. It is only a
guess: it counts if its own run fails in the same way.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise, product

from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.core.cluster.cluster import follows_leader
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.test import FAILOVER_ELECTIONS, Test
from sunder.harness.reproduce.shrinking import edits
from sunder.history.generator import NEMESIS_THREAD, NEVER
from sunder.history.history import History, Operation
from sunder.machine.draws import MOMENT_BITS, Draws, moment
from sunder.nemeses import pacing
from sunder.nemeses.fault import REPLACED, Disruption, Rollback, Settle, undo
from sunder.nemeses.schedule import Schedule, TimedFault, TimedOp
from sunder.nemeses.target import LEADER, nodes_in, resolve_targets
from sunder.timeline.formation import serving

SINGLE_FAULTS_MAX = 3
"""How many faults to try alone."""

TAILS, STARTS = (1, 2, 3, 4, 6, 9, 14, 22), 4
"""A tail is the end of a schedule. TAILS says how many faults before the damage it may begin, and STARTS how many
different start times each sweep tries."""

BURST_NS = 50_000_000
"""A tail also has the operations of this time before its first fault."""


@dataclass(frozen=True)
class _Span:
    """A fault of the run, and the steps that ended it. It has none if it is instant, or if it lasted to the end."""

    injection: TimedFault
    heals: tuple[TimedFault, ...]
    end_ns: int

    @property
    def victims(self) -> set[str]:
        """The nodes that the fault names most often, such as the smaller side of a partition."""
        named = nodes_in(self.injection.fault)
        return {node for node in named if named.count(node) == max(map(named.count, named))}


def list_excerpts(test: Test, schedule: Schedule, history: History, anomaly: Anomaly) -> list[Schedule]:
    """Returns excerpts of a run, the most promising first. The anomaly names events by their `order` in the schedule."""
    played = {
        event.order: o
        for queue in (pacing.match_schedule(schedule, history) or {}).values()
        for event, o in queue
    }
    if not any(o.order in played and o.order in anomaly.proof for o in schedule.ops):
        return []
    as_played = pacing.change_events(schedule, lambda event: {"time": played[event.order].invoke.time})
    run = _Run(test, as_played, played, anomaly, reads_everywhere=bool(serving(history)))
    # If the first leader is unknown, or if it is guessed wrongly, one of the other rotations fits.
    turns = range(1, len(schedule.nodes)) if run.can_rotate else ()
    ways = [(0, True), (0, False), *((turn, True) for turn in turns)]
    found = [run.cut(spans, turn, waits=waits) for turn, waits in ways for spans in run.choose_faults()]
    return [each for place, each in enumerate(found) if each not in found[:place]]


def list_tails(
    test: Test, schedule: Schedule, anomaly: Anomaly | None, sweep: int, *, is_hang: bool = False
) -> Iterator[Schedule]:
    """Yields ends of a schedule, each from one of its last faults on. Nodes swap roles, so that the same one leads.

    A tail keeps its random numbers. But the nodes' own timers may be in another phase, so it gets several start times.
    The right length is unknown, so each length gets about the same time (Luby et al. 1993).
    """
    witness = [o.time for o in schedule.ops if anomaly and o.order in anomaly.proof]
    if anomaly and len(witness) < len(anomaly.proof):  # the final reads show it
        witness = witness[-1:] if anomaly.is_loss else []
    harm_ns = min(witness[-2:], default=NEVER)
    spans = [*_find_spans(schedule.faults)]
    latest = [each for each in spans if each.injection.time <= harm_ns][:0:-1]
    rests = [_begin_with(first, spans, schedule) for count, first in enumerate(latest, 1) if count in TAILS]
    # The first sweep tries only tails that are much cheaper than the whole run, because removing operations works more often.
    # A hang is the exception: it needs no particular operations, and each of its attempts is long.
    is_due = bool(sweep) or is_hang
    rests = [each for each in rests if is_due or 3 * _estimate_cost(each) <= _estimate_cost(schedule)]
    tries = product(range(STARTS), rests)
    for start, rest in sorted(tries, key=lambda each: (1 + each[0]) * _estimate_cost(each[1])):
        lead_ns = Draws(sweep).below(test.election_ns, "lead", start)
        ticks = moment(max(0, min(each.time for each in rest.events) - lead_ns))
        tail = replace(
            edits.cut(rest, NEVER, ticks << MOMENT_BITS), skipped_ticks=schedule.skipped_ticks + ticks
        )
        names = dict(zip(_order_nodes(tail), _order_nodes(schedule), strict=True))
        yield _rename(tail, names) if _can_swap_roles(test) else tail


def _begin_with(first: _Span, spans: Sequence[_Span], schedule: Schedule) -> Schedule:
    """Removes the faults before this one with their heals, and the operations more than BURST_NS before it."""
    begin_ns = first.injection.time
    needed = [heal for each in spans if each.injection.time >= begin_ns for heal in each.heals]
    heals = [heal for each in spans if each.injection.time < begin_ns for heal in each.heals]
    early = (e for e in schedule.events if e.time < begin_ns - BURST_NS * isinstance(e, TimedOp))
    return edits.without(schedule, [*early, *(heal for heal in heals if heal not in needed)])


def _estimate_cost(schedule: Schedule) -> float:
    """Returns about how long an attempt takes, in operations. The weights were measured on a small Raft store."""
    seconds = (schedule.length_ns - min((each.time for each in schedule.events), default=0)) / 1e9
    return 100 + len(schedule.ops) + 6 * len(schedule.faults) + 20 * seconds


def _order_nodes(schedule: Schedule) -> list[str]:
    """Returns the nodes in the order in which they first lead."""
    leaders = (each.leader for each in schedule.faults if each.leader in schedule.nodes)
    return [*dict.fromkeys((*leaders, *schedule.nodes))]


def _rename(schedule: Schedule, names: Mapping[str, str]) -> Schedule:
    """Gives the faults and the clients of each node to another one."""
    nodes, targets = schedule.nodes, {old: (new,) for old, new in names.items()}

    def move(event: pacing.Event) -> dict[str, object]:
        if isinstance(event, TimedFault):
            return {"fault": resolve_targets(event.fault, targets), "leader": names.get(event.leader, "")}
        row, place = divmod(event.thread, len(nodes))
        threads = range(nodes.index(names[nodes[place]]), schedule.concurrency, len(nodes))
        return {"thread": threads[row % len(threads)] if threads else event.thread}

    roles = {new: schedule.roles.get(old, old) for old, new in names.items()}
    return replace(pacing.change_events(schedule, move), roles=roles)


def _can_swap_roles(test: Test) -> bool:
    """Whether all nodes are interchangeable. They are not if each has other keys, or if some are spares."""
    return Replication.of(test.database).replicas is None and "membership" not in test.families


def group_faults(schedule: Schedule) -> list[tuple[TimedFault, ...]]:
    """Returns each fault of a schedule with the heals that end it."""
    return [(each.injection, *each.heals) for each in _find_spans(sorted(schedule.faults, key=_when))]


@dataclass
class _Run:
    """A failed run, from which excerpts are cut."""

    test: Test
    schedule: Schedule
    played: Mapping[int, Operation]
    """The operation of each event in the history, by its `order`."""
    anomaly: Anomaly
    reads_everywhere: bool
    """Whether followers serve reads."""

    def __post_init__(self) -> None:
        self.witness = sorted((o for o in self.schedule.ops if o.order in self.anomaly.proof), key=_when)
        self.spans = [*_find_spans(sorted(self.schedule.faults, key=_when))]
        self.needs_final_reads = len(self.witness) < len(self.anomaly.proof)
        self.can_rotate = _can_swap_roles(self.test)
        self.end_ns = NEVER if self.needs_final_reads else max(map(self._completed_ns, self.witness))

    def choose_faults(self) -> list[list[_Span]]:
        """Returns the sets of faults to try: the likeliest alone, all that were near, others alone, and none."""
        # The last operation of the witness reveals the damage. Mostly, the one before it was the victim.
        harmed = self.witness[-1] if self.needs_final_reads else self.witness[-2:][0]
        settles = (f.time for f in self.schedule.faults if isinstance(f.fault, Settle))
        round_end_ns = min((self.end_ns, *(ns for ns in settles if ns > harmed.time)))
        named = [each for each in self.spans if each.injection.order in self.anomaly.context]
        active = [each for o in (harmed, self.witness[-1]) for each in self.spans if self._affects(each, o)]
        later = [each for each in self.spans if harmed.time < each.injection.time < round_end_ns]
        near = [*{each.injection.order: each for each in (*named, *active, *later)}.values()]
        singles = [[each] for each in near[:SINGLE_FAULTS_MAX]]
        return [*singles[:1], near, *singles[1:], []]

    def cut(self, spans: Sequence[_Span], turn: int, *, waits: bool) -> Schedule:
        """Returns the witness with these faults. If `waits`, pauses fit the elections. Otherwise, they stay as they were."""
        nodes = self._rotate(
            min((each.injection.time for each in spans), default=self.witness[-1].time), turn
        )
        threads = self._assign_threads(spans, nodes)
        faults = [f for each in spans for f in (each.injection, *each.heals) if f.time <= self.end_ns]
        events = sorted(
            (*self.witness, *{(f.order, type(f.fault), nodes_in(f.fault)): f for f in faults}.values()),
            key=_when,
        )
        times = self._space(events) if waits else [each.time - events[0].time for each in events]
        matching: pacing.Matched = {}
        for order, (old, time) in enumerate(zip(events, times, strict=True)):
            if isinstance(old, TimedOp):
                new = replace(old, time=time, order=order, thread=(thread := threads[old.order]))
            else:
                fault = resolve_targets(old.fault, {name: (other,) for name, other in nodes.items()})
                new, thread = replace(old, time=time, order=order, fault=fault), NEMESIS_THREAD
            matching.setdefault(thread, []).append((new, self.played[old.order]))
        moved = sorted((event for queue in matching.values() for event, _ in queue), key=_when)
        excerpt = replace(
            self.schedule,
            ops=tuple(each for each in moved if isinstance(each, TimedOp)),
            faults=tuple(each for each in moved if isinstance(each, TimedFault)),
            keys=(self.anomaly.key,) if isinstance(self.anomaly.key, str) else self.schedule.keys,
            end=(times[-1] + FAILOVER_ELECTIONS * self.test.election_ns) * self.needs_final_reads,
        )
        return pacing.order_events(excerpt, matching)

    def _completed_ns(self, op: TimedOp) -> int:
        done = self.played[op.order].complete
        return done.time if done else op.time

    def _affects(self, span: _Span, op: TimedOp) -> bool:
        """Whether the fault was active during the operation, or so shortly before it that nodes may not have noticed."""
        return (
            span.injection.time <= self._completed_ns(op) and op.time <= span.end_ns + self.test.election_ns
        )

    def _rotate(self, begin_ns: int, turn: int) -> dict[str, str]:
        """Renames the nodes, so that the leader at this time becomes the first leader. The same seed elects that again."""
        nodes = self.schedule.nodes
        hit = ((each.injection.time, each.victims) for each in self.spans if each.injection.aim == LEADER)
        served = (
            (o.time, {self.played[o.order].node or ""})
            for o in self.schedule.ops
            if follows_leader(self.test, o.thread) and self.played[o.order].type == "ok"
        )
        told = ((each.time, {each.leader}) for each in self.schedule.faults)
        seen = sorted((ns, min(names)) for ns, names in (*hit, *served, *told) if len(names) == 1)
        if leaders := [nodes.index(name) for ns, name in seen if ns <= begin_ns and name in nodes]:
            turn += leaders[0] - leaders[-1]
        if not self.can_rotate:
            turn = 0
        return {node: nodes[(place + turn) % len(nodes)] for place, node in enumerate(nodes)}

    def _assign_threads(self, spans: Sequence[_Span], nodes: Mapping[str, str]) -> dict[int, int]:
        """Gives each operation a thread that follows the leader, or that stays on the node which it needs.

        Operations share a thread if they shared a connection. Otherwise, they should not, because a client stays with its leader.
        """
        names, free = self.schedule.nodes, [*range(self.schedule.concurrency)]
        connections = {
            o.order: (self.played[o.order].process, self.played[o.order].node or "") for o in self.witness
        }
        threads: dict[object, int] = {}
        for op in reversed(self.witness):
            _, node = connection = connections[op.order]
            if connection in threads:
                continue
            is_own_read = op.f == self.test.workload.final_f and not follows_leader(self.test, op.thread)
            stays = (is_own_read and self.reads_everywhere) or any(
                node in each.victims and len(each.victims) < len(names) and self._affects(each, op)
                for each in spans
            )
            following = [each for each in free if follows_leader(self.test, each)]
            there = [t for t in free if t not in following and names[t % len(names)] == nodes.get(node)]
            threads[connection] = [*(there + following if stays else following + there), *free][0]
            free.sort(key=threads[connection].__eq__)  # use it again only if no other one fits
        return {order: threads[connection] for order, connection in connections.items()}

    def _space(self, events: Sequence[pacing.Event]) -> list[int]:
        """Returns a time for each event. Short pauses stay. After a fault, a longer one has room for a failover."""
        election_ns, times = self.test.election_ns, [0]
        for before, event in pairwise(events):
            pause_ns = event.time - before.time
            if isinstance(before, TimedFault) and pause_ns >= election_ns // 2:
                pause_ns = FAILOVER_ELECTIONS * election_ns
            times.append(times[-1] + min(pause_ns, FAILOVER_ELECTIONS * election_ns))
        return times


def _find_spans(faults: Sequence[TimedFault]) -> Iterator[_Span]:
    """Pairs each fault with its heals. Leaves out rollbacks, because they need an earlier snapshot."""
    for place, injection in enumerate(faults):
        fault = injection.fault
        if isinstance(fault, Disruption) and not isinstance(fault, Rollback):
            heals = () if fault.instant else tuple(_find_heals(fault, faults[place + 1 :]))
            yield _Span(
                injection, heals, heals[-1].time if heals else injection.time if fault.instant else NEVER
            )


def _find_heals(fault: Disruption, later: Sequence[TimedFault]) -> Iterator[TimedFault]:
    """Yields the recorded heals. Invents one if the end of the round or another fault has ended this fault."""
    broken = {*nodes_in(fault)}
    for step in later:
        other = step.fault
        replaces = isinstance(other, Disruption) and other.heal is fault.heal and not other.instant
        if isinstance(other, Settle) or (replaces and fault.heal in REPLACED):
            yield TimedFault(step.time, undo(fault), step.order)
            return
        healed = {*nodes_in(other)}
        if isinstance(other, fault.heal) and (healed & broken or not healed):
            yield step
            if not (healed and (broken := broken - healed)):
                return


def _when(event: pacing.Event) -> tuple[int, int, bool]:
    """Sorts events by time. A heal comes before the fault that has replaced it."""
    return event.time, event.order, isinstance(event, TimedFault) and isinstance(event.fault, Disruption)
