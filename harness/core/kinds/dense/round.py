"""A dense round: requests are in flight when a fault begins and when it ends, and few are sent in between.

Each request costs CPU, and those far from any fault rarely show a bug. So clients send this around each step of the plan:

    .    .    .    .   r  r  rr   w wwwwwww   ||||||X|||||| ww
    a sparse flow      if the step awaits a   a burst, with the step at X, and
    until it is due    write: reads, writes   requests that its victim is left with

The reads ask for the most recently acknowledged writes, before new writes can hide that they were lost. A *flow* is a
series of requests whose mean gap slowly grows. It lasts until the next flow is set. A *burst* is a list of requests
with exact times. `Bursts` sends both whenever the code in this file waits. The *victim* of a step is the node that it
breaks or heals.
"""

import math
from collections.abc import Callable, Collection

from msgspec.structs import replace

from sunder.harness.core.keys.keys import Keys
from sunder.harness.core.nemesis.nemesis import Nemesis
from sunder.harness.core.rounds.clients import Clients
from sunder.harness.core.rounds.round import Round
from sunder.harness.core.rounds.sentinels import ACKNOWLEDGED, Sentinels
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Tolerance
from sunder.harness.core.spec.planning import families_in
from sunder.history.generator import (
    MS,
    NEMESIS_THREAD,
    NEVER,
    SECOND,
    TICK_NS,
    Context,
    Generator,
    bit,
    wait_until,
)
from sunder.history.op import MAINTENANCE, Op
from sunder.nemeses.dense import PATIENCE, plan_last_crash
from sunder.nemeses.draw import choose, log_uniform
from sunder.nemeses.failpoint import AtFailpoint
from sunder.nemeses.fault import FAMILY, Disruption, FillDisk, Partition, Restart, Settle, keeps_away
from sunder.nemeses.membership import RingFault
from sunder.nemeses.rotation import ARRIVAL, AT_ONCE
from sunder.nemeses.schedule import TimedFault
from sunder.nemeses.target import LEADER, group_of, nodes_in
from sunder.timeline.operations import MAY_CHANGE_NOTHING

from .bursts import ANY_NODE, MIXES, Bursts, Request
from .taps import Taps

