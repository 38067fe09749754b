"""Injects the faults of a run. Records the evidence of each fault, and the state of the cluster while it lasts.

The interpreter treats the nemesis like a client: it calls `prepare` and `invoke` for each planned fault. `_perform` decides
who injects the fault: the world, the database, or a user's `Fault`.

On real nodes, steps in different lanes run beside each other (`lanes.py`). A restart or a join may also outlast its step,
if a fault is due that does not need these nodes. `Unfinished` remembers this work, and later faults wait for it if they must.
"""

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

import msgspec

from sunder.harness.core.cluster.administrator import Administrator
from sunder.harness.core.cluster.cluster import RunningCluster
from sunder.harness.core.cluster.custom_faults import inject_custom
from sunder.harness.core.nemesis.lanes import ALL, Lane, list_lanes
from sunder.harness.core.nemesis.probes import Looks
from sunder.harness.core.nemesis.targets import Targets
from sunder.harness.core.nemesis.unfinished import Unfinished
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.core.spec.parts import Membership, Replication
from sunder.harness.core.spec.planning import Budget, families_in
from sunder.harness.core.spec.running_world import ON_STRIKE, Unsupported
from sunder.history.generator import NEVER
from sunder.history.op import BACKUP, ENDED_EARLY, LEFT_OUT, MAINTENANCE, NEMESIS, Op
from sunder.history.recorder import Recorder
from sunder.nemeses import fault as faults
from sunder.nemeses.custom import DEAD, UNHEALED, Custom, EndCustom
from sunder.nemeses.disk import MendDisk
from sunder.nemeses.draw import Draw
from sunder.nemeses.fault import Action, Disruption, Evidence, Heal, Quiesce, Settle
from sunder.nemeses.membership import Join, Leave, Replace, SettleRing
from sunder.nemeses.plan import continue_plan
from sunder.nemeses.process import Kill, Pause, Restart
from sunder.nemeses.schedule import LEFT_STARTING, TimedFault, split_round
from sunder.nemeses.target import LAST, LEADER, VICTIM, find_victim, is_late, nodes_in

HEAL_NS_MAX = 30_000_000_000
"""How long to retry a heal in the user's own code if it fails at the end of a run."""

HEAL_AGAIN_NS = 500_000_000

BRIEF_NS = 50_000_000
"""On real nodes, a pause that is planned for less than this ends without a further command."""

NEED_TIME = (Restart, MendDisk, SettleRing, EndCustom)
"""The heals whose faults end only when they have completed. All others take effect at once."""


@dataclass(eq=False)
class _Step:
    """A planned fault or heal that has begun, and is not proved yet."""

    position: int
    """Its place in the plan."""
    lanes: tuple[Lane, ...]
    """The lanes that it needs now."""
    brief_ns: int | None = None
    """The length of a brief pause."""
    due_ns: int | None = None
    """When a heal may strike that waits for a late fault. No later step begins meanwhile, so that the order stays."""


_STEP = ContextVar[_Step | None]("step", default=None)
"""The step that the current task performs."""


