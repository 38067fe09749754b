"""Plans the rounds of a run: bursts of faults from the chosen families, each healed after a while.

The whole plan is made before the run starts, and depends only on the seed. `sunder run --dry-run` prints it.
"""

from collections.abc import Callable, Collection

import msgspec

from sunder.history.generator import NEVER
from sunder.history.op import BACKUP
from sunder.nemeses import client, disk, membership, partition, series
from sunder.nemeses.custom import Custom
from sunder.nemeses.draw import Draw, between, log_uniform, shuffle_items
from sunder.nemeses.failpoint import ErrorAtFailpoint, KillAtFailpoint, add_power_loss
from sunder.nemeses.fault import (
    DESTRUCTIVE,
    FAMILY,
    SUPPORT_FAMILIES,
    Disruption,
    Kill,
    Leave,
    MendDisk,
    Partition,
    Quiesce,
    Replace,
    Restart,
    Rollback,
    Settle,
    SettleRing,
    tag_of,
    undo,
)
from sunder.nemeses.schedule import SERIES_MAX, TimedFault
from sunder.nemeses.target import LAST, LEADER, VICTIM, nodes_in, primaries_of, resolve_targets


def budget(nodes: tuple[str, ...], w_min: int, draw: Draw, part: int = 0) -> tuple[str, ...]:
    """Chooses the nodes that destructive faults may affect in one part of a run.

    Every write has at least `w_min` copies. Only `w_min - 1` nodes are chosen, so at least one copy survives. Before
    the next part begins, the run waits until all replicas agree. So the next part may affect other nodes.
    """
    return shuffle_items(nodes, draw, "budget", *([part] if part else []))[: max(0, w_min - 1)]


PART_INTERVALS = 6
"""The minimum length of a part of a run, as a multiple of the time between two bursts."""

QUIET_INTERVALS = 2
"""The time reserved for a Quiesce, as a multiple of the time between two bursts. If the Quiesce takes longer, later
faults are delayed."""