BURST, BURST_GAP_NS = (2, 7), (MS // 10, 2 * MS)
"""The range for the number of requests in a burst, and the range for the time between them.

The gaps are short, so that the requests overlap.
"""

ANSWER_NS = 5 * MS
"""About how long a healthy node needs for an answer."""

BACKLOG_EVERY, BACKLOG = 8, (4, 63)
"""On average, one in BACKLOG_EVERY awaited writes is followed by a backlog of further writes. BACKLOG is the range of its size.

A node that has missed many writes catches up differently from one that has missed a few, for example from a snapshot.
"""

POLLS_EVERY = 3
"""Clients poll a node after one in this many restarts. Nearly all polls fail, and each costs CPU."""


class DenseRound(Round):
    """Injects each step in a burst of requests, at its planned distance from the previous step.

    Most of these distances scale with the election timeout.
    """

    def __init__(self, session: Session, nemesis: Nemesis, keys: Keys, clients: Clients) -> None:
        super().__init__(session, nemesis, keys, clients)
        self._election_ns, self._effects = self.test.election_ns, nemesis.effects
        self._deadline_ns = NEVER
        """The time of the run at which every wait of this round ends, at the latest."""
        self._has_added_test = False
        self._taps = Taps(session, clients.interpreter.wake)
        self._is_ending = False
        self._is_quiet = False
        """Whether clients send nothing during the faults of this round, because their requests could repair the damage."""

    async def start(self) -> None:
        operations = self.make_operations(rate=math.inf)
        self._bursts = Bursts(self.session, operations, self._effects, self.keys)
        self.clients.operations = self._bursts

    def add_sentinels(self, operations: Generator) -> Generator:
        return FrugalSentinels.around(operations, self.session, self.nemesis, self.keys)

    async def await_service(self) -> bool:
        self._bursts.flow(self._bursts.usual_gap_ns)
        return await self.clients.await_service()

    async def inject(self) -> bool:
        steps, settle = self.plan.next_round
        self._deadline_ns = self.find_deadline_ns()
        self._is_quiet = settle is not None and settle.fault == Settle(quiet=True)
        sparse_gap_ns = self._draw("calm", self._election_ns // 2, 4 * self._election_ns)
        # The first step is due at once.
        self.plan.align(planned_ns=self.plan.remaining[0].time, run_ns=self.now_ns() + TICK_NS)
        shared_until_ns = -NEVER  # steps that follow each other at once share a burst
        for step in [*steps, settle] if settle else steps:
            self._bursts.flow(NEVER if self._is_quiet else sparse_gap_ns)
            cut_ns = self._find_cut_ns()
            await self._sleep_until(min(step.time + self.plan.lag_ns, cut_ns))
            if step is settle:  # the second half of the round takes this step
                break
            if self.now_ns() >= cut_ns:
                self.plan.drop_steps_before_settle()  # settling heals what is still broken
                break
            await self._await(lambda ctx: not ctx.busy & bit(NEMESIS_THREAD))  # the nemesis is free
            if step.awaits_messages:
                await self._await_messages(step.awaits_messages)
            elif step.awaits_write_ns and not self._is_quiet:
                has_written = await self._await_write(step)
                if not has_written and self._plan_failover_test(step):
                    return True
                await self._prepare_step(step, has_written=has_written)
            elif not self._is_quiet and step.time > shared_until_ns:
                await self._prepare_step(step)
            # A fault at a failpoint has already had a flow of requests, which are still in flight. So the next step can
            # share them for longer.
            gap = ARRIVAL if isinstance(step.fault, AtFailpoint) else AT_ONCE
            shared_until_ns = step.time + gap * self._election_ns
            if self.now_ns() >= self._deadline_ns:
                break
            await self._inject_step(step)  # this removes it from `plan.remaining`
            # The distance to the next step counts from now.
            self.plan.align(planned_ns=step.time, run_ns=self.now_ns())
        await self._await(lambda _: not self._bursts.has_requests)
        if self._is_over():
            self.plan.drop_later_rounds()
        if settle and len(self.plan.remaining) == 1 and not self._is_ending:
            self._is_ending, protected = True, Tolerance.of(self.test.database).protected
            nodes = tuple(each for each in self.session.world.nodes if each not in protected)
            self.plan.steps += plan_last_crash(
                self.test.families, nodes, settle, self.session.draw, self._election_ns
            )
        return self.now_ns() < self._deadline_ns

    def _is_over(self) -> bool:
        """Whether the time is over, and each family has been injected."""
        return self._has_tried_all() and self.now_ns() > self._find_end_ns()

    def _has_tried_all(self) -> bool:
        return families_in(self.plan.steps) == families_in(self.plan.steps[: self.plan.position])

    def _find_end_ns(self) -> int:
        return self.test.time_ns

    def _find_cut_ns(self) -> int:
        """Returns the time at which this round leaves out its remaining steps, and settles."""
        return NEVER

    def _plan_failover_test(self, step: TimedFault) -> bool:
        """Adds a test of failover to the plan, because no write has succeeded before this step. Returns whether it did,
        in which case this round ends here.

        A cluster is only required to fail over if it was healthy before the fault. So the plan now lets the cluster
        settle, injects the same fault again, and waits for a write for as long as a failover may take. A run adds at
        most one such test.
        """
        absences, test = self._effects.absences, self.test
        has_waited = step.awaits_write_ns == PATIENCE * self._election_ns < test.failover_wait_ns
        if (
            not (has_waited and len(absences) == 1 and len(self._effects.standing) <= 1)
            or self._has_added_test
        ):
            return False
        [(_, fault)] = absences
        if (
            not keeps_away(fault)
            or step.fault.destructive
            or (isinstance(fault, Partition) and fault.shape != "isolate")
        ):
            return False
        self._has_added_test = True
        before = [TimedFault(step.time, each, step.order) for each in (Settle(), fault)]
        self.plan.replace_next([*before, replace(step, awaits_write_ns=test.failover_wait_ns)])
        return True

    async def _prepare_step(self, step: TimedFault, *, has_written: bool = False) -> None:
        """Sends the requests that precede a step. Returns at the moment at which the step must be injected."""
        await self._update_leader(step)
        victim = self.nemesis.predict_victim(step.fault)
        if step.fault.family == MAINTENANCE:
            self._follow_maintenance(victim)
            return
        self._ask_separated()
        # A heal: the reads above should be in flight when the nodes return.
        if not isinstance(step.fault, Disruption):
            await self._sleep_until(self.now_ns() + self._draw("question", *BURST_GAP_NS))
        elif not (isinstance(step.fault, AtFailpoint) or (has_written and self._is("at-once", 3))):
            await self._sleep_until(self._begin_burst(victim, self._draw("burst-gap", *BURST_GAP_NS)))

    async def _await_messages(self, count: int) -> None:
        """Returns at the moment at which the nodes that are not away have sent each other `count` messages, or at a timeout."""
        self._bursts.flow(self._election_ns // 2, self._effects.list_away())
        message = self._taps.count_messages(self._bursts.list_present(), count, PATIENCE * self._election_ns)
        await self._await(lambda _: message.done())
        self._effects.last_message = await message or ("", "")

    async def _await_write(self, step: TimedFault) -> bool:
        """Sends writes until one is acknowledged, and sometimes a backlog after it.

        Returns False if no write was acknowledged in time.
        """
        nodes, bursts, end_ns = self.session.world.nodes, self._bursts, self.now_ns() + step.awaits_write_ns
        avoided = self._effects.list_away()  # the nodes that are away must miss the writes
        if step.fault.destructive:  # but a node that is about to lose its data must receive them
            avoided = [node for node in nodes if node not in nodes_in(step.fault)]
        elif avoided:
            self._taps.poll_at_election(self._bursts)
            await self._read_back(avoided, min(step.awaits_write_ns // 2, 2 * self._election_ns))
            await self._update_leader(step)

        def is_write(op: Op) -> bool:
            return not (bursts.is_read(op) or op.f in MAY_CHANGE_NOTHING or op.node in avoided)

        writes = Successes(self.session, is_write)
        bursts.flow(self._election_ns // 3, avoided, mix="writes", at_once=True)
        await self._await(lambda _: bool(writes.latest), end_ns)

        if writes.latest and self._is("has-backlog", BACKLOG_EVERY):
            backlog = self._draw("backlog", *BACKLOG) // self.session.workload.calls_per_operation
            serving = writes.latest[0].node  # the backlog goes to a node that is known to take writes
            others = [node for node in nodes if node != serving]
            bursts.flow(ANSWER_NS, avoided=others if serving else avoided, mix="writes")
            await self._await(lambda _: writes.count >= backlog, self.now_ns() + 3 * self._election_ns)

        bursts.flow(NEVER)
        return bool(writes.latest)

    async def _read_back(self, avoided: Collection[str], patience_ns: int) -> None:
        """Reads the most recently written key until a node answers.

        Then reads the key written before it from the same node.
        """
        if not (checks := self._bursts.list_checks()):
            return
        reads = Successes(self.session, self._bursts.is_read)
        self._bursts.flow(self._election_ns // 3, avoided, mix="reads")
        await self._await(lambda _: bool(reads.latest), self.now_ns() + patience_ns)
        for served, earlier in zip(reads.latest[:1], checks[1:], strict=False):
            self._bursts.burst([Request(self.now_ns(), served.node or ANY_NODE, earlier)])

    async def _update_leader(self, step: TimedFault) -> None:
        """Asks the nodes who the leader is, if the step targets the leader, and the known leader is away or dates from an earlier round."""
        cluster, outdated = self.session.cluster, ("", *self._effects.list_away())
        is_aimed = any(name == LEADER or group_of(name) for name in nodes_in(step.fault))
        if (
            is_aimed
            and isinstance(step.fault, Disruption)
            and (cluster.leader_name in outdated or not self._effects.victims)
        ):
            await self._sleep_until(self.now_ns() + TICK_NS)
            self.ask_for_leader()
            await self._sleep_until(self.now_ns() + ANSWER_NS)

    def _begin_burst(self, victim: str, gap_ns: int) -> int:
        """Begins a burst, at least half of which goes to the victim. Returns a time at which its requests are in flight."""
        now_ns, mix = self.now_ns(), choose(MIXES, self.session.draw, "mix", len(self.plan.remaining))
        count = self._draw("burst", *BURST)
        self._bursts.burst(
            Request(now_ns + i * gap_ns, ANY_NODE if i % 2 else victim, mix=mix) for i in range(count)
        )
        return now_ns + gap_ns * (count // 2) + self._draw("in-flight", MS // 2, 2 * ANSWER_NS)

    def _ask_separated(self) -> None:
        """Asks the nodes that are cut off or paused for the latest write, which they have missed."""
        checks, nodes = self._bursts.list_checks()[:1], self._effects.list_separated()
        self._bursts.burst(Request(self.now_ns(), node, read) for node in nodes for read in checks)

    def _follow_maintenance(self, node: str) -> None:
        """Sends requests around a maintenance operation on a node.

        The operation takes effect only after a while, so the burst is longer than for a fault. It ends with a read from
        the node, which may have lost its role by then.
        """
        gap_ns = self._draw("maintenance-gap", MS // 2, 2 * ANSWER_NS)
        self._begin_burst(node, gap_ns)
        self._bursts.burst([Request(self.now_ns() + max(BURST) * gap_ns + ANSWER_NS, node, mix="reads")])

    async def _inject_step(self, step: TimedFault) -> None:
        """Hands a step to the nemesis. Waits until a fault is in place, but not for a heal or for maintenance."""
        fault, separated = step.fault, self._effects.list_separated()
        returning = nodes_in(self.nemesis.targets.predict_heal(fault))
        await self.clients.hand_to_nemesis(step)
        if isinstance(fault, Restart) and not self._is_quiet and self._is("polls-at-return", POLLS_EVERY):
            self._taps.poll_at_return(self._bursts, returning, len(self.plan.remaining))
        if not isinstance(fault, Disruption) or fault.family == MAINTENANCE:
            return
        self._flow_during(fault)
        await self._await(lambda _: self.nemesis.lanes.is_last_step_done)
        # Send writes to each newly separated node. It does not know yet that it is cut off, so it accepts requests that
        # it can never complete.
        for node in self._effects.list_separated():
            if node not in separated and not self._is_quiet:
                self._bursts.burst([Request(self.now_ns(), node, mix="writes")] * self._draw("left", *BURST))

    def _flow_during(self, fault: Disruption) -> None:
        """Sets the flow of requests for the time until a fault has taken effect.

        Most faults only take effect if there are requests.
        """
        away, activity = self._effects.list_away(), fault.during if isinstance(fault, AtFailpoint) else None
        is_slow = isinstance(fault, RingFault) or (keeps_away(fault) and not FAMILY[fault.family].is_prompt)
        if activity == "writes":
            self._bursts.flow(
                max(BURST_GAP_NS) * self.session.workload.calls_per_operation, away, mix="writes"
            )
        elif activity == "failover":
            self._bursts.flow(self._election_ns // 3, away, mix="reads")
        elif isinstance(fault, FillDisk) and not self._is_quiet:  # writes must fill the space that is left
            self._bursts.flow(ANSWER_NS, away, mix="writes", at_once=True)
        elif is_slow and not self._is_quiet:  # a few writes are enough
            self._bursts.flow(4 * self._bursts.usual_gap_ns, away, mix="writes", at_once=True)
        elif not self._is_quiet:
            self._bursts.flow(
                self._bursts.usual_gap_ns,
                [node for node in away if node != self._effects.last_victims.get(None)],
            )
        elif activity is not None:
            self._bursts.flow(self._election_ns // 8)

    async def await_heals(self) -> None:
        await self.clients.await_nemesis(rest=self._is_quiet)
        self.close()
        self._bursts.end_polls()
        _, settle = self.plan.next_round
        if settle is not None and not self._is_quiet:
            await self.clients.work_until(self.now_ns() + TICK_NS)

    def close(self) -> None:
        self._taps.close()

    def _draw(self, purpose: str, low: int, high: int) -> int:
        """Returns a random number between the limits.

        It depends on the number of remaining steps, so each step draws its own.
        """
        return log_uniform(low, high, self.session.draw, purpose, len(self.plan.remaining))

    def _is(self, purpose: str, every: int) -> bool:
        return self.session.draw(purpose, len(self.plan.remaining)) % every == 0

    async def _await(self, is_over: Callable[[Context], bool], end_ns: int = NEVER) -> None:
        """Lets the clients work until the condition holds.

        Waits one more tick, so that a replay puts the next event in the same order.
        """
        await self.clients.work(wait_until(is_over, min(end_ns, self._deadline_ns), poll_ns=SECOND))
        await self._sleep_until(self.now_ns() + TICK_NS)

    async def _sleep_until(self, end_ns: int) -> None:
        await self.clients.work(wait_until(lambda _: False, min(end_ns, self._deadline_ns), poll_ns=SECOND))


class FrugalSentinels(Sentinels):
    """Waits for the answers before it tries more sentinels, because each costs a final read on every node."""

    def _has_enough(self) -> bool:
        running = self._tried.intersection(op.key for op in self._session.recorder.list_running())
        return super()._has_enough() or len(running | self._acknowledged) > ACKNOWLEDGED


class Successes:
    """Tracks the operations that match `is_wanted`, and have begun and succeeded since this object was created."""

    def __init__(self, session: Session, is_wanted: Callable[[Op], bool]) -> None:
        self._recorder, self._is_wanted = session.recorder, is_wanted
        self._began_ns, self._earlier = session.world.now_ns(), session.recorder.served.copy()

    @property
    def latest(self) -> list[Op]:
        """The latest one of each kind, such as `put` and `cas`."""
        new = (op for op in self._recorder.latest_served.values() if op.time >= self._began_ns)
        return [*filter(self._is_wanted, new)]

    @property
    def count(self) -> int:
        return sum(self._recorder.served[op.f] - self._earlier[op.f] for op in self.latest)
