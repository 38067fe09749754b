"""Injects faults. Records the evidence of their effect, and the state of the cluster before and after each fault.

Refuses faults that would destroy too many copies of the data.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Literal, cast

from sunder.harness.run.client_faults import ClientFaults
from sunder.harness.run.inspection import Inspector
from sunder.harness.run.targets import Targets
from sunder.harness.worlds.nodes.remote import NodeProblem
from sunder.harness.worlds.world import SystemFault, Unsupported, World
from sunder.history.cluster_state import STARTING
from sunder.history.generator import NEVER
from sunder.history.op import NEMESIS, PROBE, Op
from sunder.history.recorder import Recorder
from sunder.nemeses import fault as faults
from sunder.nemeses.client import ClientFault, ClientLinkFault
from sunder.nemeses.custom import DEAD, UNHEALED, Custom, EndCustom
from sunder.nemeses.membership import TOO_FEW, RingFault
from sunder.nemeses.schedule import LEFT_STARTING, TimedFault
from sunder.nemeses.target import is_late, nodes_in


class Budget:
    """Limits the number of nodes that can lose data before all replicas agree again.

    If `limit` is None, there is no limit.
    """

    def __init__(self, limit: int | None) -> None:
        self._limit = limit
        self.spent: set[str] = set()
        self.rotten: set[str] = set()
        """Nodes whose disks may have damage that no read has found yet."""

    def refusal(self, fault: faults.Fault) -> str:
        """Returns an error message if the fault could destroy too many copies of the data.

        Otherwise, counts the fault and returns empty text.
        """
        spent = self.spent | set(_destroyed(fault))
        if self._limit is not None and len(spent) > max(self._limit, len(self.spent)):
            return (
                f"too many nodes could lose acknowledged writes before all replicas agree again ({', '.join(sorted(spent))}; "
                f"the limit is {self._limit}): put `quiesce` before this fault, or add --unrestricted"
            )
        self.spent = spent
        if isinstance(fault, faults.Rot):
            self.rotten.update(fault.nodes)
        return ""

    def renew(self) -> None:
        """Starts counting destructive faults from zero. Call this when all replicas agree."""
        self.spent.clear()
        self.rotten.clear()


def _destroyed(fault: faults.Fault) -> tuple[str, ...]:
    """Returns the nodes on which the fault may destroy acknowledged writes."""
    if isinstance(fault, faults.Replace):  # a node that replaces itself gets its data from the other members
        return (fault.dead,) if fault.dead != fault.node else ()
    return nodes_in(fault) if fault.destructive else ()


def _dead(evidence: faults.Evidence) -> tuple[str, ...]:
    """Returns the nodes on which a fault of the user's own code could not end, because they were dead."""
    return tuple(node for node, seen in evidence.after.items() if seen == DEAD)


def _unhealed(evidence: faults.Evidence) -> tuple[str, ...]:
    """Returns the nodes on which a fault of the user's own code is still active after its heal."""
    return tuple(cast("list[str]", evidence.after.get(UNHEALED, [])))


When = Literal["before", "after", "now"]

HEAL_NS_MAX = 30_000_000_000
"""How long to retry a heal in the user's own code if it fails at the end of a run."""

HEAL_AGAIN_NS = 500_000_000

SETTLE_NS_MAX = 10_000_000_000
"""How long a membership change waits for restarted nodes. They may need the nodes that the change lets join."""

RECENT_NS = 250_000_000
"""If the last record of the cluster state is older than this, the state is recorded again before a fault."""


