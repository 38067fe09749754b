"""Finds the rounds, the kinds of faults, the settings and the number of nodes that a failure needs.

This comes before single operations are removed. While all of them are there, the bug has many chances to show. In a tiny
schedule, any fault may seem needed only because it shifts the timing. For the same reason, a candidate gets several
seeds, and may fail on any key.

A candidate that fails mostly costs one run, and one that passes costs all its seeds. So each step first tries what
probably still fails.
"""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import asdict, replace

from sunder.checkers.verdict import Anomaly
from sunder.harness.config.configuration import encode_settings
from sunder.harness.config.objects import make_test
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.config.variation import list_choices
from sunder.harness.core.spec.declaration import list_refused_faults
from sunder.harness.core.spec.parts import Replication
from sunder.harness.core.spec.planning import families_in
from sunder.harness.reproduce.conditions import MILDER, list_faults, name_fault
from sunder.harness.reproduce.inputs import with_families_of
from sunder.harness.reproduce.on_nodes import Attempts
from sunder.harness.reproduce.shrinking import HEALED_NS, reset_tuning, without
from sunder.nemeses import pacing
from sunder.nemeses.fault import FAULTS, Disruption, Settle
from sunder.nemeses.schedule import Schedule, TimedFault
from sunder.nemeses.target import nodes_in, resolve_targets


@dataclass(eq=False)
class Search:
    """Removes what a failure does not need. If a method raises BudgetSpent, `best` and `settings` still fit each other."""

    attempts: Attempts
    settings: Settings
    best: Schedule

    def keep_excerpt(self, excerpts: Sequence[Schedule], until: float) -> bool:
        """Keeps the first of these schedules that fails. Each gets one attempt, and none after the time `until`."""
        for each in excerpts:
            if time.monotonic() > until:
                break
            self.attempts.doing = f"only the witness and the faults near it ({len(each.events)} events)"
            if self.attempts.once(each):
                self.best = each
                return True
        return False

    def keep_rounds(self, anomaly: Anomaly | None) -> bool:
        """Keeps only the rounds that lead to the anomaly. Returns False if not even the whole schedule fails again."""
        *parts, whole = _select_rounds(self.best, anomaly)
        return any(self._try(each, "fewer rounds") for each in parts) or self._try(whole, "all rounds")

    def remove_faults(self) -> None:
        """Removes whole kinds of faults, and replaces the others with milder ones."""
        for name in list_faults(self.best):
            self._try(_remove_kind(self.best, name), f"without {name}")
        refused = list_refused_faults(DATABASES[self.settings.system])
        for name in list_faults(self.best):
            for milder in MILDER.get(name, ()):
                if FAULTS[milder].family not in refused and self._try(
                    _replace_kind(self.best, name, milder), f"{milder} instead of {name}"
                ):
                    break
        if {"kill", "power-loss"} <= {*list_faults(self.best)}:  # the kill may only have to take a node away
            self._try(_replace_kind(self.best, "kill", "power-loss"), "power-loss instead of kill")

    def reset_settings(self, names: Sequence[str], *, has_needed: bool = False) -> bool:
        """Resets these options at once, or else each half of them. Returns whether all were reset."""
        if not names or (not has_needed and self._try(reset_tuning(self.best, names), "default settings")):
            return True
        if half := len(names) // 2:
            self.reset_settings(names[half:], has_needed=self.reset_settings(names[:half]))
        return False

    def remove_nodes(self) -> None:
        """Moves to the smallest cluster that shows the failure, among the sizes that the seed may choose."""
        test = make_test(self.settings, self.best)
        # If keys are spread over the nodes, another number of nodes is another test.
        if Replication.of(test.database).replicas is not None:
            return
        families = tuple(name for name in self.settings.nemesis if name in families_in(self.best.faults))
        needed_only = replace(self.settings, nemesis=families, faults=None)
        sizes = list_choices(replace(needed_only, vary=("nodes",))).get("nodes", ())
        for count in sorted({*sizes} & {*range(self.settings.nodes)}):
            fewer = replace(needed_only, nodes=count)
            schedule = _move_faults(self.best, fewer, test.nodes[:count])
            if schedule is not None and self._try(schedule, "fewer nodes", fewer):
                return

    def _try(self, candidate: Schedule, step: str, settings: Settings | None = None) -> bool:
        self.attempts.doing = step
        self.attempts.settings = with_families_of(settings or self.settings, candidate)
        if failed := self.attempts.repeat(candidate, complete=True):
            self.best, self.settings = failed, self.attempts.settings
        return failed is not None


