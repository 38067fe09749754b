"""The plan of a run, and its time.

The plan has its own clock, which is the time of the run minus a lag. This clock stands still while sunder examines the
cluster between two rounds, and falls behind if a step is late. Only `Plan` changes it.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from sunder.nemeses.first_start import FirstStartFault
from sunder.nemeses.plan import continue_plan
from sunder.nemeses.schedule import Schedule, TimedFault, split_round


class Plan:
    """The faults and heals of a whole run in order of time, and how far the run has come. Times are in nanoseconds."""

    def __init__(
        self, steps: Sequence[TimedFault], now_ns: Callable[[], int], replayed: Schedule | None = None
    ) -> None:
        """`now_ns` returns the time of the run. A `replayed` schedule replaces the steps."""
        every = sorted(replayed.faults, key=lambda e: (e.time, e.order)) if replayed else steps
        self.steps = [each for each in every if not isinstance(each.fault, FirstStartFault)]
        """All steps, except for crashes during a node's first start. The world injects those itself, before the run."""
        self.position = 0
        """The number of steps that have begun."""
        self._run_ns = now_ns
        self._is_replay = replayed is not None
        self._was_stopped = replayed is not None and replayed.fails_fast
        self._is_ordered = replayed is not None and any(each.after for each in replayed.events)
        self.lag_ns = 0
        """How far the run is behind its plan. Add it to a time of the plan to get the time of the run."""
        self._settled_ns = 0
        """The planned end of the latest round that has begun to settle."""
        self.is_settling = False
        self.settled_rounds = 0

    # Steps

    @property
    def remaining(self) -> Sequence[TimedFault]:
        """The steps that have not begun."""
        return self.steps[self.position :]

    @property
    def has_more(self) -> bool:
        """Whether steps are left.

        While a replayed round settles, this is also true if the original run had steps left at that point.
        """
        if self.remaining or not self.is_settling:
            return bool(self.remaining)
        lookahead = self.steps[self.position - 1].lookahead
        return lookahead.has_more if lookahead else self._was_stopped

    @property
    def next_round(self) -> tuple[Sequence[TimedFault], TimedFault | None]:
        """The remaining steps of the present round, and the `Settle` that ends it. A last round may have none."""
        return split_round(self.remaining)

    def take(self) -> int:
        """Notes that the next step begins, and returns its position."""
        self.position += 1
        return self.position - 1

    def may_overlap(self, step: TimedFault) -> bool:
        """Whether a step may begin while others are open. In a replay, it may only if it did so in the original run."""
        return not self._is_replay or (step.overlaps and not self._is_ordered)

    def may_outlast(self, step: TimedFault) -> bool:
        """Whether a step may end while its nodes are still starting.

        In a replay, it may only if it did so in the original run.
        """
        return not self._is_replay or step.left_starting

    def replace_rest(self, other: list[TimedFault]) -> None:
        """Continues with the steps of another plan, from the present time on."""
        self.steps = continue_plan(self.steps, self.position, other, self.now_ns)

    def replace_next(self, steps: Sequence[TimedFault]) -> None:
        """Puts these steps in the place of the next one."""
        self.steps[self.position : self.position + 1] = steps

    def drop_later_rounds(self) -> None:
        """Lets the present round be the last one."""
        del self.steps[self.position + len(self.next_round[0]) + 1 :]

    def drop_steps_before_settle(self) -> None:
        """Lets the present round end with the steps that have begun."""
        del self.steps[self.position : self.position + len(self.next_round[0])]

    # Time

    @property
    def now_ns(self) -> int:
        """The present time of the plan. It never goes back before the end of the last round."""
        if self.is_settling:
            return self._settled_ns
        return max(self._settled_ns, self._run_ns() - self.lag_ns)

    def align(self, planned_ns: int, run_ns: int) -> None:
        """Shifts the plan, so that its time `planned_ns` comes at the run's time `run_ns`."""
        self.lag_ns = run_ns - planned_ns

    def postpone(self, planned_ns: int, run_ns: int) -> None:
        """Does the same as `align`, but only if this makes the plan later."""
        self.lag_ns = max(self.lag_ns, run_ns - planned_ns)

    def stretch_round(self, factor: float) -> None:
        """Makes the next round `factor` times as long, by moving its steps earlier.

        Its end stays where it is, so call `postpone` for its first step afterwards.
        """
        steps, end = self.next_round
        if end is not None:
            self.steps[self.position : self.position + len(steps)] = [
                replace(step, time=end.time - int((end.time - step.time) * factor)) for step in steps
            ]

    def begin_settle(self) -> TimedFault:
        """Takes the step that ends a round. The time of the plan stands still until `end_settle`."""
        step = self.steps[self.take()]
        self._settled_ns, self.is_settling = step.time, True
        return step

    def end_settle(self) -> None:
        self.is_settling = False
        self.settled_rounds += 1
        self.align(self._settled_ns, self._run_ns())
