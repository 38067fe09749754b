"""Decides which steps of the nemesis may run beside each other.

Each step runs in the lane of what it changes, and keeps this lane until it is proved. Steps begin in the order of the plan,
but a step waits only for the lanes that it needs. So a slow restart or a slow proof does not delay a partition.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, get_args

from sunder.harness.core.nemesis.plan import Plan
from sunder.nemeses import fault as faults
from sunder.nemeses.fault import Action, Heal
from sunder.nemeses.schedule import TimedFault, split_round

Lane = Literal["processes", "links", "clocks", "clients"]

ALL: tuple[Lane, ...] = get_args(Lane)


@dataclass(eq=False)
class OpenStep:
    """A planned fault or heal that has begun, and is not proved yet."""

    position: int
    """Its place in the plan."""
    lanes: tuple[Lane, ...]
    """The lanes that it needs now."""
    brief_ns: int | None = None
    """The length of a pause that is so short that the node ends it by itself."""
    due_ns: int | None = None
    """The earliest time for a heal whose fault was injected late. No later step begins until then, so that the order stays."""


class Lanes:
    """The open steps of a nemesis, and the lanes that they hold."""

    def __init__(self, plan: Plan, needs_all: Callable[[Action], bool], *, overlap: bool) -> None:
        """A fault that `needs_all` runs alone. Unless steps may `overlap`, all of them do."""
        self.overlap = overlap
        self.open: dict[str | None, OpenStep] = {}
        """The open steps, by the key of their operations. A step that begins beside another has its lane as its key."""
        self.on_free: Callable[[], None] = lambda: None
        """Called when an open step lets further ones begin."""
        self._plan, self._needs_all = plan, needs_all
        self._late_ns: dict[Lane, int] = {}
        """For each lane whose latest step was a fault, how long after its time in the plan this fault was injected."""

    @property
    def is_last_step_done(self) -> bool:
        """Whether the step that began last has completed."""
        return all(step.position != self._plan.position - 1 for step in self.open.values())

    def has_room(self) -> bool:
        """Whether the next step of the plan may begin beside the open ones."""
        plan, steps = self._plan, self.open.values()
        if plan.position >= len(plan.steps) or any(step.due_ns is not None for step in steps):
            return False
        return self._fits_beside(plan.steps[plan.position], [lane for step in steps for lane in step.lanes])

    def begin(self, fault: Action) -> OpenStep:
        """Takes the next step of the plan. If a fault was late, its heal waits as long, so that the fault keeps its length."""
        step, planned = OpenStep(self._plan.take(), self._list_needed(fault)), self._plan.steps
        late_ns = self._late_ns.pop(list_lanes(fault)[0], None)
        if late_ns is not None and isinstance(fault, Heal) and self.overlap and step.position < len(planned):
            step.due_ns = planned[step.position].time + late_ns
        return step

    def note_injection(self, fault: Action, late_ns: int) -> None:
        """Notes how long after its time in the plan a fault was injected."""
        if (lanes := list_lanes(fault)) != ALL:
            self._late_ns[lanes[0]] = late_ns

    def narrow(self, step: OpenStep) -> None:
        """Lets a step keep only its first lane, because only its proof is left."""
        if step.lanes != ALL:
            step.lanes = step.lanes[:1]
            self.on_free()

    def end_round(self) -> None:
        self._late_ns.clear()

    def list_upcoming(self, step: OpenStep | None) -> Sequence[TimedFault]:
        """Returns this step and the later ones of its round, if they may begin before its nodes have started."""
        position = step.position if step else max(0, self._plan.position - 1)
        planned, _ = split_round(self._plan.steps[position:])
        if not self.overlap or not planned:
            return ()
        # Steps in other lanes do not wait anyway. The last of them may leave a fault that keeps nodes from starting.
        while step and step.lanes != ALL and len(planned) > 2 and not faults.takes_nodes(planned[2].fault):
            if not self._fits_beside(planned[1], step.lanes[:1]):
                break
            planned = [planned[0], *planned[2:]]
        return planned if self._plan.may_outlast(planned[0]) else ()

    def _fits_beside(self, step: TimedFault, taken: Sequence[Lane]) -> bool:
        may_overlap = self.overlap and self._plan.may_overlap(step)
        return may_overlap and {*taken}.isdisjoint(self._list_needed(step.fault))

    def _list_needed(self, fault: Action) -> tuple[Lane, ...]:
        return ALL if self._needs_all(fault) else list_lanes(fault)


def list_lanes(fault: Action) -> tuple[Lane, ...]:
    """Returns the lanes that a step needs. It keeps the first one, and needs the others only until it is injected.

    >>> list_lanes(faults.HealPartition()), list_lanes(faults.Wipe(("n1",))) == ALL
    (('links',), True)
    """
    match fault:
        case faults.Kill() | faults.Stop() | faults.NewAddress() | faults.Restart(upgraded=False):
            # A container's network ends and begins with its process, and a new process gets all active faults again.
            return "processes", "links", "clocks"
        case faults.Pause() | faults.Throttle() | faults.Resume():
            return "processes", "clocks"  # a stopped process does not show its clock
        case faults.Partition() | faults.HealPartition() | faults.Impair() | faults.RestoreLinks():
            return ("links",)
        case faults.Skew() | faults.Drift() | faults.Strobe() | faults.ResetClocks():
            return ("clocks",)
        case faults.PauseClients() | faults.KillClients() | faults.ResumeClients():
            return ("clients",)
        case _:  # it may change anything, so it runs alone until it is proved
            return ALL
