"""Finds out by experiment which faults a failure needs, for `sunder explain`.

Almost any change can lose a failure, because all later timing shifts. So a run that passes without a fault proves
nothing yet. A fault counts as needed only against a control: with new random choices, attempts must keep failing with
the fault, and none may fail without it. The shrinker first removes the other faults, which also makes attempts cheap.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from msgspec.structs import replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.common import progress
from sunder.harness.explain.needs import FAILURES_MIN, NeededFault, Needs
from sunder.harness.judging.failure import Failure
from sunder.harness.judging.file_system import list_harsh_losses
from sunder.harness.reproduce.conditions import name_fault
from sunder.harness.reproduce.inputs import Input, Replay, with_families_of
from sunder.harness.reproduce.shrinking import edits, excerpts, passes
from sunder.harness.reproduce.shrinking.budget import Budget, BudgetSpent
from sunder.harness.reproduce.shrinking.oracle import Oracle, Question
from sunder.harness.reproduce.shrinking.pinning import Pinner
from sunder.harness.reproduce.shrinking.shrinker import Shrinker
from sunder.harness.results import run_folder
from sunder.machine.draws import MOMENT_BITS
from sunder.nemeses import pacing
from sunder.nemeses.pins import Pins
from sunder.nemeses.schedule import Schedule, TimedFault

ATTEMPTS_MAX = 7
CHEAP_FAILURES_MIN, CHEAP_ATTEMPTS_MAX = 8, 60
"""The simulator can afford more evidence."""
REDUCING = {
    passes.guess_later_start: 0.3,
    passes.cut_after_witness: 1,
    passes.keep_all: 1,
    passes.remove_other_keys: 0.1,
    passes.remove_faults: 0.5,
}
"""The passes that only remove events, and change no fault. They come with their shares of the remaining time."""

Group = tuple[TimedFault, ...]
"""A fault, and its heals."""


def find_needed_faults(replay: Replay, anomaly: Anomaly, budget_seconds: float) -> Needs | None:
    """Returns what is known when the time is over, or after Ctrl-C. Returns None if the anomaly never showed again."""
    source, whole, budget = replay.source, replay.schedule, Budget(time.monotonic() + budget_seconds)
    with progress.line() as show:
        question = Question(anomaly.checker, Failure.of(source.settings.system, anomaly), key=anomaly.key)
        s = Shrinker.begin(Oracle(replay.world, budget, show), question, replay, anomaly)
        for each, share in REDUCING.items():
            with budget.within(share):
                if s.found is not None or each in passes.OPENING:
                    each(s)
        if s.found is None:
            return None
        groups = excerpts.group_faults(s.best)
        hides_failure = [each for each in groups if s.recall_without(each)]
        experiments = Experiments(
            s, _find_lines(source, whole), s.best.skipped_ticks - whole.skipped_ticks << MOMENT_BITS
        )
        with budget.within(1):
            experiments.run()
    needed = {each.line for each in experiments.needed}
    left = {experiments.lines[each[0].order]: each for each in groups}
    others = [line for line in left if line not in (*needed, *experiments.needless)]
    earlier = (
        run_folder.read_needs(source.folder, source.settings.system, source.anomalies)
        if source.folder
        else []
    )
    return Needs(
        failure=question.wanted,
        key=anomaly.key,
        attempts=budget.attempts,
        settings=next((each.settings for each in earlier if each.is_about(anomaly)), dict[str, str]()),
        needed=experiments.needed[::-1],
        unclear=[line for line in others if left[line] in hides_failure],
        untested=[line for line in others if left[line] not in hides_failure],
        needless=len(excerpts.group_faults(whole)) - len(left) + len(experiments.needless),
        certain_ns=experiments.certain_ns,
        pins=experiments.pins,
        shows_on_ext4=experiments.shows_on_ext4,
    )


def _find_lines(source: Input, whole: Schedule) -> dict[int, int]:
    """Maps the `order` of each fault to its line in the history."""
    history = source.history
    played = (pacing.match_schedule(whole, history) or {}) if history and source.was_scheduled else {}
    lines = {event.order: o.index for queue in played.values() for event, o in queue}
    return {each.order: lines.get(each.order, each.order) for each in whole.faults}


@dataclass
class Experiments:
    """Tests the faults of the best schedule, from the last to the first. It may end at any time."""

    s: Shrinker
    lines: dict[int, int]
    skipped_ns: int
    """How much of the original run's beginning the schedule lacks."""
    needed: list[NeededFault] = field(default_factory=list[NeededFault])
    needless: list[int] = field(default_factory=list[int])
    certain_ns: int | None = None
    pins: list[str] = field(default_factory=list[str])
    shows_on_ext4: bool | None = None
    _controls: dict[int, int] = field(default_factory=dict[int, int])
    """For each time from which a new seed decided: how many attempts the control took, or 0 if it failed too rarely."""

    def run(self) -> None:
        self._try_ext4()
        if has_pins := self.s.oracle.world.pins_choices:
            # The run is the same up to the new choices, so the same kind of failure on any key is evidence enough.
            self.s = self.s.asking(key=None)
        s, groups = self.s, excerpts.group_faults(self.s.best)
        times = sorted({*(each[0].time for each in groups), *(each.time for each in s.best.ops[-1:])})
        begin_ns = self._find_control(times if has_pins else [0])
        for group in reversed(groups):
            if begin_ns is not None and group[0].time >= begin_ns:
                self._test(group, begin_ns)
        if has_pins and not (self.needed or s.best.pins):
            with s.budget.within(1):
                Pinner(s).run()
            if (pins := s.best.pins) and pins.choices != Pins().choices:
                end_ns = pins.end_ns + self.skipped_ns if pins.end_ns < Pins().end_ns else pins.end_ns
                self.pins = replace(pins, begin_ns=pins.begin_ns + self.skipped_ns, end_ns=end_ns).describe()

    @property
    def _failures_min(self) -> int:
        return CHEAP_FAILURES_MIN if self.s.oracle.world.simulated else FAILURES_MIN

    def _try_ext4(self) -> None:
        """If the disk has lost more than ext4 would, finds out whether the failure also shows on ext4."""
        s = self.s
        if s.found and list_harsh_losses(s.found.result.history):
            s.budget.check()
            schedule = replace(s.best, config={**s.best.config, "file_system": "ext4"})
            on_ext4 = replace(s.settings, file_system="ext4")
            self.shows_on_ext4 = s.run(schedule, "with ext4", settings=on_ext4) is not None

    def _find_control(self, times: Sequence[int]) -> int | None:
        """Returns the earliest of these times from which new choices mostly keep the failure. Spends half of the time."""
        low, high = 0, len(times)
        with self.s.budget.within(0.5):
            while low < high:
                middle = (low + high) // 2
                low, high = (low, middle) if self._control(times[middle]) else (middle + 1, high)
        return times[high] if high < len(times) else None

    def _control(self, begin_ns: int) -> bool:
        """Whether the unchanged schedule fails often enough if new seeds decide from this time on."""
        attempts_max = CHEAP_ATTEMPTS_MAX if self.s.oracle.world.simulated else ATTEMPTS_MAX
        self._controls[begin_ns] = failed = attempts = 0
        while failed < self._failures_min <= failed + attempts_max - attempts:
            attempts += 1
            failed += self._fails(self.s.best, begin_ns, attempts, "new random choices")
        if failed == self._failures_min:
            self._controls[begin_ns] = attempts
            if attempts == failed and self.s.oracle.world.pins_choices:
                self.certain_ns = begin_ns + self.skipped_ns
        return failed == self._failures_min

    def _test(self, group: Group, begin_ns: int) -> None:
        """Gives the schedule without one fault as many attempts as the control took. The fault is needed if none fails."""
        s, attempts, fault = self.s, self._controls[begin_ns], group[0]

        def fails(schedule: Schedule, what: str) -> bool:
            return any(self._fails(schedule, begin_ns, n, what) for n in range(1, 1 + attempts))

        if fails(edits.without(s.best, group), f"without {name_fault(fault.fault)}"):
            self.needless.append(self.lines[fault.order])
            return
        self.needed.append(NeededFault(self.lines[fault.order], self._failures_min, attempts))
        if (name := name_fault(fault.fault)).startswith("power-loss"):
            [milder] = edits.replace_kind(
                replace(s.best, faults=(fault,)), name, name.replace("power-loss", "kill")
            ).faults
            killed = replace(
                s.best, faults=tuple(milder if each == fault else each for each in s.best.faults)
            )
            with suppress(BudgetSpent):
                self.needed[-1] = replace(self.needed[-1], needs_loss=not fails(killed, "a kill instead"))

    def _fails(self, schedule: Schedule, begin_ns: int, number: int, what: str) -> bool:
        """Makes one attempt. From `begin_ns` on, its number decides all random choices."""
        s = self.s
        s.budget.check()
        drawn = replace(schedule, pins=Pins(end_ns=begin_ns)) if s.oracle.world.pins_choices else schedule
        return s.run(drawn, what, number, with_families_of(s.settings, drawn)) is not None
