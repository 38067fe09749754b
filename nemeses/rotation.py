"""Plans a rotation: a round in which a minority of the nodes is always unavailable ("away"), and this minority keeps changing.

A healthy cluster has spare copies, which hide damage and repair it. In a rotation, each write has only the copies that
it needs. Each majority shares few nodes with the previous majority, often a single one, which is called the pivot. So
any data that the pivot has lost or corrupted becomes the state of the cluster, and clients can see it.

    n1  away---|            |away-------|
    n2       X |away--------|
    n3                    X             |away---      X: the pivot may crash, best at a failpoint

Each change of the minority is called a turn. A turn comes after the majority has acknowledged a write, or else in the
middle of its failover. In some rotations, each turn comes after a random number of messages between the nodes instead.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from sunder.nemeses.draw import Draw, between, choose, log_uniform, shuffle_items
from sunder.nemeses.failpoint import (
    ANY_MOMENT,
    HOLD_NS_MAX,
    STOP_HOLD_NS,
    WAIT_NS_MAX,
    ErrorAtFailpoint,
    KillAtFailpoint,
    PowerLossAtFailpoint,
    StopAtFailpoint,
    vary_error,
)
from sunder.nemeses.fault import FAMILY, Action, Disruption, Partition, undo
from sunder.nemeses.partition import block_links, deafen
from sunder.nemeses.plan import Scope
from sunder.nemeses.schedule import TimedFault
from sunder.nemeses.target import FOLLOWER, LEADER, MINORITY_WITH_LEADER, RECEIVER, SENDER

TURNS = (6, 14)
"""The limits for the number of turns."""

Activity = Literal["writes", "failover"]
WAITS: dict[Activity, float] = {"writes": 0.3, "failover": 2}
"""How long a fault waits for a thread to reach its failpoint, during each activity.

Like all times in this module, these are multiples of the election timeout.
"""

AT_ONCE = 0.0001
"""The time between the steps of one turn."""

ARRIVAL = 0.02
"""The time for the pivot's last acknowledgements to cross a slow link.

The plan allows this time before and after its crash.
"""

CATCH_UP = 0.125
"""The time in which a node that has returned exchanges its old messages."""

COUNTED_EVERY, MESSAGES = 3, (1, 16)
"""One in COUNTED_EVERY rotations of three nodes times its turns by counting messages.

