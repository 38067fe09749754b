"""Decides how a campaign searches for bugs.

This page has the whole policy, and docs/decisions/search-rules.md has the evidence for each rule.

A job (harness/config/variation.py)
    The seed chooses the sizes and the options. Each job has the fault families of CORE, maintenance, and a few other
    families. Only the choice of these other families is balanced across jobs: the least used come first, and a use that
    had an effect counts twice. In the simulator, jobs are so cheap that each gets only one of the SEPARATIONS (partition
    or pause) and one kind of crash, and the seed alone chooses.

Its rounds (this file)
    A *mixed* round injects some faults at random times. They overlap, and often aim at the leader or at the node that
    the previous fault hit.
    A *rotation* (rotation.py) keeps a changing minority of the nodes unavailable, and crashes the nodes that successive
    majorities have in common.
    The first round is mixed. It has a leader that cannot receive or whose disk hangs, a failpoint, and the job's other
    families. A rotation follows, and then a mixed round with any family that is still unused. After that, three rounds
    in four are rotations if the database has a leader, and one in four if it has none.
    The run ends when its time is over, often with a crash of all nodes. In real time, its last round is cut short then.

Time
    A bug needs a few events in the right order, and the time between them is unknown. So all times are multiples of the
    database's election timeout, and each order of magnitude is equally likely. Many steps wait for an acknowledged write
    instead.

Stores without a leader (plays.py)
    Most of their jobs are plays. Any other job has one separation and one kind of crash, and owes no rotation. Many jobs get
    wrong clocks, wipes, or changes of the members. A third of the absences outlast one of the store's periods, such as the
    grace period of its tombstones.

Maintenance (maintenance.py)
    A maintenance operation begins after each write that a step has waited for. Half of the crashes and pauses are timed
    to hit a node during such an operation, or right after it.

Clients (harness/core/kinds/dense/round.py)
    Each request costs CPU, so clients send requests only around the steps. Requests are in flight when a fault begins.
    Clients send writes to a node that is cut off, and read from it the keys whose updates it has missed. After a
    failover, clients read before they write.
"""

from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from sunder.history.generator import NEVER
from sunder.nemeses import series
from sunder.nemeses.absences import NOTICE, draw_long_time
from sunder.nemeses.disk import HANGS, FillDisk, SlowFsync
from sunder.nemeses.draw import Draw, between, choose, log_uniform, shuffle_items
from sunder.nemeses.failpoint import (
    ANY_MOMENT,
    STOP_HOLD_NS_MIN,
    WAIT_NS_MAX,
    ErrorAtFailpoint,
    FailpointFault,
    StopAtFailpoint,
    vary_error,
)
from sunder.nemeses.fault import FAMILY, Disruption, Partition, Settle, Wipe, select_families, undo
from sunder.nemeses.harm import Harm
from sunder.nemeses.partition import block_links, deafen
from sunder.nemeses.plan import Injections, Scope
from sunder.nemeses.rotation import WAITS, Rotation
from sunder.nemeses.schedule import SERIES_MAX, TimedFault
from sunder.nemeses.target import LAST, LEADER, VICTIM, find_victim, resolve_targets

SEPARATIONS = select_families(lambda family: family.separates)
CORE = (
    *SEPARATIONS,
    *select_families(lambda family: family.crashes_hard and not family.on_request),
    "failpoint",
)
"""The built-in families that rotations prefer. Those of users take turns with the other families of jobs."""

RARE_EVERY = 4
"""One round in this many is of the less common kind (mixed round or rotation).

Also, one mixed round in this many is quiet: clients send nothing during its faults.
"""

INJECTIONS = (1, 4)
"""The minimum and maximum number of random injections in a mixed round.

A partition comes before these injections, because all of them can overlap it. A failpoint comes before them too,
because rotations cover failpoints only in part: they have no time to learn the program's functions, and they always
kill a node after a file error.
"""

GAP, LENGTH = (0.001, 1), (0.005, 4)
"""The ranges for the time between two injections, and for the length of a fault, in election timeouts."""

LONG_EVERY = 3
"""Without a leader, one absence in this many outlasts a period of the store."""