def parts(time_ns: int, interval_ns: int) -> list[tuple[int, int]]:
    """Divides a run into parts and returns (begin, end) for each. There is a Quiesce between two parts."""
    count = max(1, time_ns // (PART_INTERVALS * interval_ns))
    ends = [time_ns * (part + 1) // count for part in range(count)]
    return list(zip([0, *(end + QUIET_INTERVALS * interval_ns for end in ends[:-1])], ends, strict=True))


class Scope(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes and keys that the faults of a run may hit."""

    nodes: tuple[str, ...]
    spares: tuple[str, ...] = ()
    """Nodes that can join the ring."""
    supporting: tuple[str, ...] = ()
    """Nodes that no client uses. Only the SUPPORT_FAMILIES hit them."""
    destructible: Callable[[int], tuple[str, ...]] | None = None
    """A function that gets the number of a part of the run, and returns the nodes that destructive faults may hit in
    this part.

    None if destructive faults may hit all nodes.
    """
    replaces: bool = False
    """Whether a node may be killed and replaced by another node."""
    rejoins: bool = False
    """Whether a node can leave the cluster, and join it again with an empty disk."""
    keys: tuple[str, ...] = ()
    """Keys whose primary replicas a partition may cut off. Only plans in rounds use them."""
    clients: int = 1
    """The number of clients, which are numbered from 0."""
    leader: bool = False
    """Whether faults can be aimed at the leader."""
    periods_ns: tuple[int, ...] = ()
    """The periods of a store without a leader (absences.py). Only dense plans use them."""
    protected: tuple[str, ...] = ()
    """Nodes whose links may fail, but which must not be stopped or damaged themselves."""
    excluded: tuple[str, ...] = ()
    """The fault families and faults to leave out, because the database guarantees nothing after them."""
    sees_calls: bool = False
    """Whether the world can let one system call fail, hold messages back, and count them."""
    half_alive_states: tuple[str, ...] = ()
    """The states of a leader in which other nodes must take over: `deaf` (it sends but does not receive) and `hung-disk`."""

    @property
    def can_fail_calls(self) -> bool:
        """Whether faults may make file operations fail.

        They may not if `disk-full` is excluded: a database that cannot survive a full disk is assumed not to survive
        other file errors either.
        """
        return self.sees_calls and {"disk-full", tag_of(ErrorAtFailpoint)}.isdisjoint(self.excluded)

    def of(self, family: str, part: int) -> tuple[str, ...]:
        found = (*self.nodes, *self.spares, *(self.supporting if family in SUPPORT_FAMILIES else ()))
        if self.destructible is not None and family in DESTRUCTIVE:
            found = self.destructible(part)
        only_links = FAMILY[family].affects == "links"
        return found if only_links else tuple(node for node in found if node not in self.protected)


def plan_parts(injections: Injections, windows: list[tuple[int, int]], interval_ns: int) -> list[TimedFault]:
    """Plans the faults of a run: a burst about every `interval_ns`.

    `windows` contains the begin and end of each part of the run. There is a Quiesce between two parts.

    In a burst, one to three families are injected shortly after one another, so that their faults overlap. A family is injected
    again only after its last fault was healed. At any time, at most one family affects processes and disks.
    Membership changes are not undone.

    If the `injections` are `in_rounds`, each burst begins when the one before it is healed, and most of them end with a Settle.
    Crashes are then often short, and often come in stages or loops. Some partitions cut off the primary replicas of a key.
    It lasts longer than its parts if a family would otherwise never be injected.
    """
    in_rounds = injections.in_rounds
    planned: list[TimedFault] = []
    late_ns = 0
    for part, (begin_ns, end_ns) in enumerate(windows):
        is_last = part + 1 == len(windows)
        if in_rounds:
            planned += injections.plan_rounds(part, begin_ns + late_ns, end_ns, interval_ns, is_last=is_last)
        else:
            planned += injections.plan_bursts(part, begin_ns, end_ns, interval_ns)
        late_ns = max([0, *(each.time + 1 - end_ns for each in planned)])
        if not is_last:
            planned.append(TimedFault(end_ns + late_ns, Quiesce(), SERIES_MAX * (injections.number + 1) - 1))
    planned.sort(key=lambda e: (e.time, e.order))
    return _cut_last_round(planned, windows[-1][1]) if in_rounds and injections.ends_on_time else planned


def _cut_last_round(planned: list[TimedFault], end_ns: int) -> list[TimedFault]:
    """Ends the last round at `end_ns`, and drops later steps.

    Keeps the whole plan if a family would otherwise never be injected.
    """
    kept = [e for e in planned if e.time < end_ns - 1]
    before, after = (
        {e.fault.family for e in own if isinstance(e.fault, Disruption)} for own in (planned, kept)
    )
    if before != after or not kept:
        return planned
    return (
        kept
        if isinstance(kept[-1].fault, Settle)
        else [*kept, TimedFault(end_ns - 1, Settle(), planned[-1].order)]
    )


def divide_into_rounds(planned: list[TimedFault], count: int, time_ns: int) -> list[TimedFault]:
    """Splits a plan that has a single round into `count` rounds of equal length."""
    ends = (TimedFault(time_ns * number // count, Settle(), number - count) for number in range(1, count))
    return sorted([*planned, *ends], key=lambda e: (e.time, e.order))


SERVED_SHARE, REST_SHARE = 0.1, 0.05
"""Two times, as shares of the interval between bursts.

SERVED_SHARE is how long clients work before the first burst of a round. REST_SHARE is the pause before each burst. A
maintenance operation that a burst is aimed at begins in this pause.
"""

UNSETTLED_EVERY, LONG_EVERY, QUIET_EVERY = 3, 8, 8
"""How often three special cases occur, each as "one in N".

UNSETTLED_EVERY: a burst is followed by another without a Settle, so that the second one hits the recovery.
LONG_EVERY: a burst lasts LONG_FACTOR times as long, so that leases and hints expire.
QUIET_EVERY: a round is quiet, which means that clients send nothing during its faults.
"""

LONG_FACTOR = 3

SMALL = 5
"""A cluster with fewer nodes than this can lose only one of them."""


class Injections:
    """Chooses the injections of a plan in order. An injection is one use of a fault family.

    Injections are numbered through the whole run, not separately for each part.
    """

    ends_on_time = True
    """Whether the end of the run cuts the last round short."""

    def __init__(self, families: Collection[str], scope: Scope, draw: Draw, *, in_rounds: bool) -> None:
        self._allowed = tuple(families)
        self._scope = scope
        self._draw = draw
        self.in_rounds = in_rounds
        self._delays_ns = series.DELAYS_NS
        self._uses = dict.fromkeys(families, 0)
        self._burst: int = 0
        self.number: int = 0

    def plan_bursts(self, part: int, begin_ns: int, end_ns: int, interval_ns: int) -> list[TimedFault]:
        """Plans bursts at regular times in one part of the run. They may overlap, and the part's end cuts them off."""
        self._begin_part(part, begin_ns, end_ns)
        at_ns = begin_ns + interval_ns // 2
        while at_ns < end_ns:
            at_ns += self._burst_at(at_ns, interval_ns)
        return [e for e in self._events if e.time < end_ns]

    def plan_rounds(
        self, part: int, begin_ns: int, end_ns: int, interval_ns: int, *, is_last: bool
    ) -> list[TimedFault]:
        """Plans whole rounds in one part of the run. The last part goes on until each family has been injected."""
        self._begin_part(part, begin_ns, NEVER)
        draw, rest_ns = self._draw, 1 + int(interval_ns * REST_SHARE)
        opening_ns = rest_ns + int(interval_ns * SERVED_SHARE)
        at_ns, is_tested = begin_ns + opening_ns, False
        goes_on = at_ns < end_ns or (is_last and self._is_family_owed())
        while goes_on:
            burst, known = self._burst + 1, len(self._events)
            is_long = draw("long", burst) % LONG_EVERY == 0 and at_ns + 3 * LONG_FACTOR * interval_ns < end_ns
            self._burst_at(at_ns, interval_ns * (LONG_FACTOR if is_long else 1))
            # A fault that needs no heal gets some time to show its effects.
            last = max(self._events[known:], key=lambda e: (e.time, e.order), default=None)
            ended_ns = last.time + interval_ns // 2 * isinstance(last.fault, Disruption) if last else at_ns
            at_ns = max([ended_ns, *self._free_ns.values()]) + rest_ns
            goes_on = at_ns + opening_ns < end_ns or (is_last and self._is_family_owed())
            if draw("settles", burst) % UNSETTLED_EVERY or not goes_on:
                quiet = is_tested and goes_on and draw("quiet", burst) % QUIET_EVERY == 0
                self.number += 1
                self._events.append(TimedFault(ended_ns, Settle(quiet), SERIES_MAX * self.number))
                at_ns, is_tested = max(at_ns, ended_ns + opening_ns), not self._is_family_owed()
        return self._events

    def _begin_part(self, part: int, begin_ns: int, end_ns: int) -> None:
        self._events: list[TimedFault] = []
        self._part, self._begin_ns, self._end_ns = part, begin_ns, end_ns
        self._free_ns: dict[str, int] = {}
        """For each lock (see `_locks`), the time from which it is free again."""

    def _list_families(self) -> list[str]:
        """Returns the families that have nodes to hit."""
        return [f for f in self._allowed if f == "membership" or self._scope.of(f, self._part)]

    def _is_family_owed(self) -> bool:
        return not all(self._uses[f] for f in self._list_families())

    def _burst_at(self, at_ns: int, interval_ns: int) -> int:
        """Plans one burst. Returns the time until the next one."""
        draw = self._draw
        families = self._list_families()
        self._burst += 1
        burst = self._burst
        # The families that were injected least come first. So every requested family occurs, even in a short run.
        order = sorted(
            families, key=lambda f: (self._uses[f], draw("burst-order", burst, name_in_draws(f)), f)
        )
        count = between(1, min(3, len(families)), draw, "burst-size", burst) if families else 0
        for name in order[:count]:
            start = at_ns + draw("burst-offset", burst, name_in_draws(name)) % (interval_ns // 4 + 1)
            # Wait until earlier faults of this kind are healed. If this takes too long, skip the injection.
            start = max(start, *(self._free_ns.get(lock, 0) for lock in self._locks(name)))
            if start < min(self._end_ns, at_ns + interval_ns):
                self._plan_injection(name, start, interval_ns)
        return between(interval_ns * 3 // 4, interval_ns * 5 // 4, draw, "burst-gap", burst)

    def _plan_injection(self, name: str, start: int, interval_ns: int) -> None:
        draw = self._draw
        self.number += 1
        number = self.number
        self._uses[name] += 1
        hold_ns = between(interval_ns // 5, interval_ns, draw, "hold", number)
        if self.in_rounds and (FAMILY[name].crashes or name == "failpoint"):
            hold_ns = log_uniform(interval_ns // 32, interval_ns, draw, "hold", number)
        faults = self._stages(name, hold_ns, interval_ns) or self._faults(name, hold_ns, interval_ns)
        if not faults:
            return
        self._add(faults, start)
        rest_ns = 0 if name == "membership" else interval_ns // 20
        end = start + (hold_ns if name == "membership" else faults[-1].time)
        self._free_ns |= dict.fromkeys(self._locks(name), end + rest_ns)

    def _add(self, faults: list[TimedFault], start: int) -> None:
        """Adds the steps of the present injection to the plan."""
        assert len(faults) < SERIES_MAX, f"{len(faults)} faults in one injection"
        for turn, each in enumerate(faults):
            at_ns, order = max(self._begin_ns, start + each.time), SERIES_MAX * self.number + turn
            self._events.append(msgspec.structs.replace(each, time=at_ns, order=order))

    def _locks(self, name: str) -> set[str]:
        """Returns the locks that an injection of this name holds until its faults are healed. Injections with a common lock never
        overlap.

        All families that affect processes and disks share one lock. Every other family has its own lock. In a small
        cluster, a membership change also blocks partitions and process faults: while one node has left, a second
        failure would cost the majority. A backup blocks membership changes, because its restore starts all nodes.
        """
        is_small = name == "membership" and self._scope.rejoins and len(self._scope.nodes) < SMALL
        locks = {_lock(name)} | ({"partition", "processes"} if is_small else set[str]())
        return locks | {"membership"} if name == BACKUP else locks

    def _can_stagger(self, name: str) -> bool:
        return self.in_rounds and FAMILY[name].crashes

    def _stages(self, name: str, hold_ns: int, interval_ns: int) -> list[TimedFault]:
        """Turns one crash in four into a crash in stages (`series.crash_in_stages`).

        Returns an empty list for all other injections.
        """
        draw, number, nodes = self._draw, self.number, self._scope.of(name, self._part)
        if not self._can_stagger(name) or len(nodes) < series.STAGES_NODES_MIN or draw("stages", number) % 4:
            return []
        lag_ns = between(interval_ns // 5, interval_ns, draw, "stages-lag", number)
        first = "pause" if "pause" in self._allowed and draw("stages-pause", number) % 2 else name
        return series.crash_in_stages(FAMILY[first], FAMILY[name], nodes, (lag_ns, hold_ns), draw, number)

    def _faults(self, name: str, hold_ns: int, interval_ns: int) -> list[TimedFault]:
        """Returns random faults for one injection, in the order of their times."""
        draw, number, scope = self._draw, self.number, self._scope
        if name == "membership":
            return self._change_members(hold_ns)
        nodes = scope.of(name, self._part)
        if (self.in_rounds or name != "kill") and (
            several := series.random_series(name, nodes, hold_ns, draw, number)
        ):
            return several
        if name == "client":
            disruption: Disruption = client.random_fault(nodes, scope.clients, draw, number)
        else:
            disruption = FAMILY[name].choose(nodes, draw, number)
        if isinstance(disruption, KillAtFailpoint) and "power" in self._allowed:
            disruption = add_power_loss(disruption, draw, number)
        if self.in_rounds and name == "partition" and scope.keys and draw("primaries", number) % 8 == 0:
            key = scope.keys[draw("primaries-key", number) % len(scope.keys)]
            disruption = Partition("primaries", partition.block_links("isolate", nodes, (primaries_of(key),)))
        if name not in DESTRUCTIVE and nodes in (scope.nodes, scope.nodes + scope.supporting):
            disruption = self._aim(disruption)
        is_aimed = not {LEADER, LAST, VICTIM}.isdisjoint(nodes_in(disruption))
        faults = [TimedFault(0, disruption)]
        if isinstance(disruption, Rollback):
            age_ns = between(interval_ns // 2, 2 * interval_ns, draw, "snapshot-age", number)
            faults.insert(0, TimedFault(-age_ns, disk.Snapshot(disruption.nodes)))
        end_ns = hold_ns
        if isinstance(disruption, Partition) and not is_aimed and draw("half-heal", number) % 2:
            faults.append(TimedFault(hold_ns, partition.half_healed(disruption, draw, number)))
            end_ns += between(interval_ns, 2 * interval_ns, draw, "half-hold", number)
        if isinstance(disruption, Custom) and disruption.instant:
            return faults
        if self._can_stagger(name) and len(hit := nodes_in(disruption)) > 1 and not is_aimed:
            return [*faults, *series.restart_in_turn(hit, end_ns, draw, number, self._delays_ns)]
        return [*faults, TimedFault(end_ns, undo(disruption))]

    def _change_members(self, hold_ns: int) -> list[TimedFault]:
        draw, number, scope = self._draw, self.number, self._scope
        if scope.rejoins:
            node = shuffle_items(scope.nodes, draw, "ring-goes", number)[0]
            if scope.leader and draw("leader", number) % 2:
                node = LEADER
            if draw("ring-change", number) % 3 == 0:
                return [TimedFault(0, Replace(node, node))]
            return [TimedFault(0, Leave(node)), TimedFault(hold_ns, SettleRing())]
        change = membership.change(
            scope.nodes, scope.spares, draw, self._uses["membership"], replaces=scope.replaces
        )
        return [TimedFault(0, change)] if change is not None else []

    def _aim(self, disruption: Disruption) -> Disruption:
        """In half of the cases, replaces one of the fault's nodes with the leader."""
        # `places` contains both ends of each link. If the fault isolates a node, half of the entries name this node. So
        # this node is replaced in half of the cases.
        places = nodes_in(disruption)
        if not (places and self._scope.leader) or self._draw("leader", self.number) % 2:
            return disruption
        return resolve_targets(
            disruption, {places[self._draw("leader-place", self.number) % len(places)]: (LEADER,)}
        )


def continue_plan(
    planned: list[TimedFault], injected: int, other: list[TimedFault], at_ns: int
) -> list[TimedFault]:
    """Returns the plan of a run that began with the plan `planned`, and continues at `at_ns` with the plan `other`.

    The run has already injected the first `injected` faults of `planned`, so their heals stay in the plan. An injection of
    `other` is left out if it begins before `at_ns`, or before the faults of the same kind from `planned` are healed.
    """
    begun = {_number_injection(event) for event in planned[:injected]}
    kept = [event for event in planned if _number_injection(event) in begun]
    free_ns = {_lock(event.fault.family): event.time for event in kept}
    late = {
        _number_injection(event)
        for event in other
        if event.time <= max(at_ns, free_ns.get(_lock(event.fault.family), 0))
    }
    later = [event for event in other if _number_injection(event) not in late]
    return kept[:injected] + sorted(kept[injected:] + later, key=lambda e: (e.time, e.order))


def _number_injection(event: TimedFault) -> int:
    """Returns the number of the injection that a fault belongs to. Each Quiesce and Settle has its own number."""
    return -event.time if isinstance(event.fault, Quiesce | Settle) else event.order // SERIES_MAX


def _lock(family: str) -> str:
    return "processes" if family and FAMILY[family].affects == "processes" else family


def creeping(nodes: tuple[str, ...], time_ns: int, interval_ns: int, draw: Draw) -> list[TimedFault]:
    """Returns faults that damage the disks of all nodes, one after another. At the end, all nodes are killed and restarted.

    The next node follows after `interval_ns`. If each node checks and repairs its disk within this time, the store
    loses nothing. So these faults may affect all nodes.
    """
    events: list[TimedFault] = []
    at_ns = max(interval_ns // 4, time_ns - (len(nodes) + 1) * interval_ns)
    for number, node in enumerate(shuffle_items(nodes, draw, "creep"), 1):
        events.append(TimedFault(at_ns, disk.Rot((node,), disk.CREEP_FLIPS), 2 * number))
        events.append(TimedFault(at_ns + interval_ns // 8, MendDisk((node,)), 2 * number + 1))
        at_ns += interval_ns
    number = 2 * len(nodes) + 2
    events.append(TimedFault(at_ns, Kill(nodes), number))
    events.append(TimedFault(at_ns + interval_ns // 4, Restart(nodes), number + 1))
    return [e for e in events if e.time < time_ns]


def name_in_draws(family: str) -> str:
    """Returns the label that a family has in calls of `draw`.

    `failpoint` keeps the label `point`, so that saved seeds keep their plans.
    """
    return "point" if family == "failpoint" else family