@dataclass(eq=False)
class FaultNemesis:
    """The client that injects faults.

    An operation ends as `ok` with evidence of the fault, or as `fail` if the fault cannot be injected.
    """

    world: World
    targets: Targets
    of_system: Callable[[SystemFault], Awaitable[faults.Evidence]] | None = None
    """Injects the faults that the system handles instead of the world, such as membership changes. If this is None,
    these faults are refused."""
    recorder: Recorder | None = None
    watches: bool = False
    """Whether to record the state of all nodes and links before and after each fault."""
    budget: Budget = field(default_factory=lambda: Budget(None))
    families: tuple[str, ...] = ()
    """The kinds of faults that `heal_all` heals."""
    clients: ClientFaults | None = None
    """Injects faults into the clients of the built-in databases. Other clients have processes of their own."""
    inspector: Inspector | None = None
    """Checks whether all replicas agree. The fault `quiesce` waits until they do, and needs an inspector."""
    quiesce_ns_max: int = 0
    """How long the fault `quiesce` waits at most."""
    coming: Callable[[], Sequence[TimedFault]] = tuple
    """Returns the planned faults, beginning with the present one, in order of time."""
    repeats_changes: bool = False
    """Whether to repeat membership changes that failed, as soon as another fault has ended."""

    def __post_init__(self) -> None:
        self._starting: set[str] = set()
        """The nodes that may still be starting, although the fault or heal that restarted them has completed."""
        self._changing: asyncio.Task[faults.Evidence] | None = None
        """The membership changes that continue although their SettleRing has completed."""
        self._turn = asyncio.Lock()
        self._looked_ns = -1 - RECENT_NS
        self._unended: list[EndCustom | faults.SettleRing] = []
        """Heals that failed, perhaps because of another fault. They are repeated when a fault has ended."""
        self.standing: dict[str, type[faults.Fault]] = {}
        """Maps the name of each active fault to the class of its heal. The oldest fault comes first. The user's own
        faults appear under the name of their family."""

    def prepare(self, op: Op) -> Op:
        """Returns the operation with the nodes that the fault will hit. The history records it in this form."""
        fault, aim = self.targets.resolve(op.value)
        meta: dict[str, Any] = {"family": fault.family, **op.meta, **({"aim": aim} if aim else {})}
        meta |= {} if isinstance(fault, faults.Disruption) else {"heal": True}
        return Op(op.process, op.type, faults.tag_of(fault), op.key, fault, op.error, op.node, meta)

    async def invoke(self, op: Op, recorder: Recorder | None = None) -> Op:
        # Quiesce injects several heals, and each of them records the state itself.
        if not self.watches or isinstance(op.value, faults.Quiesce):
            return await self._invoke(op)
        async with self._turn:
            with suppress(NodeProblem):  # the final heals repeat the changes
                await self._changed(self.world.now_ns())
            if self.world.now_ns() - self._looked_ns > RECENT_NS:
                await self._record_state("before", op.index)
            done = await self._invoke(op)
            await self._record_state("after", op.index)
        ended = not isinstance(op.value, faults.Disruption | EndCustom | faults.SettleRing)
        if ended and not self._starting and not self._changing:
            waiting, self._unended = self._unended, []
            for heal in waiting:
                await self._inject(heal)
        return done

    def close(self) -> None: ...

    def active_families(self) -> set[str]:
        """Returns the families of the faults that have not been healed."""
        return {faults.FAMILY_OF.get(name, name) for name in self.standing}

    async def heal_all(self) -> None:
        """Ends all faults. Repeats heals of the user's own code for a while, if they do not end their faults."""
        for heal in faults.healers(self.families, self.world.nodes):
            deadline_ns = self.world.now_ns() + HEAL_NS_MAX
            done, repeated = await self._inject(heal), False
            while isinstance(heal, EndCustom) and not done.value.verified:
                # Retry only on live nodes, because a node that is still dead now does not come back.
                alive = tuple(node for node in _unhealed(done.value) if node not in _dead(done.value))
                if not alive or (repeated and self.world.now_ns() > deadline_ns):
                    break
                repeated = True
                await self.world.sleep(HEAL_AGAIN_NS)
                done = await self._inject(EndCustom(alive, heal.family))

    async def start_again(self, nodes: tuple[str, ...]) -> None:
        """Starts nodes that have exited by themselves, and waits until they serve clients."""
        if nodes:
            await self._inject(faults.Restart(nodes))

    async def record_state(self) -> None:
        """Records the state of all nodes and links. Does nothing while a fault is being injected."""
        if not self._turn.locked():
            async with self._turn:
                await self._record_state("now")

    async def idle(self) -> None:
        """Waits until the observation that is in progress has ended."""
        async with self._turn:
            pass

    async def _record_state(self, when: When, fault: int | None = None) -> None:
        assert self.recorder is not None
        state = await self.world.cluster_state()
        meta: dict[str, Any] = {"when": when} if fault is None else {"when": when, "fault": fault}
        invocation = self.recorder.invoke(Op(PROBE, "invoke", "cluster-state", meta=meta))
        self.recorder.complete(invocation.complete_as("ok", state, **meta))
        self._looked_ns = self.world.now_ns()

    async def _inject(self, fault: faults.Fault) -> Op:
        """Injects and records a fault that was not planned. Returns the completed operation."""
        assert self.recorder is not None
        invocation = self.recorder.invoke(self.prepare(Op(NEMESIS, "invoke", "heal", None, fault)))
        done = await self.invoke(invocation)
        self.recorder.complete(done)
        return done

    async def _invoke(self, op: Op) -> Op:
        fault: faults.Fault = op.value
        if refusal := self.budget.refusal(fault):
            return op.complete_as("fail", error=refusal)
        try:
            evidence = await self._evidence(fault)
        except Unsupported as problem:
            return op.complete_as("fail", error=str(problem))
        if isinstance(fault, faults.Quiesce) and evidence.verified:
            self.budget.renew()
        if not isinstance(fault, EndCustom):
            self.standing = {f: heal for f, heal in self.standing.items() if heal is not type(fault)}
        elif not evidence.verified:
            self._unended.append(EndCustom(_unhealed(evidence), fault.family))
        else:
            self.standing.pop(fault.family, None)
        if isinstance(fault, Custom):  # a repeated heal must not end the new fault
            self._unended = [heal for heal in self._unended if heal != faults.undo(fault)]
        if isinstance(fault, faults.SettleRing) and self._changing is None:
            self._note_changes(evidence)
        if isinstance(fault, faults.Disruption) and evidence.verified and not faults.is_instant(fault):
            self.standing[fault.family if isinstance(fault, Custom) else op.f] = fault.heal
        meta: dict[str, Any] = {LEFT_STARTING: True} if self._starting or self._changing else {}
        return op.complete_as("ok", evidence, **meta)

    async def _evidence(self, fault: faults.Fault) -> faults.Evidence:
        """Injects the fault. Raises Unsupported if that is impossible."""
        if unknown := [name for name in nodes_in(fault) if is_late(name)]:
            raise Unsupported(f"no node has reported the {unknown[0]} yet")
        if isinstance(fault, faults.Quiesce):
            return await self._quiesce()
        if faults.takes_nodes(fault) or isinstance(fault, faults.SettleRing):
            with suppress(NodeProblem):  # the final heals repeat the changes
                await self._changed(self._patience_ns())
            if self._changing and isinstance(fault, faults.SettleRing):
                return self._continues(self.world.now_ns())
            if self._changing and isinstance(fault, RingFault):
                raise Unsupported("an earlier change of the members has not ended")
        if isinstance(fault, faults.SettleRing):
            await self._await_nodes(self.world.now_ns() + SETTLE_NS_MAX)
            return await self._settle(fault)
        if faults.takes_nodes(fault) or isinstance(fault, EndCustom):
            await self._await_nodes()
        if faults.takes_nodes(fault):
            self._starting -= {*nodes_in(fault)}
        if self.clients is not None and isinstance(fault, ClientFault | ClientLinkFault):
            return await self.clients.inject(fault)
        if isinstance(fault, SystemFault):
            if faults.takes_nodes(fault) and faults.is_instant(fault):
                # For example, Kubernetes starts a deleted pod again.
                self._starting |= {*nodes_in(fault)}
            return await self._by_system(fault)
        if isinstance(fault, faults.Restart):
            return await self._restart(fault)
        return await self.world.inject(fault)

    async def _by_system(self, fault: SystemFault) -> faults.Evidence:
        if self.of_system is None:
            raise Unsupported("this system has no such faults")
        return await self.of_system(fault)

    async def _settle(self, fault: faults.SettleRing) -> faults.Evidence:
        """Completes the membership changes, for example lets a node join. If another fault is due earlier, the changes
        continue during this fault."""
        until_ns = self._patience_ns()
        if until_ns == NEVER:
            return await self._by_system(fault)
        injected_ns = self.world.now_ns()
        self._changing = self.world.spawn(self._by_system(fault), name="membership")
        return await self._changed(until_ns) or self._continues(injected_ns)

    def _continues(self, injected_ns: int) -> faults.Evidence:
        return faults.Evidence(False, "the changes continue", injected_ns, self.world.now_ns())

    async def _changed(self, until_ns: int) -> faults.Evidence | None:
        """Waits until the membership changes that run in the background have ended. Returns their evidence, or None if
        there are none, or if they have not ended by `until_ns`."""
        if self._changing is None:
            return None
        alarm = asyncio.ensure_future(self.world.sleep(max(0, until_ns - self.world.now_ns())))
        await asyncio.wait([self._changing, alarm], return_when=asyncio.FIRST_COMPLETED)
        alarm.cancel()
        if not self._changing.done():
            return None
        changing, self._changing = self._changing, None
        evidence = await changing
        self._note_changes(evidence)
        return evidence

    def _note_changes(self, evidence: faults.Evidence) -> None:
        """Makes sure that membership changes are repeated if another fault may have prevented them."""
        self._unended = [heal for heal in self._unended if not isinstance(heal, faults.SettleRing)]
        if evidence.after.get("refused") == TOO_FEW or (self.repeats_changes and not evidence.verified):
            self._unended.append(faults.SettleRing())

    async def _restart(self, fault: faults.Restart, until_ns: int = NEVER) -> faults.Evidence:
        evidence = await self.world.inject(fault, min(until_ns, self._patience_ns()))
        self._starting -= {*fault.nodes}
        self._starting |= {node for node, seen in evidence.after.items() if seen == STARTING}
        return evidence

    async def _await_nodes(self, until_ns: int = NEVER) -> None:
        """Waits until restarted nodes answer, because the next fault takes other nodes away or needs these nodes."""
        nodes = tuple(self._starting)
        self._starting.clear()
        if nodes:
            with suppress(NodeProblem):  # the final heals report a node that does not start
                await self._restart(faults.Restart(nodes), until_ns)

    def _patience_ns(self) -> int:
        """Returns until when to wait for restarted nodes. Then a fault is due that need not wait for them.

        Faults that take further nodes away wait, and so do the heals of these faults.
        """
        planned = self.coming()
        if not planned or isinstance(planned[0].fault, faults.Quiesce):
            return NEVER
        taken = {*nodes_in(planned[0].fault)} if faults.takes_nodes(planned[0].fault) else set[str]()
        for each in planned[1:]:
            hit = {*nodes_in(each.fault)}
            if faults.takes_nodes(each.fault):
                taken |= hit
            elif isinstance(each.fault, faults.Disruption) or not hit or not hit <= taken:
                return self.world.now_ns() + each.time - planned[0].time
        return NEVER

    async def _quiesce(self) -> faults.Evidence:
        """Heals everything and waits until all replicas agree.

        Restarts nodes with damaged disks, so that they find the damage.
        """
        if self.inspector is None:
            raise Unsupported("this system cannot show whether its replicas agree")
        injected_ns = self.world.now_ns()
        await self.heal_all()
        for node in sorted(self.budget.rotten):
            await self._inject(faults.Kill((node,)))
            await self._inject(faults.Restart((node,)))
        left = await self.inspector.outstanding(self.quiesce_ns_max)
        mechanism = "healed all faults, then read the hints and digests of all nodes until every replica had all earlier writes"
        now_ns = self.world.now_ns()
        return faults.Evidence(not any(left.values()), mechanism, injected_ns, now_ns, {}, {"owed": left})
