"""Plans dense rounds: the search of a campaign (docs/guides/search.md).

A bug needs a few events in the right order, and nobody knows how far apart. So all times are multiples of the database's
election timeout, and each order of magnitude is equally likely. Some steps wait for an acknowledged write instead of a time.
"""

from collections.abc import Collection, Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from sunder.history.generator import NEVER
from sunder.nemeses import partition, series
from sunder.nemeses.disk import HANGS, FillDisk, SlowFsync
from sunder.nemeses.draw import Draw, choose, log_uniform, shuffle_items
from sunder.nemeses.failpoint import (
    ANY_MOMENT,
    HOLD_NS_MAX,
    STOP_HOLD_NS_MIN,
    WAIT_NS_MAX,
    AtFailpoint,
    ErrorAtFailpoint,
    FailpointFault,
    HoldAtFailpoint,
    StopAtFailpoint,
    vary_error,
)
from sunder.nemeses.fault import Disruption, Partition, Pause, Settle, Wipe, undo
from sunder.nemeses.plan import CRASHES, Injections, Scope
from sunder.nemeses.rotation import HARD_CRASHES, Rotation
from sunder.nemeses.schedule import SERIES_MAX, TimedFault
from sunder.nemeses.target import FOLLOWER, LAST, LEADER, VICTIM, find_victim, resolve_targets

SHARES = {
    "partition": 6,
    "failpoint": 6,
    "power": 7,
    "kill": 4,
    "pause": 3,
    "wipe": 3,
    "membership": 3,
    "network": 2,
    "disk-full": 2,
    "stop": 2,
}
"""How likely each family is, if the others have the share 1. Partitions, crashes and new members set off the most code. A
crash at a failpoint meets far more narrow windows than one at a random time."""

INJECTIONS = (2, 2, 3, 4, 6)
"""The number of injections in a round."""

GAP, LASTING_HOLD = (0.001, 2), (2, 8)
"""The limits for the time between two injections, and for a hold that spans another fault."""

FLUSH_HOLD = (0.25, 1)
"""The limits for a hold before a crash that lets the other threads save the half-done work."""

LENGTHS = ((0.01, 3), (0.01, 3), (0.01, 3), (0.01, 10))
"""The limits for the length of a fault. Even waiting costs CPU, so only a quarter of the runs have long faults."""

PATIENCE, FAILPOINT_WAIT = 6, 2
"""How long a step waits for an acknowledged write, and how long for a thread to reach a failpoint."""

AIMS = (LEADER, LEADER, VICTIM, "")

ROTATION_EVERY, QUIET_EVERY, RELAY_EVERY = 2, 4, 2
"""One round in so many is a rotation, and one of the others is quiet. One crash in so many is part of a relay."""

HALF_ALIVE_EVERY = 4
"""Once each state of a half-alive leader has had its round, one round in so many tests another."""

SEPARATIONS = ("partition", "pause")
"""The families that let a node fall behind, while it keeps its memory and its clients."""

AWAY = (*SEPARATIONS, *CRASHES)
"""The families that can take one node out of the cluster."""

DISK_ERRORS = ("disk-full", "fsync")
"""The families whose damage may stay hidden until a node reads its files again."""

NEED_TRAFFIC = ("network", "disk-full", "slow-disk")
"""The families that have no effect unless the nodes write or send something meanwhile."""


def list_lots(families: Iterable[str]) -> list[str]:
    """Repeats each family as often as its share says."""
    return [name for name in families for _ in range(SHARES.get(name, 1))]


def pair_families(order: Sequence[str]) -> list[str]:
    """Returns what a rotation needs: the first separation, the first crash, and failpoints.

    >>> pair_families(["clock", "kill", "power", "pause"])
    ['pause', 'kill']
    """
    return [
        name
        for kind in (SEPARATIONS, HARD_CRASHES, ("failpoint",))
        for name in [f for f in order if f in kind][:1]
    ]