class Nemesis:
    """Injects faults. An operation ends as `ok` with evidence of the fault, or as `fail` if it cannot be injected."""

    def __init__(
        self,
        cluster: RunningCluster,
        inspector: Inspector,
        recorder: Recorder,
        draw: Draw,
        planned: Sequence[TimedFault],
        families: tuple[str, ...],
        name_key: Callable[[str], str] = lambda key: key,
    ) -> None:
        """`name_key` returns the name under which clients use a key now."""
        schedule = cluster.test.schedule
        self.planned = sorted(schedule.faults, key=lambda e: (e.time, e.order)) if schedule else list(planned)
        """The faults and heals of the whole run, in order of time."""
        self.families = families
        """The kinds of faults that must have an effect."""
        self.ended_ns = self.completed_ns = 0
        """When a fault last ended, and when the latest fault or heal completed."""
        self.lag_ns = 0
        """How far the run is behind its plan, because of the checks between its rounds."""
        self._settles_ns = self._settled_ns = 0
        """The planned ends of the round that is settling, and of the latest one."""
        self.failover_ns = 0
        """The longest time so far in which no client was served, and which has ended before any heal."""
        self.victims: list[str] = []
        """The nodes that the faults of this round have hit. The latest one comes last."""
        self._hit: dict[str | None, str] = {}
        """The node that the latest fault of each family has hit most. The key None stands for any family."""
        self._effective = set[str]()
        """The families that have had an effect."""
        self._broken: dict[Heal, set[str]] = {}
        """The heals that are still needed, each without its nodes, and the nodes that need it."""
        self.standing: dict[str, type[Action]] = {}
        """Maps the name of each active fault to the class of its heal. The oldest fault comes first. The user's own
        faults appear under the name of their family."""
        self._cluster = cluster
        self._test = cluster.test
        self._world = cluster.world
        self._supporting = cluster.test.supporting_nodes
        self._inspector = inspector
        self._recorder = recorder
        current = {
            LEADER: lambda: cluster.leader_name or "",
            LAST: lambda: recorder.answered,
            VICTIM: lambda: self._hit.get(None, ""),
        }
        self.targets = Targets(cluster.world, draw, inspector, planned, current, name_key)
        self._budget = Budget.of(cluster.test)
        self._unfinished = Unfinished(cluster, self._upcoming, lambda: self._overlaps)
        self.administrator = Administrator(cluster, recorder)
        self._invoked = 0
        """The number of planned faults and heals so far."""
        self._overlaps = cluster.test.world.overlaps_faults
        self.looks = Looks(cluster.world, recorder, are_inline=not self._overlaps)
        self._steps: dict[str | None, _Step] = {}
        """The open steps, by the key of their operations. A step that begins beside another has its lane as its key."""
        self._late_ns: dict[Lane, int] = {}
        """For each lane whose latest step was a fault, how long after its time in the plan this fault has struck."""
        self.on_free_lane: Callable[[], None] = lambda: None
        """Called when an open step gives up some of its lanes."""
        self._is_failing_over = False
        """Whether the latest step was a fault, and not a heal."""
        self._is_ordered = schedule is not None and any(each.after for each in schedule.events)

    # The plan

    @property
    def planned_ns(self) -> int:
        """The present time of the plan. It stands still between two rounds, and at the start of a stretched one."""
        return self._settles_ns or max(self._settled_ns, self._world.now_ns() - self.lag_ns)

    @property
    def remaining(self) -> Sequence[TimedFault]:
        """The planned faults and heals that have not begun."""
        return self.planned[self._invoked :]

    @property
    def has_struck(self) -> bool:
        """Whether the step that began last has completed."""
        return all(step.position != self._invoked - 1 for step in self._steps.values())

    def predict_victim(self, fault: Action) -> str:
        """Returns the node that a fault or heal would hit most now, or "" if that is not known yet."""
        return self.targets.predict(fault) if nodes_in(fault) else self._hit.get(fault.family, "")

    def has_room(self) -> bool:
        """Whether the next step of the plan may begin beside the open ones."""
        if self._invoked >= len(self.planned) or any(
            step.due_ns is not None for step in self._steps.values()
        ):
            return False
        taken: list[Lane] = [lane for step in self._steps.values() for lane in step.lanes]
        return self._fits_beside(self.planned[self._invoked], taken)

    def _fits_beside(self, step: TimedFault, taken: Sequence[Lane]) -> bool:
        # In a replay, only those steps overlap that did so in the original run.
        may_overlap = (
            self._overlaps and (self._test.schedule is None or step.overlaps) and not self._is_ordered
        )
        return may_overlap and {*taken}.isdisjoint(self._list_lanes(step.fault))

    def _list_lanes(self, fault: Action) -> tuple[Lane, ...]:
        return ALL if self._unfinished.concerns(fault) else list_lanes(fault)

    def prepare(self, op: Op) -> Op:
        """Returns the next planned fault with the nodes that it will hit. The history records it in this form."""
        lanes = self._list_lanes(op.value)
        key = lanes[0] if self._recorder.depth(NEMESIS) else None
        step, self._invoked = _Step(self._invoked, lanes), self._invoked + 1
        late_ns = self._late_ns.pop(list_lanes(op.value)[0], None)
        if (
            late_ns is not None
            and isinstance(op.value, Heal)
            and self._overlaps
            and step.position < len(self.planned)
        ):
            step.due_ns = self.planned[step.position].time + late_ns
        aimed = self._aim(msgspec.structs.replace(op, key=key))
        self._steps[key] = step
        return aimed

    async def invoke(self, op: Op, recorder: Recorder | None = None) -> Op:
        step = self._steps[op.key]
        _STEP.set(step)
        ON_STRIKE.set(partial(self._free_lanes, step))
        try:
            if step.position >= len(self.planned) or not self._overlaps:
                return await self._strike(op)
            return await self._strike_on_time(op, step)
        finally:
            if self._steps.get(op.key) is step:  # the successor of an abandoned step may have begun
                del self._steps[op.key]

    async def _strike_on_time(self, op: Op, step: _Step) -> Op:
        """If a fault has struck late, its heal waits as long. Otherwise, a slow machine would make faults shorter."""
        present, *later = self.planned[step.position : step.position + 2]
        lanes = list_lanes(op.value)
        gap_ns = (later[0].time if later else self._test.time_ns) - present.time
        if isinstance(present.fault, Pause) and later and later[0].fault == faults.undo(present.fault):
            step.brief_ns = gap_ns if gap_ns < BRIEF_NS else None
        if step.due_ns is not None:
            await self._world.sleep(max(0, step.due_ns - self._world.now_ns()))
            step.due_ns = None
            self.on_free_lane()
        done = await self._strike(op, gap_ns)
        if done.type == "ok" and isinstance(op.value, Disruption) and lanes != ALL:
            self._late_ns[lanes[0]] = done.value.injected_ns - present.time
        return done

    def _free_lanes(self, step: _Step) -> None:
        if step.lanes != ALL:
            step.lanes = step.lanes[:1]
            self.on_free_lane()

    async def _strike(self, op: Op, gap_ns: int = 0) -> Op:
        """Injects a fault, and looks at its effect. `gap_ns` is the planned time until the next step."""
        # Quiesce injects several heals, and each of them records the state itself.
        if not self._test.observes or isinstance(op.value, Quiesce):
            return await self._complete(op)
        async with self.looks.around(op, gap_ns):
            await self._unfinished.await_changes(self._world.now_ns())
            done = await self._complete(op)
        if not isinstance(op.value, Disruption | EndCustom | SettleRing):
            # A fault has ended, so heals that it may have prevented get another chance.
            for heal in self._unfinished.take_failed_heals():
                await self._inject(heal)
        return done

    def close(self) -> None:
        """Says that the plan has ended. The final heals wait as long as necessary."""
        self._overlaps = False

    def replan(self, other: list[TimedFault], now_ns: int) -> None:
        """Continues with another plan from this planned time on."""
        self.planned = continue_plan(self.planned, self._invoked, other, now_ns)

    def drop_later_rounds(self) -> None:
        """Lets the present round be the last one, if each family has had an effect."""
        if families_in(self.planned) <= self._effective:
            del self.planned[self._invoked + len(split_round(self.remaining)[0]) + 1 :]

    def stretch_round(self, factor: float) -> None:
        """Makes the next round last this many times as long. Its end stays, so it must begin with a greater lag."""
        steps, end = split_round(self.remaining)
        for at, step in enumerate(steps if end else (), self._invoked):
            assert end is not None
            self.planned[at] = msgspec.structs.replace(
                step, time=end.time - int((end.time - step.time) * factor)
            )

    def begin_settle(self) -> Op:
        """Records the step that ends a round, and returns it. The time of the plan stands still until `end_settle`."""
        step = self.remaining[0]
        self._invoked += 1
        self._settles_ns = self._settled_ns = step.time
        return self._recorder.invoke(self._aim(Op(NEMESIS, "invoke", "", None, step.fault)))

    def end_settle(self, invocation: Op, evidence: Evidence) -> None:
        self._recorder.complete(invocation.complete_as("ok", evidence))
        self.victims.clear()
        self._late_ns.clear()
        self._is_failing_over = False
        self.lag_ns, self._settles_ns = self._world.now_ns() - self._settled_ns, 0

    def record_left_out(self, reason: str = "") -> None:
        """Records the planned faults that were never injected. With a `reason`, the run has tested too little."""
        if reason:
            self._recorder.event(Op(NEMESIS, "info", ENDED_EARLY, error=reason))
        for left in self.remaining:
            if isinstance(left.fault, Disruption) and left.fault.family != MAINTENANCE:
                value = {"at_ns": left.time, **msgspec.to_builtins(left.fault)}
                self._recorder.event(
                    Op(NEMESIS, "info", LEFT_OUT, None, value, meta={"family": left.fault.family})
                )

    def active_families(self) -> set[str]:
        """Returns the families of the faults that have not been healed."""
        return {faults.FAMILY_OF.get(name, name) for name in self.standing}

    def _upcoming(self) -> Sequence[TimedFault]:
        """Returns the present fault and the later ones, if they may begin before the present one has ended."""
        step = _STEP.get()
        position = step.position if step else max(0, self._invoked - 1)
        planned, _ = split_round(self.planned[position:])  # a round waits for its nodes
        if not self._overlaps or not planned:
            return ()
        # Steps in other lanes do not wait anyway. The last of them may leave a fault that keeps nodes from starting.
        while step and step.lanes != ALL and len(planned) > 2 and not faults.takes_nodes(planned[2].fault):
            if not self._fits_beside(planned[1], step.lanes[:1]):
                break
            planned = [planned[0], *planned[2:]]
        # A replay keeps the order of the events, so it waits for nodes that answered in time in the original run.
        return planned if self._test.schedule is None or planned[0].left_starting else ()

    # One fault

    def _aim(self, op: Op) -> Op:
        fault, aim = self.targets.resolve(op.value)
        meta: dict[str, Any] = {"family": fault.family, **op.meta, **({"aim": aim} if aim else {})}
        meta |= {} if isinstance(fault, Disruption) else {"heal": True}
        return Op(op.process, op.type, faults.tag_of(fault), op.key, fault, op.error, op.node, meta)

    async def _complete(self, op: Op) -> Op:
        """Injects a fault, and returns the completion of its operation."""
        fault: Action = op.value
        if refusal := self._budget.refusal(fault):
            return op.complete_as("fail", error=refusal)
        disturbs = fault.family != MAINTENANCE
        if disturbs:
            self.administrator.note_fault(is_active=True)
            self.failover_ns = max(self.failover_ns, self._recorder.take_silence_ns() * self._is_failing_over)
            self._is_failing_over = isinstance(fault, Disruption)
        if isinstance(fault, Disruption) and disturbs:
            self.victims += [node for node in nodes_in(fault) if node in self._world.nodes]
            if (victim := find_victim(fault)) in self._world.nodes:
                self._hit[None] = self._hit[fault.family] = victim
            if not faults.is_instant(fault):  # even an injection that fails may break something
                heal = faults.undo(fault)
                self._broken.setdefault(_for_nodes(heal, ()), set()).update(nodes_in(heal))
        try:
            evidence = await self._perform(fault)
            self._note(op.f, fault, evidence)
        except Unsupported as problem:
            return op.complete_as("fail", error=str(problem))
        finally:
            if disturbs:
                self.completed_ns = self._world.now_ns()
                self.administrator.note_fault(is_active=bool(self.standing) or len(self._steps) > 1)
                self.administrator.end_repeats()
        meta: dict[str, Any] = {LEFT_STARTING: True} if self._unfinished else {}
        return op.complete_as("ok", evidence, **meta)

    async def _perform(self, fault: Action) -> Evidence:
        """Lets the right party inject a fault. Raises Unsupported if that is impossible."""
        if unknown := [name for name in nodes_in(fault) if is_late(name)]:
            raise Unsupported(f"no node has reported the {unknown[0]} yet")
        if faults.takes_nodes(fault):
            await self._unfinished.make_room_for(fault)
        match fault:
            case Quiesce():
                return await self._quiesce()
            case Settle():
                raise AssertionError("the runner ends rounds")
            case Restart():
                return await self._unfinished.restart(fault)
            case Pause(nodes) if nodes and (step := _STEP.get()) and step.brief_ns is not None:
                return await self._world.inject(fault, self._world.now_ns() + step.brief_ns)
            case SettleRing():
                return await self._unfinished.settle(fault)
            case Join() | Leave() | Replace():
                return await Membership.of(self._cluster.database).change_members(self._cluster, fault)
            case Custom() if fault.family == MAINTENANCE:
                return await self.administrator.begin(fault)
            case Custom():
                self._unfinished.expect_restart(fault)
                return await inject_custom(fault, self._cluster)
            case EndCustom():
                if fault.family == BACKUP:  # a restore needs all members
                    await self._unfinished.await_changes(NEVER)
                await self._unfinished.await_nodes()
                return await inject_custom(fault, self._cluster)
            case _:
                return await self._world.inject(fault)

    def _note(self, name: str, fault: Action, evidence: Evidence) -> None:
        """Notes which faults are active now, when one has ended, and which heals must be repeated."""
        if isinstance(fault, Heal):
            self._note_heal(fault, evidence)
        elif faults.is_instant(fault) and fault.family != MAINTENANCE:
            self.ended_ns = max(self.ended_ns, evidence.verified_ns)
        if isinstance(fault, Disruption):
            self._effective.update([fault.family] * evidence.verified)
            if evidence.verified and not faults.is_instant(fault):
                self.standing[fault.family if isinstance(fault, Custom) else name] = fault.heal
        elif not isinstance(fault, EndCustom):
            self.standing = {f: heal for f, heal in self.standing.items() if heal is not type(fault)}
        elif evidence.verified:
            self.standing.pop(fault.family, None)
        else:
            self._unfinished.repeat_later(EndCustom(_find_unhealed_nodes(evidence), fault.family))
        if isinstance(fault, Custom):  # a repeated heal must not end the new fault
            self._unfinished.forget(faults.undo(fault))

    def _note_heal(self, heal: Heal, evidence: Evidence) -> None:
        kind = _for_nodes(heal, ())
        broken = self._broken.get(kind)
        if broken is None or (nodes_in(heal) and broken.isdisjoint(nodes_in(heal))):
            return
        ended_ns = evidence.verified_ns if isinstance(heal, NEED_TIME) else evidence.injected_ns
        self.ended_ns = max(self.ended_ns, ended_ns)
        if evidence.verified:
            broken -= {*nodes_in(heal)}
            if not broken:
                del self._broken[kind]

    # Faults outside the plan

    @property
    def restarts_nodes(self) -> bool:
        """Whether the faults of this run end with restarts. Then nodes that exit by themselves are started too."""
        return any(isinstance(heal, Restart | MendDisk) for heal in faults.healers(self.families, ()))

    async def heal_all(self) -> None:
        """Ends all faults. Repeats heals of the user's own code for a while, if they do not end their faults."""
        await self.looks.end_gap()
        for general in faults.healers(self.families, self._world.nodes, self._supporting):
            if (broken := self._broken.get(_for_nodes(general, ()))) is None:
                continue
            heal = _for_nodes(general, tuple(node for node in self._test.all_nodes if node in broken))
            deadline_ns = self._world.now_ns() + HEAL_NS_MAX
            done, repeated = await self._inject(heal), False
            while isinstance(heal, EndCustom) and not done.value.verified:
                # Retry only on live nodes, because a node that is still dead now does not come back.
                alive = tuple(
                    node for node in _find_unhealed_nodes(done.value) if done.value.after.get(node) != DEAD
                )
                if not alive or (repeated and self._world.now_ns() > deadline_ns):
                    break
                repeated = True
                await self._world.sleep(HEAL_AGAIN_NS)
                done = await self._inject(EndCustom(alive, heal.family))

    async def start_again(self, nodes: tuple[str, ...]) -> None:
        """Starts nodes that have exited by themselves, and waits until they serve clients."""
        if nodes:
            await self._inject(Restart(nodes))
            self.ended_ns = self._world.now_ns()

    async def _quiesce(self) -> Evidence:
        """Heals everything and waits until all replicas agree. Restarts nodes with damaged disks, to find the damage."""
        if not Replication.of(self._cluster.database).converges:
            raise Unsupported("this database cannot show whether its replicas agree")
        injected_ns = self._world.now_ns()
        await self.heal_all()
        for node in sorted(self._budget.rotten):
            await self._inject(Kill((node,)))
            await self._inject(Restart((node,)))
        left = dict(await self._inspector.await_repairs(self._test.recovery_ns))
        if is_repaired := not any(left.values()):
            self._budget.renew()
        mechanism = "healed all faults, then asked all nodes until every replica had all earlier writes"
        return Evidence(is_repaired, mechanism, injected_ns, self._world.now_ns(), {}, {"owed": left})

    async def _inject(self, fault: Action) -> Op:
        """Injects and records a fault that was not planned. Returns the completed operation."""
        invocation = self._recorder.invoke(self._aim(Op(NEMESIS, "invoke", "heal", None, fault)))
        done = await self._strike(invocation)
        self._recorder.complete(done)
        return done


def _for_nodes(heal: Heal, nodes: tuple[str, ...]) -> Heal:
    """Returns the same heal for other nodes. Some heals always affect all nodes."""
    return (
        EndCustom(nodes, heal.family) if isinstance(heal, EndCustom) else faults.make_heal(type(heal), nodes)
    )


def _find_unhealed_nodes(evidence: Evidence) -> tuple[str, ...]:
    """Returns the nodes on which a fault of the user's own code is still active after its heal."""
    return tuple(cast("list[str]", evidence.after.get(UNHEALED, [])))
