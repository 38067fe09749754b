"""Plans a rotation: a minority of the nodes is always away, and it keeps changing.

A healthy cluster has spare copies, which hide damage and repair it. In a rotation, each write has only the copies that it
needs. Each majority shares few nodes with the one before it, often a single one: the pivot. So whatever the pivot has lost,
forgotten or got wrong becomes the state of the cluster, and clients can see it.

    n1  away---|            |away-------|
    n2       X |away--------|
    n3                    X             |away---      X: the pivot may crash, best at a failpoint

A turn comes after the majority has acknowledged a write, or else amid its failover. In some rotations, each turn comes at
a random message instead.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from sunder.nemeses.draw import Draw, between, choose, log_uniform, shuffle_items
from sunder.nemeses.failpoint import (
    ANY_MOMENT,
    HOLD_NS_MAX,
    STOP_HOLD_NS,
    WAIT_NS_MAX,
    ErrorAtFailpoint,
    HoldAtFailpoint,
    KillAtFailpoint,
    PowerLossAtFailpoint,
    StopAtFailpoint,
    vary_error,
)
from sunder.nemeses.fault import Action, Disruption, Kill, Partition, Pause, undo
from sunder.nemeses.partition import block_links, deafen
from sunder.nemeses.plan import CRASHES, Scope
from sunder.nemeses.schedule import TimedFault
from sunder.nemeses.target import (
    FOLLOWER,
    LEADER,
    MINORITY_WITH_LEADER,
    MINORITY_WITHOUT_LEADER,
    RECEIVER,
    SENDER,
    VICTIM,
)

HARD_CRASHES = ("kill", "power")

TURNS = (4, 12)

WRITES, FAILOVER = "writes", "failover"
"""The activities during which a fault waits for its moment."""

WAITS = {WRITES: 0.3, FAILOVER: 2}
"""How long it waits. Like all times here, these are multiples of the election timeout."""

AT_ONCE, AMID_FAILOVER, AMID_RETURN = 0.0001, (0.4, 1.6), (0.01, 0.6)

ARRIVAL = 0.02
"""The time for a crashed pivot's last acknowledgements to cross a clogged link."""

HOLD = 0.15
"""A thread is held until the next fault has hit its node."""

AFTER_ERROR = (0.02, 0.1)
"""How long a pivot goes on after one of its file operations has failed."""

COUNTED_EVERY, MESSAGES = 4, (1, 16)
"""One rotation of three nodes in so many counts messages, and each of its turns comes at one between these limits."""

Nodes = tuple[str, ...]