def plan_last_crash(
    families: Collection[str], nodes: tuple[str, ...], after: TimedFault, draw: Draw, election_ns: int
) -> list[TimedFault]:
    """Returns a round that follows the step `after`, and crashes all nodes, or nothing. The final reads then test the disks.

    It exists for databases that ignore an error of their disk, and go on from memory. Other crashes would let the nodes
    repair each other, so all disks fill up right before this one. Half of the other runs end without it, because a restart
    would also repair what is wrong only in memory.
    """
    family = next((each for each in ("power", "kill") if each in families), "")
    if not (family and nodes) or ({*DISK_ERRORS}.isdisjoint(families) and draw("last-crash") % 2):
        return []
    crash, order = CRASHES[family](nodes), SERIES_MAX * (after.order // SERIES_MAX + 1)
    steps = [TimedFault(0, each) for each in (crash, undo(crash), Settle())]
    if "disk-full" in families:
        fill = FillDisk(nodes)
        steps[:0] = TimedFault(0, fill), TimedFault(0, undo(fill), awaits_write_ns=election_ns)
    return [replace(each, time=after.time + 1 + at, order=order + at) for at, each in enumerate(steps)]


class DenseInjections(Injections):
    """Chooses the injections of dense rounds.

    `election_ns` is the unit of all times. `failover_ns` is how long to wait until the others serve while one node is away,
    or 0 if they need not.
    """

    ends_on_time = False

    def __init__(
        self, families: Collection[str], scope: Scope, draw: Draw, *, election_ns: int, failover_ns: int
    ) -> None:
        super().__init__(families, scope, draw, in_rounds=True)
        self._election_ns, self._failover_ns = election_ns, failover_ns
        self._delays_ns = election_ns // 20, 3 * election_ns
        self._lengths = choose(LENGTHS, draw, "lengths")
        self._is_quiet = self._is_in_hold = False
        self._half_alive_tests = 0
        self._held_until_ns = 0
        """The end of the latest hold that spans other faults."""

    def plan_rounds(
        self, part: int, begin_ns: int, end_ns: int, interval_ns: int, *, is_last: bool
    ) -> list[TimedFault]:
        self._begin_part(part, begin_ns, NEVER)
        at_ns = begin_ns
        while self._list_families() and (at_ns < end_ns or (is_last and self._is_family_owed())):
            self._burst += 1
            at_ns = self._plan_round(at_ns + self._election_ns // 4)
            self.number += 1
            self._events.append(TimedFault(at_ns, Settle(self._is_quiet), SERIES_MAX * self.number))
        return self._events

    def _plan_round(self, at_ns: int) -> int:
        """Plans the injections of one round, and returns its end."""
        draw, known = self._draw, len(self._events)
        is_tested = not self._is_family_owed()
        self._is_quiet = False
        if self._burst % ROTATION_EVERY == 1 and self._list_away():
            self._rotate(at_ns)
        else:
            self._is_quiet = is_tested and not draw("quiet", self._burst) % QUIET_EVERY
            at_ns = self._plan_half_alive_leader(at_ns)
            for _ in range(choose(INJECTIONS, draw, "injections", self._burst)):
                at_ns = self._plan_after(at_ns, is_first=len(self._events) == known)
        return 1 + max(at_ns, self._held_until_ns, *(each.time for each in self._events[known:]))

    def _plan_half_alive_leader(self, at_ns: int) -> int:
        """Lets some rounds begin with a leader that is deaf, or whose disk hangs. Returns when it has recovered.

        It exists for leaders that keep sending heartbeats, although they can serve nobody (Valkey #3861).
        """
        self.number += 1
        scope = self._scope
        hit = (
            (LEADER,)
            if scope.leader
            else shuffle_items(scope.nodes, self._draw, "half-alive", self.number)[:1]
        )
        faults = {
            "hung-disk": SlowFsync(hit, HANGS),  # it comes first, because fewer runs have its family
            "deaf": partition.deafen(scope.of("partition", self._part), hit),
        }
        possible = [
            each
            for state, each in faults.items()
            if state in scope.half_alive_states and each.family in self._allowed
        ]
        is_due = self._half_alive_tests < len(possible) or self._is("half-alive", HALF_ALIVE_EVERY)
        if self._is_quiet or scope.protected or not (possible and is_due):
            return at_ns
        fault = possible[self._half_alive_tests % len(possible)]
        self._half_alive_tests += 1
        self._uses[fault.family] += 1
        self._add(
            [TimedFault(0, fault), TimedFault(1, undo(fault), awaits_write_ns=self._failover_ns)], at_ns
        )
        return at_ns + 2

    @property
    def _patience_ns(self) -> int:
        """How long a step waits for an acknowledged write."""
        return 0 if self._is_quiet else PATIENCE * self._election_ns

    @property
    def _is_tracer_free(self) -> bool:
        """On real nodes, faults on clocks use ptrace as failpoints do, and a process can have only one tracer."""
        return self._scope.sees_calls or "clock" not in self._allowed

    def _plan_after(self, at_ns: int, *, is_first: bool) -> int:
        """Plans one injection, which overlaps the earlier ones if their locks allow that. Returns when it begins."""
        self.number += 1
        families = self._list_families()
        # Rotations use few families, and use them often. So every second other injection goes to the one that is behind.
        behind = min(families, key=lambda f: self._uses[f] / SHARES.get(f, 1))
        lots = [behind] if self._is("behind", 2) else list_lots(families)
        name = choose([f for f in families if not self._uses[f]] or lots, self._draw, "family", self.number)
        self._uses[name] += 1
        is_relay = name in CRASHES and name in self._list_away() and self._is("relay", RELAY_EVERY)
        is_cornered = name == "wipe" and "partition" in self._list_away() and self._is("corner", 2)
        locks = self._locks(name) | ({"partition"} if is_relay or is_cornered else set[str]())
        at_ns = max(at_ns, *(self._free_ns.get(lock, 0) for lock in locks)) + self._span(GAP, "gap")
        at_ns = max(at_ns, self._held_until_ns) if name == "failpoint" else at_ns  # it would end the hold
        self._is_in_hold = at_ns < self._held_until_ns
        length_ns = self._span(self._lengths, "length")
        steps = self._relay(name, length_ns) if is_relay else self._faults(name, length_ns, self._election_ns)
        if steps and isinstance(steps[0].fault, AtFailpoint):
            steps = self._at_failpoint(steps[0].fault, steps[1:], at_ns, is_first=is_first)
        elif name in (*AWAY, *NEED_TRAFFIC) and not is_relay:
            steps = self._await_writes(steps)
        elif is_cornered:
            steps = self._corner()
        elif name == "rollback":  # there must be something to undo
            steps[1] = replace(steps[1], awaits_write_ns=PATIENCE * self._election_ns)
        self._add(steps, at_ns)
        busy_ns = length_ns if name == "membership" else steps[-1].time
        self._free_ns |= dict.fromkeys(locks, at_ns + busy_ns)
        return at_ns

    def _aim(self, disruption: Disruption) -> Disruption:
        """Aims half of the faults at the leader, or else at the node that has answered last. Aims a quarter at the last victim."""
        target = VICTIM if self._is_in_hold else choose(AIMS, self._draw, "aim", self.number)
        target = LAST if target == LEADER and not self._scope.leader else target
        victim = find_victim(disruption)
        return (
            resolve_targets(disruption, {victim: (target,)})
            if target and victim in self._scope.nodes
            else disruption
        )

    def _await_writes(self, steps: list[TimedFault]) -> list[TimedFault]:
        """Often lets the others acknowledge a write before the heal. Sometimes injects right after an acknowledgement."""
        first, second, *rest = steps
        patience_ns = self._patience_ns
        away = len(getattr(first.fault, "nodes", ()))
        if self._is("after-write", 3):
            first = replace(first, awaits_write_ns=patience_ns // 3)
        if 2 * away < len(self._scope.nodes) and self._is("missed-write", 2):
            second = replace(second, awaits_write_ns=patience_ns)
        return [first, second, *rest]

    def _at_failpoint(
        self, fault: FailpointFault, heals: list[TimedFault], at_ns: int, *, is_first: bool
    ) -> list[TimedFault]:
        """Lets half of the holds last across the next faults and heals, and half of the crashes wait for a flush."""
        wait_ns = min(FAILPOINT_WAIT * self._election_ns, WAIT_NS_MAX)
        fault = replace(fault, wait_ns=wait_ns, during="" if is_first else "faults")
        if other := self._vary_outcome(fault):
            return [TimedFault(0, other), *heals]
        if isinstance(fault, HoldAtFailpoint) and self._is_tracer_free and self._is("lasts", 2):
            hold_ns = min(self._span(LASTING_HOLD, "hold"), HOLD_NS_MAX)
            self._held_until_ns = max(self._held_until_ns, at_ns + hold_ns)
            return [TimedFault(0, replace(fault, hold_ns=hold_ns, lasting=True))]
        if not isinstance(fault, HoldAtFailpoint) and self._is("flushes", 2):
            fault = replace(fault, hold_ns=min(self._span(FLUSH_HOLD, "hold"), HOLD_NS_MAX))
        return [TimedFault(0, fault), *heals]

    def _vary_outcome(self, fault: FailpointFault) -> FailpointFault | None:
        """Often replaces a fault by a file operation that fails once, or by SIGTERM. Either leads into code that rarely runs.

        They exist for errors that are ignored or mistaken for the end of a file, and for shutdowns that overtake a thread.
        """
        nodes, wait_ns, during = fault.nodes, fault.wait_ns, fault.during
        hold_ns = STOP_HOLD_NS_MIN + fault.hold_ns
        if self._scope.can_fail_calls and self._is("error", 3):
            error = ErrorAtFailpoint(nodes, ANY_MOMENT, hold_ns, wait_ns, during)
            if self._is("survives", 2):
                return replace(error, kills=False)
            return vary_error(error, self._draw, self.number)
        if "stop" not in self._scope.excluded and self._is("stops", 4):
            return StopAtFailpoint(nodes, "", hold_ns, wait_ns, during)
        return None

    def _relay(self, crash: str, length_ns: int) -> list[TimedFault]:
        """One node misses some writes, and then nodes crash that have just acknowledged them.

        If only the leader crashes, another node must lead that has these writes. So each member gets its turn. If all
        others crash, the writes must be on their disks. Either side may come back first.
        """
        behind, *others = shuffle_items(self._scope.nodes, self._draw, "relay-order", self.number)
        alive = not self._is("dead", 4)
        if self._scope.leader and self._is("succession", 2):
            first, second = self._take_away(behind, FOLLOWER, alive=alive), CRASHES[crash]((LEADER,))
        else:
            first, second = (
                self._take_away(behind, behind, alive=alive),
                CRASHES[crash](tuple(sorted(others))),
            )
        early, late = (first, second) if self._is("behind-first", 2) else (second, first)
        back_ns = length_ns + self._span(GAP, "down")
        patience_ns = self._patience_ns
        has_majority = early is second or len(second.nodes) == 1
        return [
            TimedFault(0, first),
            TimedFault(length_ns, second, awaits_write_ns=patience_ns),
            TimedFault(back_ns, undo(early)),
            TimedFault(
                back_ns + self._span(self._lengths, "alone"),
                undo(late),
                awaits_write_ns=patience_ns * has_majority,
            ),
        ]

    def _corner(self) -> list[TimedFault]:
        """Cuts off as many nodes as may lose their data, sends them writes, and wipes them.

        They are too few to acknowledge a write. If they do so anyway, a later repair would hide that, but now it is lost.
        """
        scope = self._scope
        nodes = shuffle_items(scope.of("wipe", self._part), self._draw, "cornered-nodes", self.number)
        wipe = Wipe(tuple(sorted(nodes[: (len(scope.nodes) - 1) // 2])))
        cut = Partition(
            "isolate", partition.block_links("isolate", scope.of("partition", self._part), wipe.nodes)
        )
        wipe_ns = self._span(self._lengths, "cornered")
        heal_ns = wipe_ns + self._span(GAP, "down")
        return [
            TimedFault(0, cut),
            TimedFault(wipe_ns, wipe, awaits_write_ns=self._patience_ns),
            TimedFault(heal_ns, undo(cut)),
            TimedFault(heal_ns + 1, undo(wipe)),
        ]

    def _rotate(self, at_ns: int) -> None:
        self.number += 1
        has_failpoints = "failpoint" in self._allowed and self._is_tracer_free and not self._scope.protected
        draw = partial(self._draw, "rotation", self.number)
        rotation = Rotation(
            self._scope, self._list_away(), has_failpoints, draw, self._election_ns, self._patience_ns
        )
        self._add(steps := rotation.plan(self._failover_ns), at_ns)
        for step in steps:
            if isinstance(step.fault, Disruption):
                self._uses[step.fault.family] += 1

    def _list_away(self) -> list[str]:
        """Returns the families of this run that can take away any node, if a majority then remains."""
        nodes = self._scope.nodes
        possible = (f for f in AWAY if f in self._allowed and {*nodes} <= {*self._scope.of(f, self._part)})
        return [*possible] if len(nodes) >= series.STAGES_NODES_MIN else []

    def _take_away(self, node: str, target: str, *, alive: bool = False) -> Disruption:
        """Returns a fault that hits the target in the place of this node. With `alive`, it is no crash if possible."""
        families = [each for each in self._list_away() if not (alive and each in CRASHES)]
        family = choose(families or self._list_away(), self._draw, "away-family", self.number)
        if family != "partition":
            return CRASHES.get(family, Pause)((target,))
        links = partition.block_links("isolate", self._scope.of(family, self._part), (node,))
        return resolve_targets(Partition("isolate", links), {node: (target,)})

    def _span(self, limits: tuple[float, float], purpose: str) -> int:
        low_ns, high_ns = (int(each * self._election_ns) for each in limits)
        return log_uniform(low_ns, high_ns, self._draw, purpose, self.number)

    def _is(self, purpose: str, every: int) -> bool:
        return self._draw(purpose, self.number) % every == 0