PATIENCE = 6
"""How long a step waits for an acknowledged write, in election timeouts."""


def plan_last_crash(
    families: Collection[str], nodes: tuple[str, ...], after: TimedFault, draw: Draw, election_ns: int
) -> list[TimedFault]:
    """Returns a last round that crashes all nodes after the step `after`, or an empty list. The final reads then test the disks.

    This finds databases that ignore a disk error and keep serving from memory. If the nodes crashed at different times,
    they could repair each other. So if the run uses `disk-full`, all disks fill up right before this crash. Half of the
    runs without disk errors get no such round, because a restart would also repair state that is wrong only in memory.
    """
    crashes = [FAMILY[name] for name in select_families(lambda family: family.crashes_hard, families)]
    has_disk_errors = select_families(
        lambda family: family.harm & (Harm.DISK_FULL | Harm.DISK_ERROR), families
    )
    if not (crashes and nodes) or (not has_disk_errors and draw("last-crash") % 2):
        return []
    crash = max(crashes, key=lambda family: len(family.harm)).hit(nodes, draw, 0)
    order = SERIES_MAX * (after.order // SERIES_MAX + 1)
    steps = [TimedFault(0, each) for each in (crash, undo(crash), Settle())]
    if "disk-full" in families:
        fill = FillDisk(nodes)
        steps[:0] = TimedFault(0, fill), TimedFault(0, undo(fill), awaits_write_ns=election_ns)
    return [replace(each, time=after.time + 1 + at, order=order + at) for at, each in enumerate(steps)]


class DenseInjections(Injections):
    """Chooses the injections of dense rounds.

    `election_ns` is the database's election timeout, and the unit of all times. `failover_ns` is how long to wait for
    the other nodes to serve while one node is unavailable. It is 0 if the database does not guarantee a failover.
    """

    ends_on_time = False

    def __init__(
        self, families: Collection[str], scope: Scope, draw: Draw, *, election_ns: int, failover_ns: int
    ) -> None:
        super().__init__(families, scope, draw, in_rounds=True)
        self._election_ns, self._failover_ns = election_ns, failover_ns
        self._delays_ns = election_ns // 20, 3 * election_ns
        self._is_quiet, self._owes_rotation = False, not scope.periods_ns
        self._owes_deaf_leader = "deaf" in scope.half_alive_states and "partition" in families

    def plan_rounds(
        self, part: int, begin_ns: int, end_ns: int, interval_ns: int, *, is_last: bool
    ) -> list[TimedFault]:
        self._begin_part(part, begin_ns, NEVER)
        at_ns = begin_ns
        while self._list_families() and (at_ns < end_ns or (is_last and self._is_family_owed())):
            known, at_ns = len(self._events), at_ns + self._election_ns // 4
            self._burst += 1
            self._plan_round(at_ns)
            at_ns = 1 + max([at_ns, *(each.time for each in self._events[known:])])
            self.number += 1
            self._events.append(TimedFault(at_ns, Settle(self._is_quiet), SERIES_MAX * self.number))
        return self._events

    def _plan_round(self, at_ns: int) -> None:
        draw = partial(self._draw, "round", self._burst)
        families, away = self._list_families(), self._list_away()
        unused = tuple(each for each in families if not self._uses[each])
        if away and self._owes_rotation:
            unused = tuple(
                each for each in unused if not (FAMILY[each].separates or FAMILY[each].crashes_hard)
            )
        self._is_quiet, is_usual = False, draw("kind") % RARE_EVERY != 0
        if unused or self._owes_deaf_leader:
            self._mix(shuffle_items(unused, draw, "order"), at_ns)
        elif away and (self._owes_rotation or is_usual == self._scope.leader):
            self._rotate(at_ns)
        else:
            self._is_quiet = not draw("quiet") % RARE_EVERY
            count = between(*INJECTIONS, draw, "injections")
            drawn = [choose(families, draw, "family", each) for each in range(count)]
            self._mix([*(each for each in ("partition", "failpoint") if each in families), *drawn], at_ns)

    def _rotate(self, at_ns: int) -> None:
        self.number += 1
        scope, self._owes_rotation = self._scope, False
        # On real nodes, faults on clocks use ptrace as failpoints do, and a process can have only one tracer.
        is_tracer_free = scope.sees_calls or "clock" not in self._allowed
        has_failpoints = "failpoint" in self._allowed and is_tracer_free and not scope.protected
        draw, patience_ns = partial(self._draw, "rotation", self.number), PATIENCE * self._election_ns
        rotation = Rotation(scope, self._list_away(), has_failpoints, draw, self._election_ns, patience_ns)
        self._add(steps := rotation.plan(self._failover_ns), at_ns)
        for step in steps:
            if isinstance(step.fault, Disruption):
                self._uses[step.fault.family] += 1

    def _list_away(self) -> list[str]:
        """Returns the families of this run that can make any node unavailable.

        Empty if the cluster is too small to keep a majority.
        """
        nodes, allowed = self._scope.nodes, select_families(lambda family: family.keeps_away, self._allowed)
        allowed = sorted(allowed, key=lambda name: (not FAMILY[name].separates, FAMILY[name].is_orderly))
        possible = [f for f in allowed if {*nodes} <= {*self._scope.of(f, self._part)}]
        return possible if len(nodes) >= series.STAGES_NODES_MIN else []

    # Mixed rounds

    def _mix(self, families: Collection[str], at_ns: int) -> None:
        """Plans an injection of each family. They overlap if their locks allow that."""
        at_ns = self._weaken_leader(at_ns, has_slow_disk="slow-disk" in families)
        for place, name in enumerate(families):
            self.number += 1
            self._uses[name] += 1
            is_isolated = name == "wipe" and "partition" in self._list_away() and self._is("corner", 2)
            locks = self._locks(name) | ({"partition"} if is_isolated else set[str]())
            at_ns = max(at_ns, *(self._free_ns.get(lock, 0) for lock in locks))
            at_ns += self._span(GAP, "gap") if place else 0
            length_ns = self._draw_length(name)
            steps = (
                self._wipe_isolated(length_ns)
                if is_isolated
                else self._inject(name, length_ns, is_first=not place)
            )
            self._add(steps, at_ns)
            busy_ns = length_ns if name == "membership" else steps[-1].time
            self._free_ns |= dict.fromkeys(locks, at_ns + busy_ns)

    def _draw_length(self, family: str) -> int:
        if self._scope.periods_ns and FAMILY[family].keeps_away and self._is("long", LONG_EVERY):
            notice_ns = NOTICE * self._election_ns
            return notice_ns + draw_long_time(self._scope.periods_ns, self._draw, "length", self.number)
        return self._span(LENGTH, "length")

    def _inject(self, family: str, length_ns: int, *, is_first: bool) -> list[TimedFault]:
        steps = self._faults(family, length_ns, self._election_ns)
        if steps and isinstance(fault := steps[0].fault, FailpointFault):
            wait_ns = min(int(WAITS["failover"] * self._election_ns), WAIT_NS_MAX)
            fault = replace(fault, wait_ns=wait_ns, during="" if is_first else "faults")
            return [TimedFault(0, self._vary_outcome(fault)), *steps[1:]]
        if family == "rollback":  # wait for a write, so that the rollback has something to undo
            return [steps[0], replace(steps[1], awaits_write_ns=PATIENCE * self._election_ns), *steps[2:]]
        return steps if family == "membership" or len(steps) < 2 else self._await_writes(*steps)

    def _aim(self, disruption: Disruption) -> Disruption:
        """Aims half of the faults at the leader, and a quarter at the node that the previous fault hit.

        If the database has no leader, the node that last answered a client takes the leader's place.
        """
        leader, victim = LEADER if self._scope.leader else LAST, find_victim(disruption)
        target = choose((leader, leader, VICTIM, victim), self._draw, "aim", self.number)
        return resolve_targets(disruption, {victim: (target,)}) if victim in self._scope.nodes else disruption

    @property
    def _patience_ns(self) -> int:
        """How long a step waits for an acknowledged write."""
        return 0 if self._is_quiet else PATIENCE * self._election_ns

    def _await_writes(self, first: TimedFault, second: TimedFault, *rest: TimedFault) -> list[TimedFault]:
        """Makes a fault and its heal wait for acknowledged writes, each in half of the cases.

        The fault is then injected right after an acknowledgement. The heal waits until the other nodes have
        acknowledged a write that the affected nodes missed. It does so only if they are a minority.
        """
        away = len(getattr(first.fault, "nodes", ()))
        if self._is("after-write", 2):
            first = replace(first, awaits_write_ns=self._patience_ns // 3)
        if 2 * away < len(self._scope.nodes) and self._is("missed-write", 2):
            second = replace(second, awaits_write_ns=self._patience_ns)
        return [first, second, *rest]

    def _vary_outcome(self, fault: FailpointFault) -> FailpointFault:
        """Sometimes replaces a failpoint fault with a file operation that fails once, or with SIGTERM.

        Both reach code that rarely runs. The first finds errors that are ignored or mistaken for the end of a file. The
        second finds races between a shutdown and a thread that is still working.
        """
        nodes, wait_ns, during = fault.nodes, fault.wait_ns, fault.during
        hold_ns = STOP_HOLD_NS_MIN + fault.hold_ns
        if self._scope.can_fail_calls and self._is("error", 3):
            error = ErrorAtFailpoint(nodes, ANY_MOMENT, hold_ns, wait_ns, during)
            if self._is("survives", 2):
                return error
            return vary_error(replace(error, kills=True), self._draw, self.number)
        if "stop" not in self._scope.excluded and self._is("stops", 4):
            return StopAtFailpoint(nodes, "", hold_ns, wait_ns, during)
        return fault

    def _weaken_leader(self, at_ns: int, *, has_slow_disk: bool) -> int:
        """Plans a fault that leaves the leader alive but unable to serve, until another node takes over. Returns when it is healed.

        Either the leader's disk hangs, or, once in a run, the leader can send but not receive. This finds leaders that
        keep sending heartbeats although they cannot serve any client (Valkey #3861).
        """
        scope = self._scope
        self.number += 1
        hit = (LEADER if scope.leader else choose(scope.nodes, self._draw, "half-alive", self.number),)
        if (
            has_slow_disk
            and "hung-disk" in scope.half_alive_states
            and not (self._is_quiet or scope.protected)
        ):
            fault = SlowFsync(hit, HANGS)
        elif self._owes_deaf_leader:
            fault, self._owes_deaf_leader = deafen(scope.of("partition", self._part), hit), False
        else:
            return at_ns
        self._add(
            [TimedFault(0, fault), TimedFault(1, undo(fault), awaits_write_ns=self._failover_ns)], at_ns
        )
        return at_ns + 2

    def _wipe_isolated(self, length_ns: int) -> list[TimedFault]:
        """Cuts off as many nodes as may lose their data, sends them writes, and wipes them.

        These nodes are a minority, so they must not acknowledge a write. If they do anyway, a later repair would
        normally hide the bug. The wipe turns it into a lost write.
        """
        scope = self._scope
        nodes = shuffle_items(scope.of("wipe", self._part), self._draw, "cornered-nodes", self.number)
        wipe = Wipe(tuple(sorted(nodes[: (len(scope.nodes) - 1) // 2])))
        cut = Partition("isolate", block_links("isolate", scope.of("partition", self._part), wipe.nodes))
        heal_ns = length_ns + self._span(GAP, "down")
        return [
            TimedFault(0, cut),
            TimedFault(length_ns, wipe, awaits_write_ns=self._patience_ns),
            TimedFault(heal_ns, undo(cut)),
            TimedFault(heal_ns + 1, undo(wipe)),
        ]

    def _span(self, limits: tuple[float, float], purpose: str) -> int:
        low_ns, high_ns = (int(each * self._election_ns) for each in limits)
        return log_uniform(low_ns, high_ns, self._draw, purpose, self.number)

    def _is(self, purpose: str, every: int) -> bool:
        return self._draw(purpose, self.number) % every == 0
