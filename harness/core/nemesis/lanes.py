"""Decides which steps of the nemesis may run beside each other.

A *lane* is a lock on one kind of state: processes, links, clocks or clients. Each step takes the lane of the state that
it changes, and holds it until its effect is verified. Steps begin in the order of the plan, but a step waits only for
the lanes that it needs. So a slow restart or a slow verification does not delay a partition.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import get_args

from sunder.harness.core.nemesis.plan import Plan
from sunder.history.generator import NEVER
from sunder.nemeses import fault as faults
from sunder.nemeses.base import Lane
from sunder.nemeses.fault import Action, Heal
from sunder.nemeses.schedule import Lookahead, TimedFault, split_round
from sunder.nemeses.target import nodes_in

ALL: tuple[Lane, ...] = get_args(Lane)

BRIEF_NS = 50_000_000
"""On real nodes, a pause that is planned to be shorter than this ends by itself, without a separate command to resume."""
BRIEF_LATENESS_NS_MAX = 10 * BRIEF_NS
"""The heal of such a pause is recorded within this time, even if requests are sent before it."""


@dataclass(eq=False)
class OpenStep:
    """A planned fault or heal that has begun, but whose effect is not verified yet."""

    position: int
    """Its place in the plan."""
    lanes: tuple[Lane, ...]
    """The lanes that it needs now."""
    lookahead: Lookahead
    is_delayed: bool
    """Whether it is still waiting out its delay. No later step begins meanwhile, so that the steps keep their order."""


class Lanes:
    """The open steps of a nemesis, and the lanes that they hold."""

    def __init__(
        self, plan: Plan, needs_all: Callable[[Action], bool], end_ns: int, *, overlap: bool
    ) -> None:
        """A step runs alone if `needs_all` returns true for it.

        Without `overlap`, every step runs alone. The plan ends at `end_ns`.
        """
        self.overlap = overlap
        self.open: dict[str | None, OpenStep] = {}
        """The open steps, by the key of their operations. A step that begins beside another has its lane as its key."""
        self.on_free: Callable[[], None] = lambda: None
        """Called when an open step lets further ones begin."""
        self._plan, self._needs_all, self._end_ns = plan, needs_all, end_ns
        self._late_ns: dict[Lane, int] = {}
        """For each lane whose latest step was a fault, how long after its time in the plan this fault was injected."""

    @property
    def is_last_step_done(self) -> bool:
        """Whether the step that began last has completed."""
        return all(step.position != self._plan.position - 1 for step in self.open.values())

    def has_room(self) -> bool:
        """Whether the next step of the plan may begin beside the open ones."""
        plan, steps = self._plan, self.open.values()
        if plan.position >= len(plan.steps) or any(step.is_delayed for step in steps):
            return False
        return self._fits_beside(plan.steps[plan.position], [lane for step in steps for lane in step.lanes])

    def begin(self, fault: Action, now_ns: int, *, predict_heal: Callable[[Action], Action]) -> OpenStep:
        """Takes the next step of the plan.

        If a fault was injected late, its heal is delayed by as much, so that the fault lasts as long as planned.
        """
        position, lanes = self._plan.take(), self._list_needed(fault)
        late_ns, planned = (
            self._late_ns.pop(list_lanes(fault)[0], None),
            self._plan.steps[position : position + 2],
        )
        if not (self.overlap and planned):
            return OpenStep(position, lanes, Lookahead(), is_delayed=False)
        present, *later = planned
        gap_ns = (later[0].time if later else self._end_ns) - present.time
        is_late = late_ns is not None and isinstance(fault, Heal)
        is_brief = isinstance(fault, faults.Pause) and any(
            gap_ns + each.awaits_write_ns < BRIEF_NS and predict_heal(each.fault) == faults.undo(fault)
            for each in later
        )
        lookahead = self._recall(position) or Lookahead(
            gap_ns=gap_ns,
            delay_ns=max(0, present.time + (late_ns or 0) - now_ns) if is_late else 0,
            is_brief=is_brief,
            patience_ns=_find_patience_ns(self._list_upcoming(position, lanes)),
        )
        return OpenStep(position, lanes, lookahead, is_delayed=lookahead.delay_ns > 0)

    def _recall(self, position: int) -> Lookahead | None:
        """Returns the recorded lookahead of a step, unless it is a brief pause whose end was moved or removed."""
        present, *later = self._plan.steps[position:]
        if present.lookahead and present.lookahead.is_brief:
            ends = (each.time for each in later if isinstance(each.fault, faults.Resume))
            if next(ends, NEVER) > present.time + BRIEF_LATENESS_NS_MAX:
                return None
        return present.lookahead

    def note_injection(self, fault: Action, late_ns: int) -> None:
        """Notes how long after its time in the plan a fault was injected."""
        if (lanes := list_lanes(fault)) != ALL:
            self._late_ns[lanes[0]] = late_ns

    def narrow(self, step: OpenStep) -> None:
        """Releases all lanes of a step but its first.

        Call this when the step is injected, and only its verification is left.
        """
        if step.lanes != ALL:
            step.lanes = step.lanes[:1]
            self.on_free()

    def end_round(self) -> None:
        self._late_ns.clear()

    def _list_upcoming(self, position: int, lanes: tuple[Lane, ...]) -> Sequence[TimedFault]:
        """Returns this step and the later steps of its round.

        Returns none if the later steps must wait until the nodes of this step have started.
        """
        planned, _ = split_round(self._plan.steps[position:])
        if not planned:
            return ()
        # Skip the following steps that run in other lanes, because they do not wait for this one. Keep the last of
        # them, because it may leave a fault that keeps nodes from starting.
        while lanes != ALL and len(planned) > 2 and not faults.takes_nodes(planned[2].fault):
            if not self._fits_beside(planned[1], lanes[:1]):
                break
            planned = [planned[0], *planned[2:]]
        return planned if self._plan.may_outlast(planned[0]) else ()

    def _fits_beside(self, step: TimedFault, taken: Sequence[Lane]) -> bool:
        may_overlap = self.overlap and self._plan.may_overlap(step)
        return may_overlap and {*taken}.isdisjoint(self._list_needed(step.fault))

    def _list_needed(self, fault: Action) -> tuple[Lane, ...]:
        return ALL if self._needs_all(fault) else list_lanes(fault)


def _find_patience_ns(planned: Sequence[TimedFault]) -> int:
    """Returns how long the first step may wait for its nodes: until the next step is due that does not have to wait for
    them.

    Faults that take further nodes away do have to wait, and so do the heals of those faults.
    """
    if not planned or isinstance(planned[0].fault, faults.Quiesce):
        return NEVER
    taken = {*nodes_in(planned[0].fault)} if faults.takes_nodes(planned[0].fault) else set[str]()
    waits_ns = 0
    for each in planned[1:]:
        waits_ns += each.awaits_write_ns
        hit = {*nodes_in(each.fault)}
        if faults.takes_nodes(each.fault):
            taken |= hit
        elif isinstance(each.fault, faults.Disruption) or not hit or not hit <= taken:
            return waits_ns + each.time - planned[0].time
    return NEVER


def list_lanes(fault: Action) -> tuple[Lane, ...]:
    """Returns the lanes that a step needs. It keeps the first one, and needs the others only until it is injected.

    >>> list_lanes(faults.HealPartition()), list_lanes(faults.Wipe(("n1",))) == ALL
    (('links',), True)
    """
    return ALL if isinstance(fault, faults.Restart) and fault.upgraded else fault.lanes or ALL