@dataclass
class Rotation:
    scope: Scope
    families: Sequence[str]
    """Those that can take any node away."""
    has_failpoints: bool
    draw: Draw
    election_ns: int
    patience_ns: int
    """How long a step waits for an acknowledged write."""

    def plan(self, failover_ns: int) -> list[TimedFault]:
        """Returns the steps, with times from 0. With `failover_ns`, a single node is away first, until the others serve."""
        self._steps, self._turn = list[TimedFault](), 0
        self._gap, self._awaits_ns = 0.0, 0
        self._recovered: Nodes = ()
        """The pivot of the last turn, if it is to crash again."""
        self._order = [*shuffle_items(self.scope.nodes, self.draw, "order")]
        if self.scope.sees_calls and len(self._order) == 3 and self._is("counted", COUNTED_EVERY):
            return self._plan_counted()
        with_leader = self._is("leader", 2)
        first = self._pick_node(with_leader) if failover_ns else self._pick_minority(with_leader)
        self._add(away := self._take_away(first))
        for turn in range(between(*TURNS, self.draw, "turns")):
            self._turn += 1
            if turn == 0 and failover_ns:
                self._awaits_ns = failover_ns
            elif self._recovered or not (with_leader and self._is("amid-failover", 4)):
                self._awaits_ns = self.patience_ns
            away, with_leader = self._plan_turn(away)
        self._awaits_ns = self.patience_ns
        self._add(undo(away))
        return self._steps

    def _plan_counted(self) -> list[TimedFault]:
        """Each turn takes away the sender of a message. A cluster without a leader is silent, so most land in an election.

        It exists for Raft's `vote-not-saved` and `commit-old-term`, which need several leaders that have only just won.
        """
        self._add(away := self._take_away(self._pick_node(is_leader=True)))
        for _ in range(max(TURNS)):
            self._turn += 1
            earlier, count = away, log_uniform(*MESSAGES, self.draw, "messages", self._turn)
            self._add(away := self._take_away((SENDER,)), awaits_messages=count)
            # A power loss would wait for a write, and miss the message.
            crashes = [Kill((RECEIVER,))] if "kill" in self.families and self._is("crash", 2) else []
            for each in (*crashes, *_list_heals(earlier, away), *map(undo, crashes)):
                self._add(each)
        self._awaits_ns = self.patience_ns
        self._add(undo(away))
        return self._steps

    def _plan_turn(self, earlier: Disruption) -> tuple[Disruption, bool]:
        """Lets other nodes go, and those of the `earlier` fault return. Returns the new fault, and whether a failover follows."""
        activity = WRITES if self._awaits_ns else FAILOVER
        is_at_moment = self.has_failpoints and not self._is("any-time", 6)
        if activity == FAILOVER and not is_at_moment:
            self._gap = self._span(AMID_FAILOVER)
        crash, returns_first = None, False
        with_leader = activity == WRITES and not self._is("follower", 4)
        # File errors and stops take half of the crashes amid writes, so these turns get more (`log-rewritten-in-place`).
        is_extra = is_at_moment and activity == WRITES and self._is("more", 2)
        if self._recovered or (self._crashes and (is_extra or self._is("crash", 2))):
            pivot = self._recovered or self._pick_node(activity == WRITES and self._is("leader-crashes", 6))
            self._add(crash := self._crash(pivot, activity if is_at_moment else ""))
            self._gap = ARRIVAL
            # What a recovery has spoilt shows at the next one. The pivot then leads, because the others are behind.
            is_twice = activity == WRITES and not self._recovered and self._is("twice", 3)
            self._recovered = () if not is_twice else (LEADER,) if self.scope.leader else pivot
            # If the pivot has led, this target stands for the nodes that were spared longest.
            nodes = self._pick_minority(with_leader=True)
        elif activity == FAILOVER and is_at_moment:  # this node may have just voted, or won
            hold_ns = min(int(HOLD * self.election_ns), HOLD_NS_MAX)
            self._add(
                HoldAtFailpoint(
                    self._pick_node(False),
                    ANY_MOMENT,
                    hold_ns,
                    self._wait_ns(activity),
                    activity,
                    lasting=True,
                )
            )
            nodes = (VICTIM,)
        else:
            if returns_first := self._is("returns-first", 4):  # the turn interrupts their catching up
                self._add(undo(earlier))
                self._gap = self._span(AMID_RETURN)
            nodes = self._pick_minority(with_leader)
        self._add(away := self._take_away(nodes))
        for heal in () if returns_first else _list_heals(earlier, away):
            self._add(heal)
        if crash:
            self._add(undo(crash))
        return away, with_leader or crash is not None or activity == FAILOVER

    def _take_away(self, nodes: Nodes) -> Disruption:
        """Mostly leaves the nodes alive, so that they go on in their old roles."""
        alive = [each for each in self.families if each not in CRASHES]
        quick = [each for each in self.families if each not in ("power", "stop")]  # these two first wait
        families = alive if alive and not self._is("dead", 5) else quick or self.families
        if (family := choose(families, self.draw, "family", self._turn)) != "partition":
            return CRASHES.get(family, Pause)(nodes)
        everyone = self.scope.of(family, 0)
        # Their last messages arrive, and the answers come after the others have moved on (`late-answer-confirms`).
        if self._turn and self._is("deaf", 4):
            return deafen(everyone, nodes, "hold" if self.scope.sees_calls else "drop")
        return Partition(
            "isolate", block_links("isolate", everyone, nodes), "reject" if self._is("reject", 4) else "drop"
        )

    def _crash(self, pivot: Nodes, activity: str) -> Disruption:
        """With an `activity`, the crash waits for one of its moments."""
        if not activity:
            return CRASHES[choose(self._crashes, self.draw, "crash-family", self._turn)](pivot)
        if activity == WRITES and self.scope.can_fail_calls and self._is("error", 3):
            after_ns = min(int(self._span(AFTER_ERROR) * self.election_ns), HOLD_NS_MAX)
            error = ErrorAtFailpoint(pivot, ANY_MOMENT, after_ns, self._wait_ns(activity), activity)
            return vary_error(error, self.draw, self._turn)
        # In real time, a stop could wait too long for the nodes that are away.
        may_stop = self.scope.sees_calls and "stop" not in self.scope.excluded
        if activity == WRITES and may_stop and self._is("stops", 4):
            return StopAtFailpoint(pivot, ANY_MOMENT, STOP_HOLD_NS, self._wait_ns(activity), activity)
        kind = (
            PowerLossAtFailpoint if "power" in self._crashes and not self._is("kill", 4) else KillAtFailpoint
        )
        return kind(pivot, ANY_MOMENT, 0, self._wait_ns(activity), activity)

    @property
    def _crashes(self) -> list[str]:
        """An orderly stop loses nothing, and may wait long for the nodes that are away."""
        return [each for each in self.families if each in HARD_CRASHES]

    def _pick_node(self, is_leader: bool) -> Nodes:
        """In a dense run, the target `follower` means the one that faults have spared longest."""
        return (LEADER if is_leader else FOLLOWER,) if self.scope.leader else self._pick_next(1)

    def _pick_minority(self, with_leader: bool) -> Nodes:
        if (size := (len(self.scope.nodes) - 1) // 2) == 1:
            return self._pick_node(with_leader)
        if not self.scope.leader:
            return self._pick_next(size)
        return (MINORITY_WITH_LEADER if with_leader else MINORITY_WITHOUT_LEADER,)

    def _pick_next(self, count: int) -> Nodes:
        picked, rest = self._order[:count], self._order[count:]
        self._order = rest + picked
        return tuple(sorted(picked))

    def _add(self, fault: Action, *, awaits_messages: int = 0) -> None:
        """Adds a step with the gap and the wait that were set for it."""
        at_ns = self._steps[-1].time + int(self._gap * self.election_ns) if self._steps else 0
        self._steps.append(
            TimedFault(at_ns, fault, awaits_write_ns=self._awaits_ns, awaits_messages=awaits_messages)
        )
        self._gap, self._awaits_ns = AT_ONCE, 0

    def _wait_ns(self, activity: str) -> int:
        return min(int(WAITS[activity] * self.election_ns), WAIT_NS_MAX)

    def _span(self, limits: tuple[float, float]) -> float:
        low, high = (int(1000 * each) for each in limits)
        return log_uniform(low, high, self.draw, "span", len(self._steps)) / 1000

    def _is(self, purpose: str, every: int) -> bool:
        return self.draw(purpose, self._turn) % every == 0


def _list_heals(earlier: Disruption, later: Disruption) -> list[Action]:
    """Returns what ends the earlier fault. A partition replaces another one by itself."""
    return [] if isinstance(earlier, Partition) and isinstance(later, Partition) else [undo(earlier)]