MESSAGES is the range of the count.
"""

Nodes = tuple[str, ...]


@dataclass
class Rotation:
    scope: Scope
    families: Sequence[str]
    """The fault families that can make any node unavailable."""
    has_failpoints: bool
    draw: Draw
    election_ns: int
    patience_ns: int
    """How long a step waits for an acknowledged write."""

    def plan(self, failover_ns: int) -> list[TimedFault]:
        """Returns the steps, with times from 0.

        If `failover_ns` is not 0, the rotation begins with a failover test: a single node is unavailable until the
        others accept a write, for at most this time.
        """
        self._steps, self._turn = list[TimedFault](), 0
        self._gap, self._awaits_ns = 0.0, 0
        self._recovered: Nodes = ()
        """The pivot of the last turn, if it is to crash again."""
        self._order = [*shuffle_items(self.scope.nodes, self.draw, "order")]
        if self.scope.sees_calls and len(self._order) == 3 and self._is("counted", COUNTED_EVERY):
            return self._plan_counted()
        first = self._pick_node(self._is("leader", 2)) if failover_ns else self._pick_minority()
        self._add(away := self._take_away(first))
        for turn in range(between(*TURNS, self.draw, "turns")):
            self._turn += 1
            if turn == 0 and failover_ns:
                self._awaits_ns = failover_ns
            elif self._recovered or not (self._crashes and self._is("amid-failover", 4)):
                self._awaits_ns = self.patience_ns
            away = self._plan_turn(away)
        self._awaits_ns = self.patience_ns
        self._add(undo(away))
        return self._steps

    def _plan_counted(self) -> list[TimedFault]:
        """Plans a rotation in which each turn waits for a random number of messages, and then takes the last sender away.

        A cluster without a leader sends few other messages, so most turns fall into an election. This finds the planted
        Raft bugs `vote-not-saved` and `commit-old-term`, which need several leaders that have only just been elected.
        """
        self._add(away := self._take_away(self._pick_node(is_leader=True)))
        for _ in range(max(TURNS)):
            self._turn += 1
            earlier, count = away, log_uniform(*MESSAGES, self.draw, "messages", self._turn)
            # Sometimes let the nodes catch up first, so that the count begins with the next election. This finds the
            # planted bug `late-vote-counts`.
            if self._is("after-catch-up", 2):
                self._gap = CATCH_UP
            self._add(away := self._take_away((SENDER,)), awaits_messages=count)
            # A power loss would wait for a write, and miss the message.
            prompt = [each for each in self._crashes if FAMILY[each].is_prompt]
            crash = self._hit(prompt, (RECEIVER,)) if prompt and self._is("crash", 2) else None
            if crash:
                self._add(crash)
            self._end_turn(earlier, away, crash)
        self._awaits_ns = self.patience_ns
        self._add(undo(away))
        return self._steps

    def _plan_turn(self, earlier: Disruption) -> Disruption:
        """Plans one turn: may crash the pivot, takes the next minority away, and heals the `earlier` fault.

        Returns the new fault.
        """
        is_amid_writes, crash = bool(self._awaits_ns), None
        if self._recovered or not is_amid_writes or (self._crashes and not self._is("spared", 4)):
            pivot = self._recovered or self._pick_node(is_amid_writes and self._is("leader-crashes", 6))
            self._add(crash := self._crash(pivot, "writes" if is_amid_writes else "failover"))
            self._gap = ARRIVAL
            # Damage from one recovery shows in the next one, so sometimes crash the pivot twice. By then it is the
            # leader, because the other nodes are behind.
            is_twice = is_amid_writes and not self._recovered and self._is("twice", 3)
            self._recovered = () if not is_twice else (LEADER,) if self.scope.leader else pivot
        # If the pivot was the leader, this target stands for the nodes that have gone longest without a fault.
        self._add(away := self._take_away(self._pick_minority()))
        self._end_turn(earlier, away, crash)
        return away

    def _end_turn(self, earlier: Disruption, later: Disruption, crash: Disruption | None) -> None:
        """Heals the earlier fault and the crash, in either order.

        If the pivot is back first, it answers the first messages of the nodes that return. This finds the planted bug
        `vote-not-saved`.
        """
        if crash and self._is("pivot-first", 2):
            self._add(undo(crash))
            self._gap, crash = ARRIVAL, None
        if not (isinstance(earlier, Partition) and isinstance(later, Partition)):  # one replaces the other
            self._add(undo(earlier))
        if crash:
            self._add(undo(crash))

    def _take_away(self, nodes: Nodes) -> Disruption:
        """Returns a fault that makes these nodes unavailable.

        After the first turn begins, it prefers a partition or a pause to a crash, so that the nodes keep acting in
        their old roles.
        """
        alive = [each for each in self.families if FAMILY[each].separates]
        quick = [each for each in self.families if FAMILY[each].is_prompt]
        families = alive if alive and self._turn else quick or self.families
        if (family := choose(families, self.draw, "family", self._turn)) != "partition":
            return FAMILY[family].hit(nodes, self.draw, self._turn)
        everyone = self.scope.of(family, 0)
        # The messages of these nodes still arrive, but they get the answers only after the others have moved on. This
        # finds the planted bug `late-answer-confirms`.
        if self._turn and self._is("deaf", 2):
            return deafen(everyone, nodes, "hold" if self.scope.sees_calls else "drop")
        return Partition("isolate", block_links("isolate", everyone, nodes))

    def _crash(self, pivot: Nodes, activity: Activity) -> Disruption:
        """Returns a crash of the pivot, usually at a failpoint that it reaches during this activity.

        A crash without a failpoint comes at once during writes, and after a random delay during a failover.
        """
        wait_ns = min(int(WAITS[activity] * self.election_ns), WAIT_NS_MAX)
        if not self.has_failpoints or self._is("any-time", 6):
            if activity == "failover":
                self._gap = between(0, wait_ns, self.draw, "gap", self._turn) / self.election_ns
            return self._hit(self._crashes, pivot)
        if activity == "writes" and self.scope.can_fail_calls and self._is("error", 3):
            after_ns = min(int(ARRIVAL * self.election_ns), HOLD_NS_MAX)
            error = ErrorAtFailpoint(pivot, ANY_MOMENT, after_ns, wait_ns, activity, kills=True)
            return vary_error(error, self.draw, self._turn)
        # In real time, a stop could wait too long for the nodes that are away.
        may_stop = self.scope.sees_calls and "stop" not in self.scope.excluded
        if activity == "writes" and may_stop and self._is("stops", 4):
            return StopAtFailpoint(pivot, ANY_MOMENT, STOP_HOLD_NS, wait_ns, activity)
        kind = (
            PowerLossAtFailpoint if "power" in self._crashes and not self._is("kill", 4) else KillAtFailpoint
        )
        return kind(pivot, ANY_MOMENT, 0, wait_ns, activity)

    def _hit(self, crashes: Sequence[str], nodes: Nodes) -> Disruption:
        return FAMILY[choose(crashes, self.draw, "crash-family", self._turn)].hit(
            nodes, self.draw, self._turn
        )

    @property
    def _crashes(self) -> list[str]:
        """The families that can crash the pivot.

        An orderly stop is not one: it loses nothing, and may wait long for unavailable nodes.
        """
        return [each for each in self.families if FAMILY[each].crashes_hard]

    def _pick_node(self, is_leader: bool) -> Nodes:
        """Returns the leader or a follower, or the next node in turn if the database has no leader.

        In a dense run, the target `follower` means the follower that has gone longest without a fault.
        """
        return (LEADER if is_leader else FOLLOWER,) if self.scope.leader else self._pick_next(1)

    def _pick_minority(self) -> Nodes:
        if (size := (len(self.scope.nodes) - 1) // 2) == 1:
            return self._pick_node(is_leader=True)
        return (MINORITY_WITH_LEADER,) if self.scope.leader else self._pick_next(size)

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

    def _is(self, purpose: str, every: int) -> bool:
        return self.draw(purpose, self._turn) % every == 0