def _select_rounds(schedule: Schedule, anomaly: Anomaly | None) -> Iterator[Schedule]:
    """Yields the rounds of the witness, then these with ever more earlier ones, and at last the whole schedule."""
    ends = [each.time for each in schedule.faults if isinstance(each.fault, Settle)]
    if anomaly is not None and anomaly.witness:
        # The witness may have events that no schedule lists, such as a crash or the reads after a round.
        first_ns, last_ns = (
            max((each.time for each in schedule.events if each.order <= order), default=0)
            for order in (min(anomaly.witness), max(anomaly.witness))
        )
        end_ns = min((end for end in ends if end >= last_ns), default=last_ns + HEALED_NS)
        begins = [end for end in reversed(ends) if end < first_ns]
        spans = [(begin_ns, end_ns) for begin_ns in (*begins[:1], *begins[2:3], 0)]
        # Often, the harm is done in the first round of the witness, and only the last read proves it.
        # Without the earlier rounds, another node may lead. So try that round with them too.
        first = [
            (begin_ns, end) for end in ends if first_ns <= end < end_ns for begin_ns in (spans[0][0], 0)
        ][:2]
        for begin_ns, end_ns in dict.fromkeys((*first, *spans)):
            gone = [each for each in schedule.events if each.time > end_ns or 0 < each.time <= begin_ns]
            if gone:
                yield _shift(replace(without(schedule, gone), end=min(end_ns, schedule.end)), begin_ns)
    yield schedule


def _shift(schedule: Schedule, sooner_ns: int) -> Schedule:
    moved = pacing.change_events(schedule, lambda event: {"time": max(0, event.time - sooner_ns)})
    return replace(moved, end=max(0, schedule.end - sooner_ns))


def _remove_kind(schedule: Schedule, name: str) -> Schedule:
    """Returns the schedule without the faults of one kind, and without the heals that only they need."""
    rest = without(schedule, [each for each in schedule.faults if name_fault(each.fault) == name])
    before, after = (
        {each.fault.heal for each in one.faults if isinstance(each.fault, Disruption)}
        for one in (schedule, rest)
    )
    return without(rest, [each for each in rest.faults if type(each.fault) in before - after])


def _replace_kind(schedule: Schedule, name: str, other: str) -> Schedule:
    def convert(event: TimedFault) -> TimedFault:
        fields = asdict(event.fault)
        kept = {field: fields[field] for field in FAULTS[other].__struct_fields__ if field in fields}
        return replace(event, fault=FAULTS[other](**kept))

    faults = (convert(each) if name_fault(each.fault) == name else each for each in schedule.faults)
    return replace(schedule, faults=tuple(faults))


def _move_faults(schedule: Schedule, settings: Settings, nodes: tuple[str, ...]) -> Schedule | None:
    """Returns the schedule for a cluster of only these nodes. Returns None if its faults hit more nodes than that."""
    hit = {node for each in schedule.faults for node in nodes_in(each.fault) if node in schedule.nodes}
    if len(hit) > len(nodes):
        return None
    moved = {old: (new,) for old, new in zip(sorted(hit - {*nodes}), sorted({*nodes} - hit), strict=False)}
    faults = tuple(replace(each, fault=resolve_targets(each.fault, moved)) for each in schedule.faults)
    config = {**encode_settings(settings), "options": schedule.config.get("options", {})}
    return replace(schedule, nodes=nodes, faults=faults, config=config)
